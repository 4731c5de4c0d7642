"""Stage the restored data next to each member's old data.

The snapshot is restored only once, on the host that built it. During the restore, the snapshot is also read in full and
compared with the members' dbs. The restored db is then compared with the snapshot.

A new WAL and ``.snap`` file depend only on the membership. The other members therefore create only these, and receive
the restored db afterward. All members get an identical db, with half the disk writes and space that copying and
restoring the snapshot on each host would take.
"""

from dataclasses import dataclass, field
from pathlib import Path

from requorum.errors import Refused, RequorumError
from requorum.etcdfiles import new_cluster
from requorum.etcdfiles.faults import EtcdFileError
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import in_background
from requorum.hosts.system import files, mounts
from requorum.messages.hint import Hint
from requorum.messages.suggestion import suggest
from requorum.procedures.model import Plan, PlanMember, dir_pairs, snap_work_dir_of, stored_trees, work_dir_of
from requorum.run.state.journal import Journal
from requorum.run.steps.restore import build_snapshot
from requorum.run.support import manual_restore, mirrors
from requorum.run.support.context import Context
from requorum.run.support.disk_probe import WAL_FILE_BYTES
from requorum.run.support.step_type import StepType
from requorum.shell.shellwords import Line, comment, quote
from requorum.survey.readers import data_dir
from requorum.verdict.explain.text import describe_source
from requorum.workbench import audit, build, restore
from requorum.workbench.audit import Audit


@dataclass(frozen=True, slots=True, kw_only=True)
class Restored:
    """The result of staging one member's data.

    - ``sha256``: the checksum of the restored db, or empty if the member has yet to receive it.
    - ``snap``: the name of the ``.snap`` file, or empty if the etcd version has none.
    - ``audit``: on the build host, the result of comparing the snapshot with the members' dbs.
    """

    sha256: str = ""
    snap: str = ""
    audit: Audit = field(default_factory=lambda: Audit(agree=(), differ=(), untold=()))


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    is_builder = member.name == plan.source_on
    (staged_dir, _), *wal_trees = stored_trees(member, plan.run, "new")
    args = [f"{work_dir_of(member, plan.run)}/{'source' if is_builder else 'empty'}.db", "--data-dir", staged_dir]
    args += ["--name", member.config.name, "--initial-cluster", plan.initial_cluster]
    args += ["--initial-cluster-token", plan.token, "--initial-advertise-peer-urls", ",".join(member.config.peer_urls)]
    args += [word for new_wal, _ in wal_trees for word in ("--wal-dir", new_wal)]
    lines = manual_restore.lines(member.tools, [*args, "--skip-hash-check=true"], plan.bump if is_builder else 0)
    if is_builder:
        return (*lines, comment("compare the restored db with source.db, page by page"))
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
    """Write a member's new data next to its old data, discarding any incomplete earlier attempt."""
    host, is_builder = context.host(member), member.name == context.plan.source_on
    for tree, _ in stored_trees(member, context.plan.run, "new"):
        host.call(files.make_dir, Path(tree).parent)
        host.call(files.remove_created, Path(tree))
    _require_space(context, member)
    source = context.work_dir(member) / "source.db"
    with in_background(
        lambda: _audit_snapshot(context, member, source) if is_builder else Restored().audit
    ) as auditing:
        _write_files(context, member, source if is_builder else None)
        with in_background(lambda: _verify_restored_db(context, member) if is_builder else "") as comparing:
            audited, digest = auditing.result(), comparing.result()
    chown_and_sync(context, member)
    names = host.call(files.list_dir, restored_db(context, member).parent)
    return Restored(sha256=digest, snap=next((name for name in names if name.endswith(".snap")), ""), audit=audited)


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


