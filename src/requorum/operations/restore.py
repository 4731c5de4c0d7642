"""Take a cluster back to a snapshot or a revision on purpose, whether or not it is serving."""

import glob
from collections.abc import Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from pathlib import Path

from requorum.datafiles import layouts
from requorum.datafiles.files import files_of, label
from requorum.errors import NoSource, Refused, RequorumError, UsageError
from requorum.evidence.model import Survey, known
from requorum.evidence.stores import is_side_file
from requorum.history.rewind import backups
from requorum.history.rewind.finder import FIRST_WRITE, out_of_reach
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.location import Location, parse_location
from requorum.hosts.system import files
from requorum.messages.long_lists import abridged
from requorum.messages.reasons import Reason, add_warnings
from requorum.operations import after_recovery, hosts, recover, recovery_stores, restore_backup
from requorum.operations import plan as plans
from requorum.operations.hosts import ClusterAccess
from requorum.operations.objects import kept
from requorum.operations.operator import Operator
from requorum.procedures import key_files
from requorum.procedures import restore as procedure
from requorum.procedures.model import Plan
from requorum.proof import access
from requorum.reports.plan import PlanReport
from requorum.reports.runs import Recovery
from requorum.run.state import journal as journals
from requorum.run.steps.common import resurvey
from requorum.run.support import rewind
from requorum.shell.shellwords import quote
from requorum.survey.readers import bases
from requorum.survey.snapshots.places import on_this_machine
from requorum.verdict.checks import refusals
from requorum.verdict.recovery import stores

__all__ = ["plan_restore", "restore"]

_CHECKSUM_SUFFIXES = (".sha256", ".md5")


def restore(
    world: ClusterAccess,
    snapshot: str,
    operator: Operator,
    *,
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    seen_revision: int = 0,
    at: int | None = None,
    from_other_cluster: bool = False,
    replace_keys: bool = False,
    at_time: float | None = None,
) -> Recovery:
    """Replace the cluster's data with exactly that of ``snapshot`` or revision ``at``, and run the after-recovery hooks.

    Nothing is stopped until the operator has confirmed. See :func:`plan_restore` for the arguments and the planning
    errors. Raises Refused if the operator declines, and Locked if another run holds a lock. Raises StoppedMidway if a
    step fails after a change; the run can then be resumed or rolled back.
    """
    planned = plan_restore(
        world,
        snapshot,
        powered_off=powered_off,
        without=without,
        seen_revision=seen_revision,
        at=at,
        from_other_cluster=from_other_cluster,
        replace_keys=replace_keys,
        at_time=at_time,
    )
    if operator.yes:
        restore_backup.require_latest_known(snapshot, planned)
    if operator.yes or not operator.attended:  # no prompt will say this
        for line in procedure.statement(planned.plan).split("\n"):
            world.where.tell(line)
    try:
        operator.gate_presence()
    except Refused as err:
        err.changed = procedure.UNCHANGED
        err.hint = f"add `--yes --confirm {quote(planned.plan.cluster)}` to restore without a prompt"
        raise
    recovery = recover.start_run(planned, world, operator)
    (report,) = after_recovery.run_and_report_all([recovery], world.where, operator, [world])
    return report


