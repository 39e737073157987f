"""One machine, from the installation of the package to its removal. CI runs this module."""

from __future__ import annotations

from tests.support.systemd import INSTALL, Machines


def test_the_package_installs() -> None:
    with Machines() as machines:
        [machine] = machines.boot("db1")
        machine.run(INSTALL)
        assert "patroni 4." in machine.run("patroni --version")
        machine.run("/usr/lib/patroni-clone/bin/python3 -c 'import cryptography, pysyncobj'")
