"""Starting, promoting and stopping the server, and keeping its replication and archiving intact."""
