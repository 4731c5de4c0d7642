"""The on switch: wake the hosts, judge before anything starts, bring everything back in its order. It leads on
from any state that a shutdown or a startup can be interrupted in, so it is also what takes a shutdown back."""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from requorum.deployments import name_resolution
from requorum.errors import Refused, RequorumError, StoppedMidway, Unreachable, UsageError
from requorum.evidence.model import STARTUP, Survey, Unknown
from requorum.hosts import machine
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import net
from requorum.inventory.inventory import neighbours
from requorum.operations import (
    after_recovery,
    check,
    hosts,
    machines,
    multi_cluster,
    recover,
    run_hosts,
    shutdown_checks,
)
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.procedures import gates, shutdown
from requorum.procedures import startup as procedure
from requorum.procedures.model import Plan, Power
from requorum.proof import access
from requorum.reasons import Reason, merged, reasons_of, texts, with_warnings
from requorum.reports.plan import Planned
from requorum.reports.power import Startup
from requorum.reports.runs import Recovery
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.engine import hints, runbook
from requorum.run.hooks import origin
from requorum.run.state import journal as journals
from requorum.run.state import previous_runs
from requorum.run.state.journal import Journal
from requorum.run.steps.common import pin_images
from requorum.run.steps.power import uncordon, verify_startup
from requorum.run.support import live_guard, power
from requorum.shellwords import quote
from requorum.verdict.cluster import shutdown_record

BOOT_SECONDS = 600.0
"""So long hosts that were woken are waited for, unless another time is named."""
COMING_SECONDS = 60.0
UNCHANGED = "nothing was started or changed"
KEPT_BACK = "Kubernetes is left as it is until the main cluster is back: its startup does the rest"


class NotStarted(Refused):
    """the disks do not allow it"""

    default_code = "startup-unsafe"

    def __init__(self, why: str, judged: SurveyAndVerdict, called: str) -> None:
        forced = "; if that was done on purpose: requorum startup --force passes over the certificate"
        hint = "requorum survey --verify says what to type, and what would be lost; after that, requorum startup does the rest"
        hint += forced if shutdown_record.in_force(judged.survey.members) else ""
        super().__init__(why, changed=UNCHANGED, hint=shutdown_record.mixed_up(judged.survey) or hint)
        self.judged, self.called = judged, called


@dataclass(frozen=True, slots=True, kw_only=True)
class _Found:
    """What a startup has looked at, and decided. ``survey`` has the certificate, also where ``judged`` passes over it; ``named``
    are the hosts that are off, with their members; ``clocks`` are warnings."""

    survey: Survey
    judged: SurveyAndVerdict
    named: Sequence[str]
    before: previous_runs.Earlier
    decision: procedure.Decision
    clocks: Sequence[Reason]
    notes: Sequence[str]


def start_up(
    at: HostSelection,
    operator: Operator,
    wanted: Power,
    *,
    wake: str = "",
    powered_off: Sequence[str] = (),
    take_over: bool = False,
    opened: Sequence[ClusterAccess] = (),
) -> Iterator[Startup]:
    """Judge each cluster that is named, then bring them back, the main one last; yields what came of each.

    ``wake`` is a command that switches one host on (:func:`requorum.operations.machines.wake`); it is run for those that do
    not answer. ``wanted.force`` passes over wrong clocks and the certificate, never over the verdict. ``opened`` is what
    :func:`requorum.operations.hosts.opened_each` gave for ``at``, if the caller has opened the hosts already.

    Raises Refused, Locked or Unreachable before anything is started, StoppedMidway after.
    """
    started = _start_each(at, operator, wanted, wake, powered_off, opened, take_over=take_over)
    yield from after_recovery.finish_all(started, at, operator, opened)


