"""The Citus checks of `patronictl doctor`: `facts` queries the primaries, and `checks` compares them with the DCS."""
