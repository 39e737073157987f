"""What a setup directory gives to that of the other site, and the files that only a linked directory has."""

import os
from collections.abc import Collection
from pathlib import Path
from typing import Any

import yaml
from msgspec.structs import replace

from ....domain.advice import patronictl
from ....domain.values import join_host_port
from .. import certificates, configuration, printing, readers
from ..bundle import SecretName
from ..changes import Changes, read_text
from ..plan import OtherSite, Plan, SetupError
from ..state import SHARED_PASSWORDS

BOTH_CAS = "sites-ca.pem"


def read_file(path: Path) -> str:
    if content := read_text(path):
        return content
    raise SetupError(f"{path} is missing or empty. Restore it from a backup")


def shared_passwords(directory: Path) -> dict[SecretName, str]:
    return {name: read_file(directory / "secrets" / name) for name in SHARED_PASSWORDS}


def is_linked(plan: Plan, other: Plan, other_directory: Path) -> bool:
    """Return True if the other site of `plan` is the cluster in `other_directory`, not merely one of that name."""
    if plan.other_site is None or plan.other_site.cluster != other.cluster:
        return False
    present_cas = map(certificates.ca_identity, certificates.split(read_file(other_directory / "ca.pem")))
    return certificates.ca_identity(plan.other_site.ca) in (*present_cas, *other.former_cas)


def updated(plan: Plan, directory: Path, other: Plan, other_directory: Path) -> tuple[Plan, dict[SecretName, str]]:
    """Return `plan` with the other site's present members and CA, and the passwords that it must take from there.

    Both sites need the same passwords for the database roles, and each plan counts their changes. If the passwords
    differ and the other site's count is not lower, this site takes them. The higher `password_serial` then makes its
    members install them. `pending_follow` marks a new second site that has yet to copy the first one."""
    own_changes, their_changes = (each.other_site.password_changes if each.other_site else 0 for each in (plan, other))
    site = OtherSite(
        cluster=other.cluster,
        directory=os.path.relpath(other_directory, directory),
        members=tuple(replace(member, founder=False) for member in other.members),
        port=other.ports.postgresql,
        ca=read_file(other_directory / "ca.pem"),
        former_hosts=tuple(member.host for member in other.former_members),
        password_changes=max(own_changes, their_changes),
    )
    if other.pending_follow:  # `plan` is the first site's, whose empty machines must never run initdb again.
        plan = plan.of_existing_cluster()
    follow = replace(plan.pending_follow, host=site.hosts) if plan.pending_follow else plan.follow
    linked, passwords = replace(plan, other_site=site, follow=follow), shared_passwords(other_directory)
    if plan.other_site is None or their_changes < own_changes or passwords == shared_passwords(directory):
        return linked, {}
    return replace(linked, password_serial=plan.password_serial + 1), passwords


def check_new_cluster(plan: Plan) -> None:
    """Refuse to create a lost site again from its own bundles, with which it would not follow the other site."""
    if (site := plan.other_site) and not plan.pending_follow:
        unlink = patronictl("setup unlink")
        raise SetupError(
            f"A new {plan.cluster} would be a second primary beside the site {site.cluster}. If {site.cluster} has "
            f"survived, promote it if necessary, run {readers.in_directory(unlink, readers.of_other_site(site))}, and "
            f"create a new second site with --follow. If both sites are lost, run {unlink}, and repeat this command"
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


def show_pending(plan: Plan, other: Plan, other_directory: Path, *, passwords: bool) -> None:
    """Tell the operator to install the bundles that a change of `plan` has given the other site."""
    order = "before the members switch to the new CA" if plan.ca_step == "trust" else "too"
    first = " Begin with the site that has the primary." if passwords else ""
    printing.add_step(
        "other site",
        f"The other site, {other.cluster}, has new bundles as well.{first} Install them {order}, because the "
        "replication between the sites needs them:",
        apply_command(other_directory),
    )


def show_not_updated(directory: Path, site: OtherSite, reason: str) -> None:
    printing.add_step(
        "other site",
        f"Warning: the other site, {site.cluster}, was not updated: {reason}. After a change of members, passwords or "
        "the CA, the replication between the sites can fail until you put both setup directories on one machine, and "
        "run:",
        readers.in_directory(patronictl("setup link", operands=["OTHER_DIRECTORY"]), directory),
        note=f"If that site no longer exists, run: {patronictl('setup unlink')}",
    )
