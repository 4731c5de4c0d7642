"""Set and lift manual fences, which keep etcd and the services that write to it from starting."""

import contextlib
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum.base.errors import Locked, Refused, RequorumError, Unreachable, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.shell.shellwords import quote
from requorum.deployments import kinds, kubelet
from requorum.deployments.controlplane import components
from requorum.deployments.run_names import held_by, is_power_run
from requorum.deployments.values import MANUAL_FENCE_PREFIX
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.operations.support.blockers import Blockers
from requorum.plans import gates
from requorum.plans.choices import Choices
from requorum.reports.runs import FenceRow, Fences
from requorum.runs.state import journal, lock, traces
from requorum.runs.steps.common import pin_images, start
from requorum.runs.support import leftover_fences
from requorum.survey.evidence.member_state import describe_not_examined
from requorum.survey.evidence.model import HostEvidence, MemberEvidence, Survey, Unknown
from requorum.verdict.checks import refusals
from requorum.verdict.checks.live_cluster import may_be_serving
from requorum.verdict.cluster.wal_checks import is_running
from requorum.verdict.explain.text import describe_serving

__all__ = [
    "Target",
    "fence",
]

Target = MemberEvidence | HostEvidence


class _EtcdStillFencedError(Exception):
    """Raised when a member's etcd must stay fenced because ``run`` ended without returning the member to service.

    ``released`` lists the services and locks that were released on the host.
    """

    def __init__(self, run: str, released: Sequence[str]) -> None:
        super().__init__(run)
        self.run, self.released = run, tuple(released)


def fence(world: ClusterAccess, operator: Operator, *, powered_off: Sequence[str] = ()) -> Fences:
    """Stop etcd and the services that write to it on every host, and keep them from starting, even after a reboot.

    Each etcd fence is verified by trying to start etcd. Hosts in ``powered_off`` are skipped. A failure on one host is
    reported in the result and does not affect the others.

    Raises Refused if a running etcd still uses data files that were deleted or moved, or if the cluster is live and the
    operator does not confirm. Raises Unreachable if no host responds.
    """
    assessment = surveys.assess(surveys.survey_hosts(world, (), powered_off, in_full=False))
    refusals.require_no_distribution(assessment.survey)
    surveys.require_files_in_place(assessment.survey)
    serving, verdict = gates.members_with_leader(assessment.survey), assessment.verdict
    has_quorum = verdict.has_quorum
    if serving or has_quorum:
        _confirm_outage(verdict.cluster, verdict.summary if has_quorum else describe_serving(serving), operator)
    elif may_be_serving(assessment.survey) and any(map(is_running, assessment.survey.members)):
        _confirm_outage(verdict.cluster, describe_not_examined(assessment.survey), operator, certain=False)
    for member in assessment.survey.members:
        if member.known_deployment and (
            refusal := kinds.takeover_refusal(world.connections[member.host], member.known_deployment)
        ):
            raise refusal
    name = next(iter(_member_fences(assessment.survey)), f"{MANUAL_FENCE_PREFIX}{plans.new_run_id()}")
    rows = _run_on_all(world, _targets(assessment.survey), partial(_fence, name))
    return Fences(lifted=False, hosts=tuple(rows))


def lift_fences(world: ClusterAccess, choices: Choices, *, run: str = "", options: Sequence[str] = ()) -> Fences:
    """Lift the fences set by :func:`fence` and restart the services.

    This also clears the locks, kubelet fences and control plane fences left by runs that have ended. Member starts are
    staggered, because etcd members that start together can block while querying each other.

    - ``run``: a run ID; release only that run's fences, locks and pinned container images, even if the members have no
      record of the run
    - ``options``: command-line options that select these hosts, to append to suggested commands

    Raises Refused if ``run`` identifies an unfinished run, another cluster's run, or a manual fence.
    """
    survey = surveys.survey_hosts(world, (), choices.powered_off, in_full=False)
    blockers = Blockers(world, surveys.assess(survey), options)
    if run:
        _require_liftable(blockers, run)
        rows = _run_on_all(world, _targets(survey), partial(_lift_run, survey, run))
    else:
        is_finished = leftover_fences.finished_in(survey, world.connections)
        rows = _run_on_all(
            world, _targets(survey), partial(_lift, _manual_fences(blockers), is_finished), start.STAGGER_SECONDS
        )
    members = {member.host: member.name for member in survey.members}
    rows = [replace(row, command=blockers.way_back(members[row.host])) if row.kept_by else row for row in rows]
    return Fences(lifted=True, hosts=tuple(rows))


