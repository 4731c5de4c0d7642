"""Build the spec of the pod that runs a task. Without ``host_network``, it meets the restricted Pod Security level."""

from typing import Any

from requorum.errors import UsageError
from requorum.fleet.engine import Task
from requorum.fleet.jobs import portable, protocol
from requorum.fleet.model import Fleet, JobSettings

USER_ID = 65532
_RECOVERY_GRACE_SECONDS = 600
"""The time that an evicted recovery has to reach a safe point."""
_SCRATCH = {"state": "/state", "tmp": "/tmp", "var-tmp": "/var/tmp"}  # noqa: S108 - the pod's own volumes
_FIELDS = {
    protocol.JOB_NAME_VARIABLE: "metadata.labels['batch.kubernetes.io/job-name']",
    protocol.NODE_VARIABLE: "status.hostIP",
}


def require_image(fleet: Fleet) -> str:
    """Return the image of a fleet's pods. Raises UsageError if none is set."""
    if not fleet.kubernetes.image:
        raise UsageError(
            f"{fleet.path}: kubernetes.image is not set",
            hint="push requorum's image to your registry, then pass `--image REGISTRY/requorum:VERSION` or add "
            "`kubernetes: {image: REGISTRY/requorum:VERSION}` to the fleet file",
        )
    return fleet.kubernetes.image


def build(fleet: Fleet, task: Task) -> dict[str, Any]:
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
