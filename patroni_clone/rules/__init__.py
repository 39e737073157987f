"""The daemon's decisions. They are pure functions of frozen values, and use no I/O, clock, thread or log."""
