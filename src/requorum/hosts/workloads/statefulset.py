"""Take a StatefulSet's pods over and hand them back.

Invariants:

1. A takeover never changes the replica count, so the retention policy deletes no claim.
2. Before a member's pod is deleted, the template gets a node selector that no node matches, and the update strategy
   OnDelete. Whatever the replica count, a new pod is then only a placeholder, and no other pod is restarted.
3. A placeholder loses its owner and its labels, so that it keeps the member's name even if the template is restored.
4. The template keeps that gate only while no member's own pod exists. A serving member must be able to come back.
5. A pod on a node that does not respond is never deleted by force, because its etcd may still be running.
"""

import contextlib
import json
import re
import threading
import time
import weakref
from collections.abc import Iterator
from dataclasses import replace

from requorum.errors import RequorumError, UsageError
from requorum.hosts.workload_target import Target
from requorum.hosts.workloads import pod_specs
from requorum.hosts.workloads.base import Obstacle
from requorum.hosts.workloads.kubectl import Kubectl, KubectlFailed, Object
from requorum.hosts.workloads.pod_specs import GATE, MEMBER, ROLE
from requorum.polling import attempts

PAUSED = "requorum.io/controllers-paused"
"""The annotation with which the operator says that a controller whose state requorum cannot read is paused."""
_DRUID = ("druid.gardener.cloud/suspend-etcd-spec-reconcile", "druid.gardener.cloud/disable-etcd-component-protection")
_FLUX = {
    "helm.toolkit.fluxcd.io": "helmreleases.helm.toolkit.fluxcd.io",
    "kustomize.toolkit.fluxcd.io": "kustomizations.kustomize.toolkit.fluxcd.io",
}
_APPLICATIONS = "applications.argoproj.io"
_ARGO_LABEL = "argocd.argoproj.io/instance"
READING = (
    *(("get", "statefulsets.apps"), ("list", "persistentvolumeclaims"), ("get", "services")),
    *((verb, "pods") for verb in ("get", "list", "watch", "create", "delete")),
    *(("get", "pods/exec"), ("create", "pods/exec")),
)
CHANGING = (("patch", "statefulsets.apps"), ("patch", "pods"))
ROLE_HINT = "ask for the Role in requorum's reference on StatefulSets and containers"
STOP_SECONDS = 90.0
_GRACE_SECONDS = 10
_CONTROLLER_SECONDS = 60.0
_RECHECK_SECONDS = 20.0
_STRATEGY = "requorum.io/update-strategy"
"""The annotation that keeps the update strategy while the template has the gate."""
_SHARED: "weakref.WeakValueDictionary[tuple[Kubectl, str], StatefulSet]" = weakref.WeakValueDictionary()


def of(target: Target) -> "StatefulSet":
    """Return the StatefulSet of a pod. The members share one object."""
    namespace, _, name = target.statefulset.rpartition("/")
    kubectl = Kubectl(namespace, target.context, target.kubeconfig)
    return _SHARED.setdefault((kubectl, name), StatefulSet(kubectl, name))


