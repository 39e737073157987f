"""The back end for ZooKeeper."""

from .backend import ZooKeeper

__all__ = ["ZooKeeper"]
