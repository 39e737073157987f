"""What a machine knows about its cluster: the state that it has installed, and the *ledger* that `apply` has left.

`apply` writes the ledger to all members before it changes any. A repetition of an interrupted command therefore
installs the same passwords, from any copy of the setup directory.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Any, get_args

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from . import certificates, revisions
from .bundle import SecretName, encode
from .changes import read_text, write_now
from .plan import Plan, SetupError
from .record import Record
from .state import Pair, State


class Ledger(Struct, frozen=True, kw_only=True):
    """It is stored as JSON, so its fields keep their names."""

    serial: int
    """Increases with each write."""
    state: State
    """The state that the last `apply` has begun to install. It has no machine's key."""
    history: tuple[dict[str, Any], ...] = ()
    """The data of the descriptions that `apply` has begun to install, oldest first."""
    applied: dict[str, Any] = field(default_factory=dict)
    """The data of the last description that was applied completely."""
    choices: dict[str, Any] = field(default_factory=dict)
    """The `failover_time` and `replication` that the dynamic configuration has last got. `state` may be ahead of it."""


def applied_choices(ledger: Ledger | None, installed: Plan) -> dict[str, Any]:
    """Return the ledger's choices. Without any, the cluster is assumed to have been created from the installed plan."""
    if ledger and ledger.choices:
        return ledger.choices
    return {"failover_time": installed.failover_time, "replication": installed.replication}


def description_revision(ledger: Ledger | None, installed: Plan) -> int:
    """Return the revision that the cluster has reached. A bundle that was installed by hand may have raised it."""
    latest = ledger.history[-1] if ledger and ledger.history else {}
    return max(installed.description_revision, int(latest.get("revision", 0)))


class Holdings(Struct, frozen=True, kw_only=True):
    """What one installed machine has."""

    installed: State
    ledger: Ledger | None = None
    is_witness: bool = False
    is_complete: bool = True
    """`installed` has the CA and all secrets of the machine's bundle."""
    has_data: bool = False


def _file(record: Record) -> Path:
    return Path(record.layout.config_dir, "ledger.json")


def write(record: Record, ledger: Ledger) -> None:
    write_now(_file(record), encode(ledger))


def read(record: Record) -> Holdings:
    """Read this machine's files, which needs root. A file that is missing is left out. Raises SetupError."""
    layout, plan = record.layout, record.plan
    files = {name: read_text(layout.secret(name)) for name in get_args(SecretName) if name in record.secrets}
    pair = Pair(read_text(layout.certificate) or "", read_text(layout.key) or "", plan.generation("certificates"))
    secrets = {name: content for name, content in files.items() if content}
    installed = State(plan=plan, ca=read_text(layout.ca) or "", secrets=secrets, pairs={record.name: pair})
    try:
        text = read_text(_file(record))
        ledger = None if text is None else msgspec.json.decode(text, type=Ledger)
    except msgspec.DecodeError:
        raise SetupError(f"{_file(record)} is damaged. Delete it, because the other members have a copy") from None
    is_complete = len(secrets) == len(files) and bool(certificates.split(installed.ca))
    return Holdings(installed=installed, ledger=ledger, is_witness=record.is_witness, is_complete=is_complete)


def progress(plan: Plan) -> tuple[int, int]:
    return plan.recoveries, plan.serial


def newest_ledger(holdings: Iterable[Holdings]) -> Ledger | None:
    ledgers = (each.ledger for each in holdings if each.ledger)
    return max(ledgers, key=lambda ledger: (ledger.state.plan.recoveries, ledger.serial), default=None)


def newest_state(holdings: list[Holdings]) -> State | None:
    """Return the latest state that a machine has installed, or that `apply` has begun to install."""
    ledger = newest_ledger(holdings)
    complete = [each for each in holdings if each.is_complete]  # The first installation may have been interrupted.
    if not complete:
        return ledger.state if ledger else None
    members = [each for each in complete if not each.is_witness]  # A witness lacks most of the secrets.
    newest = max(members or complete, key=lambda each: progress(each.installed.plan))
    installed = replace(newest.installed, pairs={})
    if ledger is None:
        return installed
    begun = ledger.state
    if progress(begun.plan) < progress(installed.plan) or not revisions.includes(begun.plan, installed.plan):
        return replace(installed, supplied=begun.supplied)  # A bundle was installed by hand since.
    if progress(begun.plan) == progress(installed.plan):
        return replace(begun, plan=installed.plan)  # The operator may have edited the record, to change a port.
    return begun
