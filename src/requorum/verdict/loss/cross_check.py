"""Compute the number of lost writes a second time, with a different method and no shared code.

The main computation follows one timeline and counts the writes after the recovered data ends. This one checks whether
the recovery includes each intact entry on any disk. A missing entry must be covered by the reported loss, unless it was
superseded: the log continued without it in a later term, and its own WAL does not mark it as committed. Each db's
records are checked against the predicted revision in the same way.

A snapshot's raft index may predate a restore or re-bootstrap, so it is used only if the survey matched the snapshot with
a WAL. The loss of any other snapshot is the writes that the newest db has and the snapshot lacks, plus the WAL writes
that this db has not applied.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from requorum.base.messages.phrases import format_count, join_names
from requorum.survey.evidence.model import (
    NO_COMPARABLE_RECORDS,
    BaseFit,
    Fork,
    IndexRange,
    LogEvidence,
    MemberEvidence,
    ReplayResult,
    Survey,
)
from requorum.verdict.model import Source, StartAsIs

_Span = tuple[int, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Choice:
    """The data that a proposed recovery would keep.

    The db named ``base`` covers the entries up to index ``floor``. ``spans`` lists the later entries as (first,
    last, term). ``at_most`` is the claimed maximum number of lost writes, which is being checked. If the base is a
    snapshot, ``follows`` names the WAL that it was matched with.
    """

    name: str
    cluster: int
    base: str
    floor: int
    spans: tuple[tuple[int, int, int], ...]
    revision: int
    at_most: int
    follows: str = ""

    @property
    def end(self) -> int:
        return max([self.floor, *(last for _, last, _ in self.spans)])

    @property
    def last_term(self) -> int:
        return max(self.spans, key=lambda span: span[1], default=(0, 0, 0))[2]

    def term(self, index: int) -> int:
        """Return the term of entry ``index``, or 0 if no span contains it."""
        return next((term for first, last, term in self.spans if first <= index <= last), 0)


def cross_check_source(survey: Survey, source: Source, cluster: int = 0) -> str:
    """Return a message if a rebuild from ``source`` would lose more than ``source.loss``, or else an empty string.

    A snapshot has no cluster ID of its own, so it is compared with the disks whose cluster ID is ``cluster``. If
    ``cluster`` is 0, it is compared with all disks.
    """
    return _check_source(survey, source, cluster)[1] or _check_empty(survey, source)


def _check_empty(survey: Survey, source: Source) -> str:
    """Object to an empty source that is said to lose nothing, if the voters without entries could be a quorum.

    A recount finds no missing write if every file that had one is gone, so the files that are left are counted instead.
    """
    if source.revision > 1 or source.loss.at_most != 0 or source.last_resort:
        return ""
    listed = [member.sound_db.peers for member in survey.members if member.sound_db]
    voters = min((sum(not peer.learner for peer in peers) for peers in listed if peers), default=len(survey.members))
    with_entries = sum(bool(member.known_log and member.known_log.last_index) for member in survey.members)
    if 2 * with_entries >= voters:
        return ""
    return f"{source.id} is empty, and only {with_entries} of {voters} voters have a WAL that could show a write"


def count_missed_writes(survey: Survey, source: Source, cluster: int = 0) -> int:
    """Return the number of lost writes that ``source.loss`` fails to report, according to an independent recount."""
    count = _check_source(survey, source, cluster)[0]
    return max(count - source.loss.at_most, 0)


def _check_source(survey: Survey, source: Source, cluster: int = 0) -> tuple[int, str]:
    """Recount the writes that a rebuild from ``source`` loses.

    Return the count and a description, or (0, "") if the count does not exceed the predicted loss. Last resorts and
    unknown losses are not checked.
    """
    if source.last_resort or not source.loss.known:
        return 0, ""
    fit = _find_fit(survey, source.base, cluster)
    # A restore with the same token reuses indexes, so a snapshot that fits no member's WAL is checked by revision.
    if fit is None and source.kind == "snapshot":
        return _check_snapshot(survey, source, cluster)
    wals = _wals_linked_to_members(survey)
    base_is_file = bool(source.db) and not source.member
    replays_linked_wal = any(wal_slice.member in wals for wal_slice in source.pieces)
    # The replayed WAL is not the members' and may be from another incarnation, so only the base counts.
    if fit is None and base_is_file and not replays_linked_wal:
        return _check_snapshot(survey, _without_replay(survey, source), cluster)
    return _check_choice(survey, _choice_from_source(source, fit, wals))


def _find_fit(survey: Survey, base: str, cluster: int) -> BaseFit | None:
    """Return the first proven or likely fit of db ``base`` with the WAL of a member of ``cluster`` (0 for any)."""
    names = {
        member.name for member in survey.members if member.known_log and cluster in (0, member.known_log.cluster_id)
    }
    for fit in survey.fits:
        if fit.base == base and fit.kind in ("proven", "likely") and fit.follows in names:
            return fit
    return None


def _wals_linked_to_members(survey: Survey) -> dict[str, LogEvidence]:
    """Return the members' WALs, and the WAL copies that agree with one or continue one, by name."""
    wals = {member.name: member.known_log for member in survey.members if member.known_log}
    for copy in survey.wal_copies:
        if any(member.name in copy.agrees_with for member in survey.members):
            wals[copy.name] = copy.wal
    for member in survey.members:
        if member.known_log:
            wals |= _continuations(survey, member.name, member.known_log)
    return wals


