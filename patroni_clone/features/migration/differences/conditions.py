"""The conditions that a difference can name in `when`.

Each returns why the difference affects the cluster, or an empty string if it does not.
"""

import re
from collections.abc import Sequence

from ....config.redact import concealed
from ....config.spilo import is_spilo
from ....domain.values import mapping_at, parse_bool
from ....system.addresses import is_network
from ..facts import Facts

_UNKNOWN = "Depending on settings that could not be read"


def _because(holds: object, reason: str) -> str:
    return f"Because {reason}" if holds else ""


def _because_of_file(facts: Facts, holds: object, reason: str) -> str:
    """Like `_because`, for a condition that cannot be decided without a member's local configuration."""
    return _because(holds, reason) if facts.local_member else _UNKNOWN


def any_set(facts: Facts, paths: Sequence[str]) -> str:
    first_set = next(filter(facts.setting, paths), "")
    return _because_of_file(facts, first_set, f"{first_set} is set")


def role_keys(facts: Facts) -> str:
    roles = ("primary", "replica", "standby_leader")
    keys = [f"postgresql.{key}_{role}" for key in ("parameters", "pg_hba", "pg_ident", "pg_hosts") for role in roles]
    return any_set(facts, keys)


def always(facts: Facts) -> str:
    return "In every cluster"


def has_standby(facts: Facts) -> str:
    return _because(len(facts.members) > 1, "the cluster has a standby")


def several_standbys(facts: Facts) -> str:
    return _because(len(facts.members) > 2, "the cluster has several standbys")


def steps_down(facts: Facts) -> str:
    return has_standby(facts) if facts.dynamic.unable_mode == "on" else ""


def watches_disk(facts: Facts) -> str:
    return _because(facts.dynamic.unable_mode != "off", "unable_primary.mode is not off")


def guardian(facts: Facts) -> str:
    return _because_of_file(facts, parse_bool(facts.setting("watchdog.mode")) is not False, "watchdog.mode is not off")


def awaits_commits(facts: Facts) -> str:
    return has_standby(facts) if facts.dynamic.primary_return_timeout != 0 else ""


def fails_over_at_once(facts: Facts) -> str:
    return _because(has_standby(facts) and facts.dynamic.primary_start_timeout == 0, "primary_start_timeout is 0")


def awaits_recovery(facts: Facts) -> str:
    return "" if synchronous(facts) or facts.dynamic.primary_start_timeout == 0 else has_standby(facts)


def synchronous(facts: Facts) -> str:
    return _because(facts.dynamic.synchronous_mode != "off", "a synchronous mode is on")


def quorum(facts: Facts) -> str:
    return _because(facts.dynamic.synchronous_mode == "quorum", "synchronous_mode is quorum")


def restricts_candidates(facts: Facts) -> str:
    return synchronous(facts) or _because(facts.dynamic.failsafe_mode, "failsafe_mode is on")


def strict_mode(facts: Facts) -> str:
    return _because(synchronous(facts) and facts.dynamic.synchronous_mode_strict, "synchronous_mode_strict is on")


def standby_cluster(facts: Facts) -> str:
    return _because(facts.dynamic.standby_cluster, "this is a standby cluster")


def _from_postgresql(facts: Facts, major: int) -> str:
    newest = max((each.reported.server_version for each in facts.members), default=0) // 10000
    return _because(newest >= major, f"the servers run PostgreSQL {newest}") if newest else _UNKNOWN


def from_postgresql_14(facts: Facts) -> str:
    return _from_postgresql(facts, 14)


def from_postgresql_17(facts: Facts) -> str:
    return _from_postgresql(facts, 17)


def from_postgresql_19(facts: Facts) -> str:
    return _from_postgresql(facts, 19)


def uses_slots(facts: Facts) -> str:
    return _because(facts.dynamic.use_slots, "use_slots is on")


def logical_slots(facts: Facts) -> str:
    logical = facts.logical_slots or facts.setting("postgresql.parameters.wal_level") == "logical"
    return _because(logical, "logical decoding is configured")


def unreachable(facts: Facts) -> str:
    return _because(facts.dynamic.unable_unreachable, "unable_primary.unreachable is on")


def crash_failover(facts: Facts) -> str:
    return _because(facts.dynamic.data.get("crash_failover_after") is not None, "crash_failover_after is set")


def ends_queries(facts: Facts) -> str:
    return _because(facts.dynamic.end_blocking_queries, "end_blocking_queries is on")


def awaits_replay(facts: Facts) -> str:
    return _because(facts.dynamic.switchover_replay_wait, "switchover_replay_wait is set")


def has_waldir(facts: Facts) -> str:
    is_set = "waldir" in str(facts.setting("postgresql.basebackup"))  # The options are a mapping or a list.
    return _because_of_file(facts, is_set, "postgresql.basebackup sets waldir")


def has_restore_command(facts: Facts) -> str:
    sections = ("postgresql.recovery_conf", "postgresql.parameters", "standby_cluster")
    commands = (facts.setting(f"{section}.restore_command") for section in sections)
    return _because_of_file(facts, any(commands), "restore_command is set")


