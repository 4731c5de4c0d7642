"""Parse the options, mounts and env files of ``docker run``, ``podman run`` and ``nerdctl run``, and edit the files.

The rules are those of pflag, the parser that the engines use. Unknown options are rejected, because they could change
the meaning of a path or the ownership of files.
"""

import os
import posixpath
import re
from collections.abc import Mapping, Sequence

from requorum.base.errors import RequorumError
from requorum.deployments import hostfile
from requorum.deployments.command import DATA_DIRS_HINT
from requorum.deployments.container.values import RunCommand

ENGINES = ("docker", "podman", "nerdctl")
SHORT_OPTIONS = {
    "a": "attach",
    "c": "cpu-shares",
    "d": "detach",
    "e": "env",
    "h": "hostname",
    "i": "interactive",
    "l": "label",
    "m": "memory",
    "p": "publish",
    "q": "quiet",
    "t": "tty",
    "u": "user",
    "v": "volume",
    "w": "workdir",
}
_WITHOUT_VALUE = (
    "detach init interactive no-healthcheck no-hosts oom-kill-disable privileged quiet read-only replace rm sig-proxy "
    "tls-verify tty"
)
_WITH_VALUE = (
    "add-host annotation attach blkio-weight cap-add cap-drop cgroup-parent cgroupns cgroups cidfile conmon-pidfile "
    "cpu-period cpu-quota cpu-shares cpus cpuset-cpus cpuset-mems entrypoint env env-file health-cmd health-interval "
    "health-retries health-start-period health-timeout hostname ipc label log-driver log-opt memory memory-reservation "
    "memory-swap memory-swappiness mount name network oom-score-adj pid pidfile pids-limit publish pull restart sdnotify "
    "security-opt shm-size stop-signal stop-timeout sysctl systemd tz ulimit user userns volume workdir"
)
_SAFE_MOUNT_OPTIONS = (
    "ro rw readonly z Z bind rbind private rprivate shared rshared slave rslave delegated cached consistent exec noexec "
    "suid nosuid dev nodev"
)
WITHOUT_VALUE = frozenset(_WITHOUT_VALUE.split())
"""Options that never consume the next argument as their value."""
WITH_VALUE = frozenset(_WITH_VALUE.split())
SAFE_MOUNT_OPTIONS = frozenset(_SAFE_MOUNT_OPTIONS.split())
"""Mount options that affect neither path mapping nor file ownership."""
REMOTE_ENGINE_OPTIONS = ("-H", "--host", "-c", "--context", "--connection", "-r", "--remote", "--url")
"""Global options that can select a remote container engine."""
_MAX_LINE_BYTES = 1 << 16
"""The line length limit for env files, which container engines read with Go's ``bufio.Scanner``."""


def parse(words: Sequence[str], location: str) -> RunCommand:
    """Parse a container engine's ``run`` command. Raises RequorumError if it is not supported."""
    engine = os.path.basename(words[0])
    run_index = next((number for number, word in enumerate(words) if word == "run"), 0)
    if not run_index:
        raise RequorumError(
            f"{location}: expected `{engine} run`, but {engine} is called with {' '.join(words[1:3]) or 'no arguments'}",
            hint=f"change the unit to create its container with `{engine} run --rm …`",
        )
    engine_argv = [word for word in words[:run_index] if word != "container"]
    if remote_option := next((word for word in engine_argv[1:] if word.startswith(REMOTE_ENGINE_OPTIONS)), ""):
        raise RequorumError(
            f"{location}: `{engine} {remote_option}` may connect to a container engine on another host",
            hint=DATA_DIRS_HINT,
        )
    options: list[tuple[str, str]] = []
    position = run_index + 1
    while position < len(words) and words[position].startswith("-") and words[position] not in ("-", "--"):
        parsed, position = _parse_option(words, position)
        if unknown := next((name for name, _ in parsed if name not in WITHOUT_VALUE | WITH_VALUE), ""):
            raise RequorumError(f"{location}: `{engine} run --{unknown}` is not supported", hint=DATA_DIRS_HINT)
        options += parsed
    position += words[position : position + 1] == ["--"]
    if position >= len(words):
        raise RequorumError(f"{location}: `{engine} run` does not specify an image", hint=DATA_DIRS_HINT)
    return _validate(
        RunCommand(
            engine=tuple(engine_argv), options=tuple(options), image=words[position], words=tuple(words[position + 1 :])
        ),
        location,
    )


