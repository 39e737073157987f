"""What one site takes from the other, and the files that only a linked directory has."""

import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import yaml
from msgspec.structs import replace

from ....domain.advice import patronictl
from ....domain.values import join_host_port
from .. import configuration, printing, readers
from ..authority import identities
from ..bundle import SecretName
from ..changes import Changes
from ..plan import OtherSite, Plan, SetupError
from ..state import SHARED_PASSWORDS, State

BOTH_CAS = "sites-ca.pem"

Passwords = Mapping[SecretName, str]


def is_site(site: OtherSite | None, plan: Plan, ca: str) -> bool:
    """Return True if `site` is the cluster with this plan and CA, and not merely one of that name."""
    if site is None or site.cluster != plan.cluster:
        return False
    return bool(set(identities(site.ca)) & {*identities(ca), *plan.former_cas})


def as_site(plan: Plan, ca: str, directory: str) -> OtherSite:
    """Return a cluster as its other site sees it."""
    members = tuple(replace(member, founder=False) for member in plan.members)
    return OtherSite(plan.cluster, directory, members, plan.ports.postgresql, ca)


def with_site(plan: Plan, site: OtherSite) -> Plan:
    """Return the plan with the other site's directory, members and CA. Another order of the members is no change."""
    known = plan.other_site or site
    arrival = {member.name: number for number, member in enumerate(known.members)}
    members = tuple(sorted(site.members, key=lambda member: arrival.get(member.name, len(arrival))))
    staying = {member.host for member in members}
    left = (member.host for member in known.members if member.host not in (*staying, *known.former_hosts))
    site = replace(
        known,
        directory=site.directory,
        members=members,
        port=site.port,
        ca=site.ca,
        former_hosts=(*known.former_hosts, *left),
    )
    follow = replace(plan.pending_follow, host=site.hosts) if plan.pending_follow else plan.follow
    return replace(plan, other_site=site, follow=follow)


def _version(plan: Plan, name: str) -> int:
    return plan.other_site.password_version(name) if plan.other_site else 0


def with_passwords(plan: Plan, own: Passwords, other: State) -> tuple[Plan, dict[SecretName, str]]:
    """Return the passwords in which the other site is ahead, with the plan that makes the members install them.

    Each password is judged by itself, so that the change of one cannot bring back the previous value of another. A site
    that has yet to copy the other one has no passwords of its own."""
    assert plan.other_site is not None
    versions = {name: _version(other.plan, name) for name in SHARED_PASSWORDS if name in other.secrets}
    newer = {name: version for name, version in versions.items() if version > _version(plan, name)}
    equal = [name for name, version in versions.items() if version == _version(plan, name) and plan.pending_follow]
    passwords = {name: other.secrets[name] for name in (*newer, *equal) if other.secrets[name] != own.get(name)}
    site = replace(plan.other_site, password_times={**plan.other_site.password_times, **newer})
    return replace(plan, other_site=site, password_serial=plan.password_serial + bool(passwords)), passwords


def disagreements(plan: Plan, own: Passwords, other: State) -> list[str]:
    """Return a warning for each password that differs between the sites, although neither has a later change."""
    return [
        f"{plan.cluster} and {other.plan.cluster} have different {name} passwords, and it is unknown which is newer. "
        f"Replace it in the site that has the primary, with: {patronictl('setup change-passwords', operands=[name])}"
        for name in SHARED_PASSWORDS
        if _version(plan, name) == _version(other.plan, name)
        and own.get(name) != other.secrets.get(name)
        and not (plan.pending_follow or other.plan.pending_follow)
    ]


def updated(
    plan: Plan, own: Passwords, directory: Path, other: State, other_directory: Path
) -> tuple[Plan, dict[SecretName, str]]:
    """Return `plan` with what the copy of the state in the other directory has, and the passwords to take from it."""
    if other.plan.pending_follow:  # `plan` is the first site's, whose empty machines must never run initdb again.
        plan = plan.of_existing_cluster()
    site = as_site(other.plan, other.ca, os.path.relpath(other_directory, directory))
    return with_passwords(with_site(plan, site), own, other)


def concerns_other_site(old: Plan, new: Plan) -> bool:
    """Return True if the other site must install a change between two plans."""

    def shared(plan: Plan) -> tuple[object, ...]:
        generations = [plan.generation(name) for name in SHARED_PASSWORDS]
        return {member.ip for member in plan.members}, plan.ca_step, generations

    return shared(old) != shared(new)


def check_new_cluster(plan: Plan) -> None:
    """Refuse to create a lost site again from its own bundles, with which it would not follow the other site."""
    if (site := plan.other_site) and not plan.pending_follow:
        raise second_primary(plan, site.cluster, readers.of_other_site(site))


def second_primary(plan: Plan, site: str, site_directory: str) -> SetupError:
    unlink = patronictl("setup unlink")
    never_installed = f". If {plan.cluster} was never installed, apply it from the directory that `create` has written"
    return SetupError(
        f"A new {plan.cluster} would be a second primary beside the site {site}. If that site has survived, promote it "
        f"if necessary, run {readers.in_directory(unlink, site_directory)}, and create a new second site with "
        f"--follow. If both sites are lost, run {unlink}, and repeat this command"
        + (never_installed if plan.follow and not plan.other_site else "")
    )


def write_files(changes: Changes, directory: Path, plan: Plan, ca: str, secrets: Collection[str]) -> None:
    """Add the CAs for applications that connect to either site, and the configuration for `swap-cluster`."""
    if plan.other_site is None:
        return
    login = {"username": "admin", "password_file": str(directory / "secrets" / "restapi")}
    config = {
        "scope": plan.cluster,
        "ctl": {"cacert": str(directory / "ca.pem"), "authentication": login},
        **_dcs(directory, plan, secrets),
    }
    header = "# patronictl setup rewrites this file. If the directory has moved, run: patronictl setup link\n"
    changes.file(directory / readers.CTL_FILE, header + yaml.safe_dump(config, sort_keys=False, width=1000))
    changes.file(directory / BOTH_CAS, ca + plan.other_site.ca, 0o644)


def _dcs(directory: Path, plan: Plan, secrets: Collection[str]) -> dict[str, Any]:
    if plan.dcs == "etcd":
        return {"etcd3": configuration.existing_etcd(plan, directory / "secrets", secrets)}
    if plan.dcs == "new-etcd":
        hosts = [join_host_port(server.host, plan.ports.etcd) for server in plan.etcd_servers]
        pair = directory / "members" / plan.members[0].name
        files = {"cacert": str(directory / "ca.pem"), "cert": f"{pair}.pem", "key": f"{pair}.key"}
        return {"etcd3": {"hosts": hosts, "protocol": "https", **files}}
    passwords = configuration.raft_password_files(plan, directory / "secrets")
    return {"raft": {"partner_addrs": [*map(plan.voter, plan.machines)], **passwords}}


def apply_command(directory: Path) -> str:
    return readers.in_directory(patronictl("setup apply"), directory)


def show_pending(other_directory: Path, *, before_switch: bool, note: str = "") -> None:
    """Tell the operator to install a change in the other site. `before_switch` means that this site has a new CA."""
    when = "before the members switch to the new CA" if before_switch else "too"
    printing.add_step(
        "other site",
        f"The other site must install this change {when}, because the replication between the sites needs it:",
        apply_command(other_directory),
        note=note,
    )
