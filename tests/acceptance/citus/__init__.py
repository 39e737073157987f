"""Formations with real Citus. These tests are skipped unless PATRONI_TEST_CITUS is set."""
