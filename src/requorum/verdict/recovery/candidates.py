"""Define a candidate for a rebuild, and turn it into a source with its loss and revision bump.

A provider yields a candidate: a base, the WAL slices to replay onto it, and the writes that it lacks compared with the
newest state on the disks. The rules in :mod:`requorum.verdict.recovery.loss_rules` then add an adjustment for each piece
of other evidence. Two invariants hold:

- An adjustment can only weaken a claim. It never lowers a loss, and always makes the loss unproven.
- :func:`to_source` is the only constructor of :class:`Source`.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Literal

from requorum.survey.evidence.bases import Base
from requorum.survey.evidence.model import MemberEvidence, ReplayResult, WalSlice
from requorum.survey.evidence.revision_bumps import MIN_BUMP
from requorum.survey.evidence.salvage import SalvageSummary
from requorum.verdict.codes import Doubt
from requorum.verdict.model import BARE_DB, EMPTY_REVISION, MERGED_LOG, OWN_LOG, SNAPSHOT, Loss, Origin, Source

FALLBACK_BUMP = 1_000_000_000
"""The revision bump if no WAL bounds the number of revisions that clients may have seen."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Adjustment:
    """A correction of a candidate's loss, for the reason ``doubt``.

    - "add": the loss is larger by up to ``writes``, and not exact. ``why`` replaces the doubt's text as the explanation.
    - "doubt": the count stays, but is unproven.
    - "unbound": the loss has no upper bound.
    - "forget": the same, and the earlier reasons no longer apply.

    ``reached`` is a revision that clients may have seen according to this evidence, or 0.
    """

    effect: Literal["add", "doubt", "unbound", "forget"]
    doubt: Doubt
    writes: int = 0
    why: str = ""
    reached: int = 0

    def apply(self, loss: Loss) -> Loss:
        """Return the corrected loss."""
        if self.effect == "forget":
            return Loss.unknown(self.doubt)
        if self.effect == "unbound":
            return loss.unbounded(self.doubt)
        if self.effect == "add":
            loss = loss.widened(self.writes, self.why or self.doubt.text)
        return loss.doubted(self.doubt)


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """Data from which the cluster could be rebuilt.

    - ``base``: the db to start from, or None for an empty store.
    - ``holder``: the member whose WAL is replayed onto an empty store, if any.
    - ``end``: the result of the replay. Without a replay, it starts and ends at the same index.
    - ``pieces``: the slices of a merged WAL. Without them, the entries come from the base's own WAL.
    - ``last_resort``: whether other evidence contradicts this data.
    - ``excluded``: whether it is from a disk that no timeline counts.
    - ``since_restore``: whether a whole WAL is replayed onto the snapshot with whose restore it begins.
    - ``guessed``: whether nothing shows that the restore used this snapshot.
    - ``count``: the writes that it lacks, judged only by its own position on the disks' timeline.
    - ``ranked_by``: the loss with the adjustments that count for the order of the sources, if there are any.
    - ``entries_after``: an upper bound on the raft entries that followed the base, or None if no WAL shows one.
    - ``beyond_wals``: whether it continues past every member's WAL. The revision is then bumped in any case.
    - ``reached``: the highest revision that clients may have seen, on any timeline.
    - ``goes_back``: whether the operator asked to restore it, whatever came after it.
    """

    id: str
    base: Base | None
    holder: MemberEvidence | None = None
    end: ReplayResult
    pieces: tuple[WalSlice, ...] = ()
    has_checksum: bool
    last_resort: bool = False
    excluded: bool = False
    since_restore: bool = False
    guessed: bool = False
    salvage: SalvageSummary | None = None
    count: Loss
    adjustments: tuple[Adjustment, ...] = ()
    ranked_by: Loss | None = None
    since: Origin | None = None
    entries_after: int | None = None
    beyond_wals: bool = False
    reached: int = 0
    kept_until: str = ""
    goes_back: bool = False
    enables_auth: bool = False

    @property
    def base_name(self) -> str:
        """The name of the member or snapshot that supplies the db, or an empty string."""
        return self.base.name if self.base else ""

    @property
    def db_member(self) -> str:
        """The member that supplies the db, or an empty string."""
        return self.base.member if self.base else ""

    @property
    def member(self) -> str:
        """The member whose disk has the db, or the WAL if there is no db. Empty for any other location."""
        return self.holder.name if self.holder else self.db_member

    @property
    def from_snapshot(self) -> bool:
        """Whether the base is a snapshot or another db that no member uses."""
        return self.base is not None and not self.member

    @property
    def uses_backup(self) -> bool:
        """Whether its db or any of its entries come from elsewhere than the members' disks."""
        return self.from_snapshot or any(piece.data_origin != "member-disk" for piece in self.pieces)

    @property
    def kind(self) -> Literal["own log", "merged log", "bare db", "snapshot"]:
        """The kind of source (see :class:`Source`)."""
        if self.pieces:
            return MERGED_LOG
        if self.end.to_index > self.end.from_index:
            return OWN_LOG
        return BARE_DB if self.db_member else SNAPSHOT

    @property
    def revision(self) -> int:
        """The predicted revision. It is an upper bound unless :attr:`revision_exact` is true."""
        return self.end.revision

    @property
    def kept_revisions(self) -> int:
        """The number of revisions that it is expected to have in full."""
        return self.revision - (self.salvage.lost_revisions if self.salvage else 0)

    @property
    def is_empty(self) -> bool:
        """Whether it has never had a write."""
        return self.revision <= EMPTY_REVISION

    @property
    def revision_exact(self) -> bool:
        """Whether the predicted revision is exact."""
        return not self.end.doubts

    @property
    def loss(self) -> Loss:
        """The count with every adjustment so far. The first doubt becomes the reason why it is unproven."""
        loss = self.count
        for adjustment in self.adjustments:
            loss = adjustment.apply(loss)
        if self.is_empty:
            loss = replace(loss, empty=True)
        if self.kept_until and not loss.proven_none:
            loss = replace(loss, kept_until=self.kept_until)
        return replace(loss, since=self.since) if self.since and loss.known else loss

    @property
    def ranked_loss(self) -> Loss:
        """The loss by which it is compared with other candidates."""
        return self.ranked_by or self.count

    def ranked_by_current_loss(self) -> "Candidate":
        """Return the candidate, to be compared by its loss as it is now. Later adjustments do not change the order."""
        return replace(self, ranked_by=self.loss)


