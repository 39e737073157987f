"""The daemon: `command` launches it, `main` assembles and runs it, and the other modules prepare its start."""
