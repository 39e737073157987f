"""The implementation of `patronictl`: configuration lookup, tables, prompts, and the body of each command.

session      the configuration and the connections of one run; `settings` finds the configuration
options      the options that several commands share
selection    selects members and asks for confirmation
table        output formats; see also `member_table`, `progress` and `wrapping`
listing      list, topology and history
handover     switchover and failover
maintenance  restart, reload, reinit and flush
state        pause, resume, version, dsn and remove
edit         show-config and edit-config
standby      demote-cluster and promote-cluster
status       status; `doctor`, `events`, `explain`, `failover_time` and `query` are also named after their commands
feature      where features attach

The messages listed in tests/released/texts.txt are Patroni's. They never change, because users and programs search for
them.
"""
