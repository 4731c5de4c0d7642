"""Check what kubelet and the control plane read at their start. This runs on the host, and changes nothing there.

The list follows kubelet's own start: its configuration, its kubeconfig and certificates, the kernel settings that it
requires, and its checkpoints. A power cut leaves a file empty, cut short, or filled with zeros.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import ipaddress
import json
import os
import re
import socket
import ssl
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote, urlsplit

from requorum.base.errors import RequorumError
from requorum.hosts.system import kubeadm_files, processes
from requorum.survey.evidence.node import FaultKind, NodeFault

API_SECONDS = 2.0
STARTING_SECONDS = 120.0
"""How long after kubelet's start its pods and its Node may still be on their way."""
EMPTY = "is empty"
_MAX_BYTES = 1 << 20
_OK, _NOT_FOUND = 200, 404
_CHECKPOINTS = {
    "cpu_manager_state": True,
    "memory_manager_state": True,
    "dra_manager_state": False,
    "pod_status_manager_state": False,
    "allocated_pods_state": False,
    "actuated_pods_state": False,
}
"""The checkpoints on which kubelet exits, and whether it reads each one whatever its version and feature gates."""
_KERNEL_SETTINGS = {
    "vm.overcommit_memory": "1",
    "vm.panic_on_oom": "0",
    "kernel.panic": "10",
    "kernel.panic_on_oops": "1",
    "kernel.keys.root_maxkeys": "1000000",
    "kernel.keys.root_maxbytes": "25000000",
}
"""The values that kubelet sets. With protectKernelDefaults, it exits instead (``setupKernelTunables``)."""
_MANIFEST = re.compile(r"(etcd|kube-(apiserver|controller-manager|scheduler|vip))[\w.-]*\.(ya?ml|json|manifest)")
_PEM_SUFFIXES = (".crt", ".key", ".pem", ".pub")
_PEM_BLOCK = re.compile(rb"-----BEGIN [A-Z0-9 ]+-----[^-]+-----END [A-Z0-9 ]+-----")
_NODE_USER = b"system:node:"
_CNI_DIR = "/etc/cni/net.d"
_BRIDGE_FILTER = "/proc/sys/net/bridge/bridge-nf-call-iptables"


@dataclass(frozen=True, slots=True, kw_only=True)
class KubeletFiles:
    """Where kubelet reads. ``node`` is the name that it takes, or empty if that is not certain."""

    pid: int
    root: str
    config: str
    kubeconfig: str
    cert_dir: str
    manifest_dir: str
    node: str
    protects_kernel: bool
    can_bootstrap: bool
    resolver: str = ""


def check_kubelet(files: KubeletFiles) -> tuple[tuple[NodeFault, ...], bool]:
    """Return what kubelet would fail on, and whether it has just started."""
    faults = [*_damaged("kubelet file", [files.config], certain=True)]
    credentials = [_value(_read(files.kubeconfig), key) for key in ("client-certificate", "client-key")]
    certain = not files.can_bootstrap
    faults += _damaged("kubelet file", [files.kubeconfig], certain=certain)
    faults += _damaged("kubelet certificate", credentials, certain=certain)
    faults += _damaged("kubelet file", [_value(_read(files.config), "clientCAFile")], certain=True)
    # kubelet signs a new serving certificate for itself if both files are missing. It may be told to use other ones.
    own = [f"{files.cert_dir}/kubelet.{suffix}" for suffix in ("crt", "key")]
    faults += _damaged("kubelet state", own, certain=False)
    for name, is_always_read in _CHECKPOINTS.items():
        faults += _damaged("kubelet state", [f"{files.root}/{name}"], certain=is_always_read)
    with contextlib.suppress(OSError):
        names = sorted(name for name in os.listdir(files.manifest_dir) if _MANIFEST.fullmatch(name))
        faults += _damaged("manifest", [f"{files.manifest_dir}/{name}" for name in names], certain=False)
    faults += _kernel_settings() if files.protects_kernel else ()
    if files.resolver and not os.path.exists(files.resolver):
        target = os.path.realpath(files.resolver)
        faults.append(
            NodeFault(kind="resolver", name=files.resolver, problem="does not exist", wanted=target, certain=True)
        )
    faults += _missing_modules()
    if files.node and (known := _node_in_certificate(credentials[0] or files.kubeconfig)) not in ("", files.node):
        faults.append(NodeFault(kind="host name", name=files.node, problem="has changed", wanted=known))
    return tuple(faults), bool(files.pid) and processes.read_process_age(files.pid) < STARTING_SECONDS