def _parse_option(words: Sequence[str], position: int) -> tuple[list[tuple[str, str]], int]:
    """Return the options in the argument at ``position``, and the position of the next unread argument.

    One argument can combine several short options, as in ``-itv /a:/b``.
    """
    pairs: list[tuple[str, str]] = []
    name, equals, value = words[position].removeprefix("--").partition("=")
    if not words[position].startswith("--"):
        letters = words[position][1:]
        while SHORT_OPTIONS.get(letters[0]) in WITHOUT_VALUE and letters[1:2] not in ("", "="):
            pairs.append((SHORT_OPTIONS[letters[0]], "true"))
            letters = letters[1:]
        name, value = SHORT_OPTIONS.get(letters[0], letters[0]), letters[1:].removeprefix("=")
        equals = value
    name = {"net": "network"}.get(name, name)
    if equals:
        return [*pairs, (name, value)], position + 1
    if name in WITHOUT_VALUE:
        return [*pairs, (name, "true")], position + 1
    return [*pairs, (name, "".join(words[position + 1 : position + 2]))], position + 2


def _validate(run: RunCommand, location: str) -> RunCommand:
    """Return ``run`` if its network, user namespace and restart policy are supported. Otherwise raise RequorumError."""
    engine = os.path.basename(run.engine[0])
    publishes_ports = run.last("network") in ("", "bridge") and run.all("publish")
    if run.last("network") != "host" and not publishes_ports:
        raise RequorumError(
            f"{location}: the container does not use the host network, so the addresses in etcd's settings are not "
            "host addresses",
            hint=f"start the container with `{engine} run --network host`",
        )
    if run.last("userns") not in ("", "host"):
        raise RequorumError(
            f"{location}: with --userns={run.last('userns')}, user IDs in the container differ from those on the host",
            hint=DATA_DIRS_HINT,
        )
    if run.last("restart") not in ("", "no") and not run.last("name"):
        raise RequorumError(
            f"{location}: the container has no name, so requorum cannot prevent {engine} from restarting it "
            "automatically",
            hint=f"name the container with `{engine} run --name etcd`",
        )
    return run


def mounts(run: RunCommand, location: str) -> list[tuple[str, str]]:
    """Return a ``(container path, source)`` pair for each mount. The source is a host path or a volume name.

    Raises RequorumError for an unsupported mount, such as a tmpfs or a mount with an unknown option.
    """
    pairs = []
    for value in run.all("volume"):
        source, _, rest = value.partition(":")
        target, _, mount_options = rest.partition(":")
        pairs.append(
            _validate_mount(source, target, mount_options.split(",") if mount_options else [], value, location)
        )
    for value in run.all("mount"):
        keys = dict(word.partition("=")[::2] for word in value.split(","))
        source = keys.pop("source", "") or keys.pop("src", "")
        target = keys.pop("target", "") or keys.pop("destination", "") or keys.pop("dst", "")
        if keys.pop("type", "volume") not in ("bind", "volume"):
            target = ""
        propagation = keys.pop("bind-propagation", "private")
        pairs.append(_validate_mount(source, target, [propagation, *keys], value, location))
    return pairs


def _validate_mount(
    source: str, target: str, mount_options: Sequence[str], value: str, location: str
) -> tuple[str, str]:
    unknown = [word for word in mount_options if word not in SAFE_MOUNT_OPTIONS]
    if unknown or not source or not target.startswith("/") or ("/" in source and not source.startswith("/")):
        detail = f" (option {unknown[0]})" if unknown else ""
        raise RequorumError(f"{location}: unsupported mount: {value!r}{detail}", hint=DATA_DIRS_HINT)
    return posixpath.normpath(target), source


