"""The back end for Consul."""

from .backend import Consul

__all__ = ["Consul"]
