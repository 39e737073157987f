"""The pure functions that describe the past, for the log and `events`.

story             follows a failover or switchover while it happens
signs_of_life     remembers when the primary last worked
outcome           states how long a promotion has stopped writes, and what it may have lost
incident_reports  derives the incidents
stalls            adds the times in which a running primary's commits did not return
missed            adds the scheduled operations that did not run
decision_log      describes each decision
"""