def _manual_fences(blockers: Blockers) -> tuple[str, ...]:
    """Return the names of the manual fences to lift, which are normally those on this cluster's etcd members.

    If no member has one, return all manual fences on the hosts except those of other clusters. Such fences remain if
    ``requorum fence --lift`` was interrupted after unfencing etcd but before unfencing Kubernetes.
    """
    manual = {fence.run for fence in blockers.fences if fence.run.startswith(MANUAL_FENCE_PREFIX)}
    return _member_fences(blockers.survey) or tuple(run for run in manual if not blockers.is_neighbours(run))


def _require_liftable(blockers: Blockers, run: str) -> None:
    if not journal.is_run_name(run):
        raise UsageError(f"{run!r} is not a valid run ID", hint="run `requorum status` to list the runs")
    blockers.note_neighbours([run])
    if blockers.is_unfinished(run) or blockers.is_neighbours(run) or run.startswith(MANUAL_FENCE_PREFIX):
        command = blockers.releasing(run, "")
        raise Refused(
            f"--run cannot lift the fences of {run}, because they were set by {blockers.origin(run)}",
            code="run-unfinished",
            changed="nothing was changed",
            hint=Hint("run ", *Hint(command).commands, " instead") if command else "wait for the run to finish",
        )


def _lift_run(survey: Survey, run: str, connection: Connection, target: Target) -> str:
    released = _release_leftovers(run.__eq__, connection, target)
    if traces.runs_pods(survey, connection.name) and run in traces.pins(connection):
        pin_images.unpin(connection, run)
        released.append("the pinned container images")
    return f"released {', '.join(released)}" if released else "found nothing from this run to release on this host"


def _member_fences(survey: Survey) -> tuple[str, ...]:
    """Return the names of the manual fences on this cluster's etcd members."""
    # kubelet and the API servers are not consulted, because another cluster may have fenced them too.
    runs = [member.known_deployment.fenced_by for member in survey.members if member.known_deployment]
    return tuple(dict.fromkeys(run for run in runs if run.startswith(MANUAL_FENCE_PREFIX)))


def _targets(survey: Survey) -> list[Target]:
    return [*survey.members, *(host for host in survey.hosts if "etcd" not in host.roles)]


def _confirm_outage(cluster: str, summary: str, operator: Operator, *, certain: bool = True) -> None:
    text = f"fencing {'would' if certain else 'may'} take down a live cluster: {summary}"
    if not operator.yes and not operator.attended:
        raise Refused(
            text, code="cluster-live", hint=f"add `--yes --confirm {quote(cluster)}` to fence the cluster anyway"
        )
    operator.gate(text, cluster)


def _run_on_all(
    access: ClusterAccess, targets: Sequence[Target], action: Callable[[Connection, Target], str], stagger: float = 0.0
) -> list[FenceRow]:
    """Run ``action`` on all hosts in parallel, ``stagger`` seconds apart, and return each host's result or error."""

    def run_on_host(number: int, target: Target) -> FenceRow:
        time.sleep(stagger * number)
        name = target.host if isinstance(target, MemberEvidence) else target.name
        try:
            return FenceRow(host=name, ok=True, what=action(access.connections[name], target))
        except _EtcdStillFencedError as kept:
            prefix = f"released {', '.join(kept.released)}; " if kept.released else ""
            description = (
                f"{prefix}etcd stays fenced because run {kept.run} ended without returning this member to service"
            )
            return FenceRow(host=name, ok=False, what=description, kept_by=kept.run, released=kept.released)
        except Unreachable as err:
            return FenceRow(host=name, ok=False, what=f"unreachable: {err.message}")
        except Locked as err:
            return FenceRow(host=name, ok=False, what=err.with_advice.text)
        except (RequorumError, OSError) as err:
            return FenceRow(host=name, ok=False, what=str(err))

    return parallel_map(lambda numbered: run_on_host(*numbered), enumerate(targets))


def _require_unlocked(connection: Connection, member: MemberEvidence) -> None:
    if member.known_place and connection.call(files.check_exists, Path(member.known_place.work) / "lock.json"):
        with contextlib.suppress(RequorumError):
            if is_power_run(lock.read_at(connection, Path(member.known_place.work) / "lock.json").get("run", "")):
                return  # a shutdown or a startup lifts only its own fences
        raise Locked(
            f"{member.name} was skipped because it is locked by a run", hint="run `requorum status` for details"
        )


