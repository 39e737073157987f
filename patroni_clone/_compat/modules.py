"""The released module paths that have moved. Programs, scripts and logger settings that use them keep working.

`import patroni_clone.cluster` returns the module `patroni_clone.domain.cluster` itself. If a module moves again, its
row gets the new path. A released path never loses its row.
"""

PACKAGE = "patroni_clone."

_MOVED = {  # folder: the modules that kept their own name, and where they were before
    ("", "config"): "environment passwords redact schema sources",
    ("settings", "config.keys"): "member server shared stores",
    ("settings", "domain"): "key",
    ("", "domain"): "cluster dynamic model node ports syncnames tags timing values",
    ("", "loop"): "acting failsafe loopstate procedures recorder wire",
    ("", "system"): "addresses httpclient init log notify peers runtime",
    ("dcs", "dcs.etcd3"): "grpc_connection",
    ("postgresql", "postgresql.configuration"): "configfiles conninfo guc parameters pgpass recovery roles",
    ("postgresql", "postgresql.copies"): "bootstrap replica rewind",
    ("postgresql", "postgresql.directory"): "directories unfinished",
    ("postgresql", "postgresql.lifecycle"): "archive crash_recovery lifeline promote start stop",
    ("postgresql", "postgresql.server"): "callbacks commands connection controldata durable orphans permissions "
    "postmaster progress runtime settings status tcp timelines",
    ("postgresql", "postgresql.slots"): "logical_slots slot_copy",
}
_RENAMED = {
    "desk": "loop.requests",
    "leaving": "loop.shutdown",
    "old_names": "_compat.former_old_names",
    "settings": "config.keys",
    "dcs.consul_client": "dcs.consul.client",
    "dcs.consul_service": "dcs.consul.service",
    "dcs.consul_settings": "dcs.consul.settings",
    "dcs.consul_watch": "dcs.consul.watch",
    "dcs.etcd_client": "dcs.etcd.client",
    "dcs.etcd_http": "dcs.etcd.http",
    "dcs.etcd_mirror": "dcs.etcd.mirror",
    "dcs.etcd3_client": "dcs.etcd3.client",
    "dcs.etcd3_mirror": "dcs.etcd3.mirror",
    "dcs.etcd3_wire": "dcs.etcd3.wire",
    "dcs.raft_journal": "dcs.raft.journal",
    "dcs.raft_node": "dcs.raft.node",
    "dcs.raft_settings": "dcs.raft.settings",
    "dcs.raft_store": "dcs.raft.store",
    "dcs.raft_transport": "dcs.raft.transport",
    "dcs.zookeeper_client": "dcs.zookeeper.client",
    "dcs.zookeeper_settings": "dcs.zookeeper.settings",
    "dcs.zookeeper_tree": "dcs.zookeeper.tree",
    "postgresql.beside": "postgresql.directory.sidecar_notes",
    "postgresql.keeping": "postgresql.directory.kept_copies",
    "postgresql.rewinding": "postgresql.directory.rewind_marker",
    "rest.lanes": "system.worker_pool",
    "rules.account": "rules.journal",
    "rules.busy": "rules.in_progress",
    "rules.replacing": "rules.reason_to_keep",
    "rules.standby": "rules.standby_cluster",
    "rules.standbys": "rules.sync_standbys",
    "watchdog.guard": "watchdog.guardian_client",
}

MODULES = {PACKAGE + old: PACKAGE + new for old, new in _RENAMED.items()} | {
    PACKAGE + f"{old}.{name}".lstrip("."): f"{PACKAGE}{new}.{name}"
    for (old, new), names in _MOVED.items()
    for name in names.split()
}
"""Maps each former path to the current one."""
