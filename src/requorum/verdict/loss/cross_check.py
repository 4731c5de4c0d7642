"""The loss, computed a second time: by other means than the ranking, and with none of its code.

The ranking follows one history and counts what lies behind a source on it. This goes the other way: it takes every whole
entry that any disk holds, and asks of each whether the choice has it. What it has not must be in the loss that was promised,
or have been replaced by right: by an entry of a later term, of a log that goes on, and below nothing that is known to be
committed where it stands. The records of the dbs are held against the promised revision in the same way.

A snapshot's index may be from another incarnation of the cluster, so it is compared by revision: it lacks what a db holds after
the last revision that they share, and every entry which that db lacks.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from requorum.evidence.model import DbEvidence, Fork, LogEvidence, MemberEvidence, Survey, WalAlignment
from requorum.verdict.model import Source, StartAsIs

_Span = tuple[int, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Choice:
    """What a choice holds: entries, as (first, last, term), above ``floor``; below it what the db of ``base`` holds."""

    name: str
    cluster: int
    base: str
    floor: int
    spans: tuple[tuple[int, int, int], ...]
    revision: int
    at_most: int

    @property
    def end(self) -> int:
        """The last entry."""
        return max([self.floor, *(last for _, last, _ in self.spans)])

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return max(self.spans, key=lambda span: span[1], default=(0, 0, 0))[2]

    def term(self, index: int) -> int:
        """The term of an entry, 0 where it is not told."""
        return next((term for first, last, term in self.spans if first <= index <= last), 0)


def audit_source(survey: Survey, source: Source, cluster: int = 0) -> str:
    """What a source lacks beyond the loss that it was called with; empty when the two computations agree.

    A snapshot has no cluster ID, so ``cluster`` names the cluster whose disks it is compared with; 0 means all disks.
    """
    return _audited(survey, source, cluster)[1]


def missed(survey: Survey, source: Source, cluster: int = 0) -> int:
    """How many writes a source lacks by this computation beyond the loss that it was called with."""
    count = _audited(survey, source, cluster)[0]
    return max(count - source.loss.at_most, 0)


def _audited(survey: Survey, source: Source, cluster: int = 0) -> tuple[int, str]:
    if source.last_resort or not source.loss.known:
        return 0, ""
    if source.kind == "snapshot":
        return _of_snapshot(survey, source, cluster)
    logs = {member.name: member.wal for member in survey.members if member.wal}
    pieces = [(piece.member, piece.first, piece.last) for piece in source.pieces]
    if not pieces and source.to_index > source.from_index:
        pieces = [(source.member, source.from_index + 1, source.to_index)]
    spans = [span for name, first, last in pieces if name in logs for span in _clipped(logs[name], first, last)]
    source_members = [name for name, _, _ in pieces]
    base = source.member if source.db else ""
    choice = _Choice(
        name=source.id,
        cluster=next((logs[name].cluster_id for name in (source.member, *source_members) if name in logs), 0),
        base=base,
        floor=source.from_index,
        spans=tuple(spans),
        revision=source.revision if source.revision_exact else 0,
        at_most=source.loss.at_most,
    )
    return _judged(survey, choice)


def _of_snapshot(survey: Survey, source: Source, cluster: int) -> tuple[int, str]:
    """Count the writes that a snapshot lacks, starting from the trustworthy db with the highest revision."""
    dbs = [
        (member, member.readable_db)
        for member in survey.members
        if member.readable_db and member.readable_db.sound
        if member.wal is None or cluster in (0, member.wal.cluster_id)
        if not _contradicted(member) and not _outvoted(member, survey)
    ]
    base, floor, revision, shared, skipped = "", 0, 1, source.revision, 0
    if dbs:
        member, db = max(dbs, key=lambda pair: (pair[1].last_revision, pair[1].applied_index))
        base, floor, revision = member.name, db.applied_index, db.last_revision
        agreed, differ = _alike(survey, base, source.id)
        shared = max(agreed, 1) if differ else shared
        skipped = _skipped(survey, member, shared, revision, cluster)
    choice = _Choice(name=source.id, cluster=cluster, base=base, floor=floor, spans=(), revision=0, at_most=0)
    lacking, _ = _lacking(survey, choice)
    count = revision + sum(_size(spans) for spans in lacking.values()) - shared - skipped
    if count <= source.loss.at_most:
        return 0, ""
    return count, (
        f"{source.id} was to lose at most {source.loss.at_most} writes, but the disks hold {count} after revision {shared}"
    )


def audit_start(survey: Survey, start: StartAsIs) -> str:
    """What the members that would be started lack together; empty when they lack nothing."""
    logs = [(member, member.wal) for member in survey.members if member.name in start.members and member.wal]
    if not logs:
        return ""
    head, log = max(logs, key=lambda pair: (pair[1].last_term, pair[1].last_index))
    first = min((run.first for run in log.runs), default=log.last_index + 1)  # it may end with the snapshot it was sent
    spans = _clipped(log, first, log.last_index)
    return _judged(
        survey,
        _Choice(
            name="the start",
            cluster=log.cluster_id,
            base=head.name,
            floor=max(first - 1, log.reads_from),  # what lies below the .snap that it starts from is in its db
            spans=tuple(spans),
            revision=0,
            at_most=0,
        ),
    )[1]


def _clipped(log: LogEvidence, first: int, last: int) -> list[tuple[int, int, int]]:
    return [
        (max(run.first, first), min(run.last, last), run.term)
        for run in log.runs
        if run.last >= first and run.first <= last
    ]


def _lacking(survey: Survey, choice: _Choice) -> tuple[dict[int, list[_Span]], set[str]]:
    """Return the possible writes that the choice lacks, by term, and the members whose WALs contain them."""
    logs = [(member.name, member.wal) for member in survey.members if member.wal]
    base = next((log for name, log in logs if name == choice.base), None)
    ours = [log for _, log in logs if choice.cluster in (0, log.cluster_id)]
    top = max(ours, key=lambda log: (log.last_term, log.last_index), default=None)
    lacking: dict[int, list[_Span]] = {}
    names = set()
    for name, log in logs:
        if choice.cluster not in (0, log.cluster_id):
            continue
        quiet = _quiet(name, survey)
        parted = _parted(name, choice.base, survey.forks)
        there = _records_there(survey, name, choice.base)
        for first, last, term in _lacks(log, quiet, base, top, choice, parted, _unheard_from(log, ours), there):
            lacking.setdefault(term, []).append((first, last))
            names.add(name)
    return lacking, names


def _judged(survey: Survey, choice: _Choice) -> tuple[int, str]:
    """Hold the choice against every log and every db: how many writes it lacks, in words; 0 where that is within the promise."""
    lacking, names = _lacking(survey, choice)
    count = sum(_size(spans) for spans in lacking.values())
    if count > choice.at_most:
        index = min(first for spans in lacking.values() for first, _ in spans)
        return count, (
            f"{choice.name} was to lose at most {choice.at_most} writes, and lacks {count} entries that "
            f"{' and '.join(sorted(names))} still hold, from entry {index} on"
        )
    return _revisions(survey, choice)


def _quiet(name: str, survey: Survey) -> list[int]:
    """Entries of a member's log that wrote nothing (their guards did not hold), by every replay without a doubt onto a db that
    neither its own log nor most of the others contradict. What was replayed need not lie in this log, if the same does."""
    fit = {member.name for member in survey.members if not (_contradicted(member) or _outvoted(member, survey))} | {""}
    tails = [
        (member.replay, [(member.name, 1, member.replay.to_index)])
        for member in survey.members
        if member.name in fit and member.replay
    ]
    for merged in survey.merged:
        if merged.base in fit and all(piece.proven for piece in merged.pieces):
            tails.append((merged.tail, [(piece.member, piece.first, piece.last) for piece in merged.pieces]))
    same = {member.name: _same(name, member.name, survey) for member in survey.members}
    replayed: set[int] = set()
    wrote: set[int] = set()
    for tail, parts in tails:
        if not tail.doubts:
            for member, first, last in parts:
                for low, high in same.get(member, ()):
                    replayed.update(range(max(first, low, tail.from_index + 1), min(last, high, tail.to_index) + 1))
                    for run in tail.writes:
                        wrote.update(range(max(first, low, run.first), min(last, high, run.last) + 1))
    return sorted(replayed - wrote)


def _same(name: str, other: str, survey: Survey) -> list[_Span]:
    """Where two members' logs hold the same entries."""
    logs = [member.wal for wanted in (name, other) for member in survey.members if member.name == wanted and member.wal]
    if len(logs) < 2 or logs[0].cluster_id != logs[1].cluster_id:
        return []
    parted = _parted(name, other, survey.forks)
    return [
        (
            max(first.first, second.first),
            min(first.last, second.last, parted - 1) if parted else min(first.last, second.last),
        )
        for first in logs[0].runs
        for second in logs[1].runs
        if first.term == second.term and first.last >= second.first and second.last >= first.first
    ]


