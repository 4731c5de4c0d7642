"""Data types for the results of comparing the members' dbs and WALs with each other."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from requorum.survey.evidence.codes import ComparisonKind


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberValue:
    """One member's value in a comparison, such as a digest of its records or a revision."""

    member: str
    value: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """A comparison of the members' data at a point where their data should be identical.

    - ``kind``: what is compared: the db records up to revision ``up_to``, or the revision reached after applying entry
      ``up_to``.
    - ``what``: a description of what was compared, for messages.
    - ``stands``: the value found on each member.
    """

    what: str
    stands: tuple[MemberValue, ...]
    kind: ComparisonKind = "not-compared"
    up_to: int = 0

    @classmethod
    def records(cls, revision: int, stands: tuple[MemberValue, ...]) -> Comparison:
        """Return a comparison of the members' db records up to ``revision``."""
        return cls(kind="records", up_to=revision, what=f"the records up to revision {revision}", stands=stands)

    @classmethod
    def revisions(cls, index: int, stands: tuple[MemberValue, ...]) -> Comparison:
        """Return a comparison of the revision that each member reached after applying entry ``index``."""
        return cls(kind="revision", up_to=index, what=f"the revision after entry {index}", stands=stands)

    @property
    def of_records(self) -> bool:
        """Whether the members' key-value records were compared, rather than just their revision numbers."""
        return self.kind == "records"

    @property
    def records_up_to(self) -> int:
        """The revision up to which db records were compared, or 0 for any other kind of comparison."""
        return self.up_to if self.of_records else 0

    @property
    def agreed(self) -> bool:
        """Whether all compared members have the same value."""
        return len({result.value for result in self.stands}) == 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Fork:
    """A point at which WALs with the same cluster ID have different contents for the same index and term.

    ``index`` is the first entry known to differ. Each item of ``groups`` names members that agree with each other.
    """

    index: int
    term: int
    groups: tuple[tuple[str, ...], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class BaseFit:
    """Whether the db named ``base`` shares a timeline with the WAL named ``follows``.

    ``index`` is the entry at which the db's data ends, and ``why`` gives the evidence. ``kind`` is one of:

    - "proven": the WAL's entries wrote the db's latest records.
    - "likely": nothing contradicts a shared timeline, and there is indirect evidence for it.
    - "unconfirmed": only the IDs, index and term agree. A restore with the same token reuses all three.
    - "mismatch": the db is not the result of this WAL's entries.

    - ``stated``: whether the fit rests on a record or an assumption that the WAL begins with a restore of this db.
    - ``bump``: the ``--bump-revision`` of that restore, or 0.
    - ``contested``: whether some evidence speaks against an unconfirmed fit, without ruling it out.
    """

    base: str
    follows: str
    kind: Literal["proven", "likely", "unconfirmed", "mismatch"]
    index: int
    why: str
    stated: bool = False
    bump: int = 0
    contested: bool = False

    @property
    def confirmed(self) -> bool:
        """Whether there is enough evidence to replay the WAL onto the db without asking."""
        return self.kind in ("proven", "likely")


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotTimeline:
    """A group of snapshots, of which the first continues all the others.

    - ``shared_revision``: the last revision that the first snapshot is known to share with every other group.
    - ``examples``: a few of the keys that the first snapshot wrote after that revision.
    """

    snapshots: tuple[str, ...]
    shared_revision: int = 0
    examples: tuple[str, ...] = ()
