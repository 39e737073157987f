"""The pure functions that describe a failure or a request that has not happened yet, for `explain` and a dry run."""
