"""The pure functions that derive the present state from the findings, for `status`, the web page and the metrics."""
