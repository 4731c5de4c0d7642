"""The second opinion on what was built: every record of every db that counts, up to the built revision, must be in it.

That is asked of the disks themselves, by digests under a key drawn for this one time: it shares no code with what ranked the
sources and predicted the loss, so that it can contradict them. What a db lacks because it was compacted is explained: then
what lives at that compaction must be the same, and all that was written since.
"""

import itertools
import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from requorum.errors import RequorumError
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.mvcc.digests import Digests, marks_for
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands
from requorum.workbench import build

BLOCKS = 128
"""A difference is told to lie in one of so many ranges of revisions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Db:
    """A db, on its host."""

    name: str
    host: Connection
    path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Audit:
    """``agree`` are the members whose records are all in what was built, up to the lower revision of the two, ``differ``
    says of others what is not, ``untold`` of which it could not be told, and why."""

    agree: tuple[str, ...]
    differ: tuple[str, ...]
    untold: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Ahead:
    """Members' dbs that were read before there was a built one: under which ``key``, at which ``marks``, and what came of each,
    by its name and the stamp that its file had before."""

    key: str
    marks: tuple[int, ...]
    read: Mapping[tuple[str, object], Digests]


def read_ahead(members: Sequence[Db], revision: int) -> Ahead | None:
    """Read the dbs of fenced members for the :func:`audit` of one that is being built, and is to come to a revision. What
    cannot be read is passed over: the audit tries again, and says why."""
    key = secrets.token_hex(32)
    try:
        able = [db for db in members if db.host.has_python]
        marks, stamped = _marks(able, revision), parallel_map(_stamped, able)
        read = zip(stamped, parallel_map(_reader(key, marks), able), strict=True)
    except (RequorumError, OSError):
        return None
    return Ahead(key=key, marks=marks, read={db: digests for db, digests in read if isinstance(digests, Digests)})


def _stamped(db: Db) -> tuple[str, object]:
    return db.name, db.host.call(commands.stamp_of, db.path)


def audit(built: Db, members: Sequence[Db], inside: Sequence[Db] = (), ahead: Ahead | None = None) -> Audit:
    """Compare a built db with those of the members; raises RequorumError only when what was built cannot be read.

    Of those ``inside`` all is known to be in it. What was read ``ahead`` is not read again, unless it was written to since, or
    the built db ends or is compacted at a revision that nobody foresaw.
    """
    others = [db for db in members if db not in inside]
    untold = [f"{db.name}: there is no Python on its host" for db in others if not db.host.has_python]
    able = [db for db in others if db.host.has_python]
    if not able:
        return Audit(agree=tuple(db.name for db in inside), differ=(), untold=tuple(untold))
    marks = _marks([built, *able])
    if ahead is None or ahead.marks != marks:
        ahead = Ahead(key=secrets.token_hex(32), marks=marks, read={})
    known, read = ahead.read, _reader(ahead.key, marks)
    whole, *theirs = parallel_map(
        lambda db: read(db) if db is built else known.get(_stamped(db)) or read(db), [built, *able]
    )
    if isinstance(whole, str):
        raise RequorumError(f"what was built cannot be read: {whole}")
    agree, differ = [db.name for db in inside], []
    for db, digests in zip(able, theirs, strict=True):
        if isinstance(digests, str):
            untold.append(f"{db.name}: {digests}")
        elif max(whole.compacted, digests.compacted) > min(whole.revision, digests.revision):
            untold.append(f"{db.name}: it, or what was built, is compacted beyond the other's last revision")
        elif why := difference(whole, digests):
            differ.append(f"{db.name}'s db: {why}")
        else:
            agree.append(db.name)
    return Audit(agree=tuple(agree), differ=tuple(differ), untold=tuple(untold))


def _marks(dbs: Sequence[Db], *revisions: int) -> tuple[int, ...]:
    """At which revisions some dbs are compared, with each other and with those that end at ``revisions``."""
    try:
        facts = parallel_map(lambda db: db.host.call(dbfile.read_facts, db.path), dbs)
    except EtcdFileError as err:
        raise RequorumError(f"a db cannot be read any more: {err}") from err
    compacted = [max(fact.compact_revision, 0) for fact in facts]
    return marks_for([*revisions, *(fact.revision for fact in facts)], [0, *compacted], BLOCKS)


def _reader(key: str, marks: tuple[int, ...]) -> Callable[[Db], Digests | str]:
    def read(db: Db) -> Digests | str:
        try:
            return db.host.call(build.digests, db.path, key, marks)
        except RequorumError as err:
            return err.message

    return read


def difference(built: Digests, other: Digests) -> str:
    """What another db holds up to the lower revision of the two that the built one does not hold the same; empty where
    nothing. Both must have been read at the same marks, with one key."""
    low, top = max(built.compacted, other.compacted), min(built.revision, other.revision)
    numbers = {mark: number for number, mark in enumerate(built.marks)}
    assert built.marks == other.marks
    assert low in numbers
    assert top in numbers
    if built.live[numbers[low]] != other.live[numbers[low]]:
        return f"the keys that live at revision {low} are others, or have other values"
    marks = [mark for mark in built.marks if low <= mark <= top]
    for before, after in itertools.pairwise(marks):
        ours, theirs = (_written(digests, numbers[before], numbers[after]) for digests in (built, other))
        if ours != theirs:
            return (
                f"of revisions {before + 1} to {after} it holds {theirs[1]} records, and what was built {ours[1]}"
                if ours[1] != theirs[1]
                else f"the records of revisions {before + 1} to {after} are others"
            )
    return ""


def _written(digests: Digests, before: int, after: int) -> tuple[int, int]:
    """The sum of what was written between two marks, and how many records that were."""
    total = (int(digests.written[after], 16) - int(digests.written[before], 16)) % (1 << 128)
    return total, digests.count[after] - digests.count[before]