def _write_files(context: Context, member: PlanMember, snapshot: Path | None) -> None:
    """Create a member's staged directories. Without ``snapshot``, they lack the db."""
    host, plan = context.host(member), context.plan
    cluster = cluster_of(plan)
    wal_dir, snap_dir = (Path(pair.kept) for pair in dir_pairs(member, plan.run, "new"))
    try:
        if snapshot is not None:
            # A built snapshot has no checksum. It is read in full, and compared with the restored db, instead.
            host.call(restore.write_db, snapshot, snap_dir, cluster, bump=plan.bump, checksum=False)
        host.call(restore.write_snap, snap_dir, cluster, member.tools.version)
        host.call(restore.write_wal, wal_dir, cluster, member.config.name)
    except (EtcdFileError, OSError) as err:
        raise RequorumError(
            f"{member.name}: the snapshot could not be restored: {err}",
            hint="check the host's disk and its free space, then resume the run",
        ) from err


def audit_of(journal: Journal) -> Audit:
    """Return the result of comparing the built snapshot with the members' dbs. It is empty until staging completes."""
    restored = STEP.result_in(journal, journal.plan.source_on)
    return (restored or Restored()).audit


def _audit_snapshot(context: Context, member: PlanMember, built: Path) -> Audit:
    """Check the integrity of the built snapshot, and compare it with the members' dbs.

    The snapshot may have been built from a db on the same host that has already been verified. In that case, its pages
    are compared with the pages of that db rather than checked from scratch.

    Raises Refused if a db has key-value records that the snapshot lacks, unless the operator chose the recovery source
    explicitly.
    """
    plan, member_dbs = context.plan, build_snapshot.reference_dbs(context)
    host = _reader(context, member, built)
    base_dbs = [db for db in member_dbs if db.host is host and host.call(data_dir.grown_from, str(built), db.path)]
    with in_background(lambda: None if base_dbs else host.call(build.verify_snapshot, built)) as reading:
        prefetched = next(iter(context.read_ahead), None)  # a resumed run has none
        audited = audit.audit(audit.Db(name="source", host=host, path=str(built)), member_dbs, base_dbs, prefetched)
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


def _require_space(context: Context, member: PlanMember) -> None:
    needed, directory = (
        build_snapshot.built_snapshot(context).size + WAL_FILE_BYTES,
        Path(snap_work_dir_of(member, context.plan.run)),
    )
    free = context.host(member).call(files.measure_free_space, directory)
    if free < needed:
        raise RequorumError(
            f"{member.name}: not enough disk space for the restored data: {needed} bytes needed, {free} free in "
            f"{directory}",
            hint="free up space on that disk, then resume the run",
        )


def restored_db(context: Context, member: PlanMember) -> Path:
    """Return the path where the restored db is staged until it is installed."""
    return Path(dir_pairs(member, context.plan.run, "new")[1].kept) / "db"


def _verify_restored_db(context: Context, member: PlanMember) -> str:
    """Return the SHA-256 of the restored db. Raises RequorumError if its contents differ from the snapshot."""
    host, db = context.host(member), restored_db(context, member)
    snapshot = str(context.work_dir(member) / "source.db")
    try:
        with in_background(lambda: host.call(files.compute_sha256, db)) as digest:
            reader = _reader(context, member, db, Path(snapshot))
            fault = reader.call(data_dir.fault_of_restored, str(db), snapshot, bump=context.plan.bump)
            sha256 = digest.result()
    except EtcdFileError as err:
        raise RequorumError(f"{member.name}: the restored db cannot be read: {err}") from err
    if fault:
        raise RequorumError(
            f"{member.name}: the restored db does not match the snapshot: {fault}",
            hint="the host's disk or memory may be failing; resume the run to retry the restore",
        )
    return sha256


def chown_and_sync(context: Context, member: PlanMember) -> None:
    """Give the restored files the same owner as the old ones, and sync them to disk."""
    host = context.host(member)
    for tree, directory in stored_trees(member, context.plan.run, "new"):
        reference = next(
            (path for path in (directory, member.place.data_dir) if host.call(files.check_exists, Path(path))), ""
        )
        if reference:
            host.call(mounts.copy_ownership, Path(tree), Path(reference))
        host.call(mounts.sync_tree, Path(tree))


STEP = StepType(
    kind="restore beside",
    description="restores the snapshot next to the old data on the host that built the snapshot, and creates a "
    "new WAL for every other member",
    runbook_lines=runbook_lines,
    do=do,
    result=Restored,
)
