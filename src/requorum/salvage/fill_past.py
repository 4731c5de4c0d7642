"""Deduce the records in gaps that no replay reaches, because the state before them is compacted or lost."""

from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path

from requorum.etcdfiles.replay import changes, requests
from requorum.etcdfiles.replay.past import spans, versions
from requorum.salvage import ranges
from requorum.salvage.fill_log import RaftLog
from requorum.salvage.fill_replay import Replayed
from requorum.salvage.model import END, START, Gap, Record, Remains, revision_key


def deduce(db: Remains, path: Path, log: RaftLog) -> tuple[Replayed, list[Record]]:
    """Return the records in the gaps of the db at ``path`` of which every field is known. Raises EtcdFileError.

    Also return the last put of each key of which only the version and the creation revision are estimates.
    """
    found = changes.reconstruct(str(path), str(log.dirs[0]), committed=db.consistent_index)
    compact, deletions = db.compact_revision, _Deletions(log, db.consistent_index)
    unknown = ranges.subtract([Gap(START, END)], [_revisions(*span) for span in found.known])
    records, uncounted = [], []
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
                is_last_put = not (later or change.deleted) and change.origin == versions.WAL
                if is_last_put and deletions.rule_out(change, found.indexes.get(change.revision, 0)):
                    uncounted.append(_recounted(change, history))
    exact = Replayed(written=sorted(records), compact_revision=compact, gaps=ranges.union(unknown), buckets=db.buckets)
    return exact, uncounted


class _Deletions:
    """The entries up to index ``last`` that may have deleted keys."""

    def __init__(self, log: RaftLog, last: int) -> None:
        self._keys: dict[bytes, int] = {}
        self._leases: dict[int, int] = {}
        self._ranges: dict[requests.DeleteRange, int] = {}
        self._unknown = max((at for at in range(min(log.entries), last + 1) if at not in log.entries), default=0)
        for index, entry in sorted(log.entries.items()):
            request = requests.request_or_undecodable(entry) if index <= last else None
            if request is requests.UNDECODABLE:
                self._unknown = max(self._unknown, index)
            elif isinstance(request, requests.Revoke):
                self._leases[request.lease] = index
            for write in requests.writes_of(request) if request else ():
                if isinstance(write, requests.DeleteRange) and write.end:
                    self._ranges[write] = index
                elif isinstance(write, requests.DeleteRange):
                    self._keys[write.key] = index

    def rule_out(self, put: versions.Change, index: int) -> bool:
        """Return whether no entry after ``index`` can have deleted the key that ``put`` wrote."""
        if put.sub is None or put.lease is None or not index:
            return False
        covering = (at for span, at in self._ranges.items() if span.covers(put.key))
        lease = self._leases.get(put.lease, 0) if put.lease else 0
        return max(self._unknown, self._keys.get(put.key, 0), lease, *covering) <= index


def _recounted(put: versions.Change, history: Sequence[versions.Change]) -> Record:
    """Return a put's record, with what is not known counted from the key's surviving versions."""
    life = [*takewhile(lambda change: not change.deleted, reversed(history))]
    created = next((change.create_revision for change in life if change.create_revision), life[-1].revision)
    version = put.version or (life[-1].version or 1 + (created < life[-1].revision)) + len(life) - 1
    return Record(*put._replace(create_revision=created, version=version).record())


def _revisions(first: int, last: int) -> Gap:
    return Gap(revision_key(first), revision_key(last + 1))
