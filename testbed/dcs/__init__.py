"""Real servers of each DCS."""
