"""One installation, as all services see it."""

from __future__ import annotations

import os
import pwd
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from functools import cached_property

import click

from ..bundle import Bundle
from ..changes import UNCHANGED, Owner
from ..record import Record
from .etcd_servers import EtcdServers


@dataclass(frozen=True)
class Job:
    """A bundle that suits this machine, with the operator's options and the state of the machine."""

    bundle: Bundle
    before: Record | None
    """None on a new machine, and on a witness that becomes a member."""
    record: Record
    user: pwd.struct_passwd
    _: KW_ONLY
    start: bool = False
    timeout: float = 0
    new_cluster: bool = False
    survivor: bool = False
    force: bool = False
    restart_etcd: bool = False
    settle: bool = True
    warn: Callable[[str], None] = click.echo

    # The installer sets the remaining fields.
    systemd: bool = False
    """The installation starts and stops units."""
    running: bool = False
    """The daemon or the witness's server is running, and keeps its DCS."""
    check_source: bool = True
    announce: Callable[[str], None] = lambda _text: None
    """Takes a consequence that a check has found. Only a dry run prints it."""
    on_loss: Callable[[], None] = lambda: None
    """Is called after each warning about an irreversible effect."""

    @property
    def recovered(self) -> bool:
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
