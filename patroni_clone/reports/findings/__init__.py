"""The pure functions that find the warnings and errors in the DCS keys and the members' responses."""
