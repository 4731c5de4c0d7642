"""The off switch: check, plan, stop everything in its order, certify the disks, and switch the machines off."""

import contextlib
import datetime
import math
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from requorum.errors import Locked, RequorumError, Unreachable, UsageError
from requorum.evidence.model import SHUTDOWN, Survey
from requorum.evidence.shutdown_record import PowerOff
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.hosts.system import net
from requorum.operations import hosts, machines, multi_cluster, recover
from requorum.operations import plan as plans
from requorum.operations import shutdown_checks as checks
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.procedures import shutdown as procedure
from requorum.procedures.model import Plan, Power
from requorum.reasons import Reason, add_warnings, reasons_of, with_warnings
from requorum.reports.plan import Planned
from requorum.reports.power import Shutdown
from requorum.reports.runs import PartLeft
from requorum.run.engine import emergency_stop, hints, runbook
from requorum.run.hooks import origin
from requorum.run.state import lock, previous_runs, takeover
from requorum.run.state.journal import Journal
from requorum.run.steps.power import record_state
from requorum.run.support import power
from requorum.survey import gather
from requorum.verdict.cluster import shutdown_record

REACH, CHECKS, LAST_RESORT, MACHINES = 0.15, 0.15, 0.25, 0.2
"""The shares of a time limit: to reach the hosts, for the checks, kept for the last resort, and kept for the machines to go."""
LATER = 0.25
"""Of the time that is left, the share of the clusters that come after one. Their writers are stopped by then."""
LEAST_REACH_SECONDS = 5.0


def plan_shutdown(
    at: HostSelection,
    worlds: Sequence[ClusterAccess],
    wanted: Power,
    *,
    back_by: datetime.date | None = None,
    powered_off: Sequence[str] = (),
    within: float = math.inf,
    take_over: bool = False,
    gate_name: Callable[[str], object] = str,
) -> list[tuple[ClusterAccess, Planned]]:
    """What would be done, cluster by cluster; a plan without phases for one that is shut down already. Certificates must last
    until the end of the day ``back_by``. ``within`` (seconds) forces it, and bounds what is waited for.

    Raises Refused, Locked or Unreachable. Forced, only the first cluster does: no other keeps that from being stopped.
    """
    wanted = replace(wanted, force=wanted.force or math.isfinite(within))
    passed_over: list[str] = []

    def one(world: ClusterAccess) -> tuple[ClusterAccess, Planned] | None:
        first = world is worlds[0]
        own = wanted if first else replace(wanted, drain=0.0, kubeconfig="")
        try:
            with multi_cluster.turn_of(world, worlds):
                planned = _plan(at, world, own, back_by, powered_off, within, take_over, alone=len(worlds) == 1)
                gate_name(planned.plan.cluster)
        except RequorumError as err:
            if first or not wanted.force or _must_yield(err):
                raise
            passed_over.append(err.message)
            return None
        return world, planned

    # With time to spare the operator may be asked for host keys, and that takes this thread.
    every = [*filter(None, map(one, worlds) if math.isinf(within) else parallel_map(one, worlds))]
    in_turn = procedure.in_turn([planned.plan for _, planned in every], passed_over)
    return [(world, replace(planned, plan=plan)) for (world, planned), plan in zip(every, in_turn, strict=True)]


def _plan(
    at: HostSelection,
    world: ClusterAccess,
    wanted: Power,
    back_by: datetime.date | None,
    powered_off: Sequence[str],
    within: float,
    take_over: bool,
    *,
    alone: bool,
) -> Planned:
    survey, silent = _surveyed(world, powered_off, within)
    verdict, absent = surveys.judged(survey).verdict, (*powered_off, *silent)
    workers = takeover.workers_of(world.inventory)
    worker_names = {worker.name for worker in workers}
    off = plans.with_members(world, survey, [name for name in absent if name not in worker_names])
    try:
        before = previous_runs.look(survey, world.connections, take_over=take_over)
    except RequorumError as err:
        if math.isinf(within) or _must_yield(err):
            raise
        before = previous_runs.Earlier()
    others = checks.other_clusters(world, survey, max(CHECKS * within, LEAST_REACH_SECONDS)) if alone else {}
    wanted = replace(
        wanted,
        cordoned=shutdown_record.cordoned(survey),
        not_stopped=checks.answering_unseen(world, survey),
        shared=tuple(sorted({name for names in others.values() for name in names})),
        workers=tuple(host for host in workers if host.name not in powered_off),
    )
    beside = procedure.running_beside(others, wanted)
    run, tools = plans.new_run() + SHUTDOWN, world.programs.folder if world.programs else ""
    origin.remember(run, world.inventory)  # rolling a shutdown back is a startup
    if procedure.is_down(survey, wanted) and not before.interrupted:
        down = with_warnings(
            replace(
                procedure.base_plan(survey, verdict, {}, run, tools, ()),
                kind="shutdown",
                power=wanted,
            ),
            beside,
        )
        return Planned(survey=survey, verdict=verdict, plan=down)
    plans.gate_powered_off(world, survey, () if wanted.force else off)
    against = [
        Reason(code="host-not-stopped", subject=name, text=f"what runs on {name} is not stopped: {why}")
        for name, why in silent.items()
    ]
    against += procedure.objections(survey, verdict, off)
    against += checks.check_workers(at, wanted, back_by) if math.isinf(within) else ()
    try:
        more, pointed_out, kubernetes = call_with_timeout(
            lambda: checks.check_cluster(world, survey, wanted, back_by), CHECKS * within
        )
    except (RequorumError, OSError) as err:
        more = [Reason(code="checks-incomplete", text=f"not everything was checked: {err}")]
        pointed_out, kubernetes = [], False
    cordon = kubernetes and (bool(wanted.drain) or not wanted.suspend)
    wanted = replace(wanted, cordon=cordon, drain=wanted.drain * cordon)
    made = procedure.shutdown_plan(survey, verdict, wanted, [*against, *more], run=run, tools=tools, ran=before.ran)
    made = add_warnings(made, *pointed_out, *beside)
    return Planned(survey=survey, verdict=verdict, plan=runbook.written_out(made))


