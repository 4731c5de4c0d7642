"""What a member's connection can tell about its network and its machine.

On a host, requorum sees what etcd sees. A helper has only the member's volumes. Unlike a driver, this interface also
works for a member whose deployment could not be read.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, cast

from requorum.base.errors import RequorumError
from requorum.deployments import name_resolution
from requorum.deployments.config import MemberConfig
from requorum.deployments.controlplane import components
from requorum.deployments.workload import configuration
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.workloads import statefulset
from requorum.hosts.workloads.connection import HelperConnection


@dataclass(frozen=True, slots=True)
class OnHost:
    """The surroundings of a member on a host.

    ``is_machine`` says whether the connection is a login to a machine, with its users, services and directories.
    """

    host: Connection
    is_machine: ClassVar[bool] = True

    def reaches_peers(self) -> bool:
        """Return whether requorum may connect wherever the member's etcd may."""
        return True

    def refresh_processes(self) -> None:
        """Make the next look at the member's processes current. On a host, each one is."""

    def peer_urls(self, config: MemberConfig, registered: Sequence[str]) -> tuple[str, ...]:
        """Return the URLs at which the peers reach a member whose disk has ``registered`` none of those in ``config``."""
        return name_resolution.peer_urls_on_host(self.host, config, registered)

    def edited_peer_urls(self, config: MemberConfig, planned: Sequence[str]) -> tuple[str, ...]:
        """Return the peer URLs of a configuration that was read again during a run."""
        return name_resolution.working_peer_urls(self.host, config, planned) or name_resolution.peer_urls(config)

    def unresolved_names(self, config: MemberConfig, registered: Sequence[str]) -> tuple[str, ...]:
        """Return the names of the member and its peers that do not resolve."""
        return name_resolution.unresolved_names(self.host, config, registered)

    def listeners_for_endpoint(self, config: MemberConfig) -> tuple[str, ...]:
        """Return the URLs at which the member can be asked, if its advertised client URL does not resolve."""
        return name_resolution.listeners_for_endpoint(self.host, config)

    def transfer_address(self) -> str:
        """Return the address for transfers between members, or an empty string to use the peer URL."""
        return ""

    def why_api_server_is_out_of_reach(self) -> str:
        """Return a reason if an API server on the member's machine cannot be stopped through this connection."""
        return ""

    def has_placeholder(self) -> bool:
        """Return whether a run has left the member out, and a placeholder keeps it from starting."""
        return False

    def where_credentials_are(self) -> str:
        """Return a hint on where the deployment keeps the credentials of etcd's root user, if that is known."""
        return ""


@dataclass(frozen=True, slots=True)
class InHelper:
    """The surroundings of a member in a pod or container. See :class:`OnHost`."""

    host: HelperConnection
    is_machine: ClassVar[bool] = False

    def reaches_peers(self) -> bool:
        return False  # a network policy may admit only etcd's own pods

    def refresh_processes(self) -> None:
        self.host.refresh_processes()

    def peer_urls(self, config: MemberConfig, registered: Sequence[str]) -> tuple[str, ...]:
        return configuration.with_membership(self.host, config, registered)

    def edited_peer_urls(self, config: MemberConfig, planned: Sequence[str]) -> tuple[str, ...]:
        return self.peer_urls(config, planned)

    def unresolved_names(self, config: MemberConfig, registered: Sequence[str]) -> tuple[str, ...]:
        return ()  # the name of a pod or container exists only while it runs

    def listeners_for_endpoint(self, config: MemberConfig) -> tuple[str, ...]:
        return ()

    def transfer_address(self) -> str:
        return self.host.describe().helper_address

    def why_api_server_is_out_of_reach(self) -> str:
        """The operator selected only the container, and the API server may use another etcd, so it is not stopped."""
        target = self.host.address.workload
        if target and not target.statefulset:
            machine = cast("Connection | None", self.host.engine_host) or LocalConnection()
            with contextlib.suppress(RequorumError, OSError):  # the machine need not have systemd or /proc
                if components.has_api_server(machine):
                    return "an API server is outside the selected container; to include it, use `--hosts` alone"
        return ""

    def has_placeholder(self) -> bool:
        return self.host.describe().left_out

    def where_credentials_are(self) -> str:
        target = self.host.address.workload
        return statefulset.of(target).root_certificate_hint if target and target.statefulset else ""


def of(host: Connection) -> OnHost | InHelper:
    """Return the surroundings of the member behind a connection."""
    return InHelper(host) if isinstance(host, HelperConnection) else OnHost(host)
