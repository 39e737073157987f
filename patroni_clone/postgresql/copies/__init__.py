"""Creates and repairs data directories: bootstrap, cloning another server, and pg_rewind."""