def _surveyed(world: ClusterAccess, off: Sequence[str], within: float) -> tuple[Survey, dict[str, str]]:
    """The survey, and the hosts that a time limit does not wait for: one that does not answer, or whose disk hangs."""
    if math.isinf(within):
        return surveys.survey_hosts(world, (), off, in_full=False), {}
    every = [host for host in world.inventory.hosts if host.name not in off]
    seconds = max(REACH * within, LEAST_REACH_SECONDS)
    silent = machines.silent(every, lambda host: world.connections[host.name].call(net.clock), seconds)

    def look() -> tuple[Survey, dict[str, str]]:
        without = dict(silent) if len(silent) < len(every) else {}
        return surveys.survey_hosts(world, (), (*off, *without), in_full=False), without

    with contextlib.suppress(TimeoutError):
        return call_with_timeout(look, seconds)
    silent |= machines.silent(
        [host for host in every if host.name not in silent],
        lambda host: gather.survey_member(host, world.connections[host.name], world.programs, in_full=False),
        seconds,
    )
    try:
        return call_with_timeout(look, max(within / 2, power.MUST_SECONDS))
    except TimeoutError as err:
        raise Unreachable(
            "no host has told in time what it runs",
            changed="nothing was stopped",
            hint="on each host: systemctl poweroff --ignore-inhibitors",
        ) from err


def _must_yield(err: Exception) -> bool:
    """With the battery draining, only to another shutdown: every other run survives a stop better than a power cut."""
    return isinstance(err, lock.ShuttingDown)


def shut_down(
    at: HostSelection,
    operator: Operator,
    wanted: Power,
    *,
    back_by: datetime.date | None = None,
    powered_off: Sequence[str] = (),
    within: float = math.inf,
    take_over: bool = False,
) -> Iterator[Shutdown]:
    """Carry out what :func:`plan_shutdown` plans, and yield how far each cluster came. Raises StoppedMidway where a step fails;
    forced, it stops what it can instead, and the report says what is left."""
    operator.gate_presence()
    deadline = time.monotonic() + within
    stopped_by = deadline - MACHINES * within if wanted.poweroff and math.isfinite(within) else deadline
    if math.isfinite(within):  # the power is failing: a missing password file must not prevent the shutdown
        at = replace(at, etcd_auth=replace(at.etcd_auth, optional=True))
    with hosts.opened_each(at, powered_off) as worlds:
        every = plan_shutdown(
            at,
            worlds,
            wanted,
            back_by=back_by,
            powered_off=powered_off,
            within=within,
            take_over=take_over,
            gate_name=operator.gate_name,
        )
        for _, planned in every:
            if planned.plan.phases or planned.plan.power.poweroff:
                operator.show(planned)
                operator.gate(procedure.announcement(planned.plan), planned.plan.cluster)
        reports: list[Shutdown] = []
        for world, planned in every:
            now = time.monotonic()
            by = stopped_by if world is every[-1][0] else now + (1 - LATER) * (stopped_by - now)
            done = [f"{one.cluster} is shut down{' in part' * bool(one.left)}" for one in reports if not one.already]
            with multi_cluster.turn_of(world, worlds, done):
                report = _carried_out(planned, world, operator, by, take_over=take_over)
            if planned.plan.power.poweroff:
                report = machines.power_off(planned.plan, world.connections, at, report, deadline)
            unsafe = {part.host for one in reports for part in one.left}
            reports.append(replace(report, safe=tuple(name for name in report.safe if name not in unsafe)))
            yield reports[-1]


