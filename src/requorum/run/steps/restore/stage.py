"""Restore the snapshot beside the old data where it was built; elsewhere make the members' own logs.

The snapshot is restored once, read in full meanwhile and held against every db that counts, and the result compared with it.
What ``etcdutl snapshot restore`` writes beside the db (the log, the ``.snap``) depends on the members alone, so the others make
theirs from a db without data, and are brought the restored db afterwards: the same bytes, half the writing, room for one db, not
for two.
"""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from requorum.errors import Refused, RequorumError
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc import emptydb
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files, mounts
from requorum.hosts.timeouts import seconds_for
from requorum.procedures.model import Plan, PlanMember, parts_of, snap_work_of, trees_of, work_of
from requorum.run.state.journal import Journal
from requorum.run.steps.restore import build_snapshot
from requorum.run.support import mirrors
from requorum.run.support.context import Context
from requorum.run.support.disk_probe import LOG_BYTES
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, comment, line, quote
from requorum.survey.readers import data_dir
from requorum.workbench import audit, build
from requorum.workbench.audit import Audit


@dataclass(frozen=True, slots=True, kw_only=True)
class Restored:
    """``sha256`` of the restored db, empty where it is still to come, and the name of the ``.snap`` beside it: the term and
    index at which the member's log begins. Where it was built: how it compares with the dbs that count."""

    sha256: str = ""
    snap: str = ""
    audit: Audit = field(default_factory=lambda: Audit(agree=(), differ=(), untold=()))


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    restore = line(*command(member.tools.etcdutl, plan, member))
    if member.name == plan.source_on:
        return (restore, comment("the result is compared with source.db, page by page"))
    source = plan.member(plan.source_on)
    snapshot = f"{source.host}:{work_of(source, plan.run)}/source.db"
    return (
        comment(
            f"empty.db: any etcd's db, such as {quote(snapshot)}; the next phase puts the restored db in its place"
        ),
        restore,
    )


def command(etcdutl: str, plan: Plan, member: PlanMember) -> list[str]:
    """``etcdutl snapshot restore`` for one member, beside its old data.

    The hash check would tell that the snapshot's sha256 is the one that was just written behind it. What came out is
    compared with the snapshot instead.

    Where the source was built it restores the source. Elsewhere it makes the member's own log, from a db without data:
    the restored db is brought there afterwards.
    """
    work, here = work_of(member, plan.run), member.name == plan.source_on
    (new, _), *apart = trees_of(member, plan.run, "new")
    argv = [
        etcdutl,
        "snapshot",
        "restore",
        f"{work}/source.db" if here else f"{work}/empty.db",
        "--data-dir",
        new,
        "--name",
        member.config.name,
        "--initial-cluster",
        plan.initial_cluster,
        "--initial-cluster-token",
        plan.token,
        "--initial-advertise-peer-urls",
        ",".join(member.config.peer_urls),
    ]
    argv += [word for new_wal, _ in apart for word in ("--wal-dir", new_wal)]
    argv.append("--skip-hash-check=true")
    if here and plan.bump:
        argv += ["--bump-revision", str(plan.bump), "--mark-compacted"]
    return argv


def do(context: Context, member: PlanMember) -> Restored:
    """``etcdutl snapshot restore`` with the member's own name and URLs; a half-done one is made anew."""
    host, here = context.host(member), member.name == context.plan.source_on
    empty = context.work(member) / "empty.db"
    for tree, _ in trees_of(member, context.plan.run, "new"):
        host.call(files.make_dir, Path(tree).parent)
        host.call(files.remove_made, Path(tree))
    _room(context, member)
    if not here:
        host.call(files.write_durably, empty, emptydb.content())
    argv = command(context.tools(member).etcdutl, context.plan, member)
    limit = seconds_for(build_snapshot.built(context).size if here else 0)
    source = context.work(member) / "source.db"
    with ThreadPoolExecutor(max_workers=2) as pool:
        auditing = pool.submit(_audited, context, member, source) if here else None
        try:
            host.call(commands.run, argv, seconds=limit, cwd=str(context.work(member)))
        except commands.ProgramError as err:
            raise RequorumError(
                f"{member.name}: the snapshot could not be restored: {err}", hint=f"the command was: {err.command}"
            ) from err
        comparing = pool.submit(_compared, context, member) if here else None
        audited = auditing.result() if auditing is not None else Restored().audit
        digest = comparing.result() if comparing is not None else ""
    host.call(files.remove_made, empty)
    own(context, member)
    return Restored(sha256=digest, snap=_snap(context, member), audit=audited)


