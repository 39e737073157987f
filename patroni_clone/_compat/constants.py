"""Released constants that the live code no longer uses."""

from __future__ import annotations

from ..config.keys.shared import KEYS
from ..config.schema import LOCAL
from ..domain.key import Key

RIGHT_ALIGNED = frozenset(("Group", "TL", "LSN", "Receive LSN", "Receive Lag", "Replay LSN", "Replay Lag", "Lag"))
MAX_BACKLOG = int(LOCAL["restapi.request_queue_size"].maximum or 0)
JOURNAL_BYTES = 4 << 20
RECEIVER_QUERY = "SELECT conninfo, slot_name FROM pg_catalog.pg_stat_get_wal_receiver() WHERE pid IS NOT NULL"
ETCD_SECTION, ETCD3_SECTION = "etcd", "etcd3"

STEADY_SECONDS, TELL_SECONDS, LATE_SECONDS = 5.0, 10.0, 5.0
OTHER_SECONDS, DOUBT_SECONDS, OFTEN_SECONDS = 60.0, 5.0, 1.0


def _keys(sections: str) -> tuple[Key, ...]:
    return tuple(key for key in KEYS if key.path.partition(".")[0] in sections.split())


TIMERS = _keys("ttl loop_wait retry_timeout fast_failover")
FAILOVER = _keys(
    "maximum_lag_on_failover maximum_lag_on_syncnode max_timelines_history primary_start_timeout primary_stop_timeout "
    "master_start_timeout master_stop_timeout primary_race_backoff check_timeline failsafe_mode pause "
    "synchronous_mode synchronous_mode_strict synchronous_node_count"
)
SLOTS = _keys("member_slots_ttl slots permanent_slots permanent_replication_slots ignore_slots")
STANDBY_CLUSTER = _keys("standby_cluster")