def _start_each(
    at: HostSelection,
    operator: Operator,
    wanted: Power,
    wake: str,
    powered_off: Sequence[str],
    opened: Sequence[ClusterAccess],
    *,
    take_over: bool,
) -> Iterator[Startup]:
    operator.gate_presence()
    if wake:
        inventory = hosts.each_cluster(at)[0].inventory()
        skipped = set(powered_off)
        every = [host for host in (*inventory.hosts, *inventory.workers) if not {host.name, host.member} & skipped]
        machines.wake_unreachable(wake, every, at)
        at = replace(at, wait=at.wait or BOOT_SECONDS)
    with contextlib.nullcontext([*opened]) if opened else hosts.opened_each(at, powered_off) as worlds:
        workers = {host.name for host in worlds[0].inventory.workers}
        off = [name for name in powered_off if name not in workers]
        judged, done = list[_Found](), list[str]()
        for world in worlds:
            with multi_cluster.turn_of(world, worlds):
                judged.append(found := _judge(world, wanted, off, at.tell, take_over=take_over))
                operator.gate_name(found.judged.verdict.cluster)
        for world, found in reversed([*zip(worlds, judged, strict=True)]):
            with multi_cluster.turn_of(world, worlds, done):
                report = _start(world, found, operator, wanted, off, at.tell, take_over=take_over)
            done.append(f"{report.cluster} is up")
            yield report


def switch_on_after(
    run: str, at: HostSelection, operator: Operator, *, take_over: bool = False, without: Sequence[str] = ()
) -> Startup:
    """Take a shutdown back, or go on with a startup: a new startup on the hosts of that run that answer."""
    operator.gate_presence()
    with recover.opened(run, at, without) as journal:
        assert journal.connections is not None
        plan = journal.plan
        if journal.state == journals.ROLLED_BACK or (journal.state and plan.kind == "startup"):
            raise UsageError(f"run {run} is {journal.state}", hint=hints.hint(journal))
        inventory = after_recovery.inherit(run_hosts.inventory_of(plan), plan, at)
        world = ClusterAccess(
            inventory=inventory, connections=journal.connections, programs=hosts.programs_of_plan(plan, at)
        )
        wanted = plan.power if plan.kind == "startup" else Power(kubeconfig=plan.power.kubeconfig)
        off = (*journal.absent, *plan.powered_off)
        if plan.kind == "shutdown":
            _gate_later(plan, surveys.survey_hosts(world, (), off, in_full=False))
        found = _judge(world, wanted, off, at.tell, take_over=take_over)
        report = _start(world, found, operator, wanted, off, at.tell, take_over=take_over)
        if plan.kind == "startup":
            journal.write(journals.FINISHED, successor=report.run)
        elif not journal.absent:
            journal.write(journals.ROLLED_BACK)
    return after_recovery.finish(report, at, operator)


def _gate_later(plan: Plan, survey: Survey) -> None:
    last = shutdown_record.in_force(survey.members)
    if last and last.run != plan.run and last.serial >= plan.power.serial:
        raise Refused(
            f"{last.by} has shut the cluster down since, in run {last.run}",
            code="shut-down-since",
            changed=UNCHANGED,
            hint="if that is to end too: requorum startup",
        )


def _judge(
    world: ClusterAccess, wanted: Power, off: Sequence[str], tell: Callable[[str], object], *, take_over: bool
) -> _Found:
    """Changes nothing; raises Refused, Locked or Unreachable where nothing may be started."""
    names = _answering(world, off)
    with ThreadPoolExecutor(max_workers=1) as pool:
        asking = pool.submit(parallel_map, lambda name: machine.time_service(world.connections[name]), names)
        survey = shutdown_record.vouched(_surveyed(world, off, tell))
    services = dict(zip(names, asking.result(), strict=True))
    named = plans.with_members(world, survey, off)
    before = previous_runs.look(survey, world.connections, take_over=take_over)
    judged = surveys.judged(shutdown_record.ignored(survey) if wanted.force else survey)
    clocks, notes = _clocks(survey, services, force=wanted.force)
    decision = procedure.decide(judged.survey, judged.verdict, interrupted=before.interrupted, forced=wanted.force)
    if decision.way == "refuse":
        raise NotStarted(decision.why, judged, world.inventory.called)
    if decision.way == "start":
        _gate_obstacles(world, survey, decision.start)
    return _Found(
        survey=survey, judged=judged, named=named, before=before, decision=decision, clocks=clocks, notes=notes
    )


