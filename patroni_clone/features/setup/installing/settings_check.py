"""Tries changed settings on a temporary server, because a running server accepts much that prevents its next start.

Only the access rules and the parameters in `_TRIED` take part. The daemon omits other parameters with which PostgreSQL
cannot start, and some, such as `archive_command`, must never reach a second server.
"""

import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from ....config import version_placeholder
from ....domain.conf_syntax import quoted
from ....domain.hba_fields import fields
from ....domain.values import identifier, mapping_at, parse_bool
from ....postgresql.configuration.guc import GucCheck
from ....postgresql.configuration.parameters import text
from ....postgresql.copies.source_inventory import Login
from ....postgresql.server.connection import QueryError, run_once
from .. import probes
from ..changes import read_text
from ..host import machine
from ..host.machine import run_as
from ..plan import SetupError
from ..record import parse_config
from ..settings import validation
from . import requirements, settings
from .job import Job

_SECONDS = 15.0
# The temporary server is restarted with the parameters in the first pattern. The others are checked separately.
_STARTED_WITH = r"ssl(_(?!passphrase|cert_file|key_file)\w+)?|unix_socket_permissions|ident_file"
_TRIED = rf"{_STARTED_WITH}|shared_preload_libraries|dynamic_library_path|logging_collector|log_directory"
_NAMES_RELATIVE_FILE = re.compile(r'^\s*include\w*\s+"?[^/"\s]|[\s,]@[^/]')
"""Matches an access rule that depends on the member's data directory."""
_REFUSED_RULE = re.compile(r'LOG:  ([^:\n]+).*\n(?:.*HINT:.*\n)?.*CONTEXT:  line (\d+) of .*pg_hba.conf"')
"""It omits the text behind a colon, which may be a part of a password."""


class _Variant(NamedTuple):
    """What is tried for one role of the member."""

    parameters: dict[str, str]
    pg_hba: list[str]
    pg_ident: list[str]
    uses_socket: bool


def check(job: Job) -> None:
    """Raise SetupError if new settings prevent a start of PostgreSQL, or a login of the daemon.

    A problem that the member already has is only a warning, because the bundle may repair something else."""
    bundle, before, layout = job.bundle, job.before, job.record.layout
    is_same = bundle.secrets.get("settings", "") == (read_text(layout.secret("settings")) or "")
    if before and is_same and not job.overwrite:
        return  # the shared settings has not changed.
    old_config, new_config = job.record.config(), settings.new_config(bundle, job.record)
    if before and (content := read_text(layout.config_file)):
        old_config = parse_config(content, layout.config_file)
        new_config = settings.updated_config(bundle, before, job.record, old_config, job.overwrite)
    dynamic = dynamic_config(job)
    if _variants(new_config, dynamic) == _variants(old_config, dynamic if before else {}):
        return
    section = version_placeholder.of_this_machine(new_config)["postgresql"]
    try:
        problems = _problems(job, section, _variants(new_config, dynamic))
        old_problems = _problems(job, section, _variants(old_config, dynamic)) if problems and before else []
    except (SetupError, QueryError, OSError) as error:
        job.warn(f"The settings could not be tried: {error}")
        return
    if not job.force and (lines := "".join(f"\n    {each}." for each in problems if each not in old_problems)):
        raise SetupError(f"The settings fail here. Correct {validation.PLACE} or this machine, or add --force:{lines}")
    for problem in problems:
        job.warn(problem)


def dynamic_config(job: Job) -> Mapping[str, Any]:
    """Return the dynamic configuration, which is empty if no member reports it."""
    answers = probes.statuses(job.bundle.plan, job.bundle.ca, "config").values()
    return next((answer for answer in answers if "postgresql" in answer), {})


def parameters(config: Mapping[str, Any], dynamic: Mapping[str, Any], role: str) -> dict[str, str]:
    """Return the parameters that a member has in a role."""
    return {
        str(name).lower(): text(value)
        for group in ("parameters_default", "parameters", f"parameters_{role}")
        for source in (dynamic, config)
        for name, value in mapping_at(source, f"postgresql.{group}").items()
        if value is not None
    }


def _variants(config: Mapping[str, Any], dynamic: Mapping[str, Any]) -> list[_Variant]:
    """Return what is to be tried for the three roles of a member, without duplicates."""
    section, found = {**mapping_at(dynamic, "postgresql"), **mapping_at(config, "postgresql")}, []
    for role in ("primary", "replica", "standby_leader"):
        tried = {name: value for name, value in parameters(config, dynamic, role).items() if re.fullmatch(_TRIED, name)}
        hba, ident = (_rules(section.get(f"{key}_{role}") or section.get(key)) for key in ("pg_hba", "pg_ident"))
        variant = _Variant(tried, hba, ident, bool(section.get("use_unix_socket")))
        if variant not in found:
            found.append(variant)
    return found


def _rules(rules: object) -> list[str]:
    lines = "\n".join(map(str, rules)).splitlines() if isinstance(rules, list) else []
    return [line for line in lines if not _NAMES_RELATIVE_FILE.search(line)]