def _without_replay(survey: Survey, source: Source) -> Source:
    """Return ``source`` with the name and revision of its base snapshot. A damaged snapshot counts as empty."""
    revisions = [file.sound_db.revision for file in survey.snapshots if file.name == source.base and file.sound_db]
    return replace(source, id=source.base, revision=min(revisions, default=1))


def _choice_from_source(source: Source, fit: BaseFit | None, wals: Mapping[str, LogEvidence]) -> _Choice:
    """Return the data that ``source`` keeps. Only the entries that it replays from ``wals`` count as kept."""
    base = ""
    if source.db:
        base = source.member or source.base
    follows, floor = "", source.from_index
    if fit:
        follows, floor = fit.follows, fit.index
    origins = [source.member, follows]
    spans: list[tuple[int, int, int]] = []
    for name, first, last in _replayed_slices(source):
        if name in wals:
            origins.append(name)
            spans += _clip_terms(wals[name], first, last)
    return _Choice(
        name=source.id,
        cluster=next((wals[name].cluster_id for name in origins if name in wals), 0),
        base=base,
        follows=follows,
        floor=floor,
        spans=tuple(spans),
        revision=source.revision if source.revision_exact else 0,
        at_most=source.loss.at_most,
    )


def _replayed_slices(source: Source) -> list[tuple[str, int, int]]:
    """Return (WAL name, first index, last index) for each range of entries that ``source`` replays."""
    if source.pieces:
        return [(wal_slice.member, wal_slice.first, wal_slice.last) for wal_slice in source.pieces]
    if source.to_index > source.from_index:  # a member's db with its own WAL
        return [(source.member, source.from_index + 1, source.to_index)]
    return []


def _check_snapshot(survey: Survey, source: Source, cluster: int) -> tuple[int, str]:
    """Count the writes that are on the disks but not in a snapshot.

    The count is based on the trusted db with the highest revision, plus the later writes in the WALs. Return the count
    and a description, or (0, "") if the count does not exceed the predicted loss.
    """
    dbs = [
        (member, member.sound_db)
        for member in survey.members
        if member.sound_db
        if member.known_log is None or cluster in (0, member.known_log.cluster_id)
        if not _is_contradicted(member) and not _is_outvoted(member, survey)
    ]
    base, floor, revision, shared, skipped = "", 0, 1, source.revision, 0
    if dbs:
        member, db = max(dbs, key=lambda pair: (pair[1].last_revision, pair[1].applied_index))
        base, floor, revision = member.name, db.applied_index, db.last_revision
        agreed, differ = _db_agreement(survey, base, source.id)
        shared = max(agreed, 1) if differ else shared
        skipped = _count_bumped_revisions(survey, member, shared, revision, cluster)
    choice = _Choice(name=source.id, cluster=cluster, base=base, floor=floor, spans=(), revision=0, at_most=0)
    lacking, _ = _missing_writes(survey, choice)
    count = revision + sum(_count_indexes(spans) for spans in lacking.values()) - shared - skipped
    if count <= source.loss.at_most:
        return 0, ""
    return count, (
        f"a recovery from {source.id} was expected to lose at most "
        f"{format_count(source.loss.at_most, 'write')}, but the disks have {count} writes after revision "
        f"{shared}"
    )