def _start(
    world: ClusterAccess,
    found: _Found,
    operator: Operator,
    wanted: Power,
    off: Sequence[str],
    tell: Callable[[str], object],
    *,
    take_over: bool,
    looks: int = 3,
) -> Startup:
    survey, judged, decision = found.survey, found.judged, found.decision
    if problem := access.check_on_disk(survey, world.connections):
        tell(f"warning: {problem.text}")  # no refusal: an outdated password must not keep the cluster down after a boot
    if decision.way == "recover":
        tell(decision.why)
        try:
            recovery = recover.begin(
                plans.from_verdict(world, judged, powered_off=off), world, operator, take_over=take_over
            )
        except live_guard.Lives:
            if looks == 1:
                raise
            tell("etcd has come up by itself meanwhile")
            found = _judge(world, wanted, off, tell, take_over=take_over)
            return _start(world, found, operator, wanted, off, tell, take_over=take_over, looks=looks - 1)
        rest = _after(recovery, world, operator, wanted, off)
        said = [reason for reason in reasons_of(recovery) if reason.code != "nodes-cordoned"]
        updated = replace(
            rest,
            found=decision.why,
            recovery=recovery,
        )
        return with_warnings(updated, merged(said, reasons_of(rest)))
    run, tools = plans.new_run() + STARTUP, world.programs.folder if world.programs else ""
    stopped = neighbours(world.inventory).keys() - shutdown_checks.other_clusters(world, survey, COMING_SECONDS).keys()
    main = world.inventory.main
    wanted = replace(
        wanted, cordoned=shutdown_record.cordoned(survey), etcd_only=main is not None and main.cluster in stopped
    )
    plan = procedure.startup_plan(
        judged.survey, judged.verdict, decision, wanted, run=run, tools=tools, ran=found.before.ran
    )
    warnings = [*reasons_of(plan), *found.clocks, *shutdown.expiring(check.certificates_of(world, survey), time.time())]
    warnings += [
        Reason(
            code="host-left-out", subject=name, text=f"{name} was left out: type requorum startup again when it is back"
        )
        for name in found.named
        if name in world.connections.names()
    ]
    warnings += [
        Reason(
            code="cluster-not-started",
            subject=name,
            text=f"the cluster {name} is on these hosts too, and does not run: requorum startup --cluster {quote(name)}",
        )
        for name in sorted(() if main else stopped)
    ]
    plan = with_warnings(
        replace(
            plan,
            powered_off=tuple(name for name in found.named if name in judged.verdict.unsurveyed),
        ),
        warnings,
    )
    plan = origin.with_hooks(plan, world.inventory)
    planned = Planned(survey=judged.survey, verdict=judged.verdict, plan=runbook.written_out(plan))
    operator.show(planned)
    operator.gate(f"This starts {plan.cluster}.", plan.cluster)
    journal = recover.begun(planned, world.connections)
    recover.carry_out(journal, world.programs, operator, fresh=True, take_over=take_over)
    return _report(journal, (*found.notes, *[KEPT_BACK] * wanted.etcd_only))


def _after(recovery: Recovery, world: ClusterAccess, operator: Operator, wanted: Power, off: Sequence[str]) -> Startup:
    """What only a startup does, once a start as is has run with all the precautions of a recovery."""
    agreed = replace(operator, yes=True, confirm=recovery.cluster, show=lambda _: None)
    try:
        return _start(
            world, _judge(world, wanted, off, str, take_over=False), agreed, wanted, off, str, take_over=False
        )
    except RequorumError as err:
        raise StoppedMidway(
            err.message,
            changed=f"run {recovery.run} has started etcd and what stands on it; nodes may still be cordoned",
            hint="requorum startup does the rest",
        ) from err


def _answering(world: ClusterAccess, off: Sequence[str]) -> list[str]:
    """Return the hosts that answer. Raise Unreachable before any disk is read if one is silent that cannot be among ``off``."""

    def error_of(name: str) -> Unreachable | None:
        try:
            world.connections[name].call(net.clock)
        except (RequorumError, OSError) as err:
            return err if isinstance(err, Unreachable) else None  # the survey reports any other error
        return None

    every = [host.name for host in world.inventory.hosts]
    names = [name for name in every if name not in off]
    errors = {
        name: error for name, error in zip(names, parallel_map(error_of, names), strict=True) if error is not None
    }
    reasons = {name: error.message for name, error in errors.items()}
    if errors and len(errors) == len(names):
        hint = errors[names[0]].hint
        raise Unreachable(f"no host can be reached: {'; '.join(reasons.values())}", changed=UNCHANGED, hint=hint)
    if errors and set(off) <= set(every):  # only the survey can tell which host a member's name or ID means
        raise _unreachable(reasons, off)
    return [name for name in names if name not in errors]


