"""Collects what the daemon has refused or failed to do, for its member key, its REST API and `systemctl status`."""

import logging
from collections.abc import Callable, Sequence

from ..config import Config
from ..dcs import Dcs, DcsConfigError
from ..domain.node import NodeStatus
from ..domain.parameter import Catalogue
from ..domain.reporting.remarks import Remark, configuration_remark
from ..log.remarks import Remarks, log_failure
from ..rest.settings import RestConfigError
from ..rules.memory.rewind_memory import Rewind
from ..rules.observation import Observation
from ..rules.replication import slots
from ..rules.startup.divergence import diverged_remark
from ..system import foreign_unit

logger = logging.getLogger(__name__)


class OwnRemarks:
    def __init__(self, config: Config) -> None:
        self._config, self._remarks = config, Remarks()
        self.put = self._remarks.put

    def unapplied(self, dcs: Dcs, obs: Observation | None) -> Sequence[Remark]:
        """`obs` is the observation of the last cycle."""
        self.put("configuration", *self._config.unapplied.values())
        self.put("DCS files", *dcs.remarks)
        self.put("DCS settings", dcs.backend.reload_failure)
        if obs is not None:
            self.put("slot definitions", *slots.complaints(obs))
            diverged = obs.memory.divergence.rewind in (Rewind.FAILED, Rewind.FOREIGN)
            keeps_commits = bool(obs.memory.election.note.broken)
            self.put("divergence", diverged_remark(obs.name, keeps_commits=keeps_commits) if diverged else "")
        return self._remarks.published()

    def with_those_of_file(self, unapplied: Sequence[Remark], catalogue: Catalogue) -> list[Remark]:
        """Return the answer to GET /remarks. A text that the member key has too keeps the kind that it has there."""
        of_file = map(configuration_remark, self._config.remarks(catalogue))
        return list({remark.text: remark for remark in (*of_file, *unapplied)}.values())

    def check_unit(self, postmaster_pid: int | None) -> None:
        """Warn if another systemd unit controls the server."""
        remark = foreign_unit.remark(postmaster_pid) if postmaster_pid else ""
        if self.put("unit", remark) and remark:
            logger.warning("%s", remark)

    def try_reload(self, step: Callable[[], Sequence[str] | None]) -> list[str]:
        """Run one part's reload, and return its failures."""
        try:
            return list(step() or ())
        except (ValueError, OSError, DcsConfigError, RestConfigError) as error:
            return log_failure(logger, f"Failed to reload {self._config.place}: {error}")
        except Exception:
            logger.exception(text := f"Failed to reload {self._config.place}")
            return [text]


def unit_status(status: NodeStatus, *, reload_failed: bool) -> str:
    """Return the line that `systemctl status` shows."""
    notes = {"paused": status.dynamic.pause, "the DCS is unreachable": status.store_silent}
    notes["the last reload failed"] = reload_failed
    role = "standby" if status.server.role == "replica" else status.server.role
    member = f"{status.name} in cluster {status.scope}: {role}, {status.server.state}"
    return "; ".join([member, *(note for note, applies in notes.items() if applies)])
