"""The features, one folder each. The core imports none of them; the entry points attach them to it.

backup/     scheduled backups and point-in-time recovery with pgBackRest
citus/      Citus formations
migration/  checking a Patroni cluster with `patronictl doctor --migration`
poolers/    pausing and redirecting connection poolers
rebuild/    reinitializing a standby whose WAL is gone
setup/      creating and maintaining a cluster with `patronictl setup`
swap/       exchanging the roles of a primary cluster and its standby cluster
upgrade/    PostgreSQL upgrades and their rollback
warm_cache/ keeping the primary's cached pages in the standbys' memory
"""
