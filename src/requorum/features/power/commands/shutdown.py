"""Shut a cluster down cleanly: stop its services in order, write a shutdown record, and optionally power off the hosts."""

import contextlib
import datetime
import math
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from requorum.base.errors import Locked, RequorumError, Unreachable, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import Reason, add_warnings, reasons_of, with_warnings
from requorum.base.messages.suggestion import suggest
from requorum.features.power import emergency_stop
from requorum.features.power.commands import machines
from requorum.features.power.commands import shutdown_checks as checks
from requorum.features.power.plans import shutdown as procedure
from requorum.features.power.steps import power, record_state
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.hosts.system import net
from requorum.operations import hosts, multi_cluster, recover
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.check import serving_clients
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.plans.choices import Choices
from requorum.plans.model import Plan, PowerSettings
from requorum.reports.plan import PlanReport
from requorum.reports.power import Shutdown
from requorum.reports.runs import IncompleteHost
from requorum.runs.engine import hints, runbook
from requorum.runs.hooks.journal import remember_inventory
from requorum.runs.state import lock, takeover, traces
from requorum.runs.state.journal import Journal
from requorum.survey.evidence.model import SHUTDOWN, Survey
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.survey.member.reading import survey_member
from requorum.verdict.checks import refusals
from requorum.verdict.cluster import shutdown_record

__all__ = [
    "CHECKS_SHARE",
    "CONNECT_SHARE",
    "EMERGENCY_STOP_SHARE",
    "LATER_CLUSTERS_SHARE",
    "MIN_CONNECT_SECONDS",
    "POWER_OFF_SHARE",
    "resume",
    "shut_down",
]

CONNECT_SHARE, CHECKS_SHARE, EMERGENCY_STOP_SHARE, POWER_OFF_SHARE = 0.15, 0.15, 0.25, 0.2
"""The fractions of the ``--within`` time limit allotted to connecting, checks, an emergency stop and powering off."""
LATER_CLUSTERS_SHARE = 0.25
"""The fraction of the remaining shutdown time that is reserved for the clusters after the current one.

A small share is enough, because shutting down the first cluster also stops the shared API servers.
"""
MIN_CONNECT_SECONDS = 5.0


def plan_clusters(
    at: HostSelection,
    worlds: Sequence[ClusterAccess],
    wanted: PowerSettings,
    choices: Choices,
    *,
    back_by: datetime.date | None = None,
    within: float = math.inf,
    take_over: bool = False,
    gate_name: Callable[[str], object] = str,
) -> list[tuple[ClusterAccess, PlanReport]]:
    """Return a shutdown plan for each cluster in ``worlds``. A cluster that is already shut down gets an empty plan.

    - ``wanted``: the shutdown options, such as ``drain``, ``poweroff`` and ``force``
    - ``back_by``: the planned restart date; TLS certificates must be valid through the end of that day (UTC)
    - ``within``: the time limit in seconds; a finite limit implies ``force``
    - ``take_over``: take over an existing lock; set this only if its holder is known to be dead
    - ``gate_name``: called with each cluster's name, and may raise Refused to reject it

    Raises Refused if a safety check fails, Locked if another run holds a lock, and Unreachable if no host responds. In
    a forced shutdown, any cluster after the first is skipped on error, unless another shutdown is already in progress.
    """
    for world in worlds:
        world.inventory.require_hosts("shutdown", Hint("to stop etcd safely, run ", suggest("fence")))
    wanted = replace(wanted, force=wanted.force or math.isfinite(within))
    skipped: list[str] = []

    def plan_cluster(access: ClusterAccess) -> tuple[ClusterAccess, PlanReport] | None:
        first = access is worlds[0]
        options = wanted if first else replace(wanted, drain=0.0, kubeconfig="")
        try:
            with multi_cluster.cluster_error_context(access, worlds):
                planned = _plan(at, access, options, back_by, choices, within, take_over, only_cluster=len(worlds) == 1)
                gate_name(planned.plan.cluster)
        except RequorumError as err:
            if first or not wanted.force or _is_concurrent_shutdown(err):
                raise
            skipped.append(err.message)
            return None
        return access, planned

    # Without a time limit, the operator may be prompted for host keys, which must happen on this thread.
    cluster_plans = [
        *filter(None, map(plan_cluster, worlds) if math.isinf(within) else parallel_map(plan_cluster, worlds))
    ]
    sequenced = procedure.sequence_plans([planned.plan for _, planned in cluster_plans], skipped)
    return [
        (access, replace(planned, plan=plan)) for (access, planned), plan in zip(cluster_plans, sequenced, strict=True)
    ]


