"""A member in a StatefulSet, and its helper pod."""

import contextlib
import secrets
import time
from collections.abc import Sequence
from dataclasses import replace

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import on_host
from requorum.base.runtime.polling import attempts
from requorum.base.shell import shellwords
from requorum.hosts.ssh import client
from requorum.hosts.system import container_endings, ending_logs
from requorum.hosts.system.ending import Ending
from requorum.hosts.system.helper import IMAGE_FILES
from requorum.hosts.workload_target import Target
from requorum.hosts.workloads import claims, pod_specs, statefulset
from requorum.hosts.workloads.base import Description, Obstacle, Reference
from requorum.hosts.workloads.inheritance import Member
from requorum.hosts.workloads.kubectl import KubectlFailed, Object
from requorum.hosts.workloads.pod_specs import MEMBER, ROLE

START_SECONDS = 240.0
_SILENT_SECONDS = 40.0
"""How long a pod may stay unscheduled, or without a word from its node."""
_FAULTS = (*pod_specs.IMAGE_FAULTS, "CreateContainerConfigError", "CreateContainerError", "CrashLoopBackOff")
_WITHOUT_VOLUME: dict[bool | None, str] = {
    True: ", which has no volume",
    False: ", which does not exist; a run creates it",
}
_SWITCH_USER = (
    "import os, sys; os.setgroups([*filter(None, os.getgroups())]); os.setgid(int(sys.argv[2])); "
    "os.setuid(int(sys.argv[1])); os.execvp(sys.argv[3], sys.argv[3:])"
)
"""Runs a command as ``UID GID``, with the pod's other groups. Python is the one program that every helper has."""


class _Rejected(Unreachable):
    """The API server did not admit a helper."""


class _NoEtcdImage(Unreachable):
    """The image from which a helper copies etcd cannot be pulled."""


