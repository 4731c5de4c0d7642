"""What a verdict is made of: frozen, versioned, serialisable."""

from dataclasses import dataclass, replace
from typing import Final, Literal

from requorum.evidence.model import Comparison, IndexRange, WalSlice
from requorum.verdict.codes import (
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

OWN_LOG = "own log"
BARE_DB = "bare db"
MERGED_LOG = "merged log"
SNAPSHOT = "snapshot"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """Something that the operator should know about a member or a file. ``level``: info, warning or danger. A warning
    that may stand for long has a ``name``, by which an inventory accepts it. ``code`` says what it is about;
    ``text`` is for people only."""

    level: Level
    subject: str
    text: str
    name: str = ""
    code: FindingCode = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """The writes that a choice loses out of those that the surveyed disks still show.

    ``at_most`` is -1 when not even a bound can be given, and ``why`` says why; it is the exact number when ``exact``.
    ``unproven`` says why there may have been acknowledged writes that no surveyed disk shows; empty when a majority of
    the voters' logs was read to the end, which proves that there were none. ``unproven_code`` is the code of that reason, and
    ``unknown_code`` the code of the reason why there is no bound.
    """

    at_most: int
    exact: bool
    why: tuple[str, ...]
    unproven: str
    unproven_code: DoubtCode = ""
    unknown_code: DoubtCode = ""

    @staticmethod
    def unknown(doubt: Doubt) -> "Loss":
        """Return a loss that has no bound and no proof, for one reason."""
        return Loss(at_most=0, exact=False, why=(), unproven="").unbounded(doubt)

    def doubted(self, doubt: Doubt | None) -> "Loss":
        """Return this loss marked as unproven. An earlier reason is kept."""
        if doubt is None or self.unproven:
            return self
        return replace(self, unproven=doubt.text, unproven_code=doubt.code)

    def unbounded(self, doubt: Doubt) -> "Loss":
        """Return this loss without its bound, with ``doubt`` as the first reason."""
        return replace(
            self.doubted(doubt), at_most=-1, exact=False, why=(doubt.text, *self.why), unknown_code=doubt.code
        )

    @property
    def proven_none(self) -> bool:
        """No acknowledged write is lost, and that is proven."""
        return self.at_most == 0 and not self.unproven

    @property
    def known(self) -> bool:
        """Whether there is a bound."""
        return self.at_most >= 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RolledBackWrites:
    """Writes that the rollback of ``run`` set aside, and that a :class:`Loss` does not count. ``writes`` is -1 if unknown."""

    run: str
    writes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """Something that the cluster can be rebuilt from.

    ``revision`` is what the store must stand at once it is opened; ``from_index`` to ``to_index`` are the log entries
    that are replayed onto the db (none when they are equal): those of ``wal_dir``, or of a merged log's ``pieces``. A
    merged log that needs no db has none. ``bump`` is what to add to the revision at the restore, 0
    for nothing. ``revision_exact``: it is a prediction that must come true, not a bound. ``last_resort``: something that can
    be checked contradicts it.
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


@dataclass(frozen=True, slots=True, kw_only=True)
class WalSummary:
    """One member's log as a witness: read to (term, index), ``to_end`` unless its end is damaged or missing, and which
    entries of it cannot be read. It holds the same as the log that is followed up to entry ``agrees_to`` (0: nothing shows
    that). ``excluded`` says why it does not count in the proof, and ``excluded_code`` is the code of that reason."""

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
    """Why the log of ``follows``, the highest, holds every acknowledged write: or why that is not proven (``unproven``).

    An acknowledged write is in the logs of a majority of voters, so in one of any ``needed`` logs that were read to their
    end; the highest of them holds all, by raft's election rule. ``committed`` is the highest entry that some disk shows to
    be committed; at most ``may_surface`` writes behind it were perhaps never acknowledged, and come back all the same.
    ``suspects`` are members whose disks refute the assumption. ``apart``: why some disk may hold acknowledged writes that no
    choice keeps, so that nobody knows what is lost; empty where none does. ``elsewhere``: what other histories hold, and
    what members took as another cluster's, at most ``lost_elsewhere`` writes: no choice keeps both. ``unproven_code`` and
    ``apart_code`` are the codes of those two reasons.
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


@dataclass(frozen=True, slots=True, kw_only=True)
class LeftBehind:
    """A member that is not started, and why. ``damaged``: its files are, so nothing is to be decided about it."""

    member: str
    why: str
    damaged: bool = False
    code: LeftBehindCode = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StartAsIs:
    """Which members start on their own disks; the others stay fenced until they are replaced.

    ``first`` are started before the rest: a bare majority with the holder of the highest log in it, so that nobody with
    a lower one can be elected. ``revision`` is the least at which the cluster must stand afterwards.

    ``spares`` can take the place of one of the first, best log first, as long as one of ``highest`` is among them: those hold
    the highest log. Both are empty while the voters are being changed.
    """

    members: tuple[str, ...]
    first: tuple[str, ...]
    left_behind: tuple[LeftBehind, ...]
    revision: int
    spares: tuple[str, ...] = ()
    highest: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The decision. ``cluster`` is the name to confirm: the inventory's and the first 8 digits of the cluster id.

    ``sources`` are ranked, best first. ``start`` is there when ``kind`` is "start as is". ``refusal`` says why nothing
    may be done although there is something to do it with, ``refusal_hint`` what to change; ``rebuild_refusal`` and
    ``rebuild_hint`` are the same for a rebuild, where a start as is may be done. ``refusal_code`` and
    ``rebuild_refusal_code`` are their stable codes.
    ``unsurveyed`` are voters of which nothing was read.
    ``basis`` is the proof, where there is a log. ``differences`` are points of their history at which members do not
    hold the same; ``tie`` says that none of them has a majority: then only the operator can tell who is right. ``rule``: the
    letter of the table row that decided (:mod:`requorum.verdict.rules`). Related rows share a letter; ``rule_code`` identifies
    the row. ``no_start_code`` says why a rebuild is needed instead of a start as is. ``startable`` are the stopped
    members with sound disks that can simply be started while a quorum is running. ``rolled_back_writes`` stay out of service
    after the start or a rebuild from the best source, in addition to its loss.
    """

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

    @property
    def source(self) -> Source | None:
        """The best source."""
        return self.sources[0] if self.sources else None
