"""What a helper can tell about a member's network and its machine. It has only the member's volumes."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, cast

from requorum.base.errors import RequorumError
from requorum.deployments.config import MemberConfig
from requorum.deployments.controlplane import components
from requorum.deployments.workload import configuration
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.workloads import statefulset
from requorum.hosts.workloads.connection import HelperConnection


@dataclass(frozen=True, slots=True)
class InHelper:
    """The surroundings of a member in a pod or container. See :class:`requorum.deployments.surroundings.OnHost`."""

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
