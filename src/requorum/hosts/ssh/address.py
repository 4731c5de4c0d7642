"""The connection settings of a host."""

from __future__ import annotations

from dataclasses import dataclass

from requorum.hosts.workload_target import Target


@dataclass(frozen=True, slots=True, kw_only=True)
class Address:
    """The ssh settings for a host. Empty fields default to the operator's ``ssh_config``.

    - ``local``: whether the host is this machine, so that ssh is not used.
    - ``python``: the interpreter to try first.
    - ``via``: the bastion named in the inventory, if any. ``ssh_config`` may define other jump hosts.
    - ``workload``: the pod or container that takes the place of a host, if any.
    """

    host: str
    local: bool = False
    user: str = ""
    port: int = 0
    key: str = ""
    ssh_args: tuple[str, ...] = ()
    python: str = ""
    via: Address | None = None
    workload: Target | None = None

    @property
    def place(self) -> tuple[str, str]:
        """What tells two members' places apart, whichever login reaches them."""
        return self.host, self.workload.name if self.workload else ""

    @property
    def uses_ssh(self) -> bool:
        """Whether requorum logs in to ``host``."""
        return not self.local and (self.workload is None or self.workload.over_ssh)


HERE = Address(host="localhost", local=True)
