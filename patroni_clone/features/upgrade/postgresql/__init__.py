"""A major version upgrade on this member: the checks, pg_upgrade on the primary, and the upgrade of a standby."""

from .cleanup import remove_expired
from .upgrader import Upgrader, settle, unsettled

__all__ = ["Upgrader", "remove_expired", "settle", "unsettled"]
