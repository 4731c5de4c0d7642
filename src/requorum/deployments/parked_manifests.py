"""Manifests of static pods that must not run now: out of kubelet's folder, beside it.

kubelet runs whatever lies in its folder under a name without a leading dot, copies too. A manifest that a run fences is
renamed to ``manifests.requorum/NAME.fenced-RUN``; the original of one that a run has changed is kept as
``manifests.requorum/NAME.requorum-RUN``. Both are on the same file system, and outlast a reboot.

etcd's own manifest is fenced by one run at a time. The control plane's are fenced by every run that needs them stopped, whatever
its cluster: each has a name of its own for the file, and kubelet gets it back when the last of them gives up its own.
"""

import contextlib
from pathlib import Path

from requorum.deployments import hostfile
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import files

_FENCED = ".fenced-"
_NOBODY = "nobody"
"""Under this run's name lies a manifest between the last who held it and kubelet's folder."""


def folder_of(manifests: Path) -> Path:
    """Where manifests of a folder are parked."""
    return manifests.with_name(f"{manifests.name}.requorum")


def fenced_path(manifest: Path, run: str) -> Path:
    """Where a run keeps a manifest while it must not run."""
    return folder_of(manifest.parent) / f"{manifest.name}{_FENCED}{run}"


def kept_path(manifest: Path, run: str) -> Path:
    """Where a run keeps the original of a manifest that it has changed."""
    return files.aside(folder_of(manifest.parent) / manifest.name, run)


def names(host: Connection, folder: Path) -> list[str]:
    """The names of all manifests of a folder: those that kubelet reads, and those that are fenced."""
    listed = [name for name in host.call(files.names_in, folder) if not name.startswith(".")]
    parked = [name for name in host.call(files.names_in, folder_of(folder)) if not name.startswith(".")]
    return sorted({*listed, *(name.rpartition(_FENCED)[0] for name in parked if _FENCED in name)})


def fenced_by(host: Connection, manifest: Path) -> str:
    """The run that keeps a manifest out of kubelet's folder; empty when it lies there, or nowhere."""
    return "" if host.call(files.there, manifest) else _run_of(host, manifest)


def fences(host: Connection, manifest: Path) -> tuple[str, ...]:
    """Every run that keeps a manifest out of kubelet's folder."""
    return () if host.call(files.there, manifest) else tuple(run for run in _runs_of(host, manifest) if run != _NOBODY)


def _run_of(host: Connection, manifest: Path) -> str:
    return next(reversed(_runs_of(host, manifest)), "")


def _runs_of(host: Connection, manifest: Path) -> list[str]:
    begin = f"{manifest.name}{_FENCED}"
    listed = host.call(files.names_in, folder_of(manifest.parent))
    return [name[len(begin) :] for name in listed if name.startswith(begin)]


def read(host: Connection, manifest: Path) -> bytes:
    """A manifest, wherever it lies now; raises OSError or OverLimit."""
    run = fenced_by(host, manifest)
    return hostfile.read(host, fenced_path(manifest, run) if run else manifest)


def fence(host: Connection, manifest: Path, run: str) -> None:
    """Take a manifest out of kubelet's folder. Done twice, it changes nothing; a fence of another run is taken over.

    Raises RequorumError where somebody wrote it again after this run had fenced it.
    """
    target = fenced_path(manifest, run)
    if not host.call(files.there, manifest):
        if not host.call(files.there, target) and (by := _run_of(host, manifest)):
            host.call(files.rename_durably, fenced_path(manifest, by), target)
        return
    host.call(files.make_dir, target.parent)
    if host.call(files.there, kept_path(manifest, run)):
        host.call(files.remove_made, target)  # of a run that was killed while it gave the changed one back
    try:
        host.call(files.rename_durably, manifest, target)
    except FileExistsError as err:
        raise RequorumError(
            f"somebody wrote {manifest} again after it was fenced",
            hint=f"what it was is in {target}: remove the new one, and stop who writes it",
        ) from err


