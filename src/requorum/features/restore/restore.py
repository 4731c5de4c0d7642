"""Take a cluster back to a snapshot or a revision on purpose, whether or not it is serving."""

import glob
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from pathlib import Path
from typing import TYPE_CHECKING

from requorum.base.errors import NoSource, Refused, RequorumError, UsageError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.serialization.times import format_time
from requorum.base.shell.shellwords import quote
from requorum.features.backups.for_runs import other_hosts
from requorum.features.objects.rewind import backups
from requorum.features.objects.rewind.finder import FIRST_WRITE, Finder, out_of_reach
from requorum.features.restore import restore_backup
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.location import Location, parse_location
from requorum.hosts.system import files
from requorum.operations import after_recovery, hosts, recover, recovery_stores
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.operations.support import kept
from requorum.plans import key_files, leased_keys, purposes
from requorum.plans import restore as procedure
from requorum.plans.choices import NO_CHOICES, Choices, Exclusions
from requorum.plans.model import Plan, Purpose
from requorum.plans.route import Route
from requorum.reports.plan import PlanReport
from requorum.reports.runs import Recovery
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.state import journal as journals
from requorum.runs.steps.common import resurvey
from requorum.runs.support import rewind
from requorum.runs.verify import access
from requorum.survey.datafiles import layouts
from requorum.survey.datafiles.files import files_of, label
from requorum.survey.evidence.backup_ids import LATEST
from requorum.survey.evidence.model import Survey, known
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.evidence.stores import is_side_file
from requorum.survey.readers import bases
from requorum.survey.snapshots.places import on_this_machine
from requorum.verdict.checks import refusals
from requorum.verdict.recovery import stores

if TYPE_CHECKING:
    from requorum.features.objects.commands.dating import Dated
    from requorum.features.objects.times import Moment

__all__ = ["restore"]

_CHECKSUM_SUFFIXES = (".sha256", ".md5")


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """What the operator asked for; see :func:`restore`. ``snapshot`` is never a backup that requorum chose."""

    snapshot: str
    choices: Choices = NO_CHOICES
    at: int | None = None
    at_time: float | None = None
    from_other_cluster: bool = False
    replace_keys: bool = False
    timeline: str = ""
    purpose: Purpose = ""
    with_controllers: bool = False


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
    drop_leased_keys: bool = False,
    timeline: str = "",
    purpose: Purpose = "",
    with_controllers: bool = False,
) -> Recovery:
    """Replace the cluster's data with exactly that of ``snapshot`` or revision ``at``, and run the after-recovery hooks.

    - ``snapshot``: a file or data dir, here or as ``HOST:PATH``, or a stored backup as ``[NAME/]latest`` or ``[NAME/]ID``.
      ``latest`` includes the WAL archive after it.
    - ``powered_off``: hosts or members that are known to be powered off
    - ``without``: stopped members to leave unchanged
    - ``seen_revision``: a revision that the cluster is known to have served, or 0; the bump exceeds it
    - ``at``: the revision to go back to; ``snapshot`` may then be empty, to search the members and the backups
    - ``at_time``: a Unix time to go back to instead; shipments, backups and Kubernetes' timestamps date it
    - ``from_other_cluster``: let another cluster's snapshot replace data on these hosts; a stored backup's full
      ``NAME/ID`` does too
    - ``replace_keys``: also replace the hosts' CAs and keys where they differ from the stored backup's, or else
      from the newest backup's
    - ``drop_leased_keys``: delete the leased keys that may go back to a former holder, before clients can connect
    - ``timeline``: the timeline that ``latest`` is taken from, or a unique prefix of its name
    - ``purpose``: "move" if these hosts replace the cluster that the data is from, or "drill" for a test
    - ``with_controllers``: start Kubernetes' controllers in a drill too

    Nothing is stopped until the operator has confirmed. See :func:`plan_request` for the planning errors. Raises
    Refused if the operator declines, and Locked if another run holds a lock. Raises StoppedMidway if a step fails after
    a change; the run can then be resumed or rolled back.
    """
    choices = Choices(
        powered_off=tuple(powered_off),
        without=tuple(without),
        seen_revision=seen_revision,
        drop_leased_keys=drop_leased_keys,
    )
    request = Request(
        snapshot=snapshot,
        choices=choices,
        at=at,
        at_time=at_time,
        from_other_cluster=from_other_cluster,
        replace_keys=replace_keys,
        timeline=timeline,
        purpose=purpose,
        with_controllers=with_controllers,
    )
    return run_request(world, request, operator)


