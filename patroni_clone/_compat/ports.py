"""Adapts a program's own implementations of the released ports to the calls that the loop makes now."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from ..features.upgrade.port import NoUpgrades
from ..loop.parts import Parts
from .names import UPGRADER_METHODS

_NEW_ARGUMENTS = (
    ("stop", "checkpoint_timeout"),
    ("stop", "wal_is_safe"),
    ("clear_data_directory", "reusable"),
    ("clear_data_directory", "disposal"),
    ("rewind", "replicated"),
)
"""The keyword arguments that methods of `Server` have gained. Without them, a method behaves as it did."""


class _Adapter:
    """Forwards everything to `port`, except for the methods that it is given."""

    def __init__(self, port: object, methods: Mapping[str, Callable[..., Any]]) -> None:
        vars(self).update(methods, _adapted=port)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._adapted, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._adapted, name, value)


def adapt(parts: Parts) -> Parts:
    """Return `parts` with an adapter around each port that lacks a current method or argument."""
    server, peers, upgrader = parts.server, parts.peers, parts.upgrader
    # The winner of an election treats a voter that cannot detach like a Patroni member.
    of_server = _missing(server, detach=lambda upstream, may_stop: None)
    of_server |= _missing(server, wal_ends_before=lambda timeline, position: False)
    of_server |= _missing(server, check_restart=lambda: True, limit_saving=lambda commits_wait: None)
    of_server |= _missing(server, end_blocking_queries=lambda: 0, set_cluster_wal=lambda wal: None)
    of_server |= _missing(server, give_up_archive=lambda waited: False, set_waiver=lambda waiver: None)
    of_server |= _missing(server, refusal_to_clear=lambda keep, source, disposal: "")
    for name, argument in _NEW_ARGUMENTS:
        if _implements(server, name) and not _accepts(getattr(server, name), argument):
            of_server[name] = _without(of_server.get(name) or getattr(server, name), argument)
    added = {
        "server": of_server,
        "peers": _missing(peers, request_votes=lambda members, candidate, needed: peers.ask(members)),
        "fitness": _missing(parts.fitness, commits_after=lambda timeline, position: True),
        "upgrader": {} if upgrader is None else _upgrader_methods(upgrader),
    }
    adapters = {field: _Adapter(getattr(parts, field), methods) for field, methods in added.items() if methods}
    return replace(parts, **adapters) if adapters else parts


def _upgrader_methods(upgrader: object) -> dict[str, Callable[..., Any]]:
    renamed = {new: getattr(upgrader, old) for old, new in UPGRADER_METHODS.items() if hasattr(upgrader, old)}
    added = {name: getattr(NoUpgrades(), name) for name in ("await_commit", "logical_slots", "drop_logical_slots")}
    return _missing(upgrader, **renamed, **added)


def _missing(port: object, **methods: Callable[..., Any]) -> dict[str, Callable[..., Any]]:
    return {name: method for name, method in methods.items() if not _implements(port, name)}


def _implements(port: object, name: str) -> bool:
    """Return True if `port` has the method, and has not merely inherited its empty body from a protocol."""
    owner = next((base for base in type(port).__mro__ if name in vars(base)), None)
    return hasattr(port, name) and not getattr(owner, "_is_protocol", False)


def _accepts(method: Callable[..., Any], argument: str) -> bool:
    parameters = inspect.signature(method).parameters.values()
    return any(each.name == argument or each.kind is each.VAR_KEYWORD for each in parameters)


def _without(method: Callable[..., Any], argument: str) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        kwargs.pop(argument, None)
        return method(*args, **kwargs)

    return call
