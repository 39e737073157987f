"""The replication slots of the local server."""

from .reconciler import Slots

__all__ = ["Slots"]
