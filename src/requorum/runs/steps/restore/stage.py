"""Stage the restored data next to each member's old data.

The snapshot is restored only once, and in place, on the host that built it. The restored db is then read in full, and
compared with the snapshot and with the members' dbs.

A new WAL and ``.snap`` file depend only on the membership. The other members therefore create only these, and receive
the restored db meanwhile. All members get an identical db, with half the disk writes and space that copying and
restoring the snapshot on each host would take.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import Line, comment, quote
from requorum.etcd import new_cluster
from requorum.etcd.faults import EtcdFileError
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import in_background, parallel_map
from requorum.hosts.system import files, mounts
from requorum.plans.model import Plan, PlanMember, dir_pairs, snap_work_dir_of, stages_early, stored_trees, work_dir_of
from requorum.runs.state import lock
from requorum.runs.state.journal import Journal
from requorum.runs.steps.restore import build_snapshot
from requorum.runs.support import manual_restore, mirrors, sending
from requorum.runs.support.context import Context
from requorum.runs.support.disk_probe import START_BYTES, WAL_FILE_BYTES
from requorum.runs.support.step_type import StepType
from requorum.runs.workbench import audit, build, restore
from requorum.runs.workbench.audit import Audit, Revisions
from requorum.survey.readers import data_dir
from requorum.verdict.explain.text import describe_source

META_PAGES = "source.meta"
"""The file in the build host's work directory that keeps the only pages of the snapshot that its restore overwrites."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Restored:
    """The result of staging one member's data.

    - ``sha256``: the checksum of the restored db, or empty if the member has yet to receive it.
    - ``snap``: the name of the ``.snap`` file, or empty if the etcd version has none.
    - ``audit``: on the build host, the result of comparing the snapshot with the members' dbs.
    - ``snapshot``: on the build host, the snapshot's revisions before any bump. Older releases did not record them.
    """

    sha256: str = ""
    snap: str = ""
    audit: Audit = field(default_factory=lambda: Audit(agree=(), differ=(), untold=()))
    snapshot: Revisions | None = None


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    is_builder = member.name == plan.source_on
    (staged_dir, _), *wal_trees = stored_trees(member, plan.run, "new")
    args = [f"{work_dir_of(member, plan.run)}/{'source' if is_builder else 'empty'}.db", "--data-dir", staged_dir]
    args += ["--name", member.config.name, "--initial-cluster", plan.initial_cluster]
    args += ["--initial-cluster-token", plan.token, "--initial-advertise-peer-urls", ",".join(member.config.peer_urls)]
    args += [word for new_wal, _ in wal_trees for word in ("--wal-dir", new_wal)]
    lines = manual_restore.lines(member.tools, [*args, "--skip-hash-check=true"], plan.bump if is_builder else 0)
    if is_builder:
        used_up = comment("if an interrupted run has used up source.db, build it again, and delete the staged data dir")
        return (used_up, *lines, comment("compare the restored db with source.db, page by page"))
    source = plan.member(plan.source_on)
    snapshot = f"{source.host}:{work_dir_of(source, plan.run)}/source.db"
    return (
        comment(
            f"any etcd db can serve as empty.db, for example {quote(snapshot)}; the next step replaces this "
            "placeholder with the restored db"
        ),
        *lines,
    )


def do(context: Context, member: PlanMember) -> Restored:
    """Write a member's new data next to its old data, replacing any incomplete earlier attempt."""
    host, is_builder = context.host(member), member.name == context.plan.source_on
    if is_builder:
        meta_pages = _take_snapshot(context, member)
    else:
        _clear(context, member)
        require_space(context, member, build_snapshot.built_snapshot(context).size)
    _write_files(context, member, meta_pages if is_builder else None)
    chown_and_sync(context, member)
    names = batching.later(host, files.list_dir, restored_db(context, member).parent)
    result = _test(context, member, meta_pages) if is_builder else Restored()
    return replace(result, snap=next((name for name in names() if name.endswith(".snap")), ""))


def _clear(context: Context, member: PlanMember) -> None:
    host = context.host(member)
    # The meta pages go first, so that they can never be written into another db.
    host.call(files.remove_created, context.work_dir(member) / META_PAGES)
    for tree, _ in stored_trees(member, context.plan.run, "new"):
        host.call(files.make_dir, Path(tree).parent)
        host.call(files.remove_created, Path(tree))


def _in_place(context: Context, member: PlanMember) -> bool:
    """Return whether the snapshot was built on the file system of the member's db, so that it need not be copied."""
    return snap_work_dir_of(member, context.plan.run) == work_dir_of(member, context.plan.run)


