"""The keys of the dynamic configuration: the settings of `domain.dynamic`, their nested keys, and the features'."""

from __future__ import annotations

from itertools import chain

from ...domain import dynamic
from ...domain.key import Key

_INSIDE = {
    "slots": (
        Key("slots.*", "mapping", None, "a permanent slot. An empty value means a physical slot", "dynamic"),
        Key("slots.*.type", "text", "physical", "kind of the slot", "dynamic", choices=("physical", "logical")),
        Key("slots.*.database", "text", None, "database of the slot. Required for a logical slot", "dynamic",
            privileged=False, single_line=True),
        Key("slots.*.plugin", "text", None, "output plugin of the slot. Required for a logical slot", "dynamic",
            single_line=True),
        Key("slots.*.cluster_type", "text", None, "the slot exists only while the cluster is of this type", "dynamic",
            choices=("primary", "standby")),
    ),
    "standby_cluster": (
        Key("standby_cluster.host", "host", None,
            "host of the remote server without its port, or several hosts separated by commas", "dynamic"),
        Key("standby_cluster.port", "integer", 5432,
            "port of the remote server, or one port for each host, separated by commas", "dynamic", minimum=1,
            maximum=65535, several=True),
        Key("standby_cluster.primary_slot_name", "text", None,
            "replication slot on the remote server. By default, none is used. `Cluster-B` is read as `cluster_b`",
            "dynamic", privileged=False, single_line=True),
        Key("standby_cluster.restore_command", "text", None, "command that fetches WAL from the archive", "dynamic"),
        Key("standby_cluster.create_replica_methods", "names", None, "methods that create the standby leader",
            "dynamic"),
        Key("standby_cluster.archive_cleanup_command", "text", None, "command that removes old WAL from the archive",
            "dynamic"),
        Key("standby_cluster.recovery_min_apply_delay", "text", None, "time by which replay is delayed", "dynamic",
            privileged=False),
        Key("standby_cluster.fence", "text", None, "set by `promote-cluster --after-shutdown` while the remote server "
            "may be fenced", "dynamic", privileged=True),
        Key("standby_cluster.remote_sslmode", "text", None, "sslmode for the remote server. If it is set, the TLS "
            "settings of `postgresql.authentication` apply only between the members", "dynamic",
            choices=("disable", "allow", "prefer", "require", "verify-ca", "verify-full"), privileged=True),
        Key("standby_cluster.remote_sslrootcert", "text", None, "CA file for `remote_sslmode`. A relative path begins "
            "in the directory of the login's `sslrootcert`", "dynamic"),
        Key("standby_cluster.discard_configuration", "boolean", False, "empty `postgresql.conf` and "
            "`postgresql.auto.conf` in a base backup of the remote server", "dynamic"),
        Key("standby_cluster.discard_commits", "boolean", False, "rewind the members of a demoted cluster even if the "
            "remote primary lacks commits that this cluster has acknowledged", "dynamic"),
        Key("standby_cluster.yields", "boolean", False, "set by `patronictl swap-cluster`: the other cluster is, or is "
            "about to be, the primary cluster", "dynamic"),
        Key("standby_cluster.yields_to", "text", None, "set by `patronictl swap-cluster`: the name of that cluster",
            "dynamic", privileged=False),
        Key("standby_cluster.swap_id", "text", None, "set by `patronictl swap-cluster`: equal in both clusters until "
            "one of them is promoted", "dynamic", privileged=False),
        Key("standby_cluster.usual_upstream", "mapping", None, "set by `patronictl swap-cluster` while it has replaced "
            "`host` and `port`: their usual values", "dynamic", open=True, privileged=True),
    ),
}  # fmt: skip
"""Maps a setting to the keys under it, which follow it in the table."""