class PodWorkload:
    """See :class:`~requorum.hosts.workloads.base.Workload`."""

    def __init__(self, target: Target) -> None:
        self._name, self._image, self._overlay = target.name, target.helper_image, target.overlay
        self._set = statefulset.of(target)
        self._set.pod_names.add(self._name)
        self._kubectl = self._set.kubectl
        self._helper = ""
        self._helper_address = self._helper_node = ""
        self._is_recovery_pod = self._is_left_out = self._is_outdated = self._binds_claims = self._is_held = False
        self._missing: dict[str, bool] = {}
        self._bad_image = ""
        self._as_member: list[str] = []
        self._files: dict[str, str] = {}
        self._state: tuple[Object, Object, Object | None] | None = None
        self._changed_at = time.monotonic()  # an earlier read lacks this member's own changes

    def _read(self, *, fresh: bool) -> tuple[Object, Object | None]:
        """Return the StatefulSet with the member's revision, and the member's own pod if it exists."""
        found, pods = self._set.read_with_pods(time.monotonic() if fresh else self._changed_at)
        if self._state is None or self._state[0] is not found:
            pod = pods.get(self._name)
            self._is_left_out = pod is not None and statefulset.is_left_out(pod)
            self._is_held = pod is not None and statefulset.is_held(pod)
            own = None if pod is None or pod_specs.is_placeholder(pod) else pod
            as_of = self._set.as_of(found, self._name, own)
            self._is_outdated = as_of is not found
            self._state = found, as_of, own
        return self._state[1:]

    def describe(self, *, fresh: bool = False) -> Description:
        found, pod = self._read(fresh=fresh)
        member, container = pod_specs.member_pod(found, self._name), pod_specs.etcd_container(found)
        assert container
        status = pod.get("status", {}) if pod else {}
        state: Object = next((it for it in status.get("containerStatuses", ()) if it["name"] == container["name"]), {})
        parts = (self._name, member["spec"]["subdomain"], self._kubectl.namespace, "svc")
        replicas = found["spec"].get("replicas", 1)
        wanted = pod_specs.index_of(found, self._name) < replicas
        absence = "" if wanted else f"{self._set.label} is scaled to {replicas}"
        if self._is_left_out:
            command = shellwords.requorum("member", "replace", self._name)
            absence = f"a placeholder holds its name, because a run left it out; run `{command}`"
        claim_at = pod_specs.claims_by_mount(member, container)
        storage = {
            mount: f"the claim {name}" + _WITHOUT_VOLUME.get(self._missing.get(name), "")
            for mount, name in claim_at.items()
        }
        literal = {it["name"]: it["value"] for it in container.get("env", ()) if "$" not in it.get("value", "$")}
        return Description(
            label=self._set.label,
            command=pod_specs.command_of(container),
            expands=True,
            variables={"HOSTNAME": self._name, **literal},
            volumes=pod_specs.lasting_mounts(member, container),
            storage=storage,
            missing_claims={mount: name for mount, name in claim_at.items() if name in self._missing},
            references=pod_specs.references(member, container),
            names=tuple(".".join(parts[:count]) for count in range(1, len(parts) + 1)),
            address="" if member["spec"].get("hostNetwork") else status.get("podIP") or self._helper_address,
            helper_address="" if member["spec"].get("hostNetwork") else self._helper_address,
            exists=pod is not None,
            left_out=self._is_left_out,
            elsewhere=pod is not None and pod["spec"].get("nodeName", self._helper_node) != self._helper_node,
            wanted=wanted,
            replicas=replicas,
            running="running" in state.get("state", {}),
            problem=_problem(pod) if pod else absence,
            stop_hook=pod_specs.stop_hook_of(container),
            deletes_claims=statefulset.deletes_claims(found),
        )

    def start_helper(self) -> None:
        self._set.require_readable()
        found, pod = self._read(fresh=False)
        self._helper = ""
        for other in self._kubectl.get("pods", f"-l={MEMBER}={self._name},{ROLE} in (helper,recovery)"):
            if other["status"].get("phase") in ("Succeeded", "Failed"):
                self._delete(other["metadata"]["name"])
            elif other["metadata"]["labels"][ROLE] == "recovery" and _is_running(other):
                self._use(other)
        if self._helper:
            return
        member = self._set.as_admitted(self._set.member(found, self._name), pod)
        listed = self._set.claims(self._changed_at)
        self._missing = claims.find_missing(self._kubectl, listed, found, member, in_use=pod is not None)
        own = [it for it in self._set.services(found) if it["metadata"]["name"] == member.pod["spec"]["subdomain"]]
        user = pod_specs.helper_user(member, self._overlay)
        options = pod_specs.HelperOptions(
            name="",
            image=self._image,
            etcd_image=member.container["image"],
            user=pod_specs.ANY_USER,
            resources={},
            node=pod["spec"].get("nodeName", "") if pod else "",
            hidden=any(service["spec"].get("publishNotReadyAddresses") for service in own),
            missing=() if self._binds_claims else self._missing,
            owner=next(iter(own), None),
            overlay=self._overlay,
        )
        if self._binds_claims:
            self._missing = {}
        if user is None:
            user = self._set.user_of(options.etcd_image, lambda: self._probe_user(member, options))
        self._use(self._start_with_any_image(member, replace(options, user=user)))

    def _probe_user(self, member: Member, options: pod_specs.HelperOptions) -> pod_specs.User:
        """Return the user of the member's image, from a pod without its claims. Only a container can tell.

        It is needed if the pod names no user and may not have root's rights.
        """
        unused = pod_specs.claims_by_mount(member.pod, member.container).values()
        probe = self._start_with_any_image(member, replace(options, missing=unused))
        self._delete(probe["metadata"]["name"])
        return _member_user(probe) or options.user

    def _start_with_any_image(self, member: Member, options: pod_specs.HelperOptions) -> Object:
        """Start a helper. After an upgrade to an image that does not exist, etcd's binaries come from an earlier one."""
        try:
            return self._start_with_any_resources(member, options)
        except _NoEtcdImage:
            self._bad_image = options.etcd_image
            for image in self._set.other_images(self._set.read()[0]):
                with contextlib.suppress(_NoEtcdImage):
                    if image != self._bad_image:
                        return self._start_with_any_resources(member, replace(options, etcd_image=image))
            raise

    def _start_with_any_resources(self, member: Member, options: pod_specs.HelperOptions) -> Object:
        *preferred, own = member.resources(pod_specs.REQUESTS)
        options = replace(options, name=f"{self._name[:40]}-requorum-{secrets.token_hex(2)}x")
        for resources in preferred:
            with contextlib.suppress(_Rejected):
                return self._start(pod_specs.helper_pod(member, replace(options, resources=resources)))
        return self._start(pod_specs.helper_pod(member, replace(options, resources=own)))

    def provide_storage(self) -> bool:
        if not self._missing:
            return False
        found, _ = self._read(fresh=True)
        existing = {claim["metadata"]["name"] for claim in self._kubectl.get("persistentvolumeclaims")}
        for claim in (pod_specs.claim(found, name, self._name) for name in self._missing if name not in existing):
            assert claim
            self._kubectl.create(claim)
        self._binds_claims, self._changed_at = True, time.monotonic()
        return True

    def read_file(self, path: str) -> str:
        container = pod_specs.etcd_container(self._read(fresh=False)[0])
        if not container or path not in pod_specs.image_files(container):
            return ""
        if path not in self._files:
            # The newline tells an empty file from one that the image lacks.
            script = 'if [ -r "$0" ]; then head -c 262144 "$0" && echo; fi'
            copy = f"{IMAGE_FILES}{path}"
            self._files[path] = self._kubectl.run(
                "exec", self._helper, "-c", pod_specs.CONTAINER, "--", "sh", "-c", script, copy
            )
        return self._files[path]

    def exists(self, reference: Reference) -> bool | None:
        try:  # a table has no values
            return bool(self._kubectl.run("get", f"{reference.kind}/{reference.name}", "--ignore-not-found"))
        except KubectlFailed:
            return None

    def may_have_etcd_process(self) -> bool:
        return self.describe(fresh=True).running

    def _use(self, pod: Object) -> None:
        self._helper, self._helper_address = pod["metadata"]["name"], pod["status"].get("podIP", "")
        self._helper_node = pod["spec"]["nodeName"]
        self._is_recovery_pod = pod["metadata"]["labels"][ROLE] == "recovery"
        main = next(it for it in pod["spec"]["containers"] if it["name"] == pod_specs.CONTAINER)
        user = _member_user(pod)
        must_switch = user and user[0] and main["securityContext"]["runAsUser"] == 0
        self._as_member = ["python3", "-c", _SWITCH_USER, *map(str, user or ())] if must_switch else []

    def _start(self, spec: Object) -> Object:
        """Create a helper, and return it once it is running. If it does not start, delete it."""
        name = self._helper = spec["metadata"]["name"]
        self._is_recovery_pod = False
        try:
            self._kubectl.create(spec)
        except KubectlFailed as err:
            hint = (
                "the namespace must admit one more pod for each member; add what it requires with `--pod-overlay FILE`"
            )
            raise _Rejected(f"cannot create a helper pod: {err.message.removeprefix('kubectl: ')}", hint=hint) from err
        began, reason, hint = time.monotonic(), "", ""
        for _ in attempts(START_SECONDS, 0.1):
            self._kubectl.wait(f"pod/{name}", "condition=ContainersReady")
            if (pod := next(iter(self._kubectl.get(f"pod/{name}")), None)) is None:
                reason = "it was deleted"
                break
            if _is_running(pod):
                return pod
            status, waited = pod["status"], time.monotonic() - began
            reason = _problem(pod) or f"it is still {status.get('phase', 'Pending')} after {waited:.0f} s"
            waiting = [it["state"].get("waiting", {}).get("reason") for it in _container_statuses(pod)]
            if pod_specs.lacks_image(pod, pod_specs.COPIER):
                self._delete(name)
                raise _NoEtcdImage(f"etcd's image cannot be pulled: {reason}", hint=self._roll_back_hint())
            if pod_specs.lacks_image(pod):
                hint = "name an image with Python and sh that the nodes can pull, with `--helper-image IMAGE`"
            if "startTime" not in status and waited > _SILENT_SECONDS and (node := pod["spec"].get("nodeName")):
                reason, hint = f"the node {node} does not respond", "if it is powered off, use `--powered-off`"
            if hint or status.get("phase") == "Failed" or any(fault in waiting for fault in _FAULTS):
                break
            if "startTime" not in status and waited > _SILENT_SECONDS:
                break
        self._delete(name)
        events = self._kubectl.command("get", "events", f"--field-selector=involvedObject.name={name}")
        raise Unreachable(f"the helper pod did not start: {reason}", hint=hint or f"see why with `{events}`")

    def _delete(self, name: str) -> None:
        self._kubectl.run("delete", f"pod/{name}", "--force", "--wait=false", "--ignore-not-found")

    def session(self, script: str, args: Sequence[str]) -> client.Session:
        argv = [*self._kubectl.argv, "exec", "-i", self._helper, "-c", pod_specs.CONTAINER, "--", *self._as_member]
        return client.Session([*argv, "sh", "-c"], client.as_user(script, args), "")

    def obstacles(self) -> list[Obstacle]:
        needed = [statefulset.NEW_CLAIMS] * (False in self._missing.values()) + [
            statefulset.OLD_REVISIONS
        ] * self._is_outdated
        found, container = self._set.obstacles(*needed), pod_specs.etcd_container(self._read(fresh=False)[0])
        if container and container["image"] == self._bad_image:
            text = f"the image {self._bad_image} cannot be pulled, so {self._name} could not return to its own pod"
            found.append(Obstacle(text, self._roll_back_hint(), blocks_fence=False))
        return found

    def _roll_back_hint(self) -> Hint:
        annotations = self._read(fresh=False)[0]["metadata"].get("annotations", {})
        command = self._kubectl.command("rollout", "undo", f"statefulset/{self._set.name}")
        if release := annotations.get("meta.helm.sh/release-name"):
            options = (
                ("--kubeconfig", self._kubectl.kubeconfig),
                ("--kube-context", self._kubectl.context),
                ("-n", self._kubectl.namespace),
            )
            command = shellwords.join(
                ["helm", *(word for pair in options if pair[1] for word in pair), "rollback", release]
            )
        undo = on_host("", command, purpose="go back to the previous image", can_lose_data=True)
        return Hint("make that image available, or go back to the previous one with ", undo)

    def take_over(self) -> None:
        found, pod = self._read(fresh=True)
        member = self._set.member(found, self._name)
        if not self._is_held:
            self._set.take_over(member if self._is_recovery_pod else self._set.as_admitted(member, pod), self._overlay)
            self._changed_at = time.monotonic()
        if not self._is_recovery_pod:
            self._relabel(member, recovery=True)

    def hand_back(self, *, start: bool, replicas: int) -> None:
        if self._is_recovery_pod:
            self._relabel(self._set.member(self._read(fresh=False)[0], self._name), recovery=False)
        self._set.hand_back(self._name, start=start, replicas=replicas, overlay=self._overlay)
        self._changed_at = time.monotonic()

    def _relabel(self, member: Member, *, recovery: bool) -> None:
        """Give the helper the member's labels, and with them its DNS name, or take them away."""
        labels = {
            key: value if recovery else member.labels.get(key)
            for key, value in member.pod["metadata"]["labels"].items()
        }
        if recovery:  # one that was lost with its node may come back
            self._kubectl.run("delete", "pods", f"-l={MEMBER}={self._name},{ROLE}=recovery", "--wait=false")
        labels[ROLE] = "recovery" if recovery else "helper"
        self._kubectl.patch(f"pod/{self._helper}", {"metadata": {"labels": labels}})
        self._is_recovery_pod = recovery

    def logs(self, lines: int, *options: str) -> str:
        found, pod = self._read(fresh=False)
        container = pod_specs.etcd_container(found)
        assert container
        return (
            self._kubectl.run("logs", self._name, "-c", container["name"], f"--tail={lines}", *options) if pod else ""
        )

    def read_ending(self, now: float) -> Ending:
        def read_log(previous: bool) -> str:
            with contextlib.suppress(RequorumError):  # the permission is optional
                return self.logs(ending_logs.LINES, *(["--previous"] if previous else []))
            return ""

        found, pod = self._read(fresh=False)
        container = pod_specs.etcd_container(found)
        assert container
        status: Object = next((it for it in _container_statuses(pod or {}) if it["name"] == container["name"]), {})
        command = self._kubectl.command("logs", self._name, "-c", container["name"], "--previous")
        ending = container_endings.from_pod(container, status, read_log, now)
        return replace(ending, log_command=command, scaled_down=pod is None and not self.describe().wanted)

    @property
    def stands_in(self) -> bool:
        return self._is_recovery_pod

    def close(self) -> None:
        if self._helper and not self._is_recovery_pod:
            with contextlib.suppress(RequorumError):  # it exits by itself, and the next command deletes it
                self._delete(self._helper)
        self._helper = ""


