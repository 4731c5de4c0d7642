"""Build the snapshot that every member is restored from, using a temporary etcd on the host with the best source."""

import os
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.errors import RequorumError
from requorum.etcdfiles import datadir
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.wal import waldir
from requorum.evidence.model import WalSlice
from requorum.hosts import transfer
from requorum.hosts.connection import LocalConnection
from requorum.hosts.parallel import in_background
from requorum.hosts.system import files
from requorum.procedures.model import Plan, PlanMember, work_of
from requorum.run.support import mirrors
from requorum.run.support.context import Context, still_fenced
from requorum.run.support.disk_probe import least_room
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, comment, line
from requorum.survey.compare import merge
from requorum.verdict.recovery.snapshots import WORKBENCH
from requorum.workbench import audit, build, remote
from requorum.workbench.build import Built, Part, Recipe
from requorum.workbench.recipes import recipe_of

PIECES = "pieces"
"""The subdirectory of the build host's work directory that temporarily holds other members' WAL entries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BuiltSource:
    """The path, revision and size in bytes of the built snapshot."""

    path: str = ""
    revision: int = 0
    size: int = 0


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    source = plan.source
    assert source is not None
    work, peer = work_of(member, plan.run), "http://127.0.0.1:PORT"
    restore = ["etcdutl", "snapshot", "restore", source.db or "empty.db", "--data-dir", f"{work}/bench/data"]
    restore += ["--name", WORKBENCH, "--initial-cluster", f"{WORKBENCH}={peer}", "--initial-advertise-peer-urls", peer]
    if not source.saved_snapshot:
        restore.append("--skip-hash-check")
    notes = [
        (
            f"append entries {wal_slice.first} to {wal_slice.last} from the WAL of {wal_slice.member} to the WAL of the "
            "temporary etcd"
        )
        for wal_slice in source.pieces
    ]
    if source.to_index > source.from_index and not source.pieces:
        notes.append(
            f"append entries {source.from_index + 1} to {source.to_index} from {source.wal_dir} to the WAL of "
            "the temporary etcd (to do this manually, use: requorum rebuild DIR -o FILE)"
        )
    return (
        *([comment(mirrors.built_by(plan))] if mirrors.builds_here(plan) else []),
        line(*restore),
        *map(comment, notes),
        line("etcd", "--data-dir", f"{work}/bench/data", "...", note=f"revision must be {source.revision}"),
        line("etcdctl", "snapshot", "save", f"{work}/source.db"),
    )


def do(context: Context, member: PlanMember) -> BuiltSource:
    """Replay the source in a temporary etcd, save a snapshot, and check it against the predicted result.

    The staging step later reads the snapshot in full and compares it with the members' dbs. The other hosts are idle
    during the build, so they read their dbs for that comparison now.
    """
    source, host = context.source, context.host(member)
    work = context.work(member)
    if source.member:
        still_fenced(context, context.plan.member(source.member))
    connection = context.connections[source.host] if source.host else LocalConnection()
    on_other_host = connection.name != host.name and not (connection.local and host.local)
    size = connection.call(files.size_of, source.db) if source.db else 0
    needed = least_room(size, builds=True) + on_other_host * size
    free = host.call(files.free_bytes, work)
    if free < needed:
        raise RequorumError(
            f"{member.name}: not enough disk space for the temporary etcd: {needed} bytes needed, {free} free in "
            f"{work}",
            hint="free up space on that disk, then resume the run",
        )
    recipe, copied_db = recipe_of(source), work / "brought.db"
    if on_other_host and source.db:
        digest = connection.call(files.sha256_of, Path(source.db))
        transfer.copy(connection, source.db, [(host, str(copied_db))], digest, context.moved)
        recipe = replace(recipe, db=str(copied_db))
    other_dbs = [db for db in witnesses(context) if db.host is not host]
    with in_background(lambda: audit.read_ahead(other_dbs, source.revision)) as reading:
        try:
            snapshot = _build(context, member, recipe)
        finally:
            host.call(files.remove_made, copied_db)
            host.call(files.remove_made, work / PIECES)
    context.read_ahead[:] = filter(None, [reading.result()])
    return BuiltSource(path=snapshot.path, revision=snapshot.revision, size=snapshot.size)


def _build(context: Context, member: PlanMember, recipe: Recipe) -> Built:
    """Build the source on the member's host. If the host has no Python, control its temporary etcd from this machine."""
    work, binaries = context.work(member), context.tools(member)
    if mirror := mirrors.of(context, member.host):
        return remote.build(mirror, recipe, _entries(context), work / "source.db", work / "bench", binaries)
    if context.source.pieces or context.source.member != member.name:
        recipe = replace(recipe, parts=_parts(context, member))
    return context.host(member).call(build.build, recipe, work / "source.db", work / "bench", binaries, in_full=False)


