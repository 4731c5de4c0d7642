"""Refuse to recover the management cluster from one of its own pods.

A recovery stops the API servers, so nothing would replace the pod or store its result.
"""

import base64
import contextlib
import hashlib
import ipaddress
import json
import os
import re
import socket

from requorum.base.errors import Refused, RequorumError
from requorum.features.fleet.engine import Task
from requorum.features.fleet.jobs import protocol
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import files
from requorum.inventory.kubespray import PROXY_OPTION
from requorum.operations.hosts import HostSelection

_RECOVERY = ("plan", "recover")
_PUBLIC_KEYS = ("/etc/kubernetes/pki/sa.pub", "/etc/kubernetes/ssl/sa.pub")
"""Where kubeadm and Kubespray keep the key that verifies ServiceAccount tokens."""


def require_unmarked(task: Task) -> None:
    """Raise Refused if the task is part of a recovery, and the fleet file marks its cluster as ``management``."""
    if task.operation in _RECOVERY and task.cluster.management:
        raise _refusal(task, "the fleet file sets `management: true`")


def require_outside(task: Task, where: HostSelection) -> None:
    """Raise Refused if the task is part of a recovery, and a host belongs to the cluster that runs this pod."""
    require_unmarked(task)
    if task.operation not in _RECOVERY:
        return
    addresses = {host.name: host.address for host in where.inventory().hosts}
    for name, address in addresses.items():
        if _is_own_node(address):
            raise _refusal(task, f"the pod runs on {name}")
    if key_id := _own_key_id():
        with Connections(addresses, where.password(), where.tell) as connections:
            found = parallel_map(lambda name: key_id in _key_ids(connections[name]), [*addresses])
        if any(found):
            raise _refusal(task, f"{[*addresses][found.index(True)]} has the key that verifies the pod's token")


def _refusal(task: Task, evidence: str) -> Refused:
    return Refused(
        f"the management cluster cannot be recovered from within itself ({evidence})",
        code="management-cluster",
        changed="nothing was changed",
        hint="recover it from a machine outside it, with `--engine local` in place of the Kubernetes options",
    )


def _is_own_node(address: Address) -> bool:
    """Return whether an address is that of this pod's node. Behind a bastion or port forward, it is another host."""
    if address.port not in (0, 22) or any(map(PROXY_OPTION.match, address.ssh_args)):
        return False
    try:
        node = ipaddress.ip_address(os.environ.get(protocol.NODE_VARIABLE, ""))
        return any(ipaddress.ip_address(info[4][0]) == node for info in socket.getaddrinfo(address.host, None))
    except (OSError, ValueError):
        return False


def _own_key_id() -> bytes:
    """Return the ID of the key that signed this pod's token, or nothing if it is unknown."""
    try:
        header = (protocol.locate(protocol.SERVICE_ACCOUNT) / "token").read_text().partition(".")[0]
        return base64.urlsafe_b64decode(json.loads(base64.urlsafe_b64decode(header + "=="))["kid"] + "==")
    except (OSError, ValueError, KeyError):
        return b""


def _key_ids(host: Connection) -> set[bytes]:
    """Return the IDs of a host's ServiceAccount keys. Kubernetes uses the SHA-256 of the public key's DER form."""
    ids: set[bytes] = set()
    with contextlib.suppress(RequorumError):  # the survey reports an unreachable host
        for path in _PUBLIC_KEYS:
            with contextlib.suppress(OSError, ValueError):
                pem = host.call(files.read_file, protocol.locate(path))
                keys = re.findall(rb"BEGIN PUBLIC KEY-----([^-]+)", pem)
                ids.update(hashlib.sha256(base64.b64decode(key)).digest() for key in keys)
    return ids
