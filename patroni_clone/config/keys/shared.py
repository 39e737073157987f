"""The keys of the dynamic configuration: the settings of `domain.dynamic`, and the keys nested in some of them."""

from __future__ import annotations

from itertools import chain

from ...domain import dynamic
from ...domain.key import Key

_INSIDE = {
    "slots": (
        Key("slots.*", "mapping", None, "a slot of that name; empty: a physical one", "dynamic"),
        Key("slots.*.type", "text", "physical", "kind of the slot", "dynamic", choices=("physical", "logical")),
        Key("slots.*.database", "text", None, "database of a logical slot, which needs one", "dynamic",
            privileged=False, single_line=True),
        Key("slots.*.plugin", "text", None, "output plugin of a logical slot, which needs one", "dynamic",
            single_line=True),
        Key("slots.*.cluster_type", "text", None, "the slot exists only while the cluster is of this type", "dynamic",
            choices=("primary", "standby")),
    ),
    "standby_cluster": (
        Key("standby_cluster.host", "host", None, "host of that server without its port, or several with commas",
            "dynamic"),
        Key("standby_cluster.port", "integer", 5432, "port of that server, or one for each host, with commas",
            "dynamic", minimum=1, maximum=65535, several=True),
        Key("standby_cluster.primary_slot_name", "text", None, "replication slot on that server; without it none is "
            "used. `Cluster-B` is read as `cluster_b`", "dynamic", privileged=False, single_line=True),
        Key("standby_cluster.restore_command", "text", None, "command that fetches WAL from the archive", "dynamic"),
        Key("standby_cluster.create_replica_methods", "names", None, "methods that create the standby leader",
            "dynamic"),
        Key("standby_cluster.archive_cleanup_command", "text", None, "command that removes old WAL from the archive",
            "dynamic"),
        Key("standby_cluster.recovery_min_apply_delay", "text", None, "time by which replay is delayed", "dynamic",
            privileged=False),
        Key("standby_cluster.discard_commits", "boolean", False, "rewind the members of a demoted cluster even if the "
            "remote primary lacks commits that this cluster has acknowledged", "dynamic"),
        Key("standby_cluster.yields", "boolean", False, "set by `patronictl swap-cluster`: the other cluster is, or is "
            "about to be, the primary cluster", "dynamic"),
        Key("standby_cluster.yields_to", "text", None, "set by `patronictl swap-cluster`: the name of that cluster",
            "dynamic", privileged=False),
        Key("standby_cluster.usual_upstream", "mapping", None, "set by `patronictl swap-cluster` while it has replaced "
            "`host` and `port`: their usual values", "dynamic", open=True, privileged=True),
    ),
}  # fmt: skip
"""Maps a setting to the keys under it, which follow it in the table."""

KEYS = tuple(chain.from_iterable((key, *_INSIDE.get(key.path, ())) for key in dynamic.KEYS))
