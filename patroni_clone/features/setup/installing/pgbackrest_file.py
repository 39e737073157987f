"""The file with which `install` configures pgBackRest, and the test of the repository before that file is written.

Each cluster has its own file in pgBackRest's include directory, with one section for its stanza. The distribution's
file and the operator's own options therefore stay as they are.
"""

import json
import os
import pwd
import re
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from ....domain.advice import patronictl
from ....domain.pgbackrest import without_warnings
from .. import pgbackrest_options, printing
from ..bundle import Bundle, repository_secrets
from ..changes import UNCHANGED, Changes, Owner, entries, read_text
from ..configuration import Layout
from ..host import machine, running
from ..plan import Plan, Repository, SetupError, Source
from ..record import Record
from ..repository import check_secret

_Result = subprocess.CompletedProcess[str] | None  # None means that the program has timed out.

_HEADER = "# Written by patronictl setup."
_CHECK_SECONDS = 60
_MOST_PROCESSES = 8
_QUIET = ("--io-timeout=10", "--log-level-console=off", "--no-log-timestamp")


def location(cluster: str) -> Path:
    """Return the cluster's file. The two environment variables are pgBackRest's own."""
    default = os.path.join(os.environ.get("PGBACKREST_CONFIG_PATH") or "/etc/pgbackrest", "conf.d")
    return Path(os.environ.get("PGBACKREST_CONFIG_INCLUDE_PATH") or default, f"{cluster}.conf")


def render(bundle: Bundle, repository: Repository, ca_file: Path) -> str:
    """Return the content of the file, which has secrets. Raises SetupError."""
    cluster = bundle.plan.cluster
    operator_options = pgbackrest_options.parse(bundle.secrets.get("pgbackrest", ""), cluster)
    text, open_section = _section(bundle, cluster, repository, ca_file, "backup"), cluster
    # The last, empty entry opens the cluster's section again, because the options of `_tuning` follow.
    for section, name, value in (*operator_options, (cluster, "", "")):
        text += (f"[{section}]\n" if section != open_section else "") + (f"{name}={value}\n" if name else "")
        open_section = section
    return text


def _further_repositories(bundle: Bundle) -> dict[int, str]:
    return pgbackrest_options.further_repositories(bundle.secrets.get("pgbackrest", ""), bundle.plan.cluster)


def _render_source(bundle: Bundle, source: Source, ca_file: Path) -> str:
    """Return the source's own file. pgBackRest reads no other file with it, so the two repositories cannot mix."""
    return _section(bundle, source.stanza, source.repository, ca_file, "source") + f"process-max={_processes(1)}\n"


