"""The immutable, versioned and serializable data types of a survey.

Indexes and terms are raft's, revisions are etcd's main revisions, and sizes are in bytes. IDs are integers, printed in
hexadecimal. Evidence that could not be collected is stored as :class:`Unknown`, with the reason, instead of ``None``.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal, TypeVar

from requorum.deployments.config import Hazard as Hazard
from requorum.deployments.config import MemberConfig as MemberConfig
from requorum.deployments.config import Setting as Setting
from requorum.deployments.process.values import ProcessDeployment as ProcessDeployment
from requorum.deployments.run_names import SHUTDOWN as SHUTDOWN
from requorum.deployments.run_names import STARTUP as STARTUP
from requorum.deployments.run_names import held_by as held_by
from requorum.deployments.run_names import is_power_run as is_power_run
from requorum.deployments.staticpod.values import CgroupMismatch as CgroupMismatch
from requorum.deployments.staticpod.values import ControlPod as ControlPod
from requorum.deployments.staticpod.values import Daemon as Daemon
from requorum.deployments.staticpod.values import KubeletEvidence as KubeletEvidence
from requorum.deployments.values import MANUAL_FENCE_PREFIX as MANUAL_FENCE_PREFIX
from requorum.deployments.values import Deployment as Deployment
from requorum.deployments.values import traits_of as traits_of
from requorum.deployments.values import with_node_address as with_node_address
from requorum.etcd.wal import waldir
from requorum.hosts.etcd_programs.binaries import Binaries as Binaries
from requorum.hosts.location import DataOrigin as DataOrigin
from requorum.hosts.location import origin_of as origin_of
from requorum.hosts.ssh.address import HERE as HERE
from requorum.hosts.ssh.address import Address as Address
from requorum.hosts.system.ending import Ending as Ending
from requorum.survey.evidence.codes import LogRefusalCode, UnknownCode
from requorum.survey.evidence.comparisons import BaseFit as BaseFit
from requorum.survey.evidence.comparisons import Comparison as Comparison
from requorum.survey.evidence.comparisons import Fork as Fork
from requorum.survey.evidence.comparisons import MemberValue as MemberValue
from requorum.survey.evidence.comparisons import SnapshotTimeline as SnapshotTimeline
from requorum.survey.evidence.host import Certificate as Certificate
from requorum.survey.evidence.host import DiskLayout as DiskLayout
from requorum.survey.evidence.host import HostEvidence as HostEvidence
from requorum.survey.evidence.host import OffHost as OffHost
from requorum.survey.evidence.host import ProcessEvidence as ProcessEvidence
from requorum.survey.evidence.host import Service as Service
from requorum.survey.evidence.leftovers import Leftovers as Leftovers
from requorum.survey.evidence.leftovers import SearchedPlace
from requorum.survey.evidence.packing import Packing
from requorum.survey.evidence.salvage import SalvageSummary
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.survey.evidence.start import StartFacts
from requorum.survey.evidence.stores import StoreEvidence

T = TypeVar("T")

SCHEMA = "requorum/Survey/v1"


@dataclass(frozen=True, slots=True, kw_only=True)
class Unknown:
    """A placeholder for a value that could not be determined. ``code`` is the cause, and ``unknown`` is the message."""

    unknown: str
    code: UnknownCode = "unspecified"


def known(value: T | Unknown) -> T | None:
    """Return ``value``, or None if it is :class:`Unknown`."""
    return None if isinstance(value, Unknown) else value


def is_absent(value: object) -> bool:
    """Return whether something was looked for and does not exist, as opposed to not having been read."""
    return isinstance(value, Unknown) and value.code == "absent"


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A damaged location in a file. ``index`` is the raft index of a damaged WAL entry, or 0 for other damage."""

    path: str
    offset: int
    kind: str
    detail: str
    index: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """An entry in a cluster's member list."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...] = ()
    learner: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class IndexRange:
    """The indexes from ``first`` to ``last``, inclusive."""

    first: int
    last: int

    @property
    def count(self) -> int:
        """The number of indexes in the range."""
        return self.last - self.first + 1


@dataclass(frozen=True, slots=True, kw_only=True)
class TermRange:
    """The intact WAL entries from ``first`` to ``last``, inclusive, which all have the same term."""

    first: int
    last: int
    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class DbStatus:
    """The result of reading a db in full. ``hash`` and the counts match the output of ``etcdutl snapshot status``."""

    hash: str
    revision: int
    total_keys: int
    live_keys: int
    total_size: int
    trailer: bool
    gaps: tuple[IndexRange, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class WalAlignment:
    """The WAL position at which a db's data ends (see :mod:`requorum.etcd.replay.alignment`).

    ``why`` explains any mismatch with the db's consistent index. ``kind`` is one of:

    - "records": the entries up to the consistent index wrote the db's last revisions.
    - "start": the WAL starts with a snapshot at the consistent index.
    - "beyond": the db is ahead of the WAL by ``extra`` revisions.
    - "moved": the data ends at ``index`` instead of the consistent index.
    - "unclear": the consistent index is wrong, and ``index`` is the earliest entry at which the data may end.
    - "altered": some of the db's records do not match the WAL (see :mod:`requorum.etcd.replay.provenance`).
    - "refuted": the db cannot be the result of applying this WAL.
    """

    kind: Literal["records", "start", "beyond", "moved", "unclear", "altered", "refuted"]
    index: int
    extra: int = 0
    why: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reapplied:
    """Evidence that a db applied WAL entries twice, which added at least ``revisions`` revisions.

    - ``only_puts``: whether every write from those entries on is a plain put, whose result cannot depend on the db.
    - ``explained``: whether a WAL that begins with an empty store has an entry for every record in the db.
    """

    revisions: int
    only_puts: bool
    explained: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DbEvidence:
    """The metadata and condition of a db file.

    - ``modified``: the modification time, by the host's clock.
    - ``applied_index``: the last entry reflected in the data, normally the consistent index. The two can differ in a
      corrupt db, or because etcd 3.5.0 to 3.5.2 save the index and the data separately (etcd#13766).
    - ``checked``: the result of reading the db in full.
    - ``footing``: the WAL position at which the db's data ends.
    - ``configuration``: the voters and learners in the db's confState, which is stale after a restore.
    - ``of_its_log``: whether every key-value record was verified against a WAL of the db's timeline. This is checked
      only if the members' data differs or no other evidence confirms the db.
    - ``bumped``: the revision bump that a snapshot restore applied, if the survey looked for one (see
      :mod:`requorum.survey.readers.since_restore`).
    - ``restored_revision``: a lower bound on the restored snapshot's revision before any bump, or 0 if unknown.
    - ``initial_revision``: the revision right after that restore, including any bump, or 0 if unknown. It is a lower
      bound unless ``initial_revision_exact`` is true.
    - ``lacks_records``: whether `salvage` or `rebuild` wrote the file from a db of which some records were lost.
    """

    path: str
    modified: str = ""
    file_size: int
    total_size: int
    revision: int
    last_revision: int
    compact_revision: int
    consistent_index: int
    applied_index: int
    term: int
    peers: tuple[Peer, ...]
    removed: tuple[int, ...]
    cluster_version: str
    storage_version: str
    alarms: tuple[str, ...]
    auth_enabled: bool
    saved_snapshot: bool
    checked: DbStatus | Unknown
    faults: tuple[Fault, ...]
    footing: WalAlignment | Unknown = Unknown(code="undetermined", unknown="no WAL is available to compare with the db")
    configuration: tuple[tuple[int, ...], tuple[int, ...]] = ((), ())
    of_its_log: bool = False
    bumped: int = 0
    restored_revision: int = 0
    initial_revision: int = 0
    initial_revision_exact: bool = False
    reapplied: Reapplied | None = None
    lacks_records: bool = False

    @property
    def known_checked(self) -> DbStatus | None:
        """The hash and key counts, or None if the db was not read in full."""
        return known(self.checked)

    @property
    def known_footing(self) -> WalAlignment | None:
        """The position in the WAL that corresponds to the db's latest data, or None if it is unknown."""
        return known(self.footing)

    @property
    def sound(self) -> bool:
        """Whether the parts of the db that were read are free of damage and revision gaps."""
        return not self.faults and (isinstance(self.checked, Unknown) or not self.checked.gaps)


@dataclass(frozen=True, slots=True, kw_only=True)
class VoterSet:
    """The voters and learners of the cluster from entry ``index`` on."""

    index: int
    voters: tuple[int, ...]
    learners: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class TruncatedEntries:
    """Entries that etcd removed from a WAL while repairing it, and whose indexes now hold different entries.

    The ``.wal.broken`` file at ``path`` contains the removed entries, from index ``fork`` to ``last``. At least one of
    them was committed. ``writes`` is an upper bound on the number of writes among them.
    """

    path: str
    fork: int
    last: int
    writes: int


MAX_COMPACTIONS = 64
"""The maximum number of recent compactions that a survey records for one WAL."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogEvidence:
    """The contents and condition of a member's WAL and .snap files.

    - ``wal_dir``: the WAL directory. If etcd's repair removed entries, this is the ``.wal.broken`` file that still has
      them, and the other fields describe the WAL before the repair.
    - ``runs``: all intact entries, as ranges by term.
    - ``end``: how the WAL ends according to the reader, such as "clean" or "torn", or :data:`SHORT_END`.
    - ``reads_from``: the index of the .snap file that etcd would load, or 0 if it would read the WAL from the start.
    - ``refusals``: the reasons why etcd cannot safely start from this WAL.
    - ``refusal_codes``: the code for each of those reasons.
    - ``classified_above``: the index after which the survey decoded each entry's request.
    - ``possible_writes``: the decoded entries that could each add a revision.
    - ``peers``: the members added by entries of this WAL, with their URLs at that time.
    - ``blank``: whether the WAL starts at entry 1 and contains no client request.
    - ``founders``: the IDs of the initial members, from the bootstrap entries.
    - ``born_term``: the term in which the WAL was created. It is 1 for an initial member, higher for a member that
      joined, and 0 if the first file is gone.
    - ``restored_at``: the index of the snapshot that a restore wrote after the bootstrap entries. It is 0 if the WAL
      starts from an empty store, and None if its start is unknown.
    - ``compactions``: the revisions of the last :data:`MAX_COMPACTIONS` compactions among the decoded entries.
    - ``shared_changes``: the decoded entries that change members, versions or users.
    - ``behind``: an upper bound on the entries hidden in a damaged tail, or None if unknown.
    """

    wal_dir: str
    cluster_id: int
    member_id: int
    runs: tuple[TermRange, ...]
    last_term: int
    last_index: int
    commit: int
    end: str
    reads_from: int
    refusals: tuple[str, ...]
    voter_sets: tuple[VoterSet, ...]
    possible_writes: tuple[IndexRange, ...]
    unreadable: tuple[IndexRange, ...]
    faults: tuple[Fault, ...]
    classified_above: int = 0
    peers: tuple[Peer, ...] = ()
    blank: bool = False
    founders: tuple[int, ...] = ()
    born_term: int = 0
    restored_at: int | None = None
    compactions: tuple[int, ...] = ()
    shared_changes: tuple[int, ...] = ()
    auth_enabled_at: int = 0
    """The index of the last decoded entry that enables authentication, or 0 if the survey decoded no such entry."""
    users_changed_at: int = 0
    """The index of the last decoded entry that changes who can log in, or 0 if the survey decoded no such entry."""
    cut_off: TruncatedEntries | None = None
    behind: int | None = None
    refusal_codes: tuple[LogRefusalCode, ...] = ()
    first_start: str = ""
    """The approximate time at which etcd first ran after the bootstrap or restore. Empty if unknown."""
    uncertain: tuple[TermRange, ...] = ()
    """The intact entries that count as ``unreadable`` because a damaged record may have overwritten them."""
    overwritten_writes: tuple[int, ...] = ()
    """The indexes from which later records replaced decoded entries that could each add a revision."""

    @property
    def last(self) -> tuple[int, int]:
        """The (term, index) of the last entry, by which raft decides which log is more up to date."""
        return self.last_term, self.last_index

    @property
    def end_index(self) -> int:
        """The index of the last entry, including unreadable entries."""
        return max([self.last_index, *(entries.last for entries in self.unreadable)])

    def term_at(self, index: int) -> int:
        """Return the term of entry ``index``, or 0 if the entry was not read."""
        return next((entries.term for entries in self.runs if entries.first <= index <= entries.last), 0)

    @property
    def unused_since_restore(self) -> bool:
        """Whether the WAL begins with a restore, and provably has no write after it."""
        return bool(self.restored_at) and self.classified_above <= (self.restored_at or 0) and not self.possible_writes

    @property
    def cut_by_etcd(self) -> bool:
        """Whether this evidence comes from the ``.wal.broken`` copy, which etcd saves before truncating a WAL to repair
        it.
        """
        return waldir.is_broken_copy(self.wal_dir)

    @property
    def end_is_read(self) -> bool:
        """Whether the WAL ends cleanly, or in a single torn record followed only by zeros."""
        return self.end in ("clean", "torn")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplayResult:
    """The result of a simulated replay of the contiguous WAL entries after ``from_index`` onto a db.

    - ``revision``: the store's revision after entry ``to_index``.
    - ``writes``: the entries that add a revision.
    - ``doubts``: the reasons why the result is not exact. If there are any, ``revision`` and ``writes`` are upper
      bounds.
    - ``unchecked_deletion``: the first entry that etcd may have applied without a permission check, or 0.
    - ``restore_bump``: the ``--bump-revision`` with which the db was restored before these entries, or 0.
    - ``recorded_revision``: if the result is from the WAL archive's record and not from a simulation, the lowest
      revision that the record allows. ``writes`` then includes any requests that failed.
    """

    from_index: int
    to_index: int
    to_term: int
    revision: int
    writes: tuple[IndexRange, ...]
    doubts: tuple[str, ...]
    unchecked_deletion: int = 0
    restore_bump: int = 0
    recorded_revision: int = 0


NO_COMPARABLE_RECORDS = "nothing"
"""The comparison result for a snapshot that has too little in common with the members' dbs to be compared.

It is used if all of the snapshot's records are newer than the dbs. It is also used if a snapshot without a checksum
matches fewer than half of a db's live keys.
"""
NOT_COMPARED = "the dbs could not be compared"
SHORT_END = "short"
"""The ``end`` value of a WAL whose last file was truncated after an intact record. Any later entries are unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WalSlice:
    """A range of entries that one WAL contributes to a merged WAL.

    - ``member``: the member that has the entries or, if ``from_copy`` is true, the name of a :class:`WalCopy`.
    - ``first``, ``last``: the inclusive bounds of the range.
    - ``why``: the evidence that the most up-to-date WAL had the same entries.
    - ``proven``: whether there is any such evidence.
    - ``wal_dir``: the path to read the entries from, if it is not the member's WAL directory.
    - ``host``: the host of a WAL copy, or empty for the operator's machine.
    """

    member: str
    first: int
    last: int
    why: str
    proven: bool = True
    wal_dir: str = ""
    from_copy: bool = False
    host: str = ""
    data_origin: DataOrigin = field(default="file", compare=False)  # older plans lack it

    def __post_init__(self) -> None:
        if self.data_origin == "file":
            object.__setattr__(self, "data_origin", origin_of(self.wal_dir) if self.from_copy else "member-disk")

    @property
    def entries(self) -> str:
        """The range in words, such as "entries 5 to 9"."""
        return f"entry {self.first}" if self.first == self.last else f"entries {self.first} to {self.last}"

    @property
    def origin(self) -> str:
        """A name for the slice's WAL in messages."""
        return self.member if self.from_copy else f"{self.member}'s WAL"


@dataclass(frozen=True, slots=True, kw_only=True)
class WalCopy:
    """A WAL that no member uses: set-aside data, a ``.wal.broken`` file, or a part of a backup.

    ``agrees_with`` names the members and copies whose entries overlap this WAL's and have the same contents.
    """

    host: str
    path: str
    wal: LogEvidence
    agrees_with: tuple[str, ...] = ()
    data_origin: DataOrigin = "file"

    def __post_init__(self) -> None:
        if self.data_origin == "file":
            object.__setattr__(self, "data_origin", origin_of(self.path))

    @property
    def name(self) -> str:
        """The location of the copy."""
        return f"{self.host}:{self.path}" if self.host else self.path


def wal_of(holder: MemberEvidence | WalCopy) -> LogEvidence | None:
    """Return the WAL of a member or a copy, or None if it could not be read."""
    return holder.wal if isinstance(holder, WalCopy) else holder.known_log


@dataclass(frozen=True, slots=True, kw_only=True)
class MergedWal:
    """A WAL assembled from slices, and the result of replaying it.

    - ``follows``: the member or copy with the most up-to-date WAL. The merge reconstructs that WAL.
    - ``base``: the member or snapshot whose db is the starting point of the replay. Empty if the merged WAL starts at
      entry 1 and needs no db.
    - ``pieces``: contiguous WAL slices that cover entries ``tail.from_index + 1`` to ``tail.to_index``.
    - ``tail``: the result of the replay.
    """

    follows: str
    base: str
    pieces: tuple[WalSlice, ...]
    tail: ReplayResult


@dataclass(frozen=True, slots=True, kw_only=True)
class AssumedRestore:
    """A replay of a whole WAL onto a snapshot that the cluster may have been restored from. Nothing confirms that."""

    fit: BaseFit
    merged: MergedWal


@dataclass(frozen=True, slots=True, kw_only=True)
class LiveEvidence:
    """The status reported by a running member.

    - ``leader``: nonzero if the member has a leader.
    - ``cluster_id``, ``raft_term``: 0 if the member withholds them from unauthenticated clients.
    - ``members``: its member list, including learners.
    - ``hash``: the hash of its records up to a requested revision, together with that revision and the compact
      revision. It is empty if no hash was requested.
    - ``next_at``: the endpoint that it will use after a restart, if its configuration has changed since it started.
    """

    member_id: int
    cluster_id: int
    leader: int
    revision: int
    raft_index: int
    raft_term: int
    version: str
    errors: tuple[str, ...]
    learner: bool = False
    members: tuple[Peer, ...] = ()
    applied_index: int = 0
    hash: str = ""
    next_at: str = ""
    denied: str = ""
    """The authentication error, if the member denied the status or hash request."""
    bad_page: str = ""
    """The page of its db on which it would crash. Such a member must not be asked to hash or list its keys."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberEvidence:
    """The evidence from one member's disk, process and host.

    A field is :class:`Unknown` if it could not be collected. ``known_FIELD`` is None in that case. The fields'
    names are those of Survey/v1: ``log`` is the WAL, ``tail`` its replay, ``live`` the running member's status,
    ``place`` its directories, ``around`` the leftovers beside them, and ``tools`` etcd's binaries.

    - ``hindrance``: what prevents the member from running, other than its own files.
    - ``ending``: how its etcd last ended, or None if that was not read.
    - ``kubelet``: what keeps kubelet from running it, if it is a static pod.
    - ``start``: the state of its host, as far as a start of etcd depends on it.
    - ``absent``: true if etcd is not installed on the host.
    - ``disk``: the machine, device and inode of each of its files, to detect members that share the same files.
    - ``unresolved``: the host names in its configuration that do not resolve on its host.
    - ``still_at``: its registered peer URLs that differ from the configured ones but still resolve to its host.
    - ``power_off``: the record that ``requorum shutdown`` left on its host.
    - ``power_off_here``: the shutdown record on the operator's machine.
    - ``distribution``: ``k3s``, ``rke2`` or ``k0s`` if one of them runs this etcd, with its data in ``distribution_data``.
    """

    name: str
    host: str
    data_dir: str
    wal_dir: str
    config: MemberConfig | Unknown
    deployment: Deployment | Unknown
    place: DiskLayout | Unknown
    process: ProcessEvidence | Unknown
    live: LiveEvidence | Unknown
    db: DbEvidence | Unknown
    log: LogEvidence | Unknown
    tail: ReplayResult | Unknown
    tools: Binaries | Unknown = Unknown(code="skipped", unknown="not checked in this survey")
    reachable: bool = True
    certificates: tuple[Certificate, ...] = ()
    clock: float = 0.0
    hindrance: str = ""
    absent: bool = False
    start: StartFacts = field(default_factory=StartFacts)
    disk: tuple[str, ...] = ()
    unresolved: tuple[str, ...] = ()
    still_at: tuple[str, ...] = ()
    around: Leftovers | Unknown = Unknown(code="skipped", unknown="not checked in this survey")
    power_off: ShutdownRecord | Unknown = Unknown(code="absent", unknown="")
    power_off_here: ShutdownRecord | Unknown = Unknown(code="absent", unknown="")
    distribution: str = ""
    distribution_data: str = ""
    denied_paths: tuple[str, ...] = ()
    """The first of the member's paths that etcd needs, but that its user cannot use."""
    found_data_dirs: tuple[str, ...] = ()
    """The directories on its host that look like a data dir, if its own is unknown. They were not read."""
    acknowledged: int = 0
    """An entry that this stopped member has acknowledged to a leader of the serving cluster, or 0 if none is known."""
    ending: Ending | None = None
    kubelet: KubeletEvidence | None = None
    engine: Daemon | None = None
    """The container engine, if the member could not be looked for because the engine is down."""
    outdated_urls: tuple[str, ...] = ()
    """The URLs that its etcd listens on, if it is not serving and was started with other URLs than are configured."""
    checked_revision: int = 0
    """The last revision above 1 that `requorum check` on this machine saw on the member, or 0."""

    @property
    def known_log(self) -> LogEvidence | None:
        """The WAL, or None if it could not be read."""
        return known(self.log)

    @property
    def has_no_files(self) -> bool:
        """Whether the data dir was read, and has neither a db nor a WAL."""
        return is_absent(self.db) and is_absent(self.log)

    @property
    def bad_page(self) -> str:
        """Why the running member will crash, or an empty string."""
        return self.known_live.bad_page if self.known_live else ""

    @property
    def readable_db(self) -> DbEvidence | None:
        """The db, even if it is damaged, or None if it could not be read."""
        return known(self.db)

    @property
    def sound_db(self) -> DbEvidence | None:
        """The db, or None if it is damaged or could not be read."""
        db = self.readable_db
        return db if db and db.sound else None

    @property
    def known_tail(self) -> ReplayResult | None:
        """The result of replaying the WAL onto the db, or None if it is unknown."""
        return known(self.tail)

    @property
    def known_live(self) -> LiveEvidence | None:
        """The status that the running member reported, or None if it did not respond."""
        return known(self.live)

    @property
    def known_config(self) -> MemberConfig | None:
        """The etcd configuration, or None if it is unknown."""
        return known(self.config)

    @property
    def known_deployment(self) -> Deployment | None:
        """The way that etcd is deployed on the member's host, or None if it is unknown."""
        return None if isinstance(self.deployment, Unknown) else self.deployment

    @property
    def known_process(self) -> ProcessEvidence | None:
        """The processes that use the member's files, or None if they could not be listed."""
        return known(self.process)

    @property
    def known_place(self) -> DiskLayout | None:
        """The directories and their free space, or None if they are unknown."""
        return known(self.place)

    @property
    def known_around(self) -> Leftovers | None:
        """The stray files in and next to the data dir, or None if it was not scanned."""
        return known(self.around)

    @property
    def known_tools(self) -> Binaries | None:
        """The etcd binaries for this member, or None if none were found."""
        return known(self.tools)


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotEvidence:
    """A snapshot or backup file.

    - ``host``: the host that has the file, or empty for the operator's machine.
    - ``found``: true if the survey discovered it, false if the operator supplied it.
    - ``wal_dir``: the WAL that accompanies the db, if the backup is a copy of a data dir.
    - ``ambiguous``: whether a supplied snapshot on another host has the same path.
    - ``packing``: how the file was unpacked or repaired, or None if it was read in place.
    """

    path: str
    host: str
    db: DbEvidence | Unknown
    found: bool = False
    wal_dir: str = ""
    ambiguous: bool = False
    packing: Packing | None = None
    data_origin: DataOrigin = "file"

    def __post_init__(self) -> None:
        if self.data_origin == "file":
            object.__setattr__(self, "data_origin", origin_of(self.path))

    @property
    def readable_db(self) -> DbEvidence | None:
        """The db, even if it is damaged, or None if it could not be read."""
        return known(self.db)

    @property
    def sound_db(self) -> DbEvidence | None:
        """The db, or None if it is damaged or could not be read."""
        db = self.readable_db
        return db if db and db.sound else None

    @property
    def only_wal(self) -> bool:
        """Whether it is a WAL without a db. Its entries can still continue another db."""
        return bool(self.wal_dir) and is_absent(self.db)

    @property
    def name(self) -> str:
        """The ID that identifies this snapshot as a recovery source and in db comparisons."""
        prefix = f"{self.host}:" if self.host and (self.found or self.ambiguous) else ""
        return f"snapshot {prefix}{self.path}"


@dataclass(frozen=True, slots=True, kw_only=True)
class SalvagedDb:
    """The salvage of the db of the member or snapshot ``name``.

    - ``db``: the result, under the damaged file's path, or the reason why there is none.
    - ``fit``: the confirmed match with a WAL, if any.
    - ``merged``: the entries of that WAL that are safe to replay, if any.
    - ``superseded_by``: a snapshot with other records that was taken after a restore, if this is a backup.
    """

    name: str
    host: str
    db: DbEvidence | Unknown
    summary: SalvageSummary | None = None
    fit: BaseFit | None = None
    merged: MergedWal | None = None
    superseded_by: str = ""

    @property
    def failure(self) -> str:
        """Why the salvage failed. Empty if it succeeded, or found that nothing survives."""
        return self.db.unknown if isinstance(self.db, Unknown) and self.db.code != "empty" else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """The evidence from all members, hosts and snapshots of a cluster.

    - ``verified``: whether every file was read in full.
    - ``logs_compared``: whether the contents of the WALs were compared. If so, ``forks`` lists every difference found.
    - ``seen_revision``: a revision that the cluster is known to have served.
    - ``untied``: the db comparisons for members whose WAL shares no entry with the other WALs. Each lists the member
      first, followed by the live cluster or the most advanced db. Its kind may be ``not-compared``.
    - ``other_backups``: the number of backups that were seen but not chosen for ``snapshots``.
    - ``assumed_restores``: the most plausible first.
    - ``searched``: the places that were searched for backups without being named.
    - ``ignored_checks``: the start checks that the operator has overridden.
    """

    schema: Literal["requorum/Survey/v1"] = "requorum/Survey/v1"
    cluster: str
    at: str
    verified: bool
    members: tuple[MemberEvidence, ...]
    snapshots: tuple[SnapshotEvidence, ...] = ()
    etcd_version: str = ""
    etcdutl_can_bump: bool = False
    hosts: tuple[HostEvidence, ...] = ()
    notes: tuple[str, ...] = field(default=())
    merged: tuple[MergedWal, ...] = ()
    compared: tuple[Comparison, ...] = ()
    forks: tuple[Fork, ...] = ()
    logs_compared: bool = False
    seen_revision: int = 0
    untied: tuple[Comparison, ...] = ()
    powered_off: tuple[OffHost, ...] = ()
    other_backups: int = 0
    wal_copies: tuple[WalCopy, ...] = ()
    fits: tuple[BaseFit, ...] = ()
    snapshot_timelines: tuple[SnapshotTimeline, ...] = ()
    stores: StoreEvidence = field(default_factory=StoreEvidence)
    salvaged: tuple[SalvagedDb, ...] = ()
    assumed_restores: tuple[AssumedRestore, ...] = ()
    searched: tuple[SearchedPlace, ...] = ()
    ignored_checks: tuple[str, ...] = ()

    def address_of(self, host: str) -> Address:
        """Return how a host was reached. A copy of a data dir is on this machine."""
        return next((it.address for it in self.hosts if it.name == host), HERE)

    @property
    def has_workloads(self) -> bool:
        """Whether any member runs in a StatefulSet or a container of its own."""
        return any(host.address.workload for host in self.hosts)

    def fit_of(self, base: str, follows: str) -> BaseFit | None:
        """Return the comparison of a db with a WAL, or None if the survey did not make it."""
        return next((fit for fit in self.fits if (fit.base, fit.follows) == (base, follows)), None)
