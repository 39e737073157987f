"""Clusters of real daemons, PostgreSQL servers and DCS servers."""
