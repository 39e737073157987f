"""Runs Patroni or patroni_clone on imperfect configurations. docs/development/testing.md describes the table."""