def _problems(job: Job, section: Mapping[str, Any], variants: list[_Variant]) -> list[str]:
    programs = Path(section.get("bin_dir") or "")
    return list(dict.fromkeys(found for each in variants for found in _try(job, programs, section["data_dir"], each)))


def _try(job: Job, programs: Path, data_dir: str, variant: _Variant) -> Iterator[str]:
    given = GucCheck(str(programs / "postgres"), lambda _: None).accepted(variant.parameters)
    yield from _log_directory_problems(job, given)
    with requirements.empty_server(programs, job.user) as local:
        requirements.set_search_paths(local, given)
        yield from requirements.missing_software(local, local, given)
        logins = _create_roles(job, local)
        data, log = Path(local["host"], "data"), Path(local["host"], "restart.log")
        _write_files(job, data, variant._replace(parameters=dict(_start_parameters(job, given, data_dir))))
        if run_as(job.user, programs / "pg_ctl", "restart", "-D", data, "-l", log).returncode:
            reason = _start_error(log.read_text(errors="replace").replace(f"{data}/", ""), variant.pg_hba)
            yield f"PostgreSQL would not start: {reason}"
        elif variant.uses_socket:
            yield from _login_problems(job, logins)


def _log_directory_problems(job: Job, given: Mapping[str, str]) -> Iterator[str]:
    """Check `log_directory` directly, because the temporary server must not write there. PostgreSQL can create it."""
    path = Path(given.get("log_directory", ""))
    in_new_directory = job.before is None and path.is_relative_to(job.record.layout.data_dir)
    if parse_bool(given.get("logging_collector")) and path.is_absolute() and not in_new_directory:
        done = run_as(job.user, "test", "-w", path if os.path.isdir(path) else path.parent)
        if done.returncode:
            yield f"PostgreSQL would not start: the OS user {job.user.pw_name} cannot write to the log_directory {path}"


def _create_roles(job: Job, local: Login) -> dict[str, Login]:
    """Create the daemon's roles, and return their logins by the database of their rule in pg_hba."""
    roles, secrets = job.bundle.plan.roles, job.bundle.secrets
    superuser = {**local, "user": roles.superuser, "password": secrets["superuser"].strip()}
    replication = {**local, "user": roles.replication, "password": secrets["replication"].strip(), "replication": "1"}
    for login in (superuser, replication):
        verb = "ALTER" if login["user"] == local["user"] else "CREATE"
        statement = f"{verb} ROLE {identifier(login['user'])} LOGIN SUPERUSER PASSWORD %s"
        run_once(
            local, f"SET password_encryption = 'scram-sha-256'; {statement}", [login["password"]], timeout=_SECONDS
        )
    return {"all": superuser, "replication": replication}


def _start_parameters(job: Job, given: Mapping[str, str], data_dir: str) -> Iterator[tuple[str, str]]:
    """Yield the temporary server's parameters. Files that come with the bundle or a clone need not exist yet."""
    layout = job.record.layout
    for name, value in given.items():
        if not re.fullmatch(_STARTED_WITH, name):
            continue
        path = Path(data_dir, value)
        comes_with_clone = path.is_relative_to(data_dir) and not os.path.exists(data_dir)
        comes_with_bundle = job.before is None and path in (layout.ca, layout.sites_ca, layout.followed_ca)
        if not (value and name.endswith(("_file", "_dir"))):  # The value is not a path.
            yield name, value
        elif not (comes_with_clone or comes_with_bundle):
            yield name, str(path)


def _write_files(job: Job, data: Path, variant: _Variant) -> None:
    files = {
        "postgresql.auto.conf": [f"{name} = {quoted(value)}" for name, value in variant.parameters.items()],
        "pg_hba.conf": variant.pg_hba,
        "pg_ident.conf": variant.pg_ident,
        "server.crt": [job.bundle.certificate],
        "server.key": [job.bundle.key],
    }
    with machine.as_user(job.user):
        for name, lines in files.items():
            if lines:
                (data / name).touch(0o600)
                (data / name).write_text("\n".join([*lines, ""]), encoding="utf-8")


def _start_error(log: str, rules: list[str]) -> str:
    if refused := _REFUSED_RULE.search(log):
        beginning = " ".join(fields(rules[int(refused[2]) - 1])[:4])
        return f"{refused[1]}, in the pg_hba rule that begins with '{beginning}'"
    if fatal := re.search(r"FATAL:  (.*)", log):
        return fatal[1]
    raise SetupError("the temporary server has not restarted, and has logged no reason")


def _login_problems(job: Job, logins: Mapping[str, Login]) -> Iterator[str]:
    for database, login in logins.items():
        try:
            with machine.as_user(job.user):
                run_once(login, "SHOW port", timeout=_SECONDS)
        except QueryError as error:
            reason = str(error).rpartition("FATAL:")[2].replace(f"{login['host']}/", "").strip()
            rule = f"local {database} {login['user']} scram-sha-256"
            yield (
                f"The daemon could not log in to its own server: {reason}. If one of your local rules in pg_hba, such "
                f"as a peer rule for all roles, matches {login['user']}, put this rule before it: '{rule}'"
            )
