"""How etcd is deployed: as an inventory names it, and as it is found on a host; and what every kind answers of itself.

Nobody outside this folder asks which kind a member is of. Some kinds are found only, under the name of another.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol, Union

from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.process.values import NamedProcess, ProcessDeployment
from requorum.deployments.staticpod.values import NamedPod, StaticPodDeployment
from requorum.deployments.systemd.values import NamedUnit, SystemdDeployment

BY_HAND = "fence-"
"""How the name of a fence begins that belongs to no run: ``requorum fence --lift`` takes it away."""

Named = Union[NamedProcess, NamedUnit, NamedPod]
Deployment = Union[ProcessDeployment, SystemdDeployment, ContainerDeployment, StaticPodDeployment]

NAMED: Mapping[str, type[NamedProcess | NamedUnit | NamedPod]] = {
    "systemd": NamedUnit,
    "static-pod": NamedPod,
    "process": NamedProcess,
}
"""By the word that an inventory has for each."""


class DeploymentSpec(Protocol):
    """What a deployment answers that an inventory names."""

    @property
    def supervised(self) -> bool:
        """Something on its host starts it by itself."""

    @property
    def unseen(self) -> Deployment | None:
        """What is known of it before its host was asked; None where only the host can tell."""

    def as_written(self) -> dict[str, str]:
        """How requorum's own inventory writes it; empty for the usual unit."""


class DeploymentInfo(Protocol):
    """What a deployment answers that was found on a host."""

    @property
    def named(self) -> Named:
        """As an inventory would name it."""

    @property
    def supervised(self) -> bool:
        """Something on its host starts it by itself."""

    @property
    def wanted(self) -> bool:
        """It ran, or was to run at boot, before anybody fenced it."""

    @property
    def fenced_by(self) -> str:
        """The run that had fenced it when it was found."""

    @property
    def user(self) -> str:
        """Whom it runs as; empty where nothing on its host says so."""

    @property
    def units(self) -> tuple[str, ...]:
        """The units that it runs by."""

    @property
    def files(self) -> tuple[str, ...]:
        """Where it is written down."""

    @property
    def written_to(self) -> tuple[str, ...]:
        """Where its etcd writes its log, in the words of :func:`requorum.survey.readers.server_log.read`."""

    @property
    def programs_in(self) -> str:
        """The folder of the etcd that it runs; empty where that is not the host's."""

    @property
    def image(self) -> str:
        """The image that its etcd lies in; empty where it is the host's."""

    @property
    def sealed_by(self) -> str:
        """The runtime out of whose images nothing can be taken."""

    @property
    def version(self) -> str:
        """etcd's version by name alone; empty where nothing tells."""

    @property
    def takes_variables(self) -> bool:
        """A setting can be given to one start by a variable."""

    def upgrade(self, version: str, host: str, /) -> str:
        """What to do so that it runs another version; empty where it is started with the programs of --etcd-dir."""