def _plan(
    selection: HostSelection,
    access: ClusterAccess,
    options: PowerSettings,
    back_by: datetime.date | None,
    choices: Choices,
    time_limit: float,
    take_over: bool,
    *,
    only_cluster: bool,
) -> PlanReport:
    survey, unresponsive = _survey_within(access, choices, time_limit)
    refusals.require_no_distribution(survey)
    if not options.force:  # a forced shutdown only warns, because the power may be about to fail
        surveys.require_files_in_place(survey)
    verdict, absent = surveys.assess(survey).verdict, (*choices.powered_off, *unresponsive)
    workers = takeover.workers_of(access.inventory)
    worker_names = {worker.name for worker in workers}
    off = tuple(name for name in absent if name not in worker_names)
    exclusions = plans.exclusions_for(access, survey, replace(choices, powered_off=off))
    try:
        previous = traces.read_previous_runs(survey, access.connections, take_over=take_over)
    except RequorumError as err:
        if math.isinf(time_limit) or _is_concurrent_shutdown(err):
            raise
        previous = traces.PreviousRuns()
    others = (
        checks.other_clusters(access, survey, max(CHECKS_SHARE * time_limit, MIN_CONNECT_SECONDS))
        if only_cluster
        else {}
    )
    options = replace(
        options,
        cordoned=shutdown_record.cordoned_nodes(survey),
        not_stopped=checks.unsurveyed_running_members(access, survey),
        shared=tuple(sorted({name for names in others.values() for name in names})),
        workers=tuple(host for host in workers if host.name not in choices.powered_off),
    )
    neighbor_warnings = procedure.check_other_clusters(others, options)
    run, bin_dir = plans.new_run_id() + SHUTDOWN, access.programs.folder if access.programs else ""
    remember_inventory(run, access.inventory)  # rolling back a shutdown runs a startup, which needs the hooks
    if procedure.is_shut_down(survey, options) and not previous.interrupted:
        empty_plan = with_warnings(
            replace(procedure.base_plan(survey, verdict, {}, run, bin_dir, ()), kind="shutdown", power=options),
            neighbor_warnings,
        )
        return PlanReport(survey=survey, verdict=verdict, plan=empty_plan)
    plans.require_powered_off(access, survey, () if options.force else exclusions.powered_off)
    objections = [
        Reason(code="host-not-stopped", subject=name, text=f"the services on {name} cannot be stopped: {cause}")
        for name, cause in unresponsive.items()
    ]
    objections += procedure.find_risks(survey, verdict, exclusions)
    objections += checks.check_workers(selection, options, back_by) if math.isinf(time_limit) else ()
    try:
        cluster_objections, warnings, kubernetes = call_with_timeout(
            lambda: checks.check_cluster(access, survey, options, back_by), CHECKS_SHARE * time_limit
        )
    except (RequorumError, OSError) as err:
        cluster_objections = [
            Reason(code="checks-incomplete", text=f"the pre-shutdown checks could not be completed: {err}")
        ]
        warnings, kubernetes = [], False
    cordon = kubernetes and (bool(options.drain) or not options.suspend)
    options = replace(options, cordon=cordon, drain=options.drain * cordon)
    plan = procedure.shutdown_plan(
        survey,
        verdict,
        options,
        [*objections, *cluster_objections],
        run=run,
        bin_dir=bin_dir,
        stopped_units=previous.stopped,
    )
    plan = add_warnings(plan, *warnings, *neighbor_warnings)
    if plan.power.snapshot and (urls := [store.url for store in access.inventory.backups.stores]):
        selection.tell(f"note: if time allows, the snapshot is copied to {', '.join(urls)} after etcd has stopped")
    return PlanReport(survey=survey, verdict=verdict, plan=runbook.with_commands(plan))


def _survey_within(access: ClusterAccess, choices: Choices, time_limit: float) -> tuple[Survey, dict[str, str]]:
    """Survey the cluster within the time limit. Also return the hosts that were skipped as unreachable or hung."""
    off = choices.powered_off
    if math.isinf(time_limit):
        return surveys.survey_hosts(access, (), off, in_full=False), {}
    targets = [host for host in access.inventory.hosts if host.name not in off]
    seconds = max(CONNECT_SHARE * time_limit, MIN_CONNECT_SECONDS)
    unresponsive = machines.unresponsive_hosts(
        targets, lambda host: access.connections[host.name].call(net.read_clock), seconds
    )

    def survey_responsive() -> tuple[Survey, dict[str, str]]:
        without = dict(unresponsive) if len(unresponsive) < len(targets) else {}
        return surveys.survey_hosts(access, (), (*off, *without), in_full=False), without

    with contextlib.suppress(TimeoutError):
        return call_with_timeout(survey_responsive, seconds)
    unresponsive |= machines.unresponsive_hosts(
        [host for host in targets if host.name not in unresponsive],
        lambda host: survey_member(host, access.connections[host.name], access.programs, in_full=False),
        seconds,
    )
    try:
        return call_with_timeout(survey_responsive, max(time_limit / 2, power.RESERVED_SECONDS))
    except TimeoutError as err:
        raise Unreachable(
            "timed out while detecting which services run on the hosts",
            changed="nothing was stopped",
            hint="run `systemctl poweroff --ignore-inhibitors` on each host",
        ) from err


