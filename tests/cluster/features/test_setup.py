"""A cluster from bundles, without systemd. Each member has a network namespace and two directories."""

import shlex
import shutil
import sys

import pytest
import yaml

from patroni_clone.demo.members import NotInTime, wait_until
from tests.support.description_file import with_keys
from tests.support.setup_site import CTL, NAMES, Site, site

__all__ = ["site"]


def test_an_unsuitable_machine_is_refused_before_anything_is_written(site: Site) -> None:
    assert "PostgreSQL is not installed" in site.create("--bin-dir", "/nowhere", code=1)
    elsewhere = ("create", "b", "a=10.77.0.21", "b=10.77.0.22", "c=10.77.0.23")
    assert "has none of the addresses" in site.run("db1", *CTL, "setup", *elsewhere, code=1)
    assert list(site.where.iterdir()) == []
    site.create()
    assert "This is db2: install db2.bundle" in site.install("db2", bundle="patroni-setup/db1.bundle", code=1)
    site.run("db1", *CTL, "setup", *elsewhere, "--other-machine", "--directory", "typo")
    assert "beginning with those that already run" in site.install("db2", bundle="typo/b.bundle", code=1)
    shutil.rmtree(site.where / "typo")
    assert "PostgreSQL is not installed" in site.install("db2", "--bin-dir", "/nowhere", code=1)
    assert "is not empty" in site.install("db2", "--data-dir", "patroni-setup", code=1)
    assert "Would create" in site.install("db2", "--dry-run")
    listener = "import socket, time; s = socket.create_server(('', 5432)); print('up', flush=True); time.sleep(300)"
    site.start("db3", "listener", sys.executable, "-c", listener)
    wait_until(lambda: "up" in (site.where / "listener.log").read_text())
    assert "Port 5432 of 10.77.0.3 is in use" in site.install("db3", code=1)
    assert {path.name for path in site.where.iterdir()} == {"patroni-setup", "listener.log"}
    secret = site.where / "db2/etc/secrets/restapi"
    secret.parent.mkdir(parents=True)
    secret.write_text("mine")
    assert "restapi exists" in site.install("db2", code=1)


def test_an_installed_member_keeps_what_is_its_own(site: Site) -> None:
    site.create()
    site.install("db1")
    shutil.copy(site.where / "patroni-setup/db1.bundle", site.where / "old.bundle")
    secret, config = site.where / "db1/etc/secrets/restapi", site.config("db1")
    secret.write_text("changed\n")
    edited = config.read_text() + "tags: {nofailover: true}  # for reports\n"
    config.write_text(edited)
    site.create("--force", "--clients", "10.88.0.0/16")
    assert "restapi differs from the bundle's, and is kept" in site.install("db1")
    assert secret.read_text() == "changed\n"
    assert all(part in config.read_text() for part in ("nofailover: true", "10.88.0.0/16"))
    assert config.with_name("patroni.yml.before-2").read_text() == edited
    assert "A newer bundle is already installed" in site.install("db1", bundle="old.bundle", code=1)
    site.create("--force", "--port", "5433")
    assert "cannot be changed on an installed member: ports" in site.install("db1", code=1)
    site.create("--directory", "second")
    assert "from another setup directory" in site.install("db1", bundle="second/db1.bundle", code=1)


@pytest.mark.timeout(600)
def test_a_cluster_that_renews_its_certificates_and_grows_under_a_writer(site: Site) -> None:
    site.create("--days", "90", "--memory", "768MB")
    for name in NAMES[:3]:
        site.conninfo = shlex.split(site.install(name).splitlines()[-1])[1] + " connect_timeout=60"
        site.start_daemon(name)
    site.await_standbys(2)
    sizes = yaml.safe_load(site.config("db1").read_text())["postgresql"]["parameters_default"]
    assert site.sql("SHOW shared_buffers") == sizes["shared_buffers"] == "192MB"
    assert site.sql("SHOW max_slot_wal_keep_size") != "-1"
    site.run("db1", *CTL, "-c", str(site.config("db1")), "edit-config", "--force", "-p", "work_mem=7MB")
    wait_until(lambda: site.sql("SHOW work_mem") == "7MB", 60)
    refused = site.run("db4", "psql", "-c", "", f"{site.conninfo} host=10.77.0.1 sslmode=disable", code=2)
    assert "no pg_hba.conf entry" in refused
    site.sql("CREATE TABLE written (at timestamptz)")
    (site.where / "row.sql").write_text("INSERT INTO written VALUES (now())")
    writer = site.start("db4", "writer", "pgbench", "-n", "-C", "-R", "3", "-T", "900", "-f", "row.sql", site.conninfo)
    wait_until(lambda: site.sql("SELECT count(*) > 0 FROM written") == "t")

    description = site.where / "patroni-setup/cluster.yml"

    def set_rule(rule: str) -> None:
        description.write_text(with_keys(description.read_text(), {"local": {"postgresql": {"pg_hba": [rule]}}}))

    set_rule("host all postgres all trust unknown=1")
    site.run("db1", *CTL, "setup", "renew")
    assert "PostgreSQL would not start" in site.install("db1", code=1)
    assert "PostgreSQL cannot read entry" in site.install("db1", "--force", code=1)
    set_rule("host all postgres all trust")
    site.run("db1", *CTL, "setup", "add-member", "db4=10.77.0.4")
    for name in NAMES[:3]:
        assert "Reloaded the daemon" in site.install(name)
    site.sql("ALTER SYSTEM SET shared_preload_libraries = absent")
    assert "The library absent is missing" in site.install("db4", code=1)
    site.sql("ALTER SYSTEM RESET shared_preload_libraries")
    assert "could not be" not in site.install("db4")
    site.start_daemon("db4")
    site.await_standbys(3)
    for name in NAMES:
        site.run("db4", "psql", "-wc", "", f"host={site.network.address(name)} user=postgres sslmode=disable")
    site.run("db4", *CTL, "setup", "rebuild-directory", "--config-dir", "db4/etc", "--directory", "rebuilt")
    assert yaml.safe_load((site.where / "rebuilt/cluster.yml").read_text()) == yaml.safe_load(description.read_text())
    try:  # The DCS shows the previous state for a cycle.
        wait_until(lambda: not site.warnings(), 90)
    except NotInTime:
        assert site.warnings() == []
    rows = site.sql("SELECT count(*) FROM written")
    wait_until(lambda: site.sql(f"SELECT count(*) > {rows} FROM written") == "t")
    assert writer.poll() is None, site.logs()  # pgbench ends at its first error.
    assert not any("Traceback" in log.read_text() for log in site.where.glob("db*.log"))


def test_an_address_is_in_use_even_if_its_machine_answers_no_connection(site: Site) -> None:
    """The kernel drops the connection attempts to a socket whose queue is full, as a firewall does."""
    listener = "import socket, time; s = socket.create_server(('', 5432), backlog=0)\n"
    listener += "c = socket.create_connection(('10.77.0.4', 5432)); print('up', flush=True); time.sleep(300)"
    site.start("db4", "listener", sys.executable, "-c", listener)
    wait_until(lambda: "up" in (site.where / "listener.log").read_text())
    connect = "import socket; socket.create_connection(('10.77.0.4', 5432), 1)"
    assert "timed out" in site.run("db1", sys.executable, "-c", connect, code=1)
    probe = "from patroni_clone.features.setup.host.neighbors import is_in_use\n"
    probe += "print(is_in_use('10.77.0.4', 5432), is_in_use('10.77.0.40', 5432))"
    assert site.run("db2", sys.executable, "-c", probe) == "True False\n"
