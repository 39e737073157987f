"""The back end for etcd with API version 3 (section `etcd3`)."""

from .backend import Etcd3

__all__ = ["Etcd3"]
