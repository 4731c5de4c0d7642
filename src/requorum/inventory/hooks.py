"""Parse the inventory's ``after_recovery`` list: the commands that run, in order, after a recovery or a startup."""

import os
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.base.user_input import times_and_names
from requorum.inventory.fields import Field, Unquoted

KEY = "after_recovery"
ANSIBLE_VARIABLE = "requorum_after_recovery"
LOCAL, CONTROL_PLANE = "local", "control-plane"
DEFAULT_SECONDS, MAX_SECONDS = 300, 3600
_KEYS = ("command", "name", "run_on", "timeout", "cluster")
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_EXAMPLE = "example: - {command: [kubectl, apply, -k, clusters/prod], run_on: local, timeout: 5m}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Hook:
    """A command to run after a recovery or a startup.

    - ``run_on``: LOCAL, CONTROL_PLANE or a host name.
    - ``seconds``: the timeout.
    - ``cluster``: the cluster that the hook belongs to, or an empty string for the main cluster.
    """

    name: str
    command: tuple[str, ...]
    run_on: str = LOCAL
    seconds: int = DEFAULT_SECONDS
    cluster: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """The arguments needed to reopen an inventory: its absolute path, ``--cluster``, ``--user`` and ``--private-key``."""

    path: str
    cluster: str = ""
    user: str = ""
    key: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class AfterRecovery:
    """The after-recovery hooks of every cluster in an inventory. ``origin.cluster`` is the selected cluster."""

    origin: Origin = Origin(path="")
    declared: tuple[Hook, ...] = ()

    @property
    def hooks(self) -> tuple[Hook, ...]:
        """The hooks of the selected cluster, in order."""
        return tuple(hook for hook in self.declared if hook.cluster == self.origin.cluster)


def parse(
    declared: Field, path: Path, roles: Mapping[str, Sequence[str]], main: str, others: Collection[str]
) -> AfterRecovery:
    """Parse and validate the list of hooks from the inventory at ``path``. Raises Invalid if a hook is malformed.

    ``roles`` maps each host to its roles. ``main`` is the name of the main cluster, and ``others`` names the remaining
    clusters.
    """
    if declared.unset:
        return AfterRecovery()
    hooks: dict[tuple[str, str], Hook] = {}
    for number, entry in enumerate(declared.entries(_EXAMPLE), 1):
        hook = _hook(entry, number, roles, main, others)
        if (hook.name, hook.cluster) in hooks:
            raise entry["name"].invalid(f"an earlier hook is also named {hook.name!r}", "give each hook its own name")
        hooks[hook.name, hook.cluster] = hook
    return AfterRecovery(origin=Origin(path=str(path)), declared=tuple(hooks.values()))


def to_entry(hook: Hook) -> dict[str, object]:
    """Convert a hook back to an inventory entry that :func:`parse` accepts."""
    entry = {"name": hook.name, "command": [*hook.command], "run_on": hook.run_on, "timeout": hook.seconds}
    return {**entry, **({"cluster": hook.cluster} if hook.cluster else {})}


def _hook(entry: Field, number: int, roles: Mapping[str, Sequence[str]], main: str, others: Collection[str]) -> Hook:
    if not isinstance(entry.value, dict):
        raise entry.wrong_type("a mapping with a 'command' key", _EXAMPLE)
    entry.allow(*_KEYS)
    for key, value in entry.value.items():
        if value is None or value == "":  # an empty run_on must not send the command to this machine
            raise entry[key].invalid("the value cannot be empty", _EXAMPLE)
    command = parse_command(entry["command"])
    program = re.sub(r"[^A-Za-z0-9._-]", "", os.path.basename(command[0]))[:40]
    name = entry["name"].name() or f"{number}-{program}"
    if not _NAME.fullmatch(name):
        raise entry["name"].invalid(
            f"{name[:80]!r} is not a valid name", "use up to 63 letters, digits, hyphens, underscores and periods"
        )
    run_on = entry["run_on"].choice((LOCAL, CONTROL_PLANE, *roles), LOCAL)
    if run_on == CONTROL_PLANE and not any(CONTROL_PLANE in host_roles for host_roles in roles.values()):
        raise entry["run_on"].invalid(
            "no host has the control-plane role", "add the role to a host, or set run_on to a host name"
        )
    cluster = entry["cluster"].choice((main, *others), main)
    return Hook(
        name=name,
        command=command,
        run_on=run_on,
        seconds=_seconds(entry["timeout"]),
        cluster="" if cluster == main else cluster,
    )


def parse_command(command: Field) -> tuple[str, ...]:
    """Parse a program and its arguments. Raises Invalid if they are malformed."""
    hint = "the command is not run in a shell; write it as a list, such as [kubectl, get, nodes] or [sh, -c, 'A && B']"
    words = tuple(word.argument() for word in command.entries(hint))
    if not words or not words[0]:
        raise command.invalid("expected a list that contains a program and its arguments", hint)
    return words


def _seconds(timeout: Field) -> int:
    if timeout.unset:
        return DEFAULT_SECONDS
    try:
        seconds = times_and_names.parse_duration(timeout.text(), bare_unit="s")
    except ValueError:
        seconds = timeout.integer() if isinstance(timeout.value, Unquoted) else 0
    if not 1 <= seconds <= MAX_SECONDS:
        raise timeout.invalid(
            f"{timeout.text()[:80]!r} is not a duration between 1s and 1h", "use a value such as 90s, 10m or 1h"
        )
    return round(seconds)
