"""Delete what a host still keeps of a run that was cleaned up while the host was down.

Most members no longer have the run's plan, and one host's copy is not trusted. So the paths come from a survey, in which each
host speaks only for itself.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.deployments import kinds
from requorum.errors import Refused, RequorumError
from requorum.evidence.model import MemberEvidence, Unknown
from requorum.hosts.system import cleanup, files
from requorum.operations import hosts, records, run_hosts
from requorum.operations import survey as surveys
from requorum.operations.blockers import Blockers
from requorum.operations.hosts import ClusterAccess
from requorum.procedures import names
from requorum.reports.runs import Cleaned
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.engine import newer_data
from requorum.run.engine.newer_data import NewerData
from requorum.run.history import data_extent, run_order
from requorum.run.history.data_extent import Location
from requorum.run.state import lock, traces
from requorum.run.steps.common import pin_images

NOT_REMOVED = "nothing was removed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Remains:
    """A run's files on the hosts of ``members``. The hosts in ``left`` were not read. ``cluster`` is the current name."""

    run: str
    cluster: str
    members: tuple[MemberEvidence, ...]
    left: tuple[str, ...]
    newer: NewerData | None
    blockers: Blockers

    @property
    def hosts(self) -> tuple[str, ...]:
        """The hosts on which files are deleted."""
        return tuple(member.host for member in self.members)


def find(run: str, world: ClusterAccess, without: Sequence[str]) -> Remains | None:
    """Survey the hosts, and return :func:`in_survey`."""
    return in_survey(run, world, surveys.judged(surveys.survey_hosts(world, (), without, in_full=False)), without)


def in_survey(run: str, world: ClusterAccess, judged: SurveyAndVerdict, without: Sequence[str]) -> Remains | None:
    """Return what is left of a run, or None unless most members have forgotten it and some host keeps its plan."""
    survey, blockers = judged.survey, Blockers(world, judged)
    standing = blockers.standing(run)
    gone = [names.of_survey(survey).host(name, "--without") for name in without]
    members = tuple(member for member in survey.members if member.host in standing.hosts and member.host not in gone)
    if not standing.forgotten or not members:
        return None
    return Remains(
        run=run,
        cluster=judged.verdict.cluster,
        members=members,
        left=tuple(dict.fromkeys([*gone, *(host.name for host in survey.hosts if host.unreachable)])),
        newer=_newer(run, blockers, members, gone),
        blockers=blockers,
    )


def gate(remains: Remains) -> None:
    """Refuse while the run has a fence or a lock anywhere, or another run has locked a host with its files."""
    for item in remains.blockers.items():
        own = item.run == remains.run
        if item.host and (own or (item.kind == "lock" and item.host in remains.hosts)):
            raise Refused(
                f"{item.host}: {item.what}" + (f" ({item.run})" if item.run else ""),
                code="member-fenced" if item.kind == "fence" else "other-run-active",
                changed=NOT_REMOVED,
                hint=f"first run: {item.command}" if item.command else "let that run end, then rerun this command",
            )
    for member in remains.members:
        if isinstance(member.deployment, Unknown):
            raise Refused(
                f"{member.host} may still be fenced by this run: {member.deployment.unknown}",
                code="deployment-unknown",
                changed=NOT_REMOVED,
                hint="fix the cause, then rerun this command",
            )


def delete(remains: Remains) -> Cleaned:
    """Delete the run's pins and files. The directory with the plan goes last, so an interrupted cleanup can be repeated."""
    run, kept = remains.run, []
    for member in remains.members:
        assert member.layout
        assert member.known_deployment
        host, place = remains.blockers.world.connections[member.host], member.layout
        if traces.runs_pods(remains.blockers.survey, member.host):
            pin_images.unpin(host, run)
        kinds.of(member.known_deployment).remove_set_aside(host, member.known_deployment, run)
        for work in reversed(traces.work_dirs(place)):
            stays = host.call(cleanup.remove_run, work / run, Path(place.data_dir), Path(place.wal_dir))
            kept += [f"{member.host}: {path}" for path in stays]
            host.call(files.remove_made, work / lock.BUSY)
            host.call(files.remove_if_empty, work)
    return Cleaned(
        run=run, rolled_back=False, kept=tuple(kept), left=remains.left, newer=remains.newer, only_on=remains.hosts
    )


def _newer(run: str, blockers: Blockers, members: Sequence[MemberEvidence], gone: Sequence[str]) -> NewerData | None:
    """Return the data that the cluster may lack: all of it, unless this machine's record of the run proves otherwise."""
    data = tuple(location for member in members for location in _data(run, blockers.world, member))
    if not data:
        return None
    why = "the other members no longer know this run, so nothing proves that the cluster includes this"
    with contextlib.suppress(RequorumError, OSError):
        world = blockers.world
        journal = records.finished_journal(run, world.connections, hosts.absent(world.connections, gone))
        if journal is not None:
            context = run_hosts.context_of(journal, world.where)
            if set(data) <= set(newer_data.kept_data(context)):
                return newer_data.find(
                    context, data_extent.current(context, verify=True), run_order.later_runs(journal)
                )
    return NewerData(cause="undetermined", why=why, locations=data)


def _data(run: str, world: ClusterAccess, member: MemberEvidence) -> list[Location]:
    """Return the run's snapshots on a member's host, and its data dirs that are not empty."""
    assert member.layout
    host = world.connections[member.host]
    paths = [
        work / run / name for work in traces.work_dirs(member.layout) for name in host.call(files.names_in, work / run)
    ]
    return [
        Location(host=member.host, path=str(path))
        for path in paths
        if (path.suffix == ".db" and path.name != "empty.db")
        or (path.name.removesuffix("-wal") in cleanup.TREES and host.call(files.names_in, path))
    ]