def archives_wal(facts: Facts) -> str:
    mode = facts.setting("postgresql.parameters.archive_mode")
    return _because_of_file(facts, mode == "always" or parse_bool(mode), "WAL is archived")


def on_etcd(facts: Facts) -> str:
    return _because(facts.dcs.startswith("etcd"), "the DCS is etcd")


def on_consul(facts: Facts) -> str:
    return _because(facts.dcs == "consul", "the DCS is Consul")


def on_kubernetes(facts: Facts) -> str:
    return _because(facts.dcs == "kubernetes", "the DCS is kubernetes")


def on_raft(facts: Facts) -> str:
    return _because(facts.dcs == "raft", "the DCS is raft")


def raft_lacks_password(facts: Facts) -> str:
    return _because(facts.raft_lacks_password, "raft.password is not set")


def consul_checks(facts: Facts) -> str:
    if facts.dcs != "consul":
        return ""
    return _because_of_file(facts, facts.setting("consul.checks"), "consul.checks is set")


def zookeeper_tls(facts: Facts) -> str:
    if facts.dcs != "zookeeper" or parse_bool(facts.setting("zookeeper.verify")) is False:
        return ""
    return _because_of_file(facts, parse_bool(facts.setting("zookeeper.use_ssl")), "zookeeper.use_ssl is on")


def ambiguous_dcs_settings(facts: Facts) -> str:
    return _because_of_file(facts, facts.ambiguous, "of " + ", ".join(each.key for each in facts.ambiguous))


def dcs_tls(facts: Facts) -> str:
    return _because(
        facts.dcs in ("consul", "etcd", "etcd3") and "https" in str(facts.config.get(facts.dcs)), "the DCS uses TLS"
    )


def etcd_login(facts: Facts) -> str:
    section = facts.config.get(facts.dcs, {}) if facts.dcs.startswith("etcd") else {}
    return _because(section.get("username") or "@" in str(section), "a login for etcd is set")


def departures(facts: Facts) -> str:
    keys = ", ".join(dict.fromkeys(finding.path for finding in facts.departures))
    return _because(keys, f"of {keys}")


def values_with_units(facts: Facts) -> str:
    names = ("ttl", "loop_wait", "retry_timeout", "maximum_lag_on_failover")
    keys = ", ".join(name for name in names if str(facts.dynamic.data.get(name) or "")[-1:].isalpha())
    return _because(keys, f"of {keys}")


def default_sync_method(facts: Facts) -> str:
    return "" if facts.setting("postgresql.parameters.recovery_init_sync_method") else from_postgresql_14(facts)


def _limits_open_api(facts: Facts) -> bool:
    allowed = parse_bool(facts.setting("restapi.commands_without_authentication"))
    return not _api_has_access_control(facts) and not (_in_spilo_pod(facts) if allowed is None else allowed)


def _in_spilo_pod(facts: Facts) -> bool:
    return facts.in_pod and is_spilo(facts.config)


def _api_has_access_control(facts: Facts) -> bool:
    return bool(
        any(facts.setting(f"restapi.{key}") for key in ("authentication", "auth", "allowlist"))
        or parse_bool(facts.setting("restapi.allowlist_include_members"))
        or facts.setting("restapi.verify_client") in ("optional", "required")
    )


def open_api(facts: Facts) -> str:
    return _because_of_file(facts, _limits_open_api(facts), "the REST API has no authentication")


def open_api_outside_spilo(facts: Facts) -> str:
    return "" if _in_spilo_pod(facts) else open_api(facts)


def hides_secrets(facts: Facts) -> str:
    if concealed(facts.dynamic.data) == facts.dynamic.data:
        return ""
    hides = _api_has_access_control(facts) or _limits_open_api(facts)
    return _because_of_file(facts, hides, "the dynamic configuration has commands or secrets")


def has_password_and_ca(facts: Facts) -> str:
    has_password = facts.setting("restapi.authentication") or facts.setting("ctl.authentication")
    has_ca = facts.setting("ctl.cacert") or facts.setting("restapi.cafile")
    return _because_of_file(facts, has_password and has_ca, "the REST API has a password and a CA")


def slots_without_use_slots(facts: Facts) -> str:
    return _because(facts.dynamic.slots and not facts.dynamic.use_slots, "slots is set, and use_slots is off")


def converted_parameters(facts: Facts) -> str:
    path = "postgresql.parameters"
    values = {**mapping_at(facts.dynamic.data, path), **mapping_at(facts.config, path)}
    names = [str(k) for k, v in values.items() if isinstance(v, bool | list) or str(v).lower() in ("t", "f", "y", "n")]
    return _because_of_file(facts, names, "of " + ", ".join(names))


def malformed_allowlist(facts: Facts) -> str:
    value = facts.setting("restapi.allowlist")
    valid = isinstance(value, list) and any(is_network(e) or re.fullmatch(r"[\w.-]+", e) for e in map(str, value))
    malformed = value and isinstance(value, str | list) and not valid
    return _because_of_file(facts, malformed, "restapi.allowlist is not a list of valid hosts or networks")


def citus(facts: Facts) -> str:
    return _because(facts.config.get("citus"), "this is a Citus cluster")
