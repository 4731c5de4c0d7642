"""The types that describe etcd in an existing container, whose files are reached from its host."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Literal

from requorum.deployments.traits import Traits
from requorum.deployments.workload.values import FENCE_NOTE as FENCE_NOTE


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerSpec:
    """The inventory settings for an existing container. Without a ``name``, the container is discovered."""

    name: str = ""

    keys: ClassVar[tuple[str, ...]] = ("name",)
    needs_local_binaries: ClassVar[bool] = False
    supervised: ClassVar[bool] = True
    in_helper: ClassVar[bool] = False
    assumed_deployment: ClassVar[None] = None

    @classmethod
    def from_inventory(cls, fields: Mapping[str, object], _: Path) -> ContainerSpec:
        name = str(fields.get("name") or "")
        if name and not re.fullmatch(r"[A-Za-z0-9][\w.-]*", name):
            raise ValueError(f"{name!r} is not the name of a container")
        return cls(name=name)

    @property
    def absence(self) -> str:
        return f"no container is named {self.name}" if self.name else "no container runs etcd"

    def to_inventory(self) -> dict[str, str]:
        return {"deployment": "container", **({"name": self.name} if self.name else {})}


@dataclass(frozen=True, slots=True, kw_only=True)
class ExistingDeployment:
    """An etcd member in a container that requorum stops and starts, but never creates, edits or removes.

    - ``engine``: the path of the engine's client
    - ``data_dir``: the data dir on the host
    - ``user``: a numeric user ID, or ``root``
    - ``policy``: the restart policy without a fence
    - ``duplicates``: other etcd containers with the same data dir, such as one that an upgrade left behind
    """

    engine: str
    name: str
    image: str
    version: str
    data_dir: str
    user: str
    policy: str
    wanted: bool
    units: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    duplicates: tuple[str, ...] = ()
    fenced_by: str = ""
    kind: Literal["existing-container"] = "existing-container"

    in_helper: ClassVar[bool] = False
    needs_peers: ClassVar[bool] = False
    supervised: ClassVar[bool] = True
    programs_in: ClassVar[str] = ""
    sealed_by: ClassVar[str] = ""
    takes_variables: ClassVar[bool] = False

    @property
    def traits(self) -> Traits:
        return Traits(listening_units=self.units, fixed_settings=True, container=self.name, engine=self.engine)

    @property
    def named(self) -> ContainerSpec:
        return ContainerSpec(name=self.name)

    @property
    def written_to(self) -> tuple[str, ...]:
        return "container", self.engine, self.name

    @property
    def fence_file(self) -> str:
        """etcd 3.4 to 3.7 refuse to start in a data dir that has a file of this name, and change nothing there."""
        return f"{self.data_dir}/proxy"

    def upgrade(self, version: str, host: str) -> str:
        return f"create container {self.name} on {host} again, from an etcd {version} image"
