"""Applies the checks of `patronictl doctor` to this member's certificates, DCS servers and PostgreSQL server."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from math import inf
from typing import Any
from urllib.parse import urlsplit

from msgspec.structs import replace

from ...config.keys.dcs import WITH_CERTIFICATE
from ...dcs import Dcs, section_of
from ...dcs.reachability import try_connection
from ...domain.cluster import Cluster, Member
from ...domain.node import NodeStatus
from ...domain.reporting.diagnosis import MemberFacts, Severity, encode_finding
from ...domain.reporting.inspection import DcsServer, Inspection, ProbeResult, PublishedFinding
from ...domain.values import lookup, mapping_at, slot_name
from ...postgresql.server.connection import Connection, QueryError
from ...postgresql.server.logins import Logins
from ...system.addresses import Names
from ...system.worker_pool import map_in_parallel
from ..findings.situation import hosts_of, is_loopback
from . import catalogs, client_programs, machine, parameters, queries, servers, sites, storage, tls
from .fingerprint import Fingerprinter

_DCS_SECONDS = 1.3
_PRESENTED_SECONDS = 600.0
_LOAD_TIME, _LOAD_TIME_SECONDS = "SELECT pg_catalog.pg_conf_load_time()", 2.0
_CA_FILES = (
    *("restapi.cafile", "ctl.cacert", *(f"{dcs}.cacert" for dcs in WITH_CERTIFICATE)),
    *("postgresql.authentication.replication.sslrootcert", "postgresql.parameters.ssl_ca_file"),
)
_names = Names(60.0, wait_seconds=0.1)


class ServerCertificate:
    """Saves TLS handshakes with the local server, whose certificate changes only with a reload or a start."""

    def __init__(self, session: Connection) -> None:
        self._session = session
        self._found: datetime | None = None
        self._basis: object = None
        self._asked_at = -inf

    def expiry_time(self, host: str, port: int) -> datetime | None:
        """Return the result of `tls.server_expiry_time`. A server without TLS is always asked, which needs no SQL."""
        basis: object = None
        if self._found is not None:
            with suppress(QueryError):
                basis = host, port, self._session.query(_LOAD_TIME, timeout=_LOAD_TIME_SECONDS, connect=False)
        if basis is None or basis != self._basis or time.monotonic() >= self._asked_at + _PRESENTED_SECONDS:
            self._found = tls.server_expiry_time(host, port, postgresql=True)
            self._basis, self._asked_at = basis, time.monotonic()
        return self._found


def examine_certificates(
    config: Mapping[str, Any],
    member: Member | None,
    presented: dict[datetime | None, float] | None = None,
    own_server: ServerCertificate | None = None,
) -> Inspection:
    """Read the certificate files. The servers are asked too, because they may not have loaded a new file.

    `presented` keeps the expiry time that the REST API has presented, and when it did, for the next call."""
    presented = {} if presented is None else presented
    readers: dict[str, Callable[[], datetime | None]] = {}
    for keys, read in ((machine.CERTIFICATES, tls.file_expiry_time), (_CA_FILES, tls.ca_expiry_time)):
        readers |= {key: partial(read, str(path)) for key in keys if (path := lookup(config, key))}
    if member is not None:
        with suppress(ValueError):
            api, server = urlsplit(member.api_url or ""), urlsplit(member.conn_url or "")
            if api.scheme == "https":
                readers["REST API"] = partial(
                    _rest_api_expiry_time, config, api.hostname or "", api.port or 443, presented
                )
            if server.hostname and member.running:
                ask = own_server.expiry_time if own_server else partial(tls.server_expiry_time, postgresql=True)
                readers["PostgreSQL"] = partial(ask, server.hostname, server.port or 5432)
    return tls.inspect_certificates(readers)


def _rest_api_expiry_time(
    config: Mapping[str, Any], host: str, port: int, presented: dict[datetime | None, float]
) -> datetime | None:
    """Ask the REST API, unless it has recently presented the certificate that is still in its file."""
    with suppress(OSError, ValueError):
        in_file = tls.file_expiry_time(str(lookup(config, "restapi.certfile") or ""))
        if time.monotonic() < presented.get(in_file, -inf) + _PRESENTED_SECONDS:
            return in_file
    presented.clear()
    found = tls.server_expiry_time(host, port)
    presented[found] = time.monotonic()
    return found


def dcs_servers(
    dcs: Dcs, config: Mapping[str, Any], leader: Member | None, own: Member | None
) -> tuple[DcsServer, ...]:
    """Test the DCS servers. One on the machine of the leader or of this member also gets that member's hosts."""
    if section_of(config) == "zookeeper":
        from ...dcs.zookeeper.settings import ZooKeeperSettings

        configured = ZooKeeperSettings.parse(config["zookeeper"]).servers.split(",")
        found = map_in_parallel(lambda address: try_connection(address, _DCS_SECONDS), configured)
    else:
        found = list(dcs.backend.probe_servers(_DCS_SECONDS))

    def with_aliases(server: DcsServer) -> DcsServer:
        addresses = {address for host in server.hosts for address in _addresses(host)}
        aliases = {host for host in (hosts_of(leader) if leader else ()) if addresses.intersection(_addresses(host))}
        if own is not None and any(map(_is_local, addresses)):
            aliases |= hosts_of(own)
        witness = next(
            (str(name) for name, host in mapping_at(config, "witnesses").items() if host in server.hosts), ""
        )
        return replace(server, hosts=tuple(sorted({*server.hosts, *aliases})), witness=witness)

    return tuple(map(with_aliases, found))


