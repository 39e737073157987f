"""Runs the package `probes` in the daemon, and keeps the results for the reports. The HA loop never reads them.

`plan` lists the checks that apply to this member, `schedule` decides when each one runs, and `collector` answers
`GET /inspection`.
"""
