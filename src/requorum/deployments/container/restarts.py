"""Prevent a container engine from restarting etcd while its systemd unit is fenced.

Whenever dockerd starts, it restarts containers that have a restart policy, even if their unit is disabled (observed
with Docker 20.10).
"""

import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import on_host, suggest
from requorum.base.shell.shellwords import quote
from requorum.deployments.container.values import RunCommand
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands

REMOVE_SECONDS = 120.0
QUERY_SECONDS = 30.0
_MAX_ATTEMPTS = 3
_BOOT_POLICIES = {"docker": ("always", "unless-stopped", "on-failure"), "podman": ("always", "unless-stopped")}
"""The restart policies that make each container engine start a container at boot.

nerdctl is omitted because it does not report restart policies.
"""
_INSPECT_FORMAT = "{{.HostConfig.RestartPolicy.Name}}\t{{.Name}}{{range .Mounts}}{{if .RW}}\t{{.Source}}{{end}}{{end}}"


class EngineError(RequorumError):
    """Raised when a container engine is installed, but is stopped, does not respond or rejects a command."""


def refuse_socket_activation(host: Connection, engine: str, location: str) -> None:
    """Raise EngineError if a ``docker`` command would start the stopped Docker daemon by socket activation.

    The daemon could then restart the etcd container.
    """
    if engine != "docker":
        return
    argv = ["systemctl", "show", "--property=SubState", "--property=Job", "docker.socket", "docker.service"]
    try:
        states = host.call(commands.run, argv, seconds=QUERY_SECONDS).out
    except commands.ProgramError as err:
        if isinstance(err, commands.NotFound) or "not been booted with systemd" in err.detail:
            return  # there is no socket activation without systemd
        raise EngineError(
            f"{location}: cannot determine whether docker is stopped: {err}",
            hint="check `systemctl status docker` on the host",
        ) from err
    if would_socket_activate(states):
        raise EngineError(
            f"{location}: docker is stopped; inspecting the etcd container would start docker, which could then "
            "start etcd",
            hint="if it is safe for etcd to start, run `systemctl start docker`; otherwise run "
            "`requorum survey DIR DIR DIR` to read only the data dirs",
        )


def would_socket_activate(states: str) -> bool:
    """Return whether a ``docker`` command would start the stopped Docker daemon by socket activation.

    Return False if docker.service has a pending systemd job, as during boot, because the daemon is about to start
    anyway.
    """
    socket, _, service = states.partition("\n\n")
    stopped = re.search(r"^SubState=(dead|failed)$", service, re.MULTILINE)
    return "SubState=listening" in socket and bool(stopped) and not re.search(r"^Job=[1-9]", service, re.MULTILINE)


def remove_container(host: Connection, run: RunCommand) -> None:
    """Stop and remove the unit's container. Do nothing if the container has no name."""
    name, engine = run.last("name"), run.engine
    if not name:
        return
    with contextlib.suppress(commands.ExitedNonZero):  # the container does not exist or has just exited
        host.call(commands.run, [*engine, "stop", name], seconds=REMOVE_SECONDS)
    try:
        host.call(commands.run, [*engine, "rm", "--force", name], seconds=REMOVE_SECONDS)
    except commands.ProgramError as err:
        if "no such container" not in err.detail.lower():
            raise RequorumError(
                f"{host.name}: cannot remove container {name}: {err}",
                hint=f"as long as the container exists, {os.path.basename(engine[0])} may restart it; start the "
                "container engine if it is down, or remove the container manually",
            ) from err


def refuse_restartable_containers(host: Connection, run: RunCommand, directories: Sequence[Path]) -> None:
    """Raise RequorumError if the engine may automatically restart a container that can write to ``directories``.

    Looking for running processes is not enough, because a container in a restart loop has none between attempts.
    """
    engine = os.path.basename(run.engine[0])
    for line in _list_containers(host, run) if engine in _BOOT_POLICIES else ():
        policy, name, *sources = line.split("\t")
        writable = [
            source for source in sources if any(Path(source).is_relative_to(directory) for directory in directories)
        ]
        if policy in _BOOT_POLICIES[engine] and writable:
            name = name.lstrip("/")
            remove = on_host(
                host.name, f"{engine} rm --force {quote(name)}", purpose="remove the container", can_lose_data=True
            )
            raise RequorumError(
                f"the fence is not effective: {engine} may restart container {name}, which can write to {writable[0]}",
                hint=Hint(
                    "run ",
                    remove,
                    f" on {host.name} to remove the container; its mounted data is kept",
                    first=suggest("status"),
                ),
            )


def _list_containers(host: Connection, run: RunCommand) -> list[str]:
    """Return one line per container, running or not, with its restart policy, name and writable mounts.

    Retry if a container disappears between ``ps`` and ``inspect``.
    """
    for tries_left in reversed(range(_MAX_ATTEMPTS)):
        try:
            ids = host.call(commands.run, [*run.engine, "ps", "--all", "--quiet"], seconds=QUERY_SECONDS).out.split()
            argv = [*run.engine, "container", "inspect", f"--format={_INSPECT_FORMAT}", *ids]
            return host.call(commands.run, argv, seconds=QUERY_SECONDS).out.splitlines() if ids else []
        except commands.ProgramError as err:
            if not tries_left or "no such container" not in err.detail.lower():
                raise RequorumError(
                    f"{host.name}: cannot determine which containers {run.engine[0]} may restart: {err}",
                    hint="start the container engine, then check that "
                    f"`{os.path.basename(run.engine[0])} ps --all` succeeds",
                ) from err
    return []
