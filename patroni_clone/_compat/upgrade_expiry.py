"""The upgrade's own checks of the free disk space, which `Keeper.relieve_disks` has replaced."""

import os
from contextlib import suppress

from ..features.upgrade.postgresql import kept, seed
from ..postgresql.directory.directories import UPGRADE_WAL, remove_upgrade_wal
from ..postgresql.directory.disk_usage import needs_space_of, size_of


def expire_old_data(data_dir: str) -> None:
    """Release the data for a rollback if a disk is nearly full."""
    with suppress(OSError):
        if (directory := kept.location(data_dir)) and needs_space_of(data_dir, size_of(directory)):
            kept.forget(data_dir)


def expire_seed(data_dir: str) -> None:
    """Remove an expired seed, and the old version's WAL if its disk is nearly full."""
    seed.remove_if_expired(data_dir)
    wal = os.path.join(data_dir, UPGRADE_WAL)
    with suppress(OSError):
        if needs_space_of(wal, size_of(wal)):
            remove_upgrade_wal(data_dir)
