"""Scenarios on a real Kubernetes API server that are too long for CI."""