def _fence(run: str, connection: Connection, target: Target) -> str:
    affected = []
    if isinstance(target, MemberEvidence):
        _require_unlocked(connection, target)
    if _uses_systemd(target):
        found = components.find(connection)
        components.fence(connection, found, run)
        affected = components.short_names([component for component in found if not component.fenced_by])
    if isinstance(target, HostEvidence):
        return f"fenced {', '.join(affected) or 'nothing'}"
    if isinstance(target.deployment, Unknown):
        raise RequorumError(target.deployment.unknown)
    driver = kinds.driver_for(target.deployment)
    fenced_by = driver.fenced_by(connection, target.deployment)
    driver.fence(connection, target.deployment, fenced_by or run)
    directories = [Path(directory) for directory in dict.fromkeys((target.data_dir, target.wal_dir)) if directory]
    driver.stop(connection, target.deployment, directories)
    etcd = target.known_tools.etcd if target.known_tools else "etcd"
    driver.verify_fence(connection, target.deployment, Path(etcd), directories)
    return f"fenced {', '.join(['etcd', *affected])}" if not fenced_by else f"already fenced by {fenced_by}"


def _release_leftovers(is_finished: leftover_fences.IsFinished, connection: Connection, target: Target) -> list[str]:
    """Clean up a host after finished runs by removing their lock and their fences on Kubernetes services.

    Return a list of what was released. If a finished run left a fence on etcd itself, that fence stays in place and
    _EtcdStillFencedError is raised.
    """
    released = leftover_fences.release(connection, is_finished) if _uses_systemd(target) else []
    if isinstance(target, HostEvidence) or target.known_deployment is None:
        return released
    fenced = is_finished(target.known_deployment.fenced_by)
    if target.known_place and (run := leftover_fences.stale_lock(connection, target.known_place, is_finished)):
        if not fenced and kubelet.UNIT in target.known_deployment.units:  # a fenced pod needs its image pinned
            pin_images.unpin(connection, run)
        connection.call(files.remove_created, Path(target.known_place.work, "lock.json"))
        released.append("the lock")
    if fenced:
        raise _EtcdStillFencedError(target.known_deployment.fenced_by, released)
    return released


def _lift(names: Sequence[str], is_finished: leftover_fences.IsFinished, connection: Connection, target: Target) -> str:
    """Lift the manual fences in ``names`` on one host, and return a description of the result."""
    affected = _release_leftovers(is_finished, connection, target)
    # List the services first: restoring a static pod also lifts kubelet's fence, but kubelet must still be started.
    found = components.find(connection) if _uses_systemd(target) else ()
    if isinstance(target, MemberEvidence):
        _require_unlocked(connection, target)
        if isinstance(target.deployment, Unknown):
            raise RequorumError(target.deployment.unknown)
        driver = kinds.driver_for(target.deployment)
        fenced_by = driver.fenced_by(connection, target.deployment)
        if run := held_by(fenced_by):
            raise RequorumError(
                f"etcd is fenced by the partial rollback of run {run}; run `requorum status` for details"
            )
        if fenced_by and not fenced_by.startswith(MANUAL_FENCE_PREFIX):
            raise RequorumError(
                f"etcd is fenced by run {fenced_by}; run `requorum rollback {quote(fenced_by)}` to undo that run"
            )
        if fenced_by:
            if hazard := kinds.start_hazard(connection, target.deployment):
                raise RequorumError(
                    f"etcd stays fenced: {hazard}; run `requorum recover` or, if a quorum is serving, "
                    f"`requorum member replace {quote(target.name)}`"
                )
            if refusal := kinds.takeover_refusal(connection, target.deployment):
                raise RequorumError(f"etcd stays fenced: {refusal.with_advice.text}")
            should_start = target.deployment.wanted
            driver.restore_config(connection, target.deployment, fenced_by)
            if should_start and target.known_tools:
                driver.start(connection, target.deployment, Path(target.known_tools.etcd))
            elif should_start and target.deployment.image and not driver.STARTS_WHEN_UNFENCED:
                driver.start(connection, target.deployment, Path("etcd"))  # the binary is in the image
            advice = (
                ""
                if not target.deployment.traits.manual_start
                else " (no service manager runs this etcd, so start it manually)"
            )
            affected.append(f"etcd{advice}")
    if fenced := [component for component in found if set(names) & set(component.fences)]:
        components.release(connection, fenced, names)
        affected += components.short_names([*components.services_in(fenced), *components.pods_in(fenced)])
    return f"released {', '.join(affected)}" if affected else "the host was not fenced"


def _uses_systemd(target: Target) -> bool:
    return isinstance(target, HostEvidence) or (
        target.known_deployment is not None and target.known_deployment.supervised
    )
