"""The points at which a feature attaches to the REST API."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from msgspec import Struct

from ..domain.cluster import Member
from ..rules.reporting.explain import AwaitedLines
from .metrics import MetricSource

if TYPE_CHECKING:
    from .endpoint import Endpoint


class RestFeature(Struct, frozen=True, kw_only=True):
    """What one feature adds to the REST API. The daemon passes a tuple of these to `RestApi`."""

    endpoints: Sequence[Endpoint] = ()
    """Each replaces an endpoint of the core that has the same method and path."""
    metrics: MetricSource = lambda facts: ()
    """Returns its samples for `/metrics`. It runs on the I/O thread, so it must answer from memory."""
    awaited: AwaitedLines = lambda facts: ()
    """Returns what the cluster is waiting for. `explain` lists each string under "The cluster is waiting for"."""
    members: Callable[[], Sequence[Member]] = lambda: ()
    """Returns further members for `allowlist_include_members`. It must answer from memory."""
