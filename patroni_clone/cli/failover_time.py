"""`failover-time`: show the cluster's failover time, or change it in a safe order.

A *choice* is one of the presets in `domain.failover_time`, which also computes the steps from one to another. Timers
are *short* if `ttl` is lower than Patroni allows, so they are set only while no member runs Patroni."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import reduce
from typing import Any

import click

from ..config.redact import changes
from ..domain import client_timeouts, failover_time
from ..domain.advice import patronictl
from ..domain.cluster import Cluster, Member
from ..domain.dynamic import Dynamic
from ..domain.member_status import MemberStatus
from ..domain.timing import Deadline, Timing
from ..domain.values import lookup, parse_int, slot_name
from ..reports.forecast.outages import DCS_ELECTION_SECONDS, expected_outages
from ..reports.forecast.risks import adjust_for_patroni
from ..system.polling import polls
from ..watchdog.settings import Settings as WatchdogSettings
from .selection import name_group
from .session import ApiError, ClusterConnection, Session, loop_seconds

_CYCLES = 3
"""The number of cycles after which a member is certain to use a change. The first may have read the DCS before the
change, and the second applies the change at its end."""
_POLL_SECONDS = 0.3
_RETRY_ADVICE = "The current settings are safe. Run the command again"

Warn = Callable[[str], None]


def show(session: Session, name: str | None, group: int | None) -> None:
    """Print the failover time, the settings that determine it, and what follows from them."""
    dcs = session.connect_to_own_group(name, group)
    cluster = dcs.read()
    config = config_of(dcs, cluster)
    click.echo(_describe(config))
    _show_effects(dcs, cluster, config)
    choice = failover_time.choice_of(config)
    if choice and Dynamic(config).timing.short and failover_time.change_for_faults(config, choice):
        text = "The failover time does not yet apply to a primary that crashes or cannot write. To apply it, run"
        if failover_time.has_former_crash_failover(config):
            text = "With this crash_failover_after, even a short crash recovery causes a failover. To raise it, run"
        click.echo(f"\n{text}: {patronictl('failover-time', '--set', str(choice))}")
    elif choice and Dynamic(config).timing.short and failover_time.change_for_replay(config, choice):
        text = "A standby whose replay is slow or blocked can prolong an outage. To shorten it, run"
        click.echo(f"\n{text}: {patronictl('failover-time', '--set', str(choice))}")


def change(session: Session, name: str | None, group: int | None, seconds: int, *, force: bool) -> None:
    """Write the settings step by step, and wait for the members after each step. Raises ClickException."""
    dcs = session.connect_to_own_group(name, group)
    cluster = dcs.read()
    config, wanted = config_of(dcs, cluster), failover_time.CHOICES[seconds]
    timing, former_timeouts = Dynamic(wanted).timing, client_timeouts.libpq(Dynamic(config).timing)
    click.echo(_describe(config))
    if timing.short and failover_time.steps(config, seconds, for_faults=False):  # The timers or failsafe mode change.
        check_short_timers(dcs, cluster, timing, _warn)
    steps = failover_time.steps(config, seconds)
    if not steps:
        click.echo("Not changed")
        return
    _show_changes(config, reduce(_apply_step, steps, config))
    if not force:
        name_group(dcs)
        if not click.confirm(f"Change the failover time of cluster {dcs.name} to {seconds} seconds?"):
            return
    config = write_steps(dcs, cluster, config, steps, _warn, lambda written: click.echo(f"Set {_settings(written)}"))
    click.echo(_describe(config))
    _show_effects(dcs, dcs.read(), config)
    if client_timeouts.libpq(timing) != former_timeouts:
        click.echo("These timeouts have changed. Update them in the clients, and in each copy of pg_service.conf.")


def _warn(text: str) -> None:
    click.echo(f"Warning: {text}", err=True)


def check_short_timers(dcs: ClusterConnection, cluster: Cluster, timing: Timing, warn: Warn) -> None:
    """Raise ClickException unless the members can work with these short timers."""
    _check_members(dcs, cluster, warn)
    _check_local_settings(dcs.session.config, timing, warn)


def write_steps(
    dcs: ClusterConnection,
    cluster: Cluster,
    config: Mapping[str, Any],
    steps: Sequence[Mapping[str, object]],
    warn: Warn,
    on_write: Callable[[Mapping[str, Any]], None] = lambda _config: None,
) -> Mapping[str, Any]:
    """Write each step, wait for the members where that is needed, and return the result. Raises ClickException."""
    timing = Dynamic(reduce(_apply_step, steps, config)).timing
    for step in steps:
        if timing.short and step is not steps[0]:
            _check_members(dcs, dcs.read(), warn)  # A member may have joined meanwhile.
        previous, config = config, _write(dcs, config, step)
        on_write(config)
        # The last step needs a wait only if it changes `ttl`.
        if step is not steps[-1] or Dynamic(previous).timing.ttl != timing.ttl:
            _wait_for_members(dcs, loop_seconds(cluster), require_all=timing.short)
    return config


def _show_effects(dcs: ClusterConnection, cluster: Cluster, config: Mapping[str, Any]) -> None:
    """Print the expected outages, and the timeouts that clients need."""
    dynamic, status = Dynamic(config), MemberStatus()
    if cluster.leader_member is not None:
        with suppress(ApiError):
            status = _status(dcs, cluster.leader_member)
    if expected := expected_outages(cluster, dynamic, datetime.now(UTC), status.crash_recovery_seconds):
        condition = "the cluster is resumed and " if dynamic.pause else ""
        click.echo(f"\nExpected write outage, provided that {condition}a standby can be promoted:")
        for outage in adjust_for_patroni(expected, status):
            click.echo(f"  - {outage.text[0].upper()}{outage.text[1:]}.")
            if outage.failure == "machine" and outage.seconds:  # Only the members know where the DCS servers run.
                longest = outage.seconds + DCS_ELECTION_SECONDS
                click.echo(f"    If a DCS server fails with that machine: up to {longest} s.")
    libpq = client_timeouts.libpq(dynamic.timing)
    click.echo("\nMatching timeouts for clients:")
    click.echo(f"  libpq:     {' '.join(f'{key}={value}' for key, value in libpq.items())}")
    click.echo(f"  PgBouncer: tcp_user_timeout = {libpq['tcp_user_timeout']}")
    checks = client_timeouts.haproxy(dynamic.timing)
    of_primary = f"inter {checks.inter}ms fastinter {checks.fastinter}ms fall {checks.fall}"
    click.echo(f"  HAProxy:   timeout check {checks.timeout}ms, and for the primary: {of_primary}")


def _show_changes(before: Mapping[str, Any], after: Mapping[str, Any]) -> None:
    """Print each setting that differs, with its old and its new value."""
    click.echo("The following settings change:")
    section: dict[str, Any] = {"unable_primary": {}}  # This makes each setting of a new or removed section a line.
    for path, change in changes({**section, **before}, {**section, **after}):
        click.echo(f"  {path}: {change}")


def config_of(dcs: ClusterConnection, cluster: Cluster) -> Mapping[str, Any]:
    if cluster.config is None:
        raise click.ClickException(f"The config key does not exist in the cluster {dcs.name}")
    if not cluster.config.valid:
        raise click.ClickException(
            f"The dynamic configuration is invalid. Correct it with: {patronictl('edit-config')}"
        )
    return cluster.config.data


def _settings(config: Mapping[str, Any]) -> str:
    dynamic = Dynamic(config)
    timing, failsafe = dynamic.timing, "on" if dynamic.failsafe_mode else "off"
    return (
        f"ttl={timing.ttl} loop_wait={timing.loop_wait} retry_timeout={timing.retry_timeout} failsafe_mode={failsafe}"
    )


def _describe(config: Mapping[str, Any]) -> str:
    choice = failover_time.choice_of(config)
    return f"Failover time: {f'{choice} seconds' if choice else 'custom'} ({_settings(config)})"


def _status(dcs: ClusterConnection, member: Member) -> MemberStatus:
    """Return the member's `GET /patroni`. Raises ApiError."""
    status = dcs.session.status_of(member)
    if not status.recognized:
        raise ApiError(f"{member.api_url} did not report a version")
    return status


