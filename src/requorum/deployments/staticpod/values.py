"""The types that describe the static pods of etcd and the control plane."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, Literal

from requorum.deployments.traits import Traits
from requorum.etcd.versions import from_image
from requorum.hosts.system.ending import Ending


@dataclass(frozen=True, slots=True, kw_only=True)
class StaticPodSpec:
    """The inventory settings for an etcd static pod.

    If ``manifest`` is empty, requorum looks for etcd's manifest in kubelet's manifest directory.
    """

    manifest: str = ""

    keys: ClassVar[tuple[str, ...]] = ("manifest",)
    absence: ClassVar[str] = "no static pod manifest runs etcd"
    needs_local_binaries: ClassVar[bool] = False
    supervised: ClassVar[bool] = True
    in_helper: ClassVar[bool] = False
    assumed_deployment: ClassVar[None] = None

    @classmethod
    def from_inventory(cls, fields: Mapping[str, object], _: Path) -> StaticPodSpec:
        manifest = str(fields.get("manifest") or "")
        if manifest and not manifest.startswith("/"):
            raise ValueError("manifest must be an absolute path")
        return cls(manifest=manifest)

    def to_inventory(self) -> dict[str, str]:
        return {"deployment": "static-pod"}


@dataclass(frozen=True, slots=True, kw_only=True)
class StaticPodDeployment:
    """An etcd member that kubelet runs as a static pod.

    - ``manifests``: the member's manifest, followed by any stray copies, which kubelet also runs
    - ``pod``: the pod's name in the container runtime
    - ``container``: the name of the etcd container
    - ``socket``: the container runtime's socket
    - ``wanted``: whether kubelet was running, or enabled at boot, before it was fenced
    - ``fenced_by``: the run that had fenced the member at the time of discovery
    - ``node``: kubelet's node name
    - ``node_ip``: the node's configured address, if any
    - ``logs``: kubelet's podLogsDir; empty for the default
    - ``kubelet_root``: kubelet's root directory
    """

    manifests: tuple[str, ...] = ()
    image: str = ""
    pod: str = ""
    namespace: str = ""
    container: str = ""
    socket: str = ""
    user: str = "root"
    wanted: bool = False
    fenced_by: str = ""
    node: str = ""
    node_ip: str = ""
    logs: str = field(default="", compare=False)  # older plans lack it
    kubelet_root: str = field(default="", compare=False)
    kind: Literal["static-pod"] = "static-pod"

    in_helper: ClassVar[bool] = False
    needs_peers: ClassVar[bool] = False
    supervised: ClassVar[bool] = True
    units: ClassVar[tuple[str, ...]] = ("kubelet.service",)
    programs_in: ClassVar[str] = ""
    takes_variables: ClassVar[bool] = False

    @property
    def files(self) -> tuple[str, ...]:
        return self.manifests

    @property
    def written_to(self) -> tuple[str, ...]:
        return ("pod", self.namespace, self.pod, self.container, self.logs) if self.container else ()

    @property
    def sealed_by(self) -> str:
        return "" if "containerd" in self.socket else self.socket

    def upgrade(self, version: str, host: str) -> str:
        return f"change the image in {self.manifest} on {host} to etcd {version}"

    @property
    def traits(self) -> Traits:
        return Traits(
            needs_kubelet=True,
            definition=self.manifest,
            manifest=self.manifest,
            pod=self.pod,
            runtime_socket=self.socket,
            node=self.node,
            node_ip=self.node_ip,
        )

    @property
    def named(self) -> StaticPodSpec:
        return StaticPodSpec(manifest=self.manifest)

    @property
    def manifest(self) -> str:
        """The path of the member's manifest when it is not fenced."""
        return self.manifests[0] if self.manifests else ""

    @property
    def version(self) -> str:
        """The etcd version according to the image tag, or an empty string if the tag has none."""
        return from_image(self.image)


@dataclass(frozen=True, slots=True, kw_only=True)
class ControlPod:
    """A static pod of the Kubernetes control plane.

    - ``manifest``: the path of the manifest when it is not fenced
    - ``program``: the component, such as ``kube-apiserver``
    - ``pod``: the pod's name in the container runtime
    - ``socket``: the container runtime's socket
    - ``fences``: the IDs of all runs that have fenced the pod
    - ``fenced_by``: one of those IDs; empty if the pod is not fenced
    """

    manifest: str
    program: str
    pod: str
    namespace: str
    socket: str
    fenced_by: str = ""
    fences: tuple[str, ...] = ()
    images: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Daemon:
    """kubelet or a container runtime that is down, or keeps restarting.

    - ``state``: the unit's state, such as "failed (failed)"
    - ``obstacle``: why no start can succeed, as measured now; ``path`` is the file in question
    - ``error``: what is wrong with its configuration, if that is known
    - ``disabled``: whether the unit is not started at boot
    """

    unit: str
    state: str
    ending: Ending
    obstacle: Literal["", "masked", "no-program", "no-config", "bad-config"] = ""
    path: str = ""
    error: str = ""
    disabled: bool = False
    installed: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class CgroupMismatch:
    """The cgroup drivers of kubelet and the runtime, which differ.

    - ``kubelet_config``: the file that sets kubelet's driver; empty for a flag, a drop-in or the default
    - ``runtime_line``: whether ``runtime_config`` has the line ``SystemdCgroup = false``
    - ``unified``: whether the host uses cgroup v2
    - ``per_pod``: whether kubelet creates a cgroup for each pod
    """

    kubelet: str
    runtime: str
    runtime_unit: str
    runtime_config: str
    runtime_line: bool = False
    kubelet_config: str = ""
    unified: bool = False
    per_pod: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class KubeletEvidence:
    """What keeps kubelet from running a static pod. The defaults mean that nothing was found.

    - ``fenced``: whether requorum has fenced kubelet
    - ``swaps``: the active swap devices, unless kubelet is configured to tolerate them
    - ``certain``: whether all of kubelet's settings are known
    """

    kubelet: Daemon | None = None
    runtime: Daemon | None = None
    fenced: bool = False
    swaps: tuple[str, ...] = ()
    swap_in_fstab: bool = False
    certain: bool = False
    cgroups: CgroupMismatch | None = None
