"""`patronictl setup apply`: installs the pending bundles on all machines.

The command stores no progress. It derives the remaining work from the machines, so it can be repeated at any time.
"""
