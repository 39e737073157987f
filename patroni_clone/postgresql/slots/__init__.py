"""The replication slots of the local server."""

from .reconciler import Query, Slots, ignored

__all__ = ["Query", "Slots", "ignored"]
