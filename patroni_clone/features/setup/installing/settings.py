"""Applies a bundle's settings to a member's patroni.yml, and reports what the operator must know about the result."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from ....config import schema
from ....domain.advice import Logs
from ....domain.values import lookup
from ....system.reload_result import reload_daemon
from .. import configuration
from ..bundle import Bundle
from ..changes import read_text
from ..differences import member_file
from ..differences.comparison import Difference
from ..host import running, service
from ..plan import SetupError
from ..record import Record, parse_config
from ..settings import company_certificate, merging, own_rules, validation
from . import founding


def _parse_without_files(text: str, source: str) -> dict[str, Any]:
    return merging.without_empty(company_certificate.without_files(validation.parse(text, source).data))


def _installed_settings(record: Record) -> dict[str, Any]:
    path = record.layout.secret("settings")
    return _parse_without_files(read_text(path) or "", str(path))


def _wanted(bundle: Bundle) -> dict[str, Any]:
    return _parse_without_files(bundle.secrets.get("settings", ""), validation.PLACE)


def new_config(bundle: Bundle, record: Record) -> dict[str, Any]:
    """Return the configuration of a member whose file has no edits."""
    return merging.combine(record.config(), _wanted(bundle), record.plan)


def previous_config(before: Record, current: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration that the installed bundle has written."""
    installed = _installed_settings(before)
    config, options = merging.combine(before.config(), installed, before.plan), lookup(current, "postgresql.basebackup")
    if options and options == lookup(installed, "postgresql.basebackup"):  # Releases up to 1.6.0 added no option.
        config["postgresql"] = {**config["postgresql"], "basebackup": options}
    return founding.as_installed(config, current)


def updated_config(
    bundle: Bundle, before: Record, record: Record, current: Mapping[str, Any], overwrite: Collection[str] = ()
) -> dict[str, Any]:
    """Return the member's patroni.yml, `current`, as it must be after this bundle, with the operator's edits kept.

    The file has three layers: the values generated from the plan, the shared settings, and this member's edits.
    `before` records the installed plan, and `record` the new one. Two three-way merges follow each other:
    1. From the old plan to the new one, both with the old settings. A changed value, except a list, replaces an edit.
    2. From the old settings to the new ones. An edit takes precedence, except in the keys of `overwrite`."""
    # `own_rules_first` decides the order of pg_hba. Only step 2 can reorder rules, so step 1 keeps the old value.
    in_old_order = replace(record.plan, own_rules_first=before.plan.own_rules_first)
    planned = merging.combine(record.config(), _installed_settings(before), in_old_order)
    config = configuration.merge(current, previous_config(before, current), planned)
    if before.member.founder and not record.member.founder:  # The operator's keys would still allow a bootstrap.
        config = {**config, "bootstrap": planned["bootstrap"]}
    # The bundle is from `enforce-hba`, so the members' rules for all roles move behind those of the shared settings.
    if in_old_order != record.plan and record.plan.own_rules_first and lookup(_wanted(bundle), "postgresql.pg_hba"):
        rules = lookup(config, "postgresql.pg_hba")
        config, planned = (own_rules.with_narrowed_rules(each, rules, record.plan) for each in (config, planned))
    wanted = new_config(bundle, record)
    return member_file.without_edits(merging.update(config, planned, wanted) or {}, wanted, overwrite)


def differences(
    bundle: Bundle, before: Record | None, record: Record, overwrite: Collection[str]
) -> Iterator[Difference]:
    """Yield the differences of an installed member's patroni.yml. Raises SetupError."""
    text = read_text(record.layout.config_file)
    if before is None or text is None:
        return
    current = parse_config(text, record.layout.config_file)
    versions = member_file.Versions(
        wanted=new_config(bundle, record),
        applied=previous_config(before, current),
        actual=current,
        merged=updated_config(bundle, before, record, current, overwrite),
    )
    yield from member_file.differences(record.name, versions, _wanted(bundle))


def check(bundle: Bundle, before: Record | None, record: Record, overwrite: Collection[str] = ()) -> list[str]:
    """Check the settings on this machine, and return the warnings, which name the member's edits. Raises SetupError."""
    layout, wanted, warnings = record.layout, _wanted(bundle), []
    if wanted and (before is None or wanted != _installed_settings(before)):
        warnings += validation.check_machine(bundle.secrets["settings"], record.config(), record.plan)
    text = read_text(layout.config_file)
    if before is None or text is None:
        return warnings
    current = parse_config(text, layout.config_file)
    config = updated_config(bundle, before, record, current, overwrite)
    if edits := ", ".join(merging.edits(config, new_config(bundle, record), wanted)):
        warnings.append(
            f"A new or replaced member would lack these edits of {layout.config_file}: {edits}. Add what all "
            f"members need to {validation.PLACE}"
        )
    old, new = dict(merging.leaves(current)), dict(merging.leaves(config))
    for path in dict((*merging.leaves(wanted), *merging.leaves(_installed_settings(before)))):
        key = schema.find(path, schema.LOCAL)
        if key is not None and key.reload == "restart" and old.get(path) != new.get(path):
            warnings.append(f"The change of {path} takes effect only when you restart {layout.unit}")
    return warnings


def confirm_reload(bundle: Bundle, layout: configuration.Layout) -> None:
    """Reload the daemon, and raise SetupError if it or PostgreSQL refuses the settings."""
    failed = any(map(reload_daemon, service.daemon_pids(layout.config_file)))
    remarks = running.ask(bundle.plan, bundle.member, layout, "remarks") or ()
    refusals = "".join(f"\n{remark}" for remark in remarks if "postgresql.pg_hba was not applied" in remark)
    if failed or refusals:
        raise SetupError(
            f"The daemon has not applied all settings. Correct {validation.PLACE}, and repeat "
            f"the command. See the log: {Logs(unit=layout.unit)}{refusals}"
        )
