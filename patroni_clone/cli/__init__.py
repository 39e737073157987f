"""The implementation of `patronictl`: configuration lookup, tables, prompts, and the body of each command.

The messages listed in tests/released/texts.txt are Patroni's. They never change, because users and programs search for
them.
"""
