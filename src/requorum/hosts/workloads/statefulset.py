"""Take a StatefulSet's pods over and hand them back.

Invariants:

1. A takeover never changes the replica count, so the retention policy deletes no claim.
2. Before a member's pod is deleted, the template gets a node selector that no node matches, and the update strategy
   OnDelete. Whatever the replica count, a new pod is then only a placeholder, and no other pod is restarted.
3. A placeholder loses its owner and its labels, so that it keeps the member's name even if the template is restored.
4. The template keeps that gate only while no member's own pod exists. A serving member must be able to come back.
5. A pod on a node that does not respond is never deleted by force, because its etcd may still be running.
6. A higher replica count starts no other pod. Each ordinal that it would add is held by a placeholder first.
7. A member comes back with the revision that it had. The StatefulSet records that before the pod is deleted.
"""

import contextlib
import functools
import json
import math
import re
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TypeVar, cast

from requorum.base.errors import RequorumError, UsageError
from requorum.base.runtime.polling import attempts
from requorum.hosts.workload_target import Target
from requorum.hosts.workloads import controllers, pod_specs
from requorum.hosts.workloads.base import Obstacle
from requorum.hosts.workloads.inheritance import Member
from requorum.hosts.workloads.kubectl import Kubectl, KubectlFailed, Object
from requorum.hosts.workloads.pod_specs import GATE, REVISION, ROLE

