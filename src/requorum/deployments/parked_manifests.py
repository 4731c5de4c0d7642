"""Fence static pods by moving ("parking") their manifests into a sibling of kubelet's manifest directory.

kubelet runs every file in its manifest directory whose name does not start with a dot, including backup copies. A
fenced manifest is renamed to ``manifests.requorum/NAME.fenced-RUN``. The original of a changed manifest is kept as
``manifests.requorum/NAME.requorum-RUN``. Both stay on the same file system and survive a reboot.

Only one run at a time can fence etcd's manifest. Control plane manifests can be fenced by several runs, even on
different clusters. Each run holds its own hard link, and the manifest is restored when the last link is released.
"""

import contextlib
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from requorum.base.errors import RequorumError
from requorum.deployments import hostfile
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import files

_FENCED = ".fenced-"
_RELEASED = "nobody"
"""A placeholder run ID. When a run lifts its fence, this replaces the run's ID in the manifest's file name."""


def parking_dir(manifests: Path) -> Path:
    """Return the sibling of kubelet's manifest directory that holds fenced and set-aside manifests."""
    return manifests.with_name(f"{manifests.name}.requorum")


def fenced_path(manifest: Path, run: str) -> Path:
    """Return the path of a manifest while ``run`` has it fenced."""
    return parking_dir(manifest.parent) / f"{manifest.name}{_FENCED}{run}"


def original_path(manifest: Path, run: str) -> Path:
    """Return the path at which ``run`` keeps the original of a manifest that it changed."""
    return files.aside_path(parking_dir(manifest.parent) / manifest.name, run)


def list_names(host: Connection, directory: Path) -> list[str]:
    """Return the file names of all manifests that belong in a directory, including fenced ones."""
    batching.read_ahead(host, partial(files.list_dir, directory), partial(files.list_dir, parking_dir(directory)))
    listed = [name for name in host.call(files.list_dir, directory) if not name.startswith(".")]
    parked = [name for name in host.call(files.list_dir, parking_dir(directory)) if not name.startswith(".")]
    names = sorted({*listed, *(name.rpartition(_FENCED)[0] for name in parked if _FENCED in name)})
    batching.read_ahead(host, *readings([directory / name for name in names]))
    return names


def readings(manifests: Sequence[Path]) -> "list[partial[Any]]":
    """Return the calls of :func:`fences`, and those of :func:`read` for manifests that are in place."""
    directories = dict.fromkeys(parking_dir(manifest.parent) for manifest in manifests)
    return [
        *(partial(files.list_dir, directory) for directory in directories),
        *(partial(files.check_exists, manifest) for manifest in manifests),
        *map(hostfile.reading, manifests),
    ]


def fenced_by(host: Connection, manifest: Path) -> str:
    """Return the run that has fenced a manifest, or an empty string if the manifest is in place or does not exist."""
    return "" if host.call(files.check_exists, manifest) else _last_holder(host, manifest)


def fences(host: Connection, manifest: Path) -> tuple[str, ...]:
    """Return all runs that have fenced a manifest."""
    return (
        ()
        if host.call(files.check_exists, manifest)
        else tuple(run for run in _holders(host, manifest) if run != _RELEASED)
    )


def _last_holder(host: Connection, manifest: Path) -> str:
    return next(reversed(_holders(host, manifest)), "")


def _holders(host: Connection, manifest: Path) -> list[str]:
    prefix = f"{manifest.name}{_FENCED}"
    listed = host.call(files.list_dir, parking_dir(manifest.parent))
    return [name[len(prefix) :] for name in listed if name.startswith(prefix)]


def read(host: Connection, manifest: Path) -> bytes:
    """Read a manifest, whether or not it is fenced. Raises OSError or OverLimit on failure."""
    run = fenced_by(host, manifest)
    return hostfile.read(host, fenced_path(manifest, run) if run else manifest)


def fence(host: Connection, manifest: Path, run: str) -> None:
    """Move a manifest out of the manifest directory, taking over any other run's fence. This is idempotent.

    Raises RequorumError if the manifest was recreated after this run fenced it.
    """
    target = fenced_path(manifest, run)
    if not host.call(files.check_exists, manifest):
        if not host.call(files.check_exists, target) and (other_run := _last_holder(host, manifest)):
            host.call(files.rename_durably, fenced_path(manifest, other_run), target)
        return
    host.call(files.make_dir, target.parent)
    if host.call(files.check_exists, original_path(manifest, run)):
        host.call(files.remove_created, target)  # left over if the run was killed while installing the edited manifest
    try:
        host.call(files.rename_durably, manifest, target)
    except FileExistsError as err:
        raise RequorumError(
            f"{manifest} was recreated after requorum moved it aside to keep the pod stopped",
            hint=f"remove the new manifest and stop whatever created it; the original manifest is at {target}",
        ) from err


