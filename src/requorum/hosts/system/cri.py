"""Query a host's container runtime through crictl or containerd's ctr, and copy binaries out of images.

This module never stops containers. requorum signals the etcd process instead, and the runtime sees an ordinary exit.
Signals work even while the runtime is down and only its shims are running.
"""

from __future__ import annotations

import contextlib
import json
import socket as _sockets
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.hosts.system import commands, ending_logs, files
from requorum.hosts.timeouts import composite, primitive, time_limit

SEARCH_DIRS = (*commands.PATH.split(":"), "/opt/bin", "/var/lib/rancher/rke2/bin")
COMMAND_SECONDS = 20.0
IMAGE_BIN_DIRS = ("/usr/local/bin", "/usr/bin", "/bin")
"""The directories in which etcd images keep their binaries."""
_SUPPLY_HINT = "supply etcd binaries of this version with `--etcd-dir DIR`"
_CONTAINERD_STATE = Path("/var/lib/containerd/io.containerd.grpc.v1.cri/containers")
_POD = "io.kubernetes.pod.name"
_NAMESPACE = "io.kubernetes.pod.namespace"
_KIND = "io.cri-containerd.kind"


def ctr_argv(socket: str, namespace: str = "k8s.io") -> list[str]:
    """Return the ctr command prefix for a socket, or an empty list if ctr is missing or the runtime is not containerd."""
    path = commands.find_executable("ctr", SEARCH_DIRS) if "containerd" in socket else None
    return [str(path), f"--address={socket}", f"--namespace={namespace}"] if path else []


def _find_client(socket: str) -> tuple[str, list[str]]:
    """Return the name and command prefix of crictl or, failing that, ctr. Both are empty if neither is available."""
    if path := commands.find_executable("crictl", SEARCH_DIRS):
        return "crictl", [str(path), f"--runtime-endpoint=unix://{socket}", f"--image-endpoint=unix://{socket}"]
    argv = ctr_argv(socket)
    return "ctr" if argv else "", argv


@composite
def has_client(socket: str) -> bool:
    """Return whether the host has a program that can query this runtime."""
    return bool(_find_client(socket)[0])


@primitive
def is_socket_closed(socket: str) -> bool:
    """Return whether a Unix socket has no listener. crictl and ctr would take 10 to 20 s to detect this."""
    with contextlib.closing(_sockets.socket(_sockets.AF_UNIX)) as probe:
        probe.settimeout(COMMAND_SECONDS / 2)
        try:
            probe.connect(socket)
        except (ConnectionRefusedError, FileNotFoundError):
            return True
        except OSError:
            return False
    return False


def query(socket: str, argv: Sequence[str]) -> str:
    """Run a crictl or ctr command and return its output. Raises RequorumError if it fails."""
    if is_socket_closed(socket):
        raise RequorumError(f"the container runtime is not responding: nothing is listening at {socket}")
    try:
        return commands.run(argv, seconds=COMMAND_SECONDS).out
    except commands.ProgramError as err:
        raise RequorumError(f"the container runtime is not responding: {err}") from err


@composite
def diagnose_runtime(socket: str) -> str:
    """Return why the container runtime is not responding, or an empty string if it responds.

    If the host has neither crictl nor ctr, only the socket is checked.
    """
    name, argv = _find_client(socket)
    if not name:
        return f"nothing is listening at {socket}" if is_socket_closed(socket) else ""
    try:
        # containerd gives its version even if it could not open its db. Its CRI plugin then gives no answer.
        query(socket, [*argv, *(("namespaces", "list") if name == "ctr" else ("version",))])
    except RequorumError as err:
        return err.message
    return ""


@composite
def list_running_containers(socket: str, namespace: str, pod: str, *, sandbox: bool) -> tuple[str, ...]:
    """Return the ids of a pod's running containers, including its sandbox if ``sandbox`` is set.

    The result is empty if the host has neither crictl nor ctr. Raises RequorumError if the runtime does not respond.
    """
    name, argv = _find_client(socket)
    if not name:
        return ()
    if name == "crictl":
        containers = _parse_crictl_ids(query(socket, [*argv, "ps", "--output=json"]), "containers", namespace, pod)
        if sandbox:
            containers += _parse_crictl_ids(
                query(socket, [*argv, "pods", "--state=ready", "--output=json"]), "items", namespace, pod
            )
        return tuple(containers)
    labels = {_POD: pod, _NAMESPACE: namespace, **({} if sandbox else {_KIND: "container"})}
    selector = ",".join(f'labels."{key}"=={value}' for key, value in labels.items())
    ids = set(query(socket, [*argv, "containers", "list", "--quiet", selector]).split())
    if not ids:
        return ()
    rows = [line.split() for line in query(socket, [*argv, "tasks", "list"]).splitlines()[1:]]
    return tuple(row[0] for row in rows if len(row) == 3 and row[0] in ids and row[2] not in ("STOPPED", "UNKNOWN"))


def _parse_crictl_ids(output: str, key: str, namespace: str, pod: str) -> list[str]:
    try:
        rows = json.loads(output).get(key) or []
        return [
            str(row["id"])
            for row in rows
            if (labels := row.get("labels")) and (labels.get(_NAMESPACE), labels.get(_POD)) == (namespace, pod)
        ]
    except (ValueError, KeyError, AttributeError, TypeError) as err:
        raise RequorumError(f"cannot parse the container runtime's response: {err!r}") from err


