"""The local PostgreSQL server and its data directory. The loop acts on them through `Postgresql`."""

from .facade import Postgresql
from .server.settings import PgSettings

__all__ = ["PgSettings", "Postgresql"]
