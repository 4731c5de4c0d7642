"""The types that describe a member in a StatefulSet or a container. Its host's address says which."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar, Literal

from requorum.deployments.traits import Traits
from requorum.hosts.system import helper
from requorum.hosts.workload_target import Target

FENCE_NOTE = "requorum has fenced this container from its host, so etcd refuses to start."
"""The content of a fence file that was written without a helper."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadSpec:
    """The deployment of every host whose address names a pod or container."""

    keys: ClassVar[tuple[str, ...]] = ()
    absence: ClassVar[str] = "no pod or container runs etcd"
    needs_local_binaries: ClassVar[bool] = False
    supervised: ClassVar[bool] = False
    in_helper: ClassVar[bool] = True
    assumed_deployment: ClassVar[None] = None

    def to_inventory(self) -> dict[str, str]:
        return {}


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadDeployment:
    """A member in a pod or container. During a run, requorum starts its etcd in the helper, like a plain process.

    - ``label``: the StatefulSet or container, for messages
    - ``data_dir``: where the fence is
    - ``storage``: the claim, volume or host path that holds it, for messages
    - ``missing_claim``: the name of that claim, if it was deleted or has no volume
    - ``other_data_dirs``: the paths in the helper at which other data was found, each with where it comes from
    - ``unsearched``: the other places that may have data, each with why it could not be read
    - ``replicas``: the StatefulSet's count before the member was fenced
    - ``scripted``: whether Bitnami's script starts etcd, or one that keeps the same files
    - ``needs_peers``: whether that script restores a snapshot over the member's data if a peer is down
    """

    target: Target
    label: str
    data_dir: str
    wanted: bool
    replicas: int = 0
    scripted: bool = False
    needs_peers: bool = False
    fenced_by: str = ""
    storage: str = field(default="", compare=False)
    missing_claim: str = field(default="", compare=False)
    other_data_dirs: tuple[tuple[str, str], ...] = field(default=(), compare=False)
    unsearched: tuple[tuple[str, str], ...] = field(default=(), compare=False)
    kind: Literal["workload"] = "workload"

    supervised: ClassVar[bool] = False
    in_helper: ClassVar[bool] = True
    user: ClassVar[str] = ""
    units: ClassVar[tuple[str, ...]] = ()
    files: ClassVar[tuple[str, ...]] = ()
    written_to: ClassVar[tuple[str, ...]] = ()
    programs_in: ClassVar[str] = helper.BINARIES
    image: ClassVar[str] = ""
    sealed_by: ClassVar[str] = ""
    version: ClassVar[str] = ""
    takes_variables: ClassVar[bool] = True

    @property
    def traits(self) -> Traits:
        return Traits(
            handed_back=True,
            target=self.target,
            url_has_host_name=True,
            scaled_down_to=None if self.wanted else self.replicas,
            missing_claim=self.missing_claim,
        )

    @property
    def named(self) -> WorkloadSpec:
        return WorkloadSpec()

    @property
    def fence_file(self) -> str:
        """etcd 3.4 to 3.7 refuse to start in a data dir that has a file of this name, and change nothing there."""
        return f"{self.data_dir}/proxy"

    def upgrade(self, version: str, _: str) -> str:
        return f"change the image of the {self.label} to etcd {version}"
