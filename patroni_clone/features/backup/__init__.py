"""Scheduled backups and point-in-time recovery with pgBackRest.

pgBackRest copies, encrypts and expires the files. The daemon decides when and where it runs.

`settings` reads the section `backup`, `pgbackrest` runs the program, and `repository` has the values that it reports.
`server` sets the WAL commands. `schedule` decides which backup is due, `scheduler` takes it on the leader, and `report`
is what the leader publishes about that. `timelines` and `target` choose the backup and the timeline of a restore, which
`restore` carries out. `attachments` and `rest` list what the daemon attaches to the core, and `cli` has the commands.
`ownership` keeps other clusters out of the stanza, `source` lets a copy read one, and `coverage` finds its gaps.
"""
