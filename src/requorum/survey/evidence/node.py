"""What keeps Kubernetes down on a control plane host, apart from etcd's own data."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

FaultKind = Literal[
    "runtime db",
    "runtime file",
    "runtime setting",
    "runtime down",
    "kubelet state",
    "kubelet certificate",
    "kubelet file",
    "resolver",
    "sysctl",
    "kubelet down",
    "image files",
    "image missing",
    "manifest",
    "component file",
    "api server",
    "endpoint name",
    "endpoint",
    "component down",
    "host name",
    "node",
    "module",
]
"""The ways in which a link can be broken, in the order in which the links depend on each other."""
OF_RUNTIME: tuple[FaultKind, ...] = ("runtime db", "image files", "image missing")
"""The faults that a repair of the runtime's state removes."""
REPAIRABLE: tuple[FaultKind, ...] = (*OF_RUNTIME, "kubelet state")
"""The faults that a recovery removes with ``--repair-files``."""
REGENERATED: tuple[FaultKind, ...] = ("runtime file", "kubelet file", "manifest", "component file")
"""The damaged files that no program writes again by itself. ``requorum regenerate`` looks for their content."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFault:
    """A broken link.

    - ``name``: the file, setting, image, pod, URL or name in question.
    - ``problem``: what is wrong with it, as a predicate.
    - ``wanted``: the value that a setting or name must have.
    - ``certain``: whether a start of the host's static pods must fail on it.
    """

    kind: FaultKind
    name: str
    problem: str
    wanted: str = ""
    certain: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Image:
    """An image that a static pod needs, and the ``program`` in it."""

    name: str
    program: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Containerd:
    """A host's containerd: its unit, its socket, its root directory, and the images of the static pods."""

    unit: str
    socket: str
    root: str
    images: tuple[Image, ...] = ()
    serves_cri: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts:
    """The state of the links from a host's container runtime to its Node. The defaults mean that none is broken.

    - ``containerd``: known only if a static pod is not running.
    - ``starting``: whether kubelet has just started, so that a pod or the Node may merely not be ready yet.
    - ``unexamined``: the links that could not be examined, each with the reason.
    """

    faults: tuple[NodeFault, ...] = ()
    containerd: Containerd | None = None
    starting: bool = False
    unexamined: tuple[str, ...] = ()
