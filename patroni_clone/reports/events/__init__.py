"""The pure functions that describe the past, for the log and `events`."""
