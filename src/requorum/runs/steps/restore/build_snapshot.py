"""Build the snapshot that every member is restored from, by replaying the recovery source in a temporary etcd."""

import os
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import Line, comment, line
from requorum.etcd import datadir
from requorum.etcd.messages import Entry
from requorum.etcd.wal import waldir
from requorum.hosts import batching, transfer
from requorum.hosts.location import Location
from requorum.hosts.parallel import in_background
from requorum.hosts.system import files
from requorum.plans.model import Plan, PlanMember, Restore, stages_early, work_dir_of
from requorum.runs.support import manual_restore, mirrors, rewind, staged_early
from requorum.runs.support.context import Context, require_fenced
from requorum.runs.support.disk_probe import min_free_space
from requorum.runs.support.manual_commands import etcdctl_argv
from requorum.runs.support.step_type import StepType
from requorum.runs.workbench import audit, build, remote, stages
from requorum.runs.workbench.build import BuiltSnapshot, Recipe, WalPart
from requorum.runs.workbench.recipes import recipe_of
from requorum.survey.compare import merge
from requorum.survey.evidence.identity import TEMPORARY_MEMBER_NAME
from requorum.survey.evidence.model import WalSlice
from requorum.survey.snapshots.candidates import BackupReader

SLICES_DIRECTORY = "pieces"
"""The subdirectory of the build host's work directory that temporarily holds other members' WAL entries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BuiltSource:
    """The path, revision and size in bytes of the built snapshot."""

    path: str = ""
    revision: int = 0
    size: int = 0


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    source = plan.source
    assert source is not None
    work, peer = work_dir_of(member, plan.run), "http://127.0.0.1:PORT"
    db = f"{work}/brought.db" if source.data_origin in ("stored-backup", "salvage") else source.db or "empty.db"
    if staged_early.reads_serving_db(plan):
        db = f"{work}/{staged_early.SNAPSHOT}"
    restore = [db, "--data-dir", f"{work}/bench/data"]
    restore += [
        "--name",
        TEMPORARY_MEMBER_NAME,
        "--initial-cluster",
        f"{TEMPORARY_MEMBER_NAME}={peer}",
        "--initial-advertise-peer-urls",
        peer,
    ]
    if not source.saved_snapshot:
        restore.append("--skip-hash-check")
    notes = [
        (
            f"take entries {wal_slice.first} to {wal_slice.last} from {wal_slice.origin}, and append "
            "them to the WAL of the temporary etcd"
        )
        for wal_slice in source.pieces
    ]
    if source.to_index > source.from_index and not source.pieces:
        notes.append(
            f"append entries {source.from_index + 1} to {source.to_index} from {source.wal_dir} to the WAL of "
            "the temporary etcd (in a manual recovery, run `requorum rebuild DIR -o FILE` for this step)"
        )
    if plan.restore and plan.restore.at and plan.restore.at.cuts:
        notes.append(f"remove the records after revision {source.revision} from the db; etcd has no tool for this step")
    preparation = [*_unpacking_lines(plan, source.db, db)] if mirrors.source_is_packed(plan) else []
    if staged_early.reads_serving_db(plan):
        preparation = [line(*etcdctl_argv((member,)), "snapshot", "save", db)]
    if source.salvage:
        text = "in a manual recovery, run `requorum rebuild DIR -o FILE --source ID` on copies instead of this step"
        preparation = [comment(f"{db} is the salvage of {source.db}; {text}")]
    return (
        *([comment(mirrors.builder_note(plan))] if mirrors.builds_locally(plan) else []),
        *preparation,
        *manual_restore.lines(member.tools, restore, source.restore_bump),
        *map(comment, notes),
        line("etcd", "--data-dir", f"{work}/bench/data", "...", note=f"revision must be {source.revision}"),
        line("etcdctl", "snapshot", "save", f"{work}/source.db"),
    )


def _unpacking_lines(plan: Plan, backup: str, target: str) -> Iterator[Line]:
    if not (url := dict(plan.downloads).get(backup)):
        yield comment(f"in a manual recovery, unpack {backup} first")
        return
    decrypt = ", decrypted with `age -d -i KEY`," if url.endswith(".age") else ""
    yield comment(f"in a manual recovery, first copy {url}{decrypt} to {target}.zst on this host")
    yield line("zstd", "-d", "--rm", f"{target}.zst")


def do(context: Context, member: PlanMember) -> BuiltSource:
    """Replay the recovery source in a temporary etcd, save a snapshot, and check that it matches the plan's prediction.

    Meanwhile, the other hosts read their own dbs, which the staging step will compare with the snapshot.
    """
    source, host = context.source, context.host(member)
    work = context.work_dir(member)
    if source.member:
        _require_final(context, context.plan.member(source.member))
    require_same_snapshot(context)
    connection = mirrors.source_reader(context)
    on_other_host = connection.name != host.name and not (connection.local and host.local)
    measure = batching.later(host, files.measure_free_space, work)
    size = connection.call(files.read_size, source.db) if source.db else 0
    needed = min_free_space(size, builds=True) + on_other_host * size
    free = measure()
    if free < needed:
        raise RequorumError(
            f"{member.name}: not enough disk space for the temporary etcd: {needed} bytes needed, {free} free in "
            f"{work}",
            hint="free up space on that disk, then resume the run",
        )
    copied_db = work / "brought.db"
    with staged_early.unchanging_db(context) as base:
        recipe = replace(recipe_of(source), db=base)
        if on_other_host and base:
            digest = connection.call(files.compute_sha256, Path(base))
            transfer.copy(connection, base, [(host, str(copied_db))], digest, context.on_transfer)
            recipe = replace(recipe, db=str(copied_db), disposable=host.has_python)
        other_dbs = [db for db in reference_dbs(context) if db.host is not host]
        with in_background(lambda: audit.read_ahead(other_dbs, source.revision)) as reading:
            try:
                snapshot = _build_to_revision(context, member, recipe)
            finally:
                if on_other_host:
                    host.call(files.remove_created, copied_db)
    require_same_snapshot(context)
    context.read_ahead[:] = filter(None, [reading.result()])
    return BuiltSource(path=snapshot.path, revision=snapshot.revision, size=snapshot.size)


def _require_final(context: Context, member: PlanMember) -> None:
    """Raise RequorumError if what the build reads of a member may still change. Before the fence, it reads the past."""
    if not stages_early(context.plan):
        require_fenced(context, member)


def is_verified_snapshot(context: Context, agreed: Restore) -> bool:
    """Return whether the snapshot of a restore still has the contents that were verified for the plan."""
    source = context.source
    if source.db_origin == "stored-backup":
        mirrors.source_reader(context)  # its error names the missing key or store
    db = BackupReader(files=context.files, in_full=True).read_one(Location(source.host, source.db)).sound_db
    return db is not None and db.known_checked is not None and db.known_checked.hash == agreed.hash


def require_same_snapshot(context: Context) -> None:
    """Raise Refused if a build before the fence has another file than the verified one.

    The re-survey is too late for this: the right file could be back by then, with the wrong data staged.
    """
    plan = context.plan
    if (
        plan.restore
        and plan.restore.snapshot
        and stages_early(plan)
        and not is_verified_snapshot(context, plan.restore)
    ):
        builder = plan.member(plan.source_on)
        if not STEP.result_in(context.journal, builder.name):  # a survey would take it for this cluster's data
            context.host(builder).call(files.remove_created, context.work_dir(builder) / "source.db")
        raise Refused(
            f"{plan.restore.snapshot} is missing or has changed since it was verified",
            code="plan-outdated",
            changed=staged_early.NOTHING_STOPPED,
            hint=Hint(
                "put the snapshot at that path and run ",
                suggest("resume", plan.run).blocked(),
                ", or run ",
                suggest("rollback", plan.run),
                " to release the locks",
            ),
        )


def _build_to_revision(context: Context, member: PlanMember, recipe: Recipe) -> BuiltSnapshot:
    """Build the snapshot. If the source goes past the revision of a restore, remove the later records first."""
    at = context.plan.restore.at if context.plan.restore else None
    if at is None or not at.cuts:
        return _build(context, member, recipe)
    host, work, db = context.host(member), context.work_dir(member), recipe.db
    if context.source.slices:
        db = _build(context, member, replace(recipe, revision=at.reaches, keeps=at.revision)).path
    rewound = work / "rewound.db"
    try:
        rewind.cut(context, member, db, rewound)
        host.call(files.remove_created, work / "source.db")
        recipe = replace(recipe, db=str(rewound), parts=(), saved_snapshot=False, disposable=host.has_python)
        return _build(context, member, recipe, replay=False)
    finally:
        host.call(files.remove_created, rewound)


def _build(context: Context, member: PlanMember, recipe: Recipe, *, replay: bool = True) -> BuiltSnapshot:
    """Build the snapshot on the member's host.

    If that host has no Python, this machine controls the temporary etcd remotely.
    """
    work, binaries = context.work_dir(member), context.binaries_of(member)
    if mirror := mirrors.mirror_of(context, member.host):
        return remote.build(
            mirror, recipe, _entries(context) if replay else (), work / "source.db", work / "bench", binaries
        )
    if replay and merge.has_archived(slices := context.source.slices):
        count, host = slices[-1].last - slices[0].first + 1, context.host(member)
        return stages.build_in_stages(
            host, recipe, _batches(context), count, work / "source.db", binaries, in_full=False
        )
    host, paths = context.host(member), (work / "source.db", work / "bench")
    if not (replay and (context.source.pieces or context.source.member != member.name)):
        return host.call(build.build, recipe, *paths, binaries, in_full=False)
    try:
        recipe = replace(recipe, parts=_collect_slices(context, member))
        return host.call(build.build, recipe, *paths, binaries, in_full=False)
    finally:
        host.call(files.remove_created, work / SLICES_DIRECTORY)


def reference_dbs(context: Context) -> list[audit.Db]:
    """Return the dbs to check the built snapshot against. It must contain their key-value records up to its revision."""
    decision, plan = context.journal.decision, context.plan
    names = decision.witnesses if decision is not None else ()

    def db_of(member: PlanMember) -> audit.Db:
        path = datadir.layout_of(member.place.data_dir, member.place.wal_dir).db
        return audit.Db(name=member.name, host=mirrors.reader(context, member.host, files=[path]), path=path)

    witnesses = [member for member in (*plan.members, *plan.only_read) if member.name in names]
    return [db_of(member) for member in witnesses if member.host not in context.journal.left_out]


def built_snapshot(context: Context) -> BuiltSource:
    """Return the snapshot that this run built. Raises RequorumError if the journal has no record of it."""
    source = STEP.result_in(context.journal, context.plan.source_on)
    if source is None:
        raise RequorumError("the journal has no record of the built snapshot")
    return source


def _collect_slices(context: Context, member: PlanMember) -> tuple[WalPart, ...]:
    """Return the WAL slices to replay as files on the build host, copying those that are on other hosts."""
    parts: list[WalPart] = []
    directory, host = context.work_dir(member) / SLICES_DIRECTORY, context.host(member)
    host.call(files.remove_created, directory)
    for wal_slice in context.source.slices:
        if not wal_slice.from_copy:
            owner = context.plan.member(wal_slice.member)
            _require_final(context, owner)
            connection = context.host(owner)
            if connection.name == host.name or (connection.local and host.local):
                wal_dir = wal_slice.wal_dir or owner.place.wal_dir
                parts.append(WalPart(wal_dir=wal_dir, first=wal_slice.first, last=wal_slice.last))
                continue
        host.call(files.make_dir, directory)
        for batch in _fetch(context, wal_slice):
            parts.append(host.call(build.write_entries, directory / str(len(parts)), batch))
    return tuple(parts)


def _entries(context: Context) -> Iterator[Entry]:
    """Yield every entry to replay, in order."""
    for batch in _batches(context):
        yield from build.decode(batch)


def _batches(context: Context) -> Iterator[tuple[bytes, ...]]:
    for wal_slice in context.source.slices:
        if not wal_slice.from_copy:
            _require_final(context, context.plan.member(wal_slice.member))
        yield from _fetch(context, wal_slice)


def _fetch(context: Context, wal_slice: WalSlice) -> Iterator[tuple[bytes, ...]]:
    """Yield the encoded entries of a WAL slice, a few megabytes at a time."""
    if wal_slice.from_copy:
        name, wal_dir = wal_slice.host, wal_slice.wal_dir
        connection = context.files.host(name)
        reader = context.files.reader(connection, wal_dir)
        if not name or reader is not connection:  # local or packed
            return merge.fetch_batches([wal_slice], lambda _: (reader, wal_dir))
    else:
        owner = context.plan.member(wal_slice.member)
        name, wal_dir = owner.host, wal_slice.wal_dir or owner.place.wal_dir
    host = mirrors.reader(context, name, dirs=[os.path.dirname(wal_dir) if waldir.is_wal_file(wal_dir) else wal_dir])
    return merge.fetch_batches([wal_slice], lambda _: (host, wal_dir))


STEP = StepType(
    kind="build source",
    description="replays the recovery source in a temporary etcd to build the snapshot used to restore every member",
    runbook_lines=runbook_lines,
    do=do,
    result=BuiltSource,
    pipelined=True,
)
