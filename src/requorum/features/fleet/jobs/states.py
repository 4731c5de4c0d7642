"""Interpret the status of Jobs and pods, without I/O."""

from dataclasses import dataclass
from typing import Literal

from requorum.features.fleet.jobs import protocol
from requorum.features.fleet.jobs.client import Object

LIVE_PODS = "status.phase!=Succeeded,status.phase!=Failed"
UNSUCCESSFUL_JOBS = "status.successful=0"
_STARTING = ("ContainerCreating", "PodInitializing")


@dataclass(frozen=True, slots=True, kw_only=True)
class JobState:
    """A Job. ``batch`` and ``digest`` come from its arguments; ``reason`` and ``message`` say why it failed."""

    name: str
    uid: str
    created: str
    batch: str
    digest: str
    phase: Literal["active", "complete", "failed", "deleted"]
    reason: str = ""
    message: str = ""


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why a Job has no running pod. If it is ``broken``, waiting for other Jobs to finish will not help."""

    text: str
    broken: bool = False


def of_job(job: Object, *, deleted: bool = False) -> JobState:
    """Summarize a Job. One that finished before it was deleted counts as finished."""
    conditions = {entry["type"]: entry for entry in job["status"].get("conditions", ()) if entry["status"] == "True"}
    failure = conditions.get("Failed", {})
    args = job["spec"]["template"]["spec"]["containers"][0].get("args", [])
    return JobState(
        name=job["metadata"]["name"],
        uid=job["metadata"]["uid"],
        created=created(job),
        batch=protocol.argument_value(args, "batch") or job["metadata"]["name"],
        digest=protocol.argument_value(args, "digest"),
        phase="complete" if "Complete" in conditions else "failed" if failure else "deleted" if deleted else "active",
        reason=failure.get("reason", ""),
        message=failure.get("message", ""),
    )


def created(found: Object) -> str:
    """Return when an object was created, rounded down to a second."""
    return str(found["metadata"]["creationTimestamp"])


def owner_uid(pod: Object) -> str:
    """Return the UID of the Job that created a pod, even if that Job is gone."""
    return str(pod["metadata"]["labels"].get("controller-uid", ""))


def obstacle(pod: Object, warning: str) -> Obstacle | None:
    """Return why a pod that has not ended is not working, or None if it is. ``warning`` is from its events."""
    if "deletionTimestamp" in pod["metadata"]:
        return Obstacle(f"its pod is still terminating on the node {pod['spec'].get('nodeName')}")
    for waiting in _container_states(pod, "waiting"):
        if waiting.get("reason") not in _STARTING:
            return Obstacle(f"its pod cannot start: {_explain(waiting)}", broken=True)
    for condition in pod["status"].get("conditions", ()):
        if (condition["type"], condition["status"]) == ("PodScheduled", "False"):
            return Obstacle(f"its pod is waiting for a node: {_explain(condition)}")
    return None if pod["status"].get("phase") == "Running" else Obstacle(f"its pod has not started{warning}")


def cause_of_failure(pod: Object) -> str:
    """Return why a pod failed, or an empty string if its status does not say."""
    if pod["status"].get("reason"):
        return f"its pod was stopped: {_explain(pod['status'])}"
    for ended in _container_states(pod, "terminated"):
        if ended.get("reason") == "OOMKilled":
            return "its pod ran out of memory; raise `kubernetes.memory`"
        output = " ".join(ended.get("message", "").strip().splitlines()[-2:])
        return f"its pod exited with code {ended['exitCode']}" + (f": {output}" if output else "")
    return ""


def _container_states(pod: Object, state: str) -> list[Object]:
    containers = (*pod["status"].get("containerStatuses", ()), *pod["status"].get("initContainerStatuses", ()))
    return [container["state"][state] for container in containers if state in container.get("state", {})]


def _explain(status: Object) -> str:
    return ": ".join(filter(None, (status.get("reason"), status.get("message"))))
