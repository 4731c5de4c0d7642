"""Keep an existing container stopped, even after a reboot, without removing or renaming it.

The fence turns off the container's restart policy, and fences the systemd units that start it. Each run that needs the
container stopped has one record in :data:`DIRECTORY`. The fence does not block a manual ``docker start``.

Invariants:

1. A record is written before anything is changed, and removed after everything is restored.
2. Every record of a container describes its state before the first fence.
3. The restart policy is restored only with the last record.
"""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import msgspec

from requorum.base.errors import RequorumError
from requorum.base.serialization import decoding
from requorum.deployments.container import engines, restarts
from requorum.deployments.container.engines import Container
from requorum.hosts.connection import Connection
from requorum.hosts.system import container_state, files, systemd

DIRECTORY = Path("/var/lib/requorum-fences")
GRACE_SECONDS = 10.0
_PODMAN_BOOT_UNIT = "podman-restart.service"


@dataclass(frozen=True, slots=True, kw_only=True)
class Supervision:
    """How a container is started when it is not fenced. This is also the content of a record.

    - ``policy``: its restart policy
    - ``units``: the systemd units that start it
    - ``wanted``: whether it was running, or set to start at boot
    - ``fences``: the runs that have fenced it
    """

    policy: str
    units: tuple[str, ...]
    wanted: bool
    fences: tuple[str, ...] = ()


def record_path(engine: str, name: str, run: str) -> Path:
    """Return the path of the file that records a run's fence on a container."""
    return DIRECTORY / f"{os.path.basename(engine)}@{name}@{run}.json"


def encode(before: Supervision) -> bytes:
    """Return the content of a record."""
    return msgspec.json.encode(replace(before, fences=()))


def list_runs(host: Connection, engine: str, name: str) -> tuple[str, ...]:
    """Return the runs that have fenced a container, without querying the engine."""
    prefix = record_path(engine, name, "").stem
    records = [Path(entry) for entry in host.call(files.list_dir, DIRECTORY) if entry.startswith(prefix)]
    return tuple(record.stem.removeprefix(prefix) for record in records if record.suffix == ".json")


def _read_record(host: Connection, engine: str, name: str) -> Supervision | None:
    if not (runs := list_runs(host, engine, name)):
        return None
    path = record_path(engine, name, runs[0])
    try:
        return replace(decoding.from_json(host.call(files.read_head, path, 1 << 16), Supervision), fences=runs)
    except decoding.ERRORS as err:
        hint = f"delete the file, then check the restart policy of container {name}"
        raise RequorumError(f"{host.name}: the fence record {path} is damaged: {err}", hint=hint) from err


def read_supervision(host: Connection, container: Container) -> Supervision:
    """Return how a container is started. For a fenced container, return its state before the fence."""
    if recorded := _read_record(host, container.engine, container.name):
        return recorded
    units = engines.units_of(container, engines.list_engine_units(host))
    return Supervision(
        policy=container.policy,
        units=tuple(unit.name for unit in units),
        wanted=container.active or container.policy == "always" or any(unit.wanted for unit in units),
    )


def fence(
    host: Connection, engine: str, name: str, run: str, *, grace: float = GRACE_SECONDS, blocked: bool = False
) -> None:
    """Fence and stop a container, and keep the fences of other runs. Do nothing if the container does not exist.

    Its process is killed after ``grace`` seconds. ``blocked`` states that the caller has made a start harmless.
    """
    if (container := engines.find(host, engine, name)) is None:
        return
    before = read_supervision(host, container)
    if container.details["HostConfig"].get("AutoRemove") and not before.units:
        raise RequorumError(
            f"{host.name}: stopping container {name} would remove it", hint="create it again without `--rm`"
        )
    if run not in before.fences:
        host.call(files.make_dir, DIRECTORY)
        host.call(files.write_durably, record_path(engine, name, run), encode(before))
    if container.policy != "no":
        _disable_restarts(host, container, blocked=blocked)
    host.call(systemd.fence, before.units, run, shared=True)
    stop(host, engine, name, grace)


def _disable_restarts(host: Connection, container: Container, *, blocked: bool) -> None:
    """Turn off the restart policy. Older Podman cannot, but only its boot unit restarts a container that was stopped."""
    engine = container.engine
    if os.path.basename(engine) == "docker" or "--restart" in engines.run(host, engine, "update", "--help"):
        try:
            engines.run(host, engine, "update", "--restart=no", container.name)
        except engines.EngineError:  # Docker rejects the update if the process exits meanwhile, as in a restart loop
            stop(host, engine, container.name)
            engines.run(host, engine, "update", "--restart=no", container.name)
    elif not blocked and host.call(systemd.show_units, [_PODMAN_BOOT_UNIT])[0].enabled == "enabled":
        raise RequorumError(
            f"{host.name}: this Podman cannot change a restart policy, so a reboot would start {container.name}",
            hint=f"run `systemctl disable {_PODMAN_BOOT_UNIT}` on {host.name}, and enable it again after the run",
        )


def stop(host: Connection, engine: str, name: str, grace: float = GRACE_SECONDS) -> None:
    """Stop a container if it exists, and kill its process after ``grace`` seconds."""

    def send_stop() -> None:
        engines.run(host, engine, "stop", "-t", f"{grace:.0f}", name, seconds=grace + restarts.REMOVE_SECONDS)

    def inspect() -> Mapping[str, Any] | None:
        container = engines.find(host, engine, name)
        return container.details if container else None

    if inspect():
        container_state.stop(f"{host.name}: container {name}", send_stop, inspect)


def unfence(host: Connection, engine: str, name: str, runs: Sequence[str] = ()) -> None:
    """Lift the fences of ``runs``, or all fences if ``runs`` is empty, without starting the container."""
    before = _read_record(host, engine, name)
    if before is None or not (lifted := [run for run in before.fences if not runs or run in runs]):
        return
    if len(lifted) == len(before.fences) and before.policy != "no":
        container = engines.find(host, engine, name)
        if container and container.policy == "no":  # otherwise, its installer has set a policy since the fence
            engines.run(host, engine, "update", f"--restart={before.policy}", name)
    host.call(systemd.unfence, before.units, lifted)
    for run in lifted:
        host.call(files.remove_created, record_path(engine, name, run))
    host.call(files.remove_if_empty, DIRECTORY)


def start(host: Connection, engine: str, name: str, units: Sequence[str]) -> None:
    """Start a container, through its ``units`` if it has any. Do nothing while it is fenced."""
    if list_runs(host, engine, name):
        return
    if units:
        host.call(systemd.start, units, wait=False)
    else:
        engines.run(host, engine, "start", name, seconds=restarts.REMOVE_SECONDS)