def cross_check_start(survey: Survey, start: StartAsIs) -> str:
    """Describe the writes that restarting the members on their existing data would lose, or return an empty string."""
    wals = [
        (member, member.known_log) for member in survey.members if member.name in start.members and member.known_log
    ]
    if not wals:
        return ""
    head, wal = max(wals, key=lambda pair: (pair[1].last_term, pair[1].last_index))
    # A WAL may have no entries after a snapshot from the leader.
    first = min((entries.first for entries in wal.runs), default=wal.last_index + 1)
    spans = _clip_terms(wal, first, wal.last_index)
    return _check_choice(
        survey,
        _Choice(
            name="starting as is",
            cluster=wal.cluster_id,
            base=head.name,
            floor=max(first - 1, wal.reads_from),  # the db covers the entries up to the .snap file that etcd loads
            spans=tuple(spans),
            revision=0,
            at_most=0,
        ),
    )[1]


def _clip_terms(wal: LogEvidence, first: int, last: int) -> list[tuple[int, int, int]]:
    return [
        (max(entries.first, first), min(entries.last, last), entries.term)
        for entries in wal.runs
        if entries.last >= first and entries.first <= last
    ]


def _missing_writes(survey: Survey, choice: _Choice) -> tuple[dict[int, list[_Span]], set[str]]:
    """Find the WAL entries that may be writes and that the proposed recovery would lose.

    Return their index ranges, keyed by term, and the names of the members and WAL copies that have those entries.
    """
    wals = [(member.name, member.known_log) for member in survey.members if member.known_log]
    base = next((wal for name, wal in wals if name == (choice.follows or choice.base)), None)
    cluster_wals = [wal for _, wal in wals if choice.cluster in (0, wal.cluster_id)]
    head_wal = max(cluster_wals, key=lambda wal: (wal.last_term, wal.last_index), default=None)
    lacking: dict[int, list[_Span]] = {}
    names = set()
    for name, wal in wals:
        if choice.cluster not in (0, wal.cluster_id):
            continue
        no_ops = _no_op_indexes(name, survey)
        fork_index = _fork_index(name, choice.follows or choice.base, survey.forks)
        covered_to = _index_covered_by_base(survey, name, choice.base)
        for first, last, term in _missing_spans(
            wal, no_ops, base, head_wal, choice, fork_index, _first_unacknowledged_index(wal, cluster_wals), covered_to
        ):
            lacking.setdefault(term, []).append((first, last))
            names.add(name)
    head_name = next((name for name, wal in wals if wal is head_wal), "")
    if head_wal:
        for name, wal in _continuations(survey, head_name, head_wal).items():
            for first, last, term in _missing_spans(wal, (), base, head_wal, choice, 0, 0, head_wal.last_index):
                lacking.setdefault(term, []).append((first, last))
                names.add(name)
    return lacking, names


def _continuations(survey: Survey, name: str, wal: LogEvidence) -> dict[str, LogEvidence]:
    """Return the WAL copies that have the last entry of a member's WAL, and the later copies that they lead to."""
    found: dict[str, LogEvidence] = {}
    for _ in survey.wal_copies:  # each pass adds a link to the chain
        for copy in survey.wal_copies:
            has_end = name in copy.agrees_with and copy.wal.term_at(wal.last_index) == wal.last_term
            if has_end or (found.keys() & copy.agrees_with and not _clip_terms(copy.wal, 1, wal.last_index)):
                found[copy.name] = copy.wal
    return found


def _check_choice(survey: Survey, choice: _Choice) -> tuple[int, str]:
    """Check the proposed recovery against every WAL and db.

    Return the number of missing writes and a description, or (0, "") if that number does not exceed the predicted loss.
    """
    lacking, names = _missing_writes(survey, choice)
    count = sum(_count_indexes(spans) for spans in lacking.values())
    if count > choice.at_most:
        index = min(first for spans in lacking.values() for first, _ in spans)
        return count, (
            f"{choice.name} was expected to lose at most {format_count(choice.at_most, 'write')}, but lacks "
            f"{format_count(count, 'entry', 'entries')} found on {join_names(sorted(names))}, "
            f"starting at entry {index}"
        )
    return _check_revisions(survey, choice)


