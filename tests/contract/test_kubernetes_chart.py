"""The Helm chart and the plain manifests, on a real API server that enforces the pod security level `restricted`."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from patroni_clone import RELEASE
from patroni_clone.config.checks.unused import unused_keys
from patroni_clone.config.keys.stores import KNOWN
from patroni_clone.ctl import ctl
from patroni_clone.dcs.kubernetes import rights
from patroni_clone.dcs.kubernetes.layout import Layout
from patroni_clone.dcs.kubernetes.members import KIND
from patroni_clone.dcs.kubernetes.settings import KubernetesSettings
from tests.support.book import TOP
from tests.support.etcd import wait_until
from tests.support.kube_apiserver import shared_server
from tests.support.programs import needed

CHART, MANIFESTS = TOP / "extras/kubernetes/chart", TOP / "extras/kubernetes/manifests.yaml"
EVERY_OPTION = {
    "image": {"repository": "example/postgres", "tag": 17, "pullSecrets": ["pull"]},
    "members": 5,
    "passwordSecret": "passwords",
    "useEndpoints": True,
    "storage": {"size": "1Ti", "className": "fast"},
    "antiAffinity": "required",
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "database", "operator": "Exists"}],
    "podAnnotations": {"note": "a: b"},
    "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "extraVolumes": [{"name": "tls", "secret": {"secretName": "tls"}}],
    "extraVolumeMounts": [{"name": "tls", "mountPath": "/tls"}],
    "config": {"restapi": {"certfile": "/tls/tls.crt"}, "kubernetes": {"position_interval": 60}},
    "networkPolicy": {"enabled": True, "postgresql": [{"podSelector": {"matchLabels": {"app": "shop"}}}]},
}
Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def run(tmp_path: Path) -> Run:
    def run(program: str, *arguments: object, text: str = "") -> subprocess.CompletedProcess[str]:
        command, environment = (
            [needed(program), *map(str, arguments)],
            {"HOME": str(tmp_path), "KUBECONFIG": os.devnull},
        )
        return subprocess.run(command, input=text, env=environment, capture_output=True, text=True, timeout=200)

    return run


@pytest.fixture
def namespace() -> str:
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    name = f"chart-{secrets.token_hex(5)}"
    shared_server().call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
    return name


def render(run: Run, values: dict[str, Any]) -> list[Any]:
    done = run("helm", "template", "batman", CHART, "--values", "-", text=json.dumps(values))
    assert done.returncode == 0, done.stderr
    return list(yaml.safe_load_all(done.stdout))


def check_installation(namespace: str) -> None:
    """Check that a pod is admitted, and that its configuration agrees with its labels, its rights and the Services."""
    server, url = shared_server(), f"/api/v1/namespaces/{namespace}"
    template = server.call("GET", f"/apis/apps/v1/namespaces/{namespace}/statefulsets/batman")["spec"]["template"]
    template["metadata"]["name"] = "batman-0"
    template["spec"]["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "data-batman-0"}})
    pod = server.call("POST", f"{url}/pods", template)

    config = yaml.safe_load(server.call("GET", f"{url}/configmaps/batman-patroni")["data"]["patroni.yml"])
    assert list(unused_keys(config)) == []
    settings = KubernetesSettings.parse(config["kubernetes"])
    layout = Layout.of(config["scope"], settings)
    assert layout.missing_labels(pod["metadata"]["labels"]) == []
    for kind in "configmaps", "services":
        assert server.call("GET", f"{url}/{kind}?labelSelector={layout.selector}")["items"] == [], "remove deletes it"

    primary, replicas = (server.call("GET", f"{url}/services/{name}")["spec"] for name in ("batman", "batman-replicas"))
    roles = settings.roles
    assert primary.get("selector") == (None if layout.use_endpoints else {**layout.labels, roles.name: roles.leader})
    assert replicas["selector"] == {**layout.labels, roles.name: roles.follower}
    assert [port["name"] for port in primary["ports"]] == [port["name"] for port in settings.ports]

    def allowed(kind: str, verb: str) -> bool:
        user = f"system:serviceaccount:{namespace}:{pod['spec']['serviceAccountName']}"
        spec = {"user": user, "resourceAttributes": {"namespace": namespace, "resource": kind, "verb": verb}}
        review = server.call("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec})
        return bool(review["status"]["allowed"])

    required = [(kind, verb) for kind, verbs in rights.required(layout).items() for verb in verbs]
    wait_until(lambda: all(allowed(*right) for right in required), what="the rights of the service account")
    assert not allowed("secrets", "get")


def test_the_manifests_are_the_chart_with_its_defaults(run: Run) -> None:
    remedy = "helm template batman extras/kubernetes/chart >extras/kubernetes/manifests.yaml"
    assert sorted(yaml.safe_load_all(MANIFESTS.read_text()), key=str) == sorted(render(run, {}), key=str), remedy
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == RELEASE


def test_the_api_server_accepts_the_manifests(run: Run, namespace: str) -> None:
    options = "--kubeconfig", shared_server().kubeconfig, "--namespace", namespace
    done = run("kubectl", "apply", *options, "--validate=strict", "--warnings-as-errors", "-f", MANIFESTS)
    assert done.returncode == 0, done.stderr
    check_installation(namespace)


def test_the_api_server_accepts_the_chart_with_every_option(run: Run, namespace: str) -> None:
    options = "--kubeconfig", shared_server().kubeconfig, "--namespace", namespace
    done = run("helm", "install", "batman", CHART, *options, "--values", "-", text=json.dumps(EVERY_OPTION))
    assert done.returncode == 0, done.stderr
    check_installation(namespace)


@pytest.mark.parametrize("endpoints", [False, True])
def test_use_endpoints_cannot_be_changed(run: Run, namespace: str, endpoints: bool) -> None:
    """After `helm uninstall`, no running member could keep a new one from creating a second cluster."""
    server, url = shared_server(), f"/api/v1/namespaces/{namespace}"
    stored = {"metadata": {"name": "batman-config", "annotations": {"initialize": "7"}}}
    if endpoints:
        server.call("POST", f"{url}/services", {"metadata": {"name": "batman-config"}, "spec": {"clusterIP": "None"}})
    server.call("POST", f"{url}/{'endpoints' if endpoints else 'configmaps'}", stored)
    install = "helm", "install", "batman", CHART, "--kubeconfig", server.kubeconfig, "--namespace", namespace
    right, wrong = (f"useEndpoints={json.dumps(value)}" for value in (endpoints, not endpoints))
    assert f"Set {right}" in run(*install, "--set", wrong).stderr
    server.call("POST", f"{url}/{'configmaps' if endpoints else 'endpoints'}", stored)  # A leftover does no harm.
    done = run(*install, "--set", right)
    assert done.returncode == 0, done.stderr


def test_a_long_number_is_a_tag(run: Run) -> None:
    objects = {each["kind"]: each for each in render(run, {"image": {"tag": 20261226}})}
    assert objects["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]["image"] == "patroni-clone:20261226"


def test_patronictl_outside_a_pod(run: Run, namespace: str, tmp_path: Path) -> None:
    """The manual's configuration finds the chart's pods, and `list` reports a wrong `use_endpoints`."""
    server, file = shared_server(), tmp_path / "patronictl.yaml"
    objects = {each["kind"]: each for each in render(run, {})}
    pod = objects["StatefulSet"]["spec"]["template"]
    pod["metadata"].update(name="batman-0", annotations={"status": '{"state":"running"}', KIND: "configmaps"})
    pod["spec"]["volumes"].append({"name": "data", "emptyDir": {}})
    server.call("POST", f"/api/v1/namespaces/{namespace}/serviceaccounts", objects["ServiceAccount"])
    server.call("POST", f"/api/v1/namespaces/{namespace}/pods", pod)

    manual = (TOP / "docs/kubernetes.md").read_text()
    config = yaml.safe_load(manual.partition("<!-- run: outside -->\n```yaml")[2].partition("```")[0])
    (tmp_path / "password").write_text("secret")
    config["ctl"]["authentication"]["password_file"] = str(tmp_path / "password")
    for wrong in False, True:
        config["kubernetes"].update(namespace=namespace, use_endpoints=wrong)
        file.write_text(json.dumps(config))
        result = CliRunner(env={"KUBECONFIG": str(server.kubeconfig)}).invoke(ctl, ["-c", str(file), "list"])
        assert "| batman-0 " in result.output
        assert ("the same kubernetes.use_endpoints" in result.output) == wrong


def test_the_pod_monitor_and_the_probes_follow_tls(run: Run) -> None:
    """The API server does not know a PodMonitor without the Prometheus operator."""
    values = {**EVERY_OPTION, "podMonitor": {"enabled": True, "labels": {"release": "prometheus"}}}
    objects = {each["kind"]: each for each in render(run, values)}
    monitor, template = objects["PodMonitor"], objects["StatefulSet"]["spec"]["template"]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    assert monitor["spec"]["selector"]["matchLabels"].items() <= template["metadata"]["labels"].items()
    assert monitor["spec"]["podMetricsEndpoints"] == [{"port": "restapi", "path": "/metrics", "scheme": "https"}]
    assert template["spec"]["containers"][0]["livenessProbe"]["httpGet"]["scheme"] == "HTTPS"


@pytest.mark.parametrize(
    ("name", "setting", "named"),
    [
        ("batman", "replicas=3", "replicas"),
        ("batman", "useEndpoints=no", "useEndpoints"),
        ("batman", "config.kubernetes.use_endpoints=true", "config.kubernetes.use_endpoints must agree"),
        ("batman", "config.kubernetes.labels.team=a", "config.kubernetes.labels must agree"),
        *[("batman", f"config.{dcs}.hosts=a", f"config.{dcs} would replace") for dcs in KNOWN if dcs != "kubernetes"],
        ("batman", "config.restapi.authentication.password=x", "config.restapi.authentication.password would be"),
        ("batman", "config.postgresql.authentication.rewind.sslpassword=x", "use passwordSecret"),
        ("batman", "config=null", "missing property 'config'"),
        ("batman", "storage.size=10GB", "Gi|Ti"),
        ("my.db", "members=3", "begin with a letter"),
    ],
)
def test_bad_values_are_refused(run: Run, name: str, setting: str, named: str) -> None:
    done = run("helm", "template", name, CHART, "--set", setting)
    assert done.returncode != 0
    assert named in done.stderr
