"""Holds only the released path of the disk program. An import of this package returns `postgresql.health`."""
