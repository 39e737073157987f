"""Run `patronictl setup` in this process, and read what it generates."""

import json
import os
import pwd
from pathlib import Path
from typing import Any

import yaml
from click.testing import CliRunner, Result

from patroni_clone.config.document import parse_document
from patroni_clone.ctl import ctl
from patroni_clone.features.setup import bundle, configuration
from patroni_clone.features.setup.changes import Changes
from patroni_clone.features.setup.description import secret_names
from patroni_clone.features.setup.installing import installer
from patroni_clone.features.setup.installing.job import Job
from patroni_clone.features.setup.plan import Member, Plan, parse_member
from patroni_clone.features.setup.record import Record

MEMBERS = ("db1=192.0.2.11", "db2=192.0.2.12", "db3=192.0.2.13")
CREATE = ("create", "--other-machine", "batman", *MEMBERS)
DIRECTORY = Path("patroni-setup")
DESCRIPTION, STATE = DIRECTORY / "cluster.yml", DIRECTORY / "secrets/state.json"
LAYOUT = configuration.Layout("/etc/patroni", "/srv/b", "/usr/lib/postgresql/{version}/bin", "/run/pg", "postgres")
V4 = tuple(parse_member(f"db{n}=192.0.2.{n}") for n in (1, 2, 3))
ADDED = Member("db4", "192.0.2.4", "192.0.2.4", founder=False)
USER = pwd.getpwuid(os.geteuid())


def run(*arguments: str, code: int = 0) -> Result:
    done = CliRunner().invoke(ctl, ["setup", *arguments], catch_exceptions=False)
    assert done.exit_code == code, done.output
    return done


def files() -> dict[str, bytes]:
    return {str(path.relative_to(DIRECTORY)): path.read_bytes() for path in DIRECTORY.rglob("*") if path.is_file()}


def secrets() -> dict[str, bytes]:
    """Return the files of the keys and passwords, without the copy of the state, which also has the plan."""
    found = {name: content for name, content in files().items() if name.endswith(".key") or "secrets/" in name}
    found.pop("secrets/state.json", None)
    return found


def described(directory: Path = DIRECTORY) -> dict[str, Any]:
    """Return the keys of cluster.yml, with the string `!secret NAME` for each secret."""
    return yaml.safe_load(secret_names.as_strings((directory / "cluster.yml").read_text()))


def describe(directory: Path = DIRECTORY, **keys: Any) -> None:
    """Replace keys of cluster.yml as an operator would, with a file for each secret in them. None removes a key."""
    known = {path.name: path.read_text() for path in directory.glob("secrets/*")}
    wanted = {name: value for name, value in (described(directory) | keys).items() if value is not None}
    data, supplied = secret_names.extracted(wanted, known, wanted)
    for name, content in supplied.items():
        (directory / "secrets").mkdir(0o700, exist_ok=True)
        (directory / "secrets" / name).touch(0o600)
        (directory / "secrets" / name).write_text(content)
    (directory / "cluster.yml").write_text(secret_names.as_yaml(data))


def write_former_format(*, without: str) -> None:
    """Turn the directory into one of an earlier release, whose plan lacked this field."""
    state = json.loads(STATE.read_text())
    del state["plan"][without]
    (DIRECTORY / "plan.json").write_text(json.dumps(state["plan"]))
    if settings := state["secrets"].get("settings"):
        (DIRECTORY / "settings.yml").write_text(settings)
        (DIRECTORY / "secrets/settings").write_text(settings)
    STATE.unlink()
    DESCRIPTION.unlink()


def read(name: str) -> bundle.Bundle:
    return bundle.read(str(DIRECTORY / f"{name}.bundle"))


def generated(plan: Plan, index: int = 0) -> dict[str, Any]:
    """Return the configuration as the daemon reads it from the file."""
    config = configuration.daemon(plan, plan.members[index], LAYOUT, ["etcd", "etcd-ca.pem"])
    return parse_document(configuration.as_yaml(config), "patroni.yml").data


def write_files(job: Job) -> None:
    changes = Changes()
    installer._add_files(changes, job, installer._services(job))
    changes.make()


def install_files(name: str = "db1", before: Record | None = None) -> Record:
    """Write the files of a member as `install` does, whose checks would need the member's address."""
    own = read(name)
    layout = configuration.Layout(os.path.abspath("etc"), os.path.abspath("data"), "/bin", "/run", USER.pw_name)
    record = Record(name, "", own.plan, layout, tuple(own.secrets))
    write_files(Job(own, before, record, USER))
    return record
