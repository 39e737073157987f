"""The back end that runs raft inside the daemons, using a patched pysyncobj."""

from .backend import Raft

__all__ = ["Raft"]