def _addresses(host: str) -> tuple[str, ...]:
    with suppress(OSError):
        return _names.lookup(host, 0.1)
    return ()


def _is_local(address: str) -> bool:
    """Return True if a network interface of this machine has the address. No packet is sent."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as route:
        route.connect((address, 9))
        return bool(route.getsockname()[0] == address) and not is_loopback(address)
    return False


def probe_service(dcs: Dcs) -> Sequence[ProbeResult]:
    """Return whether clients find this member in the service catalog."""
    return dcs.backend.probe_service(_DCS_SECONDS)


def site_faults(status: NodeStatus) -> tuple[PublishedFinding, ...]:
    """Return the faults of the sites that concern this member. The leader reports those of the whole cluster."""
    cluster = status.cluster
    if cluster is None or not cluster.sites:
        return ()
    own = (result for result in sites.faults(cluster) if (result.member or cluster.leader_name) == status.name)
    return tuple(encode_finding(replace(r, text=f"it {r.text}") if r.member else r) for r in own)


def slots_without_member(status: NodeStatus, last_keys: Mapping[str, Member]) -> tuple[str, ...]:
    """Return the retained slots that no absent member needs. `last_keys` has every member that this daemon has seen."""
    cluster, server = status.cluster or Cluster(), status.server
    addresses = {member.api_url for member in cluster.members if member.api_url}
    renamed = {slot_name(name) for name, key in last_keys.items() if key.api_url in addresses}
    # A standby connects under its member's name, even if its daemon is down.
    known = (*last_keys, *cluster.by_name, *(sender.application_name for sender in server.walsenders))
    others = {name for name, slot in server.slots.items() if slot.active} - set(map(slot_name, known))
    absent = set(cluster.status.retain_slots or ()) - set(map(slot_name, cluster.by_name))
    return tuple(sorted(absent & (renamed | others)))


def examine_server(logins: Logins, config: Mapping[str, Any], status: NodeStatus) -> Inspection:
    """Return what `doctor` would find on this server, and when its passwords expire. Raises QueryError."""
    cluster, settings = status.cluster, logins.runtime.settings
    if cluster is None:
        return Inspection()
    known = {"superuser": settings.superuser, "replication": settings.replication}
    if settings.use_pg_rewind and settings.rewind.username:
        known["rewind"] = settings.rewind
    with logins.session() as session:
        found = queries.read_server(session, known)
    facts = [MemberFacts(each, server=found if each.name == status.name else None) for each in cluster.members]
    kept = frozenset(cluster.status.retain_slots or ())
    findings = tuple(
        encode_finding(result)
        for result in servers.examine(facts, cluster.leader_name, known, config, status.dynamic, kept)
        if result.severity >= Severity.WARNING and not result.effect.concerns_writes  # The probes cover those.
    )
    with_password = {login.username for login in known.values() if login.password}
    return Inspection(
        findings=findings,
        unchecked=tuple(found.unchecked),
        passwords={role: end for role, end in found.rows.get("roles", ()) if end is not None and role in with_password},
    )


def examine_configuration(
    logins: Logins, fingerprinter: Fingerprinter, configured: Mapping[str, str], status: NodeStatus
) -> Inspection:
    """Return the server's fingerprint, and the faults of its parameters, catalogs and files.

    Raises QueryError or OSError."""
    config = logins.runtime.settings
    own_roles = [login.username or "" for login in (config.superuser, config.replication, config.rewind)]
    with logins.session() as session:
        settings = parameters.read_settings(session)
        fingerprint = fingerprinter.take(session, settings, status.cluster.members if status.cluster else ())
        results = [*parameters.find_contradictions(settings, configured), *catalogs.find_changed_collations(session)]
        results += storage.find_damaged_pages(session, status.name, primary=status.server.primary)
        results += storage.find_empty_tablespaces(session, config.data_dir)
        if status.server.primary:
            results += catalogs.find_expired_roles(session, own_roles)
            results += catalogs.find_reached_limits(session)
            results += catalogs.find_outdated_indexes(logins, status.dynamic.data)
    results += client_programs.find_older_pg_dump(logins.runtime.known_major, config.port)
    managed = status.dynamic.synchronous_mode != "off" or status.server.standbys_required
    names = "" if managed else parameters.own_standby_names(settings, config.raw)
    return Inspection(findings=tuple(map(encode_finding, results)), fingerprint=fingerprint, standby_names=names)
