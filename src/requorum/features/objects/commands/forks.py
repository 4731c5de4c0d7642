"""Group the sources of a verdict by timeline, and compare their objects as ``requorum diff`` does.

The data is copied to this machine, after a notice, and nothing on the hosts is changed.
"""

import contextlib
import os
from dataclasses import dataclass, field
from pathlib import Path

from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.features.objects import forks
from requorum.features.objects.catalog import Catalog
from requorum.features.objects.commands import source_files
from requorum.features.objects.forks import ForkPoint
from requorum.features.objects.history import reading
from requorum.features.objects.history.model import History
from requorum.features.objects.reports import Fork, ForkComparison, Side
from requorum.hosts.location import Location
from requorum.operations.hosts import ClusterAccess
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.losses import source_states
from requorum.survey.datafiles import workspace
from requorum.survey.datafiles.files import DataFiles, files_of
from requorum.survey.evidence import timelines
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.verdict.model import SNAPSHOT, Source

MAX_SOURCES = 8
"""The maximum number of sources to read. A search for backups can find many."""
MAX_DB_BYTES = 1 << 30
"""The size of the largest db that is copied without being asked for."""


@dataclass(eq=False)
class _Data:
    """The best source with one db, or a member that supplies none, such as one that runs as a cluster of its own.

    ``history`` is None if it was not read, and ``problem`` then says why.
    """

    number: int
    source: Source | None
    member: MemberEvidence | None
    db: Location
    history: History | None = None
    problem: str = ""
    damaged: bool = False
    points: "dict[_Data, ForkPoint]" = field(default_factory=dict)

    @property
    def name(self) -> str:
        """The name of the member or snapshot in the survey's comparisons."""
        if self.member:
            return self.member.name
        return self.source.base if self.source else ""

    @property
    def rank(self) -> tuple[bool, int]:
        """The position in the verdict's order."""
        return self.source is None, self.number

    @property
    def revision(self) -> int:
        """The last revision that was read, or else the predicted one."""
        if self.history:
            return self.history.revision
        return self.source.revision if self.source else 0

    def fork_point(self, other: "_Data") -> ForkPoint | None:
        """Return the last write shared with ``other``, or None if either was not read."""
        if self.history and other.history and other not in self.points:
            self.points[other] = other.points[self] = forks.find_point(self.history, other.history)
        return self.points.get(other)


def find_fork(access: ClusterAccess, judged: SurveyAndVerdict) -> Fork | None:
    """Compare the timelines among which the operator can choose. Return None if there is only one.

    The members may be running. A side that cannot be read gets a reason in place of its comparison.
    """
    survey = judged.survey
    found = _best_per_db(judged) if judged.verdict.offers_choice else []
    if len(found) < 2 or not _may_differ(found, judged):
        return None
    # Members come first, because it is their data that a choice replaces.
    found.sort(key=lambda data: data.member is None)
    read, omitted = found[:MAX_SOURCES], found[MAX_SOURCES:]
    # The copies are its own, because a later step must not take them for the members' current files.
    with contextlib.suppress(Exception), files_of(access.connections).with_own_copies() as files:
        if any(not files.host(data.db.host).local and not _is_too_large(data, survey) for data in read):
            access.where.tell(workspace.copies_note("To compare the sources"))
        for data in read:
            _read(data, survey, files)
        best, *others = _group(read, survey)
        if others:
            comparisons = tuple(_compare(best, other, survey) for other in others)
            return Fork(comparisons=comparisons, omitted=tuple(data.number for data in omitted))
    return None


def _best_per_db(judged: SurveyAndVerdict) -> list[_Data]:
    members = {member.name: member for member in judged.survey.members}
    found: dict[tuple[str, Location], _Data] = {}
    verdict = judged.verdict
    for number, source in enumerate(verdict.sources, 1):
        if verdict.divergent_sources and source not in verdict.options:
            continue
        if source.salvage and any(data.name == source.member for data in found.values()):
            continue  # a better source already stands for this member
        db = Location(source.host, source.db)  # a member's WAL alone is a source without a db, and may be another side
        found.setdefault((source.member, db), _Data(number, source, members.get(source.member), db))
    for member in members.values():
        if member.sound_db:
            db = Location(member.host, member.sound_db.path)
            found.setdefault((member.name, db), _Data(0, None, member, db))
    return [*found.values()]


def _may_differ(found: list[_Data], judged: SurveyAndVerdict) -> bool:
    """Return False if the verdict is undecided for a reason that has nothing to do with the data."""
    if judged.verdict.rule_code not in ("live-at-risk", "leader-without-quorum", "members-not-examined"):
        return True
    members = [data.member for data in found if data.member]
    return not all(_are_one_timeline(members[0], member, judged.survey) for member in members)


def _is_too_large(data: _Data, survey: Survey) -> bool:
    db = source_states.surveyed_db(survey, data.db.host, data.db.path)
    return db is not None and db.total_size > MAX_DB_BYTES