def _carried_out(
    planned: Planned, world: ClusterAccess, operator: Operator, deadline: float, *, take_over: bool
) -> Shutdown:
    if not planned.plan.phases:
        return _already(planned)
    if planned.plan.power.force:
        return _hurried(planned, world, operator, deadline, take_over=take_over)
    journal = recover.begun(planned, world.connections)
    recover.carry_out(journal, world.programs, operator, fresh=True, take_over=take_over)
    return _report(planned.plan, journal)


def resume(
    run: str, at: HostSelection, operator: Operator, *, take_over: bool = False, without: Sequence[str] = ()
) -> Shutdown:
    """Go on with a shutdown, without a time limit; what a boot has started since is stopped again."""
    with recover.opened(run, at, without) as journal, recover.by_state(journal):
        assert journal.connections is not None
        if journal.state:
            raise UsageError(f"run {run} is {journal.state}", hint=hints.hint(journal))
        operator.gate(procedure.announcement(journal.plan), journal.plan.cluster)
        leaving = recover.gate_absent(journal, without)
        recover.carry_out(
            journal, hosts.programs_of_plan(journal.plan, at), operator, take_over=take_over, leaving=leaving
        )
        report = _report(journal.plan, journal)
        if journal.plan.power.poweroff:
            return machines.power_off(journal.plan, journal.connections, at, report, math.inf)
        return report


def _hurried(
    planned: Planned, world: ClusterAccess, operator: Operator, deadline: float, *, take_over: bool
) -> Shutdown:
    """The plan while it goes well; else the last resort, in the time that was kept for it."""
    plan, journal = planned.plan, None
    limit = deadline - min(LAST_RESORT * (deadline - time.monotonic()), power.MUST_SECONDS)
    with operator.watch() as watch:
        watched = replace(operator, watch=lambda: contextlib.nullcontext(watch))
        try:
            journal = begun = recover.begun(planned, world.connections)
            call_with_timeout(
                lambda: recover.carry_out(
                    begun, world.programs, watched, fresh=True, take_over=take_over, deadline=limit
                ),
                limit - time.monotonic(),
            )
        except (RequorumError, OSError) as err:
            locked = isinstance(err, Locked) if math.isinf(deadline) else _must_yield(err)
            if locked or (watch.interrupted() and isinstance(err, RequorumError)):
                raise
            why = "the time ran out" if time.monotonic() >= limit else str(err)
        else:
            return _report(plan, journal)
        watch.phase(0, 0, "stop everything at once, each host by itself")
        left = emergency_stop.stop_everything(
            plan, world.connections, min(max(deadline - time.monotonic(), LEAST_REACH_SECONDS), machines.OFF_SECONDS)
        )
    report = _report(plan, journal)
    return add_warnings(
        replace(
            report,
            safe=tuple(name for name in report.safe if name not in left),
            left=(*report.left, *(PartLeft(host=name, why=reason) for name, reason in left.items())),
            notes=(*report.notes, *["etcd is fenced where it was stopped: no boot starts it"] * plan.power.hold),
        ),
        Reason(code="shutdown-cut-short", text=f"the plan was cut short: {why}"),
    )


def _doubts(certificate: PowerOff) -> list[Reason]:
    return [Reason(code="shutdown-record-doubt", text=text) for text in certificate.doubts]


def _already(planned: Planned) -> Shutdown:
    certificate = shutdown_record.in_force(planned.survey.members)
    assert certificate is not None
    updated = replace(
        _report(planned.plan, None),
        run=certificate.run,
        certificate=certificate,
        already=True,
        notes=tuple(f"{host.name} does not answer" for host in planned.survey.hosts if host.unreachable),
    )
    return with_warnings(updated, (*reasons_of(planned.plan), *_doubts(certificate)))


def _report(plan: Plan, journal: Journal | None) -> Shutdown:
    certificate = record_state.STEP.of(journal) if journal else None
    said = power.outcomes(journal) if journal else []
    unsafe = {*plan.power.not_stopped, *plan.power.shared, *(journal.left_out if journal else ())}
    report = Shutdown(
        run=plan.run,
        cluster=plan.cluster,
        certificate=certificate,
        suspend=plan.power.suspend,
        safe=tuple(name for wave in procedure.waves(plan) for name in wave if name not in unsafe),
        left=tuple(
            PartLeft(host=name, why="it was not stopped: its host was not reached, or not understood")
            for name in plan.power.not_stopped
        ),
        notes=tuple(text for one in said for text in one.notes),
    )
    return with_warnings(
        report,
        (
            *reasons_of(plan),
            *(reason for one in said for reason in reasons_of(one)),
            *(_doubts(certificate) if certificate else ()),
        ),
    )