def _take_snapshot(context: Context, member: PlanMember) -> bytes:
    """Put the built snapshot in the place of the staged db, and return its meta pages."""
    host, work, db = context.host(member), context.work_dir(member), restored_db(context, member)
    snapshot, size = work / "source.db", build_snapshot.built_snapshot(context).size
    if not batching.expect(
        True, host, files.check_exists, snapshot
    ):  # an earlier attempt moved it, and may have edited it
        if host.call(files.check_exists, db) and host.call(files.check_exists, work / META_PAGES):
            return host.call(files.read_file, work / META_PAGES)
        build_snapshot.do(context, member)  # someone has deleted the only copy
    _clear(context, member)
    for path in (incoming := incoming_db(context, member), files.partial_path(incoming)):  # from a lost build host
        host.call(files.remove_created, path)
    with _restoring(member):
        read_meta_pages = batching.later(host, restore.read_meta_pages, snapshot)
    require_space(context, member, 0 if _in_place(context, member) else size)
    with _restoring(member):
        meta_pages = read_meta_pages()
        host.call(files.make_dir, db.parent)
        if _in_place(context, member):
            host.call(files.write_durably, work / META_PAGES, meta_pages)
            host.call(files.rename_durably, snapshot, db)
        else:
            host.call(files.copy_head, snapshot, db, host.call(files.read_size, str(snapshot)))
    return meta_pages


def cluster_of(plan: Plan) -> new_cluster.NewCluster:
    """Return the cluster that a rebuild creates. Raises RequorumError if etcd would reject its members."""
    configs = [peer.config for peer in plan.members if peer.role != "leave fenced"]  # as in plan.initial_cluster
    try:
        return new_cluster.define([(config.name, config.peer_urls) for config in configs], plan.token)
    except ValueError as err:
        raise RequorumError(
            f"the members cannot form a cluster: {err}",
            hint=Hint("run ", suggest("rollback", plan.run), ", correct etcd's settings, and start the recovery again"),
        ) from err


def _write_files(context: Context, member: PlanMember, meta_pages: bytes | None) -> None:
    """Create a member's WAL and ``.snap`` file. With the snapshot's ``meta_pages``, also restore the staged db."""
    host, plan = context.host(member), context.plan
    cluster = cluster_of(plan)
    wal_dir, snap_dir = (Path(pair.kept) for pair in dir_pairs(member, plan.run, "new"))
    with _restoring(member):
        if meta_pages is not None:
            host.call(restore.edit_db, snap_dir / "db", meta_pages, cluster, bump=plan.bump)
            host.call(files.remove_created, wal_dir)
        host.call(restore.write_snap, snap_dir, cluster, member.tools.version)
        host.call(restore.write_wal, wal_dir, cluster, member.config.name)


@contextlib.contextmanager
def _restoring(member: PlanMember) -> Iterator[None]:
    try:
        yield
    except (EtcdFileError, OSError) as err:
        raise RequorumError(
            f"{member.name}: the snapshot could not be restored: {err}",
            hint="check the host's disk and its free space, then resume the run",
        ) from err


def audit_of(journal: Journal) -> Audit:
    """Return the result of comparing the built snapshot with the members' dbs. It is empty until that is done."""
    if compared := journal.result("compare dbs", "", Audit):
        return compared
    restored = STEP.result_in(journal, journal.plan.source_on)
    return (restored or Restored()).audit


def _test(context: Context, member: PlanMember, meta_pages: bytes) -> Restored:
    """Check the restored db, which no longer changes, and send it to the other members meanwhile."""
    revisions = _compare_with_snapshot(context, member, meta_pages)
    with in_background(lambda: _send_ahead(context, member)) as digest:
        audited = _audit(context, member, meta_pages, revisions)
    return Restored(sha256=digest.result(), audit=audited, snapshot=revisions)


def _send_ahead(context: Context, builder: PlanMember) -> str:
    """Try to copy the restored db to the other members' work directories, and return its SHA-256."""
    db = restored_db(context, builder)
    others = [member for member in context.plan.started if member.name != builder.name]
    context.sent_ahead.clear()

    def prepare(member: PlanMember) -> None:
        host, incoming = context.host(member), incoming_db(context, member)
        lock.check(host, member, context.plan.run)
        host.call(files.make_dir, incoming.parent)
        host.call(files.remove_created, incoming)
        require_space(context, member, build_snapshot.built_snapshot(context).size)

    def prepare_in_one_request(member: PlanMember) -> None:
        batching.pipelined(context.host(member), partial(prepare, member))

    with in_background(lambda: parallel_map(prepare_in_one_request, others)) as prepared:
        sha256 = context.host(builder).call(files.compute_sha256, db)
    # Another host's failure must not be blamed on this one. The next step continues the transfer, and reports it.
    with contextlib.suppress(RequorumError, OSError):
        prepared.result()
        context.check_interrupt()
        targets = [(member, str(incoming_db(context, member))) for member in others]
        context.sent_ahead[sha256] = sending.send(context, builder, str(db), targets, sha256)
    return sha256


