"""Measurements and long searches that are run by hand. They build on `tests.support`.

See docs/development/testing.md.
"""
