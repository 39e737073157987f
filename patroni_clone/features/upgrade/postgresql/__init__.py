"""A major version upgrade on this member: the checks, pg_upgrade on the primary, and the upgrade of a standby."""

from .cleanup import remove_expired
from .upgrader import Upgrader, complete_or_undo, stop_interrupted_upgrade

__all__ = ["Upgrader", "complete_or_undo", "remove_expired", "stop_interrupted_upgrade"]
