"""The whole life of the cluster of start.md, on machines with systemd.

`cluster` sets the cluster up, and `application` runs its writer and its subscriber. `ledger` knows which rows must
exist. `operations` has the manual's procedures, `plan` chooses their order, and `assertions` holds after each of them.

To add an operation, write a function with the decorator `_operation` in `operations`.
That changes what each seed chooses, so `COMPLETE_LIVES` may need other seeds.
"""
