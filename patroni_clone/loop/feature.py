"""The points at which a feature attaches to the loop."""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct

from ..domain.node import Answer, Request
from ..rules.cycle import FeatureRules
from ..rules.observation import Observation
from ..rules.steps import Procedure, Step
from .long_action import LongAction
from .state import LoopState

RequestHandlers = Mapping[type[Request], Callable[[Any], Answer]]


class Feature(Struct, frozen=True, kw_only=True):
    """What one feature adds to the loop. The entry point passes a tuple of these to `HaLoop`."""

    start: Callable[[LoopState], None] = lambda state: None
    """Called once, when the loop is created and before any other function of the feature, including its hooks."""
    rules: FeatureRules = FeatureRules(lambda obs: None)
    steps: Mapping[type[Step], Any] = {}
    """The `Handlers` of its steps."""
    procedures: Mapping[type[Procedure], Callable[..., bool]] = {}
    """The function of each of its procedures, as in `loop.procedures`."""
    requests: Callable[[LoopState, LongAction, Callable[[], None]], RequestHandlers] = lambda state, action, wake: {}
    """Creates the handlers of its requests, which run on the loop's thread between cycles."""
    queries: Mapping[str, Callable[..., Any]] = {}
    """Functions that answer on a thread of the REST API, by name. Their first argument is the `LoopState`."""
    after_cycle: Callable[[LoopState, LongAction], None] = lambda state, action: None
    """Runs on the loop's thread after each cycle, before a changed configuration is passed on. It must be quick."""
    member_fields: Callable[[Observation], Mapping[str, Any]] = lambda obs: {}
    """Returns the fields to add to the member key, which others read from `Member.data`. It must be quick, and any
    thread may call it. Each change of a value is a DCS write, so publish a point in time rather than a duration."""
    reason_to_stay_down: Callable[[LoopState], str] = lambda state: ""
    """Returns why an operator must not restart or reinitialize this member, or an empty string."""
    reason_to_keep_daemon: Callable[[], str] = lambda: ""
    """Returns a clause about the work that would end if the daemon were replaced now, or an empty string."""
    close: Callable[[], None] = lambda: None
    """Called by the daemon before it exits, to stop the feature's child processes. It must not wait for them."""
