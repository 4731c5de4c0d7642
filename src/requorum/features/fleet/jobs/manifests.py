"""Build a fleet's Kubernetes objects, without contacting any server.

Without ``host_network``, a task's pod meets the restricted Pod Security level.
"""

import math
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from requorum.base.errors import Refused, RequorumError, UsageError
from requorum.base.messages.long_lists import abridged
from requorum.base.runtime.state import file_key
from requorum.features.fleet.engine import Task
from requorum.features.fleet.jobs import management, portable, protocol
from requorum.features.fleet.model import DAY_SECONDS, Cluster, Fleet, JobSettings
from requorum.features.fleet.reports import Operation
from requorum.operations.hosts import HostSelection

USER_ID = 65532
_RECOVERY_GRACE_SECONDS = 600
"""The time that an evicted recovery has to reach a safe point."""
_SCRATCH = {"state": "/state", "tmp": "/tmp", "var-tmp": "/var/tmp"}  # noqa: S108 - the pod's own volumes
_FIELDS = {
    protocol.JOB_NAME_VARIABLE: "metadata.labels['batch.kubernetes.io/job-name']",
    protocol.NODE_VARIABLE: "status.hostIP",
}
Manifest = dict[str, Any]
Skipped = Callable[[Task, RequorumError], object]

_RBAC = "rbac.authorization.k8s.io"
_NEVER_PRUNE = {
    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
    "kustomize.toolkit.fluxcd.io/prune": "disabled",
}
"""Annotations for shared objects. Removing one fleet must not delete the Secrets and records of another."""
_RETRIES, _RECOVERY_RETRIES = 2, 6
_START_SECONDS = 300
"""The allowance for pulling the image and storing the result."""
_QUEUE_SECONDS = 3600
"""The allowance for waiting for a node, which counts toward a Job's deadline."""


def base(fleet: Fleet) -> list[Manifest]:
    """Return the Namespace, ServiceAccount, Role and RoleBinding. Fleets in one namespace share them.

    Pods need the right to delete ConfigMaps for obsolete plans and their locks.
    """
    namespace = fleet.kubernetes.namespace

    def named(version: str, kind: str, **fields: object) -> Manifest:
        metadata = {"name": protocol.ACCOUNT, "namespace": namespace, "labels": {**protocol.MANAGED}}
        return {"apiVersion": version, "kind": kind, "metadata": metadata | {"annotations": {**_NEVER_PRUNE}}, **fields}

    rule = {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get", "create", "update", "delete"]}
    return [
        # A Pod Security label would also apply to the other workloads of an existing namespace.
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace, "annotations": {**_NEVER_PRUNE}}},
        named("v1", "ServiceAccount"),
        named(f"{_RBAC}/v1", "Role", rules=[rule]),
        named(
            f"{_RBAC}/v1",
            "RoleBinding",
            roleRef={"apiGroup": _RBAC, "kind": "Role", "name": protocol.ACCOUNT},
            subjects=[{"kind": "ServiceAccount", "name": protocol.ACCOUNT, "namespace": namespace}],
        ),
    ]


def for_task(fleet: Fleet, task: Task) -> list[Manifest]:
    """Return the objects that run a task, with the Job last. Raises RequorumError if a pod cannot run the task.

    The Job's deadline allows for the task's timeout, its retries and an hour of waiting for a node. A cluster's
    recoveries share one Job name. The plan's digest and the inventory are in the pod template, which is immutable.
    """
    if task.operation == "recover":
        management.require_unmarked(task)
    return [_workload("Job", protocol.job_name(fleet.name, task), fleet, task, _job_spec(fleet, task))]


def scheduled(fleet: Fleet, clusters: Iterable[Cluster], skipped: Skipped) -> list[Manifest]:
    """Return the CronJobs for checks and backups, and the Deployments for WAL archives.

    Each one that cannot be built is reported to ``skipped``.
    """
    from requorum.features.fleet.tasks import archive  # slow to import

    require_image(fleet)
    timing: dict[Operation, tuple[int, int]] = {"check": (fleet.check_every, 900), "backup": (fleet.backup_every, 3600)}
    objects = []
    for cluster in sorted(clusters, key=lambda cluster: cluster.name):
        for operation, (period, timeout) in timing.items():
            if not period:
                continue
            task = Task(operation=operation, cluster=cluster, batch="", timeout=timeout)
            try:
                objects.append(_cron_job(fleet, task, period))
            except RequorumError as err:
                skipped(task, err)
        task = Task(operation="archive", cluster=cluster, batch="")
        try:
            if archive.stores_of(cluster, HostSelection()):
                objects.append(_deployment(fleet, task))
        except RequorumError as err:
            skipped(task, err)
    return objects


