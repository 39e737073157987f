"""Checks that the values of a plan are usable, and that they suit each other."""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping

from ...domain.failover_time import CHOICES
from ...domain.values import slot_name
from . import locale_names
from .plan import (
    DCS_SERVERS,
    ETCD_URL,
    SITE_SLOT,
    Option,
    OptionError,
    Plan,
    Repository,
    SetupError,
    check_name,
    check_reachable,
    is_ip,
    parse_clients,
    parse_etcd_url,
    parse_host,
    parse_virtual_ip,
)

_PORT_KEYS = {
    "--port": "ports.postgresql",
    "--rest-port": "ports.rest",
    "--raft-port": "ports.raft",
    "--etcd-port": "ports.etcd",
    "--etcd-peer-port": "ports.etcd_peer",
    "--pooler-port": "pooler.port",
    "--backup-port": "repository.backup_port",
}
_EXISTING_ETCD = Option("--dcs etcd", "dcs: etcd")


def check(plan: Plan) -> None:
    """Check a whole plan, including one that was read from a file. Raises SetupError."""
    for each in BY_KEY.values():
        each(plan)


def _check_members(plan: Plan) -> None:
    for member in (*plan.machines, *plan.etcd_servers, *plan.former_members):
        check_name(member.name, "member name")
        if parse_host(member.host, f"The address of {member.name}") != member.host or not is_ip(member.ip):
            raise SetupError(f"The address of {member.name} is damaged")
        check_reachable(member)
    if duplicate := _duplicate(slot_name(member.name) for member in plan.members):
        names = " and ".join(member.name for member in plan.members if slot_name(member.name) == duplicate)
        raise SetupError(f"The members {names} would share one replication slot. Give them different names")
    if duplicate := _duplicate(member.ip for member in plan.members):
        raise SetupError(f"Two members have the address {duplicate}. Each member needs its own")


def _check_locale(plan: Plan) -> None:
    if plan.locale and not locale_names.NAME.fullmatch(plan.locale):
        option, name = Option("--locale", "locale"), repr(plan.locale)
        raise OptionError(t"{option}: {name} is not the name of a locale. Write, for example, en_US.UTF-8")


def _check_failover_time(plan: Plan) -> None:
    if plan.failover_time not in CHOICES:
        option = Option("--failover-time", "failover_time")
        raise OptionError(t"{option} must be one of {', '.join(map(str, CHOICES))}")


def _check_own_repository(plan: Plan) -> None:
    if plan.repository is not None:
        check_repository(plan.repository)
        if plan.cluster == "global":
            raise SetupError("A cluster named global cannot have a repository, because pgBackRest reserves that name")


def _check_source(plan: Plan) -> None:
    if plan.source is not None:
        check_repository(plan.source.repository)
        check_name(plan.source.stanza, "stanza")
        if plan.source.stanza == plan.cluster:
            raise SetupError(f"A copy needs another name than its source {plan.cluster}")


def _check_ports(plan: Plan) -> None:
    for member in plan.machines:
        ports = plan.ports_in_use(member)
        if duplicate := _duplicate(map(str, ports.values())):
            names = [name for name, port in ports.items() if str(port) == duplicate]
            options = Option(" and ".join(names), " and ".join(_PORT_KEYS[name] for name in names))
            raise OptionError(t"{options} are both {duplicate}. Choose different ports")


def check_repository(repository: Repository) -> None:
    """Check the values that go into pgBackRest's file. Raises SetupError."""
    if repository.bucket:
        if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]{1,254}", repository.bucket):  # It may be a mistyped login.
            raise SetupError("The name of the bucket may contain only letters, digits, '_', '-' and '.'")
        if parse_host(repository.host, "The host of the S3 server") != repository.host:
            raise SetupError("The host of the S3 server is damaged")
        check_name(repository.region, "region")
    if not (re.fullmatch(r"(/[\w.+@-]+)+", repository.path) or (repository.bucket and repository.path == "/")):
        raise SetupError(
            f"{repository.path!r} is not a usable path for the repository. Name a directory below /, with only "
            "letters, digits and the characters / . _ - + @"
        )


