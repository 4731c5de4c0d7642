"""Survey a cluster's disks without changing them, and decide how the cluster can be recovered."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base import interfaces
from requorum.base.errors import Refused, Unreachable, UsageError
from requorum.deployments.distributions import detect
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.location import Location, origin_of
from requorum.operations import hosts, recovery_stores
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.support import inputs
from requorum.operations.support.inputs import NamedInputs
from requorum.plans import names
from requorum.plans.choices import Choices
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.state import own_restores
from requorum.runs.support.salvaged import with_salvaged_dbs
from requorum.survey import gather
from requorum.survey.datafiles import layouts, workspace
from requorum.survey.datafiles.files import DataFiles, files_of
from requorum.survey.evidence import codec, source_ids
from requorum.survey.evidence.model import OffHost, Survey, Unknown
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.readers import backups
from requorum.verdict.checks import leftovers
from requorum.verdict.checks.live_cluster import crashed_on_unread_files
from requorum.verdict.decide import decide
from requorum.verdict.start_checks import RECORDED_REVISION

__all__ = [
    "assess",
    "load",
    "require_files_in_place",
    "resolve_powered_off",
    "resolve_source",
    "survey_dirs",
    "survey_hosts",
    "without_powered_off",
]


def assess(survey: Survey, seen_revision: int = 0) -> SurveyAndVerdict:
    """Compute the verdict for a survey, and return both.

    ``seen_revision`` is a revision that the cluster is known to have served. If nonzero, it overrides
    ``survey.seen_revision``.
    """
    survey = replace(survey, seen_revision=seen_revision) if seen_revision else survey
    return SurveyAndVerdict(survey=survey, verdict=decide(survey))


def assess_hosts(world: ClusterAccess, choices: Choices, *, in_full: bool) -> SurveyAndVerdict:
    """Survey the hosts and the backup stores, and return the verdict.

    A quick survey is repeated in full if it would start a member that has crashed on a damaged file.
    """
    survey = survey_hosts(world, choices.snapshots, choices.powered_off, in_full=in_full, stores=True)
    judged = assess(survey, choices.seen_revision)
    started = judged.verdict.start.members if judged.verdict.start else ()
    if not in_full and any(member.name in started and crashed_on_unread_files(member) for member in survey.members):
        return assess_hosts(world, choices, in_full=True)
    return judged


def require_files_in_place(survey: Survey) -> None:
    """Raise Refused if a running etcd still uses data files that were deleted or moved.

    Stopping that etcd could lose the data in those files.
    """
    if refusal := leftovers.refusal(survey):
        raise Refused(refusal, code="open-files-displaced", changed="nothing was changed")


def resolve_source(survey: Survey, source: str) -> str:
    """Convert ``snapshot FILE`` to that snapshot's source ID, where FILE is a relative path or ``HOST:PATH``.

    A trailing ``+ WAL`` is kept. Return ``source`` unchanged unless it identifies exactly one surveyed snapshot.
    """
    readings = source_ids.named_snapshots(source)
    ids = [snapshot.name for snapshot in survey.snapshots]
    if any(source_ids.of_snapshot(named.file) in ids for named in readings):
        return source
    for named in readings:
        for snapshot in survey.snapshots:
            if snapshot.host:
                matches = named.file == f"{snapshot.host}:{snapshot.path}"
            else:
                matches = Path(named.file).absolute() == Path(snapshot.path)
            if matches and ids.count(snapshot.name) == 1:  # a survey saved by an earlier release can repeat an ID
                return snapshot.name + named.suffix
    return source


def _require_matches(survey: Survey, patterns: Sequence[str]) -> None:
    """Raise UsageError if a local glob in ``patterns`` matches no backup.

    An empty directory or a path on a host causes only a warning, because its disk may have been lost.
    """
    for snapshot in survey.snapshots:
        if snapshot.host or not backups.is_glob(snapshot.path):
            continue
        location = str(Location(snapshot.host, snapshot.path))
        if location in patterns and isinstance(snapshot.db, Unknown) and snapshot.db.code == "absent":
            raise UsageError(
                f"{location}: {snapshot.db.unknown.removeprefix(f'{snapshot.path}: ')}",
                hint="pass a backup, a directory of backups or a quoted glob to `--snapshot`",
            )


def load(path: Path) -> Survey:
    """Load a saved survey, which may come from another machine. Raises UsageError if the file is unreadable or invalid."""
    return codec.load(path, Survey, wrapper="survey")


def survey_dirs(
    dirs: Sequence[Path],
    snapshots: Sequence[str] = (),
    wal_dirs: Sequence[Path] = (),
    *,
    in_full: bool,
    programs: Binaries | None = None,
    source: str = "",
    identities: Sequence[Path] = (),
    where: HostSelection | None = None,
) -> Survey:
    """Survey local data dirs or a distribution's directories. Raises UsageError if a snapshot file is missing.

    - ``snapshots``: extra snapshot files, directories or globs to consider as recovery sources
    - ``wal_dirs``: WAL directories that are stored separately from ``dirs``
    - ``in_full``: read and verify every file completely
    - ``programs``: the etcd binaries on this machine, if any
    - ``source``: a source ID; if it names a backup, that file is always read
    - ``identities``: the age identity files that decrypt the snapshots
    - ``where``: the stores to search, and the hosts for any ``HOST:/PATH``
    """
    with inputs.open_inputs(where, identities) as named:
        survey = survey_named(named, dirs, snapshots, wal_dirs, in_full=in_full, programs=programs, source=source)
        return named.shown(survey)


def survey_named(
    named: NamedInputs,
    dirs: Sequence[Path],
    snapshots: Sequence[str],
    wal_dirs: Sequence[Path],
    *,
    in_full: bool,
    programs: Binaries | None,
    source: str,
) -> Survey:
    """Like :func:`survey_dirs`, but the files stay open, and the survey has the paths of their local copies."""
    local_dirs, located = locate_inputs(named, dirs, snapshots)
    local_wals = named.local_paths(wal_dirs, stopped=True)
    origins = {origin_of(snapshot.file) for snapshot in source_ids.named_snapshots(source)}
    searching = named.where.stores or "stored-backup" in origins
    stores = named.store_search() if searching else named.latest_from
    return survey_files(
        named.files, local_dirs, located, local_wals, in_full=in_full, programs=programs, source=source, stores=stores
    )


def locate_inputs(named: NamedInputs, dirs: Sequence[Path], snapshots: Sequence[str]) -> tuple[list[Path], list[str]]:
    """Return the paths to survey on this machine, and the snapshots. Only a host's data dirs are copied here."""
    local, located = [], [str(named.locate(name)) for name in snapshots]
    for location in map(named.locate, map(str, dirs)):
        member = None
        if location.host:
            with inputs.reading(str(location)):
                member = layouts.find(named.files.host(location.host), Path(location.path))
        if location.data_origin == "stored-backup" or (location.host and not (member and member.snap_dir)):
            located.append(str(location))
        else:
            local.append(named.local(location, stopped=True))
    named.tell_caveats()
    return local, located


