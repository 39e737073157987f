"""The pure functions that find the warnings and errors, in the order of the data."""
