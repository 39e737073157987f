"""`patronictl poolers`, and what the poolers add to `list` and `doctor`."""
