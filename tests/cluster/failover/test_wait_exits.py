"""`patronictl status` names the exit of a wait on real servers. The simulation tests all waits."""

import re
import signal
import subprocess
import sys

import yaml

from testbed.clusters.setup_cluster import setup_cluster


def set_tags(member, **tags):
    config = yaml.safe_load(member.config_file.read_text())
    member.config_file.write_text(yaml.safe_dump({**config, "tags": tags}))
    member.send(signal.SIGHUP)


def status(member):
    command = [sys.executable, "-m", "patroni_clone.ctl", "-c", str(member.config_file), "status"]
    output = subprocess.run(command, capture_output=True, text=True, timeout=120, env=member.environment).stdout
    return " ".join(output.partition("\n\n")[0].split())


def test_a_standby_is_promoted_after_its_tag_is_removed_as_status_advises():
    with setup_cluster(dynamic={"failsafe_mode": True}) as cluster:
        first = cluster.bootstrap()
        cluster.ctl("switchover", "--force")
        cluster.leader(other_than=first)
        primary, standbys = cluster.settle(), cluster.replicas()
        for standby in standbys:
            set_tags(standby, nofailover=True)
        cluster.wait(lambda: all(cluster.published(each).get("tags") for each in standbys), 60, "the tags")
        with cluster.writing() as writer:
            primary.kill()
            advice = cluster.wait(
                lambda: re.search(r"has the tag nofailover\..* To promote (\w+), remove", status(standbys[0])),
                120,
                "the advice to remove the tag",
            )
            set_tags(cluster[advice[1]])
            successor = cluster.leader(60, other_than=primary)
            cluster.until_written(writer)
        assert successor.name == advice[1]
        assert writer.missing(successor.pg_port) == []
