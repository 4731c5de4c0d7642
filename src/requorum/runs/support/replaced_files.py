"""Replace the files of a host during a repair, and put the old ones back.

Invariants: a path holds either its old file or the whole new one. The old file is linked to ``NAME.requorum-RUN-STEP``
before it is replaced, and stays there until a rollback or a cleanup. A later edit is never discarded.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from requorum.deployments import parked_manifests
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, kubeadm_files, ownership
from requorum.runs.state import journal as journals
from requorum.runs.state.journal import KeptEdit
from requorum.runs.support.context import Context


@dataclass(frozen=True, slots=True, kw_only=True)
class Replaced:
    """The result of a step that replaces files.

    - ``digests``: a digest of each new file, by which a rollback finds later edits.
    - ``created``: the files that were missing before.
    """

    digests: dict[str, str] = field(default_factory=dict)
    created: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class File:
    """A file that a step replaces.

    - ``path``: where the operator knows the file.
    - ``places``: where it is now. A manifest has one hard link for each run that has fenced it.
    - ``kept``: where the old file is kept.
    """

    path: str
    places: tuple[Path, ...]
    kept: Path

    @property
    def edited(self) -> Path:
        """Where a rollback keeps the file if someone has edited it."""
        return self.kept.with_name(f"{self.kept.name}-edited")


def kept_path(path: str, tag: str, *, manifest: bool = False) -> Path:
    """Return where the old file is kept. kubelet would run a copy that is next to a manifest."""
    return parked_manifests.original_path(Path(path), tag) if manifest else files.aside_path(Path(path), tag)


def locate(host: Connection, path: str, tag: str, *, follow: bool = True) -> File:
    """Return a file. With ``follow``, a link stays as it is, and its target is replaced."""
    place = host.call(files.resolve, Path(path)) if follow else Path(path)
    return File(path=path, places=(place,), kept=kept_path(str(place), tag))


def locate_manifest(host: Connection, path: str, run: str, tag: str) -> File:
    """Return a manifest, in the places from which it will be put back when the fence of ``run`` is lifted."""
    manifest = Path(path)
    places = [parked_manifests.fenced_path(manifest, holder) for holder in parked_manifests.fences(host, manifest)]
    if host.call(files.check_exists, original := parked_manifests.original_path(manifest, run)):
        places = [original]
    return File(path=path, places=tuple(places or [manifest]), kept=kept_path(path, tag, manifest=True))


def digest(host: Connection, path: Path) -> str:
    """Return the start of a file's SHA-256, or an empty string if there is no file."""
    return host.call(files.compute_sha256, path)[:16] if host.call(files.read_size_or_zero, path) else ""


def result(host: Connection, replaced: Sequence[File]) -> Replaced:
    """Return the digests of the files that a step has replaced."""
    return Replaced(
        digests={file.path: digest(host, file.places[0]) for file in replaced},
        created=tuple(file.path for file in replaced if not host.call(files.check_exists, file.kept)),
    )


def staged_path(place: Path) -> Path:
    """Return where the new file is written before it replaces ``place``."""
    return place.with_name(f".{place.name}.requorum-new")


def install(host: Connection, file: File, source: Path) -> None:
    """Replace a file with a copy of ``source``."""
    for place in file.places:
        host.call(kubeadm_files.copy_private, source, staged_path(place))
        move_in(host, file, place)


def substitute(host: Connection, file: File, moves: dict[str, str]) -> None:
    """Replace the addresses in a file, once: a second pass would undo the exchange of two addresses."""
    original = digest(host, file.kept)
    for place in file.places:
        if original in ("", digest(host, place)):
            host.call(kubeadm_files.write_substituted, place, staged_path(place), moves)
            move_in(host, file, place)


def move_in(host: Connection, file: File, place: Path, *, link: bool = False) -> None:
    """Keep the old file, and move the staged file or ``link`` to ``place``."""
    if host.call(files.check_exists, place):
        if not link:
            host.call(ownership.set_owner, staged_path(place), host.call(ownership.read_owner, place))
        if not host.call(files.check_exists, file.kept):
            host.call(files.link_durably, place, file.kept)
    host.call(files.replace_durably, staged_path(place), place)


def restore_all(context: Context, name: str, replaced: Sequence[File], done: Replaced | None) -> None:
    """Put the old files back on the host ``name``. ``done`` is the step's result, or None if it did not finish."""
    host = context.connections[name]
    for file in replaced:
        for place in file.places:
            host.call(files.remove_created, staged_path(place))
        current, written = digest(host, file.places[0]), done.digests.get(file.path) if done else None
        if host.call(files.check_exists, file.kept):
            # After an unfinished step, an edit cannot be told from what the step wrote. Both are kept.
            if current not in ("", written, digest(host, file.kept)):
                host.call(kubeadm_files.copy_private, file.places[0], file.edited)
                # An edit of etcd's own manifest has been journaled already, and is merged back in afterward.
                if done and not any((it.host, it.path) == (name, file.path) for it in context.journal.edits):
                    edit = KeptEdit(host=name, path=file.path, copy=str(file.edited), in_place=False)
                    context.journal.write(journals.EDIT_KEPT, f"repair/{name}", edit=msgspec.to_builtins(edit))
            _put_back(host, file)
        elif done and file.path in done.created and current == written:
            host.call(files.remove_created, file.places[0])


def _put_back(host: Connection, file: File) -> None:
    for place in file.places:
        host.call(files.link_durably, file.kept, staged_path(place))
        host.call(files.replace_durably, staged_path(place), place)
        host.call(files.remove_created, staged_path(place))  # rename() is a no-op between links to one file
    host.call(files.remove_created, file.kept)


def remove_kept(host: Connection, file: File) -> None:
    """Delete the old file, and whatever else the step or its rollback has left next to it."""
    for path in (file.kept, file.edited, *map(staged_path, file.places)):
        host.call(files.remove_created, path)
