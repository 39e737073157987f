"""The manual's lists of units and ports agree with those of the code."""

import re
from pathlib import Path

from msgspec.structs import astuple

from patroni_clone.features.setup.installing.checks import HOMES, WITNESS_HOME
from patroni_clone.features.setup.plan import DAEMON, UNITS, Pooler, Ports
from patroni_clone.features.setup.repository import _BACKUP_PORT
from tests.support.book import shell_blocks


def test_uninstalling_covers_every_unit_and_data_directory() -> None:
    [(_, commands)] = shell_blocks("uninstall.md", "Delete the configuration and the data")
    units = {unit.name for unit in UNITS if unit is not DAEMON}
    assert {*units, f"{HOMES[0]}/batman", f"{WITNESS_HOME}/batman"} <= set(commands.split())


def test_the_firewall_table_has_every_port() -> None:
    page = (Path(__file__).parents[4] / "docs/security.md").read_text()
    ports = {*astuple(Ports()), Pooler().port, _BACKUP_PORT}
    assert set(map(int, re.findall(r"^\| (\d+),", page, re.MULTILINE))) == ports
