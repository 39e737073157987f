"""Keeps the pages that the primary has cached in the operating system's cache of each standby. It decides nothing.

In the daemon, which never accesses the disk for this feature:

In the child processes:
"""
