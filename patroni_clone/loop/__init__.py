"""The parts of the HA loop, which `patroni_clone.ha` assembles.

parts           the ports through which the loop acts; `state` has what its threads share
scheduler       decides when the next cycle runs
observer        builds the `Observation` of a cycle
executor        carries out a decision with the handlers in `steps`
long_action     runs one of the `procedures` at a time beside the loop
leader_lock     acquires, renews and releases the leader lock
lease_enforcer  stops a primary before its lease ends
handover        the planned stop of a primary; see also `demotion.planned`, `demotion.stepping_down` and `shutdown`
failsafe        the state of failsafe mode
requests        handles REST requests between cycles
error_policy    what follows an unexpected exception
_reports        the port through which the reports observe the loop
feature         where features attach; `demotion.hooks` lets them take part in a hand-over
"""
