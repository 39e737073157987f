"""The checks that the daemon and `patronictl doctor` share. They collect evidence, which `findings` judges.

The readiness probes try what clients and the next failover need, and return a `ProbeResult` for each need. The other
checks return warnings and errors with their remedies.
"""
