"""Protect container images while etcd is fenced, because kubelet deletes unused images when disk space is low.

kubelet keeps images that containerd reports as pinned. Each run labels the images that it pins, so that it never unpins
an image that another run or tool still needs.

Older containerd versions do not support pinning (observed with 1.6.20). A run can instead keep a spare copy of each
image in a containerd namespace that kubelet does not see. The copy takes no extra space.

Without containerd and ctr, images are not protected. The functions raise RequorumError if containerd does not respond.
"""

from __future__ import annotations

import contextlib
import re
import shlex
from collections.abc import Sequence

from requorum.hosts.system import commands, cri
from requorum.hosts.timeouts import composite, time_limit

PIN = "io.cri-containerd.pinned"
_RUN_LABEL = "requorum/pinned-by-"
"""The prefix of the label that records which run pinned a container image. The run ID follows the prefix."""
_COPY_SECONDS = 120.0


@composite
def read_containerd_setting(name: str) -> str:
    """Return the containerd setting whose key matches the regular expression ``name``, or an empty string if unknown."""
    program = commands.find_executable("containerd", cri.SEARCH_DIRS)
    with contextlib.suppress(commands.ProgramError):
        dump = commands.run([program, "config", "dump"], seconds=cri.COMMAND_SECONDS).out if program else ""
        if match := re.search(rf"""^\s*{name} = ["']([^"']+)["']""", dump, re.MULTILINE):
            return match[1]
    return ""


@composite
@time_limit(900.0)
def find_missing_image(socket: str, image: str) -> str:
    """Check for ``image`` and the pod sandbox image, and return the name of the first one that is missing.

    Return an empty string if neither is known to be missing. Deleted images are first restored from any spare copies
    that :func:`pin` made.
    """
    ctr = cri.ctr_argv(socket)
    for namespace in cri.query(socket, [*ctr, "namespaces", "list", "--quiet"]).split() if ctr else ():
        if namespace.startswith("requorum"):
            _restore_spares(socket, cri.ctr_argv(socket, namespace))
    if not cri.has_image(socket, image):
        return image
    if not ctr or _pause_images(_labels(socket)):
        return ""
    return read_containerd_setting("sandbox(?:_image)?")


@composite
@time_limit(900.0)
def pin(socket: str, images: Sequence[str], run: str, *, spares: bool) -> tuple[str, ...]:
    """Protect ``images`` and the pod sandbox image from kubelet's garbage collection by pinning them in containerd.

    Return the images that are present on the host. With ``spares``, also keep a spare copy of each image, and restore
    any deleted image from its copy.
    """
    ctr = cri.ctr_argv(socket)
    if not ctr:
        return ()
    spare_names = _restore_spares(socket, _spares_ctr(socket, run)) if spares else []
    labels = _labels(socket)
    names = [name for name in map(cri.canonical_name, images) if name in labels] + _pause_images(labels)
    for name in names:
        pinned_by_another = PIN in labels[name] and not _count_pinning_runs(labels[name])
        if not pinned_by_another and _RUN_LABEL + run not in labels[name]:
            cri.query(socket, [*ctr, "images", "label", name, f"{PIN}=pinned", f"{_RUN_LABEL}{run}=true"])
        if spares and name not in spare_names:
            _copy(name, ctr, _spares_ctr(socket, run))
    return tuple(names)


@composite
@time_limit(900.0)
def unpin(socket: str, run: str) -> None:
    """Let kubelet garbage-collect the container images that a run pinned, and delete the run's spare copies of them.

    An image stays pinned if another run has pinned it too.
    """
    ctr = cri.ctr_argv(socket)
    if not ctr:
        return
    spare_names = _restore_spares(socket, _spares_ctr(socket, run))
    for name, labels in _labels(socket).items():
        if _RUN_LABEL + run in labels:
            clear_pin = [f"{PIN}="] if _count_pinning_runs(labels) == 1 else []
            cri.query(socket, [*ctr, "images", "label", name, f"{_RUN_LABEL}{run}=", *clear_pin])
    if spare_names:
        cri.query(socket, [*_spares_ctr(socket, run), "images", "remove", "--sync", *spare_names])
        cri.query(socket, [*ctr, "namespaces", "remove", f"requorum-{run}"])


@composite
def list_pins(socket: str) -> tuple[tuple[str, str], ...]:
    """Return the container images that runs have pinned against garbage collection, as (run ID, image) pairs."""
    if not cri.ctr_argv(socket):
        return ()
    labeled = [(label, name) for name, labels in _labels(socket).items() for label in labels]
    return tuple((label[len(_RUN_LABEL) :], name) for label, name in labeled if label.startswith(_RUN_LABEL))


def _labels(socket: str) -> dict[str, list[str]]:
    """Return a mapping from each image name to the names of its labels."""
    rows = cri.query(socket, [*cri.ctr_argv(socket), "images", "list"]).splitlines()[1:]
    return {row.split()[0]: re.findall(r"[\s,]([^\s,=]+)=", row) for row in rows if row.strip()}


def _count_pinning_runs(labels: Sequence[str]) -> int:
    return sum(label.startswith(_RUN_LABEL) for label in labels)


def _pause_images(present: dict[str, list[str]]) -> list[str]:
    """Return the pod sandbox images in ``present``.

    Look for images named "pause" first. containerd's sandbox image setting is only a fallback, because the running
    daemon may use a different value from the configured one.
    """
    by_name = [name for name in present if re.search(r"pause[^/@]*:[^/@]*$", name)]
    return by_name or [
        name for name in [cri.canonical_name(read_containerd_setting("sandbox(?:_image)?"))] if name in present
    ]


def _spares_ctr(socket: str, run: str) -> list[str]:
    return cri.ctr_argv(socket, f"requorum-{run}")


def _restore_spares(socket: str, spares: Sequence[str]) -> list[str]:
    """Restore deleted images from their spare copies, and return the names of all spare copies.

    ``spares`` is the command prefix for the containerd namespace that holds the copies.
    """
    spare_names = cri.query(socket, [*spares, "images", "list", "--quiet"]).split()
    present = _labels(socket) if spare_names else {}
    for name in spare_names:
        if name not in present:
            _copy(name, spares, cri.ctr_argv(socket))
    return spare_names


def _copy(image: str, source: Sequence[str], target: Sequence[str]) -> None:
    """Copy an image between namespaces, ignoring failures. Callers that need the image must check for it afterward.

    The copy fails if containerd discards layers after unpacking them.
    """
    export_command = shlex.join([*source, "images", "export", "-", image])
    import_command = shlex.join([*target, "images", "import", "--no-unpack", "-"])
    with contextlib.suppress(commands.ProgramError):
        commands.run(["sh", "-c", f"{export_command} | {import_command}"], seconds=_COPY_SECONDS)