def plan_restore(
    world: ClusterAccess,
    snapshot: str,
    *,
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    seen_revision: int = 0,
    at: int | None = None,
    from_other_cluster: bool = False,
    replace_keys: bool = False,
    at_time: float | None = None,
) -> PlanReport:
    """Verify a snapshot, survey the cluster, and return the plan of a restore, without changing anything.

    - ``snapshot``: a file or data dir, here or as ``HOST:PATH``, or a stored backup as ``[NAME/]latest`` or ``[NAME/]ID``.
      ``latest`` includes the WAL archive after it.
    - ``powered_off``: hosts or members that are known to be powered off
    - ``without``: stopped members to leave unchanged
    - ``seen_revision``: a revision that the cluster is known to have served, or 0; the bump exceeds it
    - ``at``: the revision to go back to; ``snapshot`` may then be empty, to search the members and the backups
    - ``at_time``: a Unix time to go back to instead; the WAL archive dates it, or else Kubernetes' timestamps do
    - ``from_other_cluster``: let another cluster's snapshot replace data on these hosts; a stored backup's full
      ``NAME/ID`` does too
    - ``replace_keys``: also replace the hosts' CAs and keys where they differ from the stored backup's, or else
      from the newest backup's

    Raises UsageError if ``snapshot`` names several files, NoSource if it is damaged, and Refused if a safety check
    fails or ``at`` is out of reach.
    """
    stored = None
    if at_time is not None:
        stored, at = _point_at(world, snapshot, powered_off, at_time)
    if at is not None and at < FIRST_WRITE:
        raise UsageError(f"invalid revision {at}; a cluster's first write has revision {FIRST_WRITE}")
    places = [str(place) for place in (*world.inventory.snapshots, *kept.snapshots(world.inventory))]
    world = replace(world, inventory=replace(world.inventory, snapshots=()))
    if stored := stored or restore_backup.choose(world, snapshot, powered_off):
        location = stored.path
        world = replace(world, inventory=replace(world.inventory, snapshots=(location,)))
        judged, excluded = plans.survey_for_plan(world, (), powered_off, without, seen_revision, stores=stored.search)
    else:
        location = _single_file(world, snapshot) if snapshot or not at else ""
        named = [location] if location else []
        judged, excluded = plans.survey_for_plan(world, named, powered_off, without, seen_revision, stores=False)
    refusals.require_no_distribution(judged.survey)
    search = stored.search if stored else recovery_stores.search_to_name(world.inventory, world.where.stores)
    survey, verdict = judged.survey, judged.verdict
    off = plans.expand_powered_off(world, survey, powered_off)
    plans.require_powered_off(world, survey, off)
    route, caveats = None, [*stored.caveats] if stored else []
    if stored and (chosen := stored.archived) and not at:
        finder = resurvey.finder_for(survey, verdict, 0, files_of(world.connections))
        route, archive = rewind.require_archived_route(finder, verdict, location, chosen.index, partial=at_time is None)
        if problem := archive.problem or chosen.hole:
            text = stores.describe_gap(replace(archive, problem=problem))
            caveats.append(Reason(code="wal-archive-gap", subject=location, text=text))
    elif stored and stored.unused_archive and not at:
        caveats.append(Reason(code="wal-archive-not-used", subject=location, text=stored.unused_archive))
    elif at:
        finder = resurvey.finder_for(survey, verdict, at, files_of(world.connections), search)
        route = rewind.require_route(finder, verdict, location) if location else finder.from_members()
        if route is None:
            local = on_this_machine(world.inventory)
            if not (backup := backups.choose(finder, places, replace(search, automatic=True), local)):
                raise out_of_reach(finder)
            return plan_restore(
                world,
                backup,
                powered_off=powered_off,
                without=without,
                seen_revision=seen_revision,
                at=at,
                from_other_cluster=from_other_cluster,
                replace_keys=replace_keys,
            )
    judged, repairs = plans.with_key_files(
        world, judged, search, excluded, restoring=True, restored=location if stored else "", replace_roots=replace_keys
    )
    survey, verdict = judged.survey, judged.verdict
    plan = procedure.make_plan(
        survey,
        verdict,
        location,
        route.lineage if route else resurvey.trace_snapshot(survey, verdict, location, files_of(world.connections)),
        run=plans.new_run_id(),
        bin_dir=world.programs.folder if world.programs else "",
        powered_off=off,
        without=excluded,
        earlier_revision=_earlier_revision(survey),
        route=route,
        from_other_cluster=from_other_cluster or (stored is not None and snapshot == stored.path),
    )
    plan = add_warnings(plan, *_unused_wal(world, snapshot, plan, survey)) if snapshot and not route else plan
    assert plan.restore
    plan = key_files.add_to(replace(plan, restore=replace(plan.restore, replace_keys=replace_keys)), repairs.files)
    plan = add_warnings(plan, *repairs.problems)
    if stored or repairs.files:
        plan = add_warnings(replace(plan, stores=search), *caveats)
    return plans.complete(world, judged, access.check_for_recovery(plan, survey, world.connections))


def _point_at(
    access: ClusterAccess, snapshot: str, powered_off: Sequence[str], time: float
) -> tuple[restore_backup.Choice | None, int | None]:
    """Return the point of the WAL archive or else the revision that a time stands for, and say how certain it is."""
    from requorum.operations.objects import queries  # these are slow to import
    from requorum.operations.objects.opening import LIVE, Inputs

    stored, coverage = restore_backup.choose_at(access, snapshot, powered_off, time)
    if stored and stored.archived and (access.where.identities or snapshot):
        access.where.tell(f"note: {stored.archived.note}")
        return stored, None
    if stored:
        coverage = "the WAL archive covers that time; add `--identity FILE` to use it"
    members = [host.name for host in access.inventory.hosts if "etcd" in host.roles]
    try:
        moment = queries.moment([snapshot] if snapshot else [LIVE, *members], Inputs(where=access.where), time)
    except RequorumError as err:
        err.hint = "; ".join(filter(None, [coverage, "" if stored else err.hint]))
        raise
    for note in filter(None, (moment.note, coverage)):
        access.where.tell(f"note: {note}")
    return None, moment.revision


