"""Periodic work in the background: removes expired files, and retries the archiving of a former primary's WAL."""

from __future__ import annotations

import threading

from ..domain.model import PgState
from ..system.threads import start_thread
from .directory.kept_copies import Keeper
from .lifecycle.archive_gap import ArchiveGap
from .server.runtime import Runtime
from .upgrade import kept, seed
from .upgrade.conversion import forget_former

PRUNE_SECONDS = 300.0


class Housekeeper:
    """Works once immediately and then every `PRUNE_SECONDS`, on its own thread, until it is closed."""

    def __init__(self, runtime: Runtime, archive_gap: ArchiveGap) -> None:
        self._runtime = runtime
        self._archive_gap = archive_gap
        self._closed = threading.Event()
        start_thread("prune", self._run)

    def close(self) -> None:
        self._closed.set()

    def _run(self) -> None:
        while True:
            self._remove_expired()
            if self._closed.wait(PRUNE_SECONDS):
                return
            self._archive_gap.again()

    def _remove_expired(self) -> None:
        settings = self._runtime.settings
        Keeper(settings).prune()
        seed.expire(settings.data_dir)
        kept.expire(settings.data_dir)
        if self._runtime.state is PgState.RUNNING:
            forget_former(settings.data_dir)  # a killed daemon may have left these files after an upgrade