def _no_op_indexes(name: str, survey: Survey) -> list[int]:
    """Return the indexes of a member's WAL entries that wrote nothing, such as transactions whose condition failed.

    Only exact replays onto trusted dbs count as evidence, and all that cover an entry must agree that it wrote nothing.
    A replay of another member's WAL also counts for the entries that the two WALs share. So does that WAL's
    classification of the entries that were not classified in this one.
    """
    shared_spans = {member.name: _shared_spans(name, member.name, survey) for member in survey.members}
    examined: set[int] = set()
    wrote: set[int] = set()
    for replay, other, first, last in _trusted_replays(survey):
        if replay.doubts:
            continue
        for low, high in shared_spans.get(other, ()):
            begin, end = max(first, low), min(last, high)
            examined.update(range(max(begin, replay.from_index + 1), min(end, replay.to_index) + 1))
            for entries in replay.writes:
                wrote.update(range(max(begin, entries.first), min(end, entries.last) + 1))
    wals = {member.name: member.known_log for member in survey.members if member.known_log}
    for other, wal in wals.items():
        for low, high in shared_spans[other]:
            examined.update(_non_writes(wal, low, min(high, wals[name].classified_above)))
    return sorted(examined - wrote)


def _trusted_replays(survey: Survey) -> Iterable[tuple[ReplayResult, str, int, int]]:
    """Yield (replay, WAL name, first index, last index) for each WAL slice that was replayed onto a trusted base."""
    trusted = _trusted_bases(survey)
    for member in survey.members:
        if member.name in trusted and member.known_tail:
            yield member.known_tail, member.name, 1, member.known_tail.to_index
    for merged in survey.merged:
        if merged.base in trusted and all(wal_slice.proven for wal_slice in merged.pieces):
            for wal_slice in merged.pieces:
                yield merged.tail, wal_slice.member, wal_slice.first, wal_slice.last


def _trusted_bases(survey: Survey) -> set[str]:
    """Return the names of the dbs on which a replay shows what each entry wrote. The empty store is named ""."""
    trusted = {"", *(fit.base for fit in survey.fits if fit.kind == "proven")}
    for member in survey.members:
        # On an altered or diverged db, a conditional write can fail although it succeeded in the cluster.
        if not _is_contradicted(member) and not _is_outvoted(member, survey):
            trusted.add(member.name)
    return trusted


def _non_writes(wal: LogEvidence, first: int, last: int) -> Iterable[int]:
    """Yield the indexes from ``first`` to ``last`` of the entries that cannot be writes. The range must be intact."""
    first = max(first, wal.classified_above + 1)
    for entries in wal.possible_writes:
        yield from range(first, min(entries.first, last + 1))
        first = max(first, entries.last + 1)
    yield from range(first, last + 1)


def _shared_spans(name: str, other: str, survey: Survey) -> list[_Span]:
    """Return the index ranges in which the WALs of two members have the same entries."""
    wals = [
        member.known_log
        for wanted in (name, other)
        for member in survey.members
        if member.name == wanted and member.known_log
    ]
    if len(wals) < 2 or wals[0].cluster_id != wals[1].cluster_id:
        return []
    fork_index = _fork_index(name, other, survey.forks)
    return [
        (
            max(first.first, second.first),
            min(first.last, second.last, fork_index - 1) if fork_index else min(first.last, second.last),
        )
        for first in wals[0].runs
        for second in wals[1].runs
        if first.term == second.term and first.last >= second.first and second.last >= first.first
    ]


def _is_contradicted(member: MemberEvidence) -> bool:
    alignment = member.readable_db.known_footing if member.readable_db else None
    return alignment is not None and alignment.kind in ("refuted", "altered", "unclear")


def _count_indexes(spans: Sequence[_Span]) -> int:
    """Return the number of distinct indexes in ``spans``."""
    total = end = 0
    for first, last in sorted(spans):
        total += max(last - max(first, end + 1) + 1, 0)
        end = max(end, last)
    return total


