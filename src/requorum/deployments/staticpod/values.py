"""Static pods: etcd's as an inventory names it and as it is found, and those of the control plane."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, Literal

from requorum.etcd.versions import of_image


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedPod:
    """The pod by its ``manifest``; empty where that lies in kubelet's own folder."""

    manifest: str = ""

    keys: ClassVar[tuple[str, ...]] = ("manifest",)
    supervised: ClassVar[bool] = True
    unseen: ClassVar[None] = None

    @classmethod
    def read(cls, written: Mapping[str, object], _: Path) -> NamedPod:
        manifest = str(written.get("manifest") or "")
        if manifest and not manifest.startswith("/"):
            raise ValueError("manifest must be a whole path")
        return cls(manifest=manifest)

    def as_written(self) -> dict[str, str]:
        return {"deployment": "static-pod"}


@dataclass(frozen=True, slots=True, kw_only=True)
class StaticPodDeployment:
    """etcd as a static pod that kubelet runs.

    ``manifests`` are the files in kubelet's folder that run it, the member's own first; copies that were left there are
    run, too. ``pod``, ``namespace`` and ``container`` are its names in the runtime, whose ``socket`` kubelet talks to.
    ``wanted``: kubelet ran, or was to run at
    boot, before anybody fenced it. ``fenced_by`` is the run that had fenced it when it was found. ``node`` is the name that
    kubelet has, ``node_ip`` the address that it was given, if any. ``logs`` is its podLogsDir, empty for the default.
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
    kind: Literal["static-pod"] = "static-pod"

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
        return f"name an image of etcd {version} in {self.manifest} on {host}"

    @property
    def named(self) -> NamedPod:
        return NamedPod(manifest=self.manifest)

    @property
    def manifest(self) -> str:
        """The member's own manifest, where it lies when nobody has fenced it."""
        return self.manifests[0] if self.manifests else ""

    @property
    def version(self) -> str:
        """etcd's version by the tag of its image; empty where that does not tell."""
        return of_image(self.image)


@dataclass(frozen=True, slots=True, kw_only=True)
class ControlPod:
    """A static pod of the control plane: its manifest where it lies when nobody has fenced it, the ``program`` in it, and
    its names in the runtime, whose ``socket`` kubelet talks to. ``fences`` are the runs that keep it out of kubelet's folder,
    ``fenced_by`` the first of them."""

    manifest: str
    program: str
    pod: str
    namespace: str
    socket: str
    fenced_by: str = ""
    fences: tuple[str, ...] = ()
    images: tuple[str, ...] = ()