READING = (
    *(("get", "statefulsets.apps"), ("list", "persistentvolumeclaims"), ("get", "services")),
    *((verb, "pods") for verb in ("get", "list", "watch", "create", "delete")),
    *(("get", "pods/exec"), ("create", "pods/exec")),
)
CHANGING = (("patch", "statefulsets.apps"), ("patch", "pods"))
NEW_CLAIMS = ("create", "persistentvolumeclaims")
OLD_REVISIONS = ("get", "controllerrevisions.apps")
OPTIONAL = (OLD_REVISIONS, ("list", "services"))
"""What a reader uses if it may."""
ROLE_HINT = "ask for the Role in requorum's reference on StatefulSets and containers"
STOP_SECONDS = 90.0
_GRACE_SECONDS = 10
_CONTROLLER_SECONDS = 60.0
_RECHECK_SECONDS = 20.0
_CACHE_SECONDS = 3.0
_STRATEGY = "requorum.io/update-strategy"
"""The annotation that keeps the update strategy while the template has the gate."""
_REVISIONS = "requorum.io/revisions"
"""The annotation that keeps the revision of each fenced member that does not have the template's."""
_LEFT_OUT = "requorum.io/left-out"
"""The label of a placeholder for a member that is not part of the run."""
_SHARED: "weakref.WeakValueDictionary[tuple[Kubectl, str], StatefulSet]" = weakref.WeakValueDictionary()
T = TypeVar("T")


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
        self.pod_names: set[str] = set()
        self._read_lock = threading.Lock()
        self._reads: dict[tuple[str, ...], tuple[float, float, object]] = {}
        self._denied: list[tuple[str, str]] | None = None
        self._unpaused: tuple[float, list[Obstacle]] = (-_RECHECK_SECONDS, [])
        self._templates: dict[str, Object] = {}
        self._users: dict[str, pod_specs.User] = {}
        self._services: tuple[float, list[Object]] = (-_RECHECK_SECONDS, [])

    def read(self, *others: str) -> tuple[Object, dict[str, Object]]:
        """Return the StatefulSet, and those of the pods ``others`` that exist, by name."""
        pods = (f"pod/{name}" for name in others)
        found = {
            item["metadata"]["name"] if item["kind"] == "Pod" else item["kind"]: item
            for item in self.kubectl.get(f"statefulset/{self.name}", *pods, "--show-managed-fields")
        }
        if "StatefulSet" not in found:
            hint = f"list the StatefulSets with `{Kubectl('', *self._cluster).command('get', 'statefulsets', '-A')}`"
            raise UsageError(f"{self.label} does not exist", hint=hint)
        if pod_specs.etcd_container(found["StatefulSet"]) is None:
            images = ", ".join(it["image"] for it in found["StatefulSet"]["spec"]["template"]["spec"]["containers"])
            hint = "run `requorum init` to find the StatefulSets that run etcd"
            raise UsageError(f"{self.label} does not run etcd; its images are {images}", hint=hint)
        return found["StatefulSet"], found

    def read_with_pods(self, since: float) -> tuple[Object, dict[str, Object]]:
        """Return a recent :meth:`read` of every member's pod, which began at ``since`` or later."""
        names = sorted(self.pod_names)
        return self._recent(("pods", *names), since, lambda: self.read(*names))

    def claims(self, since: float) -> list[Object]:
        """Return a recent list of the namespace's claims, which was requested at ``since`` or later."""
        return self._recent(("claims",), since, lambda: self.kubectl.get("persistentvolumeclaims"))

    def _recent(self, key: tuple[str, ...], since: float, read: Callable[[], T]) -> T:
        """Share one read among the members, which usually ask at the same time."""
        with self._read_lock:
            began, ended, result = self._reads.get(key, (-math.inf, -math.inf, None))
            if began < since or time.monotonic() > ended + _CACHE_SECONDS:
                began, result = time.monotonic(), read()
                self._reads[key] = began, time.monotonic(), result
            return cast("T", result)

    def as_of(self, statefulset: Object, name: str, pod: Object | None) -> Object:
        """Return the StatefulSet with the template that a member runs. ``pod`` is its own, if it exists.

        An upgrade that has failed, or that a partition holds, leaves the members with an older revision.
        """
        if not (revision := _own_revision(statefulset, name, pod)):
            return statefulset
        template = self._template(revision) or (pod and pod_specs.template_of(pod, statefulset["spec"]["template"]))
        if not template:
            return statefulset
        status = statefulset["status"] | {"updateRevision": revision}
        return statefulset | {"spec": statefulset["spec"] | {"template": template}, "status": status}

    def _template(self, revision: str) -> Object | None:
        if revision not in self._templates and (found := self.kubectl.get_if_allowed(f"controllerrevision/{revision}")):
            self._templates[revision] = found[0]["data"]["spec"]["template"]
        return self._templates.get(revision)

    def other_images(self, statefulset: Object) -> list[str]:
        """Return the etcd images of the template, of the last revision that was rolled out, and of the running pods."""
        revision = statefulset.get("status", {}).get("currentRevision")
        current = self._template(revision) if revision else None
        running = [pod for pod in self._pods() if pod.get("status", {}).get("phase") == "Running"]
        templates = filter(None, (statefulset["spec"]["template"], current, *running))
        containers = (pod_specs.etcd_container({"spec": {"template": template}}) for template in templates)
        return [*dict.fromkeys(container["image"] for container in containers if container)]

    def member(self, statefulset: Object, name: str) -> Member:
        """Return a member's pod, from a StatefulSet that :meth:`as_of` has returned."""
        container, selector = pod_specs.etcd_container(statefulset), statefulset["spec"]["selector"]
        assert container
        keys = {*selector.get("matchLabels", ()), *(term["key"] for term in selector.get("matchExpressions", ()))}
        pod = pod_specs.member_pod(statefulset, name)
        selectors = (service["spec"].get("selector", {}) for service in self.services(statefulset))
        keys.update(*(it for it in selectors if it.items() <= pod["metadata"]["labels"].items()))
        return Member(pod, container, keys)

    def as_admitted(self, member: Member, pod: Object | None) -> Member:
        """Add the user and the other security settings that admission gives the member, as OpenShift does."""
        if "runAsUser" in member.security:
            return member
        if pod is None:
            trial = member.pod | {"metadata": member.pod["metadata"] | {"name": f"{self.name}-requorum-trial"}}
            try:
                (pod,) = self.kubectl.create(trial, dry_run=True)
            except KubectlFailed:  # the helper's own failure says more
                return member
        own: Object = next((it for it in pod["spec"]["containers"] if it["name"] == member.container["name"]), {})
        spec = member.pod["spec"] | {"securityContext": pod["spec"].get("securityContext", {})}
        container = member.container | {"securityContext": own.get("securityContext", {})}
        return replace(member, pod=member.pod | {"spec": spec}, container=container)

    def user_of(self, image: str, probe: Callable[[], pod_specs.User]) -> pod_specs.User:
        """Return the user of an image. Only the first member that asks has to ``probe`` for it."""
        with self._lock:
            if image not in self._users:
                self._users[image] = probe()
            return self._users[image]

    @functools.cached_property
    def root_certificate_hint(self) -> str:
        """How to log in with the Secret that seems to hold root's client certificate, as in Kamaji's chart, if any."""
        try:  # a table has no values, and the permission is optional
            table = self.kubectl.run("get", "secrets", "--field-selector=type=kubernetes.io/tls", "--no-headers")
        except KubectlFailed:
            return ""
        names = re.findall(r"(?m)^\S*(?:root-client|client-root)\S*", table)
        if len(names := [name for name in names if name.startswith(self.name)] or names) != 1:
            return ""
        template = '{{index .data "tls.crt"|base64decode}}{{index .data "tls.key"|base64decode}}'
        command = self.kubectl.command("get", f"secret/{names[0]}", f"-o=go-template={template}")
        return (
            f"the Secret {names[0]} seems to have root's certificate: save it with `{command} | install -m 600 "
            "/dev/stdin etcd-root.pem`, and add `--etcd-cert etcd-root.pem --etcd-key etcd-root.pem`"
        )

    def services(self, statefulset: Object) -> list[Object]:
        """Return the namespace's Services or, without that permission, only the one that gives the pods their names."""
        with self._lock:
            if time.monotonic() > self._services[0] + _RECHECK_SECONDS:
                own = statefulset["spec"].get("serviceName")
                listed = self.kubectl.get_if_allowed("services")
                self._services = time.monotonic(), listed or (self.kubectl.get(f"service/{own}") if own else [])
            return self._services[1]

    @property
    def _cluster(self) -> tuple[str, str]:
        return self.kubectl.context, self.kubectl.kubeconfig

    def members(self) -> tuple[list[str], list[str]]:
        """Return the members' pod names, and the other pods that still have a claim."""
        self.require_readable()
        statefulset, _ = self.read()
        spec, pod = statefulset["spec"], rf"{re.escape(self.name)}-\d{{1,3}}"
        wanted = {*_names(statefulset, range(spec.get("replicas", 1)))}
        prefixes = "|".join(re.escape(claim["metadata"]["name"]) for claim in spec.get("volumeClaimTemplates", ()))
        claims = (claim["metadata"]["name"] for claim in self.kubectl.get("persistentvolumeclaims"))
        claimed = {match[1] for claim in claims if (match := re.fullmatch(rf"(?:{prefixes})-({pod})", claim))}
        # A StatefulSet that was scaled down still lists all its members in initial-cluster.
        listed = set(re.findall(rf"(?<![\w-])({pod})=http", json.dumps(spec["template"])))
        members = wanted | (claimed & listed) if wanted else listed or claimed
        # A pod can run only if all lower ordinals may, so one whose claim was deleted is a member too.
        members |= {
            *_names(statefulset, range(max((pod_specs.index_of(statefulset, it) for it in members), default=0)))
        }
        if not members:
            raise UsageError(f"{self.label} has no replicas and no claims", hint="check the name and the namespace")
        return sorted(members, key=lambda name: (len(name), name)), sorted(claimed - members)

    def _lacking(self, needed: tuple[tuple[str, str], ...]) -> str:
        with self._lock:
            if self._denied is None:
                self._denied = self.kubectl.denied((*READING, *CHANGING, NEW_CLAIMS, OLD_REVISIONS))
        lacking = ", ".join(" ".join(pair) for pair in self._denied if pair in needed)
        return lacking and f"you lack these permissions in the namespace {self.kubectl.namespace}: {lacking}"

    def allowed(self, wanted: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
        """Return those of the permissions that the operator has, and so may grant."""
        denied = self.kubectl.denied(wanted)
        return [pair for pair in wanted if pair not in denied]

    def require_readable(self) -> None:
        """Raise RequorumError unless the operator may start a helper."""
        if lacking := self._lacking(READING):
            raise RequorumError(lacking, code="permission-missing", changed="nothing was changed", hint=ROLE_HINT)

    def obstacles(self, *also_needed: tuple[str, str]) -> list[Obstacle]:
        """Return the missing permissions, and the controllers that are not paused."""
        with self._lock:
            if time.monotonic() > self._unpaused[0] + _RECHECK_SECONDS:
                found, _ = self.read()
                self._unpaused = (
                    time.monotonic(),
                    [*_exclusive_claims(found), *controllers.find_unpaused(self.kubectl, found)],
                )
        lacking = self._lacking((*CHANGING, *also_needed))
        return [*([Obstacle(lacking, ROLE_HINT)] if lacking else []), *self._unpaused[1]]

    def take_over(self, member: Member, overlay: str) -> None:
        """Replace a member's pod with a placeholder."""
        name, failure = member.pod["metadata"]["name"], "its node may be down"
        with self._gated():
            for _ in attempts(STOP_SECONDS, 0.2):
                pod = next(iter(self.kubectl.get(f"pod/{name}")), None)
                try:
                    if self._advance(member, pod, overlay):
                        return
                except KubectlFailed as err:  # the controller may have acted first
                    failure = err.message
            hint = f"look at it with `{self.kubectl.command('describe', 'pod', name)}`"
            raise RequorumError(f"the pod {name} was not replaced within {STOP_SECONDS:.0f} s: {failure}", hint=hint)

    def _advance(self, member: Member, pod: Object | None, overlay: str) -> bool:
        """Take the next step toward a placeholder of our own, and return whether that was the last."""
        name = member.pod["metadata"]["name"]
        if pod is None:
            self.kubectl.create(pod_specs.placeholder(member, overlay))
            return True
        if "deletionTimestamp" in pod["metadata"]:
            self.kubectl.wait(f"pod/{name}", "delete")
            return False
        if not pod_specs.is_placeholder(pod):
            grace = min(pod["spec"].get("terminationGracePeriodSeconds") or 1, _GRACE_SECONDS)
            self.kubectl.run("delete", f"pod/{name}", "--wait=false", f"--grace-period={grace}", "--ignore-not-found")
            return False
        labels = dict.fromkeys(pod["metadata"].get("labels", ())) | pod_specs.placeholder_labels(member)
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
            self._record_revisions(statefulset)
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

    def _record_revisions(self, statefulset: Object) -> None:
        """Record the members' revisions while the template has no gate, which is a revision of its own."""
        if GATE in statefulset["spec"]["template"]["spec"].get("nodeSelector", {}):
            return
        pods = {pod["metadata"]["name"]: pod for pod in self._pods() if not pod_specs.is_placeholder(pod)}
        names = {*pods, *_recorded_revisions(statefulset), *_names(statefulset, range(_partition(statefulset)))}
        self._save_revisions(statefulset, {name: _own_revision(statefulset, name, pods.get(name)) for name in names})

    def _save_revisions(self, statefulset: Object, revisions: Mapping[str, str]) -> None:
        if (kept := {name: it for name, it in sorted(revisions.items()) if it}) != _recorded_revisions(statefulset):
            self._patch({"metadata": {"annotations": {_REVISIONS: json.dumps(kept) if kept else None}}})

    def _patch(self, changes: Object) -> None:
        self.kubectl.patch_unowned(f"statefulset/{self.name}", changes)

    def _change(self, saved: str | None, strategy: Object) -> None:
        template = {"spec": {"nodeSelector": {GATE: "true" if saved else None}}}
        spec = {"updateStrategy": strategy, "template": template}
        self._patch({"metadata": {"annotations": {_STRATEGY: saved}}, "spec": spec})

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

    def hand_back(self, name: str, *, start: bool, replicas: int, overlay: str) -> None:
        """Remove a member's placeholder, and with ``start``, give it its own pod."""
        with self._lock:
            statefulset = self._set_gate(closed=False)
            index, current = pod_specs.index_of(statefulset, name), statefulset["spec"].get("replicas", 1)
            if start and current <= index:
                self._hold(statefulset, range(current, index), overlay)
                self._patch({"spec": {"replicas": index + 1}})
            elif not start and replicas <= index < current and self._may_scale_down(statefulset, replicas):
                self._patch({"spec": {"replicas": replicas}})
                surplus = ",".join(_names(statefulset, range(replicas, current)))
                self.kubectl.run("delete", "pods", f"-l={_LEFT_OUT},{pod_specs.MEMBER} in ({surplus})", "--wait=false")
            self._replace_placeholder(
                name, pod_specs.member_pod(self.as_of(statefulset, name, None), name) if start else None
            )
            if recorded := _recorded_revisions(statefulset):
                own = {pod["metadata"]["name"] for pod in self._pods() if not pod_specs.is_placeholder(pod)} | {name}
                self._save_revisions(statefulset, {key: it for key, it in recorded.items() if key not in own})

    def _hold(self, statefulset: Object, indexes: range, overlay: str) -> None:
        """Keep the members that the run left out from starting. Without their data, they would form a new cluster."""
        existing = {pod["metadata"]["name"] for pod in self._pods()} if indexes else set()
        for name in (name for name in _names(statefulset, indexes) if name not in existing):
            pod = pod_specs.placeholder(self.as_admitted(self.member(statefulset, name), None), overlay)
            pod["metadata"]["labels"][_LEFT_OUT] = "true"
            self.kubectl.create(pod)

    def _replace_placeholder(self, name: str, own: Object | None) -> None:
        for remaining in attempts(_CONTROLLER_SECONDS, 0.2):
            pod = next(iter(self.kubectl.get(f"pod/{name}")), None)
            if pod and not pod_specs.is_placeholder(pod):
                return
            if pod:
                self.kubectl.run("delete", f"pod/{name}", "--ignore-not-found", "--wait=false")
            if own is None:
                return
            try:  # the controller backs off for minutes after it has found the name taken
                self.kubectl.create(own)
            except KubectlFailed:
                if not remaining:
                    raise
            else:
                return

    def _may_scale_down(self, statefulset: Object, replicas: int) -> bool:
        """Return whether a lower replica count would stop no pod and delete no claim."""
        surplus = [pod for pod in self._pods() if pod_specs.index_of(statefulset, pod["metadata"]["name"]) >= replicas]
        return not deletes_claims(statefulset) and all(map(pod_specs.is_placeholder, surplus))


def _names(statefulset: Object, indexes: range) -> list[str]:
    first = statefulset["spec"].get("ordinals", {}).get("start", 0)
    return [f"{statefulset['metadata']['name']}-{first + index}" for index in indexes]


def _partition(statefulset: Object) -> int:
    """Return how many pods an update leaves alone."""
    spec = statefulset["spec"]
    return int(min((spec["updateStrategy"].get("rollingUpdate") or {}).get("partition", 0), spec.get("replicas", 1)))


def _recorded_revisions(statefulset: Object) -> dict[str, str]:
    with contextlib.suppress(ValueError, AttributeError):
        recorded = json.loads(statefulset["metadata"].get("annotations", {}).get(_REVISIONS, "{}"))
        return {name: it for name, it in recorded.items() if re.fullmatch(r"[a-z0-9][a-z0-9.-]*", str(it))}
    return {}


def _own_revision(statefulset: Object, name: str, pod: Object | None) -> str:
    """Return a member's revision, or an empty string if it has the template's."""
    status = statefulset.get("status", {})
    if pod:  # the controller leaves a pod that never started in place, even after the template has been corrected
        revision = "" if pod_specs.lacks_image(pod) else pod["metadata"].get("labels", {}).get(REVISION, "")
    elif pod_specs.index_of(statefulset, name) < _partition(statefulset):
        revision = _recorded_revisions(statefulset).get(name) or status.get("currentRevision", "")
    else:
        revision = _recorded_revisions(statefulset).get(name, "")
    return "" if revision == status.get("updateRevision", revision) else str(revision)


def is_held(pod: Object) -> bool:
    """Return whether a member's pod is a placeholder of requorum's own, so that a takeover has nothing left to do."""
    return pod["metadata"].get("labels", {}).get(ROLE) == "placeholder" and "deletionTimestamp" not in pod["metadata"]


def is_left_out(pod: Object) -> bool:
    """Return whether a pod is the placeholder of a member that a run has left out."""
    return _LEFT_OUT in pod["metadata"].get("labels", ())


def deletes_claims(statefulset: Object) -> bool:
    """Return whether scaling down deletes claims."""
    return bool(statefulset["spec"].get("persistentVolumeClaimRetentionPolicy", {}).get("whenScaled") == "Delete")


def _exclusive_claims(statefulset: Object) -> Iterator[Obstacle]:
    claims = statefulset["spec"].get("volumeClaimTemplates", ())
    if any("ReadWriteOncePod" in claim["spec"].get("accessModes", ()) for claim in claims):
        text = "its claims are ReadWriteOncePod, so a member's pod could not start beside its helper"
        yield Obstacle(text, "build a snapshot with `requorum rebuild POD:/DATA-DIR -o FILE`, and restore it yourself")
