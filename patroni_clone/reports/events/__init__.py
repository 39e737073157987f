"""The pure functions that describe failovers and other incidents, for the log and `events`."""