def check_component(paths: Sequence[str]) -> tuple[NodeFault, ...]:
    """Return the damaged ones among the certificates, keys and kubeconfigs that a component's flags name."""
    return tuple(_damaged("component file", _credentials(paths), certain=False))


def check_needed(paths: Sequence[str]) -> tuple[NodeFault, ...]:
    """Like :func:`check_component`, but a file that is missing counts too.

    The exception is a host that has lost its CA as well. That was wiped, and needs a backup or its installer.
    """
    missing = [path for path in _credentials(paths) if not os.path.exists(path) and _is_beside_a_ca(path)]
    return (
        *check_component(paths),
        *(NodeFault(kind="component file", name=it, problem="is missing") for it in missing),
    )


def _credentials(paths: Sequence[str]) -> list[str]:
    return [path for path in dict.fromkeys(paths) if path.endswith((*_PEM_SUFFIXES, ".conf"))]


def _is_beside_a_ca(path: str) -> bool:
    return any(os.path.exists(os.path.join(os.path.dirname(path), name)) for name in ("ca.key", "pki/ca.key"))


def check_runtime_config(path: str) -> tuple[NodeFault, ...]:
    """Return the damage to containerd's configuration. An empty file is valid, so the caller needs further evidence."""
    return tuple(_damaged("runtime file", [path], certain=False))


def is_damaged(path: str) -> bool:
    """Return whether a file is missing, empty, zeroed or cut short."""
    return not os.path.exists(path) or bool(tuple(_damaged("component file", [path], certain=False)))


def read_runtime_endpoint(path: str) -> str:
    """Return the runtime's endpoint in one of kubelet's configuration files, or an empty string."""
    return _value(_read(path), "containerRuntimeEndpoint")


def read_server(kubeconfigs: Sequence[str]) -> str:
    """Return the server of the first kubeconfig that names one and is intact, or an empty string."""
    contents = ((path, _read(path)) for path in kubeconfigs)
    return next((_value(content, "server") for path, content in contents if not _problem(path, content)), "")


def _read(path: str) -> bytes:
    with contextlib.suppress(OSError):
        if os.path.isfile(path):
            with open(path, "rb") as file:
                return file.read(_MAX_BYTES)
    return b""


def _value(document: bytes, key: str) -> str:
    """Return the first value of a key in YAML or JSON, as kubeadm and kubectl write those."""
    match = re.search(rb'(?m)^[\s-]*"?%b"?: *["\']?([^\s"\',]+)' % key.encode(), document)
    return match[1].decode(errors="replace") if match else ""


def _damaged(kind: FaultKind, paths: Sequence[str], *, certain: bool) -> Iterator[NodeFault]:
    for path in dict.fromkeys(paths):
        if os.path.isfile(path) and os.access(path, os.R_OK) and (problem := _problem(path, _read(path))):
            yield NodeFault(kind=kind, name=path, problem=problem, certain=certain)


def _problem(path: str, content: bytes) -> str:
    if not content.strip(b"\0 \n"):
        return "has only zeros" if b"\0" in content else EMPTY
    if len(content) == _MAX_BYTES:
        return ""
    if path.endswith(_PEM_SUFFIXES):
        return "is cut short" if b"-----BEGIN " in content and not _PEM_BLOCK.search(content) else ""
    if b"\0" in content and not content.startswith((b"\xff\xfe", b"\xfe\xff")):
        return "is partly filled with zeros"
    if path.endswith("_state"):
        try:
            json.loads(content)
        except ValueError:
            return "is not valid JSON"
    return "is cut short" if _is_cut_kubeconfig(content) else ""


def _is_cut_kubeconfig(content: bytes) -> bool:
    """The keys are sorted, so a kubeconfig ends with its user's key."""
    if not re.match(rb"apiVersion: v1\nclusters:\n", content):
        return False
    if b"client-certificate" in content and not _value(content, "client-key"):
        return not _PEM_BLOCK.search(_decode(_value(content, "client-key-data")))
    return b"\nusers:" not in content


def _decode(text: str) -> bytes:
    with contextlib.suppress(ValueError):
        return base64.b64decode(text)
    return b""


