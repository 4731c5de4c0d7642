"""Read how etcd last ended in a static pod. The API server is down with etcd, so everything comes from the node.

kubelet keeps one log for each container, named after its restart count, and deletes all but the last two.

Restarts from before kubelet started, or before the manifest was edited, do not count toward a loop.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import quote
from requorum.hosts.system import commands, container_endings, cri, ending_logs, files, pod_logs, systemd
from requorum.hosts.system.ending import LOOP_RESTARTS, RECENT_SECONDS, Ending, is_outlived
from requorum.hosts.system.ending_logs import parse_time
from requorum.hosts.timeouts import composite

LINKS = Path("/var/log/containers")
_LOG_BYTES = 1 << 20
_STARTING_SECONDS = 5.0
"""How long a new container may take to open etcd's files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pod:
    """Where to find a static pod's container. ``logs`` is kubelet's podLogsDir, and ``socket`` is the runtime's."""

    namespace: str
    name: str
    container: str
    logs: str = ""
    socket: str = ""


@composite
def read(pod: Pod, kubelet: str, running: bool, now: float) -> Ending:
    """Return how the pod's etcd last ended, without ``looping``. ``kubelet`` is the unit, and ``now`` the host's clock.

    The sources are kubelet's container logs, and containerd's status file or ``crictl inspect``.
    """
    prefix = f"{pod.logs or pod_logs.LOGS}/{pod.namespace}_{pod.name}_"
    changed = _list_times(prefix, f"/{pod.container}/")
    logs = [path for path in changed if path.suffix == ".log" and path.stem.isdecimal() and len(path.stem) < 10]
    if not logs:
        return Ending()
    newest = max(logs, key=lambda path: (changed[path], int(path.stem)))
    previous = newest.with_name(f"{int(newest.stem) - 1}.log")
    ending = Ending(restarts=int(newest.stem), log_command=_log_command(newest))
    if not running:
        last = _read_container(ending, pod, newest)
        if last.result != "unknown" or now - changed[newest] > _STARTING_SECONDS:
            return last
    if now - changed.get(previous, 0.0) > RECENT_SECONDS or changed[previous] < _read_start(kubelet):
        return ending  # that end is old, or came with a reboot or a recovery
    last = _read_container(ending, pod, previous)
    return ending if is_outlived(now - (_read_first_time(newest) or now), last.lifetime) else last


@composite
def is_looping(pod: Pod, kubelet: str, root: str, running: bool, now: float) -> bool:
    """Return whether the running kubelet has recently seen the container end several times.

    The restart count has no dates, and grows with each reboot. But each start leaves a termination log in the pod's
    directory under kubelet's ``root``.
    """
    since = max(_read_start(kubelet), now - RECENT_SECONDS)
    prefix = f"{pod.namespace}_{pod.name}_"
    instances = [
        name[len(prefix) :] for name in files.list_dir(Path(pod.logs or pod_logs.LOGS)) if name.startswith(prefix)
    ]
    for uid in instances:  # a changed manifest is a new pod, whose count starts again
        starts = _list_times(f"{root}/pods/{uid}", f"/containers/{pod.container}/").values()
        if sum(at >= since for at in starts) - running >= LOOP_RESTARTS:
            return True
    return False


def _read_start(kubelet: str) -> float:
    """Return when kubelet started, or infinity if it is not running."""
    (unit,) = systemd.show_units([kubelet])
    return parse_time(unit.started) if unit.main_pid else float("inf")


def _log_command(log: Path) -> str:
    """Return a command for all of a container's logs. kubelet deletes old ones, and an edit gives the pod a new UID."""
    pod = log.parent.parent
    return f"tail -n 20 {quote(pod.with_name(pod.name.rpartition('_')[0]))}_*/{quote(log.parent.name)}/*.log"


def _list_times(prefix: str, directory: str) -> dict[Path, float]:
    """Return the modification time of each file that matches ``PREFIX*DIRECTORY*``."""
    argv = ["sh", "-c", 'stat -L -c "%Y %n" -- "$1"*"$2"* 2>/dev/null; :', "sh", prefix, directory]
    try:
        lines = commands.run(argv, seconds=30.0, tied=False).out.splitlines()
    except commands.ProgramError:
        return {}
    rows = [line.partition(" ") for line in lines]
    return {Path(path): float(at) for at, _, path in rows if at.isdecimal()}


def _read_first_time(log: Path) -> float:
    try:
        return parse_time(files.read_head(log, 64).decode(errors="replace"))
    except OSError:
        return 0.0


def _read_container(ending: Ending, pod: Pod, log: Path) -> Ending:
    """Add the end of the container that wrote ``log``."""
    try:
        lines = files.read_tail(log, _LOG_BYTES).decode(errors="replace").splitlines()
    except OSError:
        lines = []
    began, ended = _read_first_time(log), parse_time(lines[-1]) if lines else 0.0
    if state := _read_exit(pod, log):
        ending = container_endings.with_runtime_status(ending, state.status, state.reason)
        if ending.result != "unknown":  # otherwise it is the time at which the runtime came back
            began, ended = state.began or began, state.ended
    ending = replace(
        ending, at=ended, lifetime=max(ended - began, 0.0) if began else 0.0, log_command=_log_command(log)
    )
    ending = ending_logs.with_etcd_log(ending, pod_logs.without_prefixes(lines))
    if state and ending.result == "failed" and not ending.last_fatal_line:  # the runtime could not start the program
        ending = replace(ending, last_fatal_line=state.message)
    return ending_logs.with_kernel_log(ending)


def _read_exit(pod: Pod, log: Path) -> cri.Exit | None:
    """Ask the runtime about the container that wrote ``log``. Only the name of a link to that log has its id."""
    prefix = f"{pod.name}_{pod.namespace}_{pod.container}-"
    with contextlib.suppress(OSError, RequorumError):
        for name in files.list_dir(LINKS):
            if name.startswith(prefix) and files.resolve(LINKS / name) == files.resolve(log):
                return cri.read_exit(pod.socket, name[len(prefix) : -len(".log")])
    return None
