"""The pure functions that derive the present state from the findings, for `status`, the web page and the metrics.

verdict    answers from the findings' effects whether clients can write, now and after the loss of a machine
prognosis  judges whether a running failover or rejoin will end by itself, with the times from `timers`
overview   assembles the state, its reason and the problems
"""