def survey_files(
    files: DataFiles,
    dirs: Sequence[Path],
    snapshots: Sequence[str],
    wal_dirs: Sequence[Path] = (),
    *,
    in_full: bool,
    programs: Binaries | None = None,
    source: str = "",
    stores: StoreSearch | None = None,
) -> Survey:
    """Survey inputs that have been located. See :func:`survey_dirs`."""
    paths = hosts.absolute_snapshots(snapshots, files.hosts)
    contents = detect.expand_copy(dirs)
    found = [str(path) for path in contents.backups if str(path) not in paths]
    survey = gather.survey_dirs(
        dirs if wal_dirs else contents.paths,  # WAL directories are matched by position
        in_full=in_full,
        snapshots=[*paths, *found],
        wal_dirs=wal_dirs,
        binaries=programs,
        source=source,
        files=files,
        stores=stores,
    )
    _require_matches(survey, paths)
    survey = with_salvaged_dbs(survey, files, resolve_source(survey, source))
    marked = (replace(item, found=True) if item.path in found else item for item in survey.snapshots)
    return replace(survey, snapshots=tuple(marked))


def survey_hosts(
    world: ClusterAccess,
    snapshots: Sequence[str] = (),
    powered_off: Sequence[str] = (),
    *,
    in_full: bool,
    source: str = "",
    stores: StoreSearch | bool | None = None,
    salvage: bool = True,
) -> Survey:
    """Survey a cluster's hosts. Raises Unreachable if none of them responds.

    - ``snapshots``: extra files, directories or globs, each local or ``HOST:PATH``
    - ``powered_off``: hosts or members that are known to be powered off
    - ``in_full``: read and verify every file completely
    - ``source``: a source ID; if it names a backup, that file is always read
    - ``stores``: whether to search the backup stores, or which ones; by default, only a full survey does
    - ``salvage``: whether a full survey salvages damaged dbs on this machine if the intact sources lose writes
    """
    files = files_of(world.connections)
    files.trusts_records = RECORDED_REVISION not in world.where.ignored_checks
    snapshots = [_resolve_backup(world, name) if inputs.is_backup_name(name) else name for name in snapshots]
    if not isinstance(stores, StoreSearch):
        wanted = in_full if stores is None else stores
        stores = recovery_stores.search_for(world.inventory, world.where.stores) if wanted else None
    paths = hosts.absolute_snapshots(snapshots, world.connections.names())
    survey = gather.survey_hosts(
        world.inventory,
        world.connections,
        world.programs,
        in_full=in_full,
        snapshots=paths,
        powered_off=powered_off,
        source=source,
        stores=stores,
        find_restores=own_restores.recorded,
    )
    unreachable = [host for host in survey.hosts if host.unreachable]
    if unreachable and len(unreachable) == len(survey.hosts):
        raise Unreachable(
            f"no host can be reached: {'; '.join(host.unreachable for host in unreachable)}",
            hint=hosts.unreachable_hint(world, unreachable[0].name, unreachable[0].unreachable),
        )
    _require_matches(survey, paths)
    survey = replace(survey, ignored_checks=world.where.ignored_checks)
    survey = without_powered_off(world, recovery_stores.note_skipped(survey, world.inventory), powered_off)
    if salvage:
        survey = with_salvaged_dbs(survey, files, resolve_source(survey, source))
    if any(item.host and not world.connections[item.host].local for item in survey.salvaged):
        world.where.tell(workspace.copies_note(workspace.TO_SALVAGE))
    return survey


