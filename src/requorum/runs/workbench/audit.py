"""Check that the snapshot built for a recovery has every record of every trusted db, up to the snapshot's revision.

The audit reads the disks directly and compares digests made with a one-time key. It shares no code with the ranking of
recovery sources or the loss prediction, so it can catch their mistakes. If a db was compacted, the keys that were live
at the compaction and all later writes must match.
"""

import itertools
import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from requorum.base.errors import RequorumError
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.mvcc.digests import Digests, choose_checkpoints
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import in_background, parallel_map
from requorum.hosts.system import commands
from requorum.runs.workbench import build

BLOCKS = 128
"""The number of revision ranges that are compared separately, to locate a difference."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Revisions:
    """A db's compact revision, the revision of its last record, and its current revision."""

    compacted: int
    last_record: int
    current: int

    @classmethod
    def of(cls, facts: dbfile.DbFacts) -> "Revisions":
        """Return the revisions in a db's metadata."""
        return cls(compacted=max(facts.compact_revision, 0), last_record=facts.last_revision, current=facts.revision)


@dataclass(frozen=True, slots=True, kw_only=True)
class Db:
    """The name and location of a db to audit.

    A bump marks a restored db as compacted, but removes no record until etcd starts. Such a db is compared at the
    revisions that it had ``before_restore``.
    """

    name: str
    host: Connection
    path: str
    before_restore: Revisions | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Audit:
    """The result of comparing the built snapshot with the members' dbs.

    - ``agree``: the members whose records are all in the snapshot, up to the lower of the two revisions.
    - ``differ``: a description of the difference for each db that does not match.
    - ``untold``: the name of each member that could not be compared, with the reason.
    """

    agree: tuple[str, ...]
    differ: tuple[str, ...]
    untold: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PrecomputedDigests:
    """Digests of the members' dbs, computed while the snapshot is still being built.

    - ``key``: the hash key.
    - ``marks``: the revisions at which the digests were taken.
    - ``digests``: the digests, by member name and file metadata. Including the metadata ensures that a db is read again
      if it changes.
    """

    key: str
    marks: tuple[int, ...]
    digests: Mapping[tuple[str, object], Digests]


def read_ahead(members: Sequence[Db], revision: int) -> PrecomputedDigests | None:
    """Precompute the digests of the fenced members' dbs, for use in the snapshot audit.

    ``revision`` is the snapshot's expected revision. Unreadable dbs are skipped. The audit retries them and reports the
    error.
    """
    key = secrets.token_hex(32)
    try:
        readable = [db for db in members if db.host.has_python]
        with in_background(lambda: parallel_map(_cache_key, readable)) as stamps:
            marks = _marks(readable, revision)
        stamped = stamps.result()
        results = zip(stamped, parallel_map(_reader(key, marks), readable), strict=True)
    except (RequorumError, OSError):
        return None
    return PrecomputedDigests(
        key=key, marks=marks, digests={db: digests for db, digests in results if isinstance(digests, Digests)}
    )


def _cache_key(db: Db) -> tuple[str, object]:
    return db.name, db.host.call(commands.read_file_stamp, db.path)


def audit(
    built: Db, members: Sequence[Db], contained: Sequence[Db] = (), precomputed: PrecomputedDigests | None = None
) -> Audit:
    """Compare the built snapshot with the members' dbs. Raises RequorumError if the snapshot cannot be read.

    The dbs in ``contained`` are already known to be in the snapshot and are not read. The ``precomputed`` digests are
    reused, unless the db has changed since or the snapshot has an unexpected revision or compact revision.
    """
    others = [db for db in members if db not in contained]
    not_compared = [f"{db.name}: the host has no Python" for db in others if not db.host.has_python]
    readable = [db for db in others if db.host.has_python]
    if not readable:
        return Audit(agree=tuple(db.name for db in contained), differ=(), untold=tuple(not_compared))
    marks = _marks([built, *readable])
    if precomputed is None or precomputed.marks != marks:
        precomputed = PrecomputedDigests(key=secrets.token_hex(32), marks=marks, digests={})
    cached, read = precomputed.digests, _reader(precomputed.key, marks)
    built_digests, *member_digests = parallel_map(
        lambda db: read(db) if db is built else cached.get(_cache_key(db)) or read(db), [built, *readable]
    )
    if isinstance(built_digests, str):
        raise RequorumError(f"the built snapshot cannot be read: {built_digests}")
    agree, differ = [db.name for db in contained], []
    for db, digests in zip(readable, member_digests, strict=True):
        if isinstance(digests, str):
            not_compared.append(f"{db.name}: {digests}")
        elif max(built_digests.compacted, digests.compacted) > min(built_digests.revision, digests.revision):
            not_compared.append(
                f"{db.name}: compaction left no revision at which the db can be compared with the built snapshot"
            )
        elif mismatch := difference(built_digests, digests):
            differ.append(f"{db.name}'s db: {mismatch}")
        else:
            agree.append(db.name)
    return Audit(agree=tuple(agree), differ=tuple(differ), untold=tuple(not_compared))


def _marks(dbs: Sequence[Db], *revisions: int) -> tuple[int, ...]:
    """Choose the revisions at which to compute digests. They include ``revisions`` and each db's last revision."""
    try:
        spans = parallel_map(
            lambda db: db.before_restore or Revisions.of(db.host.call(dbfile.read_facts, db.path)), dbs
        )
    except EtcdFileError as err:
        raise RequorumError(f"one of the dbs being compared can no longer be read: {err}") from err
    compacted = [span.compacted for span in spans]
    return choose_checkpoints([*revisions, *(span.current for span in spans)], [0, *compacted], BLOCKS)


def _reader(key: str, marks: tuple[int, ...]) -> Callable[[Db], Digests | str]:
    def read(db: Db) -> Digests | str:
        try:
            digests = db.host.call(build.digests, db.path, key, marks)
        except RequorumError as err:
            return err.message
        if db.before_restore:
            return replace(digests, revision=db.before_restore.current, compacted=db.before_restore.compacted)
        return digests

    return read


def difference(built: Digests, other: Digests) -> str:
    """Describe the first difference between two dbs, or return an empty string if none is found.

    The comparison stops at the lower of the two dbs' revisions. Both sets of digests must have been taken at the same
    revisions and with the same hash key.
    """
    low, high = max(built.compacted, other.compacted), min(built.revision, other.revision)
    positions = {mark: position for position, mark in enumerate(built.checkpoints)}
    assert built.checkpoints == other.checkpoints
    assert low in positions
    assert high in positions
    if built.live[positions[low]] != other.live[positions[low]]:
        return f"the keys or values at revision {low} differ from those in the snapshot that requorum built"
    marks = [mark for mark in built.checkpoints if low <= mark <= high]
    for before, after in itertools.pairwise(marks):
        in_built, in_other = (
            _written_between(digests, positions[before], positions[after]) for digests in (built, other)
        )
        if in_built != in_other:
            return (
                (
                    f"for revisions {before + 1} to {after}, the db has {in_other[1]} records, but the built "
                    f"snapshot has {in_built[1]}"
                )
                if in_built[1] != in_other[1]
                else f"the records of revisions {before + 1} to {after} differ from those in the built snapshot"
            )
    return ""


def _written_between(digests: Digests, before: int, after: int) -> tuple[int, int]:
    """Return the digest and count of the records written between two positions in ``digests.checkpoints``."""
    total = (int(digests.written[after], 16) - int(digests.written[before], 16)) % (1 << 128)
    return total, digests.count[after] - digests.count[before]