def _missing_spans(
    wal: LogEvidence,
    no_ops: Sequence[int],
    base: LogEvidence | None,
    head_wal: LogEvidence | None,
    choice: _Choice,
    fork_index: int,
    unacknowledged_from: int,
    covered_to: int,
) -> Iterable[tuple[int, int, int]]:
    """Yield (first, last, term) for each range of entries in ``wal`` whose writes the recovery may lose.

    These entries are skipped:

    - entries that a later term has superseded
    - entries up to and including index ``covered_to``
    - entries from index ``unacknowledged_from`` onward, unless that argument is 0
    """
    edges = {1, choice.floor + 1, fork_index, wal.commit + 1, unacknowledged_from, covered_to + 1}
    for first, last, _ in choice.spans:
        edges |= {first, last + 1}
    for entries in (*(base.runs if base is not None else ()), *(head_wal.runs if head_wal is not None else ())):
        edges |= {entries.first, entries.last + 1}
    cuts = sorted(edges)  # the outcome can change only at these indexes, so one check per range is enough
    for first, last in _possible_writes(wal, no_ops):
        for entries in wal.runs:
            low, high = max(first, entries.first), min(last, entries.last)
            if low > high:
                continue
            begins = [low, *(index for index in cuts if low < index <= high)]
            for begin, end in zip(begins, [*(index - 1 for index in begins[1:]), high], strict=True):
                if (unacknowledged_from and begin >= unacknowledged_from) or begin <= covered_to:
                    continue
                if not _is_kept_or_superseded(begin, entries.term, wal, base, head_wal, choice, fork_index):
                    yield begin, end, entries.term


def _first_unacknowledged_index(wal: LogEvidence, cluster_wals: Sequence[LogEvidence]) -> int:
    """Return the index from which a removed voter's entries cannot have been acknowledged, or 0 if there is none.

    A leader keeps appending entries for a moment after its own removal. Those entries never reached a quorum if a
    majority of the remaining voters lack them.
    """
    committed_sets = [voter_set for voter_set in wal.voter_sets if voter_set.index <= wal.commit]
    if not committed_sets or wal.member_id in committed_sets[-1].voters or not committed_sets[-1].voters:
        return 0
    voters = dict.fromkeys(committed_sets[-1].voters, 0)
    # A WAL that ends before its own commit index has lost its tail, so its end proves nothing.
    complete = [
        other
        for other in cluster_wals
        if other.member_id in voters and other.end_is_read and not other.blank and other.commit <= other.last_index
    ]
    for other in complete:
        voters[other.member_id] = max(voters[other.member_id], other.last_index)
    minority = len(voters) // 2  # this many voters can have an entry without forming a quorum
    ends = sorted(voters[voter_id] for voter_id in {other.member_id for other in complete})
    if len(ends) <= minority:
        return 0
    return max(ends[minority], committed_sets[-1].index, *(other.commit for other in cluster_wals)) + 1


def _possible_writes(wal: LogEvidence, no_ops: Sequence[int]) -> list[_Span]:
    """Return the index ranges of ``wal`` that may contain writes, omitting the entries known to write nothing."""
    spans = []
    for entries in (IndexRange(first=1, last=wal.classified_above), *wal.possible_writes):
        first = entries.first
        for index in no_ops[bisect_left(no_ops, entries.first) : bisect_right(no_ops, entries.last)]:
            spans.append((first, index - 1))
            first = index + 1
        spans.append((first, entries.last))
    return [(first, last) for first, last in spans if first <= last]


def _is_kept_or_superseded(
    index: int,
    term: int,
    wal: LogEvidence,
    base: LogEvidence | None,
    head_wal: LogEvidence | None,
    choice: _Choice,
    fork_index: int,
) -> bool:
    """Return whether the recovery includes the given entry of ``wal``, or a later term has superseded that entry."""
    rewritten = bool(fork_index) and index >= fork_index
    kept_term = choice.term(index)
    if kept_term == term and not rewritten:
        return True
    if index <= choice.floor and not rewritten and not kept_term:
        # The base db has the entry, unless its own WAL has an earlier term at this index.
        base_term = (
            next((entries.term for entries in base.runs if entries.first <= index <= entries.last), 0) if base else 0
        )
        if not base_term or base_term >= term:
            return True
    # An entry that is not known to be committed is superseded if the recovery continues in a later term, or if the most
    # up-to-date WAL is in a later term and also lacks it.
    superseded = max(kept_term, choice.last_term) > term
    if head_wal is not None and head_wal.last_term > term:
        superseded = superseded or not any(
            entries.first <= index <= entries.last and entries.term == term for entries in head_wal.runs
        )
    return superseded and not rewritten and index > wal.commit