def run_request(world: ClusterAccess, request: Request, operator: Operator) -> Recovery:
    """Run :func:`restore` with its options as one value."""
    began = time.monotonic()
    planned = plan_request(world, request)
    planned = other_hosts.ask_for_purpose(world, planned, operator)
    if operator.yes:
        at, at_time = request.at, request.at_time
        point = str(at or "") if at_time is None else datetime.fromtimestamp(at_time, UTC).isoformat()
        restore_backup.require_latest_known(request.snapshot, planned, point)
    if operator.yes or not operator.attended:  # no prompt will say this
        for line in (*procedure.statement(planned.plan).split("\n"), *leased_keys.prompt_lines(planned.plan)):
            world.where.tell(line)
    try:
        operator.gate_presence()
    except Refused as err:
        err.changed = procedure.UNCHANGED
        err.hint = f"add `--yes --confirm {quote(planned.plan.cluster)}` to restore without a prompt"
        raise
    recovery = recover.start_run(planned, world, operator)
    if planned.plan.is_drill:
        seconds, counted = time.monotonic() - began, plans.with_kept(world, planned)
        recovery = replace(recovery, drill=other_hosts.drill_result(recovery, planned.plan, seconds, counted.kept))
    (report,) = after_recovery.run_and_report_all([recovery], world.where, operator, [world])
    return report


def plan_request(world: ClusterAccess, request: Request) -> PlanReport:
    """Verify a snapshot, survey the cluster, and return the plan of a restore, without changing anything.

    Raises UsageError if ``snapshot`` names several files, NoSource if it is damaged, and Refused if a safety check
    fails or ``at`` is out of reach.
    """
    snapshot, at_time = request.snapshot, request.at_time
    from_latest = snapshot.rpartition("/")[2] == LATEST or (not snapshot and at_time is not None)
    if request.timeline and not from_latest:
        hint = "name `latest` as the snapshot, or omit --timeline"
        raise UsageError("--timeline applies only to `latest`", changed=procedure.UNCHANGED, hint=hint)
    if request.with_controllers and request.purpose != "drill":
        raise UsageError("--with-controllers applies only to --drill", changed=procedure.UNCHANGED)
    if at_time is not None:
        return _plan_at_time(world, request, at_time)
    return _plan(world, request, snapshot, None, request.at)


def _plan(
    world: ClusterAccess, request: Request, snapshot: str, dated: restore_backup.Choice | None, at: int | None
) -> PlanReport:
    """Plan the restore of ``snapshot``, or of the stored data that a time ``dated``, cut at any revision ``at``."""
    if at is not None and at < FIRST_WRITE:
        raise UsageError(f"invalid revision {at}; a cluster's first write has revision {FIRST_WRITE}")
    replace_keys = request.replace_keys
    places = _snapshot_places(world)
    world = _with_snapshots(world)  # a restore surveys no snapshot but its own
    stored = dated or restore_backup.choose_backup(world, snapshot, request.choices, request.timeline, request.purpose)
    location = _locate(world, snapshot, stored, at)
    if stored:
        world = _with_snapshots(world, location)

    judged, choices = _survey(world, location, stored, request.choices)
    refusals.require_no_distribution(judged.survey)
    search = _store_search(world, stored)
    exclusions = plans.exclusions_for(world, judged.survey, choices)
    plans.require_powered_off(world, judged.survey, exclusions.powered_off)

    # Without a route, the snapshot is restored exactly as it is.
    route: Route | None = None
    archive_warnings: list[Reason] = []
    if at:
        finder = resurvey.finder_for(judged.survey, judged.verdict, at, files_of(world.connections), search)
        route = rewind.require_route(finder, judged.verdict, location) if location else finder.from_members()
        if route is None:  # the members cannot reach the revision, so start again from a backup that can
            return _plan(world, request, _require_backup(world, finder, places, search), None, at)
    elif stored:
        # ``latest`` may stop at a gap in the archive, but a requested time must be reached.
        route, archive_warnings = _archived_route(world, judged, stored, partial=not dated)

    restored = location if stored else ""
    judged, repairs = plans.with_key_files(
        world, judged, search, exclusions.without, restoring=True, restored=restored, replace_roots=replace_keys
    )
    named_in_full = stored is not None and request.snapshot == stored.path
    origin = other_hosts.find_origin(world, judged, location, search if stored else None)
    may_replace = request.from_other_cluster or named_in_full or origin.may_replace
    plan = _make_plan(world, judged, location, route, exclusions, from_other_cluster=may_replace)
    assert plan.restore
    related = replace(plan.restore, other_timeline=origin.timeline, other_revision=origin.revision)
    plan = replace(plan, restore=replace(related, replaces_own=origin.is_on_hosts))
    plan = purposes.declare(
        plan, judged.survey, origin.urls, request.purpose, with_controllers=request.with_controllers
    )
    if snapshot and not route:
        plan = add_warnings(plan, *_unused_wal(world, snapshot, plan, judged.survey))
    plan = _with_key_repairs(plan, repairs, search, replace_keys=replace_keys)
    if stored:
        plan = add_warnings(replace(plan, stores=search), *stored.caveats, *archive_warnings)
    # A hint cannot name the data by a revision that is not exact. The archive may grow until ``latest`` is repeated.
    is_latest = stored and snapshot.rpartition("/")[2] == LATEST and at is None and request.at_time is None
    is_inexact = route and not route.source.revision_exact
    if plan.restore and (is_latest or is_inexact):
        plan = replace(plan, restore=replace(plan.restore, selector=_selector(request)))
    if choices.drop_leased_keys:
        plan = leased_keys.with_drop(plan)
    return plans.complete(world, judged, access.check_for_recovery(plan, judged.survey, world.connections))


