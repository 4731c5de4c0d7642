"""Container images that must outlast a fence: on a disk that is rather full, kubelet deletes those that no container uses.

kubelet spares an image that containerd calls pinned. Each run adds a label of its own to the pin, so that two runs may share a
host, and a pin that somebody else had set stays. Old versions of containerd know no pins (1.6.20, measured): for them a run can
keep a spare, the same image in a namespace that kubelet does not see, which takes no more room.

All of this takes containerd with its ctr; elsewhere nothing is done. Every function raises RequorumError when containerd does
not answer.
"""

from __future__ import annotations

import contextlib
import re
import shlex
from collections.abc import Sequence

from requorum.hosts.system import commands, cri
from requorum.hosts.timeouts import composite, time_limit

PIN = "io.cri-containerd.pinned"
_OURS = "requorum/pinned-by-"
"""With a run's name, the label of each run that holds a pin."""
_COPY_SECONDS = 120.0


@composite
def setting(name: str) -> str:
    """A string in containerd's configuration, by a pattern of its name; empty where that cannot be told."""
    program = commands.which("containerd", cri.FOLDERS)
    with contextlib.suppress(commands.ProgramError):
        dump = commands.run([program, "config", "dump"], seconds=cri.SECONDS).out if program else ""
        if match := re.search(rf"""^\s*{name} = ["']([^"']+)["']""", dump, re.MULTILINE):
            return match[1]
    return ""


@composite
@time_limit(900.0)
def missing(socket: str, image: str) -> str:
    """The image that a pod lacks on this host, its own or that of every pod's sandbox; empty where neither is known to. What any
    run has a spare of is brought back first."""
    ctr = cri.ctr(socket)
    for namespace in cri.ask(socket, [*ctr, "namespaces", "list", "--quiet"]).split() if ctr else ():
        if namespace.startswith("requorum"):
            _restore_spares(socket, cri.ctr(socket, namespace))
    if not cri.has_image(socket, image):
        return image
    if not ctr or _pause_images(_labels(socket)):
        return ""
    return setting("sandbox(?:_image)?")


@composite
@time_limit(900.0)
def pin(socket: str, wanted: Sequence[str], run: str, *, spares: bool) -> tuple[str, ...]:
    """Pin some images and that of their sandboxes; returns those that are there. One that is gone comes back from its spare."""
    ctr = cri.ctr(socket)
    if not ctr:
        return ()
    kept = _restore_spares(socket, _spares(socket, run)) if spares else []
    labels = _labels(socket)
    names = [name for name in map(cri.reference, wanted) if name in labels] + _pause_images(labels)
    for name in names:
        pinned_by_another = PIN in labels[name] and not _holders(labels[name])
        if not pinned_by_another and _OURS + run not in labels[name]:
            cri.ask(socket, [*ctr, "images", "label", name, f"{PIN}=pinned", f"{_OURS}{run}=true"])
        if spares and name not in kept:
            _copy(name, ctr, _spares(socket, run))
    return tuple(names)


@composite
@time_limit(900.0)
def unpin(socket: str, run: str) -> None:
    """Take away the pins and the spares of a run; an image stays pinned while another run holds it."""
    ctr = cri.ctr(socket)
    if not ctr:
        return
    kept = _restore_spares(socket, _spares(socket, run))
    for name, labels in _labels(socket).items():
        if _OURS + run in labels:
            last = [f"{PIN}="] if _holders(labels) == 1 else []
            cri.ask(socket, [*ctr, "images", "label", name, f"{_OURS}{run}=", *last])
    if kept:
        cri.ask(socket, [*_spares(socket, run), "images", "remove", "--sync", *kept])
        cri.ask(socket, [*ctr, "namespaces", "remove", f"requorum-{run}"])


@composite
def pins(socket: str) -> tuple[tuple[str, str], ...]:
    """Return the run and the image of each pin that a run holds."""
    if not cri.ctr(socket):
        return ()
    labelled = [(label, name) for name, labels in _labels(socket).items() for label in labels]
    return tuple((label[len(_OURS) :], name) for label, name in labelled if label.startswith(_OURS))


def _labels(socket: str) -> dict[str, list[str]]:
    """The names of each image's labels, by the image's name."""
    rows = cri.ask(socket, [*cri.ctr(socket), "images", "list"]).splitlines()[1:]
    return {row.split()[0]: re.findall(r"[\s,]([^\s,=]+)=", row) for row in rows if row.strip()}


def _holders(labels: Sequence[str]) -> int:
    return sum(label.startswith(_OURS) for label in labels)


def _pause_images(there: dict[str, list[str]]) -> list[str]:
    """By their usual name first: containerd may run with another configuration than the one that it prints."""
    usual = [name for name in there if re.search(r"pause[^/@]*:[^/@]*$", name)]
    return usual or [name for name in [cri.reference(setting("sandbox(?:_image)?"))] if name in there]


def _spares(socket: str, run: str) -> list[str]:
    return cri.ctr(socket, f"requorum-{run}")


def _restore_spares(socket: str, spares: Sequence[str]) -> list[str]:
    """Bring back what kubelet has deleted; returns the names of all spares that this ctr sees."""
    kept = cri.ask(socket, [*spares, "images", "list", "--quiet"]).split()
    there = _labels(socket) if kept else {}
    for name in kept:
        if name not in there:
            _copy(name, spares, cri.ctr(socket))
    return kept


def _copy(image: str, source: Sequence[str], target: Sequence[str]) -> None:
    """It fails where containerd discards layers once they are unpacked; whoever needs the image asks for it afterwards."""
    out = shlex.join([*source, "images", "export", "-", image])
    into = shlex.join([*target, "images", "import", "--no-unpack", "-"])
    with contextlib.suppress(commands.ProgramError):
        commands.run(["sh", "-c", f"{out} | {into}"], seconds=_COPY_SECONDS)
