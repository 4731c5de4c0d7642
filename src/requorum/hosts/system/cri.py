"""Containers on a host, as its runtime tells of them through crictl or ctr, whichever is there (containerd brings ctr).

Looked at only, but for programs that are copied out of an image: etcd is stopped by a signal to its process, which works
without a runtime, too (its shims survive it), and a runtime sees as it sees any other end.
"""

from __future__ import annotations

import contextlib
import json
import socket as _sockets
from collections.abc import Sequence
from pathlib import Path

from requorum.errors import RequorumError
from requorum.hosts.system import commands, files
from requorum.hosts.timeouts import composite, part, time_limit

FOLDERS = (*commands.PATH.split(":"), "/opt/bin", "/var/lib/rancher/rke2/bin")
SECONDS = 20.0
IN_IMAGE = ("/usr/local/bin", "/usr/bin", "/bin")
"""Where images of etcd keep its programs."""
_BRING = "bring the programs of this version along: --etcd-dir DIR"
_POD = "io.kubernetes.pod.name"
_NAMESPACE = "io.kubernetes.pod.namespace"
_KIND = "io.cri-containerd.kind"


def ctr(socket: str, namespace: str = "k8s.io") -> list[str]:
    """The words that a command of ctr begins with; empty where there is none, or the runtime is not containerd."""
    path = commands.which("ctr", FOLDERS) if "containerd" in socket else None
    return [str(path), f"--address={socket}", f"--namespace={namespace}"] if path else []


def _client(socket: str) -> tuple[str, list[str]]:
    """crictl, else ctr: its name, and the words that a command of it begins with; empty when neither is there."""
    if path := commands.which("crictl", FOLDERS):
        return "crictl", [str(path), f"--runtime-endpoint=unix://{socket}", f"--image-endpoint=unix://{socket}"]
    argv = ctr(socket)
    return "ctr" if argv else "", argv


@composite
def has_client(socket: str) -> bool:
    """Return whether the host has a program that can query this runtime."""
    return bool(_client(socket)[0])


@part
def refuses(socket: str) -> bool:
    """Whether nothing listens at a socket: clients take ten seconds or twenty to say so."""
    with contextlib.closing(_sockets.socket(_sockets.AF_UNIX)) as made:
        made.settimeout(SECONDS / 2)
        try:
            made.connect(socket)
        except (ConnectionRefusedError, FileNotFoundError):
            return True
        except OSError:
            return False
    return False


def ask(socket: str, argv: Sequence[str]) -> str:
    """What a client of the runtime prints; raises RequorumError where it fails."""
    if refuses(socket):
        raise RequorumError(f"the container runtime does not answer: nothing listens at {socket}")
    try:
        return commands.run(argv, seconds=SECONDS).out
    except commands.ProgramError as err:
        raise RequorumError(f"the container runtime does not answer: {err}") from err


@composite
def fault_of(socket: str) -> str:
    """Why the runtime does not answer; empty when it does, or when there is nothing to ask it with."""
    name, argv = _client(socket)
    if not name:
        return f"nothing listens at {socket}" if refuses(socket) else ""
    try:
        ask(socket, [*argv, "version"])
    except RequorumError as err:
        return err.message
    return ""


@composite
def running(socket: str, namespace: str, pod: str, *, sandbox: bool) -> tuple[str, ...]:
    """The ids of a pod's containers that run, with ``sandbox`` that of its sandbox too; none when there is nothing to ask
    the runtime with. Raises RequorumError when it does not answer.
    """
    name, argv = _client(socket)
    if not name:
        return ()
    if name == "crictl":
        containers = _of_crictl(ask(socket, [*argv, "ps", "--output=json"]), "containers", namespace, pod)
        if sandbox:
            containers += _of_crictl(
                ask(socket, [*argv, "pods", "--state=ready", "--output=json"]), "items", namespace, pod
            )
        return tuple(containers)
    labels = {_POD: pod, _NAMESPACE: namespace, **({} if sandbox else {_KIND: "container"})}
    wanted = ",".join(f'labels."{key}"=={value}' for key, value in labels.items())
    ids = set(ask(socket, [*argv, "containers", "list", "--quiet", wanted]).split())
    if not ids:
        return ()
    rows = [line.split() for line in ask(socket, [*argv, "tasks", "list"]).splitlines()[1:]]
    return tuple(row[0] for row in rows if len(row) == 3 and row[0] in ids and row[2] not in ("STOPPED", "UNKNOWN"))