def _selector(request: Request) -> tuple[str, ...]:
    """Return the arguments that name the data as the request did: by snapshot, time and timeline."""
    args = []
    if request.snapshot:
        args.append(request.snapshot)
    if request.at_time is not None:
        args += ["--at", datetime.fromtimestamp(request.at_time, UTC).isoformat()]
    if request.timeline:
        args += ["--timeline", request.timeline]
    return tuple(args)


def _snapshot_places(access: ClusterAccess) -> list[str]:
    return [str(place) for place in (*access.inventory.snapshots, *kept.snapshots(access.inventory))]


def _with_snapshots(access: ClusterAccess, *locations: str) -> ClusterAccess:
    return replace(access, inventory=replace(access.inventory, snapshots=locations))


def _locate(access: ClusterAccess, snapshot: str, stored: restore_backup.Choice | None, at: int | None) -> str:
    """Return the location of the data to restore, or an empty string if the operator gave only a revision."""
    if stored:
        return stored.path
    if at and not snapshot:
        return ""
    return _single_file(access, snapshot)


def _survey(
    access: ClusterAccess, location: str, stored: restore_backup.Choice | None, choices: Choices
) -> tuple[SurveyAndVerdict, Choices]:
    """Survey the cluster and the data to restore. Return the result, and the choices with ``without`` as member names."""
    if stored:  # the inventory of ``access`` lists the backup
        return plans.survey_as_chosen(access, replace(choices, snapshots=()), stores=stored.search)
    named = (location,) if location else ()
    return plans.survey_as_chosen(access, replace(choices, snapshots=named), stores=False)


def _store_search(access: ClusterAccess, stored: restore_backup.Choice | None) -> StoreSearch:
    """Return the stores to use. The restore of a file or a revision may also need their keys or WAL archive."""
    if stored:
        return stored.search
    return recovery_stores.search_to_name(access.inventory, access.where.stores)


def _require_backup(access: ClusterAccess, finder: Finder, places: Sequence[str], search: StoreSearch) -> str:
    """Return the location of a backup that leads to the revision of ``finder``. Raises Refused if there is none."""
    backup = backups.choose(finder, places, replace(search, automatic=True), on_this_machine(access.inventory))
    if not backup:
        raise out_of_reach(finder)
    return backup


def _archived_route(
    access: ClusterAccess, judged: SurveyAndVerdict, stored: restore_backup.Choice, *, partial: bool
) -> tuple[Route | None, list[Reason]]:
    """Return the route through the WAL archive after a backup, if any, and a warning if archived writes are left out."""
    chosen = stored.archived
    if not chosen:
        if stored.unused_archive:
            return None, [Reason(code="wal-archive-not-used", subject=stored.path, text=stored.unused_archive)]
        return None, []
    finder = resurvey.finder_for(judged.survey, judged.verdict, 0, files_of(access.connections))
    route, archive = rewind.require_archived_route(finder, judged.verdict, stored.path, chosen.index, partial=partial)
    if problem := archive.problem or chosen.hole:
        text = stores.describe_gap(replace(archive, problem=problem))
        return route, [Reason(code="wal-archive-gap", subject=stored.path, text=text)]
    return route, []


