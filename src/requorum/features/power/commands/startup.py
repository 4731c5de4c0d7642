"""Start a cluster: wake its hosts, check the disks and clocks, and start the services in order.

A startup can continue from any interrupted shutdown or startup, so it also serves as the rollback of a shutdown.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from requorum.base.errors import Refused, RequorumError, StoppedMidway, Unreachable, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import Reason, merged, reasons_of, texts, with_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.polling import attempts
from requorum.base.shell.shellwords import quote, repeated
from requorum.features.power.commands import machines, shutdown_checks
from requorum.features.power.plans import startup as procedure
from requorum.features.power.steps import power, uncordon, verify_startup
from requorum.hosts import machine
from requorum.hosts.parallel import in_background, parallel_map
from requorum.hosts.system import net
from requorum.inventory.inventory import other_clusters
from requorum.operations import after_recovery, check, hosts, multi_cluster, recover
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.operations.support import run_hosts
from requorum.plans import gates, obstacles
from requorum.plans.choices import Choices, Exclusions
from requorum.plans.model import Plan, PowerSettings
from requorum.reports.plan import PlanReport
from requorum.reports.power import Startup
from requorum.reports.runs import Recovery
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.engine import hints, runbook
from requorum.runs.hooks.journal import with_hooks
from requorum.runs.state import journal as journals
from requorum.runs.state import traces
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import pin_images
from requorum.runs.support import live_guard
from requorum.runs.verify import access
from requorum.survey.evidence.model import STARTUP, Survey
from requorum.verdict.checks import refusals
from requorum.verdict.checks.certificates import expiry_warnings
from requorum.verdict.cluster import shutdown_record

__all__ = [
    "BOOT_SECONDS",
    "ETCD_ONLY_NOTE",
    "SELF_START_SECONDS",
    "UNCHANGED",
    "NotStarted",
    "start_up",
    "start_up_after",
]

BOOT_SECONDS = 600.0
"""Default time to wait for hosts to boot after waking them."""
SELF_START_SECONDS = 60.0
UNCHANGED = "nothing was started or changed"
ETCD_ONLY_NOTE = (
    "Kubernetes was left unchanged because the main cluster is still down; starting the main cluster will also "
    "start Kubernetes"
)


class NotStarted(Refused):
    """Raised when the state of the disks makes it unsafe to start the cluster.

    - ``judged``: the survey and its verdict
    - ``called``: the value of ``--cluster`` that selects this cluster; empty for the main cluster
    """

    default_code = "startup-unsafe"

    def __init__(self, why: str, judged: SurveyAndVerdict, called: str) -> None:
        forced = Hint(
            "; if the disks were changed on purpose, run ",
            suggest("startup", "--force").when("if the data was changed on purpose"),
            " to ignore the state recorded at shutdown",
        )
        hint = Hint(
            "run ",
            suggest("survey", "--verify"),
            " to see the recovery options and what each would lose; rerun ",
            suggest("startup").blocked(),
            " after the recovery",
        )
        hint += forced if shutdown_record.active_record(judged.survey.members) else ""
        super().__init__(why, changed=UNCHANGED, hint=shutdown_record.swapped_disks_hint(judged.survey) or hint)
        self.judged, self.called = judged, called


@dataclass(frozen=True, slots=True, kw_only=True)
class _Precheck:
    """The results of the checks that precede a startup.

    - ``survey``: the original survey; in a forced startup, ``assessment`` holds a copy without the shutdown record
    """

    survey: Survey
    assessment: SurveyAndVerdict
    exclusions: Exclusions
    previous: traces.PreviousRuns
    decision: procedure.Decision
    clock_warnings: Sequence[Reason]
    notes: Sequence[str]


def start_up(
    at: HostSelection,
    operator: Operator,
    wanted: PowerSettings,
    *,
    wake: str = "",
    powered_off: Sequence[str] = (),
    take_over: bool = False,
    opened: Sequence[ClusterAccess] = (),
) -> Iterator[Startup]:
    """Check every cluster that ``at`` selects, then start each and yield its report. The main cluster starts last.

    - ``wanted``: the startup options; ``force`` ignores wrong clocks and the shutdown record, but not unsafe disks
    - ``wake``: a command that powers on an unreachable host (see :func:`requorum.features.power.commands.machines.wake`)
    - ``powered_off``: hosts or members that are known to be powered off
    - ``take_over``: take over an existing lock; set this only if its holder is known to be dead
    - ``opened``: the result of ``hosts.open_clusters(at)``, if the caller has already opened the clusters

    Raises Refused, Locked or Unreachable before anything is started, and StoppedMidway for a later failure.
    """
    choices = Choices(powered_off=tuple(powered_off))
    started = _start_each(at, operator, wanted, wake, choices, opened, take_over=take_over)
    yield from after_recovery.run_and_report_all(started, at, operator, opened)


def _start_each(
    selection: HostSelection,
    operator: Operator,
    options: PowerSettings,
    wake: str,
    choices: Choices,
    opened: Sequence[ClusterAccess],
    *,
    take_over: bool,
) -> Iterator[Startup]:
    inventory = opened[0].inventory if opened else hosts.select_clusters(selection)[0].inventory()
    inventory.require_hosts("startup", Hint("to start etcd safely, run ", suggest("recover")))
    operator.gate_presence()
    if wake:
        skipped = set(choices.powered_off)
        targets = [host for host in (*inventory.hosts, *inventory.workers) if not {host.name, host.member} & skipped]
        machines.wake_unreachable(wake, targets, selection)
        selection = replace(selection, wait=selection.wait or BOOT_SECONDS)
    with (
        contextlib.nullcontext([*opened]) if opened else hosts.open_clusters(selection, choices.powered_off) as clusters
    ):
        workers = {host.name for host in clusters[0].inventory.workers}
        choices = replace(choices, powered_off=tuple(name for name in choices.powered_off if name not in workers))
        prechecks, done = list[_Precheck](), list[str]()
        for cluster_access in clusters:
            with multi_cluster.cluster_error_context(cluster_access, clusters):
                prechecks.append(
                    precheck := _run_precheck(cluster_access, options, choices, selection.tell, take_over=take_over)
                )
                operator.gate_name(precheck.assessment.verdict.cluster)
        for cluster_access, precheck in reversed([*zip(clusters, prechecks, strict=True)]):
            with multi_cluster.cluster_error_context(cluster_access, clusters, done):
                report = _start(
                    cluster_access, precheck, operator, options, choices, selection.tell, take_over=take_over
                )
            done.append(f"{report.cluster} is up")
            yield report


def start_up_after(
    run: str, at: HostSelection, operator: Operator, *, take_over: bool = False, without: Sequence[str] = ()
) -> Startup:
    """Start the cluster in order to roll back a shutdown or resume a startup.

    In both cases, a new startup runs on the reachable hosts of the original run. See
    :func:`requorum.operations.recover.resume` for the parameters.

    Raises UsageError if ``run`` was already rolled back or is a finished startup. Raises Refused if the cluster was
    shut down again after ``run``.
    """
    operator.gate_presence()
    with recover.open_run(run, at, without) as journal:
        assert journal.connections is not None
        plan = journal.plan
        if journal.state == journals.ROLLED_BACK or (journal.state and plan.kind == "startup"):
            raise UsageError(f"run {run} is already {journal.state}", hint=hints.hint(journal))
        inventory = after_recovery.inherit_hooks(run_hosts.inventory_from_plan(plan), plan, at)
        cluster_access = ClusterAccess(
            inventory=inventory, connections=journal.connections, programs=hosts.binaries_for_plan(plan, at)
        )
        options = plan.power if plan.kind == "startup" else PowerSettings(kubeconfig=plan.power.kubeconfig)
        choices = Choices(powered_off=(*journal.absent, *plan.powered_off))
        if plan.kind == "shutdown":
            _require_latest_shutdown(plan, surveys.survey_hosts(cluster_access, (), choices.powered_off, in_full=False))
        precheck = _run_precheck(cluster_access, options, choices, at.tell, take_over=take_over)
        report = _start(cluster_access, precheck, operator, options, choices, at.tell, take_over=take_over)
        if plan.kind == "startup":
            journal.write(journals.FINISHED, successor=report.run)
        elif not journal.absent:
            journal.write(journals.ROLLED_BACK)
    return after_recovery.run_and_report(report, at, operator)


def _require_latest_shutdown(plan: Plan, survey: Survey) -> None:
    last = shutdown_record.active_record(survey.members)
    if last and last.run != plan.run and last.serial >= plan.power.serial:
        raise Refused(
            f"the cluster has since been shut down again by {last.by} (run {last.run})",
            code="shut-down-since",
            changed=UNCHANGED,
            hint=Hint("run ", suggest("startup"), " to start the cluster anyway"),
        )


def _run_precheck(
    cluster_access: ClusterAccess,
    options: PowerSettings,
    choices: Choices,
    notify: Callable[[str], object],
    *,
    take_over: bool,
) -> _Precheck:
    """Decide how to start a cluster, without changing anything.

    Raises Refused if starting is unsafe, Locked if another run holds a lock, and Unreachable if a required host is
    down.
    """
    names = _reachable_hosts(cluster_access, choices)
    connections = [cluster_access.connections[name] for name in names]
    with in_background(lambda: parallel_map(machine.time_service, connections)) as time_services:
        survey = shutdown_record.accept_short_wals(_survey_when_settled(cluster_access, choices, notify))
    services = dict(zip(names, time_services.result(), strict=True))
    exclusions = plans.exclusions_for(cluster_access, survey, choices)
    previous = traces.read_previous_runs(survey, cluster_access.connections, take_over=take_over)
    assessment = surveys.assess(shutdown_record.without_records(survey) if options.force else survey)
    clocks, notes = _check_clocks(survey, services, force=options.force)
    decision = procedure.decide(
        assessment.survey, assessment.verdict, interrupted=previous.interrupted, forced=options.force
    )
    if decision.action == "refuse":
        raise NotStarted(decision.reason, assessment, cluster_access.inventory.cluster_option)
    if decision.action == "start":
        _require_startable(assessment, decision.start)
    return _Precheck(
        survey=survey,
        assessment=assessment,
        exclusions=exclusions,
        previous=previous,
        decision=decision,
        clock_warnings=clocks,
        notes=notes,
    )


def _start(
    cluster_access: ClusterAccess,
    precheck: _Precheck,
    operator: Operator,
    options: PowerSettings,
    choices: Choices,
    notify: Callable[[str], object],
    *,
    take_over: bool,
    attempts_left: int = 3,
) -> Startup:
    survey, assessment, decision = precheck.survey, precheck.assessment, precheck.decision
    if problem := access.check_on_disk(survey, cluster_access.connections):
        notify(f"warning: {problem.text}")  # only warn: an outdated password must not keep the cluster down
    if decision.action == "recover":
        notify(decision.reason)
        try:
            recovery = recover.start_run(
                plans.plan_from_survey(cluster_access, assessment, choices),
                cluster_access,
                operator,
                take_over=take_over,
            )
        except live_guard.ClusterLive:
            if attempts_left == 1:
                raise
            notify("etcd has already started on its own")
            precheck = _run_precheck(cluster_access, options, choices, notify, take_over=take_over)
            return _start(
                cluster_access,
                precheck,
                operator,
                options,
                choices,
                notify,
                take_over=take_over,
                attempts_left=attempts_left - 1,
            )
        report = _finish_after_recovery(recovery, cluster_access, operator, options, choices)
        recovery_warnings = [reason for reason in reasons_of(recovery) if reason.code != "nodes-cordoned"]
        updated = replace(report, found=decision.reason, recovery=recovery)
        return with_warnings(updated, merged(recovery_warnings, reasons_of(report)))
    run, bin_dir = plans.new_run_id() + STARTUP, cluster_access.programs.folder if cluster_access.programs else ""
    stopped = (
        other_clusters(cluster_access.inventory).keys()
        - shutdown_checks.other_clusters(cluster_access, survey, SELF_START_SECONDS).keys()
    )
    main = cluster_access.inventory.main
    options = replace(
        options, cordoned=shutdown_record.cordoned_nodes(survey), etcd_only=main is not None and main.cluster in stopped
    )
    plan = procedure.startup_plan(
        assessment.survey,
        assessment.verdict,
        decision,
        options,
        run=run,
        bin_dir=bin_dir,
        stopped_units=precheck.previous.stopped,
    )
    warnings = [
        *reasons_of(plan),
        *precheck.clock_warnings,
        *expiry_warnings(check.certificates_by_host(cluster_access, survey), time.time()),
    ]
    warnings += [
        Reason(
            code="host-left-out",
            subject=name,
            text=f"{name} was skipped; rerun `requorum startup` when the host is back",
        )
        for name in precheck.exclusions.powered_off
        if name in cluster_access.connections.names()
    ]
    warnings += [
        Reason(
            code="cluster-not-started",
            subject=name,
            text=f"cluster {name} shares these hosts and is not running; run "
            f"`requorum startup --cluster {quote(name)}` to start it",
        )
        for name in sorted(() if main else stopped)
    ]
    plan = with_warnings(
        replace(
            plan,
            powered_off=tuple(
                name for name in precheck.exclusions.powered_off if name in assessment.verdict.unsurveyed
            ),
        ),
        warnings,
    )
    plan = with_hooks(plan, cluster_access.inventory)
    planned = PlanReport(survey=assessment.survey, verdict=assessment.verdict, plan=runbook.with_commands(plan))
    operator.show(planned)
    operator.gate(f"This will start cluster {plan.cluster}.", plan.cluster)
    journal = recover.create_run(planned, cluster_access.connections)
    recover.execute_run(journal, cluster_access.programs, operator, fresh=True, take_over=take_over)
    return _report(journal, (*precheck.notes, *[ETCD_ONLY_NOTE] * options.etcd_only))


def _finish_after_recovery(
    recovery: Recovery, cluster_access: ClusterAccess, operator: Operator, options: PowerSettings, choices: Choices
) -> Startup:
    """Run the remaining startup steps, such as uncordoning nodes, after a recovery has started etcd."""
    confirmed = replace(operator, yes=True, confirm=recovery.cluster, show=lambda _: None)
    try:
        return _start(
            cluster_access,
            _run_precheck(cluster_access, options, choices, str, take_over=False),
            confirmed,
            options,
            choices,
            str,
            take_over=False,
        )
    except RequorumError as err:
        raise StoppedMidway(
            err.message,
            changed=f"run {recovery.run} started etcd and the services that depend on it; nodes may still be cordoned",
            hint=Hint("run ", suggest("startup"), " to finish"),
        ) from err


def _reachable_hosts(cluster_access: ClusterAccess, choices: Choices) -> list[str]:
    """Return the names of the reachable hosts. Raises Unreachable if a host is down but was not declared powered off.

    If a ``--powered-off`` argument is a member name or ID, its host is not known yet, so Unreachable is raised only if
    every host is down.
    """

    def error_of(name: str) -> Unreachable | None:
        try:
            cluster_access.connections[name].call(net.read_clock)
        except (RequorumError, OSError) as err:
            return err if isinstance(err, Unreachable) else None  # the survey reports any other error
        return None

    all_hosts = [host.name for host in cluster_access.inventory.hosts]
    names = [name for name in all_hosts if name not in choices.powered_off]
    errors = {
        name: error for name, error in zip(names, parallel_map(error_of, names), strict=True) if error is not None
    }
    reasons = {name: error.message for name, error in errors.items()}
    if errors and len(errors) == len(names):
        hint = errors[names[0]].advice
        raise Unreachable(f"no host can be reached: {'; '.join(reasons.values())}", changed=UNCHANGED, hint=hint)
    # Mapping a member's name or ID to its host requires the survey.
    if errors and set(choices.powered_off) <= set(all_hosts):
        raise _unreachable_error(reasons, choices)
    return [name for name in names if name not in errors]


def _unreachable_error(reasons: Mapping[str, str], choices: Choices) -> Unreachable:
    flags = repeated("--powered-off", (*choices.powered_off, *reasons))
    return Unreachable(
        "; ".join(reasons.values()) or "no etcd host is reachable",
        changed=UNCHANGED,
        hint="use `--wait 10m` to wait for hosts that are booting, or `--wake COMMAND` to power them on"
        + (
            Hint(
                "; run ",
                suggest("startup", *flags).when("if the hosts are powered off"),
                " to start only the reachable hosts",
            )
            if reasons
            else ""
        ),
    )


def _survey_when_settled(cluster_access: ClusterAccess, choices: Choices, notify: Callable[[str], object]) -> Survey:
    """Survey every disk in full. While etcd is still starting, repeat the survey for up to ``SELF_START_SECONDS``."""
    for attempt, _ in enumerate(attempts(SELF_START_SECONDS, 1)):
        survey = surveys.survey_hosts(cluster_access, (), choices.powered_off, in_full=True, stores=False)
        refusals.require_no_distribution(survey)
        unreachable = {host.name: host.unreachable for host in survey.hosts if host.unreachable}
        if attempt == 0 and (unreachable or not survey.members):
            raise _unreachable_error(unreachable, choices)
        if not procedure.is_starting_up(survey):
            break
        if attempt == 0:
            notify("waiting for etcd, which is already starting")
    return survey


def _check_clocks(
    survey: Survey, services: Mapping[str, machine.TimeService], *, force: bool
) -> tuple[list[Reason], list[str]]:
    """Return warnings about wrong clocks and notes about unsynchronized ones.

    Raises Refused for a wrong clock, unless ``force`` is set or etcd is already serving.
    """
    wrong = [
        Reason(
            code="clock-wrong",
            subject=name,
            text=f"{name}: {problem} ({services[name].summary or services[name].fault})",
        )
        for name, problem in procedure.wrong_clocks(survey).items()
    ]
    if wrong and not force and not gates.members_with_leader(survey):
        raise Refused(
            "a wrong clock would make certificates, tokens and leases expire too early or too late: "
            f"{'; '.join(texts(wrong))}",
            code="clock-wrong",
            changed=UNCHANGED,
            hint="set the clock with `chronyc makestep` or `date -s`, then rerun this command; if the clock is "
            "correct, add `--force`",
        )
    unsynchronized = [name for name, service in services.items() if service.summary and not service.synchronized]
    return wrong, [
        f"the time service has not yet synchronized the clock on {', '.join(unsynchronized)}"
    ] if unsynchronized else []


def _require_startable(assessment: SurveyAndVerdict, names: Sequence[str]) -> None:
    blockers = "; ".join(procedure.start_blockers(assessment.survey, names))
    other = Refused(blockers, code="start-blocked", changed=UNCHANGED, hint="fix the problem, then rerun this command")
    obstacles.require_none(
        assessment.survey, assessment.verdict, names, other=other if blockers else None, code="start-blocked"
    )


def _report(journal: Journal, notes: Sequence[str]) -> Startup:
    plan, outcomes = journal.plan, power.outcomes(journal)
    verification, nodes = (
        verify_startup.STEP.result_in(journal) or verify_startup.StartupCheck(),
        uncordon.STEP.result_in(journal) or power.Outcome(),
    )
    report = Startup(
        run=plan.run,
        cluster=plan.cluster,
        found=plan.summary,
        certificate=plan.power.certificate,
        as_certified=verification.as_certified,
        proof=verification.proof,
        uncordoned=nodes.done,
        left_cordoned=nodes.left,
        notes=(*notes, *(text for outcome in outcomes for text in outcome.notes)),
    )
    return with_warnings(
        report,
        (
            *reasons_of(plan),
            *(reason for outcome in outcomes for reason in reasons_of(outcome)),
            *recover.service_warnings(journal),
            *pin_images.warnings(journal),
        ),
    )
