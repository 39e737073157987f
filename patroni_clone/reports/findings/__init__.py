"""The pure functions that find the warnings and errors, in the order of the data.

situation      merges the keys in the DCS with the members' responses
checks         finds the faults that one key or one response shows, such as a stopped server or a full disk
local_commits  finds the roles and subscriptions whose commits do not wait for a standby
threats        words what the members have measured: waiting commits, DCS servers, fencing and certificates
comparison     finds where a successor's parameters and access rules differ from the primary's
probed         words the probes that have failed
gaps           finds what was not checked, and whether that makes the state unknown
quotes         adds a member's own account of why it is out of service
problems       applies all of these to the whole cluster
findings       hides the effects, merges equal results, and recognizes the accepted ones
"""
