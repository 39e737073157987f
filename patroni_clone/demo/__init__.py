"""A demo of failover and recovery in a cluster of three members on one machine: `python -m patroni_clone.demo`."""
