"""The setup of new groups with unusual names, and what happens if it fails or has not been done."""

from __future__ import annotations

import json
from typing import Any

from tests.support.citus import running_formation
from tests.support.etcd import etcdctl

PASSWORD = 'it\'s a \\ "hidden" %s word'


def test_names_and_passwords_stay_text() -> None:
    def configure(config: dict[str, Any]) -> None:
        del config["bootstrap"]["post_bootstrap"]
        config["citus"]["database"] = 'My "app"; %s'
        config["postgresql"]["authentication"]["superuser"]["password"] = PASSWORD
        config["postgresql"]["parameters"]["log_statement"] = "all"

    with running_formation({0: 1, 1: 1}, configure) as formation:
        coordinator, worker = formation.members
        worker.start()
        formation[1].until_logged(worker, "initialized a new cluster")  # no group waits for another
        coordinator.start()
        formation[0].until_logged(coordinator, "Changed pg_dist_node: add", "primary of group 1")
        assert coordinator.get("/remarks") == []

        formation[1].stop_daemon(worker)
        worker.config["citus"]["database"] = "other"
        worker.write_config()
        worker.start()
        formation[1].until_logged(worker, "The Citus extension does not exist in database other")
        assert not any("hidden" in member.log_text() for member in formation.members)


def test_a_failed_setup_fails_the_bootstrap() -> None:
    with running_formation({0: 1}, lambda config: config["citus"].update(database="template0")) as formation:
        (member,) = formation.members
        member.start()
        assert member.wait(120) == 1
        assert "Could not set up Citus in database template0" in member.log_text()
        assert formation[0].stored("initialize").created == 0


def test_a_refusal_of_citus_is_logged_once() -> None:
    """The DCS names the coordinator's own server as a worker, which Citus takes for a copy of the coordinator."""
    with running_formation({0: 1}) as formation:
        formation.bootstrap()
        (member,) = formation.members
        key = {"conn_url": f"postgres://localhost:{member.pg_port}/postgres", "state": "running", "role": "primary"}
        etcdctl(formation.etcd, "put", "/service/batman/1/members/copy", json.dumps(key))
        etcdctl(formation.etcd, "put", "/service/batman/1/leader", "copy")
        refusal = "cannot add itself as a worker"
        formation.wait(lambda: member.log_text().count(f"ERROR:  Node {refusal}") >= 3, 120, "three attempts")
        formation[0].until_logged(member, "WARNING: Could not add localhost", refusal)
        assert member.log_text().count("WARNING: Could not add") == 1
