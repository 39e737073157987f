"""Runs the real loop of several members in a deterministic simulation of the DCS, servers, network and time.

A seed determines one history, and the same seed replays it exactly.
"""
