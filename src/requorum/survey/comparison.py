"""Run the comparisons of a survey in order, once the members and the backups have been read."""

import dataclasses
from collections.abc import Callable, Sequence
from functools import partial

from requorum.hosts.connection import Connection
from requorum.hosts.location import Location
from requorum.hosts.parallel import in_background
from requorum.survey.compare import db_ahead_of_wal, dbs, inflated_dbs, restores, snapshot_timelines, wals
from requorum.survey.compare.combine import Combinations, combine
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence import source_ids
from requorum.survey.evidence.bases import KnownRestore
from requorum.survey.evidence.model import Comparison, Fork, MemberEvidence, SnapshotEvidence, SnapshotTimeline
from requorum.survey.member import reading
from requorum.survey.snapshots.disks import Disks
from requorum.survey.snapshots.selection import Selection


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ComparisonResults:
    """The results of comparing the members, and the members' evidence updated with those results."""

    members: Sequence[MemberEvidence]
    compared: tuple[Comparison, ...] = ()
    combinations: Combinations = dataclasses.field(default_factory=Combinations)
    snapshot_timelines: tuple[SnapshotTimeline, ...] = ()
    forks: tuple[Fork, ...] = ()
    disjoint: tuple[Comparison, ...] = ()


def compare_with_backups(
    members: Sequence[MemberEvidence],
    selection: Selection,
    source: str,
    files: DataFiles,
    *,
    in_full: bool,
    find_restores: Callable[[], Sequence[KnownRestore]] = tuple,
) -> ComparisonResults:
    """Compare the members and snapshots. If that shows a need for more backups, add them and compare again.

    The file that ``source`` names is added last, so that naming a source never hides another backup.
    """
    snapshots = selection.snapshots
    results = _compare_members(members, snapshots, files, in_full=in_full)
    disks, known = Disks.of(results.members), []
    if not disks.suffice(results.combinations.trusted, results.compared):
        selection.add_fallbacks()
        if any(wal.restored_at for wal in disks.wals):
            known = [restore for restore in find_restores() if any(map(restore.created, disks.wals))]
    for restore in known:
        if selection.may_choose(location := Location(restore.host, restore.path)):
            selection.add_file(str(location))
    named = selection.add_named(source_ids.named_snapshots(source))
    restored_from = selection.name_of(named.file) if named and named.since_restore else ""
    if selection.snapshots == snapshots and not (restored_from or known):
        return results
    return _compare_members(
        members, selection.snapshots, files, in_full=in_full, known_restores=known, restored_from=restored_from
    )


def _compare_members(
    members: Sequence[MemberEvidence],
    snapshots: Sequence[SnapshotEvidence],
    files: DataFiles,
    *,
    in_full: bool,
    known_restores: Sequence[KnownRestore] = (),
    restored_from: str = "",
) -> ComparisonResults:
    """Compare the members' WALs and dbs with each other.

    If any member responds, compare only the dbs of stopped members whose WALs do not overlap the live cluster's. If
    none responds, compare all dbs and plan how to merge the WALs. A merged WAL is never replayed onto a db that
    disagrees with the majority.
    """

    def connection_of(evidence: MemberEvidence | SnapshotEvidence) -> Connection:
        if isinstance(evidence, SnapshotEvidence):
            return files.open(evidence.host, evidence.path)
        return files.host(evidence.host)

    open_path = files.open
    members = restores.add_writes_since_restore(members, connection_of)
    is_live = any(member.known_live for member in members)
    with in_background(partial(wals.find_forks, members, connection_of)) as found_forks:
        verified = inflated_dbs.verify_outliers(members, connection_of)
        with_origins = verified if is_live else restores.add_initial_revisions(verified, connection_of)
    members, forks = verified, found_forks.result()
    if is_live:
        members = inflated_dbs.mark_reapplied(members, connection_of, forks=forks)
        comparable = inflated_dbs.without_reapplied(members, forks)
        disjoint = wals.compare_disjoint(comparable, connection_of, forks, live=True)
        timelines = snapshot_timelines.group(snapshots, open_path, needed=False, in_full=in_full)
        return ComparisonResults(members=members, forks=forks, disjoint=disjoint, snapshot_timelines=timelines)
    members = db_ahead_of_wal.align_dbs_ahead_of_wal(members, connection_of, forks)
    # The origins depend on each db's applied index, which the alignment rarely changes.
    members = with_origins if [*members] == [*verified] else restores.add_initial_revisions(members, connection_of)
    comparisons = dbs.compare_all(members, connection_of, snapshots, connection_of, in_full=in_full)
    members = inflated_dbs.mark_reapplied(members, connection_of, comparisons, forks)
    if in_full:
        members = dbs.with_provenance(members, comparisons, connection_of, forks, snapshots, connection_of)
    combinations = combine(
        members,
        snapshots,
        open_path,
        in_full=in_full,
        compared=comparisons,
        forks=forks,
        hash_key=reading.WAL_HASH_KEY,
        restores=known_restores,
        restored_from=restored_from,
    )
    timelines = snapshot_timelines.group(
        snapshots, open_path, needed=bool(combinations.fits) or not combinations.members_suffice, in_full=in_full
    )
    comparable = inflated_dbs.without_reapplied(members, forks)
    disjoint = wals.compare_disjoint(comparable, connection_of, forks, live=False) if in_full else ()
    return ComparisonResults(
        members=members,
        compared=comparisons,
        combinations=combinations,
        snapshot_timelines=timelines,
        forks=forks,
        disjoint=disjoint,
    )