def _check_members(dcs: ClusterConnection, cluster: Cluster, warn: Warn) -> None:
    """Raise ClickException unless the cluster has a leader and every running member is known to run patroni_clone."""
    if cluster.unlocked:
        raise click.ClickException("The cluster has no leader. Shorten the failover time when it has one again")
    for member in cluster.members:
        try:
            status = _status(dcs, member)
        except ApiError as error:
            raise click.ClickException(
                f"Cannot check that {member.name} runs patroni_clone: {error}. Start or stop its daemon, and try again"
            ) from None
        if not status.release:
            raise click.ClickException(
                f"{member.name} runs Patroni {status.version} or the first release of patroni_clone. Patroni "
                "does not accept a ttl below 20 seconds, so members that disagree on it could cause a split brain. "
                "Install the current patroni_clone on that member first"
            )
    running = {slot_name(member.name) for member in cluster.members}
    if down := sorted(set(cluster.status.retain_slots or ()) - running):
        warn(f"do not start Patroni on the members that are down: {', '.join(down)}")


def _check_local_settings(config: Mapping[str, Any], timing: Timing, warn: Warn) -> None:
    """Check this configuration file for settings that defeat a short `ttl`. Other members probably share them."""
    margin = parse_int(lookup(config, "watchdog.safety_margin"))
    default_timeout = WatchdogSettings.read({}, timing).timeout
    if WatchdogSettings.read({"safety_margin": margin}, timing).timeout < default_timeout:
        raise click.ClickException(
            f"watchdog.safety_margin={margin} leaves too little of a ttl of {timing.ttl} seconds to renew the leader "
            "lock. Remove the setting on all members, reload them, and try again"
        )
    if "consul" in config:
        warn(
            "a failover takes 20 seconds or more unless session_ttl_min of the Consul servers is at most "
            f"{timing.ttl / 2:g} seconds"
        )