def _unreachable(reasons: Mapping[str, str], off: Sequence[str]) -> Unreachable:
    flags = "".join(f" --powered-off {quote(name)}" for name in (*off, *reasons))
    return Unreachable(
        "; ".join(reasons.values()) or "no member's host answers",
        changed=UNCHANGED,
        hint="--wait 10m waits for hosts that are booting, --wake COMMAND switches them on"
        + (f"; to start the others: requorum startup{flags}" if reasons else ""),
    )


def _surveyed(world: ClusterAccess, off: Sequence[str], tell: Callable[[str], object]) -> Survey:
    """Every disk in full; members that are starting by themselves are given some time first."""
    deadline = time.monotonic() + COMING_SECONDS
    survey = surveys.survey_hosts(world, (), off, in_full=True)
    silent = {host.name: host.unreachable for host in survey.hosts if host.unreachable}
    if silent or not survey.members:
        raise _unreachable(silent, off)
    if procedure.coming_up(survey):
        tell("etcd is starting by itself: waiting for it")
    while procedure.coming_up(survey) and time.monotonic() < deadline:
        time.sleep(1)
        survey = surveys.survey_hosts(world, (), off, in_full=True)
    return survey


def _clocks(
    survey: Survey, services: Mapping[str, machine.TimeService], *, force: bool
) -> tuple[list[Reason], list[str]]:
    """Warnings and notes; raises Refused for a wrong clock while nothing runs by it yet."""
    wrong = [
        Reason(code="clock-wrong", subject=name, text=f"{name}: {why} ({services[name].says or services[name].fault})")
        for name, why in procedure.wrong_clocks(survey).items()
    ]
    if wrong and not force and not gates.living(survey):
        raise Refused(
            f"certificates, tokens and leases would go by a wrong time: {'; '.join(texts(wrong))}",
            code="clock-wrong",
            changed=UNCHANGED,
            hint="set it (chronyc makestep, or date -s), then type the command again; if it is right after all: --force",
        )
    adrift = [name for name, service in services.items() if service.says and not service.synchronised]
    return wrong, [f"no time service has synchronised the clock of {', '.join(adrift)} yet"] if adrift else []


def _gate_obstacles(world: ClusterAccess, survey: Survey, names: Sequence[str]) -> None:
    if found := [*procedure.obstacles(survey, names), *_lost_addresses(world, survey, names)]:
        raise Refused(
            "; ".join(found),
            code="start-blocked",
            changed=UNCHANGED,
            hint="put that right, then type the command again",
        )


def _lost_addresses(world: ClusterAccess, survey: Survey, names: Sequence[str]) -> Iterator[str]:
    for member in survey.members:
        by = member.deployment
        if member.name not in names or isinstance(by, Unknown) or member.known_config is None:
            continue
        on_host = not by.image or "kubelet.service" in by.units
        for address in (
            name_resolution.not_its_own(world.connections[member.host], member.known_config) if on_host else ()
        ):
            yield (
                f"{member.host} no longer has the address {address}, at which {member.name} listens (give it back; or change "
                f"etcd's configuration, and type requorum recover)"
            )


def _report(journal: Journal, notes: Sequence[str]) -> Startup:
    plan, said = journal.plan, power.outcomes(journal)
    back, nodes = verify_startup.STEP.of(journal) or verify_startup.Back(), uncordon.STEP.of(journal) or power.Outcome()
    report = Startup(
        run=plan.run,
        cluster=plan.cluster,
        found=plan.summary,
        certificate=plan.power.certificate,
        as_certified=back.as_certified,
        proof=back.proof,
        uncordoned=nodes.done,
        left_cordoned=nodes.left,
        notes=(*notes, *(text for one in said for text in one.notes)),
    )
    return with_warnings(
        report,
        (
            *reasons_of(plan),
            *(reason for one in said for reason in reasons_of(one)),
            *recover.service_warnings(journal),
            *pin_images.warnings(journal),
        ),
    )
