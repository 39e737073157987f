"""The options and the state of one run of `install`, which all services read."""

import os
import pwd
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from .. import printing
from ..bundle import Bundle
from ..changes import UNCHANGED, Owner
from ..differences.comparison import Difference
from ..host.machine import CONFIG_DIR
from ..record import Record
from . import company_certificate
from .etcd_servers import EtcdServers


@dataclass(frozen=True, kw_only=True)
class InstallOptions:
    """The options of `patronictl setup install`, followed by those that only `apply` and `recover` set."""

    config_dir: str = CONFIG_DIR
    data_dir: str | None = None
    bin_dir: str | None = None
    start: bool = False
    timeout: float = 0
    new_cluster: bool = False
    force: bool = False

    survivor: bool = False
    """The member keeps its data although the DCS is new, because `recover` promotes it afterwards."""
    restart_etcd: bool = False
    settle: bool = True
    """The installation waits until the member is ready. Otherwise the caller does."""
    certificate_step: company_certificate.Step = "switch"
    warn: Callable[[str], None] = lambda text: printing.warn(f"{text}.")
    on_loss: Callable[[], None] = lambda: None
    """Is called after each warning about an irreversible effect."""
    on_differences: Callable[[Iterable[Difference]], None] = lambda _found: None
    """Takes the differences of an installed member's patroni.yml."""
    overwrite: tuple[str, ...] = ()
    """The keys and sections of the description in which the member's edits are discarded."""
    first_parameters: Mapping[str, Any] = field(default_factory=dict)
    """These are added to the dynamic configuration with which a new founder would create the cluster."""


@dataclass(frozen=True)
class Job(InstallOptions):
    """A bundle that suits this machine, with the options and the state of the machine."""

    bundle: Bundle
    before: Record | None
    """The present record. It is None on a new machine, and on a witness that becomes a member."""
    record: Record
    """The record that the installation writes."""
    user: pwd.struct_passwd

    # The installer sets the remaining fields.
    systemd: bool = False
    """The installation starts and stops units."""
    running: bool = False
    """The daemon or the witness's server is running, and keeps its DCS."""
    check_source: bool = True
    """Whether to run the slow checks, which need a temporary server."""
    announce: Callable[[str], None] = lambda _text: None
    """Takes a consequence that a check has found. Only a dry run prints it."""

    @property
    def recovered(self) -> bool:
        """The cluster has gone through `recover` since this machine's last installation."""
        return self.before is not None and self.before.plan.recoveries != self.bundle.plan.recoveries

    @property
    def new_dcs(self) -> bool:
        return self.recovered or (self.before is not None and self.before.plan.dcs != self.bundle.plan.dcs)

    @property
    def new_passwords(self) -> bool:
        return self.before is not None and self.bundle.plan.password_serial > self.before.plan.password_serial

    @property
    def own(self) -> Owner:
        """The owner of the files that belong to the OS user."""
        return (self.user.pw_uid, self.user.pw_gid) if os.geteuid() == 0 else UNCHANGED

    @property
    def shared(self) -> Owner:
        """The owner of the files that the OS user may only read."""
        return (0, self.user.pw_gid) if os.geteuid() == 0 else UNCHANGED

    @cached_property
    def etcd(self) -> EtcdServers:
        return EtcdServers(self.bundle, self.record.layout, self.timeout)
