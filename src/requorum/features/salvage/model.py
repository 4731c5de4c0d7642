"""The result of a salvage, and what the stages share."""

import enum
import struct
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

REVISION_KEY = struct.Struct(">QcQ")
START, END = b"", b"\xff"
"""Bounds below and above every key of the ``key`` bucket."""
AUTH_BUCKETS = ("auth", "authRoles", "authUsers")


def revision_key(main: int, sub: int = 0) -> bytes:
    """Return the key of a put in the ``key`` bucket. A deletion's key has a ``t`` appended."""
    return REVISION_KEY.pack(main, b"_", sub)


def main_of(key: bytes) -> int:
    """Return the main revision of a key of the ``key`` bucket."""
    return int.from_bytes(key[:8], "big")


class NothingToSalvage(Exception):
    """The file cannot be opened, or none of etcd's records survives in it."""


class Record(NamedTuple):
    """An item of the ``key`` bucket as stored: a revision key and an encoded ``mvccpb.KeyValue``."""

    key: bytes
    value: bytes


@dataclass(frozen=True)
class Gap:
    """A range of the ``key`` bucket, [``low``, ``high``), from which records may be missing."""

    low: bytes
    high: bytes

    @property
    def first(self) -> int:
        """The first revision that may be incomplete."""
        return max(main_of(self.low), 2)

    @property
    def last(self) -> int | None:
        """The last revision that may be incomplete, or None if the db's newest revision is unknown."""
        if self.high == END:
            return None
        main = main_of(self.high)
        return main if self.high[:17] > revision_key(main) else main - 1


class Origin(enum.StrEnum):
    """Where in the damaged db a record was found."""

    TREE = "tree"
    OLDER_TREE = "older-tree"
    ORPHAN = "orphan"
    PARTIAL_LEAF = "partial-leaf"


class BucketState(enum.StrEnum):
    """How much of a bucket survives, from best to worst."""

    INTACT = "intact"
    FILLED = "filled"
    """Taken from another input, exactly as it was at the db's consistent index."""
    STALE = "stale"
    """Taken, at least in part, from pages that may be out of date. Items may also be missing."""
    PARTIAL = "partial"
    LOST = "lost"

    @property
    def exact(self) -> bool:
        """Whether the bucket is known to be complete and current."""
        return self in (BucketState.INTACT, BucketState.FILLED)


@dataclass(frozen=True)
class PageDamage:
    """A damaged page and what is wrong with it."""

    page: int
    detail: str


@dataclass(frozen=True, kw_only=True)
class SalvageResult:
    """What a salvaged snapshot holds, and what it may lack."""

    revision: int
    """The revision at which etcd starts. See ``revision_may_be_lower``."""
    compact_revision: int = 0
    consistent_index: int = 0
    """The last raft entry that the snapshot reflects, or 0 if that is unknown. Replay no WAL on top if it is 0."""
    term: int = 0
    """The term that the db stores. etcd 3.4 does not update it."""
    size: int = 0
    sha256: str = ""
    records: Mapping[str, int] = field(default_factory=dict)
    """The number of records by :class:`Origin` value or by the name of another input."""
    live_keys: int = 0
    damage: tuple[PageDamage, ...] = ()
    gaps: tuple[Gap, ...] = ()
    """The ranges that nothing filled. Keys that were written only there are missing, and their names may be unknown."""
    missing_keys: tuple[bytes, ...] = ()
    """Keys that the snapshot lacks, but that a damaged record names."""
    stale_keys: tuple[bytes, ...] = ()
    """Live keys that a lost record may have changed."""
    resurrected_keys: tuple[bytes, ...] = ()
    """Live keys that a lost record may have deleted."""
    named_keys: frozenset[bytes] = frozenset()
    """The keys that a lost record is known to have written."""
    unverified_keys: tuple[bytes, ...] = ()
    """Keys with a current or past record that is well formed, but looks like damage or disagrees with another record."""
    withheld_records: int = 0
    """Well-formed records in gaps that were left out because they may be compacted, uncommitted or overwritten."""
    buckets: Mapping[str, BucketState] = field(default_factory=dict)
    """The state of each bucket other than ``key``."""
    lost_leases: tuple[int, ...] = ()
    """The leases that live keys refer to but that the snapshot lacks. These keys no longer expire."""
    auth_enabled: bool | None = False
    """Whether authentication is on in the snapshot. None means that it is off, but may have been on in the db."""
    root_user_lost: bool = False
    """Whether authentication is on but the user ``root`` is lost, so that possibly nobody can administer the cluster."""
    rolled_back: bool = False
    """Whether the snapshot may be of an earlier transaction than the db's last. Replaying the WAL makes up for that."""
    newest_revision_seen: int = 0
    """The highest revision on any page that was read, committed or not."""
    checksum_mismatch: bool = False
    """Whether the input is a snapshot with a wrong SHA-256 that no damaged page explains, so any value may be altered.

    Lost meta pages explain it only if rebuilding them makes it match.
    """
    checksum_unconfirmed: bool = False
    """Whether the input is a snapshot with damaged pages, and no guess at their contents makes its SHA-256 match."""
    has_valid_checksum: bool = False
    """Whether the input is a snapshot with a correct SHA-256."""
    committed_revision: int = 0
    """If the snapshot includes records of a commit that did not finish, the revision of the last one that did."""
    lacked_records: bool = False
    """Whether the input is itself the output of a salvage that lost records."""

    @property
    def leases(self) -> BucketState:
        """The state of the leases."""
        return self.buckets.get("lease", BucketState.INTACT)

    @property
    def auth(self) -> BucketState:
        """The worst state among the authentication setting, the users and the roles."""
        return max((self.buckets.get(name, BucketState.INTACT) for name in AUTH_BUCKETS), key=list(BucketState).index)

    @property
    def revision_may_be_lower(self) -> bool:
        """Whether the db may have had a higher revision than the snapshot."""
        return self.rolled_back or any(gap.last is None or gap.last > self.revision for gap in self.gaps)

    @property
    def exact(self) -> bool:
        """Whether the snapshot is the complete state at ``consistent_index``, so that a WAL replays correctly on it."""
        doubts = self.gaps or self.missing_keys or self.stale_keys or self.resurrected_keys or self.unverified_keys
        return not doubts and not self.checksum_mismatch and all(state.exact for state in self.buckets.values())

    @property
    def lossless(self) -> bool:
        """Whether the snapshot holds everything that the db held, as far as a file without checksums can show."""
        return self.exact and not (self.rolled_back or self.checksum_unconfirmed or self.lost_leases)


class Remains(Protocol):
    """The records and buckets of a db or a replay. Two of these are compared to prove that they have one history."""

    @property
    def revision(self) -> int:
        """The newest revision that survives. The db's own was possibly higher if the last gap ends at ``END``."""

    @property
    def compact_revision(self) -> int:
        """The revision up to which records may have been compacted."""

    @property
    def consistent_index(self) -> int:
        """The last entry that the records reflect, or 0 if that is unknown."""

    @property
    def term(self) -> int:
        """The term of that entry, as far as the db records it."""

    @property
    def gaps(self) -> Sequence[Gap]:
        """The ranges that may lack records, sorted and disjoint. Every other range is complete."""

    @property
    def buckets(self) -> Mapping[str, Mapping[bytes, bytes]]:
        """The items of each bucket other than ``key``."""

    @property
    def states(self) -> Mapping[str, BucketState]:
        """How far each of those buckets can be trusted."""

    def records(self, low: bytes = START, high: bytes = END) -> Iterator[Record]:
        """Yield the surviving records in [``low``, ``high``), in order."""