def _container_statuses(pod: Object) -> list[Object]:
    status = pod.get("status", {})
    return [*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())]


def _is_running(helper: Object) -> bool:
    states = [it["state"] for it in _container_statuses(helper) if it["name"] == pod_specs.CONTAINER]
    return "deletionTimestamp" not in helper["metadata"] and any("running" in state for state in states)


def _member_user(helper: Object) -> tuple[int, int] | None:
    copier = next(it for it in _container_statuses(helper) if it["name"] == pod_specs.COPIER)
    words = copier["state"].get("terminated", {}).get("message", "").split()
    return (int(words[0]), int(words[1])) if len(words) == 2 and all(map(str.isdecimal, words)) else None


def _problem(pod: Object) -> str:
    """Return why a pod has failed or cannot start, or an empty string if it is running or starting."""
    status = pod.get("status", {})
    for container in _container_statuses(pod):
        waiting, ended = container["state"].get("waiting", {}), container["state"].get("terminated", {})
        if waiting.get("reason") in _FAULTS:
            return _one_line(f"{waiting['reason']}: {waiting.get('message', '')}")
        if ended.get("exitCode"):
            return _one_line(f"{container['name']} exited with status {ended['exitCode']} {ended.get('message', '')}")
    unscheduled = [it for it in status.get("conditions", ()) if (it["type"], it["status"]) == ("PodScheduled", "False")]
    return _one_line(next((it.get("message", "") for it in unscheduled), status.get("message", "")))


def _one_line(text: str) -> str:
    return " ".join(text.split())[:400]
