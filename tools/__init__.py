"""Measurements and long searches that are run by hand. They build on `tests.support`; see docs/testing.md."""
