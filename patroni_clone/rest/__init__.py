"""The parts of the REST API, which `patroni_clone.api` assembles.

The messages listed in tests/released/texts.txt are Patroni's. Users and programs search for them, so they never change.
"""