def _resolve_backup(access: ClusterAccess, name: str) -> str:
    """Return the ``NAME/ID`` of a stored backup. A full one is kept, so that a survey can report why it is missing."""
    if origin_of(name) == "stored-backup":
        return name
    search = recovery_stores.search_to_name(access.inventory, access.where.stores)
    named = interfaces.stores.resolve_name(files_of(access.connections), search, name)
    for caveat in named.caveats:
        access.where.tell(f"warning: {caveat.text}")
    return named.path


def without_powered_off(world: ClusterAccess, survey: Survey, powered_off: Sequence[str]) -> Survey:
    """Return the survey with the ``powered_off`` hosts marked as off. Raises UsageError for an ambiguous name.

    Unknown names are ignored, so that monitoring keeps working after a host is removed. A host that is identified by
    its member's name or ID is marked as off only if it did not respond to the survey.
    """
    if not powered_off:
        return survey
    survey = _without_hosts(world, survey, powered_off)
    known = [*filter(names.from_survey(survey).knows, powered_off)]
    unreachable = [node.host for node in resolve_powered_off(world, survey, known).values() if not node.reachable]
    return _without_hosts(world, survey, [*powered_off, *unreachable])


def resolve_powered_off(world: ClusterAccess, survey: Survey, powered_off: Sequence[str]) -> dict[str, names.Node]:
    """Map each ``--powered-off`` argument to the host or member that it names.

    Hosts that are never surveyed, such as Kubernetes workers, are omitted.
    """
    known = names.from_survey(survey)
    others = {host.name for host in (*world.inventory.hosts, *world.inventory.workers) if not known.knows(host.name)}
    if not names.peers_of(survey.members):  # without a member list, no name can be rejected
        others |= {name for name in powered_off if not known.knows(name)}
    return {name: known.find(name, "--powered-off") for name in powered_off if name not in others}


def _without_hosts(access: ClusterAccess, survey: Survey, off: Sequence[str]) -> Survey:
    return replace(
        survey,
        members=tuple(member for member in survey.members if member.host not in off),
        hosts=tuple(host for host in survey.hosts if host.name not in off),
        powered_off=tuple(
            OffHost(name=host.name, address=host.address.host, member=host.member)
            for host in access.inventory.hosts
            if host.name in off
        ),
    )
