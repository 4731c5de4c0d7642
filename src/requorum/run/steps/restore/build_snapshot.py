"""Build the snapshot that every member is restored from, on the workbench, where the best source lies."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.errors import RequorumError
from requorum.etcdfiles import datadir
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.wal import waldir
from requorum.evidence.model import WalSlice
from requorum.hosts import transfer
from requorum.hosts.connection import LocalConnection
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
"""Where other members' entries lie on the workbench's host, until the source is built."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BuiltSource:
    """The db that came out (:class:`requorum.workbench.build.Built`)."""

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
        f"entries {piece.first} to {piece.last} of {piece.member}'s log are appended to the bench's log"
        for piece in source.pieces
    ]
    if source.to_index > source.from_index and not source.pieces:
        notes.append(
            f"entries {source.from_index + 1} to {source.to_index} of {source.wal_dir} are appended to the bench's log "
            "(requorum rebuild DIR -o FILE does the same by hand)"
        )
    return (
        *([comment(mirrors.built_by(plan))] if mirrors.builds_here(plan) else []),
        line(*restore),
        *map(comment, notes),
        line("etcd", "--data-dir", f"{work}/bench/data", "...", note=f"revision must be {source.revision}"),
        line("etcdctl", "snapshot", "save", f"{work}/source.db"),
    )


def do(context: Context, member: PlanMember) -> BuiltSource:
    """Replay, open, save, compare with the prediction. It is read in full, and held against every db that counts, while it is
    restored; the other hosts, which have nothing to do until then, read their dbs for that meanwhile."""
    source, host = context.source, context.host(member)
    work = context.work(member)
    if source.member:
        still_fenced(context, context.plan.member(source.member))
    connection = context.connections[source.host] if source.host else LocalConnection()
    elsewhere = connection.name != host.name and not (connection.local and host.local)
    size = connection.call(files.size_of, source.db) if source.db else 0
    need = least_room(size, builds=True) + elsewhere * size
    free = host.call(files.free_bytes, work)
    if free < need:
        raise RequorumError(
            f"{member.name}: no room for the workbench: {need} bytes needed, {free} free in {work}",
            hint="make room there, then resume",
        )
    recipe, brought = recipe_of(source), work / "brought.db"
    if elsewhere and source.db:
        digest = connection.call(files.sha256_of, Path(source.db))
        transfer.copy(connection, source.db, [(host, str(brought))], digest, context.moved)
        recipe = replace(recipe, db=str(brought))
    with ThreadPoolExecutor(max_workers=1) as pool:
        reading = pool.submit(
            audit.read_ahead, [db for db in witnesses(context) if db.host is not host], source.revision
        )
        try:
            made = _build(context, member, recipe)
        finally:
            host.call(files.remove_made, brought)
            host.call(files.remove_made, work / PIECES)
    context.read_ahead[:] = filter(None, [reading.result()])
    return BuiltSource(path=made.path, revision=made.revision, size=made.size)


def _build(context: Context, member: PlanMember, recipe: Recipe) -> Built:
    """Let the host build the source, or drive its etcd from this machine if it has no Python."""
    work, binaries = context.work(member), context.tools(member)
    if mirror := mirrors.of(context, member.host):
        return remote.build(mirror, recipe, _entries(context), work / "source.db", work / "bench", binaries)
    if context.source.pieces or context.source.member != member.name:
        recipe = replace(recipe, parts=_parts(context, member))
    return context.host(member).call(build.build, recipe, work / "source.db", work / "bench", binaries, in_full=False)


def witnesses(context: Context) -> list[audit.Db]:
    """The dbs that count: what is built must hold what they hold."""
    decided, plan = context.journal.decision, context.plan
    names = decided.witnesses if decided is not None else ()

    def db_of(member: PlanMember) -> audit.Db:
        path = datadir.layout_of(member.place.data_dir, member.place.wal_dir).db
        return audit.Db(name=member.name, host=mirrors.reader(context, member.host, files=[path]), path=path)

    return [db_of(member) for member in (*plan.members, *plan.only_read) if member.name in names]


def built(context: Context) -> BuiltSource:
    """What the workbench built in this run; raises RequorumError where the journal does not say."""
    source = STEP.of(context.journal, context.plan.source_on)
    if source is None:
        raise RequorumError("the journal does not say what the workbench built")
    return source


def _parts(context: Context, member: PlanMember) -> tuple[Part, ...]:
    """A merged log's pieces: those that lie on the workbench's host where they are, the others brought from theirs."""
    parts: list[Part] = []
    folder, host = context.work(member) / PIECES, context.host(member)
    host.call(files.remove_made, folder)
    for piece in _pieces(context):
        owner = context.plan.member(piece.member)
        still_fenced(context, owner)
        connection = context.host(owner)
        if connection.name == host.name or (connection.local and host.local):
            parts.append(Part(wal_dir=piece.wal_dir or owner.place.wal_dir, first=piece.first, last=piece.last))
            continue
        host.call(files.make_dir, folder)
        for some in _fetch(context, piece):
            parts.append(host.call(build.bring, folder / str(len(parts)), some))
    return tuple(parts)


def _entries(context: Context) -> Iterator[Entry]:
    """Yield every entry to replay, in order."""
    for piece in _pieces(context):
        still_fenced(context, context.plan.member(piece.member))
        for some in _fetch(context, piece):
            yield from build.decode(some)


def _pieces(context: Context) -> tuple[WalSlice, ...]:
    """What is replayed of which member's log."""
    source = context.source
    if source.pieces or source.to_index <= source.from_index or not source.member:
        return source.pieces
    first, last = source.from_index + 1, source.to_index
    return (WalSlice(member=source.member, wal_dir=source.wal_dir, first=first, last=last, why="it is its own"),)


def _fetch(context: Context, piece: WalSlice) -> Iterator[tuple[bytes, ...]]:
    """Yield a piece's entries, encoded, a few megabytes at a time."""
    owner = context.plan.member(piece.member)
    log = piece.wal_dir or owner.place.wal_dir
    host = mirrors.reader(context, owner.host, dirs=[os.path.dirname(log) if waldir.is_broken_copy(log) else log])
    return merge.fetch([piece], lambda _: (host, log))


STEP = StepType(
    kind="build source",
    does="builds the snapshot that every member is restored from, in a throwaway etcd, where the best source lies",
    by_hand=by_hand,
    do=do,
    result=BuiltSource,
)
