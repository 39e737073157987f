"""Two clusters from `setup`, of which either can be the standby cluster of the other.

Each has its own setup directory, CA, DCS and stanza. Its plan describes the other site, and both have the same
passwords for the database roles. No file records which site is the primary one, so a swap changes none.

* `planning.sites` has `create --follow DIRECTORY`, `link` and `unlink`.
* `link` derives what one directory gives to the other, which `write_directory` passes on after every change.
* `installing.sites` has the checks and the dynamic settings of an installation.
"""
