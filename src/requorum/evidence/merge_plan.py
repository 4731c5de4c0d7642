"""One log out of those of several members: which entries of which log, and why they are the right ones. Pure.

What is followed is the highest log by (last term, last index): raft would go on from it, and with a majority of voters'
logs read it holds every acknowledged write. Where a record of it is damaged or missing, another member's takes its
place, because of two properties of raft (the Raft paper, figure 3):

- Log Matching: two logs that hold an entry of the same index and term are the same up to it. So all that another log
  holds up to such an entry is what the highest log held.
- A term has one leader, and that makes one entry for an index. Terms never fall along a log. So between two entries of
  one term all are of that term, and an entry of that term at a missing index is the one that is missing.

An entry that neither proves is taken only if its term may stand there, and is said to be unproven.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from requorum.evidence.model import (
    DbEvidence,
    Fork,
    IndexRange,
    LogEvidence,
    MemberEvidence,
    TermRange,
    WalAlignment,
    WalSlice,
)
from requorum.evidence.ranges import minus
from requorum.evidence.timelines import agrees, heads

_NO_TERM = 1 << 62


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """How far the followed log leads from a db (from nothing when ``base`` is None), and over which pieces."""

    follows: str
    base: MemberEvidence | None
    from_index: int
    to_index: int
    to_term: int
    pieces: tuple[WalSlice, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Stretch:
    """Entries of one term that are known to stand in the followed log."""

    first: int
    last: int
    term: int
    member: str
    why: str
    proven: bool = True


def routes(
    members: Sequence[MemberEvidence], without: Sequence[str] = (), forks: Sequence[Fork] = ()
) -> tuple[Route, ...]:
    """The best route of each history that the members' logs tell, where it takes more than one member's own log.

    Best is what leads furthest; then the db that leaves least to replay. The dbs of members ``without`` do not count.
    """
    clusters = sorted({member.wal.cluster_id for member in members if member.wal})
    found = []
    for cluster in clusters:
        group = [member for member in members if member.wal and member.wal.cluster_id == cluster]
        own = [member for member in members if member in group or (member.wal is None and len(clusters) == 1)]
        own = [member for member in own if member.name not in without]
        for head in heads(group, forks):
            along = [member for member in group if agrees(member, head, forks)]
            best = _best(head, along, [member for member in own if member in along or member.wal is None])
            if best is not None:
                found.append(best)
    elsewhere = {member.name: member.wal.wal_dir for member in members if member.wal and member.wal.cut_by_etcd}
    return tuple(
        replace(route, pieces=tuple(replace(piece, wal_dir=elsewhere.get(piece.member, "")) for piece in route.pieces))
        for route in found
    )


def _log(member: MemberEvidence) -> LogEvidence:
    assert member.wal
    return member.wal


def _best(followed: MemberEvidence, group: Sequence[MemberEvidence], bases: Sequence[MemberEvidence]) -> Route | None:
    """The best route of one history; onto a db that was altered only where there is no other."""
    stretches = _history(followed, [member for member in group if member is not followed])
    sound = [
        member
        for member in bases
        if member.readable_db
        and member.readable_db.sound
        and _lies_on(member.readable_db, stretches)
        and _kind(member) not in _NO_BASE
    ]
    whole = [member for member in sound if _kind(member) != "altered"]
    # What a log says that a restore began comes on top of a db; so may one whose beginning cannot be read.
    begins = {_log(member).restored_at for member in group}
    empty = 0 in begins and begins <= {0, None}
    best = _furthest(followed, stretches, whole, empty) or _furthest(followed, stretches, sound, empty)
    if best is None or (best.base is not None and {piece.member for piece in best.pieces} == {best.base.name}):
        return None
    return best


def _furthest(
    followed: MemberEvidence, stretches: Sequence[_Stretch], bases: Sequence[MemberEvidence], empty: bool
) -> Route | None:
    found: list[Route | None] = []
    reached = 0
    for base in bases:
        assert base.readable_db
        reached = max(reached, base.readable_db.applied_index)
        near = stretches if base is followed else _nearest(base, stretches)
        found.append(_route(followed.name, base, base.readable_db.applied_index, near))
    alone = _route(followed.name, None, 0, stretches) if empty else None
    found.append(alone if alone is not None and alone.to_index > reached else None)
    return max(
        (route for route in found if route is not None),
        key=lambda route: (route.to_index, all(piece.proven for piece in route.pieces), route.from_index),
        default=None,
    )


def _lies_on(db: DbEvidence, stretches: Sequence[_Stretch]) -> bool:
    """Whether a db's last entry is one of this history, as far as the terms tell (3.4 does not save the term)."""
    if db.applied_index != db.consistent_index:
        return True  # its index and term are refuted already; its records lie where its own log wrote them
    term = _term_at(stretches, db.consistent_index)
    return not term or not db.term or term == db.term


_NO_BASE = ("refuted", "unclear")
"""Of dbs onto which no log can be replayed: another's, or of nobody knows which entry."""


def _kind(member: MemberEvidence) -> str:
    footing = member.readable_db.footing if member.readable_db else None
    return footing.kind if isinstance(footing, WalAlignment) else ""


