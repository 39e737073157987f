"""Kept data on Btrfs, which reports freed space late. These tests need root for the mount, but no machine."""

import os
import subprocess
from pathlib import Path

import pytest

from patroni_clone.domain.kept_data import UNCOMPARED
from patroni_clone.postgresql.directory.kept_copies import Keeper, kept_directories, write_label
from patroni_clone.system.free_space import disk_space
from testbed.postgresql.postgres import member_config, settings_of

pytestmark = pytest.mark.needs("btrfs")


@pytest.fixture
def disk(tmp_path):
    image, top = tmp_path / "image", tmp_path / "disk"
    top.mkdir()
    subprocess.run(["truncate", "--size=2G", image], check=True)
    subprocess.run(["mkfs.btrfs", "-q", image], check=True)
    mount = subprocess.run(["mount", "-o", "loop", image, top])
    if mount.returncode and "btrfs" not in Path("/proc/filesystems").read_text():
        pytest.skip("this kernel does not support Btrfs")
    mount.check_returncode()
    yield top
    subprocess.run(["umount", top], check=True)
    image.unlink()


def allocate(directory, size):
    directory.mkdir()
    with (directory / "rows").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, size)
    subprocess.run(["sync", "--file-system", directory], check=True)
    return str(directory)


@pytest.mark.parametrize("removed", ["data", "data.kept-20270102T000000Z"])
def test_diverged_data_stay_if_another_removal_has_freed_enough_space(disk, removed):
    config = member_config(disk, plain=True)
    config["postgresql"]["data_dir"] = data = str(disk / "data")
    keeper = Keeper(settings_of(config))
    diverged = allocate(disk / "data.kept-20270101T000000Z", 300 << 20)
    write_label(diverged, "it has diverged", expendable=True)
    write_label(allocate(disk / removed, 300 << 20), UNCOMPARED, expendable=True)
    allocate(disk / "filler", disk_space(str(disk)).free - (100 << 20))
    assert disk_space(str(disk)).is_short
    assert keeper.clear("", 0)
    assert keeper.relieve_disks(cloning=True)
    assert kept_directories(data) == [diverged]