def _contradicted(member: MemberEvidence) -> bool:
    """Whether a db's own log contradicts it."""
    footing = member.readable_db.footing if member.readable_db else None
    return isinstance(footing, WalAlignment) and footing.kind in ("refuted", "altered", "unclear")


def _size(spans: Sequence[_Span]) -> int:
    """How many indexes some spans hold, each counted once."""
    total = end = 0
    for first, last in sorted(spans):
        total += max(last - max(first, end + 1) + 1, 0)
        end = max(end, last)
    return total


def _lacks(
    log: LogEvidence,
    quiet: Sequence[int],
    base: LogEvidence | None,
    top: LogEvidence | None,
    choice: _Choice,
    parted: int,
    unheard: int,
    there: int,
) -> Iterable[tuple[int, int, int]]:
    """The possible writes of a log behind the entry ``there`` that a choice has not, and that nothing replaced by right, as
    (first, last, term).

    A log is cut into stretches within which nothing changes that matters, so that the first entry speaks for all.
    """
    edges = {1, choice.floor + 1, parted, log.commit + 1, unheard, there + 1}
    for first, last, _ in choice.spans:
        edges |= {first, last + 1}
    for run in (*(base.runs if base is not None else ()), *(top.runs if top is not None else ())):
        edges |= {run.first, run.last + 1}
    cuts = sorted(edges)
    for first, last in _writes(log, quiet):
        for run in log.runs:
            low, high = max(first, run.first), min(last, run.last)
            if low > high:
                continue
            begins = [low, *(index for index in cuts if low < index <= high)]
            for begin, end in zip(begins, [*(index - 1 for index in begins[1:]), high], strict=True):
                if (unheard and begin >= unheard) or begin <= there:
                    continue
                if not _held(begin, run.term, log, base, top, choice, parted):
                    yield begin, end, run.term


