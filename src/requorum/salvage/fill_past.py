"""Deduce the records in gaps that no replay reaches, because the state before them is compacted or lost."""

from pathlib import Path

from requorum.etcdfiles.replay import changes
from requorum.etcdfiles.replay.past import spans, versions
from requorum.salvage import ranges
from requorum.salvage.fill_replay import Replayed
from requorum.salvage.model import END, START, Gap, Record, Remains, revision_key


def deduce(db: Remains, path: Path, wal_dir: Path) -> Replayed:
    """Return the records in the gaps of the db at ``path`` of which every field is known. Raises EtcdFileError."""
    found, compact = changes.reconstruct(str(path), str(wal_dir), committed=db.consistent_index), db.compact_revision
    unknown = ranges.subtract([Gap(START, END)], [_revisions(*span) for span in found.known])
    records = []
    for history in found.versions.values():
        for change, later in zip(history, [*history[1:], None], strict=True):
            place = _revisions(change.revision, change.revision)
            if not ranges.overlapping(db.gaps, place.low, place.high) or (later and later.revision <= compact):
                continue
            survived = (
                change.deleted
                or change.revision >= compact
                or spans.covers(found.known, change.revision, compact)
                or (later and later.previous == change.revision)
            )
            if survived and change.whole and change.origin == versions.WAL:
                records.append(Record(*change.record()))
            elif change.origin != versions.DB or ranges.contains(
                db.gaps, revision_key(change.revision, change.sub or 0)
            ):
                unknown.append(place)
    return Replayed(written=sorted(records), compact_revision=compact, gaps=ranges.union(unknown), buckets=db.buckets)


def _revisions(first: int, last: int) -> Gap:
    return Gap(revision_key(first), revision_key(last + 1))
