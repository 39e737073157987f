"""The rules for streaming replication: upstream servers, synchronous standbys and replication slots."""
