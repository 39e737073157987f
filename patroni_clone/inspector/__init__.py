"""Collects this member's evidence for the reports. It runs only when a client asks, and never on the loop's thread.

`collector` runs the checks and keeps their results. `commits` finds sessions that wait for a standby, and `checks`
applies the checks of `patronictl doctor` to this member. `rules.reporting.threats` judges the results.
"""