_POOLERS = (
    Key("poolers", "mapping", None, "connection poolers that are paused during a planned stop of the primary", "both"),
    Key("poolers.list", "list", None, "the poolers: mappings with `name` and either `command`, or `conn` and "
        "optionally `databases`, `via`, `target` and `hba_file`. The dynamic and the local list both apply", "both"),
    Key("poolers.mode", "text", "must", "what happens if a pooler cannot be paused. must: the operation is refused; "
        "try: it goes ahead; off: no pooler is ever paused", "both", choices=("must", "try", "off", "false")),
    Key("poolers.drain", "number", 2, "time that open transactions get after PAUSE; at most half of `poolers.hold`",
        "both", minimum=0.1, maximum=30, unit="s"),
    Key("poolers.hold", "integer", 15, "time after which a pause ends, even if there is no primary", "both", minimum=5,
        maximum=60, unit="s"),
    Key("poolers.upgrade_hold", "integer", None,
        "replaces `poolers.hold` during a major upgrade. An upgrade pauses no pooler "
        "unless this is set", "both", minimum=30, maximum=3600, unit="s"),
    Key("poolers.after_failover", "text", "free",
        "what happens after an unplanned failover. reconnect: the poolers open new server connections; free: clients "
        "that are stuck on the failed server are also disconnected", "both",
        choices=("free", "reconnect", "off", "false")),
    Key("poolers.passfile", "text", "~/.pgpass", "password file for the poolers' admin consoles, in the format of "
        "`.pgpass`"),
)  # fmt: skip

_BACKUP = (
    Key("backup", "mapping", None, "backups with pgBackRest. They are enabled if the dynamic configuration has this "
        "section, which `patronictl backup enable` writes", "both"),
    Key("backup.every", "integer", "1d", "time between two backups", "dynamic", minimum=10, maximum=366 * 86400,
        unit="s"),
    Key("backup.full_every", "integer", "7d", "time between two full backups. The other backups are incremental",
        "dynamic", minimum=10, maximum=366 * 86400, unit="s"),
    Key("backup.at", "text", "02:00", "time of day in UTC from which `backup.every` is counted", "dynamic",
        privileged=False),
    Key("backup.fetch_timeout", "integer", "15s", "time that a standby waits for one WAL file from the repository. "
        "After that, it uses only streaming for a minute", "dynamic", minimum=1, maximum=3600, unit="s"),
    Key("backup.verify_every", "integer", 0, "time between two runs of `patronictl backup verify`; 0: none", "dynamic",
        minimum=0, maximum=366 * 86400, unit="s"),
    Key("backup.verify_dir", "text", None, "directory for the copy of a verification. The default is the parent of the "
        "data directory", "both", single_line=True),
    Key("backup.stanza", "text", None, "name of the cluster in the repository. The default is `scope`", "both",
        single_line=True),
    Key("backup.program", "text", "pgbackrest", "name or path of the pgBackRest program", "both", single_line=True),
    Key("backup.config", "text", None, "path of pgBackRest's configuration file. By default, pgBackRest looks in its "
        "usual places and in `PGBACKREST_CONFIG`", "both", single_line=True),
    Key("backup.replaces", "text", None, "`scope` of a cluster that is shut down for good, and whose stanza this "
        "cluster continues", "both", single_line=True),
    Key("backup.source_stanza", "text", None, "stanza of another cluster, from which `patronictl restore` creates "
        "this one. It is only read", "local", single_line=True),
    Key("backup.source_config", "text", None, "path of pgBackRest's configuration file for `backup.source_stanza`. "
        "The default is `backup.config`", "local", single_line=True),
    Key("backups_expected", "boolean", False, "whether `patronictl status` warns if this is a primary cluster without "
        "the section `backup`", "dynamic"),
)  # fmt: skip

_FORMER_SOURCE = Key("former_source", "mapping", None, "the server that `promote-cluster --after-shutdown` has "
    "replaced, and the time until which the leader watches it", "dynamic", open=True, privileged=True)  # fmt: skip
_PENDING_REINDEX = Key("pending_reindex", "mapping", None, "set by `promote-cluster --accept-sort-order`: the "
    "indexes that `status` reports until they are rebuilt", "dynamic", open=True, privileged=False)  # fmt: skip

KEYS = (
    *chain.from_iterable((key, *_INSIDE.get(key.path, ())) for key in dynamic.KEYS),
    *_POOLERS,
    *_BACKUP,
    _FORMER_SOURCE,
    _PENDING_REINDEX,
)
