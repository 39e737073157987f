"""Real PostgreSQL servers, and the versions that are installed."""
