"""The daemon's log, and the remarks in which the daemon publishes lasting problems."""
