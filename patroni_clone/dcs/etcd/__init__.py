"""The back end for etcd with API version 2 (section `etcd`)."""

from .backend import Etcd

__all__ = ["Etcd"]
