"""The types that describe a deployment, both as an inventory specifies it and as it is discovered on a host.

General code reads these protocols and a deployment's :class:`Traits`, and never checks the kind. Not every kind can be
specified in an inventory: a container that a systemd unit creates is discovered through that unit.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Protocol, Union

from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.existing.values import ContainerSpec, ExistingDeployment
from requorum.deployments.process.values import ProcessDeployment, ProcessSpec
from requorum.deployments.run_names import MANUAL_FENCE_PREFIX as MANUAL_FENCE_PREFIX
from requorum.deployments.staticpod.values import StaticPodDeployment, StaticPodSpec
from requorum.deployments.systemd.values import SystemdDeployment, UnitSpec
from requorum.deployments.traits import Traits
from requorum.deployments.workload.values import WorkloadDeployment, WorkloadSpec
from requorum.hosts.ssh.address import Address

AnySpec = Union[ProcessSpec, UnitSpec, StaticPodSpec, WorkloadSpec, ContainerSpec]
Deployment = Union[
    ProcessDeployment,
    SystemdDeployment,
    ContainerDeployment,
    StaticPodDeployment,
    WorkloadDeployment,
    ExistingDeployment,
]

SPEC_TYPES: Mapping[str, type[ProcessSpec | UnitSpec | StaticPodSpec | ContainerSpec]] = {
    "systemd": UnitSpec,
    "static-pod": StaticPodSpec,
    "process": ProcessSpec,
    "container": ContainerSpec,
}
"""The spec class for each value of the inventory's ``deployment`` key."""


class DeploymentSpec(Protocol):
    """A deployment as specified in an inventory."""

    @property
    def supervised(self) -> bool:
        """Whether a supervisor on the host, such as systemd or kubelet, starts etcd automatically."""

    @property
    def in_helper(self) -> bool:
        """Whether requorum reaches the member through a helper pod or container."""

    @property
    def needs_local_binaries(self) -> bool:
        """Whether etcd runs with the operator's binaries, because nothing on its host says which to use."""

    @property
    def absence(self) -> str:
        """The clause that says what a host lacks if the deployment is not found there."""

    @property
    def assumed_deployment(self) -> Deployment | None:
        """The deployment that the inventory describes, or None if it cannot be determined without querying the host."""

    def to_inventory(self) -> dict[str, str]:
        """Return this deployment's fields for an inventory file. The result is empty for the default systemd unit."""


class DeploymentInfo(Protocol):
    """A deployment as discovered on a host."""

    @property
    def traits(self) -> Traits:
        """What sets this deployment apart from an etcd that runs directly on its host."""

    @property
    def named(self) -> AnySpec:
        """The spec that identifies this deployment in an inventory."""

    @property
    def supervised(self) -> bool:
        """Whether a supervisor on the host, such as systemd or kubelet, starts etcd automatically."""

    @property
    def in_helper(self) -> bool:
        """Whether requorum reaches the member through a helper pod or container, and starts it there during a run."""

    @property
    def needs_peers(self) -> bool:
        """Whether the member's start script restores a snapshot over its data if a peer is down."""

    @property
    def wanted(self) -> bool:
        """Whether the service was running, or enabled at boot, before it was fenced."""

    @property
    def fenced_by(self) -> str:
        """The run that had fenced the member at the time of discovery, or an empty string."""

    @property
    def user(self) -> str:
        """The user that etcd runs as, or an empty string if unknown."""

    @property
    def units(self) -> tuple[str, ...]:
        """The systemd units that run the member."""

    @property
    def files(self) -> tuple[str, ...]:
        """The paths of the member's configuration files."""

    @property
    def written_to(self) -> tuple[str, ...]:
        """The location of the server log, in the format that :mod:`requorum.survey.readers.server_log` expects."""

    @property
    def programs_in(self) -> str:
        """The host directory that contains the member's etcd binary, or an empty string if there is no known directory."""

    @property
    def image(self) -> str:
        """The container image that contains etcd, or an empty string if etcd runs directly on the host."""

    @property
    def sealed_by(self) -> str:
        """The socket of a container runtime from which requorum cannot extract the etcd binaries.

        It is empty unless the member is a static pod on a runtime other than containerd.
        """

    @property
    def version(self) -> str:
        """The etcd version according to the image tag, or an empty string if unknown."""

    @property
    def takes_variables(self) -> bool:
        """Whether an environment variable can override a setting for a single start."""

    def upgrade(self, version: str, host: str, /) -> str:
        """Return instructions for switching the member to etcd ``version``.

        Return an empty string for a plain process, because its etcd binary is chosen with ``--etcd-dir``.
        """


def default_spec(address: Address) -> AnySpec:
    """Return the spec of a host of which only the address is known."""
    return WorkloadSpec() if address.workload else UnitSpec()


def traits_of(deployment: DeploymentInfo | None) -> Traits:
    """Return a deployment's traits, or the defaults if the deployment is unknown."""
    return deployment.traits if deployment else Traits()


def with_node_address(deployment: Deployment, rewrite: Callable[[str], str]) -> Deployment:
    """Return a deployment with ``rewrite`` applied to its node's address, if it records one."""
    if isinstance(deployment, StaticPodDeployment):
        return replace(deployment, node_ip=rewrite(deployment.node_ip))
    return deployment
