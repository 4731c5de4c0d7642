"""The immutable, serializable types that make up a verdict."""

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
    """An observation about the cluster, a host, a member or a file that the operator should know.

    - ``text``: the human-readable message. Program logic uses ``code`` instead.
    - ``name``: the name to list in the inventory to accept this warning as known, if any.
    - ``code``: the stable identifier of the type of finding.
    """

    level: Level
    subject: str
    text: str
    name: str = ""
    code: FindingCode = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """The number of writes that a recovery would lose, out of those visible on the surveyed disks.

    - ``at_most``: an upper bound, or -1 if none is known. It is the exact count if ``exact`` is true.
    - ``why``: the explanations for the number, or for the lack of a bound.
    - ``unproven``: why there may be acknowledged writes that no surveyed disk shows. Empty if that was ruled out by
      reading a majority of the voters' WALs to the end.
    - ``unproven_code``: the code for ``unproven``.
    - ``unknown_code``: the code of the reason why there is no bound.
    """

    at_most: int
    exact: bool
    why: tuple[str, ...]
    unproven: str
    unproven_code: DoubtCode = ""
    unknown_code: DoubtCode = ""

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


@dataclass(frozen=True, slots=True, kw_only=True)
class RolledBackWrites:
    """Writes that were set aside when ``run`` was rolled back.

    They are not included in any :class:`Loss`. ``writes`` is their number, or -1 if it is unknown.
    """

    run: str
    writes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """Data from which the cluster can be rebuilt.

    - ``id``: the value to pass to ``--source``.
    - ``kind``: "own log" (a db plus its own WAL), "merged log" (a merged WAL), "bare db" (a db alone) or "snapshot".
    - ``db``: the path of the db. Empty for a merged WAL that is replayed onto an empty store.
    - ``from_index``, ``to_index``: the entries after ``from_index`` up to ``to_index`` are replayed onto the db. They
      are read from ``wal_dir``, or from ``pieces`` for a merged WAL.
    - ``revision``: the predicted revision of the result. It is an upper bound unless ``revision_exact`` is true.
    - ``bump``: the amount to add to the revision during the restore.
    - ``last_resort``: whether other evidence contradicts this source.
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
    """The contribution of one member's WAL to the quorum proof.

    - ``term``, ``index``: the last entry that was read.
    - ``to_end``: false if the end of the WAL is damaged or missing.
    - ``unreadable``: the entries that cannot be read.
    - ``agrees_to``: the index up to which this WAL is known to match the most up-to-date WAL, or 0.
    - ``excluded``, ``excluded_code``: why the proof does not trust this WAL. Empty if it does.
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

    An acknowledged write is in the WALs of a majority of the voters, so any ``needed`` complete WALs include it. By
    raft's election rule, the most up-to-date of them contains all such writes.

    - ``follows``: the member with the most up-to-date WAL.
    - ``read``: the number of voters whose WAL was read to the end.
    - ``witnesses``: a summary of each WAL.
    - ``unproven``, ``unproven_code``: why the proof fails. Empty if it holds.
    - ``committed``: the highest index that any disk records as committed.
    - ``may_surface``: the maximum number of writes after ``committed``. They may never have been acknowledged.
    - ``suspects``: the members whose disks appear to have lost fsynced data.
    - ``apart``, ``apart_code``: why the number of lost writes has no upper bound. Empty if it has one.
    - ``elsewhere``: descriptions of writes on other timelines or in other clusters, which cannot be kept together with
      this timeline. ``lost_elsewhere`` is an upper bound on their number.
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
class Verdict:
    """The decision on how to recover a cluster, with the supporting evidence.

    - ``cluster``: the name to type as confirmation (the inventory's name plus the first 8 digits of the cluster ID).
    - ``probable``: whether the verdict is based on a quick survey.
    - ``start``: the members to start. Set only if ``kind`` is "start as is".
    - ``sources``: the rebuild sources, best first.
    - ``unsurveyed``: the voters for which nothing was read.
    - ``refusal``, ``refusal_hint``, ``refusal_code``: why requorum refuses to act on the verdict, and how to fix that.
    - ``rebuild_refusal``, ``rebuild_hint``, ``rebuild_refusal_code``: why a rebuild is refused, even if a start as is
      would be allowed.
    - ``basis``: the quorum proof, or None if there is no WAL.
    - ``differences``: the comparisons in which the members' data differs.
    - ``tie``: a difference in which no version has a majority, so that the operator must choose.
    - ``rule``, ``rule_code``: the letter and the unique code of the matching rule in :mod:`requorum.verdict.rules`.
    - ``no_start_code``: why a rebuild is needed instead of a start as is.
    - ``startable``: the stopped members with intact disks that can rejoin the running quorum.
    - ``rolled_back_writes``: writes set aside by a rollback that the recommended recovery does not restore. They are
      in addition to its loss.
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
        """The best recovery source, or None if there is none."""
        return self.sources[0] if self.sources else None
