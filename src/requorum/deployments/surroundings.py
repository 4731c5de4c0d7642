"""What a member's connection can tell about its network and its machine.

On a host, requorum sees what etcd sees. A helper has only the member's volumes. Unlike a driver, this interface also
works for a member whose deployment could not be read.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from requorum.deployments import name_resolution
from requorum.deployments.config import MemberConfig
from requorum.hosts.connection import Connection
from requorum.hosts.remote import RemoteConnection

if TYPE_CHECKING:
    from requorum.deployments.helper_surroundings import InHelper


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


def of(host: Connection) -> "OnHost | InHelper":
    """Return the surroundings of the member behind a connection."""
    address = host.address if isinstance(host, RemoteConnection) else None
    if address and address.workload:
        from requorum.deployments.helper_surroundings import InHelper
        from requorum.hosts.workloads.connection import HelperConnection

        if isinstance(host, HelperConnection):  # the login to its engine's host has the same address
            return InHelper(host)
    return OnHost(host)