def everything(fleet: Fleet, clusters: Iterable[Cluster], skipped: Skipped) -> list[Manifest]:
    """Return the objects of :func:`base` and :func:`scheduled`, in the order in which to apply them.

    Raises UsageError if any inventory is invalid, because a GitOps tool would delete its missing CronJobs.
    """
    invalid: dict[str, RequorumError] = {}

    def omit(task: Task, err: RequorumError) -> None:
        if isinstance(err, Refused):
            skipped(task, err)
        else:
            invalid.setdefault(task.cluster.name, err)

    objects = [*base(fleet), *scheduled(fleet, clusters, omit)]
    if first := next(iter(invalid.values()), None):
        raise UsageError(
            f"cannot build the CronJobs of {abridged([*invalid])}: {first.message}",
            changed="no manifest was printed, because a GitOps tool would delete the missing CronJobs",
            hint=first.advice or "correct the inventory, or remove it from the fleet file",
        )
    return objects


def _cron_job(fleet: Fleet, task: Task, period: int) -> Manifest:
    name = protocol.cron_name(fleet.name, task.cluster.name, task.operation)
    spec = {
        "schedule": cron_schedule(period, name),
        "timeZone": "Etc/UTC",
        "concurrencyPolicy": "Forbid",
        "startingDeadlineSeconds": period,
        "successfulJobsHistoryLimit": 1,
        "failedJobsHistoryLimit": 1,
        "jobTemplate": {"metadata": _metadata(fleet, task), "spec": _job_spec(fleet, task)},
    }
    return _workload("CronJob", name, fleet, task, spec)


def _deployment(fleet: Fleet, task: Task) -> Manifest:
    pod = _pod_spec_of(fleet, replace(task, batch="follow")) | {"restartPolicy": "Always"}
    pod["containers"][0]["args"].append("--follow")
    labels = protocol.labels(fleet.name, task.cluster.name) | {protocol.ARCHIVER: "true"}
    template = {"metadata": _metadata(fleet, task) | {"labels": labels}, "spec": pod}
    spec = {"replicas": 1, "revisionHistoryLimit": 1, "selector": {"matchLabels": {**labels}}, "template": template}
    name = protocol.cron_name(fleet.name, task.cluster.name, task.operation)
    return _workload("Deployment", name, fleet, task, spec) | {"apiVersion": "apps/v1"}


def _workload(kind: str, name: str, fleet: Fleet, task: Task, spec: Manifest) -> Manifest:
    metadata = {"name": name, "namespace": fleet.kubernetes.namespace, **_metadata(fleet, task)}
    return {"apiVersion": "batch/v1", "kind": kind, "metadata": metadata, "spec": spec}


def _metadata(fleet: Fleet, task: Task) -> Manifest:
    labels = protocol.labels(fleet.name, task.cluster.name, task.operation)
    annotations = {protocol.CLUSTER_NAME: task.cluster.name}
    if task.batch:
        labels[protocol.BATCH] = task.batch
    if task.approval:
        annotations[protocol.DIGEST] = task.approval.digest
    return {"labels": labels, "annotations": annotations}


