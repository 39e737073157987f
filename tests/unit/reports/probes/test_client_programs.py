"""Debian's own wrapper runs in a private directory, where two scripts stand for two versions of pg_dump."""

import re
import subprocess
from pathlib import Path

import pytest

from patroni_clone.reports.probes.client_programs import find_older_pg_dump


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


@pytest.fixture
def usr(tmp_path: Path) -> Path:
    for version in (15, 18):
        for program in ("pg_dump", "psql", "postgres"):
            text = f"#!/bin/sh\necho '{program} (PostgreSQL) {version}.1'"
            write(tmp_path / f"lib/postgresql/{version}/bin/{program}", text)
    wrapper = Path("/usr/share/postgresql-common/pg_wrapper").read_text()
    relocated = f"""BEGIN {{ $ENV{{PG_CLUSTER_CONF_ROOT}} = '{tmp_path}/clusters' }}
        BEGIN {{ $ENV{{PGSYSCONFDIR}} = '{tmp_path}' }}
        use PgCommon; $PgCommon::binroot = '{tmp_path}/lib/postgresql/';"""
    write(tmp_path / "bin/pg_dump", wrapper.replace("use PgCommon;", relocated))
    write(tmp_path / "user_clusters", "# USER GROUP VERSION CLUSTER DATABASE\n")
    write(tmp_path / "clusters/15/main/postgresql.conf", "port = 5432\nunix_socket_directories = '/tmp'\n")
    return tmp_path


def test_the_version_of_an_unused_cluster_is_reported_until_the_remedy_is_followed(usr: Path) -> None:
    [found] = find_older_pg_dump(180000, 5432, usr)
    assert "runs version 15" in found.text
    [command] = re.findall("sed .*", found.remedy)
    subprocess.run(command.replace("/etc/postgresql-common", str(usr)), shell=True, check=True)
    assert not list(find_older_pg_dump(180000, 5432, usr))
    assert "18.1" in subprocess.check_output([usr / "bin/pg_dump", "--version"], text=True)


@pytest.mark.parametrize(("major", "port"), [(150000, 5432), (170000, 5432), (180000, 5433)])
def test_a_server_that_the_wrapper_suits_or_does_not_serve_has_no_finding(usr: Path, major: int, port: int) -> None:
    assert not list(find_older_pg_dump(major, port, usr))
