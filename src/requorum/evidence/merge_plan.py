"""Plan a merged WAL: choose which entries to take from which member, and record why each choice is correct.

The merge follows the most up-to-date WAL by (last term, last index). Raft would continue from that WAL, and it has
every acknowledged write if a majority of the voters' WALs were read. Its damaged or missing entries are taken from
other members, based on two properties of raft (Raft paper, figure 3):

- Log Matching: two logs that have an entry with the same index and term are identical up to that entry.
- A term has one leader, which creates one entry per index, and terms never decrease along a log. A gap between two
  entries of one term can therefore be filled with entries of that term from any member.

An entry that neither property covers is used only if its term fits between its neighbors, and is marked as unproven.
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
    WalSlice,
)
from requorum.evidence.ranges import minus
from requorum.evidence.timelines import is_on_timeline, timeline_heads

_NO_TERM = 1 << 62


@dataclass(frozen=True, slots=True, kw_only=True)
class MergePlan:
    """A plan for replaying slices of WALs onto a db.

    - ``base``: the member whose db is the starting point, or None to start from an empty store
    - ``follows``: the name of the member whose WAL is reconstructed from the slices
    """

    follows: str
    base: MemberEvidence | None
    from_index: int
    to_index: int
    to_term: int
    slices: tuple[WalSlice, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Segment:
    """Consecutive entries of one term that ``member`` can contribute to the merged WAL."""

    first: int
    last: int
    term: int
    member: str
    why: str
    proven: bool = True


def plan_merges(
    members: Sequence[MemberEvidence], without: Sequence[str] = (), forks: Sequence[Fork] = ()
) -> tuple[MergePlan, ...]:
    """Return the best WAL merge plan for each timeline, without using the dbs of the members in ``without``.

    The best plan reaches the highest index. Ties favor plans that provably match the most up-to-date WAL, and then
    shorter replays. A plan is omitted if it needs only one member's own db and WAL.
    """
    clusters = sorted({member.wal.cluster_id for member in members if member.wal})
    plans = []
    for cluster in clusters:
        group = [member for member in members if member.wal and member.wal.cluster_id == cluster]
        bases = [member for member in members if member in group or (member.wal is None and len(clusters) == 1)]
        bases = [member for member in bases if member.name not in without]
        for head in timeline_heads(group, forks):
            on_timeline = [member for member in group if is_on_timeline(member, head, forks)]
            best = _best_plan(
                head, on_timeline, [member for member in bases if member in on_timeline or member.wal is None]
            )
            if best is not None:
                plans.append(best)
    broken_copies = {member.name: member.wal.wal_dir for member in members if member.wal and member.wal.cut_by_etcd}
    return tuple(
        replace(
            plan,
            slices=tuple(
                replace(wal_slice, wal_dir=broken_copies.get(wal_slice.member, "")) for wal_slice in plan.slices
            ),
        )
        for plan in plans
    )


def _wal(member: MemberEvidence) -> LogEvidence:
    assert member.wal
    return member.wal


def _best_plan(
    followed: MemberEvidence, group: Sequence[MemberEvidence], bases: Sequence[MemberEvidence]
) -> MergePlan | None:
    """Return the best WAL merge plan for one timeline, or None if no merge is possible or needed.

    The plan uses a db whose records contradict the WAL only if there is no alternative.
    """
    segments = _reconstruct_wal(followed, [member for member in group if member is not followed])
    sound = [
        member
        for member in bases
        if member.sound_db
        and _is_on_timeline(member.sound_db, segments)
        and _alignment_kind(member) not in _UNUSABLE_ALIGNMENTS
    ]
    unaltered = [member for member in sound if _alignment_kind(member) != "altered"]
    # A WAL that starts from a restore needs a base db. A WAL whose start is unreadable may need one too.
    restore_indexes = {_wal(member).restored_at for member in group}
    starts_empty = 0 in restore_indexes and restore_indexes <= {0, None}
    best = _furthest_plan(followed, segments, unaltered, starts_empty) or _furthest_plan(
        followed, segments, sound, starts_empty
    )
    if best is None or (best.base is not None and {wal_slice.member for wal_slice in best.slices} == {best.base.name}):
        return None
    return best


def _furthest_plan(
    followed: MemberEvidence, segments: Sequence[_Segment], bases: Sequence[MemberEvidence], starts_empty: bool
) -> MergePlan | None:
    plans: list[MergePlan | None] = []
    reached = 0
    for base in bases:
        assert base.readable_db
        reached = max(reached, base.readable_db.applied_index)
        preferred = segments if base is followed else _prefer_local_entries(base, segments)
        plans.append(_plan_from(followed.name, base, base.readable_db.applied_index, preferred))
    from_empty = _plan_from(followed.name, None, 0, segments) if starts_empty else None
    plans.append(from_empty if from_empty is not None and from_empty.to_index > reached else None)
    return max(
        (plan for plan in plans if plan is not None),
        key=lambda plan: (plan.to_index, all(wal_slice.proven for wal_slice in plan.slices), plan.from_index),
        default=None,
    )


def _is_on_timeline(db: DbEvidence, segments: Sequence[_Segment]) -> bool:
    """Return whether the db and the merged WAL agree on the term of the db's last applied entry.

    An unknown or unreliable term is treated as a match.
    """
    if db.applied_index != db.consistent_index:
        return True  # the stored index and term are known to be wrong, and the db was aligned by its records instead
    term = _term_at(segments, db.consistent_index)
    return not term or not db.term or term == db.term  # etcd 3.4 does not store the term in the db


_UNUSABLE_ALIGNMENTS = ("refuted", "unclear")
"""The ``WalAlignment`` kinds that rule out a replay: the db does not match the WAL, or its applied index is unknown."""


def _alignment_kind(member: MemberEvidence) -> str:
    db = member.readable_db
    return db.alignment.kind if db and db.alignment else ""


def _term_at(segments: Iterable[_Segment | TermRange], index: int) -> int:
    return next((segment.term for segment in segments if segment.first <= index <= segment.last), 0)


def _plan_from(follows: str, base: MemberEvidence | None, index: int, segments: Sequence[_Segment]) -> MergePlan | None:
    """Return a plan that covers the entries after ``index`` up to the first gap, or None if there are no such entries."""
    slices: list[WalSlice] = []
    term, to_index = 0, index
    for segment in sorted(segments, key=lambda segment: segment.first):
        if segment.last <= to_index:
            continue
        if segment.first > to_index + 1:
            break
        wal_slice = WalSlice(
            member=segment.member, first=to_index + 1, last=segment.last, why=segment.why, proven=segment.proven
        )
        previous = slices[-1] if slices else None
        if previous is not None and replace(previous, first=wal_slice.first, last=wal_slice.last) == wal_slice:
            slices[-1] = replace(previous, last=wal_slice.last)
        else:
            slices.append(wal_slice)
        term, to_index = segment.term, segment.last
    if to_index == index:
        return None
    return MergePlan(
        follows=follows, base=base, from_index=index, to_index=to_index, to_term=term, slices=tuple(slices)
    )


def _reconstruct_wal(followed: MemberEvidence, others: Sequence[MemberEvidence]) -> list[_Segment]:
    """Reconstruct the WAL of ``followed`` as far as possible, filling its gaps from ``others``."""
    reason = "this is the most up-to-date WAL"
    known = [
        _Segment(first=entries.first, last=entries.last, term=entries.term, member=followed.name, why=reason)
        for entries in _wal(followed).runs
    ]
    remaining = list(others)
    while True:
        matched = [(member, index) for member in remaining if (index := last_shared_index(_wal(member).runs, known))]
        if not matched:
            break
        other, index = max(matched, key=lambda pair: (pair[1], pair[0].name))
        remaining.remove(other)
        if _contradicts(_wal(other).runs, known, index):
            others = [member for member in others if member is not other]
            continue
        known += _new_segments(
            other, known, 1, index, f"matches the most up-to-date WAL: entry {index} has the same term in both"
        )
    for gap, terms in _gaps(known, followed):
        if terms[0] == terms[1]:
            for other in others:
                fillers = _new_segments(
                    other, known, gap.first, gap.last, f"fills a gap within term {terms[0]} of the most up-to-date WAL"
                )
                known += [segment for segment in fillers if segment.term == terms[0]]
    for gap, terms in _gaps(known, followed):
        for other in sorted(others, key=lambda member: _wal(member).last, reverse=True):
            fillers = _new_segments(other, known, gap.first, gap.last, "not proven to match the most up-to-date WAL")
            known += [replace(segment, proven=False) for segment in fillers if terms[0] <= segment.term <= terms[1]]
    return sorted(known, key=lambda segment: segment.first)


def _gaps(known: Sequence[_Segment], followed: MemberEvidence) -> list[tuple[IndexRange, tuple[int, int]]]:
    """Return the index ranges that are missing from ``known``, up to the last WAL entry of the member ``followed``.

    Each range is paired with the terms of the entries just before and just after it. The term before entry 1 is 0.
    """
    last = _wal(followed).last_index
    missing = minus(
        [IndexRange(first=1, last=last)], [IndexRange(first=segment.first, last=segment.last) for segment in known]
    )
    return [(gap, (_term_at(known, gap.first - 1), _term_at(known, gap.last + 1) or _NO_TERM)) for gap in missing]


def last_shared_index(term_ranges: Iterable[TermRange], others: Sequence[_Segment | TermRange]) -> int:
    """Return the last index at which two WALs have the same term, or 0. The WALs are identical up to that index."""
    index = 0
    for entries in term_ranges:
        for segment in others:
            first, last = max(entries.first, segment.first), min(entries.last, segment.last)
            if first <= last and entries.term == segment.term:
                index = max(index, last)
    return index


def _contradicts(term_ranges: Sequence[TermRange], known: Sequence[_Segment], index: int) -> bool:
    """Return whether two WALs that share entry ``index`` have different terms for an earlier entry.

    This cannot happen within one raft group, so such WALs are unrelated even if their cluster IDs are equal.
    """
    for entries in term_ranges:
        for segment in known:
            first, last = max(entries.first, segment.first), min(entries.last, segment.last, index)
            if first <= last and entries.term != segment.term:
                return True
    return False


def _new_segments(
    other: MemberEvidence, known: Sequence[_Segment], first: int, last: int, reason: str
) -> list[_Segment]:
    """Return the entries from ``first`` to ``last`` that are in the WAL of ``other`` but not in ``known``."""
    covered = [IndexRange(first=segment.first, last=segment.last) for segment in known]
    return [
        _Segment(first=gap.first, last=gap.last, term=entries.term, member=other.name, why=reason)
        for entries in _wal(other).runs
        for gap in minus([IndexRange(first=max(entries.first, first), last=min(entries.last, last))], covered)
    ]


def _prefer_local_entries(base: MemberEvidence, segments: Sequence[_Segment]) -> list[_Segment]:
    """Return ``segments``, changed to read from the WAL of ``base`` where that WAL has the same entries.

    This reduces transfers between hosts.
    """
    if base.wal is None:
        return list(segments)
    proven = [segment for segment in segments if segment.proven]
    index = last_shared_index(base.wal.runs, proven)
    if not index or _contradicts(base.wal.runs, proven, index):
        return list(segments)
    reason = f"matches the most up-to-date WAL: entry {index} has the same term in both"
    local = _new_segments(base, [], 1, index, reason)
    covered = [IndexRange(first=segment.first, last=segment.last) for segment in local]
    rest = [
        replace(segment, first=remainder.first, last=remainder.last)
        for segment in segments
        for remainder in minus([IndexRange(first=segment.first, last=segment.last)], covered)
    ]
    return sorted([*local, *rest], key=lambda segment: segment.first)