def _job_spec(fleet: Fleet, task: Task) -> Manifest:
    pod, metadata = _pod_spec_of(fleet, task), _metadata(fleet, task)
    final = {"containerName": protocol.CONTAINER, "operator": "In", "values": [protocol.EXIT_NO_RETRY]}
    spec = {
        "backoffLimit": _RETRIES,
        "podReplacementPolicy": "Failed",  # never start a pod while the previous one is terminating
        "podFailurePolicy": {
            "rules": [
                {"action": "FailJob", "onExitCodes": final},
                {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
            ]
        },
    }
    if task.batch:  # a CronJob keeps its last failure for `fleet status`, however long the period is
        spec["ttlSecondsAfterFinished"] = DAY_SECONDS
    if task.operation == "recover":
        spec["backoffLimit"] = _RECOVERY_RETRIES
        metadata["annotations"]["cluster-autoscaler.kubernetes.io/safe-to-evict"] = "false"
    elif task.timeout:
        attempt = min(math.ceil(task.timeout + task.wait) + _START_SECONDS, 365 * DAY_SECONDS)
        pod["activeDeadlineSeconds"] = attempt
        spec["activeDeadlineSeconds"] = attempt * (_RETRIES + 1) + _QUEUE_SECONDS
    return spec | {"template": {"metadata": metadata, "spec": pod}}


def cron_schedule(seconds: int, name: str) -> str:
    """Return a schedule that fires at least once per period, and at most once a minute.

    The time comes from a hash of ``name``, which spreads a fleet's Jobs and does not change when clusters are added.
    """
    offset, minute = divmod(int(file_key(name), 16), 60)
    offset, hour = divmod(offset, 24)
    minutes, hours, days = max(seconds // 60, 1), seconds // 3600, seconds // 86400
    if not hours:
        return f"{_steps(minutes, 60, minute)} * * * *"
    if not days:
        return f"{minute} {_steps(hours, 24, hour)} * * *"
    if days < 31:
        return f"{minute} {hour} * * {_steps(days, 7, offset)}"
    return f"{minute} {hour} {offset % 28 + 1} * *"


def _steps(gap: int, cycle: int, offset: int) -> str:
    """Return the fewest evenly spread values that are at most ``gap`` apart, also where the cycle repeats."""
    count = -(-cycle // gap)
    values = sorted((offset + index * cycle // count) % cycle for index in range(count))
    return "*" if count == cycle else ",".join(map(str, values))


def require_image(fleet: Fleet) -> str:
    """Return the image of a fleet's pods. Raises UsageError if none is set."""
    if not fleet.kubernetes.image:
        raise UsageError(
            f"{fleet.path}: kubernetes.image is not set",
            hint="push requorum's image to your registry, then pass `--image REGISTRY/requorum:VERSION` or add "
            "`kubernetes: {image: REGISTRY/requorum:VERSION}` to the fleet file",
        )
    return fleet.kubernetes.image


def _pod_spec_of(fleet: Fleet, task: Task) -> dict[str, Any]:
    """Return a pod's spec. Raises RequorumError if the inventory is invalid or cannot work in a pod."""
    settings = fleet.kubernetes
    volumes = _volumes(settings)
    mounts = [
        {"name": volume["name"], "mountPath": path} | ({"readOnly": True} if "secret" in volume else {})
        for path, volume in volumes.items()
    ]
    spec: dict[str, Any] = {
        "restartPolicy": "Never",
        "serviceAccountName": protocol.ACCOUNT,
        "enableServiceLinks": False,  # a Service named requorum would set REQUORUM_* variables
        "shareProcessNamespace": True,  # as PID 1, requorum would miss an early SIGTERM and reap no orphans
        "nodeSelector": {"kubernetes.io/os": "linux"} | settings.node_selector,
        "securityContext": {
            "runAsNonRoot": True,
            **dict.fromkeys(() if settings.assigned_user else ("runAsUser", "runAsGroup", "fsGroup"), USER_ID),
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "containers": [_container(fleet, task) | {"volumeMounts": mounts}],
        "volumes": [*volumes.values()],
    }
    if task.operation == "recover":
        spec["terminationGracePeriodSeconds"] = _RECOVERY_GRACE_SECONDS
    if settings.image_pull_secret:
        spec["imagePullSecrets"] = [{"name": settings.image_pull_secret}]
    if settings.host_network:
        spec["hostNetwork"] = True
    return spec


def _container(fleet: Fleet, task: Task) -> dict[str, Any]:
    settings = fleet.kubernetes
    return {
        "name": protocol.CONTAINER,
        "image": require_image(fleet),
        "args": protocol.to_args(fleet, task),
        "env": [
            {"name": protocol.INVENTORY_VARIABLE, "value": portable.encode(task)},
            *({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in _FIELDS.items()),
        ],
        **({"envFrom": [{"secretRef": {"name": settings.env_secret}}]} if settings.env_secret else {}),
        # A limit could kill every attempt to recover a large cluster.
        "resources": {
            "requests": {"cpu": settings.cpu, "memory": settings.memory, "ephemeral-storage": settings.storage}
        },
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }


def _volumes(settings: JobSettings) -> dict[str, dict[str, Any]]:
    """Return the volumes by mount point. The home directory is in memory, because it holds copies of the keys."""
    secrets = (
        ("ssh", protocol.SSH_SECRET, settings.ssh_secret),
        ("files", protocol.FILES_SECRET, settings.files_secret),
    )
    return {
        protocol.HOME: {"name": "home", "emptyDir": {"medium": "Memory", "sizeLimit": "32Mi"}},
        **{path: {"name": name, "emptyDir": {}} for name, path in _SCRATCH.items()},
        **{
            path: {"name": name, "secret": {"secretName": secret, "defaultMode": 0o440}}
            for name, path, secret in secrets
            if secret
        },
    }