def _unheard_from(log: LogEvidence, ours: Sequence[LogEvidence]) -> int:
    """The entry from which on what a log holds cannot have been acknowledged, because its member had no vote any more, and a
    majority of those that had end before; 0 for none. A leader that was removed goes on for a moment."""
    in_force = [voter_set for voter_set in log.voter_sets if voter_set.index <= log.commit]
    if not in_force or log.member_id in in_force[-1].voters or not in_force[-1].voters:
        return 0
    voters = dict.fromkeys(in_force[-1].voters, 0)
    read = [
        other
        for other in ours
        if other.member_id in voters and other.end_is_read and not other.blank and other.commit <= other.last_index
    ]  # one that ends before its own commit has lost more than that
    for other in read:
        voters[other.member_id] = max(voters[other.member_id], other.last_index)
    lowest = len(voters) // 2  # so many may hold more, and it is no majority
    ends = sorted(voters[number] for number in {other.member_id for other in read})
    if len(ends) <= lowest:
        return 0
    return max(ends[lowest], in_force[-1].index, *(other.commit for other in ours)) + 1


def _writes(log: LogEvidence, quiet: Sequence[int]) -> list[_Span]:
    """Where a log may hold writes: those that it tells, and all that it does not tell of, below."""
    out = [(1, log.classified_above)]
    for run in log.possible_writes:
        first = run.first
        for index in quiet[bisect_left(quiet, run.first) : bisect_right(quiet, run.last)]:
            out.append((first, index - 1))
            first = index + 1
        out.append((first, run.last))
    return [(first, last) for first, last in out if first <= last]


