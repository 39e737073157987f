"""The cleanup that was built into the released `Postgresql`. Unlike `features`, this imports the database driver."""

from ..features.upgrade.postgresql import remove_expired

CLEANUPS = (remove_expired,)
