"""The values and protocols that all other packages share: the cluster, the server, the ports, timing and tags.

cluster/   the view of the DCS, and the format of every key; `member` describes one member
dynamic    the dynamic configuration; `timing` has its three timers
model      the states, roles and snapshot of the local server; `health` has the results of its probes
node       the status that the loop publishes, and the requests that it accepts
ports      the interfaces that the daemon and the simulation implement
events     entries of the decision log; see also `reporting.incidents`
upgrading  the state of a major upgrade; `restoring` has that of a point-in-time restore
values     parses booleans, numbers with units, addresses and LSNs
wal_names  the names of WAL files; `pg_versions` names what differs between the versions of PostgreSQL
"""
