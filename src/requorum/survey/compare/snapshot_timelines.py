"""Group snapshots into timelines by comparing their records. Only hashes and a few key names leave their hosts."""

import contextlib
import functools
import secrets
from collections.abc import Sequence
from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.survey.compare.merge import OpenPath
from requorum.survey.compare.pairwise import DbFile
from requorum.survey.evidence import backup_order
from requorum.survey.evidence.model import SnapshotEvidence, SnapshotTimeline
from requorum.survey.readers import bases, data_dir


def group(
    snapshots: Sequence[SnapshotEvidence], open_path: OpenPath, *, needed: bool, in_full: bool = True
) -> tuple[SnapshotTimeline, ...]:
    """Return the timelines of the sound snapshots, or nothing if the snapshots were not compared.

    Unless a snapshot may be ``needed`` for the recovery, they are compared only if their dates contradict their
    revisions. Without ``in_full``, copies of data dirs are not read if their counters fit one timeline.
    """
    ordered = backup_order.by_revision(snapshots)
    if len(ordered) < 2 or not (needed or any(backup_order.is_newer(other, ordered[0], 1) for other in ordered)):
        return ()
    by_name = {snapshot.name: snapshot for snapshot in ordered}
    compare = functools.cache(functools.partial(_compare if in_full else _compare_quickly, open_path=open_path))
    timelines = backup_order.group(ordered, compare)
    tips = [by_name[timeline.snapshots[0]] for timeline in timelines]
    common = _common_ancestor_revision(ordered, tips, compare) if len(tips) > 1 else 0
    results = []
    for timeline, tip in zip(timelines, tips, strict=True):
        shared = max(timeline.shared_revision, common)
        results.append(replace(timeline, shared_revision=shared, examples=_examples(tip, shared, open_path)))
    return tuple(results)


def find_successor(backup: SnapshotEvidence, snapshots: Sequence[SnapshotEvidence], open_path: OpenPath) -> str:
    """Name a snapshot that follows a restore which abandoned some of a backup's revisions, or return an empty string."""
    db = backup_order.db_of(backup)
    for other in backup_order.by_revision(snapshots):
        restored = backup_order.db_of(other).revision < db.revision and backup_order.replaces(other, backup)
        if restored and not backup_order.is_newer(backup, other) and _compare(other, backup, open_path)[1]:
            return other.name
    return ""


def _common_ancestor_revision(
    ordered: Sequence[SnapshotEvidence], tips: Sequence[SnapshotEvidence], compare: backup_order.CompareRecords
) -> int:
    """Return the revision of the newest snapshot that all ``tips`` continue, such as the one that was restored, or 0."""
    for snapshot in ordered[ordered.index(tips[-1]) + 1 :]:
        revision = backup_order.db_of(snapshot).revision
        if all(compare(snapshot, tip) == (revision, False) for tip in tips):
            return revision
    return 0


def _compare_quickly(lower: SnapshotEvidence, higher: SnapshotEvidence, open_path: OpenPath) -> tuple[int, bool]:
    """Like :func:`_compare`, but assume that two copies of data dirs match, as a quick survey does for the members' dbs.

    Operators make such copies first thing in an outage, and their dates are those of the copying.
    """
    older, newer = backup_order.db_of(lower), backup_order.db_of(higher)
    are_copies = all(file.found and not db.saved_snapshot for file, db in ((lower, older), (higher, newer)))
    if (
        are_copies
        and backup_order.counters_continue(newer, older)
        and not backup_order.was_restored_since(older, newer)
    ):
        return older.revision, False
    return _compare(lower, higher, open_path)


def _compare(lower: SnapshotEvidence, higher: SnapshotEvidence, open_path: OpenPath) -> tuple[int, bool]:
    """Return the last revision that two snapshots are known to share, and whether any of their records differ."""
    with contextlib.suppress(RequorumError, OSError):
        older, newer = (
            DbFile(snapshot.name, open_path(snapshot.host, snapshot.path), backup_order.db_of(snapshot))
            for snapshot in (lower, higher)
        )
        revision, key = older.db.revision, secrets.token_hex(32)
        if older.host.has_python and newer.host.has_python:
            if (digest := newer.digest(revision)) and digest == older.digest(revision):
                return revision, False
            hashes, complete = newer.hash_keys(revision, key)
            if match := older.host.call(data_dir.match_surviving, lower.path, revision, key, hashes, whole=complete):
                differ = bool(match.missing or match.only_in_older)
                return revision if complete and not differ else max(match.revision, 1), differ
    return 1, False


def _examples(snapshot: SnapshotEvidence, revision: int, open_path: OpenPath) -> tuple[str, ...]:
    with contextlib.suppress(RequorumError, OSError):
        if revision and (host := open_path(snapshot.host, snapshot.path)).has_python:
            return host.call(bases.example_keys, snapshot.path, revision)[: bases.MAX_EXAMPLES]
    return ()
