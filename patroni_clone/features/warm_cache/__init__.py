"""Keeps the pages that the primary has cached in the operating system's cache of each standby. It decides nothing.

In the daemon, which never accesses the disk for this feature:

_attachments  starts and stops the work as the member's role changes
_publisher    renews the list on the leader
_subscriber   fetches the list on a standby, and drives the reader
_child        runs a child process; `messages` has what is exchanged with it
_rest         the route, the metrics and the forecast; `doctor` has the hints

In the child processes:

_lister       lists the cached ranges, in the format of `ranges`
_reader       reads the ranges that `budget` has memory for
_files        finds the relation files and their cached blocks
"""
