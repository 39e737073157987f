"""Requests to the REST APIs of the members, from a daemon or from `patronictl`."""
