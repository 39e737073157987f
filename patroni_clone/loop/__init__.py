"""The parts of the HA loop, which `patroni_clone.ha` assembles."""
