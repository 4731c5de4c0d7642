"""Runbook commands for the Kubernetes components that run as units or containers."""

from collections.abc import Iterator, Sequence
from pathlib import Path

from requorum.base.shell.shellwords import INTO, THEN, Line, line
from requorum.deployments.container import fences
from requorum.deployments.controlplane.components import unit_names
from requorum.deployments.controlplane.values import Service
from requorum.deployments.systemd.manual_commands import RELOAD, fence_drop_in, systemctl


def fence(services: Sequence[Service], run: str) -> Iterator[Line]:
    """Yield the commands that stop services, and keep them stopped after a reboot."""
    for service in services:
        if service.engine:
            yield _set_policy(service, "no")
        else:
            path = fence_drop_in(service.unit, run)
            text = r"# fenced by requorum run %s\n[Unit]\nConditionPathExists=!%s\n"
            yield line("mkdir", "-p", Path(path).parent, THEN, "printf", text, run, path, INTO, path)
    if unit_names(services):
        yield line(*RELOAD)
    yield from apply("stop", services)


def release(services: Sequence[Service], run: str) -> Iterator[Line]:
    """Yield the commands that lift the fences of ``run``, and start the services that were running or enabled."""
    if names := unit_names(services):
        yield line("rm", "-f", *(fence_drop_in(name, run) for name in names), THEN, *RELOAD)
    for service in services:
        if service.engine:
            yield _set_policy(service, service.restart_policy or "no")
            yield line("rm", "-f", fences.record_path(service.engine, service.unit, run))
    yield from apply("start", [service for service in services if service.wanted])


def apply(verb: str, services: Sequence[Service]) -> Iterator[Line]:
    """Yield the commands that ``start`` or ``stop`` services."""
    if names := unit_names(services):
        yield line(*systemctl(verb, *names))
    yield from (line(service.engine, verb, service.unit) for service in services if service.engine)


def _set_policy(service: Service, policy: str) -> Line:
    note = "skip this if Podman lacks the option" if service.engine.endswith("podman") else ""
    return line(service.engine, "update", f"--restart={policy}", service.unit, note=note)
