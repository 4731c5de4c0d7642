"""What an engine starts by itself, past a fence that only systemd respects: dockerd starts containers with a restart policy again
when it begins, at boot or later, whether their unit is enabled or not (measured, 20.10)."""

import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path

from requorum.deployments.container.values import RunCommand
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands
from requorum.shellwords import quote

REMOVE_SECONDS = 120.0
ASK_SECONDS = 30.0
_TRIES = 3
_STARTED = {"docker": ("always", "unless-stopped", "on-failure"), "podman": ("always", "unless-stopped")}
"""The restart policies with which an engine starts containers by itself at boot; nerdctl does not tell of them."""
_TOLD = "{{.HostConfig.RestartPolicy.Name}}\t{{.Name}}{{range .Mounts}}{{if .RW}}\t{{.Source}}{{end}}{{end}}"


def refuse_to_wake(host: Connection, engine: str, where: str) -> None:
    """Raise RequorumError where docker is stopped, and any question would start it by its socket, with its containers."""
    if engine != "docker":
        return
    argv = ["systemctl", "show", "--property=SubState", "--property=Job", "docker.socket", "docker.service"]
    try:
        states = host.call(commands.run, argv, seconds=ASK_SECONDS).out
    except commands.ProgramError as err:
        if isinstance(err, commands.NotFound) or "not been booted with systemd" in err.detail:
            return  # without systemd nothing listens in its place
        raise RequorumError(
            f"{where}: cannot tell whether docker is stopped: {err}", hint="check `systemctl status docker` there"
        ) from err
    if would_wake(states):
        raise RequorumError(
            f"{where}: docker is stopped; a question about etcd's container would start it, and it may start etcd by itself",
            hint="if etcd may start: systemctl start docker; else look at the data dirs alone: requorum survey DIR DIR DIR",
        )


def would_wake(states: str) -> bool:
    """Whether systemd listens in place of a docker that is stopped, and is not to start yet (as it is while a host boots)."""
    socket, _, service = states.partition("\n\n")
    stopped = re.search(r"^SubState=(dead|failed)$", service, re.MULTILINE)
    return "SubState=listening" in socket and bool(stopped) and not re.search(r"^Job=[1-9]", service, re.MULTILINE)


def remove(host: Connection, run: RunCommand) -> None:
    """Remove the container that a unit has left behind, where it has a name."""
    name, engine = run.last("name"), run.engine
    if not name:
        return
    with contextlib.suppress(commands.ExitedNonZero):  # it is not there, or ended meanwhile
        host.call(commands.run, [*engine, "stop", name], seconds=REMOVE_SECONDS)
    try:
        host.call(commands.run, [*engine, "rm", "--force", name], seconds=REMOVE_SECONDS)
    except commands.ProgramError as err:
        if "no such container" not in err.detail.lower():
            raise RequorumError(
                f"{host.name}: container {name} cannot be removed: {err}",
                hint=f"{os.path.basename(engine[0])} may start it again by itself: start the engine, or remove it there",
            ) from err


def refuse_others(host: Connection, run: RunCommand, folders: Sequence[Path]) -> None:
    """Raise RequorumError where the engine would start a container by itself that writes to a member's files: one that somebody
    made by hand may be waiting for its next try, and is no process meanwhile."""
    engine = os.path.basename(run.engine[0])
    for line in _containers(host, run) if engine in _STARTED else ():
        policy, name, *sources = line.split("\t")
        written = [source for source in sources if any(Path(source).is_relative_to(folder) for folder in folders)]
        if policy in _STARTED[engine] and written:
            name = name.lstrip("/")
            raise RequorumError(
                f"the fence does not hold: {engine} may start container {name} by itself, which writes to {written[0]}",
                hint=f"on {host.name}: {engine} rm --force {quote(name)} (what it has mounted stays)",
            )


def _containers(host: Connection, run: RunCommand) -> list[str]:
    """A line for each container, running or not: they may come and go between the two questions."""
    for tries_left in reversed(range(_TRIES)):
        try:
            ids = host.call(commands.run, [*run.engine, "ps", "--all", "--quiet"], seconds=ASK_SECONDS).out.split()
            argv = [*run.engine, "container", "inspect", f"--format={_TOLD}", *ids]
            return host.call(commands.run, argv, seconds=ASK_SECONDS).out.splitlines() if ids else []
        except commands.ProgramError as err:
            if not tries_left or "no such container" not in err.detail.lower():
                raise RequorumError(
                    f"{host.name}: what {run.engine[0]} may start by itself is not known: {err}",
                    hint=f"{os.path.basename(run.engine[0])} ps --all must answer: start the engine",
                ) from err
    return []
