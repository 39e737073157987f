"""Two clusters from `setup`, of which either can be the standby cluster of the other.

Each has its own setup directory, CA, DCS and stanza. Its plan describes the other site, and both have the same
passwords for the database roles. No file records which site is the primary one, so a swap changes none.

* `planning.sites` has `create --follow DIRECTORY`, `link` and `unlink`.
* `link` has the rules by which one site takes the members, the CA and the passwords of the other.
* `apply.other_site` reads them from the other site's description and members.
* `write_directory` also passes them between two directories that have a copy of the state, for bundles without SSH.
* `installing.sites` has the checks and the dynamic settings of an installation.
"""
