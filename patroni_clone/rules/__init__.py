"""The daemon's decisions. They are pure functions of frozen values, and use no I/O, clock, thread or log.

cycle            the ordered table of rules; start reading here
model            the input, an `Observation`; `asking` requests the facts that it lacks
steps            the output, a `Decision` and its steps
upkeep           the housekeeping before each decision
leading          the duties of the member that holds the leader lock
in_progress      renewals and timeouts during a long action; `lock_keeping` decides for an overdue loop
memory/          what the loop remembers between cycles
startup/         creating, recovering, rewinding and starting a server
failover/        which member is promoted, and when
replication/     upstream servers, synchronous standbys and slots
health/          when a primary that cannot serve steps down
remote_cluster/  standby clusters
_member_key      the key in which a member publishes its state; `status_key` builds the leader's `/status`
"""
