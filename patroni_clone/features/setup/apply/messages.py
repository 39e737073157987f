"""What `apply` sends to a step on standard input, and what the step reports in its output."""

from typing import Any, Literal

import click
import msgspec
from msgspec import Struct, field

from ..bundle import Bundle
from ..differences.comparison import Difference
from ..differences.dcs_steps import Edit, Reading
from ..installing import company_certificate
from ..ledger import Holdings
from ..plan import Plan
from ..printing import NextStep
from ..readers import UNKNOWN_DIRECTORY
from ..update.messages import Answer

Step = Literal[
    "read", "hold", "check", "install", "wait", "confirm", "check-former", "stop-former", "create-extension",
    "read-dynamic", "check-dynamic", "write-dynamic", "identify", "update", "plan-update",
]  # fmt: skip
UPDATE_STEPS = ("update", "plan-update")
LASTING_STEPS = ("hold", *UPDATE_STEPS)
"""The steps that answer further messages until their input ends."""

NEEDS_ROOT = "The installation needs root. Add --sudo, or --ssh-user root"
REPORT_PREFIX = "patronictl-report: "
"""Marks the line with the report, because login scripts and ssh also print lines."""


class Request(Struct, frozen=True, kw_only=True):
    """The input of a step. A former member gets no bundle, because it must not learn new passwords."""

    name: str
    cluster: str
    cas: tuple[str, ...] = ()
    """The identities of the cluster's present and former CAs."""
    bundle: Bundle | None = None
    config_dir: str
    data_dir: str | None = None
    bin_dir: str | None = None
    timeout: float
    skip: tuple[str, ...] = ()
    restart_etcd: bool = False
    force: bool = False
    certificate_step: company_certificate.Step = "forget"
    setup_directory: str = UNKNOWN_DIRECTORY
    """The operator's `--directory`, for the commands in messages. It is empty for the default directory."""
    staying: tuple[str, ...] = ()
    """The names of the members that remain in the cluster, in the order in which they were added."""
    overwrite: tuple[str, ...] = ()
    """The keys and sections in which the description replaces the member's edits."""
    first_parameters: dict[str, Any] = field(default_factory=dict)
    """The parameters with which a new cluster starts, so that it needs no restart for them."""
    edit: Edit | None = None
    """The input of `check-dynamic` and `write-dynamic`."""


class Report(Struct, frozen=True, kw_only=True):
    """The result of a step. Only the checks fill in the fields that describe the machine."""

    error: str = ""
    needs_others: bool = False
    """The error may disappear when other members have their bundles."""
    needs_other_site: bool = False
    """The error disappears when the other site has installed the bundle's passwords."""
    pending: bool = False
    """The bundle is not yet fully in effect."""
    installed: Plan | None = None
    """None if the machine is empty, is a witness that becomes a member, or has missed a recovery."""
    data_dir: str = ""
    """The member's `--data-dir`, unless that is the default."""
    running: bool = False
    ready: bool = False
    leader: bool = False
    successor: str = ""
    """The member to which a departing leader would switch over, if one is suitable."""
    paused: bool = False
    resumes: bool = False
    """An interrupted installation on this machine has paused the cluster, and its repetition will resume it."""
    active_former: tuple[str, ...] = ()
    """The IP addresses of departing members on which a server of the cluster still listens."""
    warnings: tuple[str, ...] = ()
    next_steps: tuple[NextStep, ...] = ()
    begun: bool = False
    """The member was ready when an earlier command began to install this bundle, which is not yet in effect."""
    empty: bool = False
    """No bundle of this cluster has been installed on the machine."""
    witness: bool = False
    """The machine is the witness, and stays one. It is `ready` if it votes."""
    has_buffercache: bool = False
    """The member has become ready, and has the library of pg_buffercache. `leader` is then filled in too."""
    certificate_step: company_certificate.Step = "forget"
    """The member's next step towards the certificate of the settings."""
    locale: str = ""
    """The system locale of an empty machine."""
    irreversible: bool = False
    """One of the warnings names an effect that cannot be undone."""
    holdings: Holdings | None = None
    """The result of `read` and `hold` on an installed machine."""
    is_locked: bool = False
    """Another command holds the machine."""
    is_unreachable: bool = False
    update: Answer | None = None
    differences: tuple[Difference, ...] = ()
    """Those of the member's patroni.yml. They may contain secrets."""
    reading: Reading | None = None
    """The result of `read-dynamic`."""


def send(report: Report) -> None:
    click.echo(REPORT_PREFIX + msgspec.json.encode(report).decode())
