"""The implementation of `patronictl`: the search for its configuration, its tables and prompts, and its commands.

Many messages are Patroni's, and tests/released/texts.txt lists them. They never change, not even to correct their
spelling, because users and programs search for them.
"""
