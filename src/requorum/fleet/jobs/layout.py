"""The paths and environment variables that a pod's spec and its process agree on."""

import os
from pathlib import Path

HOME = "/home/requorum"
SSH_SECRET = "/etc/requorum/ssh"  # noqa: S105 - a mount point
FILES_SECRET = "/etc/requorum/files"  # noqa: S105 - a mount point
SERVICE_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
INVENTORY_VARIABLE = "REQUORUM_POD_INVENTORY"
NODE_VARIABLE = "REQUORUM_NODE_IP"
ROOT_VARIABLE = "REQUORUM_POD_ROOT"
"""A prefix for all of these paths, to run a pod's command outside a container."""


def locate(path: str) -> Path:
    """Return where this process finds one of the pod's paths."""
    return Path(os.environ.get(ROOT_VARIABLE, "") + path)