def _make_plan(
    access: ClusterAccess,
    judged: SurveyAndVerdict,
    location: str,
    route: Route | None,
    exclusions: Exclusions,
    *,
    from_other_cluster: bool,
) -> Plan:
    """Compare the data to restore with the cluster's, and plan the run that replaces it."""
    survey, verdict = judged.survey, judged.verdict
    lineage = (
        route.lineage if route else resurvey.trace_snapshot(survey, verdict, location, files_of(access.connections))
    )
    return procedure.make_plan(
        survey,
        verdict,
        location,
        lineage,
        run=plans.new_run_id(),
        bin_dir=access.programs.folder if access.programs else "",
        exclusions=exclusions,
        earlier_revision=_earlier_revision(survey),
        route=route,
        from_other_cluster=from_other_cluster,
    )


def _with_key_repairs(plan: Plan, repairs: key_files.Repairs, search: StoreSearch, *, replace_keys: bool) -> Plan:
    """Add the certificates and keys to put back, and the stores from which the run reads them."""
    assert plan.restore
    plan = replace(plan, restore=replace(plan.restore, replace_keys=replace_keys))
    plan = add_warnings(key_files.add_to(plan, repairs.files), *repairs.problems)
    if repairs.files:
        return replace(plan, stores=search)
    return plan


def _plan_at_time(access: ClusterAccess, request: Request, time: float) -> PlanReport:
    """Plan the restore of the latest state that the stores or the members date to ``time``, and say how certain it is."""
    from requorum.features.objects.commands import queries  # these are slow to import
    from requorum.features.objects.commands.opening import LIVE, Inputs

    snapshot = request.snapshot
    found, coverage = restore_backup.choose_at(
        access, snapshot, request.choices, time, request.timeline, request.purpose
    )

    def plan(stored: restore_backup.Choice | None, at: int | None, *notes: str) -> PlanReport:
        for note in filter(None, notes):
            access.where.tell(f"note: {note}")
        return _plan(access, request, snapshot, stored, at)

    members = [host.name for host in access.inventory.hosts if "etcd" in host.roles]
    sources = [snapshot] if snapshot else [LIVE, *members]
    inputs = Inputs(where=access.where)
    if found is None:
        try:
            moment = queries.moment(sources, inputs, time)
        except RequorumError as err:
            err.hint = join_hints([coverage, err.advice])
            raise
        return plan(None, moment.revision, moment.note, coverage)

    choice, dated = found
    coverage = coverage if dated.gap else ""
    needs_key = bool(dated.index or dated.base.manifest.recipients)
    locked = needs_key and not access.where.identities and not snapshot
    advice = "the stores have data from that time; add `--identity FILE` to use it" if locked else ""
    own = None
    # An archive that goes on past the time has every entry that the members have.
    archive_suffices = not locked and not dated.unread and dated.index and dated.moment.enclosed
    if not snapshot and not archive_suffices:
        try:
            own = queries.moment(sources, inputs, time)
        except RequorumError as err:
            if locked:
                err.hint = advice
                raise
            # A UsageError says that the members' data has no such time. Data that was not read may have it.
            if dated.gap and not isinstance(err, UsageError) and _has_db(access, request):
                from_stores = suggest("restore", LATEST, "--at", format_time(time))
                err.hint = join_hints([err.advice, Hint("to use the stores' older data instead, run ", from_stores)])
                raise
            access.where.tell(f"note: the members' data is not used: {err.message}")
    if own and (locked or _prefers_members(own, dated)):
        try:
            return plan(None, own.revision, own.note, coverage, advice or dated.unread)
        except Refused as err:
            if locked or err.code != "revision-out-of-reach":
                raise
            access.where.tell(f"note: the stores are used instead: {err.message}")
    return plan(choice, dated.cut_at, dated.moment.note, coverage, dated.unread)


def _prefers_members(own: "Moment", dated: "Dated") -> bool:
    """Return whether to restore the members' state ``own`` instead of the stored one. The later state wins."""
    if dated.index and not dated.unread:
        return own.is_after(dated.moment)  # in a tie, the archive wins because it takes the users back too
    return not dated.moment.is_after(own)  # in a tie, a backup loses because the members need no key


def _has_db(access: ClusterAccess, request: Request) -> bool:
    members = surveys.survey_hosts(access, (), request.choices.powered_off, in_full=False).members
    return any(member.known_live or member.sound_db for member in members)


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
                hint=Hint(
                    "name one file; run ",
                    suggest("survey", "--snapshot", text),
                    " to compare them. If it is a backup store, run ",
                    suggest("restore", "latest", "--store", text),
                ),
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