def _term_at(stretches: Iterable[_Stretch | TermRange], index: int) -> int:
    return next((stretch.term for stretch in stretches if stretch.first <= index <= stretch.last), 0)


def _route(follows: str, base: MemberEvidence | None, index: int, stretches: Sequence[_Stretch]) -> Route | None:
    """From entry ``index`` on as far as there is no gap."""
    pieces: list[WalSlice] = []
    term, to = 0, index
    for stretch in sorted(stretches, key=lambda stretch: stretch.first):
        if stretch.last <= to:
            continue
        if stretch.first > to + 1:
            break
        piece = WalSlice(member=stretch.member, first=to + 1, last=stretch.last, why=stretch.why, proven=stretch.proven)
        before = pieces[-1] if pieces else None
        if before is not None and replace(before, first=piece.first, last=piece.last) == piece:
            pieces[-1] = replace(before, last=piece.last)
        else:
            pieces.append(piece)
        term, to = stretch.term, stretch.last
    if to == index:
        return None
    return Route(follows=follows, base=base, from_index=index, to_index=to, to_term=term, pieces=tuple(pieces))


def _history(followed: MemberEvidence, others: Sequence[MemberEvidence]) -> list[_Stretch]:
    """Every entry of the followed log that some log holds."""
    why = "the highest log"
    known = [
        _Stretch(first=run.first, last=run.last, term=run.term, member=followed.name, why=why)
        for run in _log(followed).runs
    ]
    left = list(others)
    while True:
        matched = [(member, index) for member in left if (index := last_shared(_log(member).runs, known))]
        if not matched:
            break
        other, index = max(matched, key=lambda pair: (pair[1], pair[0].name))
        left.remove(other)
        if _contradicts(_log(other).runs, known, index):
            others = [member for member in others if member is not other]
            continue
        known += _missing(other, known, 1, index, f"same term as the highest log at entry {index}")
    for gap, terms in _gaps(known, followed):
        if terms[0] == terms[1]:
            for other in others:
                inside = _missing(other, known, gap.first, gap.last, f"of term {terms[0]}, as its neighbours")
                known += [stretch for stretch in inside if stretch.term == terms[0]]
    for gap, terms in _gaps(known, followed):
        for other in sorted(others, key=lambda member: _log(member).last, reverse=True):
            inside = _missing(other, known, gap.first, gap.last, "nothing proves that the highest log held the same")
            known += [replace(stretch, proven=False) for stretch in inside if terms[0] <= stretch.term <= terms[1]]
    return sorted(known, key=lambda stretch: stretch.first)


def _gaps(known: Sequence[_Stretch], followed: MemberEvidence) -> list[tuple[IndexRange, tuple[int, int]]]:
    """What is missing below the last entry, with the terms before and behind it (0 where nothing comes before)."""
    last = _log(followed).last_index
    missing = minus(
        [IndexRange(first=1, last=last)], [IndexRange(first=stretch.first, last=stretch.last) for stretch in known]
    )
    return [(gap, (_term_at(known, gap.first - 1), _term_at(known, gap.last + 1) or _NO_TERM)) for gap in missing]


def last_shared(runs: Iterable[TermRange], others: Sequence[_Stretch | TermRange]) -> int:
    """The last index at which two logs hold an entry of the same term: they are the same up to it. 0 when there is none."""
    index = 0
    for run in runs:
        for stretch in others:
            first, last = max(run.first, stretch.first), min(run.last, stretch.last)
            if first <= last and run.term == stretch.term:
                index = max(index, last)
    return index


def _contradicts(runs: Sequence[TermRange], known: Sequence[_Stretch], index: int) -> bool:
    """Whether a log differs below an entry that it shares: then they are not of one raft group, whatever their ids say."""
    for run in runs:
        for stretch in known:
            first, last = max(run.first, stretch.first), min(run.last, stretch.last, index)
            if first <= last and run.term != stretch.term:
                return True
    return False


def _missing(other: MemberEvidence, known: Sequence[_Stretch], first: int, last: int, why: str) -> list[_Stretch]:
    """What a log holds from ``first`` to ``last`` that is not known yet."""
    have = [IndexRange(first=stretch.first, last=stretch.last) for stretch in known]
    return [
        _Stretch(first=gap.first, last=gap.last, term=run.term, member=other.name, why=why)
        for run in _log(other).runs
        for gap in minus([IndexRange(first=max(run.first, first), last=min(run.last, last))], have)
    ]


def _nearest(base: MemberEvidence, stretches: Sequence[_Stretch]) -> list[_Stretch]:
    """The same history, from the base's own log where that holds it: then less has to be fetched from elsewhere."""
    if base.wal is None:
        return list(stretches)
    proven = [stretch for stretch in stretches if stretch.proven]
    index = last_shared(base.wal.runs, proven)
    if not index or _contradicts(base.wal.runs, proven, index):
        return list(stretches)
    why = f"same term as the highest log at entry {index}"
    own = _missing(base, [], 1, index, why)
    covered = [IndexRange(first=stretch.first, last=stretch.last) for stretch in own]
    rest = [
        replace(stretch, first=left.first, last=left.last)
        for stretch in stretches
        for left in minus([IndexRange(first=stretch.first, last=stretch.last)], covered)
    ]
    return sorted([*own, *rest], key=lambda stretch: stretch.first)
