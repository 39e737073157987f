"""Writes the decision log and the flight recording, and reads the decision log again."""
