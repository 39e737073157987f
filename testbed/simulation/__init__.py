"""Runs the real loop of several members in a deterministic simulation of the DCS, servers, network and time.

history     runs one history; `batch` runs many, and `stories` has scripted ones
kernel      virtual time and threads
world       the cluster, its clients and its network
machine     one member, with its `server`, `disks` and `watchdogs`
store       the DCS; `kubernetes` is an alternative
faults      chooses the next of the `events` and `sequences`
invariants  what must hold in every history; see also `commits` and `reports`
excuses     the situations in which a check is skipped
digest      checksums that a refactoring must not change

A seed determines one history, and the same seed replays it exactly.
"""