def _index_covered_by_base(survey: Survey, name: str, base: str) -> int:
    """Return the index up to which the writes of member ``name`` are also in the db of ``base``, or 0 if unknown.

    The dbs' records are compared, because members restored from one snapshot can share data but have different WALs.
    """
    db = next((member.sound_db for member in survey.members if member.name == name), None)
    if name == base or db is None or db.known_footing is None:
        return 0
    index_confirmed = db.known_footing.kind == "records" and db.consistent_index == db.applied_index
    agreed, _ = _db_agreement(survey, name, base)
    return db.applied_index if index_confirmed and agreed >= db.last_revision else 0


def _db_agreement(survey: Survey, name: str, other: str) -> tuple[int, bool]:
    """Return the last revision up to which two dbs are known to match, and whether any comparison found a difference."""
    agreed, differ = 0, False
    fits_wal = any(fit.base == other and fit.kind == "proven" for fit in survey.fits)
    for comparison in survey.compared:
        values = {result.member: result.value for result in comparison.stands}
        if comparison.records_up_to and name in values and other in values:
            if values[name] == values[other]:
                agreed = max(agreed, comparison.records_up_to)
            elif not (fits_wal and NO_COMPARABLE_RECORDS in values.values()):
                differ = True
    return agreed, differ


def _fork_index(name: str, other: str, forks: Sequence[Fork]) -> int:
    """Return the first index at which two members' WALs have different contents in the same term, or 0."""
    indexes = [
        fork.index
        for fork in forks
        if any(name in group for group in fork.groups)
        and any(other in group for group in fork.groups)
        and not any(name in group and other in group for group in fork.groups)
    ]
    return min(indexes, default=0)


def _check_revisions(survey: Survey, choice: _Choice) -> tuple[int, str]:
    """Check the proposed recovery against the revisions in the members' dbs.

    If a db shows that more than ``choice.at_most`` writes would be lost, return their number and a description.
    Otherwise return (0, "").
    """
    if not choice.revision:
        return 0, ""
    for member in survey.members:
        db = member.sound_db
        if db is None or _is_outvoted(member, survey):
            continue
        if member.known_log and choice.cluster not in (0, member.known_log.cluster_id):
            continue
        if db.known_footing and db.known_footing.kind in ("refuted", "altered"):
            continue
        agreed, differ = _db_agreement(survey, member.name, choice.base)
        differing = (
            db.last_revision
            - agreed
            - _count_bumped_revisions(survey, member, agreed, db.last_revision, choice.cluster)
        )
        if differ and differing > choice.at_most:
            return differing, (
                f"{choice.name} was expected to lose at most {format_count(choice.at_most, 'write')}, but "
                f"{member.name}'s db has different records in revisions {agreed + 1} to {db.last_revision}"
            )
        newer = db.last_revision - choice.revision
        newer -= _count_bumped_revisions(survey, member, choice.revision, db.last_revision, choice.cluster)
        if newer > choice.at_most:
            return newer, (
                f"{choice.name} was expected to lose at most {format_count(choice.at_most, 'write')}, but it "
                f"reaches only revision {choice.revision}; {member.name}'s db has records up to revision "
                f"{db.last_revision}"
            )
    return 0, ""


def _count_bumped_revisions(survey: Survey, member: MemberEvidence, after: int, last: int, cluster: int) -> int:
    """Return how many revisions in (``after``, ``last``] were skipped by a revision bump when the cluster was rebuilt.

    If the members recorded different ranges for the bump, only the intersection is used.
    """
    cluster = member.known_log.cluster_id if member.known_log and member.known_log.cluster_id else cluster
    records = [
        record
        for holder in survey.members
        if holder.known_around
        for record in holder.known_around.runs
        if cluster and record.rebuilt_cluster_id == cluster
    ]
    if not records:
        return 0
    first = max(after, *(record.bumped_from for record in records))
    return max(min(last, *(record.bumped_to for record in records)) - first, 0)


def _is_outvoted(member: MemberEvidence, survey: Survey) -> bool:
    """Return whether the data of ``member`` differs from that of two or more others, which all agree."""
    for comparison in survey.compared:
        own_values = [result.value for result in comparison.stands if result.member == member.name]
        others = [result.value for result in comparison.stands if result.member != member.name]
        if own_values and len(others) > 1 and others.count(others[0]) == len(others) and others[0] != own_values[0]:
            return True
    return False