class StatefulSet:
    """One StatefulSet. The methods are thread-safe, and raise RequorumError."""

    def __init__(self, kubectl: Kubectl, name: str) -> None:
        self.kubectl, self.name = kubectl, name
        self.label = f"StatefulSet {kubectl.namespace}/{name}"
        self._lock = threading.RLock()
        self._takeovers = 0
        self._denied: list[tuple[str, str]] | None = None
        self._unpaused: tuple[float, list[Obstacle]] = (-_RECHECK_SECONDS, [])

    def read(self, *others: str) -> tuple[Object, dict[str, Object]]:
        """Return the StatefulSet, and those of the objects ``others`` that exist, by kind."""
        found = {item["kind"]: item for item in self.kubectl.get(f"statefulset/{self.name}", *others)}
        if "StatefulSet" not in found:
            hint = f"list the StatefulSets with `{Kubectl('', *self._cluster).command('get', 'statefulsets', '-A')}`"
            raise UsageError(f"{self.label} does not exist", hint=hint)
        if pod_specs.etcd_container(found["StatefulSet"]) is None:
            images = ", ".join(it["image"] for it in found["StatefulSet"]["spec"]["template"]["spec"]["containers"])
            hint = "run `requorum init` to find the StatefulSets that run etcd"
            raise UsageError(f"{self.label} does not run etcd; its images are {images}", hint=hint)
        return found["StatefulSet"], found

    @property
    def _cluster(self) -> tuple[str, str]:
        return self.kubectl.context, self.kubectl.kubeconfig

    def members(self) -> tuple[list[str], list[str]]:
        """Return the members' pod names, and the other pods that still have a claim."""
        self.require_readable()
        statefulset, _ = self.read()
        spec, pod = statefulset["spec"], rf"{re.escape(self.name)}-\d+"
        first = spec.get("ordinals", {}).get("start", 0)
        wanted = {f"{self.name}-{first + index}" for index in range(spec.get("replicas", 1))}
        prefixes = "|".join(re.escape(claim["metadata"]["name"]) for claim in spec.get("volumeClaimTemplates", ()))
        claims = (claim["metadata"]["name"] for claim in self.kubectl.get("persistentvolumeclaims"))
        claimed = {match[1] for claim in claims if (match := re.fullmatch(rf"(?:{prefixes})-({pod})", claim))}
        # A StatefulSet that was scaled down still lists all its members in initial-cluster.
        listed = set(re.findall(rf"(?<![\w-])({pod})=http", json.dumps(spec["template"])))
        members = wanted | (claimed & listed if listed or wanted else claimed)
        if not members:
            raise UsageError(f"{self.label} has no replicas and no claims", hint="check the name and the namespace")
        return sorted(members, key=lambda name: (len(name), name)), sorted(claimed - members)

    def _lacking(self, needed: tuple[tuple[str, str], ...]) -> str:
        with self._lock:
            if self._denied is None:
                self._denied = self.kubectl.denied((*READING, *CHANGING))
        lacking = ", ".join(" ".join(pair) for pair in self._denied if pair in needed)
        return lacking and f"you lack these permissions in the namespace {self.kubectl.namespace}: {lacking}"

    def require_readable(self) -> None:
        """Raise RequorumError unless the operator may start a helper."""
        if lacking := self._lacking(READING):
            raise RequorumError(lacking, code="permission-missing", changed="nothing was changed", hint=ROLE_HINT)

    def obstacles(self) -> list[Obstacle]:
        """Return the missing permissions, and the controllers that are not paused."""
        with self._lock:
            if time.monotonic() > self._unpaused[0] + _RECHECK_SECONDS:
                found, _ = self.read()
                self._unpaused = (
                    time.monotonic(),
                    [*_exclusive_claims(found), *_unpaused_controllers(self.kubectl, found)],
                )
        lacking = self._lacking(CHANGING)
        return [*([Obstacle(lacking, ROLE_HINT)] if lacking else []), *self._unpaused[1]]

    def take_over(self, name: str, image: str) -> None:
        """Replace a member's pod with a placeholder."""
        failure = "its node may be down"
        pod = next(iter(self.kubectl.get(f"pod/{name}")), None)
        is_ours = pod and pod["metadata"].get("labels", {}).get(ROLE) == "placeholder"
        if pod and is_ours and "deletionTimestamp" not in pod["metadata"]:
            return
        with self._gated():
            for _ in attempts(STOP_SECONDS, 0.2):
                pod = next(iter(self.kubectl.get(f"pod/{name}")), None)
                try:
                    if self._advance(name, pod, image):
                        return
                except KubectlFailed as err:  # the controller may have acted first
                    failure = err.message
            hint = f"look at it with `{self.kubectl.command('describe', 'pod', name)}`"
            raise RequorumError(f"the pod {name} was not replaced within {STOP_SECONDS:.0f} s: {failure}", hint=hint)

    def _advance(self, name: str, pod: Object | None, image: str) -> bool:
        """Take the next step toward a placeholder of our own, and return whether that was the last."""
        if pod is None:
            self.kubectl.create(pod_specs.placeholder(name, image))
            return True
        if "deletionTimestamp" in pod["metadata"]:
            self.kubectl.wait(f"pod/{name}", "delete")
            return False
        if not pod_specs.is_placeholder(pod):
            grace = min(pod["spec"].get("terminationGracePeriodSeconds") or 1, _GRACE_SECONDS)
            self.kubectl.run("delete", f"pod/{name}", "--wait=false", f"--grace-period={grace}", "--ignore-not-found")
            return False
        labels = dict.fromkeys(pod["metadata"].get("labels", ())) | {ROLE: "placeholder", MEMBER: name}
        version = pod["metadata"]["resourceVersion"]
        metadata = {"labels": labels, "ownerReferences": None, "resourceVersion": version}
        self.kubectl.patch(f"pod/{name}", {"metadata": metadata})
        return True

    @contextlib.contextmanager
    def _gated(self) -> Iterator[None]:
        with self._lock:
            if not self._takeovers:
                self._set_gate(closed=True)
            self._takeovers += 1
        try:
            yield
        finally:
            with self._lock:
                self._takeovers -= 1
                if not self._takeovers and not all(map(pod_specs.is_placeholder, self._pods())):
                    self._set_gate(closed=False)

    def _pods(self) -> list[Object]:
        pattern = re.compile(rf"{re.escape(self.name)}-\d+")
        return [pod for pod in self.kubectl.get("pods") if pattern.fullmatch(pod["metadata"]["name"])]

    def _set_gate(self, *, closed: bool) -> Object:
        """Add or remove the gate in one change. Return the StatefulSet once its controller has seen that."""
        statefulset, _ = self.read()
        spec, saved = statefulset["spec"], statefulset["metadata"].get("annotations", {}).get(_STRATEGY)
        is_gated = GATE in spec["template"]["spec"].get("nodeSelector", {})
        if closed and not (is_gated and spec["updateStrategy"]["type"] == "OnDelete"):
            self._change(saved or json.dumps(spec["updateStrategy"]), {"type": "OnDelete", "rollingUpdate": None})
        elif not closed and (is_gated or saved):
            self._change(None, json.loads(saved) if saved else spec["updateStrategy"])
        else:
            return statefulset if self._is_observed(statefulset) else self._wait_observed()
        gated_revision = statefulset.get("status", {}).get("updateRevision", "") if is_gated and not closed else ""
        statefulset = self._wait_observed()
        if gated_revision not in ("", statefulset["status"].get("updateRevision")):
            with contextlib.suppress(KubectlFailed):  # `kubectl rollout undo` would go back to it
                self.kubectl.run("delete", f"controllerrevision/{gated_revision}", "--wait=false")
        return statefulset

    def _change(self, saved: str | None, strategy: Object) -> None:
        template = {"spec": {"nodeSelector": {GATE: "true" if saved else None}}}
        spec = {"updateStrategy": strategy, "template": template}
        self.kubectl.patch(f"statefulset/{self.name}", {"metadata": {"annotations": {_STRATEGY: saved}}, "spec": spec})

    @staticmethod
    def _is_observed(statefulset: Object) -> bool:
        return bool(statefulset.get("status", {}).get("observedGeneration", 0) >= statefulset["metadata"]["generation"])

    def _wait_observed(self) -> Object:
        generation = 0
        for _ in attempts(_CONTROLLER_SECONDS, 0.1):
            statefulset, _ = self.read()
            generation = generation or statefulset["metadata"]["generation"]
            if statefulset.get("status", {}).get("observedGeneration", 0) >= generation:
                return statefulset
        raise RequorumError(
            f"the controller did not act on {self.label} within {_CONTROLLER_SECONDS:.0f} s",
            hint="check that kube-controller-manager is running",
        )

    def hand_back(self, name: str, *, start: bool, replicas: int) -> None:
        """Remove a member's placeholder, and with ``start``, give it its own pod."""
        with self._lock:
            statefulset = self._set_gate(closed=False)
            index, current = pod_specs.index_of(statefulset, name), statefulset["spec"].get("replicas", 1)
            if start and current <= index:
                self._scale(index + 1)
            elif not start and replicas <= index < current and self._may_scale_down(statefulset, replicas):
                self._scale(replicas)
            for remaining in attempts(_CONTROLLER_SECONDS, 0.2):
                pod = next(iter(self.kubectl.get(f"pod/{name}")), None)
                if pod and not pod_specs.is_placeholder(pod):
                    return
                if pod:
                    self.kubectl.run("delete", f"pod/{name}", "--ignore-not-found", "--wait=false")
                if not start:
                    return
                try:  # the controller backs off for minutes after it has found the name taken
                    self.kubectl.create(pod_specs.member_pod(statefulset, name))
                except KubectlFailed:
                    if not remaining:
                        raise
                else:
                    return

    def _may_scale_down(self, statefulset: Object, replicas: int) -> bool:
        """Return whether a lower replica count would stop no pod and delete no claim."""
        surplus = [pod for pod in self._pods() if pod_specs.index_of(statefulset, pod["metadata"]["name"]) >= replicas]
        return not deletes_claims(statefulset) and all(map(pod_specs.is_placeholder, surplus))

    def _scale(self, replicas: int) -> None:
        self.kubectl.patch(f"statefulset/{self.name}", {"spec": {"replicas": replicas}})


