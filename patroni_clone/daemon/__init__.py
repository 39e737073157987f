"""What the daemon does before its loop begins."""