def without_repeats(candidates: Iterable[Candidate]) -> list[Candidate]:
    """Keep the first candidate with each ID. One base can be planned for several WALs, and for several timelines."""
    first: dict[str, Candidate] = {}
    for candidate in candidates:
        first.setdefault(candidate.id, candidate)
    return list(first.values())


def bare(base: Base, source_id: str, count: Loss, index: int = 0) -> Candidate:
    """Return the candidate for a db without a replay. ``index`` is its position in the members' WAL, if it has one."""
    db = base.db
    end = ReplayResult(from_index=index, to_index=index, to_term=db.term, revision=db.revision, writes=(), doubts=())
    return Candidate(id=source_id, base=base, end=end, has_checksum=db.saved_snapshot, count=count)


def as_last_resort(candidate: Candidate, count: Loss) -> Candidate:
    """Return a candidate that other evidence contradicts, with the unknown loss ``count``."""
    return replace(candidate, count=count, last_resort=True)


def unpredictable(candidate: Candidate, why: str) -> Candidate:
    """Return a candidate whose revision is not exact, because its db may not be what the WAL produced."""
    return replace(candidate, end=replace(candidate.end, doubts=(*candidate.end.doubts, why)))


def revision_bump(candidate: Candidate) -> int:
    """Return how much to bump the revision, so that no revision that a client has seen is used again."""
    reached = max([candidate.reached, *(adjustment.reached for adjustment in candidate.adjustments)])
    gap = reached - candidate.revision
    if candidate.goes_back:
        # Clients can write until the fence, so no WAL bounds what they will have seen.
        return FALLBACK_BUMP + max(gap, 0)
    loss = candidate.loss
    if loss.proven_none and not candidate.beyond_wals:
        return 0
    bounded_by_wals = loss.known and not candidate.adjustments and not candidate.beyond_wals
    if bounded_by_wals and candidate.entries_after is not None:
        bump = max(MIN_BUMP, -(-12 * candidate.entries_after // 10))  # an entry adds at most one revision
    else:
        bump = FALLBACK_BUMP
    # An earlier bump wrote no entries, so only the revisions show it.
    return bump + gap if gap >= MIN_BUMP else bump


def to_source(candidate: Candidate) -> Source:
    """Return the source for a candidate whose adjustments are complete."""
    base, holder, end = candidate.base, candidate.holder, candidate.end
    place = base or holder
    return Source(
        id=candidate.id,
        kind=candidate.kind,
        base=candidate.base_name,
        member=candidate.member,
        host=place.host if place else "",
        db=base.db.path if base else "",
        modified=base.db.modified if base else "",
        wal_dir=place.wal_dir if place and candidate.member else "",
        from_index=end.from_index,
        to_index=end.to_index,
        to_term=end.to_term,
        revision=end.revision,
        revision_exact=candidate.revision_exact,
        saved_snapshot=candidate.has_checksum,
        loss=candidate.loss,
        bump=revision_bump(candidate),
        alarms=base.db.alarms if base else (),
        pieces=candidate.pieces,
        last_resort=candidate.last_resort,
        salvage=candidate.salvage,
        restore_bump=end.restore_bump,
        recorded_revision=end.recorded_revision,
        since_restore=candidate.since_restore,
        enables_auth=candidate.enables_auth,
        db_origin=base.data_origin if base else "file",
    )


def loss_order(loss: Loss) -> tuple[bool, int, bool, bool]:
    """Return a sort key that puts bounded losses first, smallest first. Ties favor proven counts, then exact ones."""
    return not loss.known, loss.at_most, not loss.proven, not loss.known_exactly


def as_started(member: MemberEvidence, loss: Loss) -> Source | None:
    """Describe what a member has once it starts on its own db and WAL. This is no source to rebuild from."""
    db, replay = member.sound_db, member.known_tail
    if db is None or replay is None:
        return None
    return Source(
        id=member.name,
        kind=OWN_LOG,
        member=member.name,
        host=member.host,
        db=db.path,
        wal_dir=member.wal_dir,
        from_index=replay.from_index,
        to_index=replay.to_index,
        to_term=replay.to_term,
        revision=replay.revision,
        revision_exact=not replay.doubts,
        saved_snapshot=False,
        loss=loss,
        bump=0,
        alarms=db.alarms,
    )
