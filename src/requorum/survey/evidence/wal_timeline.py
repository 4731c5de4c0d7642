"""Reconstruct each timeline's WAL: choose which entries to take from which disk, and record why that is correct.

The merge follows the most up-to-date WAL by (last term, last index). Raft would continue from that WAL, and it has
every acknowledged write if a majority of the voters' WALs were read. Its damaged or missing entries are taken from
other WALs, based on two properties of raft (Raft paper, figure 3):

- Log Matching: two logs that have an entry with the same index and term are identical up to that entry.
- A term has one leader, which creates one entry per index, and terms never decrease along a log. A gap between two
  entries of one term can therefore be filled with entries of that term from any member.

An entry that neither property covers is used only if its term fits between its neighbors, and is marked as unproven.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from requorum.survey.evidence.model import (
    Fork,
    IndexRange,
    LogEvidence,
    MemberEvidence,
    TermRange,
    WalCopy,
    WalSlice,
    wal_of,
)
from requorum.survey.evidence.ranges import minus
from requorum.survey.evidence.timelines import find_fork_point, is_on_timeline, timeline_heads

_NO_TERM = 1 << 62

Disk = MemberEvidence | WalCopy
"""A place that can supply WAL entries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Segment:
    """Consecutive entries of one term that ``member`` can contribute to the merged WAL."""

    first: int
    last: int
    term: int
    member: str
    why: str
    proven: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeline:
    """The WAL of ``head``, with its gaps filled from the other ``disks`` of the same timeline.

    ``rivals`` are not known to be on this timeline. They supply only entries from before they diverged, or unproven ones.
    """

    head: Disk
    disks: tuple[Disk, ...]
    segments: tuple[_Segment, ...]
    rivals: tuple[Disk, ...] = ()

    @property
    def wal(self) -> LogEvidence:
        """The most up-to-date WAL."""
        return _wal(self.head)

    @property
    def restored_at(self) -> int:
        """The index at which a restore started the WAL, or 0 if no disk shows a restore."""
        return max(_wal(disk).restored_at or 0 for disk in self.disks)

    @property
    def never_started(self) -> bool:
        """Whether the WAL has only the entries that a restore wrote. These change no key."""
        return self.wal.last_index <= self.restored_at

    @property
    def begins_empty(self) -> bool:
        """Whether the store is known to have been empty before entry 1."""
        return not self.restored_at and any(_wal(disk).restored_at == 0 for disk in self.disks)

    @property
    def former_members(self) -> set[str]:
        """The members, other than the head, that may have been removed. The verdict may not accept their dbs."""
        return _maybe_removed([disk for disk in self.disks if isinstance(disk, MemberEvidence)]) - {self.head.name}

    def was_left_by(self, member: MemberEvidence) -> bool:
        """Return whether a member has removed voters that this timeline kept, which ``--force-new-cluster`` does."""
        voters = (
            {*self.wal.voter_sets[-1].voters} if self.wal.voter_sets else {_wal(disk).member_id for disk in self.disks}
        )
        if member.known_log and member not in self.disks and member.known_log.cluster_id == self.wal.cluster_id:
            own = member.known_log.voter_sets[-1].voters if member.known_log.voter_sets else ()
            if own == (member.known_log.member_id,):
                return True
        # A db that had applied entries which the flag discarded skips some of the removals, so one is enough.
        return member.sound_db is not None and not voters.isdisjoint(member.sound_db.removed)

    def term_at(self, index: int) -> int:
        """Return the term of entry ``index``, or 0 if no disk has that entry."""
        return _term_at(self.segments, index)

    def term_bounds(self, index: int) -> tuple[int, int]:
        """Return the lowest and the highest term that entry ``index`` can have."""
        proven = [segment for segment in self.segments if segment.proven]
        return (
            max((segment.term for segment in proven if segment.first <= index), default=0),
            min((segment.term for segment in proven if segment.last >= index), default=_NO_TERM),
        )

    def proven_slices(self, first: int, last: int) -> list[WalSlice]:
        """Return the entries from ``first`` to ``last`` that are known to be on this timeline. There may be gaps."""
        return self._slices([segment for segment in self.segments if segment.proven], first, last)

    def slices_after(self, index: int, prefer: str = "") -> list[WalSlice]:
        """Return the entries after ``index``, up to the first gap, taken from the disk ``prefer`` where possible."""
        local = next((disk for disk in self.disks if disk.name == prefer and disk is not self.head), None)
        segments = _prefer_local_entries(local, self.segments) if local else self.segments
        last = index
        for segment in segments:
            if segment.first <= last + 1:
                last = max(last, segment.last)
        return self._slices(segments, index + 1, last)

    def _slices(self, segments: Sequence[_Segment], first: int, last: int) -> list[WalSlice]:
        disks = {disk.name: disk for disk in (*self.disks, *self.rivals)}
        slices: list[WalSlice] = []
        for segment in segments:
            disk, from_copy = disks[segment.member], isinstance(disks[segment.member], WalCopy)
            wal_slice = WalSlice(
                member=disk.name,
                first=max(segment.first, first),
                last=min(segment.last, last),
                why=segment.why,
                proven=segment.proven,
                wal_dir=_wal(disk).wal_dir if from_copy or _wal(disk).cut_by_etcd else "",
                from_copy=from_copy,
                host=disk.host if from_copy else "",
                data_origin=disk.data_origin if isinstance(disk, WalCopy) else "member-disk",
            )
            if wal_slice.first > wal_slice.last:
                continue
            if slices and replace(slices[-1], first=slices[-1].last + 1, last=wal_slice.last) == wal_slice:
                wal_slice = replace(wal_slice, first=slices.pop().first)
            slices.append(wal_slice)
        return slices