def deletes_claims(statefulset: Object) -> bool:
    """Return whether scaling down deletes claims."""
    return bool(statefulset["spec"].get("persistentVolumeClaimRetentionPolicy", {}).get("whenScaled") == "Delete")


def _exclusive_claims(statefulset: Object) -> Iterator[Obstacle]:
    claims = statefulset["spec"].get("volumeClaimTemplates", ())
    if any("ReadWriteOncePod" in claim["spec"].get("accessModes", ()) for claim in claims):
        text = "its claims are ReadWriteOncePod, so a member's pod could not start beside its helper"
        yield Obstacle(text, "build a snapshot with `requorum rebuild POD:/DATA-DIR -o FILE`, and restore it yourself")


def _unpaused_controllers(kubectl: Kubectl, statefulset: Object) -> list[Obstacle]:
    """Return the controllers that are not known to be paused, each with the command that pauses it."""
    return [*_flux(kubectl, statefulset), *_argo(kubectl, statefulset), *_owners(kubectl, statefulset)]


def _unknown(kubectl: Kubectl, statefulset: Object, who: str, how: str) -> Iterator[Obstacle]:
    metadata = statefulset["metadata"]
    if metadata.get("annotations", {}).get(PAUSED) != "true":
        annotate = kubectl.command("annotate", "--overwrite", f"statefulset/{metadata['name']}", f"{PAUSED}=true")
        yield Obstacle(
            f"{who} manages the StatefulSet, and requorum cannot tell whether it is paused",
            f"{how}, and confirm that with `{annotate}`",
        )


