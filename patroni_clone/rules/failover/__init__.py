"""The rules that decide which member is promoted, and when."""