def fence_shared(host: Connection, manifest: Path, run: str) -> None:
    """As :func:`fence`, but the fences of other runs stay."""
    target = fenced_path(manifest, run)
    if not host.call(files.there, target) and not host.call(files.there, manifest) and (by := _run_of(host, manifest)):
        host.call(files.link_durably, fenced_path(manifest, by), target)
    if host.call(files.there, target) and host.call(files.there, manifest):
        own, other = (host.call(files.read_file, path) for path in (target, manifest))
        if own == other:  # the last one gave it back just when this run came
            host.call(files.remove_made, target)
    fence(host, manifest, run)


def release(host: Connection, manifest: Path, run: str) -> None:
    """Let kubelet have a manifest as it was, fenced by this run or changed by it; starts nothing that kubelet does not. Where
    another run keeps it fenced, too, that one gives it back.

    Raises RequorumError where somebody wrote it while it was fenced.
    """
    kept, fenced = kept_path(manifest, run), fenced_path(manifest, run)
    exists = host.call(files.there, manifest)
    if host.call(files.there, kept):
        if exists:
            host.call(files.remove_made, fenced)
            host.call(files.replace_durably, kept, manifest)
        else:
            host.call(files.replace_durably, kept, fenced)
            host.call(files.rename_durably, fenced, manifest)
        host.call(files.remove_made, kept)  # a second name of the same file stays behind a rename
    elif host.call(files.there, fenced):
        if exists:
            raise RequorumError(f"somebody wrote {manifest} while it was fenced", hint=f"what it was is in {fenced}")
        host.call(files.replace_durably, fenced, fenced_path(manifest, _NOBODY))
        host.call(files.remove_made, fenced)  # a second name of the same file stays behind a rename
    _give_back(host, manifest)
    host.call(files.remove_if_empty, fenced.parent)


def _give_back(host: Connection, manifest: Path) -> None:
    """Let kubelet have what nobody holds any more. Of runs that let go at the same time the last one sees no other: each has
    given up its own name first."""
    last = fenced_path(manifest, _NOBODY)
    if not host.call(files.there, last) or fences(host, manifest):
        return
    if host.call(files.there, manifest):
        host.call(files.remove_made, last)
        return
    with contextlib.suppress(FileNotFoundError, FileExistsError):  # another one did it
        host.call(files.rename_durably, last, manifest)


def hold(host: Connection, manifest: Path, run: str, holder: str) -> None:
    """As :func:`release`, but under another's fence: the original never passes through kubelet's folder."""
    if host.call(files.there, manifest):
        fence(host, manifest, run)
    kept, fenced, held = kept_path(manifest, run), fenced_path(manifest, run), fenced_path(manifest, holder)
    source = next((path for path in (kept, fenced) if host.call(files.there, path)), None)
    if source is None:
        return
    if not host.call(files.there, held):
        host.call(files.link_durably, source, held)
    host.call(files.remove_made, fenced)
    host.call(files.remove_made, kept)


def keep(host: Connection, manifest: Path, run: str) -> None:
    """Keep a fenced manifest as the original of one that a run has taken away."""
    fenced = fenced_path(manifest, run)
    if host.call(files.there, fenced):
        host.call(files.rename_durably, fenced, kept_path(manifest, run))


def replace(host: Connection, manifest: Path, run: str, raw: bytes) -> None:
    """Let kubelet have a fenced manifest with other bytes; its original is kept. Raises RequorumError where somebody wrote
    one meanwhile."""
    kept, fenced = kept_path(manifest, run), fenced_path(manifest, run)
    if not host.call(files.there, kept):
        if host.call(files.there, manifest):
            raise RequorumError(f"somebody wrote {manifest} while it was fenced", hint=f"what it was is in {fenced}")
        host.call(files.link_durably, fenced, kept)
    host.call(files.write_like, manifest, raw, kept)
    host.call(files.remove_made, fenced)


def forget(host: Connection, manifest: Path, run: str) -> None:
    """Remove what a run kept of a manifest that it has changed."""
    kept = kept_path(manifest, run)
    host.call(files.remove_made, kept)
    host.call(files.remove_if_empty, kept.parent)
