"""Turns a description into a plan, and a plan into the keys that describe it."""

import os
from collections.abc import Collection, Mapping
from typing import Any

from msgspec.structs import asdict, replace

from ....domain.failover_time import FOR_NEW_CLUSTERS
from ....domain.values import join_host_port
from .. import locale_names, plan_checks, repository
from .. import plan as plans
from ..bundle import SecretName
from ..host import sizing
from ..plan import Follow, Member, Plan, Ports, Replication, Repository, Roles, SetupError, Source, VirtualIp
from . import keys as sections
from .keys import REMOVED, Keys, as_data
from .reading import Description
from .secret_names import name_in, reference

_ETCD_SECRETS: Mapping[str, SecretName] = {
    "password": "etcd",
    "cacert": "etcd-ca.pem",
    "cert": "etcd-client.pem",
    "key": "etcd-client.key",
}
_STORAGE_SECRETS = {"passphrase": "passphrase", "s3_key": "s3-key", "s3_cacert": "s3-ca.pem"}
"""The keys of a repository that name a secret, each with the end of that secret's name in the bundles."""
_OPTIONS_OF_FILES = {"passphrase": "passphrase_file", "s3_key": "s3_key_file", "location": "repository"}
_DEFAULT_REPOSITORY = Repository("")


def supplied_secrets(keys: Keys) -> dict[str, str]:
    """Return the operator's name for each secret of etcd and the repositories, by its name in the bundles."""
    given: dict[str, str] = {name: getattr(keys.etcd, key) for key, name in _ETCD_SECRETS.items()}
    for prefix, storage in (("backup", keys.repository), ("source", keys.source)):
        if storage is not None:
            given |= {f"{prefix}-{end}": getattr(storage, key) for key, end in _STORAGE_SECRETS.items()}
    return {name_in_bundle: name for name_in_bundle, value in given.items() if (name := name_in(value))}


def default_replication(members: int) -> Replication:
    """Return the safest mode in which the cluster can accept writes. Two members must name their mode."""
    return "quorum-strict" if members >= 3 else "sync"


def to_plan(description: Description, previous: Plan | None, resolve_again: Collection[str] = ()) -> Plan:
    """Return the plan that follows `previous`, which is None for a new cluster. Raises SetupError.

    A machine keeps its IP address unless its name is in `resolve_again`."""
    keys = description.keys
    if previous is not None and previous.cluster != keys.cluster:
        description.refuse("cluster", f"The cluster {previous.cluster} cannot be renamed. Write its name again")
    plan = _with_machines(description, previous, resolve_again)
    plan = replace(
        plan,
        failover_time=plan.failover_time if keys.failover_time is None else keys.failover_time,
        replication=keys.replication or plan.replication,
        ports=Ports(**asdict(keys.ports)),
        roles=Roles(**asdict(keys.roles)),
        pooler=keys.pooler and plans.new_pooler(keys.pooler.port, keys.pooler.size, keys.pooler.mode),
        own_rules_first=keys.enforce_hba,
        certificate_days=keys.certificate_days,
        generations=as_data(keys.generations),
        secret_names={own: given for own, given in supplied_secrets(keys).items() if own != given},
        description_revision=keys.revision,
    )
    if previous is not None and previous.roles != plan.roles:
        description.refuse("roles", "The roles of an existing cluster cannot be renamed. Write their names again")
    for key, apply in _APPLY.items():
        with description.at(key):
            plan = apply(plan, keys)
    for key, check in plan_checks.BY_KEY.items():
        with description.at(key):
            check(plan)
    return plan


def provisional(description: Description, known: Plan | None) -> Plan:
    """Return a plan for checking the description before any machine is asked. Raises SetupError.

    `known` may be outdated. It contributes only the IP addresses, because a lost machine's name may not resolve."""
    if known is None:
        return to_plan(description, None)
    plan = replace(_new_plan(description), witness=known.witness).with_members(known.members)
    roles = Roles(**asdict(description.keys.roles))
    return to_plan(description, replace(plan, roles=roles, recoveries=max(plan.recoveries, known.recoveries)))


def _new_plan(description: Description) -> Plan:
    """Return the values of a new cluster for the keys that may be omitted.

    The directory may also be a copy from git, which knows only the description. Only `recover` leaves too few machines
    for the DCS."""
    keys = description.keys
    members = sum(address != REMOVED for address in keys.members.values())
    if members == 2 and not keys.replication:
        description.refuse("members", "Two members need the key replication. Write sync, sync-strict or async")
    dcs = keys.dcs or ("etcd" if keys.etcd.urls else "raft")
    is_recovered = bool(keys.removed) and dcs != "etcd" and len(keys.addresses) < plans.DCS_SERVERS
    return Plan(
        keys.cluster,
        (),
        dcs,
        FOR_NEW_CLUSTERS,
        replication=default_replication(members),
        memory="auto",
        locale="" if keys.follow or keys.source else locale_names.AUTO,
        etcd_peers_by_ip=dcs == "new-etcd",
        hides_statements=True,
        recoveries=1 if is_recovered else 0,
    )


