"""Delete a run's remaining files from hosts that were down when the run was cleaned up.

The first cleanup deleted the run's plan from most members, so the remaining copies of the plan cannot be verified
against a majority. The paths to delete come from a survey instead, in which each host reports only its own files.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.hint import Hint
from requorum.deployments import kinds
from requorum.hosts.system import cleanup, files
from requorum.operations import hosts
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.support import records, run_hosts
from requorum.operations.support.blockers import Blockers
from requorum.plans import names
from requorum.reports.runs import Cleaned
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.engine import newer_data
from requorum.runs.engine.newer_data import NewerData
from requorum.runs.history import data_extent, run_order
from requorum.runs.history.data_extent import Location
from requorum.runs.state import lock, traces
from requorum.runs.steps.common import pin_images
from requorum.runs.support import other_clusters
from requorum.survey.evidence.model import MemberEvidence, Unknown

NOT_REMOVED = "nothing was removed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Remains:
    """The files that a run left on hosts that were not included when it was cleaned up.

    - ``cluster``: the cluster's current name
    - ``members``: the members whose hosts still have the files
    - ``left``: the hosts that were skipped or unreachable
    - ``newer``: the data that may be missing from the cluster, if any
    """

    run: str
    cluster: str
    members: tuple[MemberEvidence, ...]
    left: tuple[str, ...]
    newer: NewerData | None
    blockers: Blockers

    @property
    def hosts(self) -> tuple[str, ...]:
        """The hosts that have files to delete."""
        return tuple(member.host for member in self.members)


def find(run: str, world: ClusterAccess, without: Sequence[str]) -> Remains | None:
    """Survey all hosts except those in ``without``, and return the files that a run's cleanup missed, or None."""
    return find_in_survey(run, world, surveys.assess(surveys.survey_hosts(world, (), without, in_full=False)), without)


def find_in_survey(run: str, world: ClusterAccess, judged: SurveyAndVerdict, without: Sequence[str]) -> Remains | None:
    """Use the survey in ``judged`` to find the files that a run's cleanup missed, ignoring the hosts in ``without``.

    This applies only if most members have no record of the run, but at least one host still has its plan. Otherwise,
    return None.
    """
    survey, blockers = judged.survey, Blockers(world, judged)
    run_state = blockers.standing(run)
    excluded = [names.from_survey(survey).host(name, "--without") for name in without]
    members = tuple(
        member for member in survey.members if member.host in run_state.hosts and member.host not in excluded
    )
    if not run_state.forgotten or not members:
        return None
    return Remains(
        run=run,
        cluster=judged.verdict.cluster,
        members=members,
        left=tuple(dict.fromkeys([*excluded, *(host.name for host in survey.hosts if host.unreachable)])),
        newer=_find_newer_data(run, blockers, members, excluded),
        blockers=blockers,
    )


def require_deletable(remains: Remains) -> None:
    """Raise Refused if the run may still hold a fence or lock, or if another run has locked a host to be cleaned up."""
    statuses = {member.name: member.known_live for member in remains.blockers.survey.members}
    served = {name: status.cluster_id for name, status in statuses.items() if status and status.leader}
    other_clusters.require_one(served, NOT_REMOVED)
    for item in remains.blockers.items():
        same_run = item.run == remains.run
        if item.host and (same_run or (item.kind == "lock" and item.host in remains.hosts)):
            raise Refused(
                f"{item.host}: {item.what}" + (f" ({item.run})" if item.run else ""),
                code="member-fenced" if item.kind == "fence" else "other-run-active",
                changed=NOT_REMOVED,
                hint=Hint("run ", item.suggestion, " first")
                if item.suggestion
                else "wait for that run to finish, then rerun this command",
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
    """Delete a run's remaining files, and unpin the container images that the run protected from garbage collection.

    The plan is deleted last, so that an interrupted cleanup can be retried.
    """
    run, kept = remains.run, []
    for member in remains.members:
        assert member.known_place
        assert member.known_deployment
        host, layout = remains.blockers.world.connections[member.host], member.known_place
        if traces.runs_pods(remains.blockers.survey, member.host):
            pin_images.unpin(host, run)
        kinds.driver_for(member.known_deployment).remove_set_aside(host, member.known_deployment, run)
        for work_dir in reversed(traces.work_dirs(layout)):
            preserved = host.call(cleanup.remove_run, work_dir / run, Path(layout.data_dir), Path(layout.wal_dir))
            kept += [f"{member.host}: {path}" for path in preserved]
            host.call(files.remove_created, work_dir / lock.BUSY_FILE)
            host.call(files.remove_if_empty, work_dir)
    return Cleaned(
        run=run, rolled_back=False, kept=tuple(kept), left=remains.left, newer=remains.newer, only_on=remains.hosts
    )


def _find_newer_data(
    run: str, blockers: Blockers, members: Sequence[MemberEvidence], excluded: Sequence[str]
) -> NewerData | None:
    """Return the run's snapshots and set-aside data if they may hold writes that the cluster lacks, or else None.

    The data can be compared with the cluster only if this machine has the run's archived journal. Without that journal,
    all of the data is returned.
    """
    data = tuple(location for member in members for location in _data_locations(run, blockers.world, member))
    if not data:
        return None
    reason = (
        "requorum cannot compare the run's remaining data with the cluster's data: that requires the run's "
        "journal, which the cluster's other hosts no longer have"
    )
    with contextlib.suppress(RequorumError, OSError):
        access = blockers.world
        journal = records.finished_journal(
            run, access.connections, hosts.unavailable_hosts(access.connections, excluded)
        )
        if journal is not None:
            context = run_hosts.make_context(journal, access.where)
            if set(data) <= set(newer_data.kept_data(context)):
                return newer_data.find(
                    context, data_extent.read_current(context, verify=True), run_order.later_runs(journal)
                )
    return NewerData(cause="undetermined", why=reason, locations=data)


def _data_locations(run: str, access: ClusterAccess, member: MemberEvidence) -> list[Location]:
    """Return the locations of the run's snapshots and non-empty data dirs on a member's host."""
    assert member.known_place
    host = access.connections[member.host]
    paths = [
        work_dir / run / name
        for work_dir in traces.work_dirs(member.known_place)
        for name in host.call(files.list_dir, work_dir / run)
    ]
    return [
        Location(host=member.host, path=str(path))
        for path in paths
        if (path.suffix == ".db" and path.name != "empty.db")
        or (path.name.removesuffix("-wal") in cleanup.TREES and host.call(files.list_dir, path))
    ]
