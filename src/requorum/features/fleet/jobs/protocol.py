"""What a fleet's Kubernetes objects and its pods agree on: names, labels, paths, variables, arguments and exit codes."""

import os
from pathlib import Path

from requorum.base.runtime.state import file_key
from requorum.features.fleet.engine import Task
from requorum.features.fleet.model import Fleet, key_of

ACCOUNT = CONTAINER = "requorum"
MANAGED = {"app.kubernetes.io/name": "requorum"}
FLEET, CLUSTER, OPERATION, BATCH = (f"requorum/{name}" for name in ("fleet", "cluster", "operation", "batch"))
ARCHIVER = "requorum/archiver"
"""The label of an archiver's pods. With ``OPERATION``, they would count as running tasks, and hide stuck Jobs."""
CLUSTER_NAME, DIGEST = "requorum/cluster-name", "requorum/digest"
"""Annotations. They can be edited, so a pod reads only its arguments."""


HOME = "/home/requorum"
SSH_SECRET = "/etc/requorum/ssh"  # noqa: S105 - a mount point
FILES_SECRET = "/etc/requorum/files"  # noqa: S105 - a mount point
SERVICE_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
INVENTORY_VARIABLE = "REQUORUM_POD_INVENTORY"
NODE_VARIABLE = "REQUORUM_NODE_IP"
ROOT_VARIABLE = "REQUORUM_POD_ROOT"
"""A prefix for all of these paths, to run a pod's command outside a container."""
EXIT_RETRY = 1
EXIT_NO_RETRY = 4
"""The exit code that fails the Job at once, because another pod would get the same result."""
JOB_NAME_VARIABLE = "REQUORUM_JOB_NAME"
"""The environment variable that holds the name of the pod's Job."""


def labels(fleet: str, cluster: str = "", operation: str = "") -> dict[str, str]:
    """Return the labels that select a fleet's objects, or those of one cluster or operation."""
    values = {FLEET: key_of(fleet), CLUSTER: cluster and key_of(cluster), OPERATION: operation}
    return MANAGED | {label: value for label, value in values.items() if value}


def job_name(fleet: str, task: Task) -> str:
    """Return the name of a task's Job. A cluster's recoveries share one name, so only one can exist at a time."""
    batch = "" if task.operation == "recover" else task.batch
    return f"{task.operation}-{key_of(task.cluster.name)}-{file_key(fleet, batch)[:12]}"


def cron_name(fleet: str, cluster: str, operation: str) -> str:
    """Return the name of a CronJob or Deployment. Kubernetes limits the former to 52 characters."""
    return f"{operation}-{key_of(cluster)}-{file_key(fleet)[:8]}"


def locate(path: str) -> Path:
    """Return where this process finds one of the pod's paths."""
    return Path(os.environ.get(ROOT_VARIABLE, "") + path)


def _escape_argument(text: str) -> str:
    """Protect text from the kubelet, which expands ``$(NAME)`` and ``$$`` in arguments and environment variables."""
    return text.replace("$", "$$")


def to_args(fleet: Fleet, task: Task) -> list[str]:
    """Return the container's arguments. A task without a batch, as in a CronJob, uses the name of its Job."""
    options = {
        "fleet-name": fleet.name,
        "namespace": fleet.kubernetes.namespace,
        "name": task.cluster.name,
        "select": task.cluster.select,
        "batch": task.batch,
        "timeout": task.timeout,
        "wait": task.wait,
    }
    if task.approval:
        options |= {"digest": task.approval.digest, "approved-by": task.approval.by, "approved-at": task.approval.at}
    flags = [_escape_argument(f"--{name}={value}") for name, value in options.items() if value]
    if task.choices:
        flags += ["--replan", *map(_escape_argument, task.choices.args)]
    flags += map(_escape_argument, task.backup.args)
    switches = {"--verify": task.verify, "--management": task.cluster.management}
    return ["fleet", "job", task.operation, *flags, *(switch for switch, on in switches.items() if on)]


def argument_value(args: list[str], option: str) -> str:
    """Return an option's value from the result of :func:`to_args`, or an empty string."""
    prefix = f"--{option}="
    return next((arg.removeprefix(prefix).replace("$$", "$") for arg in args if arg.startswith(prefix)), "")