def machines(
    description: Description, section: str, previous: Plan | None, resolve_again: Collection[str] = ()
) -> list[Member]:
    """Return the machines of `members` or `witness`. Only the members of a new cluster are founders."""
    found = []
    for name, address in getattr(description.keys, section).items():
        if address == REMOVED:
            continue
        with description.at(f"{section}.{name}"):
            known = previous.machine(name) if previous else None
            host = plans.parse_host(address, f"The address of {name}")
            if known is None or known.host != host or name in resolve_again:
                resolved = plans.parse_member(f"{name}={host}")
                if known is None or (known.host, known.ip) != (resolved.host, resolved.ip):
                    known = replace(resolved, founder=previous is None and section == "members")
            found.append(known)
    return found


def _with_machines(description: Description, previous: Plan | None, resolve_again: Collection[str]) -> Plan:
    """Return the plan with the described machines and DCS."""
    keys = description.keys
    members = machines(description, "members", previous, resolve_again)
    witnesses = machines(description, "witness", previous, resolve_again)
    if not members:
        description.refuse("members", "The cluster needs members. Write, for example: db1: 10.0.0.1")
    if len(witnesses) > 1:
        description.refuse("witness", f"A cluster can have only one witness. Mark the others as {REMOVED}")
    witness = witnesses[0] if witnesses else None
    if previous is None:
        plan = replace(_new_plan(description), witness=witness, etcd_servers=(*members, *witnesses))
        has_existed = bool(keys.removed or keys.follow)
        return plan.with_members(members).of_existing_cluster() if has_existed else plan.with_members(members)

    # The order of the members is that of their arrival, so another order in the file changes nothing.
    arrival = {member.name: number for number, member in enumerate(previous.members)}
    members.sort(key=lambda member: arrival.get(member.name, len(arrival)))
    dcs = keys.dcs or previous.dcs
    if (tuple(members), witness, dcs) == (previous.members, previous.witness, previous.dcs):
        return previous
    servers = previous.etcd_servers if dcs == previous.dcs else (*members, *witnesses)
    plan = replace(previous, dcs=dcs, witness=witness, etcd_servers=servers).with_members(members)
    replaces_machine = any(previous.machine(each.name) not in (None, each) for each in plan.machines)
    gains_witness = witness not in (None, previous.witness)
    # After these changes, an empty member could otherwise mistake the cluster for a new one, and run initdb.
    return plan.of_existing_cluster() if replaces_machine or gains_witness or dcs != previous.dcs else plan


def _etcd(plan: Plan, keys: Keys) -> Plan:
    etcd = keys.etcd
    if etcd != sections.EtcdKeys() and plan.dcs != "etcd":
        raise SetupError("etcd describes an existing etcd, and needs dcs: etcd")
    for first, second in (("cert", "key"), ("username", "password")):
        if bool(getattr(etcd, first)) != bool(getattr(etcd, second)):
            raise SetupError(f"Give both etcd.{first} and etcd.{second}, or neither")
    return replace(plan, etcd_urls=tuple(map(plans.parse_etcd_url, etcd.urls)), etcd_username=etcd.username)


def _storage(storage: sections.StorageKeys) -> Repository:
    options = {_OPTIONS_OF_FILES.get(key, key): value for key, value in asdict(storage).items()}
    found = repository.from_options(options)
    assert found is not None
    return found


def _virtual_ip(plan: Plan, keys: Keys) -> Plan:
    given = keys.virtual_ip
    wanted = given and VirtualIp(plans.parse_virtual_ip(given.address), given.keepalived)
    return replace(plan, virtual_ip=wanted, listen_on_all=plan.listen_on_all or wanted is not None)


def _follow(plan: Plan, keys: Keys) -> Plan:
    """Only `create --follow` can begin a copy, because it prepares the source. The key records that it has."""
    if keys.follow is None:
        if plan.follow and (plan.follow.pending or plan.follow.md5):
            raise SetupError(f"The cluster is a copy of {plan.follow.host}. Restore the key follow")
        return plan
    follow = plan.follow or Follow(keys.follow.host, 0, "", pending=False)
    return replace(plan, follow=replace(follow, md5=keys.follow.md5))