def _audit(context: Context, member: PlanMember, meta_pages: bytes, revisions: Revisions) -> Audit:
    """Check the integrity of the restored db, and compare it with the members' dbs.

    The snapshot may have been built from a db on the same host that has already been verified. In that case, its pages
    are compared with the pages of that db rather than checked from scratch.

    Raises Refused if a db has key-value records that the snapshot lacks, unless the operator chose the recovery source
    explicitly. Before the fence, there is no db to compare with yet.
    """
    plan, member_dbs = context.plan, build_snapshot.reference_dbs(context)
    built = restored_db(context, member)
    host = _reader(context, member, built)
    restored = audit.Db(name="source", host=host, path=str(built), before_restore=revisions)
    base_dbs = [
        db for db in member_dbs if db.host is host and host.call(data_dir.grown_from, str(built), db.path, meta_pages)
    ]
    with in_background(
        lambda: None if base_dbs else host.call(build.verify_snapshot, built, revisions.compacted)
    ) as reading:
        prefetched = next(iter(context.read_ahead), None)  # a resumed run has none
        audited = audit.audit(restored, member_dbs, base_dbs, prefetched)
        reading.result()
    if audited.differ and not plan.named:
        raise Refused(
            f"the snapshot built from {describe_source(context.source)} lacks data that is on other disks: "
            f"{'; '.join(audited.differ)}",
            code="source-differs",
            changed=f"etcd is fenced on {', '.join(member.name for member in plan.members)}; no member's data was changed",
            hint=Hint(
                "do not wipe any disk; run ",
                suggest("rollback", plan.run),
                " to lift the fences. To use a recovery source despite the differences, choose it explicitly with ",
                suggest("plan", "--source", "ID").with_blank("ID"),
            ),
        )
    return audited


def _reader(context: Context, member: PlanMember, *paths: Path) -> Connection:
    """Return a connection that can read ``paths``, copying them locally if the host has no Python.

    Errors that occur while copying are raised to the caller.
    """
    mirror = mirrors.mirror_of(context, member.host)
    if mirror is None:
        return context.host(member)
    for path in paths:
        mirror.copy_file(path)
    return mirror


def require_space(context: Context, member: PlanMember, db_bytes: int) -> None:
    """Raise RequorumError if a member's disk has no room for a db of ``db_bytes`` and a WAL."""
    needed, directory = db_bytes + WAL_FILE_BYTES, Path(snap_work_dir_of(member, context.plan.run))
    if stages_early(context.plan):  # etcd is still writing to this disk
        needed += START_BYTES
    host, incoming = context.host(member), incoming_db(context, member)
    # The db may be arriving already, and must not be counted twice.
    free, received = host.call(files.measure_room, directory, [files.partial_path(incoming), incoming])
    needed -= min(received, db_bytes)
    if free < needed:
        raise RequorumError(
            f"{member.name}: not enough disk space for the restored data: {needed} bytes needed, {free} free in "
            f"{directory}",
            hint="free up space on that disk, then resume the run",
        )


def restored_db(context: Context, member: PlanMember) -> Path:
    """Return the path where the restored db is staged until it is installed."""
    return Path(dir_pairs(member, context.plan.run, "new")[1].kept) / "db"


def incoming_db(context: Context, member: PlanMember) -> Path:
    """Return the path at which a member receives the restored db, which may not have passed its tests yet."""
    return Path(snap_work_dir_of(member, context.plan.run)) / "db.incoming"


def _compare_with_snapshot(context: Context, member: PlanMember, meta_pages: bytes) -> Revisions:
    """Return the snapshot's revisions. Raises RequorumError if the restored db has other contents than the snapshot."""
    db, bump = restored_db(context, member), context.plan.bump
    snapshot = db if _in_place(context, member) else context.work_dir(member) / "source.db"
    reader = _reader(context, member, db, snapshot)
    try:
        read_facts = batching.later(reader, data_dir.facts_before_restore, str(db), meta_pages)
        fault = reader.call(data_dir.fault_of_restored, str(db), str(snapshot), bump=bump, meta_pages=meta_pages)
    except EtcdFileError as err:
        raise RequorumError(f"{member.name}: the restored db cannot be read: {err}") from err
    facts = read_facts()
    if facts.damage:  # such as a bad meta page, which the restore has replaced
        raise RequorumError(f"{member.name}: the newly built snapshot is damaged: {facts.damage[0].detail}")
    if fault:
        raise RequorumError(
            f"{member.name}: the restored db does not match the snapshot: {fault}",
            hint="the host's disk or memory may be failing; resume the run to retry the restore",
        )
    return Revisions.of(facts)


def chown_and_sync(context: Context, member: PlanMember) -> None:
    """Give the restored files the same owner as the old ones, and sync them to disk."""
    host = context.host(member)
    for tree, directory in stored_trees(member, context.plan.run, "new"):
        host.call(mounts.own_like_first, Path(tree), [Path(directory), Path(member.place.data_dir)])
        host.call(mounts.sync_tree, Path(tree))


STEP = StepType(
    kind="restore beside",
    description="restores the snapshot next to the old data on the host that built the snapshot, and creates a "
    "new WAL for every other member",
    runbook_lines=runbook_lines,
    do=do,
    result=Restored,
    pipelined=True,
)
