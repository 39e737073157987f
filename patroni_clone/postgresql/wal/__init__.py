"""Reads WAL files and timeline histories, without a running server."""
