"""The parts of the REST API, which `patroni_clone.api` assembles.

server      connections: one thread does all I/O, and work that may block runs on worker pools
http        requests and responses as values, framing, error pages; `chunked` decodes chunked bodies
listener    the listening socket and TLS
settings    the `restapi` section as typed values
access      allowlist, client certificates and basic authentication; `privileged_settings` finds privileged settings
routes      the table of endpoints, built from `endpoint` and `schemas`; `openapi` publishes it
handlers    one method for each endpoint
status      the published status at one instant, and its JSON document
checks      health checks, liveness and readiness
metrics     /metrics
documents   /cluster, and the body of POST /failsafe
explain     /explain
manual      switchover, failover, restart, reinitialize and configuration changes; `unknown_fields` checks their field names
forward     requests for another member
page        the web page, served from the files in ui/
waiting     the reduced API of a daemon that is waiting for the DCS

The messages listed in tests/released/texts.txt are Patroni's. Users and programs search for them, so they never change.
"""