def _processes(cpus_per_process: int) -> int:
    return min(max((os.cpu_count() or 1) // cpus_per_process, 2), _MOST_PROCESSES)


def _tuning(cluster: str, layout: Layout, rendered: str = "") -> str:
    """Return the options for a large database, except those that the operator has set in `rendered` or another file.

    WAL is not fetched asynchronously, because such a fetch would outlive `backup.fetch_timeout`."""
    own_file = location(cluster)
    paths = [Path("/etc/pgbackrest.conf"), own_file.parents[1] / "pgbackrest.conf", *own_file.parent.glob("*.conf")]
    already_set = {line.partition("=")[0] for line in rendered.splitlines() if "=" in line}
    for path in set(paths) - {own_file}:
        with suppress(OSError):
            if not (text := path.read_text(errors="replace")).startswith(_HEADER):
                already_set.update(re.findall(r"^\s*([\w-]+)\s*=", text, re.MULTILINE))
    lines = (
        "compress-type=zst",
        f"process-max={_processes(4)}",  # Backups share the machine with the primary.
        f"spool-path={layout.data_dir}/pgbackrest-spool",
        f"[{cluster}:archive-push]",
        "archive-async=y",
        f"[{cluster}:restore]",
        f"process-max={_processes(1)}",
    )
    return "".join(f"{line}\n" for line in lines if line.partition("=")[0] not in already_set)


def _section(bundle: Bundle, stanza: str, repository: Repository, ca_file: Path, prefix: str) -> str:
    """Return a stanza's repository options. The names of its secrets begin with `prefix`."""
    for name in repository_secrets(bundle.plan):
        check_secret(name, bundle.secrets.get(name, ""), f"The bundle's secret {name}")
    secrets: dict[str, str] = {name: text.strip() for name, text in bundle.secrets.items()}
    # Retention counts days instead of backups, because each restore and each major upgrade adds a full backup.
    options: dict[str, object] = {
        "type": "s3" if repository.bucket else "posix",
        "path": repository.path,
        "retention-full-type": "time",
        "retention-full": repository.keep_days,
    }
    if repository.bucket:
        key, _, secret = secrets[f"{prefix}-s3-key"].partition(":")
        options |= {
            "s3-bucket": repository.bucket,
            "s3-endpoint": repository.host,
            "storage-port": repository.port,
            "s3-region": repository.region,
            "s3-uri-style": repository.uri_style,
            "s3-key": key,
            "s3-key-secret": secret,
        }
    if repository.own_ca:
        options["storage-ca-file"] = ca_file
    if repository.encrypted:
        options |= {"cipher-type": "aes-256-cbc", "cipher-pass": secrets[f"{prefix}-passphrase"]}
    header = f"{_HEADER} Your changes are kept until a bundle changes the repository's settings."
    lines = (f"repo1-{name}={value}" for name, value in options.items())
    return "\n".join([header, f"[{stanza}]", *lines, ""])


def is_current(bundle: Bundle, before: Record | None) -> bool:
    """Return True if this machine's files were written for the bundle's repositories and secrets."""
    plan = bundle.plan
    if before is None or (before.plan.repository, before.plan.source) != (plan.repository, plan.source):
        return False
    names = (*repository_secrets(plan), pgbackrest_options.SECRET)
    same_secrets = all(read_text(before.layout.secret(name)) == bundle.secrets.get(name) for name in names)
    files = ((plan.repository, location(plan.cluster)), (plan.source, before.layout.source_file))
    return same_secrets and all(os.path.exists(path) for needed, path in files if needed)


def write(changes: Changes, bundle: Bundle, before: Record | None, layout: Layout, owner: Owner) -> None:
    """Add the files and the repositories' secrets to `changes`. The secrets come last, because of `is_current`."""
    plan = bundle.plan
    if not (plan.repository or plan.source) or is_current(bundle, before):
        return
    if plan.source is not None:
        text = _render_source(bundle, plan.source, layout.secret("source-s3-ca.pem"))
        changes.file(layout.source_file, text, 0o600, owner)
    if plan.repository is not None:
        text = render(bundle, plan.repository, layout.secret("backup-s3-ca.pem"))
        _write_cluster_file(changes, plan, text + _tuning(plan.cluster, layout, text), owner)
    options_copy = layout.secret(pgbackrest_options.SECRET)
    installed_repositories = pgbackrest_options.further_repositories(read_text(options_copy) or "", plan.cluster)
    if before and _further_repositories(bundle).keys() != installed_repositories.keys():
        text = "The repositories change, and WAL can accumulate. As soon as all members have their bundles, run:"
        printing.add_step("afterwards", text, patronictl("backup enable"))
    if options := bundle.secrets.get(pgbackrest_options.SECRET):
        changes.file(options_copy, options, 0o600, owner)
    else:
        changes.remove(options_copy)
    names = repository_secrets(plan)
    for name in names:
        changes.file(layout.secret(name), bundle.secrets[name], 0o600, owner)
    for name in repository_secrets(before.plan) if before else ():
        if name not in names:
            changes.remove(layout.secret(name))


def _write_cluster_file(changes: Changes, plan: Plan, wanted: str, owner: Owner) -> None:
    path = location(plan.cluster)
    present = read_text(path)
    if present is not None and not present.startswith(_HEADER):
        raise SetupError(
            f"{path} exists, and `patronictl setup` has not written it. Move the options that you need, except those "
            "of the repository, to another file in that directory. Then delete it, and repeat the command"
        )
    if present not in (None, wanted):  # It may have the operator's options, or the passphrase of older backups.
        previous = path.with_name(f"{path.name}.before-{plan.serial}")
        changes.secret(previous, present or "", UNCHANGED)
        click.echo(f"{path} is replaced. {previous.name} has the previous text.")
    changes.directory(path.parent, 0o755)
    changes.file(path, wanted, 0o600, owner)


def check(bundle: Bundle, before: Record | None, user: pwd.struct_passwd) -> None:
    """Check that the daemon's OS user can use a repository that is new to this machine. Raises SetupError.

    A member that joins a cluster gets only a warning, because a failed repository must not delay a replacement."""
    repository, source = bundle.plan.repository, bundle.plan.source
    if not (repository or source) or is_current(bundle, before):
        return
    program = shutil.which("pgbackrest")
    if program is None:
        raise SetupError(
            "The cluster has a backup repository, but pgBackRest is not installed. Install it (apt install "
            "pgbackrest, or dnf install pgbackrest), and repeat the command"
        )
    if source is not None and bundle.member.founder and not (before and running.has_data(before.layout)):
        _check_source(program, bundle, source, user)
    if repository is None:
        return
    if "pgbackrest" in bundle.secrets:
        _check_options(program, bundle, repository, user)
    problem = ""  # Only the first is reported. Repository 1 is the plan's, and an empty path skips the directory check.
    for number, path in {1: "" if repository.bucket else repository.path, **_further_repositories(bundle)}.items():
        problem = (
            problem or _directory_problem(path, user) or _listing_problem(program, bundle, repository, user, number)
        )
    if problem and before is None and not bundle.member.founder:
        printing.warn(f"{problem}. Until then, this member cannot archive WAL if it becomes the primary.")
    elif problem:
        raise SetupError(f"{problem}, and repeat the command")


def _check_options(program: str, bundle: Bundle, repository: Repository, user: pwd.struct_passwd) -> None:
    """Raise SetupError if pgBackRest rejects or ignores an option. `help` parses those of a command, and runs none."""
    for command in ("archive-push", "archive-get", "backup", "restore"):
        done = _run_pgbackrest(program, bundle, repository, user, "help", command, level="warn")
        messages = done.stderr + done.stdout.removesuffix(without_warnings(done.stdout)) if done else ""
        if complaint := re.search(r"(?:ERROR: \[\d+\]|WARN): (.*)", messages):
            raise SetupError(
                f"pgBackRest rejects its configuration: {complaint[1].partition(' at line ')[0]}. Correct "
                f"{pgbackrest_options.PLACE}, which must not repeat an option of set-repository"
            )


def reason_to_wait(record: Record, user: pwd.struct_passwd) -> str:
    """Return a message if all members are empty and the repository has backups, because the daemons then wait."""
    plan, layout, program = record.plan, record.layout, shutil.which("pgbackrest")
    if not (plan.repository or plan.source) or program is None or running.has_data(layout):
        return ""
    statuses = running.other_statuses(plan, record.member, layout).values()
    if any(status and status.role != "uninitialized" for status in statuses):
        return ""
    restore = patronictl("restore", "--to", "latest")
    if plan.source is not None:
        return f"The members are waiting for their data. To restore them, run: {restore}"
    done = _run_as(user, program, f"--stanza={plan.cluster}", "--io-timeout=10", "--output=json", "info")
    with suppress(ValueError, LookupError, TypeError):
        if _stanzas(done)[0]["backup"]:
            return (
                f"No member has data, but the repository has backups of {plan.cluster}, so no new cluster is created. "
                f"To restore them, run: {restore}"
            )
    return ""


def _stanzas(done: _Result) -> Any:
    """Parse the result of `info`. Raises ValueError if there is none."""
    return json.loads(without_warnings(done.stdout) if done else "")


def _run_as(user: pwd.struct_passwd, *command: str) -> _Result:
    """Run a program as the daemon's OS user. Return None if it does not finish in time."""
    try:
        return machine.run_as(user, *command, timeout=_CHECK_SECONDS)
    except subprocess.TimeoutExpired:
        return None
    except OSError as error:
        raise SetupError(f"The OS user {user.pw_name} cannot run {command[0]}: {error.strerror}") from None


def _directory_problem(path: str, user: pwd.struct_passwd) -> str:
    """Return why the directory is unusable. It is never created, because the shared storage may not be mounted."""
    if not path:
        return ""
    done = _run_as(user, "test", "-d", path, "-a", "-w", path)
    if done is not None and done.returncode == 0:
        return ""
    return (
        f"The repository {path} is not a directory that the OS user {user.pw_name} can write to. Mount "
        "the shared storage there and give it to that user"
    )


def _write_for_user(private: Path, files: Mapping[str, str], user: pwd.struct_passwd) -> None:
    """Write files into a temporary directory, and give it to the user."""
    changes, owner = Changes(), (user.pw_uid, user.pw_gid) if os.geteuid() == 0 else UNCHANGED
    for name, text in files.items():
        changes.file(private / name, text, 0o600, owner)
    changes.make()
    os.chown(private, *owner)  # This comes last, so that root never writes into another user's directory.


def backup_versions(bundle: Bundle, user: pwd.struct_passwd) -> list[int]:
    """Return the major version of each backup from which empty machines would be restored, oldest first."""
    plan, program = bundle.plan, shutil.which("pgbackrest")
    found: list[int] = []
    if program and plan.repository:
        found = _versions(_run_pgbackrest(program, bundle, plan.repository, user, "--output=json", "info"))
    if program and plan.source and not found:
        found = _versions(_source_info(program, bundle, plan.source, user))
    return found


def _versions(info: _Result) -> list[int]:
    with suppress(ValueError, LookupError, TypeError):
        stanza = json.loads(info.stdout if info else "")[0]
        versions = {(database["repo-key"], database["id"]): database["version"] for database in stanza["db"]}
        return [int(versions[each["database"]["repo-key"], each["database"]["id"]]) for each in stanza["backup"]]
    return []


def _temporary_directory(user: pwd.struct_passwd) -> tempfile.TemporaryDirectory[str]:
    """Return a directory that can be given to the user, who may be unable to enter root's TMPDIR."""
    entered = _run_as(user, "test", "-x", tempfile.gettempdir())
    return tempfile.TemporaryDirectory(dir=None if entered and entered.returncode == 0 else "/tmp")


def _source_info(program: str, bundle: Bundle, source: Source, user: pwd.struct_passwd) -> _Result:
    with _temporary_directory(user) as name:
        text = _render_source(bundle, source, Path(name, "ca.pem"))
        _write_for_user(Path(name), {"conf": text, "ca.pem": bundle.secrets.get("source-s3-ca.pem", "")}, user)
        options = (
            f"--config={name}/conf",
            f"--stanza={source.stanza}",
            *_QUIET,
            "--log-level-stderr=error",
            "--output=json",
        )
        return _run_as(user, program, *options, "info")


def _check_source(program: str, bundle: Bundle, source: Source, user: pwd.struct_passwd) -> None:
    """Raise SetupError unless the user can read a backup of the source."""
    done = _source_info(program, bundle, source, user)
    reason = f"no answer in {_CHECK_SECONDS} s" if done is None else done.stderr
    with suppress(ValueError, LookupError, TypeError):
        stanza = _stanzas(done)[0]
        if stanza["backup"]:
            return
        reason = stanza["repo"][0]["status"]["message"]
    reason = reason.strip().partition("\n")[0].rstrip(":.")
    raise SetupError(
        f"pgBackRest cannot read a backup of {source.stanza} in {source.repository.location}: {reason}. Check the "
        "location, the key and the passphrase. To correct them, repeat your `patronictl setup create` with --force"
    )


def _run_pgbackrest(
    program: str, bundle: Bundle, repository: Repository, user: pwd.struct_passwd, *command: str, level: str = "error"
) -> _Result:
    """Run pgBackRest with the new file in a private copy of the include directory."""
    path = location(bundle.plan.cluster)
    with _temporary_directory(user) as name:
        private = Path(name)
        for other in entries(path.parent):
            if other != path.name and other.endswith(".conf"):
                (private / other).symlink_to(path.parent / other)
        text = render(bundle, repository, private / "ca.pem")
        _write_for_user(private, {path.name: text, "ca.pem": bundle.secrets.get("backup-s3-ca.pem", "")}, user)
        options = (f"--stanza={bundle.plan.cluster}", *_QUIET, f"--log-level-stderr={level}")
        return _run_as(user, program, f"--config-include-path={private}", *options, *command)


def _listing_problem(program: str, bundle: Bundle, repository: Repository, user: pwd.struct_passwd, number: int) -> str:
    """List the repository, which verifies the address, the CA and the key, and that no other file sets its options."""
    done = _run_pgbackrest(program, bundle, repository, user, f"--repo={number}", "repo-ls")
    if done is not None and done.returncode == 0:
        return ""
    # Only the first line is shown, because the others quote the request and the response, which has the key's ID.
    reason = f"no answer in {_CHECK_SECONDS} s" if done is None else done.stderr.strip().partition("\n")[0]
    name, place = repository.location, "the options of `patronictl setup set-repository`"
    if number != 1:
        name, place = f"repo{number}", pgbackrest_options.PLACE
    return (
        f"pgBackRest cannot read the repository {name}: {reason.rstrip(':.')}. Correct the network, "
        f"pgBackRest's other files or {place}"
    )
