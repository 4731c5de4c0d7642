"""Group snapshots into timelines by comparing their records. Only hashes and a few key names leave their hosts."""

import contextlib
import secrets
from collections.abc import Sequence

from requorum.errors import RequorumError
from requorum.evidence import backup_order
from requorum.evidence.model import SnapshotEvidence, SnapshotTimeline
from requorum.survey.compare.merge import OpenPath
from requorum.survey.compare.pairwise import DbFile
from requorum.survey.readers import bases, data_dir


def group(snapshots: Sequence[SnapshotEvidence], open_path: OpenPath, *, needed: bool) -> tuple[SnapshotTimeline, ...]:
    """Return the timelines of the sound snapshots, or nothing if the snapshots were not compared.

    Unless a snapshot may be ``needed`` for the recovery, they are compared only if their dates contradict their
    revisions.
    """
    ordered = backup_order.by_revision(snapshots)
    if len(ordered) < 2 or not (needed or any(backup_order.is_newer(other, ordered[0], 1) for other in ordered)):
        return ()
    by_name = {snapshot.name: snapshot for snapshot in ordered}
    return tuple(
        SnapshotTimeline(
            snapshots=timeline.snapshots,
            shared_revision=timeline.shared_revision,
            examples=_examples(by_name[timeline.snapshots[0]], timeline.shared_revision, open_path),
        )
        for timeline in backup_order.group(ordered, lambda lower, higher: _compare(lower, higher, open_path))
    )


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
