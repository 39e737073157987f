"""Reinitializes a standby whose WAL is gone, if `postgresql.remove_data_directory_on_missing_wal` is on."""