def witnesses(context: Context) -> list[audit.Db]:
    """Return the members' dbs whose records the built snapshot must contain."""
    decision, plan = context.journal.decision, context.plan
    names = decision.witnesses if decision is not None else ()

    def db_of(member: PlanMember) -> audit.Db:
        path = datadir.layout_of(member.place.data_dir, member.place.wal_dir).db
        return audit.Db(name=member.name, host=mirrors.reader(context, member.host, files=[path]), path=path)

    return [db_of(member) for member in (*plan.members, *plan.only_read) if member.name in names]


def built(context: Context) -> BuiltSource:
    """Return the snapshot that this run built. Raise RequorumError if the journal has no record of it."""
    source = STEP.of(context.journal, context.plan.source_on)
    if source is None:
        raise RequorumError("the journal has no record of the built snapshot")
    return source


def _parts(context: Context, member: PlanMember) -> tuple[Part, ...]:
    """Return the WAL slices to replay as files on the build host, copying those that are on other hosts."""
    parts: list[Part] = []
    directory, host = context.work(member) / PIECES, context.host(member)
    host.call(files.remove_made, directory)
    for wal_slice in _pieces(context):
        owner = context.plan.member(wal_slice.member)
        still_fenced(context, owner)
        connection = context.host(owner)
        if connection.name == host.name or (connection.local and host.local):
            parts.append(
                Part(wal_dir=wal_slice.wal_dir or owner.place.wal_dir, first=wal_slice.first, last=wal_slice.last)
            )
            continue
        host.call(files.make_dir, directory)
        for batch in _fetch(context, wal_slice):
            parts.append(host.call(build.bring, directory / str(len(parts)), batch))
    return tuple(parts)


def _entries(context: Context) -> Iterator[Entry]:
    """Yield every entry to replay, in order."""
    for wal_slice in _pieces(context):
        still_fenced(context, context.plan.member(wal_slice.member))
        for batch in _fetch(context, wal_slice):
            yield from build.decode(batch)


def _pieces(context: Context) -> tuple[WalSlice, ...]:
    """Return the ranges of entries to replay, each with the member whose WAL supplies it."""
    source = context.source
    if source.pieces or source.to_index <= source.from_index or not source.member:
        return source.pieces
    first, last = source.from_index + 1, source.to_index
    return (
        WalSlice(member=source.member, wal_dir=source.wal_dir, first=first, last=last, why="from the member's own WAL"),
    )


def _fetch(context: Context, wal_slice: WalSlice) -> Iterator[tuple[bytes, ...]]:
    """Yield the encoded entries of a WAL slice, a few megabytes at a time."""
    owner = context.plan.member(wal_slice.member)
    wal_dir = wal_slice.wal_dir or owner.place.wal_dir
    host = mirrors.reader(
        context, owner.host, dirs=[os.path.dirname(wal_dir) if waldir.is_broken_copy(wal_dir) else wal_dir]
    )
    return merge.fetch([wal_slice], lambda _: (host, wal_dir))


STEP = StepType(
    kind="build source",
    does="builds the snapshot that every member is restored from, using a temporary etcd on the host with the "
    "best source",
    by_hand=by_hand,
    do=do,
    result=BuiltSource,
)
