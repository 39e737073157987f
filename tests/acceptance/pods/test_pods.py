"""The image and the chart under a real kubelet, with the commands of docs/kubernetes.md.

The tests share one cluster and run in order. PATRONI_TEST_IMAGES names the result of an earlier `build-image`.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.support.book import TOP
from tests.support.etcd import wait_until
from tests.support.programs import needed

pytestmark = pytest.mark.timeout(1800)

HERE = Path(__file__).parent
UID = 1000650000  # OpenShift assigns uids like this one, for which the image has no name.
PROGRAMS = "buildah containerd ctr runc etcd helm kubectl kubelet kube-apiserver kube-controller-manager kube-scheduler"
IMAGE = "--set image.repository=localhost/patroni-clone,image.tag=test"


def manual(name: str) -> str:
    """Return a block of commands from the manual."""
    found = re.search(rf"<!-- run: {name} -->\s*```sh\n(.*?)```", (TOP / "docs/kubernetes.md").read_text(), re.DOTALL)
    assert found, name
    return found[1]


class Node:
    def __init__(self, directory: Path, init: int) -> None:
        self.directory, self._init = directory, init

    def attempt(self, script: str, text: str = "") -> subprocess.CompletedProcess[str]:
        command = [
            "nsenter",
            f"--target={self._init}",
            "--net",
            "--mount",
            "--pid",
            f"--wd={TOP}",
            "bash",
            "-ec",
            script,
        ]
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.directory),
            "KUBECONFIG": str(self.directory / "kubeconfig"),
        }
        return subprocess.run(command, input=text, env=environment, capture_output=True, text=True, timeout=700)

    def run(self, script: str, text: str = "") -> str:
        done = self.attempt(script, text)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}{self.attempt(_DIAGNOSIS).stdout}"
        return done.stdout.strip()

    def get(self, arguments: str) -> list[Any]:
        return list(json.loads(self.run(f"kubectl get {arguments} -o json"))["items"])

    def add_volumes(self, *names: str) -> None:
        """Create empty volumes that belong to root, as a provisioner does."""
        for name in names:
            (self.directory / name).mkdir()
            term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
            spec = {
                "capacity": {"storage": "10Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": str(self.directory / name)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            }
            volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
            self.run("kubectl create -f -", json.dumps(volume))

    def behind(self, service: str) -> list[str]:
        """Return the pods to which a Service would send clients."""
        slices = self.get(f"endpointslices -l kubernetes.io/service-name={service}")
        endpoints = [endpoint for each in slices for endpoint in each["endpoints"] or ()]
        return sorted(each["targetRef"]["name"] for each in endpoints if each["conditions"].get("ready"))

    def primary(self, scope: str = "batman", standbys: int = 2) -> str:
        """Wait until the Services lead to one primary and to streaming standbys, and return the primary."""
        query = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND NOT pg_is_in_recovery()"
        found: list[str] = []

        def healthy() -> bool:
            found[:] = self.behind(scope)
            if len(found) != 1 or len(self.behind(f"{scope}-replicas")) != standbys:
                return False
            return self.attempt(f"kubectl exec -i {found[0]} -- psql -At -U postgres", query).stdout == f"{standbys}\n"

        try:
            wait_until(healthy, 400, "a healthy cluster")
        except BaseException:
            print(self.attempt(_DIAGNOSIS).stdout)
            raise
        return found[0]

    def sql(self, pod: str, statement: str) -> str:
        return self.run(f"kubectl exec -i {pod} -- psql -At -v ON_ERROR_STOP=1 -U postgres", statement)


_DIAGNOSIS = "kubectl get pods,events; kubectl logs -l application=patroni --prefix --tail=40"


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    check = subprocess.run([TOP / "scripts/machines", "check"], capture_output=True, text=True)
    if check.returncode:  # A node needs root and the same namespaces.
        pytest.skip(check.stderr.strip())
    for program in PROGRAMS.split():
        needed(program)
    with tempfile.TemporaryDirectory(prefix="node-", dir="/var/tmp") as name:
        directory = Path(name)
        images = os.environ.get("PATRONI_TEST_IMAGES")
        if not images:
            subprocess.run([HERE / "build-image", TOP, directory / "build"], check=True)
            images = shutil.move(directory / "build/images.tar", directory)
        with subprocess.Popen([HERE / "node", directory, images]) as process:
            try:
                wait_until(lambda: (directory / "ready").exists() or process.poll() is not None, 600, "the node")
                assert process.poll() is None
                yield Node(directory, psutil.Process(process.pid).children()[0].pid)
            finally:
                if process.poll() is None:
                    psutil.Process(process.pid).children()[0].kill()  # unshare exits when the namespace is empty.


def test_the_chart_creates_a_cluster(node: Node) -> None:
    node.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    node.add_volumes("first", "second", "third")
    node.run(manual("secret"))
    ids = ",".join(f"podSecurityContext.{name}={UID}" for name in ("runAsUser", "runAsGroup", "fsGroup"))
    node.run(re.sub(r"--set image\S+", f"{IMAGE} --set {ids}", manual("install")))
    node.sql(node.primary(), "CREATE TABLE t AS SELECT 1 AS n")


def test_the_daemon_is_process_1_with_an_unknown_uid_and_a_read_only_root(node: Node) -> None:
    def inside(command: str) -> str:
        return node.run(f"kubectl exec batman-0 -- {command}")

    assert "/opt/patroni/bin/patroni" in inside("cat /proc/1/cmdline").split("\0")
    status = dict(line.split(":\t", 1) for line in inside("cat /proc/1/status").splitlines() if ":\t" in line)
    assert status["Uid"].split() == [str(UID)] * 4
    assert (int(status["CapBnd"], 16), status["NoNewPrivs"], status["Seccomp"]) == (0, "1", "2")
    assert str(UID) not in inside("cat /etc/passwd")
    (root,) = (line.split() for line in inside("cat /proc/1/mounts").splitlines() if line.split()[1] == "/")
    assert "ro" in root[3].split(",")
    assert inside("sh -c 'command -v cc || command -v gcc || true'") == ""


def test_the_commands_of_the_manual(node: Node) -> None:
    before = node.primary()
    # The exit code 1 stands for warnings, and all members are on one node.
    output = node.run(manual("use").replace("patronictl doctor", "patronictl doctor || [ $? = 1 ]"))
    assert "streaming" in output
    assert "run on the same node" in output
    assert node.primary() != before
    assert "Promoted" in output + node.run("kubectl get events")


def test_a_deleted_primary_hands_over(node: Node) -> None:
    before = node.primary()
    node.sql(before, "INSERT INTO t VALUES (2)")
    log = node.run(f"kubectl logs --follow {before} & kubectl delete pod {before}; wait")
    after = node.primary()
    assert after != before, log
    assert node.sql(after, "SELECT sum(n) FROM t") == "3"


def test_all_pods_are_replaced_at_once(node: Node) -> None:
    node.run("kubectl delete pods -l cluster-name=batman")
    assert node.sql(node.primary(), "SELECT sum(n) FROM t") == "3"
    restarts = [pod["status"]["containerStatuses"][0]["restartCount"] for pod in node.get("pods")]
    assert restarts == [0, 0, 0]


def test_the_removal_leaves_nothing(node: Node) -> None:
    node.run(manual("remove"))
    assert [each["metadata"]["name"] for each in node.get("configmaps,pods")] == ["kube-root-ca.crt"]
    assert node.get("persistentvolumeclaims") == []


def test_endpoints_and_the_default_uid(node: Node) -> None:
    node.add_volumes("fourth", "fifth")
    values = "useEndpoints=true,members=2,passwordSecret=batman-passwords"
    node.run(f"helm install robin extras/kubernetes/chart {IMAGE} --set {values}")
    before = node.primary("robin", standbys=1)
    node.run(f"kubectl exec {before} -- patronictl switchover --force")
    assert node.primary("robin", standbys=1) != before