def host_path(path: str, mounted: Sequence[tuple[str, str]], location: str) -> str:
    """Translate a container path to a host path. Raises RequorumError if no mount contains it."""
    path = posixpath.normpath(path)
    matching = [mount for mount in mounted if f"{path}/".startswith(f"{mount[0].rstrip('/')}/")]
    if not matching:
        raise RequorumError(
            f"{location}: {path} is not mounted from the host, so its contents are lost when the container is removed",
            hint="mount a host directory at that path in the container; if the path holds etcd's data, first copy it "
            "out of the running container, because a restart can delete it",
        )
    target, source = max(matching, key=lambda mount: len(mount[0]))
    return posixpath.normpath(f"{source}/{path[len(target) :]}")


def env_assignments(raw: bytes, engine: str, path: str) -> list[tuple[int, str]]:
    """Return the line number and text of each line that sets a variable in an env file.

    Raises RequorumError if the container engine would reject the file.

    Each line is either ``NAME=value`` or a name whose value comes from the engine's environment. Quotes and backslashes
    have no special meaning.
    """
    text, entries = hostfile.decode(raw), []
    for number, raw_line in enumerate((text.removeprefix("\ufeff") if engine == "docker" else text).split("\n"), 1):
        line = raw_line.removesuffix("\r").lstrip(" \t" if engine == "podman" else None)
        line = "" if line.startswith("#") else line.rstrip() if engine == "nerdctl" else line
        if problem := _line_problem(raw_line, line, engine):
            raise RequorumError(
                f"{path}:{number}: {engine} rejects this file: {problem}", hint="fix that line and rerun the command"
            )
        if line:
            entries.append((number, re.sub("[\udc80-\udcff]", "\ufffd", line)))
    return entries


def _line_problem(raw_line: str, line: str, engine: str) -> str:
    if len(hostfile.encode(raw_line)) >= _MAX_LINE_BYTES:
        return "the line is 64 KiB or longer"
    if engine == "docker" and re.search("[\udc80-\udcff]", raw_line):
        return "the line is not valid UTF-8"
    if engine == "docker" and re.search("[ \t]", line.partition("=")[0]):
        return "the variable's name contains whitespace"
    if "\0" in line and "=" in line:
        return "the line contains a NUL byte (the file may be UTF-16)"
    return "the variable has no name" if line.startswith("=") else ""


def resolve_env(line: str, engine: str, inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the variables set by one line of an env file or by one ``--env`` option.

    A name without ``=`` takes its value from ``inherited``, the container engine's environment.
    """
    name, equals, value = line.partition("=")
    if equals:
        return {name: value}
    if engine == "podman" and name.endswith("*"):
        return {key: value for key, value in inherited.items() if key.startswith(name[:-1])}
    return {name: inherited[name]} if name in inherited else {}


def edit_env_file(raw: bytes, changes: Mapping[str, str], engine: str, path: str) -> bytes:
    """Return the file with ``changes`` applied, preserving all other bytes.

    An existing variable is changed at its last assignment. A new variable is appended.
    """
    text, entries = hostfile.decode(raw), env_assignments(raw, engine, path)
    lines, newline, added = text.split("\n"), hostfile.line_end(text), ""
    for name, value in changes.items():
        number = max((number for number, line in entries if name in resolve_env(line, engine, {name: ""})), default=0)
        if number and "=" in (old := lines[number - 1]):
            lines[number - 1] = f"{old.partition('=')[0]}={value}" + ("\r" if old.endswith("\r") else "")
        else:
            added += f"{name}={value}{newline}"
    if added and lines[-1]:
        added = ("\n" if lines[-1].endswith("\r") else newline) + added
    return hostfile.encode("\n".join(lines) + added)
