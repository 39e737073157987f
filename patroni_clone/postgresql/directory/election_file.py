"""Stores the `ElectionNote` in `<data_dir>.election`: the cluster's state when this member last saw a primary."""

import logging
import re
import threading
from collections.abc import Callable

from ...log.log_once import LogOnce
from ...system.worker_pool import WorkerPool
from . import note_names
from .kept_verdict import data_identity
from .sidecar_notes import Note

logger = logging.getLogger(__name__)

_CLOSE_SECONDS = 5.0
_HEADER = re.compile(r"\d+\.-?\d+ ")  # The file's first line has the `data_identity` and the scope.


class ElectionFile:
    """Implements `ports.DataNote`. `data_dir` returns the data directory, whose path an upgrade may change.

    The note changes whenever the primary has written WAL. A separate thread writes it, so that a slow disk does not
    delay the loop. It is valid only for the data and the `scope` with which it was written."""

    def __init__(self, data_dir: Callable[[], str], scope: str) -> None:
        self._data_dir, self._scope = data_dir, scope
        self._pool = WorkerPool("election-note", 1, 1, rare=True)
        self._problems = LogOnce(logger)
        self._changed = threading.Condition()
        self._submitted_text = self._finished_text = ""  # They are equal when no write is outstanding.

    def _header(self) -> str:
        identity = data_identity(self._data_dir())
        return identity and f"{identity} {self._scope}"

    def read(self) -> str:
        """Return the text, which cannot be parsed if the file is damaged, or '' if these data have no note."""
        note = Note(self._data_dir(), note_names.ELECTION)
        header, _, text = (note.read() or "").rpartition("\n")
        if not (_HEADER.match(header) and text) and self._header() and note.exists():
            return "damaged"  # Any text that cannot be parsed would do.
        return text if header and header == self._header() else ""  # Another header belongs to other data or scope.

    def write(self, text: str) -> None:
        self._submitted_text = text
        self._pool.submit(self._save)  # If the queue is full, the waiting job writes this text.

    @property
    def is_writing(self) -> bool:
        return self._finished_text != self._submitted_text

    def close(self) -> None:
        """Wait a few seconds for the last write.

        A write to a hung disk prevents the process from exiting. That also keeps the data directory claimed, so the
        write cannot replace a later daemon's note."""
        with self._changed:
            if not self._changed.wait_for(lambda: self._finished_text == self._submitted_text, _CLOSE_SECONDS):
                path = Note(self._data_dir(), note_names.ELECTION).path
                logger.warning("%s is still being written. The daemon may not exit until its disk responds", path)
        self._pool.close()

    def _save(self) -> None:
        text, note = self._submitted_text, Note(self._data_dir(), note_names.ELECTION)
        try:
            if header := self._header():  # The data may be missing only because their volume is not mounted.
                note.rewrite(f"{header}\n{text}")
            self._problems.forget()
        except OSError as error:
            self._problems.log(logging.WARNING, "Could not write %s: %s", note.path, error.strerror)
        with self._changed:
            self._finished_text = text
            self._changed.notify_all()