def list_timelines(
    members: Sequence[MemberEvidence], forks: Sequence[Fork] = (), copies: Sequence[WalCopy] = ()
) -> list[Timeline]:
    """Return the members' timelines, followed by one for each WAL copy that has entries beyond them."""
    groups: list[tuple[Disk, list[Disk]]] = []
    for cluster in sorted({member.known_log.cluster_id for member in members if member.known_log}):
        group = [member for member in members if member.known_log and member.known_log.cluster_id == cluster]
        for head in _heads(group, forks):
            on_timeline = [member for member in group if is_on_timeline(member, head, forks)]
            agreeing = [copy for copy in copies if _joins(copy, head, on_timeline)]
            groups.append((head, _with_earlier_copies([*on_timeline, *agreeing], copies)))
    everything: list[Disk] = [*members, *copies]
    for copy in sorted(copies, key=lambda copy: copy.wal.last, reverse=True):
        if not any(_supersedes(other, copy) or _leads_into(copy, disks) for other, disks in groups):
            overlapping = [disk for disk in everything if disk.name in copy.agrees_with]
            groups.append((copy, _with_earlier_copies([copy, *overlapping], copies)))
    return [_build_timeline(followed, disks, members, forks) for followed, disks in groups]


def ends_at_archive(member: MemberEvidence, copy: WalCopy) -> bool:
    """Return whether a member's WAL ends just before a part of the WAL archive. No shared entry proves that they join."""
    if member.known_log is None or copy.data_origin != "archive" or member.known_log.cluster_id != copy.wal.cluster_id:
        return False
    first = copy.wal.runs[0]
    return member.known_log.last_index + 1 == first.first and member.known_log.last_term <= first.term


def _build_timeline(
    head: Disk, disks: Sequence[Disk], members: Sequence[MemberEvidence], forks: Sequence[Fork]
) -> Timeline:
    """Reconstruct the WAL of ``head``. Gaps that ``disks`` leave are filled from members that diverged after them."""
    rivals = []
    if isinstance(head, WalCopy) and not head.agrees_with:
        rivals = [member for member in members if ends_at_archive(member, head)]
    segments = _reconstruct_wal(head, [*(disk for disk in disks if disk is not head), *rivals])
    for member in members:
        if member in disks or isinstance(head, WalCopy) or not member.known_log:
            continue
        fork = find_fork_point(member, head, forks) if member.known_log.cluster_id == _wal(head).cluster_id else 0
        before = [replace(run, last=min(run.last, fork - 1)) for run in member.known_log.runs if run.first < fork]
        index = last_shared_index(before, _wal(head).runs)
        reason = f"matches the most up-to-date WAL until the two diverge at entry {fork}"
        if index and (fillers := _new_segments(member, segments, 1, index, reason)):
            segments = sorted([*segments, *fillers], key=lambda segment: segment.first)
            rivals.append(member)
    return Timeline(head=head, disks=tuple(disks), segments=tuple(segments), rivals=tuple(rivals))


def _heads(members: Sequence[MemberEvidence], forks: Sequence[Fork]) -> list[MemberEvidence]:
    """Return each timeline's head, and the next in line after a head that may have been removed from the cluster.

    The verdict decides whether the removal took effect. If so, it does not follow that member's WAL.
    """
    heads = timeline_heads(members, forks)
    removed = [head for head in heads if head.name in _maybe_removed(members)]
    successors = _heads([member for member in members if member not in removed], forks) if removed else []
    return [*successors, *(head for head in heads if head not in successors)]


