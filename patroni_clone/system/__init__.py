"""Access to the operating system and the network: time, threads, files, logging, DNS, HTTP, peers and systemd.

runtime     the real clock and threads; see also `threads` and `worker_pool`
files       optional reads and atomic writes
claim       ensures that only one daemon manages a data directory
log         the daemon's logging; `log.remarks` keeps its lasting problems
addresses   host name lookups with a timeout
httpclient  the client of the REST API; `peers.member_client`, `peers.requests` and `peers.survey` query the other members
notify      notifications to systemd
helper      helper processes beside the daemon
init        the duties of process 1 in a container
"""
