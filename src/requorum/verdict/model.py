"""The immutable, serializable types that make up a verdict."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import ClassVar, Final, Literal

from requorum.base.messages.hint import KeepsCommands
from requorum.base.messages.message import Message
from requorum.survey.evidence.member_state import MemberState
from requorum.survey.evidence.model import Comparison, DataOrigin, IndexRange, WalSlice, origin_of
from requorum.survey.evidence.salvage import SalvageSummary
from requorum.verdict.codes import (
    CauseCode,
    Doubt,
    DoubtCode,
    ExcludedCode,
    FindingCode,
    LeftBehindCode,
    NoStartCode,
    RefusalCode,
    RuleCode,
)

Outcome = Literal["healthy", "start as is", "replace members", "rebuild", "nothing to rebuild from", "undecided"]
Level = Literal["info", "warning", "danger"]
HEALTHY: Final = "healthy"
START_AS_IS: Final = "start as is"
REPLACE_MEMBERS: Final = "replace members"
REBUILD: Final = "rebuild"
NOTHING: Final = "nothing to rebuild from"
UNDECIDED: Final = "undecided"

EMPTY_REVISION: Final = 1
"""The revision of a store that has never had a write."""

OWN_LOG: Final = "own log"
BARE_DB: Final = "bare db"
MERGED_LOG: Final = "merged log"
SNAPSHOT: Final = "snapshot"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding(KeepsCommands, Message):
    """An observation for the operator about the cluster, a host, a member or a file.

    - ``text``: the human-readable message. Program logic uses ``code`` instead.
    - ``name``: the name that the operator can list in the inventory to acknowledge this warning. May be empty.
    - ``code``: the stable identifier of the type of finding.
    - ``evidence``: what was measured or read, such as a log line. May be empty.
    - ``fix``: what to do, with any commands in backquotes. May be empty.
    """

    _ADVICE_FIELD: ClassVar[Literal["fix"]] = "fix"

    level: Level
    subject: str
    text: str
    name: str = ""
    code: FindingCode = ""
    evidence: str = ""
    fix: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause(KeepsCommands, Message):
    """Why members are down, or serve wrong or damaged files.

    ``subject`` names them. ``fix`` is empty if nothing must be repaired by hand, so that the next command is the fix.
    """

    _ADVICE_FIELD: ClassVar[Literal["fix"]] = "fix"

    code: CauseCode
    subject: str
    text: str
    evidence: str = ""
    fix: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """The bootstrap or restore with which the disks begin. They cannot show what was lost before it.

    - ``revision``: the cluster's revision at that point, including any revision bump. It is a lower bound unless
      ``revision_exact`` is true.
    - ``started_about``: the approximate time at which etcd first ran afterward, by a member's clock. Empty if unknown.
    """

    kind: Literal["created", "restored"]
    revision: int
    revision_exact: bool
    started_about: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """The number of writes that a recovery would lose, out of those visible on the surveyed disks.

    - ``at_most``: an upper bound, or -1 if none is known. It is the exact count if ``exact`` is true.
    - ``why``: the explanations for the number, or for the lack of a bound.
    - ``unproven``: why there may be acknowledged writes that no surveyed disk shows. Empty if that was ruled out by
      reading a majority of the voters' WALs to the end.
    - ``unproven_code``: the code for ``unproven``.
    - ``unknown_code``: the code of the reason why there is no bound.
    - ``since``: the point from which writes are counted, or None if no WAL reaches back to the cluster's beginning.
    - ``kept_until``: a time before which the WAL archive shows that no acknowledged write is lost, in RFC 3339.
    - ``empty``: whether the recovered cluster would have no data. Such a recovery is never described as lossless.
    """

    at_most: int
    exact: bool
    why: tuple[str, ...]
    unproven: str
    unproven_code: DoubtCode = ""
    unknown_code: DoubtCode = ""
    since: Origin | None = None
    kept_until: str = ""
    empty: bool = field(default=False, compare=False)  # older plans lack it

    @staticmethod
    def unknown(doubt: Doubt) -> "Loss":
        """Return a loss of an unknown number of writes. ``doubt`` explains why the number is unknown."""
        return Loss(at_most=0, exact=False, why=(), unproven="").unbounded(doubt)

    def doubted(self, doubt: Doubt | None) -> "Loss":
        """Return a copy of this loss marked as unproven because of ``doubt``.

        The loss is unchanged if ``doubt`` is None or the loss is already unproven.
        """
        if doubt is None or self.unproven:
            return self
        return replace(self, unproven=doubt.text, unproven_code=doubt.code)

    def widened(self, writes: int, why: str) -> "Loss":
        """Return a copy of this loss that is larger by up to ``writes``. An unknown loss is unchanged."""
        if not self.known:
            return self
        return replace(self, at_most=self.at_most + writes, exact=False, why=(*self.why, why))

    def unbounded(self, doubt: Doubt) -> "Loss":
        """Return a copy of this loss that is unproven and has no upper bound, listing ``doubt`` as the first reason."""
        return replace(
            self.doubted(doubt), at_most=-1, exact=False, why=(doubt.text, *self.why), unknown_code=doubt.code
        )

    @property
    def proven_none(self) -> bool:
        """Whether it is proven that no acknowledged write is lost."""
        return self.at_most == 0 and not self.unproven

    @property
    def known(self) -> bool:
        """Whether the loss has a known upper bound."""
        return self.at_most >= 0

    @property
    def proven(self) -> bool:
        """Whether the loss has an upper bound that no unread disk can exceed."""
        return self.known and not self.unproven

    @property
    def known_exactly(self) -> bool:
        """Whether ``at_most`` is the number of lost writes, and not only a bound."""
        return self.known and self.exact


@dataclass(frozen=True, slots=True, kw_only=True)
class RolledBackWrites:
    """Writes that were set aside when ``run`` was rolled back.

    They are not included in any :class:`Loss`. ``writes`` is their number, or -1 if it is unknown.
    """

    run: str
    writes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """Data from which the cluster can be rebuilt: a base, plus the WAL slices to replay onto it.

    - ``id``: the value to pass to ``--source``.
    - ``kind``: "own log" (a db and its own WAL), "merged log" (any base, and slices of any WALs), "bare db" (a
      db alone) or "snapshot" (a snapshot alone).
    - ``base``: the name of the member or snapshot that supplies the db. Empty for an empty store, and in old plans.
    - ``member``: the member whose disk has the db, or the WAL if there is no db. Empty for any other location.
    - ``db``: the path of the db. Empty if a merged WAL is replayed onto an empty store.
    - ``from_index``: the index after which WAL replay starts.
    - ``to_index``: the last index to replay.
    - ``pieces``: the ranges of entries that make up a merged WAL. Any other WAL is read from ``wal_dir``.
    - ``revision``: the predicted revision of the result. It is an upper bound unless ``revision_exact`` is true.
    - ``bump``: the amount to add to the revision during the restore.
    - ``last_resort``: whether this source is untrusted because other evidence contradicts it.
    - ``restore_bump``: the amount to add to the base's revision before the replay, as an earlier restore did.
    - ``salvage``: what survives of ``db``, if that file is damaged and a salvaged copy takes its place.
    - ``enables_auth``: whether entries that a restore takes from the WAL archive turn authentication on.
    - ``since_restore``: whether a whole WAL is replayed onto the snapshot with whose restore it begins.
    - ``db_origin``: where the file ``db`` comes from.
    - ``recorded_revision``: the lowest revision of the result according to the WAL archive, or 0 if it was predicted.
    """

    id: str
    kind: Literal["own log", "merged log", "bare db", "snapshot"]
    member: str
    host: str
    db: str
    modified: str = ""
    wal_dir: str
    from_index: int
    to_index: int
    to_term: int
    revision: int
    revision_exact: bool
    saved_snapshot: bool
    loss: Loss
    bump: int
    alarms: tuple[str, ...]
    pieces: tuple[WalSlice, ...] = ()
    last_resort: bool = False
    base: str = ""
    salvage: SalvageSummary | None = None
    restore_bump: int = 0
    enables_auth: bool = False
    since_restore: bool = False
    db_origin: DataOrigin = field(default="file", compare=False)  # older plans lack it
    recorded_revision: int = field(default=0, compare=False)

    def __post_init__(self) -> None:
        if self.db_origin == "file":
            object.__setattr__(self, "db_origin", "member-disk" if self.member else origin_of(self.db))

    @property
    def lowest_revision(self) -> int:
        """The revision that the result is known to reach, or 0."""
        return self.revision if self.revision_exact else self.recorded_revision

    @property
    def data_origin(self) -> DataOrigin:
        """Where the db to start from comes from: the file itself, or its salvage."""
        return "salvage" if self.salvage else self.db_origin

    @property
    def from_snapshot(self) -> bool:
        """Whether the base is a snapshot or another db that no member uses."""
        return bool(self.db) and not self.member

    @property
    def slices(self) -> tuple[WalSlice, ...]:
        """The ranges of entries to replay, in order."""
        if self.pieces or self.to_index <= self.from_index:
            return self.pieces
        first, why = self.from_index + 1, "from the member's own WAL"
        return (WalSlice(member=self.member, wal_dir=self.wal_dir, first=first, last=self.to_index, why=why),)


@dataclass(frozen=True, slots=True, kw_only=True)
class WalSummary:
    """A summary of one member's WAL, used to prove that no acknowledged write is missing.

    - ``term``: the term of the last entry that was read.
    - ``index``: the index of that entry.
    - ``to_end``: false if the end of the WAL is damaged or missing.
    - ``unreadable``: the entries that cannot be read.
    - ``agrees_to``: the index up to which this WAL is known to match the most up-to-date WAL, or 0.
    - ``excluded``: why this WAL cannot be used in the proof. Empty if it can.
    """

    member: str
    votes: bool
    term: int
    index: int
    to_end: bool
    unreadable: tuple[IndexRange, ...]
    agrees_to: int
    excluded: str = ""
    excluded_code: ExcludedCode = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumProof:
    """The proof that the most up-to-date WAL contains every acknowledged write, or the reason why the proof fails.

    Each acknowledged write is stored by a majority of the voters. If enough WALs are read to overlap every majority,
    raft guarantees that the most up-to-date one contains all such writes.

    - ``follows``: the member with the most up-to-date WAL.
    - ``needed``: the number of voters whose WAL must be read to the end.
    - ``read``: the number of voters whose WAL was read to the end.
    - ``witnesses``: a summary of each WAL.
    - ``unproven``: why the proof fails. Empty if it holds.
    - ``committed``: the highest index that any disk records as committed.
    - ``may_surface``: the maximum number of writes after ``committed``. They may never have been acknowledged.
    - ``suspects``: the members whose disks appear to have lost fsynced data.
    - ``apart``: why the number of lost writes has no upper bound. Empty if it has one.
    - ``elsewhere``: descriptions of writes that would be lost because they belong to another timeline or cluster.
    - ``lost_elsewhere``: an upper bound on the number of those writes.
    - ``empty``: whether the disks have no data.
    """

    follows: str
    voters: int
    needed: int
    read: int
    witnesses: tuple[WalSummary, ...]
    unproven: str
    assumption: str
    committed: int
    may_surface: int
    suspects: tuple[str, ...] = ()
    apart: str = ""
    elsewhere: tuple[str, ...] = ()
    lost_elsewhere: int = 0
    unproven_code: DoubtCode = ""
    apart_code: DoubtCode = ""
    empty: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LeftBehind:
    """A member that stays stopped when the others are restarted on their existing data, with the reason.

    ``damaged`` is true if the cause is damage to the member's own files, rather than a conflict with other members.
    """

    member: str
    why: str
    damaged: bool = False
    code: LeftBehindCode = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StartAsIs:
    """The members to start on their existing data, and their start order.

    - ``first``: the members to start first. They are a minimal majority that includes the most up-to-date WAL, so a
      member with an older WAL cannot be elected.
    - ``left_behind``: the members that stay fenced until they are replaced.
    - ``revision``: the minimum revision that the cluster must have after the start.
    - ``spares``: substitutes for members of ``first``, most up-to-date first. Empty during a membership change.
    - ``highest``: the members with the most up-to-date WAL. After a substitution, the first group must still include
      one of them. Empty during a membership change.
    """

    members: tuple[str, ...]
    first: tuple[str, ...]
    left_behind: tuple[LeftBehind, ...]
    revision: int
    spares: tuple[str, ...] = ()
    highest: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict(KeepsCommands):
    """The decision on how to recover a cluster, with the supporting evidence.

    - ``cluster``: the name to type as confirmation (the inventory's name plus the first 8 digits of the cluster ID).
    - ``probable``: whether the verdict is based on a quick survey, which does not read every file in full.
    - ``start``: the members to start. Set only if ``kind`` is "start as is".
    - ``sources``: the data that the cluster can be rebuilt from, best first.
    - ``unsurveyed``: the voters whose data was not read.
    - ``refusal``: why requorum refuses to act on the verdict. The remedy is in ``refusal_hint``.
    - ``rebuild_refusal``: why a rebuild is refused, even if a restart is allowed. The remedy is in ``rebuild_hint``.
    - ``basis``: the attempt to prove that the WALs have every acknowledged write, or None if there is no WAL.
    - ``differences``: the differences found between the members' data.
    - ``tie``: a difference that the operator must resolve because no majority of the members agrees.
    - ``rule``: the letter of the matching rule in :mod:`requorum.verdict.rules`.
    - ``rule_code``: the unique code of that rule.
    - ``no_start_code``: why the cluster needs a rebuild instead of a restart.
    - ``startable``: the stopped members with intact disks that can rejoin the running quorum.
    - ``outliers``: the serving members without which the others agree, have quorum and lack none of their writes.
      Only these need to be replaced. Any writes that one took as a separate cluster stay in its old data dir.
    - ``rolled_back_writes``: writes that ``requorum rollback`` set aside. The recommended recovery neither restores
      them nor counts them as lost.
    - ``since``: how far back the loss is counted, or None if no WAL reaches back to the cluster's beginning.
    - ``member_states``: whether each member is serving, is down or was not examined. Older verdicts lack it.
    - ``cause``: why members are down or serve damaged files, or None if none was shown to.
    - ``divergent_sources``: the IDs of the sources that have writes which a recommended rebuild gives up, because they
      are on another timeline.
    - ``first_source_by``: the criterion that put the first source above the second, or empty.
    """

    _ADVICE_FIELD: ClassVar[Literal["refusal_hint"]] = "refusal_hint"

    schema: Literal["requorum/Verdict/v1"] = "requorum/Verdict/v1"
    kind: Outcome
    cluster: str
    cluster_id: int
    probable: bool
    summary: str
    proof: tuple[str, ...]
    findings: tuple[Finding, ...]
    start: StartAsIs | None
    sources: tuple[Source, ...]
    unsurveyed: tuple[str, ...]
    refusal: str = ""
    basis: QuorumProof | None = None
    differences: tuple[Comparison, ...] = ()
    tie: str = ""
    rule: str = ""
    refusal_hint: str = ""
    rebuild_refusal: str = ""
    rebuild_hint: str = ""
    refusal_code: RefusalCode = ""
    rebuild_refusal_code: RefusalCode = ""
    rule_code: RuleCode = ""
    no_start_code: NoStartCode = ""
    startable: tuple[str, ...] = ()
    rolled_back_writes: tuple[RolledBackWrites, ...] = ()
    since: Origin | None = None
    member_states: tuple[MemberState, ...] = ()
    cause: Cause | None = None
    first_source_by: str = ""
    outliers: tuple[str, ...] = ()
    divergent_sources: tuple[str, ...] = ()

    @property
    def offers_choice(self) -> bool:
        """Whether an operator who can be asked is to choose the data to keep."""
        return self.kind == UNDECIDED or bool(self.divergent_sources)

    @property
    def all_serving(self) -> bool:
        """Whether every member serves, with no sign that data is wrong or missing. There may still be hazards."""
        return self.kind == HEALTHY or self.rule_code == "live-at-risk"

    @property
    def has_quorum(self) -> bool:
        """Whether a quorum serves, with no sign that data is wrong or missing."""
        return self.all_serving or self.kind == REPLACE_MEMBERS

    @property
    def hazards(self) -> tuple[str, ...]:
        """The dangers and alarms. No command may call a cluster fine while it has one."""
        return hazards_among(self.findings)

    @property
    def options(self) -> list[Source]:
        """The sources that are a real choice. An empty one is none, unless the cluster is known to have had no data."""
        if self.divergent_sources:  # the best of each timeline
            return [self.sources[0], *(it for it in self.sources if it.id in self.divergent_sources)]
        return [it for it in without_redundant(self.sources) if not (it.loss.empty and self.kind == UNDECIDED)]

    @property
    def source(self) -> Source | None:
        """The best recovery source, or None if there is none."""
        return self.sources[0] if self.sources else None


def without_redundant(sources: Sequence[Source]) -> list[Source]:
    """Return the ranked recovery sources, omitting redundant ones.

    A source that uses only a member's db is redundant if a higher-ranked source uses that member's db and WAL.
    """
    return [
        source
        for rank, source in enumerate(sources)
        if source.kind != BARE_DB
        or not any(better.kind == OWN_LOG and better.member == source.member for better in sources[:rank])
    ]


_SNAPSHOT_FAULTS = ("snapshot-bad-checksum", "snapshot-damaged", "snapshot-other-cluster", "snapshot-superseded")


def hazards_among(findings: Iterable[Finding]) -> tuple[str, ...]:
    """Describe the dangers and the alarms. A fault in a snapshot file does not put the cluster at risk."""
    own = [finding for finding in findings if finding.code not in _SNAPSHOT_FAULTS]
    urgent = [finding for finding in own if finding.level == "danger" or finding.code == "alarm-active"]
    return tuple(f"{finding.subject}: {finding.text}".removeprefix("cluster: ") for finding in urgent)
