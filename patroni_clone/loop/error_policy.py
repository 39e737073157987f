"""What a failure inside a cycle costs: the one thing it concerns, not the lead.

A full disk, a missing program or a defect may raise an exception anywhere. Three nets catch it:

* A step that fails is logged, and the rules get the answer for "unknown" or "not done" (`instead`). A store client that
  raises something unexpected counts as a store that does not answer.
* If a cycle fails as a whole, the lock is renewed all the same (`FailedCycles`).
* If cycles fail for ttl seconds, this member cannot do the work of a leader. A primary hands over to a standby that can
  take over, if there is one. A member that holds the lock but is not a primary releases it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from ..domain.model import Consent, PeerAnswer, RecoveryChange, Role
from ..rules import model as m
from ..rules import steps as s
from . import catchup, procedures
from .log import logger
from .long_action import LongAction
from .state import LoopState

_NOT_ASKED = "it could not be asked, see the log of this member"
_UNKNOWN: Mapping[type[s.Step], Callable[[Any], Mapping[str, Any]]] = {
    s.AskPeers: lambda step: {"peers": {who.name: PeerAnswer(who.name, _NOT_ASKED) for who in step.members}},
    s.AskConsent: lambda step: {
        "consent": m.ConsentRound(0.0, 0.0, {who.name: Consent(who.name, _NOT_ASKED) for who in step.members})
    },
    s.RequestVotes: lambda step: {"votes": {}},
    s.Detach: lambda step: {"detached": False},
    s.CheckDivergence: lambda step: {"divergence": m.DivergenceFacts(None, None)},
    s.CheckRecovery: lambda step: {"recovery_change": RecoveryChange.NONE},
    s.FindTimeline: lambda step: {"timeline_ended": False},
    s.ReadHistory: lambda step: {"history": ()},
    s.AnnouncePromotion: lambda step: {"announced": False},
    s.ClearFailover: lambda step: {"request_stays": True},
    s.WriteSync: lambda step: {"sync_done": True},
    s.DeleteSync: lambda step: {"sync_done": True},
    s.SetSyncNames: lambda step: {"sync_done": True},
}
_ALONE = (
    *(s.TouchMember, s.WriteInitialize, s.WriteConfig, s.UpdateHistory, s.DropInitialize),
    *(s.PrepareWatchdog, s.WatchdogOff, s.FollowInPlace, s.ResumeReplay, s.RunScheduledRestart),
    *(s.Note, s.ResumeServer, s.Fence),
)
"""Steps that no later one depends on."""


def instead(step: s.Step) -> Mapping[str, Any] | None:
    """The answers that the rules get when a step has failed. None: the cycle cannot go on without the step."""
    unknown = _UNKNOWN.get(type(step))
    if unknown is not None:
        return unknown(step)
    return {} if isinstance(step, _ALONE) else None


class FailedCycles:
    """Counts them, and does what must not wait for the next good one. Runs on the loop's thread."""

    def __init__(
        self,
        state: LoopState,
        action: LongAction,
        carry_out: Callable[[tuple[s.Step, ...], m.Observation], m.Observation],
    ) -> None:
        self._state, self._parts, self._action, self._carry_out = state, state.parts, action, carry_out
        self._since: float | None = None

    def none(self) -> None:
        """A cycle has succeeded."""
        self._since = None

    def one(self, began: float) -> None:
        """The cycle that `began` then has failed."""
        state, obs, lease = self._state, self._state.last, self._state.lease
        self._since = since = began if self._since is None else self._since
        if obs is None or not lease.until or state.memory.bootstrapping or state.dynamic(state.view).pause:
            return
        now = self._parts.runtime.monotonic()
        if now - since >= self._parts.config.timing.ttl and self._action.current is None:
            self._since = now
            if self._give_up():
                return
        if lease.confirmed_at < began:
            self._carry_out((s.Renew(None),), replace(obs, now=now, cluster=state.view, answers=m.Answers()))

    def _give_up(self) -> bool:
        """Let another member lead. False: none can, so this one goes on."""
        state = self._state
        if self._parts.server.current()[1] not in (Role.PRIMARY, Role.PROMOTED):
            logger.error("This member holds the leader lock and cannot lead: it releases the lock")
            state.remember(stood_back_at=self._parts.runtime.monotonic(), postponed_since=None)
            state.lease.release(None, role=None)
            return True
        if not catchup.wait_for_catchup(state, 0):
            return False
        logger.error("The cycles of this leader fail: it hands over to another member")
        procedure = s.GracefulDemote(None)
        return self._action.begin(
            "handing over after failures",
            lambda task: procedures.run(procedure, state, task),
            allowed=state.may_start,
            procedure=procedure,
        )