def _check_other_site(plan: Plan) -> None:
    if (site := plan.other_site) is None:
        return
    if site.cluster == plan.cluster:
        raise SetupError(f"The second site needs another name than {site.cluster}")
    if same := _duplicate([SITE_SLOT, *(slot_name(member.name) for member in (*plan.members, *site.members))]):
        raise SetupError(
            f"The name {same} is taken by the site {site.cluster}. Choose another one, because a primary could "
            "otherwise mistake a member of the other site for its synchronous standby"
        )
    for member in site.members:
        if not is_ip(member.ip):
            raise SetupError(f"The address of {member.name} is damaged")
        if site.port == plan.ports.postgresql and any(own.ip == member.ip for own in plan.members):
            raise SetupError(f"{member.ip} is the address of {member.name} in the site {site.cluster}. Use another")


def _check_virtual_ip(plan: Plan) -> None:
    if (virtual_ip := plan.virtual_ip) is None:
        return
    address = parse_virtual_ip(virtual_ip.address)
    for member in plan.machines:
        if member.ip == address:
            raise SetupError(f"{address} cannot be both the virtual IP address and that of {member.name}. Change one")
        if virtual_ip.keepalived and member in plan.members and (":" in member.ip) != (":" in address):
            raise SetupError(f"The virtual IP address {address} and that of {member.name} must both be IPv4 or IPv6")


def _check_witness(plan: Plan) -> None:
    if (witness := plan.witness) is None:
        return
    if plan.dcs == "etcd":
        option = Option("--witness", "the key witness")
        raise OptionError(t"A cluster with an existing etcd needs no witness. Omit {option}")
    for member in plan.members:
        if slot_name(member.name) == slot_name(witness.name):
            raise SetupError(f"The witness needs another name than the member {member.name}")
        if member.ip == witness.ip:
            raise SetupError(f"The witness {witness.name} has the address of {member.name}. It needs its own machine")
    if len(plan.members) < 2:
        raise SetupError("A witness has no data, so the cluster also needs at least two members. Add a member first")


def _check_dcs(plan: Plan) -> None:
    if plan.recoveries and plan.members:
        return  # The cluster grows again from its survivor.
    single_copy = plan.source is not None and len(plan.members) == 1  # A restored copy may consist of one member.
    if single_copy and plan.replication.endswith("-strict"):
        option = Option("--replication sync", "replication: sync")
        raise OptionError(t"A single member cannot commit in a strict mode. Use {option}")
    if plan.dcs != "etcd" and len(plan.machines) < DCS_SERVERS and not single_copy:
        witness = Option("--witness NAME=ADDRESS", "the key witness")
        raise OptionError(
            t"The DCS {plan.dcs} needs at least three members, because it works only while a majority of them runs. "
            t"For two members, add a third machine with {witness}, or use an existing etcd with {_EXISTING_ETCD}"
        )
    if len(plan.members) < 2 and not single_copy:
        raise SetupError("A cluster needs at least two members")
    if plan.dcs == "etcd" and not plan.etcd_urls:
        urls = Option("--etcd-url https://HOST:2379", "etcd: {urls: [https://HOST:2379]}")
        raise OptionError(t"{_EXISTING_ETCD} needs the servers of the existing etcd, as in {urls}")
    if len({parse_etcd_url(url).partition(":")[0] for url in plan.etcd_urls}) > 1:
        raise OptionError(t"{ETCD_URL}: use either https or http for all servers")


def _duplicate(values: Iterable[str]) -> str:
    return next((value for value, count in Counter(values).items() if count > 1), "")


BY_KEY: Mapping[str, Callable[[Plan], object]] = {
    "cluster": lambda plan: check_name(plan.cluster, "cluster name"),
    "members": _check_members,
    "clients": lambda plan: [parse_clients(network) for network in plan.clients],
    "alt_names": lambda plan: [parse_host(name, "--alt-name") for name in plan.alt_names],
    "locale": _check_locale,
    "failover_time": _check_failover_time,
    "witness": _check_witness,
    "dcs": _check_dcs,
    "other_site": _check_other_site,
    "virtual_ip": _check_virtual_ip,
    "repository": _check_own_repository,
    "source": _check_source,
    "ports": _check_ports,
}
"""The checks, by the key of the description that each concerns."""