def _of_crictl(answer: str, key: str, namespace: str, pod: str) -> list[str]:
    try:
        rows = json.loads(answer).get(key) or []
        return [
            str(row["id"])
            for row in rows
            if (labels := row.get("labels")) and (labels.get(_NAMESPACE), labels.get(_POD)) == (namespace, pod)
        ]
    except (ValueError, KeyError, AttributeError, TypeError) as err:
        raise RequorumError(f"the container runtime's answer cannot be read: {err!r}") from err


@composite
def has_image(socket: str, image: str) -> bool:
    """Whether an image is on this host; True where there is nothing to ask with. Raises RequorumError when the runtime
    does not answer."""
    name, argv = _client(socket)
    if not name:
        return True
    if name == "ctr":
        image = reference(image)
        return bool(ask(socket, [*argv, "images", "list", "--quiet", f"name=={image}"]).strip())
    if refuses(socket):
        raise RequorumError(f"the container runtime does not answer: nothing listens at {socket}")
    try:
        commands.run([*argv, "inspecti", image], seconds=SECONDS)
    except commands.ExitedNonZero as err:
        if "no such image" in err.detail.lower() or "code = NotFound" in err.detail:
            return False
        raise RequorumError(f"the container runtime does not answer: {err}") from err
    except commands.ProgramError as err:
        raise RequorumError(f"the container runtime does not answer: {err}") from err
    return True


def reference(image: str) -> str:
    """An image's name as containerd keeps it: with its registry, and with a tag or a digest, never both."""
    name, at, digest = image.partition("@")
    first, slash, _ = name.partition("/")
    if not slash or not ("." in first or ":" in first or first == "localhost"):
        name = f"docker.io/{name}" if slash else f"docker.io/library/{name}"
    folder, _, last = name.rpartition("/")
    last, _, tag = last.partition(":")
    return f"{folder}/{last}@{digest}" if at else f"{folder}/{last}:{tag or 'latest'}"


@composite
@time_limit(300.0)
def copy_out(socket: str, image: str, names: Sequence[str], folder: Path) -> tuple[str, ...]:
    """Copy programs out of an image into a folder; returns the names that were in it.

    Raises RequorumError where that does not go: it takes containerd with its ctr.
    """
    argv = ctr(socket)
    if not argv:
        raise RequorumError(f"nothing here can open image {image}: there is no ctr", hint=_BRING)
    view = folder / "image"
    files.make_dir(view)
    try:
        _mount(socket, argv, reference(image), view)
        return tuple(name for name in names if _copied(view, name, folder))
    finally:
        with contextlib.suppress(commands.ProgramError):
            commands.run([*argv, "images", "unmount", "--rm", str(view)], seconds=SECONDS)
        files.remove_if_empty(view)


def _mount(socket: str, argv: Sequence[str], image: str, view: Path) -> None:
    """Mount a view of an image by whichever snapshotter has it unpacked: the runtime's need not be the default one."""
    reason = ""
    try:
        rows = [line.split() for line in ask(socket, [*argv, "plugins", "list"]).splitlines()]
    except RequorumError as err:
        raise RequorumError(err.message, hint=_BRING) from err
    usable = [row[1] for row in rows if row and row[0] == "io.containerd.snapshotter.v1" and row[-1] == "ok"]
    for snapshotter in sorted(usable, key=lambda name: name != "overlayfs"):
        try:
            commands.run([*argv, "images", "mount", f"--snapshotter={snapshotter}", image, str(view)], seconds=SECONDS)
        except commands.ProgramError as err:
            reason = str(err)
            continue
        return
    raise RequorumError(
        f"image {image} cannot be opened: {reason or 'containerd has no snapshotter that works'}", hint=_BRING
    )


def _copied(view: Path, name: str, folder: Path) -> bool:
    path = commands.which(name, [f"{view}{place}" for place in IN_IMAGE])
    if path is None:
        return False
    target = folder / name
    commands.run(["cp", "--dereference", str(path), f"{target}.part"], seconds=120.0)
    commands.run(["chmod", "0700", f"{target}.part"], seconds=10.0)
    commands.run(["mv", f"{target}.part", str(target)], seconds=10.0)
    return True