def _active(who: str, command: str) -> Obstacle:
    return Obstacle(f"{who} manages the StatefulSet, and could start the members", f"pause it with `{command}`")


def _patch(kubectl: Kubectl, name: str, spec: Object) -> str:
    return kubectl.command("patch", name, "--type=merge", "-p", json.dumps({"spec": spec}, separators=(",", ":")))


def _read(kubectl: Kubectl, *args: str) -> list[Object] | None:
    try:
        return kubectl.get(*args)
    except KubectlFailed:
        return None


def _serves(kubectl: Kubectl, group: str) -> bool:
    """Return whether the cluster has an API group. Every user may ask that."""
    return any(line.startswith(f"{group}/") for line in kubectl.run("api-versions").splitlines())


def _flux(kubectl: Kubectl, statefulset: Object) -> Iterator[Obstacle]:
    labels = statefulset["metadata"].get("labels", {})
    for group, resource in _FLUX.items():
        if name := labels.get(f"{group}/name"):
            there = replace(kubectl, namespace=labels.get(f"{group}/namespace", kubectl.namespace))
            who, command = f"Flux ({there.namespace}/{name})", _patch(there, f"{resource}/{name}", {"suspend": True})
            if not (found := _read(there, f"{resource}/{name}")):
                yield from _unknown(kubectl, statefulset, who, f"pause it with `{command}`")
            elif not found[0].get("spec", {}).get("suspend"):
                yield _active(who, command)