def _single_file(access: ClusterAccess, text: str) -> str:
    """Return the absolute location of the one file that ``text`` names. Raises UsageError if it names several."""
    location = parse_location(text, access.connections.names())
    if not location.path:
        raise UsageError("the snapshot's path is empty", hint="name a file on this machine, or HOST:/PATH")
    if location.is_absolute or not location.host:
        host = access.connections[location.host] if location.host else LocalConnection()
        paths = _expand(host, Path(location.path).absolute())
        while len(paths) == 1 and (entries := _db_in(host, paths[0]) or _entries(host, paths[0])):
            paths = entries
        if len(paths) > 1:
            raise UsageError(
                f"{text} matches {len(paths)} paths ({abridged([path.name for path in paths])}), but a restore needs "
                "exactly one snapshot",
                changed=procedure.UNCHANGED,
                hint=f"name one file; run `requorum survey --snapshot {quote(text)}` to compare them. If it is a "
                f"backup store, run `requorum restore latest --store {quote(text)}`",
            )
        location = Location(location.host, str(paths[0])) if paths else location
    return hosts.absolute_snapshots([str(location)], access.connections.names())[0]


def _db_in(host: Connection, directory: Path) -> list[Path]:
    """Return the db of a data dir, or nothing for any other path. Raises NoSource for a WAL without a db."""
    member = layouts.find(host, directory)
    if member and not member.db:
        name = label(host, directory)
        raise NoSource(
            f"{name} is a WAL without a db, so it cannot be restored alone",
            changed=procedure.UNCHANGED,
            hint=f"run `requorum rebuild {quote(name)} BACKUP -o FILE` to replay it onto a backup, and restore FILE",
        )
    return [member.db] if member and member.db else []


def _unused_wal(access: ClusterAccess, named: str, plan: Plan, survey: Survey) -> list[Reason]:
    """Return a warning if the operator named a data dir whose WAL has writes that the restored db lacks."""
    source = plan.source
    if source is None or source.slices or named.endswith("/db"):
        return []
    snapshot = next(item for item in survey.snapshots if (item.host, item.path) == (source.host, source.db))
    reader = files_of(access.connections).open(source.host, source.db)
    if not (snapshot.wal_dir and snapshot.sound_db and reader.has_python):
        return []
    wal = known(reader.call(bases.read_wal_copy, snapshot.wal_dir, b""))
    if not wal or all(span.last <= snapshot.sound_db.applied_index for span in wal.possible_writes):
        return []
    text = (
        f"the WAL in {named} is not used, although it has writes that the db lacks; to keep them, run "
        f"`requorum rebuild {quote(named)} -o FILE` and restore FILE"
    )
    return [Reason(code="snapshot-wal-unused", subject=named, text=text)]


def _expand(host: Connection, pattern: Path) -> list[Path]:
    """Return the existing paths that match a shell pattern."""
    if host.call(files.check_exists, pattern):
        return [pattern]
    parents = _expand(host, pattern.parent) if glob.has_magic(str(pattern)) else []
    return [path for parent in parents for path in _entries(host, parent) if fnmatchcase(path.name, pattern.name)]


def _entries(host: Connection, directory: Path) -> list[Path]:
    names = [name for name in host.call(files.list_dir, directory) if not is_side_file(f"{directory}/{name}")]
    return [directory / name for name in names if not name.startswith(".") and not name.endswith(_CHECKSUM_SUFFIXES)]


def _earlier_revision(survey: Survey) -> int:
    """Return the highest revision of this machine's runs on these members. Its records outlive cleanups and disks."""
    urls = {url for member in survey.members if member.known_config for url in member.known_config.peer_urls}
    return max(
        (
            journal.plan.least_revision + max(journal.discarded, 0)
            for journal in journals.every_run()
            if any(urls.intersection(member.config.peer_urls) for member in journal.plan.members)
        ),
        default=0,
    )