def _kernel_settings() -> Iterator[NodeFault]:
    for name, wanted in _KERNEL_SETTINGS.items():
        if (value := _read(f"/proc/sys/{name.replace('.', '/')}").decode().strip()) not in ("", wanted):
            yield NodeFault(kind="sysctl", name=name, problem=f"is {value}", wanted=wanted, certain=True)


def _missing_modules() -> Iterator[NodeFault]:
    """The kernel loads most modules on demand, but not br_netfilter, on which flannel exits.

    Nor does kubeadm's setup load it at boot, unless the operator has followed that step too.
    """
    with contextlib.suppress(OSError):
        uses_flannel = any("flannel" in name for name in os.listdir(_CNI_DIR))
        if uses_flannel and not os.path.exists(_BRIDGE_FILTER):
            yield NodeFault(kind="module", name="br_netfilter", problem="is not loaded, so flannel cannot start")


def _node_in_certificate(path: str) -> str:
    """Return the node name in a client certificate's common name. In DER, a short string follows its length."""
    with contextlib.suppress(OSError, ValueError):
        der = ssl.PEM_cert_to_DER_cert(kubeadm_files.read_certificate(Path(path)))
        if (start := der.find(_NODE_USER)) > 0:
            return der[start + len(_NODE_USER) : start + der[start - 1]].decode()
    return ""


def ask_for_node(kubeconfig: str, node: str) -> NodeFault | None:
    """Read the host's own Node as kubelet does, from the server in its kubeconfig. Raises RequorumError."""
    config = _read(kubeconfig)
    server, context = _value(config, "server"), _tls_context(config)
    try:
        url = urlsplit(server)
        connection = http.client.HTTPSConnection(
            url.hostname or "", url.port or 443, timeout=API_SECONDS, context=context
        )
        if fault := _name_fault(connection.host, connection.port):
            return fault
        with contextlib.closing(connection):
            connection.request("GET", f"{url.path.rstrip('/')}/api/v1/nodes/{quote(node)}")
            response = connection.getresponse()
            status, body = response.status, response.read(_MAX_BYTES)
        document = json.loads(body) if status == _OK else {}
    except (OSError, ValueError, http.client.HTTPException) as err:
        return NodeFault(kind="endpoint", name=server, problem=f"does not answer kubelet: {str(err) or 'timed out'}")
    if status == _NOT_FOUND:
        return NodeFault(kind="node", name=node, problem="does not exist")
    if status != _OK:
        return NodeFault(kind="endpoint", name=server, problem=f"answers kubelet with status {status}")
    conditions = document.get("status", {}).get("conditions", ())
    ready: dict[str, str] = next((condition for condition in conditions if condition.get("type") == "Ready"), {})
    if ready.get("status") == "True":
        return None
    return NodeFault(kind="node", name=node, problem=f"is not Ready: {ready.get('message', 'it has no status')[:300]}")


def _name_fault(name: str, port: int) -> NodeFault | None:
    """Return a fault if a name does not resolve, or if /etc/hosts gives it an address at which no host answers."""
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(name)
        return None
    try:
        socket.create_connection((name, port), API_SECONDS).close()
    except socket.gaierror:
        return NodeFault(kind="endpoint name", name=name, problem="does not resolve")
    except ConnectionRefusedError:
        return None
    except OSError:
        for line in _read("/etc/hosts").decode(errors="replace").splitlines():
            words = line.partition("#")[0].split()
            if name in words[1:]:
                problem = f"leads to {words[0]} in /etc/hosts, which does not answer"
                return NodeFault(kind="endpoint name", name=name, problem=problem)
    return None


def _tls_context(config: bytes) -> ssl.SSLContext:
    def pem(key: str) -> bytes:
        return _decode(_value(config, f"{key}-data")) or _read(_value(config, key))

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = not _value(config, "tls-server-name")
    try:
        context.load_verify_locations(cadata=pem("certificate-authority").decode())
        with open(os.memfd_create("kubelet"), "wb", buffering=0) as file:  # the key must not reach a disk
            file.write(pem("client-certificate") + b"\n" + pem("client-key"))
            context.load_cert_chain(f"/proc/self/fd/{file.fileno()}", password="")
    except (OSError, ValueError, TypeError, AttributeError) as err:
        raise RequorumError("kubelet's kubeconfig has no usable client certificate") from err
    return context