def _is_concurrent_shutdown(err: Exception) -> bool:
    """Return whether an error means that another shutdown is in progress."""
    # No other kind of run blocks an emergency shutdown, because the coming power cut would harm that run more.
    return isinstance(err, lock.ShuttingDown)


def shut_down(
    at: HostSelection,
    operator: Operator,
    wanted: PowerSettings,
    *,
    back_by: datetime.date | None = None,
    powered_off: Sequence[str] = (),
    within: float = math.inf,
    take_over: bool = False,
) -> Iterator[Shutdown]:
    """Shut down each cluster that ``at`` selects, and yield its report.

    ``powered_off`` has the hosts or members that are known to be powered off. See :func:`plan_clusters` for the other
    parameters and the planning errors. Raises StoppedMidway if a step fails. A forced shutdown instead stops as much as
    possible, and reports what may still be running.
    """
    choices = Choices(powered_off=tuple(powered_off))
    operator.gate_presence()
    deadline = time.monotonic() + within
    stop_deadline = deadline - POWER_OFF_SHARE * within if wanted.poweroff and math.isfinite(within) else deadline
    if math.isfinite(within):  # the power is failing: a missing password file must not prevent the shutdown
        at = replace(at, etcd_auth=replace(at.etcd_auth, optional=True))
    with hosts.open_clusters(at, choices.powered_off) as clusters:
        cluster_plans = plan_clusters(
            at,
            clusters,
            wanted,
            choices,
            back_by=back_by,
            within=within,
            take_over=take_over,
            gate_name=operator.gate_name,
        )
        for _, planned in cluster_plans:
            if planned.plan.phases or planned.plan.power.poweroff:
                operator.show(planned)
                operator.gate(procedure.announcement(planned.plan), planned.plan.cluster)
        reports: list[Shutdown] = []
        uploads: dict[int, Callable[[Shutdown, float], Shutdown]] = {}
        yielded = 0
        last_access, last_planned = cluster_plans[-1]
        try:
            for access, planned in cluster_plans:
                if not uploads:
                    yield from reports[yielded:]
                    yielded = len(reports)
                now = time.monotonic()
                limit = (
                    stop_deadline if access is last_access else now + (1 - LATER_CLUSTERS_SHARE) * (stop_deadline - now)
                )
                done = [
                    f"{earlier.cluster} is {'partially ' * bool(earlier.left)}shut down"
                    for earlier in reports
                    if not earlier.already
                ]
                if planned.plan.phases and (access.inventory.backups.stores or access.inventory.backups.problem):
                    from requorum.features.backups.commands.shutdown_upload import ShutdownUpload  # slow to import

                    clients = serving_clients(access, planned.survey)
                    uploads[len(reports)] = ShutdownUpload(access, planned.plan, clients).run
                with multi_cluster.cluster_error_context(access, clusters, done):
                    reports.append(_execute(planned, access, operator, limit, take_over=take_over))
            for position, upload in uploads.items():  # only now, so that no cluster waits for another's upload
                reports[position] = upload(reports[position], stop_deadline)
        except (RequorumError, OSError, KeyboardInterrupt):
            yield from _without_unsafe(reports)[yielded:]
            raise
        yield from reports[yielded:-1]
        if last_planned.plan.power.poweroff:
            reports[-1] = machines.power_off(last_planned.plan, last_access.connections, at, reports[-1], deadline)
        yield _without_unsafe(reports)[-1]


def _without_unsafe(reports: Sequence[Shutdown]) -> list[Shutdown]:
    """Return the reports, with no host listed as safe if any cluster may still be running on it."""
    unsafe = {part.host for report in reports for part in report.left}
    return [replace(report, safe=tuple(name for name in report.safe if name not in unsafe)) for report in reports]


def _execute(
    planned: PlanReport, access: ClusterAccess, operator: Operator, deadline: float, *, take_over: bool
) -> Shutdown:
    if not planned.plan.phases:
        return _already_down_report(planned)
    if planned.plan.power.force:
        return _execute_forced(planned, access, operator, deadline, take_over=take_over)
    journal = recover.create_run(planned, access.connections)
    recover.execute_run(journal, access.programs, operator, fresh=True, take_over=take_over)
    return _report(planned.plan, journal)


