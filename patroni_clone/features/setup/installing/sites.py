"""The checks and the changes of the dynamic configuration that `install` makes if the cluster has a second site."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from ....config import version_placeholder
from ....domain.advice import patronictl
from ....domain.dynamic import Dynamic
from ....domain.values import patched
from ....postgresql.server.connection import QueryError, run_once
from .. import probes, readers
from ..bundle import Bundle
from ..changes import temporary_file
from ..configuration import Layout
from ..host import running
from ..plan import SITE_SLOT, NeedsOtherSite, OtherSite, SetupError
from ..record import Record
from ..state import SHARED_PASSWORDS
from . import company_certificate, pgbackrest_file, requirements
from .job import Job

_LOGIN_SECONDS = 10.0
_SLOT = {"type": "physical", "cluster_type": "primary"}


@contextmanager
def _logged_in(bundle: Bundle, layout: Layout, site: OtherSite, *, own_site: bool) -> Iterator[Mapping[str, Any]]:
    """Yield the superuser's login to the first server that accepts all roles. Raises QueryError if there is none.

    Without `own_site`, only the other site's primary counts."""
    plan, failures = bundle.plan, []
    servers = [(member, plan.ports.postgresql) for member in plan.members if own_site]
    with temporary_file(company_certificate.server_cas(bundle, layout)) as ca_file:
        options = {"dbname": "postgres", "sslmode": "verify-full", "sslrootcert": ca_file}
        for member, port in (*servers, *((member, site.port) for member in site.members)):
            server = {**options, "host": member.host, "port": port}
            superuser, replication, rewind = (
                {**server, "user": getattr(plan.roles, name), "password": bundle.secrets[name].strip()}
                for name in SHARED_PASSWORDS
            )
            try:
                run_once({**replication, "replication": "1"}, "IDENTIFY_SYSTEM", timeout=_LOGIN_SECONDS)
                run_once(rewind, "SELECT 1", timeout=_LOGIN_SECONDS)
                [(standby,)] = run_once(superuser, "SELECT pg_is_in_recovery()", timeout=_LOGIN_SECONDS)
            except QueryError as error:
                failures.append(f"{member.name}: {error}")
                continue
            if own_site or not standby:
                yield superuser
                return
    raise QueryError(failures[0] if failures else "it has no primary")


def check_first_copy(job: Job) -> None:
    """Check that an empty machine of a new second site can copy the first one. Raises SetupError."""
    bundle, layout, user = job.bundle, job.record.layout, job.user
    plan, site = bundle.plan, bundle.plan.other_site
    if site is None or not plan.pending_follow or probes.has_primary(bundle.plan, bundle.ca):
        return
    if pgbackrest_file.backup_versions(bundle, user):
        raise SetupError(f"The repository has backups of {plan.cluster}, so a new second site needs another name")
    programs = Path(layout.bin_dir.replace(version_placeholder.MARK, str(plan.version)))
    try:
        with (
            _logged_in(bundle, layout, site, own_site=False) as login,
            requirements.empty_server(programs, user) as local,
        ):
            problems = [
                *requirements.storage_problems(login, Path(layout.data_dir), user),
                *requirements.missing_software(login, local, dict(plan.pending_follow.parameters)),
                *requirements.collation_problems(login, local, job.warn, force=job.force),
            ]
    except QueryError as error:
        raise SetupError(
            f"{site.cluster} cannot be read from here ({error}). First run {_apply_in_other_site(site)}, "
            f"and open port {site.port} between the sites"
        ) from None
    if problems:
        raise SetupError(f"This machine cannot copy {site.cluster}:" + "".join(f"\n    {text}." for text in problems))


def receives_passwords(bundle: Bundle, layout: Layout) -> bool:
    """Return True if the roles get their passwords from the other site. Raises SetupError unless they have them.

    A standby site never changes the roles, because that would lock the primary site's members out."""
    site = bundle.plan.other_site
    if site is None or probes.has_primary(bundle.plan, bundle.ca):
        return False
    try:
        with _logged_in(bundle, layout, site, own_site=True):
            return True
    except QueryError as error:
        raise NeedsOtherSite(
            f"No server accepts the bundle's new passwords ({error}), and {bundle.plan.cluster} has no primary. If "
            f"{site.cluster} has the primary, first run: {_apply_in_other_site(site)}"
        ) from None


def update_dcs(record: Record) -> None:
    """Give the dynamic configuration the other site's slot and its present members. Raises SetupError."""
    site = record.plan.other_site
    if site is None:
        return
    with running.open_dcs(running.read_config(record.layout)) as dcs:
        while (config := dcs.get_cluster().config) and config.valid and (patch := _patch(Dynamic(config.data), site)):
            if dcs.set_config_value(patched(config.data, patch), config.revision):  # It fails on a concurrent change.
                click.echo(f"Updated {' and '.join(patch)} in the dynamic configuration for the site {site.cluster}.")
                return


def _patch(settings: Dynamic, site: OtherSite) -> dict[str, Any]:
    """Return the changes. An address that the operator or a swap (`usual_upstream`) has chosen is kept."""
    patch: dict[str, Any] = {} if SITE_SLOT in settings.slots else {"slots": {**settings.slots, SITE_SLOT: _SLOT}}
    section = settings.standby_cluster or {}
    followed, wanted = {host.strip() for host in str(section.get("host")).split(",")}, set(site.hosts.split(","))
    if followed != wanted and followed <= {*wanted, *site.former_hosts} and "usual_upstream" not in section:
        patch["standby_cluster"] = {"host": site.hosts, "port": site.port}
    return patch


def _apply_in_other_site(site: OtherSite) -> str:
    return readers.in_directory(patronictl("setup apply"), readers.of_other_site(site))
