"""Archives, saves or removes the WAL that PostgreSQL's own archiver has left behind."""
