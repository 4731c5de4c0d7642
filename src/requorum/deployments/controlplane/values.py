"""The stored description of a component that runs as a unit or a container."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Service:
    """A Kubernetes component that runs as a systemd unit, or as a Docker or Podman container.

    - ``unit``: the name of the unit or container.
    - ``active``: its state, in systemd's terms.
    - ``wanted``: whether it is running or enabled at boot. If it is fenced, this is its state before fencing.
    - ``fences``: the IDs of the runs that have fenced it.
    - ``fenced_by``: the first of those IDs.
    - ``program``: the component, such as ``kube-apiserver``.
    - ``engine``: the path of the container engine's client; empty for a unit.
    - ``restart_policy``: a container's restart policy before fencing.
    """

    unit: str
    active: str
    wanted: bool
    fenced_by: str = ""
    fences: tuple[str, ...] = ()
    program: str = ""
    engine: str = ""
    restart_policy: str = ""

    def __post_init__(self) -> None:
        if not self.program:  # earlier releases found only units that are named after their program
            object.__setattr__(self, "program", self.unit.rsplit(".", 1)[0])