def resume(
    run: str, at: HostSelection, operator: Operator, *, take_over: bool = False, without: Sequence[str] = ()
) -> Shutdown:
    """Resume an interrupted shutdown without a time limit. Services restarted by a reboot are stopped again.

    See :func:`requorum.operations.recover.resume` for the parameters. Raises UsageError if the run has already ended.
    """
    with recover.open_run(run, at, without) as journal, recover.translate_errors(journal):
        assert journal.connections is not None
        if journal.state:
            raise UsageError(f"run {run} is already {journal.state}", hint=hints.hint(journal))
        operator.gate(procedure.announcement(journal.plan), journal.plan.cluster)
        leaving = recover.exclude_hosts(journal, without)
        recover.execute_run(
            journal, hosts.binaries_for_plan(journal.plan, at), operator, take_over=take_over, leaving=leaving
        )
        report = _report(journal.plan, journal)
        with contextlib.suppress(RequorumError):
            if at.inventory().backups.stores:
                report = replace(
                    report, notes=(*report.notes, "a resumed shutdown copies nothing to the backup stores")
                )
        if journal.plan.power.poweroff:
            return machines.power_off(journal.plan, journal.connections, at, report, math.inf)
        return report


def _execute_forced(
    planned: PlanReport, access: ClusterAccess, operator: Operator, deadline: float, *, take_over: bool
) -> Shutdown:
    """Execute a forced shutdown, falling back to an emergency stop if the plan fails or runs out of time."""
    plan, journal = planned.plan, None
    limit = deadline - min(EMERGENCY_STOP_SHARE * (deadline - time.monotonic()), power.RESERVED_SECONDS)
    with operator.watch() as watch:
        watched = replace(operator, watch=lambda: contextlib.nullcontext(watch))
        try:
            journal = new_journal = recover.create_run(planned, access.connections)
            call_with_timeout(
                lambda: recover.execute_run(
                    new_journal, access.programs, watched, fresh=True, take_over=take_over, deadline=limit
                ),
                limit - time.monotonic(),
            )
        except (RequorumError, OSError) as err:
            locked = isinstance(err, Locked) if math.isinf(deadline) else _is_concurrent_shutdown(err)
            if locked or (watch.interrupted() and isinstance(err, RequorumError)):
                raise
            cause = "the time limit was reached" if time.monotonic() >= limit else str(err)
        else:
            return _report(plan, journal)
        watch.phase(0, 0, "stop all services on every host immediately")
        not_stopped = emergency_stop.stop_everything(
            plan,
            access.connections,
            min(max(deadline - time.monotonic(), MIN_CONNECT_SECONDS), machines.POWER_OFF_SECONDS),
        )
    report = _report(plan, journal)
    return add_warnings(
        replace(
            report,
            safe=tuple(name for name in report.safe if name not in not_stopped),
            left=(*report.left, *(IncompleteHost(host=name, why=reason) for name, reason in not_stopped.items())),
            notes=(
                *report.notes,
                *["the stopped etcd members are fenced and will not start at boot"] * plan.power.hold,
            ),
        ),
        Reason(code="shutdown-cut-short", text=f"the orderly shutdown was cut short: {cause}"),
    )


def _record_warnings(record: ShutdownRecord) -> list[Reason]:
    return [Reason(code="shutdown-record-doubt", text=text) for text in record.doubts]


def _already_down_report(planned: PlanReport) -> Shutdown:
    record = shutdown_record.active_record(planned.survey.members)
    assert record is not None
    updated = replace(
        _report(planned.plan, None),
        run=record.run,
        certificate=record,
        already=True,
        notes=tuple(f"{host.name} is unreachable" for host in planned.survey.hosts if host.unreachable),
    )
    return with_warnings(updated, (*reasons_of(planned.plan), *_record_warnings(record)))


def _report(plan: Plan, journal: Journal | None) -> Shutdown:
    record = record_state.STEP.result_in(journal) if journal else None
    outcomes = power.outcomes(journal) if journal else []
    unsafe = {*plan.power.not_stopped, *plan.power.shared, *(journal.left_out if journal else ())}
    report = Shutdown(
        run=plan.run,
        cluster=plan.cluster,
        certificate=record,
        suspend=plan.power.suspend,
        safe=tuple(name for wave in procedure.power_off_groups(plan) for name in wave if name not in unsafe),
        left=tuple(
            IncompleteHost(
                host=name, why="not stopped, because the host was unreachable or its deployment was not recognized"
            )
            for name in plan.power.not_stopped
        ),
        notes=tuple(text for outcome in outcomes for text in outcome.notes),
    )
    return with_warnings(
        report,
        (
            *reasons_of(plan),
            *(reason for outcome in outcomes for reason in reasons_of(outcome)),
            *(_record_warnings(record) if record else ()),
        ),
    )
