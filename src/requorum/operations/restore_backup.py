"""Find the stored backup that ``restore [NAME/]latest`` or ``restore [NAME/]ID`` names."""

import difflib
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum import shellwords
from requorum.abridge import abridged
from requorum.backups import selection
from requorum.backups.selection import LATEST, Backup
from requorum.errors import NoSource, Refused, RequorumError, UsageError
from requorum.evidence import identity
from requorum.evidence.model import SnapshotEvidence, Unknown
from requorum.evidence.store_search import StoreSearch
from requorum.hosts.connection import LocalConnection
from requorum.operations import recovery_stores
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.procedures import stored_backups
from requorum.procedures.restore import UNCHANGED
from requorum.reasons import Reason
from requorum.survey.snapshots import access, stored
from requorum.survey.snapshots.disks import Disks
from requorum.survey.snapshots.stored import StoredBackups

_DAMAGE = ("archive-damaged", "archive-truncated", "invalid", "empty")
_NAME = re.compile(r"(?:(?!\.\.?/)([\w.-]+)/)?(latest|[0-9a-f][0-9a-fTZ-]*)")
_WORD = re.compile(r"(\w[\w.-]*/)?([A-Za-z]+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Choice:
    """The ``NAME/ID`` of the backup to restore, its stores, and what the operator should know about the choice."""

    path: str
    search: StoreSearch
    caveats: tuple[Reason, ...]


def choose(world: ClusterAccess, text: str, powered_off: Sequence[str]) -> Choice | None:
    """Return the backup that ``text`` names, or None if it names a file.

    Raises RequorumError if there is no such backup, and Refused if ``latest`` is ambiguous.
    """
    if os.path.lexists(text):
        return None
    if not (match := _NAME.fullmatch(text)):
        if (typo := _WORD.fullmatch(text)) and difflib.get_close_matches(typo[2].lower(), [LATEST], cutoff=0.75):
            command = shellwords.requorum("restore", f"{typo[1] or ''}{LATEST}")
            hint = f"if you meant the newest stored backup, run `{command} --dry-run`"
            raise UsageError(f"{text}: no such file on this machine", changed=UNCHANGED, hint=hint)
        return None
    search = recovery_stores.search_for(world.inventory, world.where.stores)
    only = recovery_stores.named(search.stores, world.where.stores)
    search = replace(search, name=match[1] or search.name, stores=only or search.stores, automatic=False)
    listed = StoredBackups(search, world.connections, refresh=True)
    disks = Disks.of(surveys.survey_hosts(world, (), powered_off, in_full=False).members)
    if match[2] == LATEST:
        snapshot, warnings = _latest(listed, disks)
    else:
        snapshot, warnings = _read(_by_id(listed, match[2], anywhere=not match[1])), []
    path = snapshot.path
    return Choice(path=path, search=replace(search, name=path.partition("/")[0]), caveats=tuple(warnings))


def _read(path: str) -> SnapshotEvidence:
    return access.read(LocalConnection(), path, "", in_full=True)


def _by_id(listed: StoredBackups, name: str, *, anywhere: bool) -> str:
    def matching(paths: set[str]) -> list[str]:
        return sorted(path for path in paths if selection.matches(path.partition("/")[2], name))

    paths = matching(listed.paths) or (matching(listed.stores.all_paths()) if anywhere else [])
    if len(paths) > 1:
        raise UsageError(f"{name} matches {len(paths)} backups ({abridged(paths)})", changed=UNCHANGED, hint="name one")
    if not paths:
        error = _not_found(listed, f"{name}: no such file on this machine, and no such backup", UsageError)
        if name.isdigit():
            error.hint += (
                f"; if you meant a revision, run `{shellwords.requorum('restore', '--at', name, '--dry-run')}`"
            )
        raise error
    return paths[0]


def _latest(listed: StoredBackups, disks: Disks) -> tuple[SnapshotEvidence, list[Reason]]:
    """Read the newest backup that is not damaged. One that only needs a key or a working store is never skipped."""
    ours, warnings = _one_cluster(listed, disks), list[Reason]()
    for path in listed.bare_snapshots(stored.path_of(ours[0]) if ours else ""):
        snapshot = _read(path)
        if _is_damaged(snapshot):
            warnings.append(stored_backups.skipped(snapshot))
        elif snapshot.sound_db and ours and ours[0].manifest.identity.differs_from(identity.of_db(snapshot.sound_db)):
            warnings.append(Reason(code="latest-uncertain", text=f"{path} is newer, but is of another cluster"))
        else:
            text = f"{path} has no readable manifest, so only the checksums in its snapshot were verified"
            return snapshot, [*warnings, Reason(code="backup-incomplete", subject=path, text=text)]
        access.release(LocalConnection(), path)
    for position, backup in enumerate(ours):
        snapshot = _read(stored.path_of(backup))
        if not _is_damaged(snapshot):
            warnings += [
                Reason(code="backup-skipped", subject=item.subject, text=f"{item.subject} was skipped: {item.text}")
                for item in listed.without_manifest(snapshot.path)
                if all(item.subject != warning.subject for warning in warnings)
            ]
            doubts = selection.doubts(ours[position:])
            if listed.backups[0] not in ours:
                doubts.append(f"{stored.path_of(listed.backups[0])} is newer, but is of another cluster")
            return snapshot, warnings + [Reason(code="latest-uncertain", text=text) for text in doubts]
        warnings.append(stored_backups.skipped(snapshot))
        access.release(LocalConnection(), snapshot.path)
    problems = [item.text for item in warnings] + [
        f"{item.subject}: {item.text}" for item in listed.without_manifest("")
    ]
    raise _not_found(listed, f"found no usable backup of {listed.search.name}", NoSource, problems[:3])


def _is_damaged(snapshot: SnapshotEvidence) -> bool:
    """Return whether a backup is known to be unusable, rather than lacking a key or a working store."""
    return snapshot.db.code in _DAMAGE if isinstance(snapshot.db, Unknown) else not snapshot.db.sound


def _one_cluster(listed: StoredBackups, disks: Disks) -> list[Backup]:
    """Return the backups of the cluster on these hosts or, on new hosts, of the only cluster. Raises Refused."""
    owned = listed.owned(disks)
    if not (pool := owned or listed.backups):
        return []
    ours = [backup for backup in listed.backups if backup in owned or backup.manifest.same_cluster(pool[0].manifest)]
    rivals = [*stored.rivals(ours), *(backup for backup in pool if backup not in ours)]
    if ours[0].manifest.revision <= 1:  # a timer backed up a new, empty cluster
        rivals += [backup for backup in listed.backups if backup.manifest.revision > 1]
    if rivals:
        paths = [*dict.fromkeys(map(stored.path_of, (ours[0], *rivals)))][:2]
        raise _ambiguous(f"the stores have backups of different clusters named {listed.search.name}", paths)
    return ours


def _ambiguous(problem: str, paths: Sequence[str]) -> Refused:
    commands = " or ".join(f"`{shellwords.requorum('restore', path)}`" for path in paths)
    hint = f"check with `requorum backup list` which backup is this cluster's, then name it in full: {commands}"
    return Refused(problem, code="snapshot-other-cluster", changed=UNCHANGED, hint=hint)


def _not_found(
    listed: StoredBackups, problem: str, error: type[RequorumError], details: Sequence[str] = ()
) -> RequorumError:
    hint = "run `requorum backup list` to see the backups, or add `--store URL` to look elsewhere"
    if not listed.paths and (names := [path.partition("/")[0] for path in listed.other_names()]):
        command = shellwords.requorum("restore", f"{names[0] if len(names) == 1 else 'NAME'}/{LATEST}")
        hint = f"the stores have backups of {abridged(names)}; if this cluster had such a name, run `{command}`"
    urls = ", ".join(store.url for store in listed.search.stores or [recovery_stores.default_store()])
    failures = [f"cannot read {store.subject}: {store.text}" for store in listed.failures]
    message = "; ".join([f"{problem} in {urls}", *details, *failures])
    if failures:
        return RequorumError(message, code="store-failed", changed=UNCHANGED, hint=hint)
    return error(message, changed=UNCHANGED, hint=hint)