def _other_site(plan: Plan, keys: Keys) -> Plan:
    """Remove or move the link. `apply.other_site` reads the other site's members and CA."""
    if plan.other_site and not keys.other_site:
        raise SetupError(
            f"The cluster has the second site {plan.other_site.cluster}, which is missing here. Fetch the current "
            f"file, or give that site up with the line: other_site: {REMOVED}"
        )
    site = plan.other_site if keys.linked_directory else None
    return replace(plan, other_site=site and replace(site, directory=keys.other_site))


def _bin_dir(plan: Plan, keys: Keys) -> Plan:
    if keys.bin_dir and not os.path.isabs(keys.bin_dir):
        raise SetupError("bin_dir must be an absolute path, because all machines use it")
    return replace(plan, bin_dir=keys.bin_dir)


def _unique(values: Any) -> tuple[str, ...]:
    return tuple(dict.fromkeys(values))


_APPLY = {
    "etcd": _etcd,
    "clients": lambda plan, keys: replace(
        plan, clients=_unique(plans.parse_clients(network, "clients") for network in keys.clients)
    ),
    "alt_names": lambda plan, keys: replace(
        plan, alt_names=_unique(plans.parse_host(name, "The name") for name in keys.alt_names)
    ),
    "memory": lambda plan, keys: replace(plan, memory=sizing.parse_memory(keys.memory)) if keys.memory else plan,
    "locale": lambda plan, keys: (
        plan if keys.locale in (None, locale_names.AUTO) else replace(plan, locale=keys.locale)
    ),
    "bin_dir": _bin_dir,
    "virtual_ip": _virtual_ip,
    "repository": lambda plan, keys: replace(plan, repository=keys.repository and _storage(keys.repository)),
    "source": lambda plan, keys: replace(
        plan, source=keys.source and Source(keys.source.stanza, _storage(keys.source))
    ),
    "follow": _follow,
    "other_site": _other_site,
}
"""For each key whose value needs parsing, the function that returns the plan with that value."""


def describe(plan: Plan, secrets: Collection[str]) -> dict[str, Any]:
    """Return the keys that describe a plan, without most defaults. `secrets` has the names of the bundles' secrets."""

    def storage(stored: Repository, prefix: str) -> dict[str, Any]:
        used = {"passphrase": stored.encrypted, "s3_key": stored.bucket, "s3_cacert": stored.own_ca}
        values = {key: reference(plan.secret_name(f"{prefix}-{_STORAGE_SECRETS[key]}")) for key in used if used[key]}
        if stored.bucket:
            values["s3_endpoint"] = f"https://{join_host_port(stored.host, stored.port)}".removesuffix(":443")
            values["s3_region"] = stored.region
            values |= {"s3_uri_style": stored.uri_style} if stored.uri_style != _DEFAULT_REPOSITORY.uri_style else {}
        return {"location": stored.location, **values}

    own, source, pooler = plan.repository, plan.source, plan.pooler
    from_standby: dict[str, Any] = (
        {"backup_from": "standby", "backup_port": own.standby_port} if own and own.standby_port else {}
    )
    backups: dict[str, Any] = storage(own, "backup") | {"keep_days": own.keep_days} | from_standby if own else {}
    etcd_files = {key: reference(plan.secret_name(name)) for key, name in _ETCD_SECRETS.items() if name in secrets}
    keys = Keys(
        cluster=plan.cluster,
        members={member.name: member.host for member in plan.members},
        witness={plan.witness.name: plan.witness.host} if plan.witness else {},
        dcs=plan.dcs,
        etcd=sections.EtcdKeys(urls=plan.etcd_urls, username=plan.etcd_username, **etcd_files),
        failover_time=plan.failover_time,
        replication=plan.replication,
        clients=plan.clients,
        alt_names=plan.alt_names,
        ports=sections.PortKeys(**asdict(plan.ports)),
        memory=plan.memory or None,
        locale=None if plan.locale in ("", locale_names.AUTO) else plan.locale,
        bin_dir=plan.bin_dir,
        virtual_ip=sections.VirtualIpKeys(**asdict(plan.virtual_ip)) if plan.virtual_ip else None,
        pooler=sections.PoolerKeys(mode=pooler.mode, port=pooler.port, size=pooler.size) if pooler else None,
        repository=sections.RepositoryKeys(**backups) if backups else None,
        source=sections.SourceKeys(**storage(source.repository, "source"), stanza=source.stanza) if source else None,
        follow=sections.FollowKeys(host=plan.follow.host, md5=plan.follow.md5) if plan.follow else None,
        other_site=plan.other_site.directory if plan.other_site else "",
        roles=sections.RoleKeys(**asdict(plan.roles)),
        enforce_hba=plan.own_rules_first,
        certificate_days=plan.certificate_days,
        generations=sections.Generations(**plan.generations),
    )
    return as_data(keys)