def _held(
    index: int,
    term: int,
    log: LogEvidence,
    base: LogEvidence | None,
    top: LogEvidence | None,
    choice: _Choice,
    parted: int,
) -> bool:
    """Whether a choice has an entry of a log, or does without it by right."""
    rewritten = bool(parted) and index >= parted
    own = choice.term(index)
    if own == term and not rewritten:
        return True
    if index <= choice.floor and not rewritten and not own:
        # A db holds it, unless the log that it was made from has an earlier term's entry there.
        other = next((run.term for run in base.runs if run.first <= index <= run.last), 0) if base else 0
        if not other or other >= term:
            return True
    # Replaced by right: the choice goes on in a later term, or the highest log of a later term has not got it either; and
    # nobody knew it to be committed.
    later = max(own, choice.last_term) > term
    if top is not None and top.last_term > term:
        later = later or not any(run.first <= index <= run.last and run.term == term for run in top.runs)
    return later and not rewritten and index > log.commit


def _records_there(survey: Survey, name: str, base: str) -> int:
    """The entry up to which another member's db holds the records that a member's log wrote, whichever entries wrote them there;
    0 where nothing tells. Both may have been restored, and begun another log."""
    db = next((member.db for member in survey.members if member.name == name), None)
    if name == base or not isinstance(db, DbEvidence) or not db.sound or db.alignment is None:
        return 0
    known = db.alignment.kind == "records" and db.consistent_index == db.applied_index
    agreed, _ = _alike(survey, name, base)
    return db.applied_index if known and agreed >= db.last_revision else 0


def _alike(survey: Survey, name: str, other: str) -> tuple[int, bool]:
    """The last revision up to which two members' dbs are known to hold the same records, and whether they differ behind it."""
    agreed, differ = 0, False
    for comparison in survey.compared:
        values = {stand.member: stand.value for stand in comparison.stands}
        if comparison.records_up_to and name in values and other in values:
            if values[name] == values[other]:
                agreed = max(agreed, comparison.records_up_to)
            else:
                differ = True
    return agreed, differ


def _parted(name: str, other: str, forks: Sequence[Fork]) -> int:
    """The entry from which on two members' logs hold other bytes under the same terms; 0 for none."""
    indexes = [
        fork.index
        for fork in forks
        if any(name in group for group in fork.groups)
        and any(other in group for group in fork.groups)
        and not any(name in group and other in group for group in fork.groups)
    ]
    return min(indexes, default=0)


def _revisions(survey: Survey, choice: _Choice) -> tuple[int, str]:
    """Whether some db holds records beyond what was promised."""
    if not choice.revision:
        return 0, ""
    for member in survey.members:
        db = member.db
        if not isinstance(db, DbEvidence) or not db.sound or _outvoted(member, survey):
            continue
        if member.wal and choice.cluster not in (0, member.wal.cluster_id):
            continue
        if db.alignment and db.alignment.kind in ("refuted", "altered"):
            continue
        agreed, differ = _alike(survey, member.name, choice.base)
        other = db.last_revision - agreed - _skipped(survey, member, agreed, db.last_revision, choice.cluster)
        if differ and other > choice.at_most:
            return other, (
                f"{choice.name} was to lose at most {choice.at_most} writes, but {member.name}'s db holds other records from "
                f"revision {agreed + 1} to {db.last_revision}"
            )
        more = db.last_revision - choice.revision
        more -= _skipped(survey, member, choice.revision, db.last_revision, choice.cluster)
        if more > choice.at_most:
            return more, (
                f"{choice.name} comes to revision {choice.revision} and was to lose at most {choice.at_most} writes, but "
                f"{member.name}'s db holds records up to revision {db.last_revision}"
            )
    return 0, ""


def _skipped(survey: Survey, member: MemberEvidence, after: int, last: int, cluster: int) -> int:
    """Return how many of a db's revisions in a span every record of its cluster's rebuild shows to be skipped by the bump."""
    cluster = member.wal.cluster_id if member.wal and member.wal.cluster_id else cluster
    records = [
        run
        for holder in survey.members
        if holder.leftovers
        for run in holder.leftovers.runs
        if cluster and run.rebuilt_cluster_id == cluster
    ]
    if not records:
        return 0
    first = max(after, *(run.bumped_from for run in records))
    return max(min(last, *(run.bumped_to for run in records)) - first, 0)


def _outvoted(member: MemberEvidence, survey: Survey) -> bool:
    """Whether most of the members that were compared at some point hold something else than this one."""
    for comparison in survey.compared:
        mine = [stand.value for stand in comparison.stands if stand.member == member.name]
        others = [stand.value for stand in comparison.stands if stand.member != member.name]
        if mine and len(others) > 1 and others.count(others[0]) == len(others) and others[0] != mine[0]:
            return True
    return False