@dataclass(frozen=True, slots=True, kw_only=True)
class Exit:
    """The runtime's record of a container that has ended. The times are Unix times."""

    status: int
    reason: str
    message: str
    began: float
    ended: float


@composite
def read_exit(socket: str, container: str) -> Exit | None:
    """Return how a container ended, or None if it has not or that is unknown. Raises RequorumError if crictl fails.

    containerd's own file is tried first. It needs no client, and can be read while containerd is down.
    """
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
        saved = json.loads(files.read_file(_CONTAINERD_STATE / container / "status"))
        began, ended = saved["StartedAt"] / 1e9, saved["FinishedAt"] / 1e9
        return _exit(saved["ExitCode"], saved["Reason"], saved["Message"], began, ended)
    name, argv = _find_client(socket)
    if name == "crictl":
        with contextlib.suppress(ValueError, LookupError, TypeError):
            status = json.loads(query(socket, [*argv, "inspect", "--output=json", "--", container]))["status"]
            began, ended = (ending_logs.parse_time(status[key]) for key in ("startedAt", "finishedAt"))
            return _exit(status["exitCode"], status["reason"], status["message"], began, ended)
    return None


def _exit(status: int, reason: str, message: str, began: float, ended: float) -> Exit | None:
    text = commands.last_line(str(message))
    return Exit(status=int(status), reason=str(reason), message=text, began=began, ended=ended) if ended else None


@composite
def has_image(socket: str, image: str) -> bool:
    """Return whether an image is present on this host. Without crictl or ctr, assume that it is.

    Raises RequorumError if the runtime does not respond.
    """
    name, argv = _find_client(socket)
    if not name:
        return True
    if name == "ctr":
        image = canonical_name(image)
        return bool(query(socket, [*argv, "images", "list", "--quiet", f"name=={image}"]).strip())
    if is_socket_closed(socket):
        raise RequorumError(f"the container runtime is not responding: nothing is listening at {socket}")
    try:
        commands.run([*argv, "inspecti", image], seconds=COMMAND_SECONDS)
    except commands.ExitedNonZero as err:
        if "no such image" in err.detail.lower() or "code = NotFound" in err.detail:
            return False
        raise RequorumError(f"the container runtime is not responding: {err}") from err
    except commands.ProgramError as err:
        raise RequorumError(f"the container runtime is not responding: {err}") from err
    return True


def canonical_name(image: str) -> str:
    """Return an image name in containerd's canonical form, which has a registry and either a tag or a digest."""
    name, at, digest = image.partition("@")
    first, slash, _ = name.partition("/")
    if not slash or not ("." in first or ":" in first or first == "localhost"):
        name = f"docker.io/{name}" if slash else f"docker.io/library/{name}"
    prefix, _, last = name.rpartition("/")
    last, _, tag = last.partition(":")
    return f"{prefix}/{last}@{digest}" if at else f"{prefix}/{last}:{tag or 'latest'}"


@composite
@time_limit(300.0)
def extract_binaries(socket: str, image: str, names: Sequence[str], directory: Path) -> tuple[str, ...]:
    """Copy binaries from an image into a directory, and return the names of those that the image contains.

    This requires containerd and ctr. Raises RequorumError if the image cannot be mounted.
    """
    argv = ctr_argv(socket)
    if not argv:
        raise RequorumError(
            f"cannot open image {image}: containerd's ctr is not available on the host", hint=_SUPPLY_HINT
        )
    mount_point = directory / "image"
    files.make_dir(mount_point)
    try:
        _mount(socket, argv, canonical_name(image), mount_point)
        return tuple(name for name in names if _copy_binary(mount_point, name, directory))
    finally:
        with contextlib.suppress(commands.ProgramError):
            commands.run([*argv, "images", "unmount", "--rm", str(mount_point)], seconds=COMMAND_SECONDS)
        files.remove_if_empty(mount_point)


def _mount(socket: str, argv: Sequence[str], image: str, mount_point: Path) -> None:
    """Mount an image, trying each snapshotter in turn, because the runtime may not use the default one."""
    reason = ""
    try:
        rows = [line.split() for line in query(socket, [*argv, "plugins", "list"]).splitlines()]
    except RequorumError as err:
        raise RequorumError(err.message, hint=_SUPPLY_HINT) from err
    usable = [row[1] for row in rows if row and row[0] == "io.containerd.snapshotter.v1" and row[-1] == "ok"]
    for snapshotter in sorted(usable, key=lambda name: name != "overlayfs"):
        try:
            commands.run(
                [*argv, "images", "mount", f"--snapshotter={snapshotter}", image, str(mount_point)],
                seconds=COMMAND_SECONDS,
            )
        except commands.ProgramError as err:
            reason = str(err)
            continue
        return
    raise RequorumError(
        f"cannot open image {image}: {reason or 'containerd has no working snapshotter'}", hint=_SUPPLY_HINT
    )


def _copy_binary(mount_point: Path, name: str, directory: Path) -> bool:
    path = commands.find_executable(name, [f"{mount_point}{bin_dir}" for bin_dir in IMAGE_BIN_DIRS])
    if path is None:
        return False
    target = directory / name
    commands.run(["cp", "--dereference", str(path), f"{target}.part"], seconds=120.0)
    commands.run(["chmod", "0700", f"{target}.part"], seconds=10.0)
    commands.run(["mv", f"{target}.part", str(target)], seconds=10.0)
    return True
