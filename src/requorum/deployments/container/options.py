"""The command line of ``docker run``, which podman and nerdctl have as well: its options, and what they mount. Pure.

They are read as the engines' own parser does (pflag). An option that is not known here is refused by name: it may change what
a path means, or an owner.
"""

import os
import posixpath
from collections.abc import Sequence

from requorum.deployments.container.values import RunCommand
from requorum.errors import RequorumError

ENGINES = ("docker", "podman", "nerdctl")
SHORT = {
    "a": "attach",
    "c": "cpu-shares",
    "d": "detach",
    "e": "env",
    "h": "hostname",
    "i": "interactive",
    "l": "label",
    "m": "memory",
    "q": "quiet",
    "t": "tty",
    "u": "user",
    "v": "volume",
    "w": "workdir",
}
_ALONE = (
    "detach init interactive no-healthcheck no-hosts oom-kill-disable privileged quiet read-only replace rm sig-proxy "
    "tls-verify tty"
)
_WITH_VALUE = (
    "add-host annotation attach blkio-weight cap-add cap-drop cgroup-parent cgroupns cgroups cidfile conmon-pidfile "
    "cpu-period cpu-quota cpu-shares cpus cpuset-cpus cpuset-mems entrypoint env env-file health-cmd health-interval "
    "health-retries health-start-period health-timeout hostname ipc label log-driver log-opt memory memory-reservation "
    "memory-swap memory-swappiness mount name network oom-score-adj pid pidfile pids-limit pull restart sdnotify "
    "security-opt shm-size stop-signal stop-timeout sysctl systemd tz ulimit user userns volume workdir"
)
_MOUNT = (
    "ro rw readonly z Z bind rbind private rprivate shared rshared slave rslave delegated cached consistent exec noexec "
    "suid nosuid dev nodev"
)
ALONE = frozenset(_ALONE.split())
"""Options that never take the next word."""
WITH_VALUE = frozenset(_WITH_VALUE.split())
PLAIN_MOUNT = frozenset(_MOUNT.split())
"""What a mount may say besides its two paths: nothing of it changes where it leads, or who owns what."""
ELSEWHERE = ("-H", "--host", "-c", "--context", "--connection", "-r", "--remote", "--url")
"""An engine's own options that name another engine."""
_HINT = "give the data dirs as they lie on the hosts: requorum survey DIR DIR DIR, then requorum rebuild DIR DIR DIR -o FILE"


def read(words: Sequence[str], where: str) -> RunCommand:
    """The parts of an engine's command line; raises RequorumError for what is not understood."""
    engine = os.path.basename(words[0])
    begin = next((number for number, word in enumerate(words) if word == "run"), 0)
    if not begin:
        raise RequorumError(
            f"{where}: {engine} does not run a container of its own there, but {' '.join(words[1:3]) or 'nothing'}",
            hint=f"let the unit make its container: {engine} run --rm …",
        )
    own = [word for word in words[:begin] if word != "container"]
    if away := next((word for word in own[1:] if word.startswith(ELSEWHERE)), ""):
        raise RequorumError(f"{where}: {engine} {away} may be an engine of another host", hint=_HINT)
    options: list[tuple[str, str]] = []
    position = begin + 1
    while position < len(words) and words[position].startswith("-") and words[position] not in ("-", "--"):
        taken, position = _option(words, position)
        if strange := next((name for name, _ in taken if name not in ALONE | WITH_VALUE), ""):
            raise RequorumError(f"{where}: {engine} run --{strange} is not understood", hint=_HINT)
        options += taken
    position += words[position : position + 1] == ["--"]
    if position >= len(words):
        raise RequorumError(f"{where}: {engine} run names no image", hint=_HINT)
    return _checked(
        RunCommand(
            engine=tuple(own), options=tuple(options), image=words[position], words=tuple(words[position + 1 :])
        ),
        where,
    )


def _option(words: Sequence[str], position: int) -> tuple[list[tuple[str, str]], int]:
    """The options that a word holds, and where the next one stands. Short ones that take no value may share a word with one
    that does (``-itv /a:/b``)."""
    pairs: list[tuple[str, str]] = []
    name, equals, value = words[position].removeprefix("--").partition("=")
    if not words[position].startswith("--"):
        letters = words[position][1:]
        while SHORT.get(letters[0]) in ALONE and letters[1:2] not in ("", "="):
            pairs.append((SHORT[letters[0]], "true"))
            letters = letters[1:]
        name, value = SHORT.get(letters[0], letters[0]), letters[1:].removeprefix("=")
        equals = value
    name = {"net": "network"}.get(name, name)
    if equals:
        return [*pairs, (name, value)], position + 1
    if name in ALONE:
        return [*pairs, (name, "true")], position + 1
    return [*pairs, (name, "".join(words[position + 1 : position + 2]))], position + 2


def _checked(run: RunCommand, where: str) -> RunCommand:
    """Raise RequorumError for options by which the container's addresses, or its users, are not the host's."""
    engine = os.path.basename(run.engine[0])
    if run.last("network") != "host":
        raise RequorumError(
            f"{where}: the container has a network of its own, so the addresses in etcd's settings are not the host's",
            hint=f"{engine} run --network host",
        )
    if run.last("userns") not in ("", "host"):
        raise RequorumError(
            f"{where}: with --userns={run.last('userns')} the users of the container are not the host's", hint=_HINT
        )
    if run.last("restart") not in ("", "no") and not run.last("name"):
        raise RequorumError(
            f"{where}: {engine} starts the container again by itself, and it has no name by which it could be stopped",
            hint=f"{engine} run --name etcd",
        )
    return run


def mounts(run: RunCommand, where: str) -> list[tuple[str, str]]:
    """(path in the container, path on the host or name of a volume) of every mount; raises RequorumError for one whose files
    would not be the host's as they are."""
    pairs = []
    for value in run.all("volume"):
        source, _, rest = value.partition(":")
        target, _, more = rest.partition(":")
        pairs.append(_mount(source, target, more.split(",") if more else [], value, where))
    for value in run.all("mount"):
        keys = dict(word.partition("=")[::2] for word in value.split(","))
        source = keys.pop("source", "") or keys.pop("src", "")
        target = keys.pop("target", "") or keys.pop("destination", "") or keys.pop("dst", "")
        if keys.pop("type", "volume") not in ("bind", "volume"):
            target = ""
        propagation = keys.pop("bind-propagation", "private")
        pairs.append(_mount(source, target, [propagation, *keys], value, where))
    return pairs


def _mount(source: str, target: str, more: Sequence[str], value: str, where: str) -> tuple[str, str]:
    strange = [word for word in more if word not in PLAIN_MOUNT]
    if strange or not source or not target.startswith("/") or ("/" in source and not source.startswith("/")):
        what = f" ({strange[0]})" if strange else ""
        raise RequorumError(f"{where}: what is mounted by {value!r} is not understood{what}", hint=_HINT)
    return posixpath.normpath(target), source


def on_host(path: str, mounted: Sequence[tuple[str, str]], where: str) -> str:
    """Where a path of the container lies on the host; raises RequorumError for one that lies in the container alone."""
    path = posixpath.normpath(path)
    fitting = [mount for mount in mounted if f"{path}/".startswith(f"{mount[0].rstrip('/')}/")]
    if not fitting:
        raise RequorumError(
            f"{where}: {path} lies in the container alone, and is gone with it", hint="mount a folder of the host there"
        )
    target, source = max(fitting, key=lambda mount: len(mount[0]))
    return posixpath.normpath(f"{source}/{path[len(target) :]}")
