"""Choose the few backups that are worth reading, from their dates and headers."""

from collections.abc import Callable, Iterator, Sequence

from requorum.etcd.spans import merged
from requorum.hosts.location import Location
from requorum.survey.evidence import backup_order
from requorum.survey.evidence.identity import progress_of
from requorum.survey.evidence.model import DbEvidence, LogEvidence, SnapshotEvidence
from requorum.survey.snapshots.candidates import Candidate, Read
from requorum.survey.snapshots.disks import Disks, member_ids

MAX_TIMELINES = 6
MAX_WAL_SPANS = 3
MAX_FAILURES = 8
"""The number of unusable backups to report. The search stops there, but reaches a dead cluster's newest usable one."""
WITHOUT_HEADER = 3
"""The number of backups without a known header to open for a dead cluster."""

_Described = tuple[Candidate, DbEvidence]


def read_best(
    candidates: Sequence[Candidate], disks: Disks, read: Read, release: Callable[[Location], None], *, spares: int = 0
) -> list[SnapshotEvidence]:
    """Read the best usable backup by each criterion. Return those, followed by the damaged ones that ranked higher.

    Backups of other clusters are skipped, and freed with ``release``. ``spares`` is the number of usable backups
    to add after the newest.
    """
    ours = [candidate for candidate in candidates if not candidate.header or disks.owns(candidate, candidate.header)]
    # An empty db, which Kubespray's v2 backup can contain, must not displace a backup.
    ours = [candidate for candidate in ours if not _is_empty(candidate.header)] or ours
    rankings = list(_rankings(ours, disks))
    usable: dict[Location, SnapshotEvidence] = {}
    rejected: set[Location] = set()
    damaged: list[SnapshotEvidence] = []
    while len(rejected) < MAX_FAILURES or not (disks.live or _has_newest(rankings[0], rejected, usable)):
        heads = [*filter(None, (_first(ranking, rejected) for ranking in rankings))]
        heads += [candidate for candidate in rankings[0] if candidate.location not in rejected][1 : 1 + spares]
        batch = list({head.location: head for head in heads if head.location not in usable}.values())
        if not batch:
            break
        for candidate, snapshot in zip(batch, read(batch), strict=True):
            if snapshot.sound_db and disks.owns(candidate, snapshot.sound_db):
                usable[candidate.location] = snapshot
            else:
                rejected.add(candidate.location)
                damaged += [] if snapshot.sound_db else [snapshot]
                if snapshot.sound_db or len(damaged) > MAX_FAILURES:
                    release(candidate.location)
    damaged.sort(key=lambda snapshot: snapshot.readable_db is None)  # a readable one may serve as a last resort
    return [*usable.values(), *damaged[:MAX_FAILURES]]


def _is_empty(db: DbEvidence | None) -> bool:
    return db is not None and db.sound and db.revision <= 1


def _first(ranking: Sequence[Candidate], rejected: set[Location]) -> Candidate | None:
    return next((candidate for candidate in ranking if candidate.location not in rejected), None)


def _has_newest(
    by_date: Sequence[Candidate], rejected: set[Location], usable: dict[Location, SnapshotEvidence]
) -> bool:
    newest = _first(by_date, rejected)
    return newest is None or newest.location in usable


def _rankings(candidates: Sequence[Candidate], disks: Disks) -> Iterator[list[Candidate]]:
    """Yield the candidates for each criterion, best first. The first ranking is by date, which also breaks ties."""
    by_date = sorted(candidates, key=_recency, reverse=True)
    yield by_date
    for origin in dict.fromkeys(candidate.origin for candidate in by_date):
        yield [candidate for candidate in by_date if candidate.origin == origin]
    unopened = [candidate for candidate in by_date if candidate.header is None]
    if not disks.live:
        yield from (unopened[start:] for start in range(WITHOUT_HEADER))
    # Copying a directory can shuffle the times of its files.
    named = [(candidate, time) for candidate in by_date if (time := backup_order.named_time(candidate.location.path))]
    yield [candidate for candidate, _ in sorted(named, key=lambda pair: pair[1], reverse=True)]
    described = [(candidate, candidate.header) for candidate in by_date if candidate.header and candidate.header.sound]
    current = [pair for pair in described if disks.shares_ids(pair[1])]
    groups = [sorted(group, key=lambda pair: -pair[1].revision) for group in (described, current)]
    for first, last in _spans(disks.wals)[-MAX_WAL_SPANS:]:
        fitting = [pair for pair in current if _fits(pair[1], first, last, disks.wals)]
        groups += [fitting, sorted(fitting, key=lambda pair: -pair[1].consistent_index)]
    for group in (*groups, *_timelines(described)[:MAX_TIMELINES]):
        yield [candidate for candidate, _ in group]


def _recency(candidate: Candidate) -> tuple[float, str, int, str]:
    revision = candidate.header.revision if candidate.header else 0
    return candidate.taken, candidate.modified, revision, str(candidate.location)


def _spans(wals: Sequence[LogEvidence]) -> list[tuple[int, int]]:
    """Return the first and last index of each unbroken run of entries in the union of the WALs."""
    return merged((entries.first, entries.last) for wal in wals for entries in wal.runs)


def _fits(db: DbEvidence, first: int, last: int, wals: Sequence[LogEvidence]) -> bool:
    """Return whether the entries from ``first`` to ``last`` could continue a db, judging by its index and term."""
    terms = {wal.term_at(db.consistent_index) for wal in wals} - {0}
    return first - 1 <= db.consistent_index <= last and (not db.term or not terms or db.term in terms)


def _timelines(by_date: Sequence[_Described]) -> list[list[_Described]]:
    """Group backups, newest first. A backup starts a new group if it cannot be an earlier state of an existing one."""
    timelines: list[list[_Described]] = []
    for pair in by_date:
        timeline = next((timeline for timeline in reversed(timelines) if _may_precede(pair[1], timeline[-1][1])), None)
        if timeline is None:
            timelines.append([pair])
        else:
            timeline.append(pair)
    return timelines


def _may_precede(older: DbEvidence, newer: DbEvidence) -> bool:
    return progress_of(older).may_precede(progress_of(newer)) and member_ids(older) == member_ids(newer)