def _read(data: _Data, survey: Survey, files: DataFiles) -> None:
    if _is_too_large(data, survey):
        data.problem = f"its db is larger than {MAX_DB_BYTES >> 30} GiB"
        return
    try:
        if data.member and _is_read_by_name(data):
            host, wal_dir = files.host(data.member.host), Path(data.member.wal_dir)
            found = reading.files_of_member(files, host, Path(data.db.path), wal_dir, data.member.name)
        else:
            assert data.source
            found = source_files.files_of_source(data.source, survey, files)
        data.history = reading.read_files(found, past=False)
        data.damaged = bool(found.problems)
    except Exception as err:  # a description must never stop a recovery
        reason = err.strerror if isinstance(err, OSError) else files.as_given(str(err))
        data.problem = reason or type(err).__name__


def _is_read_by_name(data: _Data) -> bool:
    """Return whether the data is a member's current files. Those of a serving member have changed since the survey."""
    if data.source is None:
        return True
    status = data.member.known_live if data.member else None
    return status is not None and bool(status.leader) and bool(data.source.db) and not data.source.salvage


def _group(found: list[_Data], survey: Survey) -> list[list[_Data]]:
    """Return the sides, and the sources of each, in the verdict's order."""
    sides: list[list[_Data]] = []
    for data in sorted(found, key=lambda data: (-data.revision, data.rank)):
        continuing = [side for side in sides if _continues(side[0], data, survey)]
        if not continuing:
            sides.append([data])
        elif len(continuing) == 1:  # data from before the fork point belongs to no side
            continuing[0].append(data)
    ranked = [sorted(side, key=lambda data: data.rank) for side in sides]
    return sorted(ranked, key=lambda side: side[0].rank)


def _continues(head: _Data, data: _Data, survey: Survey) -> bool:
    """Return whether ``head`` has every write of ``data``, whose revision is not higher."""
    point = head.fork_point(data)
    if point and point.diverged:
        return False
    is_prefix = point is not None and point.exact
    if is_prefix and head.revision == data.revision:
        return True
    if (
        head.member
        and data.member
        and head.member is not data.member
        and head.member.known_log
        and data.member.known_log
    ):
        # A member that was restored or wiped is a side even if it has written nothing since, so that its lack shows.
        return _are_one_timeline(head.member, data.member, survey)
    if is_prefix:
        return True
    # Compaction has removed the proof, so only the survey's comparisons can tell.
    fits = [fit for fit in survey.fits if (fit.base, fit.follows) == (data.name, head.name)]
    if fits:
        return fits[0].confirmed
    names = {head.name, data.name}
    return any(names <= {*timeline.snapshots} for timeline in survey.snapshot_timelines)


def _are_one_timeline(first: MemberEvidence, second: MemberEvidence, survey: Survey) -> bool:
    """Return whether the WALs of two members are known to belong to one cluster, and show no fork."""
    if not (first.known_log and second.known_log) or first.known_log.cluster_id != second.known_log.cluster_id:
        return False
    return any(timelines.is_on_timeline(*pair, survey.forks) for pair in ((first, second), (second, first)))


def _compare(first: list[_Data], second: list[_Data], survey: Survey) -> ForkComparison:
    a, b = first[0], second[0]
    problems = [f"cannot read {data.name or data.number}: {data.problem}" for data in (a, b) if data.problem]
    point, divergence = a.fork_point(b), None
    if point and a.history and b.history:
        divergence = forks.describe(Catalog(a.history), Catalog(b.history), point, damaged=a.damaged or b.damaged)
    return ForkComparison(
        first=_side(first),
        second=_side(second),
        command=_diff_command(a, b, survey),
        divergence=divergence,
        problem=problems[0] if problems else "",
    )


def _side(sources: list[_Data]) -> Side:
    return Side(number=sources[0].number, members=tuple(sorted({data.member.name for data in sources if data.member})))


def _diff_command(a: _Data, b: _Data, survey: Survey) -> Suggestion:
    """Return the command that lists the differences. It surveys again to find a source by its ID."""
    operands = [_operand(data) for data in (a, b)]
    options: list[str] = []
    if any(
        data.source and data.source.pieces for data in (a, b)
    ):  # a merged WAL may need a snapshot that the operator named
        named = [
            item for item in survey.snapshots if not item.found and item.data_origin == "file" and item.readable_db
        ]
        for snapshot in named:
            options += ["--snapshot", str(Location(snapshot.host, snapshot.path))]
    return suggest("diff", operands[0], operands[1], *options, purpose="list every difference")


def _operand(data: _Data) -> str:
    source = data.source
    if source is None or _is_read_by_name(data):  # the ID of a serving member's source changes with its writes
        assert data.member
        # A file with the member's name would be read in its place.
        return str(Location(data.member.host, data.member.data_dir)) if os.path.lexists(data.name) else data.name
    return str(data.db) if source.kind == SNAPSHOT and not source.salvage else source.id