def _apply_step(config: Mapping[str, Any], step: Mapping[str, object]) -> Mapping[str, Any]:
    return {key: value for key, value in {**config, **step}.items() if key not in step or value is not None}


def _write(dcs: ClusterConnection, expected: Mapping[str, Any], step: Mapping[str, object]) -> Mapping[str, Any]:
    """Apply one step and return the new configuration, unless another client has changed the configuration."""
    config, wanted = dcs.read().config, _apply_step(expected, step)
    with dcs.session.dcs_errors():
        if config is None or config.data != expected or not dcs.client.set_config_value(wanted, config.revision):
            raise click.ClickException(f"Config modification aborted due to concurrent changes. {_RETRY_ADVICE}")
    return wanted


def _wait_for_members(dcs: ClusterConnection, seconds: float, *, require_all: bool) -> None:
    """Wait until the members use the configuration that is in the DCS. Raises ClickException after `seconds`.

    Members do not report their timers, but every version reports when a cycle last read the DCS. Without `require_all`,
    a member whose REST API does not respond is skipped, so that it cannot prevent a return to safer settings."""
    deadline = Deadline(_CYCLES * seconds)
    waiting: Sequence[Member] = dcs.read().members
    read_times: dict[str, set[object]] = {member.name: set() for member in waiting}

    def has_applied(member: Member) -> bool:
        try:
            read_times[member.name].add(_status(dcs, member).dcs_last_seen)
        except ApiError:
            return not require_all
        return len(read_times[member.name]) > _CYCLES  # The first value is from before those cycles.

    for _ in polls(deadline.remaining(), _POLL_SECONDS):
        if not (waiting := [member for member in waiting if not has_applied(member)]):
            return
    names = ", ".join(member.name for member in waiting)
    raise click.ClickException(
        f"The change has not reached {names}. Check that the daemons there can read the DCS. {_RETRY_ADVICE}"
    )
