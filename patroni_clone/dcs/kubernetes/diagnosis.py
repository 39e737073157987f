"""The checks of `patronictl doctor` that concern Kubernetes."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterator

from ...domain.cluster import Cluster
from ...domain.dynamic import Dynamic
from ..budget import Budget
from ..operations import Diagnosis
from . import codec, members, rights
from .cache import Cache
from .client import Client, Request
from .layout import PARTS, PODS
from .lock import Record
from .pod import find_pod
from .resources import Resource
from .settings import KubernetesSettings

_SHORTEST_GRACE_SECONDS = 30
_FULL = 0.8
_SLOW_SECONDS = 1.0


class Examination:
    """One run of the checks. The cache must hold whole pods. A check that lacks a right is reported as a hint."""

    def __init__(self, client: Client, cache: Cache, settings: KubernetesSettings, name: str, cluster: Cluster) -> None:
        """`name` is the member's name in the configuration, or empty."""
        self._client, self._cache, self._settings, self._name, self._cluster = client, cache, settings, name, cluster
        self._layout, self._pods = cache.layout, sorted(cache.all(PODS), key=lambda pod: pod.name)
        self._dynamic = Dynamic(cluster.config.data if cluster.config else {})

    def run(self) -> Iterator[Diagnosis]:
        """Yield the results. Raises DcsError."""
        checks = (self._rights, self._own_pod, self._role_labels, self._each_pod, self._nodes, self._service)
        for check in (*checks, self._other_kind, self._sizes, self._renewals, self._failsafe):
            yield from check()

    def _budget(self) -> Budget:
        return Budget(self._dynamic.timing.retry_timeout)

    def _rights(self) -> Iterator[Diagnosis]:
        remedy = "Add them to the Role of the members' service account"
        lacking = rights.missing(self._client, self._layout, rights.required(self._layout), self._budget())
        if lacking is None:
            yield Diagnosis("hint", "the API server cannot list the rights of these credentials")
        elif lacking:
            yield Diagnosis(
                "error", f"these credentials lack rights that members need: {rights.describe(lacking)}", remedy
            )
        else:
            yield Diagnosis("ok", "these credentials have the rights that a member needs")
        if lacking := rights.missing(self._client, self._layout, {"events": ("create",)}, self._budget()):
            text = f"kubectl describe cannot explain a failover without these rights: {rights.describe(lacking)}"
            yield Diagnosis("hint", text, remedy)

    def _own_pod(self) -> Iterator[Diagnosis]:
        name, layout = self._name, self._layout
        if not self._pods:
            remedy = "Check scope, kubernetes.namespace, kubernetes.labels and kubernetes.scope_label"
            yield Diagnosis("error", f"no pod in namespace {layout.namespace} has the labels {layout.selector}", remedy)
        if not name:
            return
        pod = find_pod(self._client, layout.url(PODS), name, self._budget())
        if pod is None:
            yield Diagnosis("error", "there is no pod of this name", "Set name to the pod's metadata.name", name)
        elif missing := layout.missing_labels(pod.metadata.labels):
            yield Diagnosis("error", f"the pod lacks the labels {', '.join(missing)}", "Add them to its template", name)

    def _role_labels(self) -> Iterator[Diagnosis]:
        roles, leader = self._settings.roles, self._cluster.leader_name
        labelled = [pod.name for pod in self._pods if members.leader_labels(roles, pod.metadata.labels)]
        for name in labelled:
            if name != leader:
                remedy = f"Remove the label: kubectl label pod -n {self._layout.namespace} {name} {roles.name}-"
                text = "the pod has the leader's role label but not the leader lock, so a Service may route to it"
                yield Diagnosis("error", text, remedy, name)
        if leader and leader not in labelled:
            remedy = "Check its log for failed patches, and that all members use the same label values"
            yield Diagnosis("warning", "the leader's pod lacks the leader's role label", remedy, leader)
        elif labelled == [leader]:
            yield Diagnosis("ok", "only the leader's pod has the leader's role label")

    def _each_pod(self) -> Iterator[Diagnosis]:
        for pod in self._pods:
            if problem := members.pod_problem(pod):
                text = f"the pod is {problem}, so its member key may be outdated"
                if pod.name in (self._cluster.failsafe or {}) and self._dynamic.failsafe_mode:
                    text += ". If its daemon is down, failsafe mode cannot keep the primary running"
                remedy = f"See: kubectl describe pod -n {self._layout.namespace} {pod.name}"
                yield Diagnosis("warning", text, remedy, pod.name)
            grace = pod.spec.get("terminationGracePeriodSeconds", _SHORTEST_GRACE_SECONDS)
            if grace < _SHORTEST_GRACE_SECONDS:
                text = f"the pod is killed {grace} s after its deletion, which may be too soon for a switchover"
                yield Diagnosis("warning", text, "Set terminationGracePeriodSeconds to 300", pod.name)

    def _nodes(self) -> Iterator[Diagnosis]:
        on_node = defaultdict(list)
        for pod in self._pods:
            on_node[pod.spec.get("nodeName")].append(pod.name)
        for node, names in on_node.items():
            if node and len(names) > 1:
                text = f"{', '.join(names)} run on the same node, {node}"
                yield Diagnosis("warning", text, "Spread the pods with podAntiAffinity or topologySpreadConstraints")

    def _service(self) -> Iterator[Diagnosis]:
        if not self._layout.use_endpoints:
            return
        name = self._layout.name("leader")
        reply = self._client.request(Request("GET", self._layout.url("services", name)), self._budget(), (403, 404))
        if reply.status == 403:
            yield Diagnosis("hint", f"the Service {name} is not checked, because these credentials may not get it")
            return
        if not reply.ok:
            text = f"the Endpoints {name} have no Service, so a restart of the controller manager deletes the lock"
            yield Diagnosis("warning", text, f"Create a Service {name} without a selector")
            return
        spec = reply.decode(Resource).spec
        if spec.get("selector"):
            text = f"the Service {name} has a selector, so Kubernetes overwrites the leader's address"
            yield Diagnosis("error", text, "Remove the selector")
        offered = {port.get("name", "") for port in self._settings.ports}
        if unserved := sorted({port.get("name", "") for port in spec.get("ports") or ()} - offered):
            text = f"kubernetes.ports lacks these port names of the Service {name}: {', '.join(map(repr, unserved))}"
            yield Diagnosis("error", text, "Use the same port names in both")

    def _other_kind(self) -> Iterator[Diagnosis]:
        other = self._layout.other_kind
        for pod in self._pods:
            if pod.annotations.get(members.KIND) == other.kind:
                remedy = "Give all members and patronictl the same kubernetes.use_endpoints"
                yield Diagnosis("error", f"its daemon stores the cluster in {other.kind}", remedy, pod.name)
        reply = self._client.request(Request("GET", other.object_url("leader")), self._budget(), (403, 404))
        if reply.ok and Record.read(reply.decode(Resource).annotations):
            remedy = f"Give all members the same kubernetes.use_endpoints, and then delete the unused {other.kind}"
            yield Diagnosis("warning", f"{other.kind}/{other.name('leader')} also contains a leader lock", remedy)

    def _sizes(self) -> Iterator[Diagnosis]:
        for found in filter(None, map(self._cache.object, PARTS)):
            size = codec.size(found.annotations)
            if size > _FULL * codec.LIMIT:
                text = f"the annotations of {found.name} use {size} of {codec.LIMIT} bytes"
                yield Diagnosis("warning", text, "Shorten the dynamic configuration, or set max_timelines_history")

    def _renewals(self) -> Iterator[Diagnosis]:
        """Time a dry run of a write to the leader object, which passes the same admission webhooks as a renewal."""
        if self._cache.object("leader") is None:
            return
        body = {"metadata": {"annotations": {codec.SERIAL: "doctor"}}}
        request, began = Request("PATCH", self._layout.object_url("leader"), body, {"dryRun": "All"}), time.monotonic()
        if self._client.request(request, self._budget(), (400, 403, 404)).ok:
            seconds = time.monotonic() - began
            text = f"a trial write to the leader object takes {seconds * 1000:.0f} ms"
            remedy = "Check the API server's load and admission webhooks, or raise retry_timeout and ttl"
            yield Diagnosis("warning", text, remedy) if seconds > _SLOW_SECONDS else Diagnosis("ok", text)

    def _failsafe(self) -> Iterator[Diagnosis]:
        if not self._dynamic.failsafe_mode:
            text = "failsafe mode is off, so an outage or upgrade of the API server can demote the primary"
            yield Diagnosis("hint", text, "patronictl edit-config CLUSTER --set failsafe_mode=true")
