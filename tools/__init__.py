"""Measurements and long searches that are run by hand. They build on `testbed`.

See docs/development/testing.md.
"""
