"""The daemon's log, and the lasting problems that it publishes."""
