"""The functions that derive what a member publishes and logs."""