def fence_shared(host: Connection, manifest: Path, run: str) -> None:
    """Fence a manifest while leaving the fences of other runs in place."""
    target = fenced_path(manifest, run)
    if (
        not host.call(files.check_exists, target)
        and not host.call(files.check_exists, manifest)
        and (other_run := _last_holder(host, manifest))
    ):
        host.call(files.link_durably, fenced_path(manifest, other_run), target)
    if host.call(files.check_exists, target) and host.call(files.check_exists, manifest):
        parked, current = (host.call(files.read_file, path) for path in (target, manifest))
        if parked == current:  # another run restored the manifest just as this run fenced it
            host.call(files.remove_created, target)
    fence(host, manifest, run)


def release(host: Connection, manifest: Path, run: str) -> None:
    """Restore a manifest to its state before ``run`` fenced or changed it. This does not start kubelet.

    A manifest that another run has also fenced stays fenced until that run releases it. Raises RequorumError if the
    manifest was recreated while it was fenced.
    """
    original, fenced = original_path(manifest, run), fenced_path(manifest, run)
    exists = batching.expect(False, host, files.check_exists, manifest)
    if batching.expect(False, host, files.check_exists, original):
        if exists:
            host.call(files.remove_created, fenced)
            host.call(files.replace_durably, original, manifest)
        else:
            host.call(files.replace_durably, original, fenced)
            host.call(files.rename_durably, fenced, manifest)
        host.call(files.remove_created, original)  # rename() is a no-op between hard links to the same file
    elif batching.expect(True, host, files.check_exists, fenced):
        if exists:
            raise RequorumError(
                f"{manifest} was recreated while it was fenced", hint=f"the original manifest is at {fenced}"
            )
        host.call(files.replace_durably, fenced, fenced_path(manifest, _RELEASED))
        host.call(files.remove_created, fenced)  # rename() is a no-op between hard links to the same file
    _restore_if_unfenced(host, manifest)
    host.call(files.remove_if_empty, fenced.parent)


def _restore_if_unfenced(host: Connection, manifest: Path) -> None:
    """Move a fenced manifest back into kubelet's manifest directory once every run has lifted its fence.

    This is safe for concurrent runs. Each run removes its own fence before calling this function, so the last caller
    always sees that no fences remain.
    """
    released = fenced_path(manifest, _RELEASED)
    if not batching.expect(True, host, files.check_exists, released) or fences(host, manifest):
        return
    if batching.expect(False, host, files.check_exists, manifest):
        host.call(files.remove_created, released)
        return
    with contextlib.suppress(FileNotFoundError, FileExistsError):  # another run moved it first
        host.call(files.rename_durably, released, manifest)


def transfer_fence(host: Connection, manifest: Path, run: str, holder: str) -> None:
    """Undo the edits that ``run`` made to a manifest, and transfer the manifest's fence to the run ID ``holder``."""
    if host.call(files.check_exists, manifest):
        fence(host, manifest, run)
    original, fenced, target = original_path(manifest, run), fenced_path(manifest, run), fenced_path(manifest, holder)
    source = next((path for path in (original, fenced) if host.call(files.check_exists, path)), None)
    if source is None:
        return
    if not host.call(files.check_exists, target):
        host.call(files.link_durably, source, target)
    host.call(files.remove_created, fenced)
    host.call(files.remove_created, original)


def set_aside(host: Connection, manifest: Path, run: str) -> None:
    """Rename a fenced manifest so that lifting the fence does not restore it. Only a rollback restores it."""
    fenced = fenced_path(manifest, run)
    if host.call(files.check_exists, fenced):
        host.call(files.rename_durably, fenced, original_path(manifest, run))


def replace(host: Connection, manifest: Path, run: str, raw: bytes) -> None:
    """Install ``raw`` in place of a fenced manifest, keeping the original.

    Raises RequorumError if the manifest was recreated while it was fenced.
    """
    original, fenced = original_path(manifest, run), fenced_path(manifest, run)
    if not host.call(files.check_exists, original):
        if host.call(files.check_exists, manifest):
            raise RequorumError(
                f"{manifest} was recreated after requorum moved it aside to keep the pod stopped",
                hint=f"the original manifest is at {fenced}",
            )
        host.call(files.link_durably, fenced, original)
    host.call(files.write_with_metadata, manifest, raw, original)
    host.call(files.remove_created, fenced)


def remove_original(host: Connection, manifest: Path, run: str) -> None:
    """Delete the original manifest that ``run`` set aside."""
    original = original_path(manifest, run)
    host.call(files.remove_created, original)
    host.call(files.remove_if_empty, original.parent)