def audit_of(journal: Journal) -> Audit:
    """How the restored db compares with those that count, as far as a run has come."""
    restored = STEP.of(journal, journal.plan.source_on)
    return (restored or Restored()).audit


def _audited(context: Context, member: PlanMember, built: Path) -> Audit:
    """Read what was built in full, and compare it with the dbs of the members that count (:mod:`requorum.workbench.audit`).
    Against the db that it was built from, which was read in full, a comparison of their pages does both.

    Raises Refused when one holds what the built one does not, unless the operator named the source in spite of that.
    """
    plan, others = context.plan, build_snapshot.witnesses(context)
    host = _reader(context, member, built)
    inside = [db for db in others if db.host is host and host.call(data_dir.grown_from, str(built), db.path)]
    with ThreadPoolExecutor(max_workers=1) as pool:
        reading = None if inside else pool.submit(host.call, build.read, built)
        ahead = next(iter(context.read_ahead), None)  # a run that was resumed has none
        audited = audit.audit(audit.Db(name="source", host=host, path=str(built)), others, inside, ahead)
        if reading is not None:
            reading.result()
    if audited.differ and not plan.named:
        raise Refused(
            f"{context.source.id} was built, and does not hold what other disks hold: {'; '.join(audited.differ)}",
            code="source-differs",
            changed=f"etcd is fenced on {', '.join(member.name for member in plan.members)}; no member's data was changed",
            hint=f"keep every disk; requorum rollback {plan.run} lifts the fences; a source that you name yourself "
            f"(requorum plan --source ID) is taken in spite of what others hold",
        )
    return audited


def _reader(context: Context, member: PlanMember, *paths: Path) -> Connection:
    """Return a connection that reads files which this run made. Unlike old data, these must be readable."""
    mirror = mirrors.of(context, member.host)
    if mirror is None:
        return context.host(member)
    for path in paths:
        mirror.copy_file(path)
    return mirror


def _room(context: Context, member: PlanMember) -> None:
    """Raise RequorumError when the restored db and its log do not fit beside the old data."""
    need, folder = build_snapshot.built(context).size + LOG_BYTES, Path(snap_work_of(member, context.plan.run))
    free = context.host(member).call(files.free_bytes, folder)
    if free < need:
        raise RequorumError(
            f"{member.name}: no room for the restored data: {need} bytes needed, {free} free in {folder}",
            hint="make room there, then resume",
        )


def restored_db(context: Context, member: PlanMember) -> Path:
    """The restored db, until it is moved in."""
    return Path(parts_of(member, context.plan.run, "new")[1].kept) / "db"


def _compared(context: Context, member: PlanMember) -> str:
    """The sha256 of a restored db; raises RequorumError when it holds anything but its snapshot."""
    host, db = context.host(member), restored_db(context, member)
    snapshot = str(context.work(member) / "source.db")
    try:
        with ThreadPoolExecutor(max_workers=1) as pool:
            digest = pool.submit(host.call, files.sha256_of, db)
            reader = _reader(context, member, db, Path(snapshot))
            fault = reader.call(data_dir.fault_of_restored, str(db), snapshot, bump=context.plan.bump)
            sha256 = digest.result()
    except EtcdFileError as err:
        raise RequorumError(f"{member.name}: the restored db cannot be read: {err}") from err
    if fault:
        raise RequorumError(
            f"{member.name}: the restored db does not hold what the snapshot holds: {fault}",
            hint="the disk or the memory of this host may be failing; resume restores it again",
        )
    return sha256


def _snap(context: Context, member: PlanMember) -> str:
    host, folder = context.host(member), restored_db(context, member).parent
    names = [name for name in host.call(files.names_in, folder) if name.endswith(".snap")]
    if len(names) != 1:
        raise RequorumError(f"{member.name}: etcdutl left {len(names)} .snap files in {folder}, one was expected")
    return names[0]


def own(context: Context, member: PlanMember) -> None:
    """Give the restored files the owner of the old ones, and make them durable."""
    host = context.host(member)
    for tree, folder in trees_of(member, context.plan.run, "new"):
        like = next((one for one in (folder, member.place.data_dir) if host.call(files.there, Path(one))), "")
        if like:
            host.call(mounts.own_tree_like, Path(tree), Path(like))
        host.call(mounts.sync_tree, Path(tree))


STEP = StepType(
    kind="restore beside",
    does="restores the snapshot beside the old data where it was built; elsewhere makes the members' own logs",
    by_hand=by_hand,
    do=do,
    result=Restored,
)
