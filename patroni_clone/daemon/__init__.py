"""The daemon: `main` assembles and runs it, and the other modules check or prepare its start."""
