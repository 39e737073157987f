"""The simulation, and the real servers and clusters that `tests` and `tools` share. It is not installed."""
