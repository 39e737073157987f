"""Reinitializes a standby whose WAL is gone, if `postgresql.remove_data_directory_on_missing_wal` is on.

_attachments  examines a standby that receives no WAL, and begins the long action
_rules        decides whether to rebuild, and what happens to the old data
_examination  collects the evidence from the primary, the archive and the disk
_source       asks the source of the clone whether a base backup would fail
_daily_limit  records when the last rebuild began
_procedure    replaces the data directory, with the same functions as `patronictl reinit`
"""