def _maybe_removed(members: Sequence[MemberEvidence]) -> set[str]:
    """Return the names of the members that are missing from a member list at least as recent as their own."""
    latest = [member.known_log.voter_sets[-1] for member in members if member.known_log and member.known_log.voter_sets]
    return {
        member.name
        for member in members
        for voter_set in latest
        if all(own.index <= voter_set.index for own in _wal(member).voter_sets)
        if _wal(member).member_id not in (*voter_set.voters, *voter_set.learners)
    }


def _joins(copy: WalCopy, head: Disk, members: Sequence[MemberEvidence]) -> bool:
    """Return whether a copy agrees with ``head``, or with every member that it overlaps. Members purge at their own pace."""
    overlapping = {
        member.name
        for member in members
        if member.known_log and last_shared_index(copy.wal.runs, member.known_log.runs)
    }
    return head.name in copy.agrees_with or bool(overlapping and overlapping <= {*copy.agrees_with})


def _with_earlier_copies(disks: Sequence[Disk], copies: Sequence[WalCopy]) -> list[Disk]:
    """Return ``disks``, followed by the copies that lead into them, directly or through other copies."""
    extended = [*disks]
    for copy in sorted(copies, key=lambda copy: copy.wal.last, reverse=True):
        if copy not in extended and _leads_into(copy, extended):
            extended.append(copy)
    return extended


def _leads_into(copy: WalCopy, disks: Sequence[Disk]) -> bool:
    """Return whether one of ``disks`` has the last entry of a copy, and continues after it."""
    return any(
        disk.name in copy.agrees_with
        and _wal(disk).last > copy.wal.last
        and _wal(disk).term_at(copy.wal.last_index) == copy.wal.last_term
        for disk in disks
    )


def _supersedes(head: Disk, copy: WalCopy) -> bool:
    """Return whether the WAL of ``head`` is at least as up to date as a copy, and has all its committed entries."""
    shared = last_shared_index(copy.wal.runs, _wal(head).runs)
    return (
        head.name in copy.agrees_with
        and _wal(head).last >= copy.wal.last
        and (shared >= min(copy.wal.commit, copy.wal.last_index) or _wal(head).last_term == copy.wal.last_term)
    )


def _wal(disk: Disk) -> LogEvidence:
    wal = wal_of(disk)
    assert wal
    return wal


def _term_at(segments: Iterable[_Segment | TermRange], index: int) -> int:
    return next((segment.term for segment in segments if segment.first <= index <= segment.last), 0)


def _reconstruct_wal(followed: Disk, others: Sequence[Disk]) -> list[_Segment]:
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
        other, index = max(matched, key=lambda pair: (isinstance(pair[0], MemberEvidence), pair[1], pair[0].name))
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
    for disk in (followed, *others):
        for entries in _wal(disk).uncertain:
            known += _uncertain_segments(disk.name, entries, _gaps(known, followed))
    return sorted(known, key=lambda segment: segment.first)


def _uncertain_segments(
    name: str, entries: TermRange, gaps: Iterable[tuple[IndexRange, tuple[int, int]]]
) -> list[_Segment]:
    """Return the possibly overwritten ``entries`` that fit at the start of a gap."""
    why = "intact, but a new leader may have replaced them in the damaged part of the WAL"
    return [
        _Segment(
            first=gap.first, last=min(gap.last, entries.last), term=entries.term, member=name, why=why, proven=False
        )
        for gap, (before, after) in gaps
        if entries.first <= gap.first <= entries.last and before <= entries.term <= after
    ]


def _gaps(known: Sequence[_Segment], followed: Disk) -> list[tuple[IndexRange, tuple[int, int]]]:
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


def _new_segments(other: Disk, known: Sequence[_Segment], first: int, last: int, reason: str) -> list[_Segment]:
    """Return the entries from ``first`` to ``last`` that are in the WAL of ``other`` but not in ``known``."""
    covered = [IndexRange(first=segment.first, last=segment.last) for segment in known]
    return [
        _Segment(first=gap.first, last=gap.last, term=entries.term, member=other.name, why=reason)
        for entries in _wal(other).runs
        for gap in minus([IndexRange(first=max(entries.first, first), last=min(entries.last, last))], covered)
    ]


def _prefer_local_entries(base: Disk, segments: Sequence[_Segment]) -> list[_Segment]:
    """Return ``segments``, changed to read from the WAL of ``base`` where that WAL has the same entries.

    This reduces transfers between hosts.
    """
    wal = wal_of(base)
    if wal is None:
        return list(segments)
    proven = [segment for segment in segments if segment.proven]
    index = last_shared_index(wal.runs, proven)
    if not index or _contradicts(wal.runs, proven, index):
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
