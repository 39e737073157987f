"""Makes each standby keep the pages that the primary has cached, so that queries are fast after a failover.

The daemon never accesses the disk for this feature, and no election depends on it.

* `attachments` starts the `publisher` of the list on the leader, or the `subscriber` on a standby.
* `child` runs a child process, and `messages` and `list_messages` define what the daemon exchanges with it.
* `_lister` and `_reader` are those processes. They use `files`, `ranges` and `budget`. A running daemon starts them
  by name, so their names cannot change.
* `rest` has the route, the metrics and the forecast, and `doctor` has the hints.
"""