def _argo(kubectl: Kubectl, statefulset: Object) -> Iterator[Obstacle]:
    metadata = statefulset["metadata"]
    labels, tracking = metadata.get("labels", {}), metadata.get("annotations", {}).get("argocd.argoproj.io/tracking-id")
    certain = (tracking.partition(":")[0] if tracking else labels.get(_ARGO_LABEL, "")).rpartition("_")[2]
    if not (name := certain or labels.get("app.kubernetes.io/instance", "")):  # Helm sets that label too
        return
    found = _read(replace(kubectl, namespace=""), _APPLICATIONS, "-A", f"--field-selector=metadata.name={name}")
    if not found and (certain or (found is None and _serves(kubectl, "argoproj.io"))):
        yield from _unknown(kubectl, statefulset, f"Argo CD ({name})", "turn off the application's automated sync")
    for application in found or ():
        automated = application.get("spec", {}).get("syncPolicy", {}).get("automated")
        there = replace(kubectl, namespace=application["metadata"]["namespace"])
        if automated is not None and automated.get("enabled") is not False:
            command = _patch(there, f"{_APPLICATIONS}/{name}", {"syncPolicy": {"automated": None}})
            yield _active(f"Argo CD ({there.namespace}/{name})", command)
        for owner in application["metadata"].get("ownerReferences", ()):
            how = "keep it from turning the application's automated sync back on"
            yield from _unknown(kubectl, statefulset, f"{owner['kind']} {owner['name']}", how)


def _owners(kubectl: Kubectl, statefulset: Object) -> Iterator[Obstacle]:
    for owner in statefulset["metadata"].get("ownerReferences", ()):
        group, who = owner["apiVersion"].rpartition("/")[0], f"{owner['kind']} {owner['name']}"
        name = f"{owner['kind'].lower()}.{group}/{owner['name']}"
        if group == "druid.gardener.cloud":
            command = kubectl.command("annotate", "--overwrite", name, *(f"{key}=true" for key in _DRUID))
            if not (found := _read(kubectl, name)):
                yield from _unknown(kubectl, statefulset, who, f"pause it with `{command}`")
            elif not found[0]["metadata"].get("annotations", {}).keys() >= {*_DRUID}:
                yield _active(who, command)
        elif group == "hypershift.openshift.io":
            if not ((found := _read(kubectl, name)) and found[0].get("spec", {}).get("pausedUntil")):
                cluster = f"hostedcluster/{owner['name']}"
                there = replace(kubectl, namespace=kubectl.namespace.removesuffix(f"-{owner['name']}"))
                how = f"pause it with `{_patch(there, cluster, {'pausedUntil': 'true'})}`"
                yield from _unknown(kubectl, statefulset, who, how)
        elif group:  # an owner from the core group, such as a Service, has no controller that edits a StatefulSet
            scale = replace(kubectl, namespace="NAMESPACE").command("scale", "deployment/NAME", "--replicas=0")
            yield from _unknown(kubectl, statefulset, who, f"stop its operator, for example with `{scale}`")
