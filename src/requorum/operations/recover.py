"""Plan and execute a recovery, or resume an interrupted one."""

import contextlib
import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

import msgspec

from requorum.base.errors import Refused, RequorumError, StoppedMidway, Unreachable, UsageError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.reasons import Reason, merged, reasons_of, with_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.state import state_directory
from requorum.deployments.run_names import is_power_run
from requorum.hosts.connection import Connections, LocalConnection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import files
from requorum.operations import after_recovery, hosts
from requorum.operations import plan as plans
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.operations.support import lost_source, restart_offer, restore_run, run_hosts, unused_snapshots
from requorum.operations.support.blockers import Blockers
from requorum.plans import leased_keys, repaired_survey
from requorum.plans.choices import Choices
from requorum.plans.model import Plan
from requorum.plans.names import from_plan
from requorum.plans.regressions import find_regressions
from requorum.reports.plan import PlanReport
from requorum.reports.runs import LeftFenced, Recovery, Snapshot
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.engine import execute, hints, precheck, runbook
from requorum.runs.history.data_extent import Location
from requorum.runs.hooks.journal import remember_inventory, without_commands
from requorum.runs.state import journal as journals
from requorum.runs.state import lock, takeover
from requorum.runs.state.journal import Journal
from requorum.runs.steps import hand_back
from requorum.runs.steps.common import finish_snapshot, pin_images, put_back_keys, resurvey, set_aside, start_services
from requorum.runs.steps.repair import update_cluster
from requorum.runs.steps.replace import rejoin
from requorum.runs.steps.restore import drop_leased_keys as drop_step
from requorum.runs.steps.restore import stage
from requorum.runs.support import disk_probe, live_guard, member_api
from requorum.runs.support.context import Context
from requorum.runs.verify import access
from requorum.runs.verify.prove import Proof
from requorum.survey.datafiles.files import files_of
from requorum.survey.evidence.model import Survey
from requorum.verdict.checks import refusals

__all__ = [
    "build_report",
    "confirm_outage",
    "create_run",
    "exclude_hosts",
    "execute_run",
    "open_run",
    "recover",
    "recover_saved",
    "remaining_runbook",
    "require_recovery_run",
    "resolve_hosts",
    "resume",
    "service_warning_texts",
    "service_warnings",
    "start_run",
    "translate_errors",
]


def recover(
    world: ClusterAccess,
    operator: Operator,
    *,
    snapshots: Sequence[str] = (),
    source: str = "",
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    seen_revision: int = 0,
    renew_certificates: bool = False,
    change_address: Sequence[str] = (),
    drop_leased_keys: bool = False,
    repair_files: bool = False,
) -> Recovery:
    """Survey the cluster, plan and execute its recovery, and run the after-recovery hooks.

    See :func:`requorum.operations.plan.plan_recovery` for the keyword arguments and planning errors. Raises Refused if
    a safety check fails or the operator declines, and Locked if another run holds a lock. Raises StoppedMidway if a
    step fails after a change; the run can then be resumed or rolled back.
    """
    choices = Choices(
        snapshots=tuple(snapshots),
        source=source,
        powered_off=tuple(powered_off),
        without=tuple(without),
        seen_revision=seen_revision,
        renew_certificates=renew_certificates,
        change_address=tuple(change_address),
        drop_leased_keys=drop_leased_keys,
        repair_files=repair_files,
    )
    return recover_as_chosen(world, operator, choices)


def recover_as_chosen(
    world: ClusterAccess, operator: Operator, choices: Choices, earlier: SurveyAndVerdict | None = None
) -> Recovery:
    """Run :func:`recover` with the choices as one value. ``earlier`` replaces the survey before the fence."""
    operator.gate_presence()
    planned = plans.plan_as_chosen(world, choices, earlier)
    (report,) = after_recovery.run_and_report_all(
        [start_run(planned, world, operator, is_described=bool(earlier))], world.where, operator, [world]
    )
    if choices.snapshots and planned.plan.source and report.source != planned.plan.source.id:  # changed after fencing
        used = journals.load(report.run).plan.source
        for note in unused_snapshots.notes(choices.snapshots, planned.survey, planned.verdict, used):
            world.where.tell(note)
    return report


def start_run(
    planned: PlanReport,
    world: ClusterAccess,
    operator: Operator,
    *,
    take_over: bool = False,
    is_described: bool = False,
) -> Recovery:
    """Show a new plan, ask for confirmation, and execute it. Hooks are not run.

    Set ``take_over`` only if the holder of an existing lock is known to be dead. ``is_described`` says that the
    operator has just been told what the source holds. Raises Refused, Locked or StoppedMidway.
    """
    if not take_over:
        _require_no_unfinished_run(planned, world)
    operator.show(planned if operator.yes or is_described else plans.with_kept(world, planned))
    for note in planned.notes:
        world.where.tell(note)
    if operator.yes and not planned.plan.restore:  # no prompt will say this
        for line in leased_keys.prompt_lines(planned.plan):
            world.where.tell(line)
    operator.gate_name(planned.plan.cluster)
    confirm_outage(planned.plan, world.connections, world.programs, operator)
    journal = create_run(planned, world.connections)
    with translate_errors(journal), restart_offer.on_failure(journal, world.programs, operator, take_over=take_over):
        return _require_report(execute_run(journal, world.programs, operator, fresh=True, take_over=take_over))


def _require_no_unfinished_run(planned: PlanReport, cluster_access: ClusterAccess) -> None:
    """Raise Locked if an unfinished run holds a lock that the plan needs. Call this before asking for confirmation."""
    blockers = Blockers(cluster_access, SurveyAndVerdict(survey=planned.survey, verdict=planned.verdict))
    members = {member.host: member for member in planned.plan.members}
    for host_lock in blockers.locks:
        if (
            host_lock.host in members
            and blockers.is_unfinished(host_lock.run)
            and (host_lock.live or not is_power_run(host_lock.run))
        ):
            host, member = cluster_access.connections[host_lock.host], members[host_lock.host]
            if lock_info := lock.read(host, member):
                error = lock.locked_error(host, member, lock_info)
                rolling_back = blockers.standing(host_lock.run).state == journals.ROLLING_BACK and not host_lock.live
                # There is no command if the run is live on another host.
                if rolling_back and (command := blockers.finishing(host_lock.run)):
                    text = "the run that holds the lock is partially rolled back; run "
                    error.hint = Hint(text, *Hint(command).commands, " to finish the rollback")
                raise error


def confirm_outage(plan: Plan, connections: Connections, programs: Binaries | None, operator: Operator) -> None:
    """Ask the operator to confirm the outage, after checking that the plan's first step can succeed.

    ``programs`` holds the local etcd binaries, if any. Raises Refused if the operator declines.
    """
    if not operator.yes and plan.kind != "replace member":
        precheck.check(plan, connections, programs)
    if plan.restore:
        restore_run.confirm(plan, operator)
    else:
        operator.gate_outage(plan)


def create_run(planned: PlanReport, connections: Connections) -> Journal:
    """Create the journal for a new run, and save the survey next to it. Raises UsageError if the run already exists."""
    journal = _create_journal(planned.plan, connections)
    assessment = SurveyAndVerdict(survey=planned.survey, verdict=planned.verdict)
    files.write_durably(journal.directory / "survey.json", msgspec.json.encode(assessment))
    return journal


def recover_saved(plan: Plan, at: HostSelection, operator: Operator) -> Recovery:
    """Execute a saved plan, then run the after-recovery hooks.

    Raises Refused if the plan no longer matches the disks or is not confirmed, Locked if another run holds a lock, and
    StoppedMidway if a step fails after a change.
    """
    if plan.restore:
        raise UsageError("the plan of a restore cannot be run from a file", hint=Hint("run ", plan.fresh_start))
    plan = replace(plan, ignored_checks=tuple(dict.fromkeys((*plan.ignored_checks, *at.ignored_checks))))
    operator.gate_presence()
    operator.gate_name(plan.cluster)
    binaries = hosts.binaries_for_plan(plan, at)
    with hosts.connect_to_plan_hosts(plan, at) as connections:
        for store in run_hosts.default_stores(plan, at)[:1]:
            files_of(connections).trust(store.signing)
        _require_plan_current(plan, connections, binaries, operator)
        access.warn_if_missing(plan, connections, at.tell)
        for line in leased_keys.prompt_lines(plan):
            at.tell(line)
        confirm_outage(plan, connections, binaries, operator)
        report = _require_report(execute_run(_create_journal(plan, connections), binaries, operator, fresh=True))
    return after_recovery.run_and_report(report, at, operator)


def resume(
    run: str, at: HostSelection, operator: Operator, *, take_over: bool = False, without: Sequence[str] = ()
) -> Recovery:
    """Resume an interrupted run from its journal, which is fetched from the hosts if this machine has no copy.

    - ``take_over``: take over an existing lock; set this only if its holder is known to be dead
    - ``without``: hosts to skip, provided that the run can finish without them

    Raises UsageError if the run has ended, is being rolled back, or is a shutdown or startup. Raises Refused, Locked or
    StoppedMidway if the run cannot continue.
    """
    with open_run(run, at, without) as journal, translate_errors(journal):
        require_recovery_run(journal)
        if journal.state:
            hint = _hint_for_lock_holder(journal) or hints.hint(journal)
            raise UsageError(f"run {run} is already {journal.state}", hint=hint)
        operator.gate_presence()
        operator.gate_name(journal.plan.cluster)
        leaving = exclude_hosts(journal, without)
        binaries = hosts.binaries_for_plan(journal.plan, at)
        context = run_hosts.make_context(journal, at)
        member_api.require_root(context)
        access.warn_if_missing(journal.plan, context.connections, at.tell)
        with restart_offer.on_failure(journal, binaries, operator, take_over=take_over):
            lost_source.require_stored_backup(context)
            restore_run.reconfirm(context, operator)
            report = _require_report(execute_run(journal, binaries, operator, take_over=take_over, leaving=leaving))
    return after_recovery.run_and_report(report, at, operator)


def require_recovery_run(journal: Journal) -> None:
    """Raise UsageError if the run is a shutdown or a startup."""
    if journal.plan.switches:
        raise UsageError(
            f"run {journal.plan.run} is a {journal.plan.kind}, not a recovery, and did not move any data",
            hint=Hint("run ", suggest("startup"), " to start the cluster, or ", suggest("shutdown"), " to stop it"),
        )


def _hint_for_lock_holder(journal: Journal) -> str | Hint:
    """Return a hint if another run holds the members' locks. The operator probably meant that one."""
    assert journal.connections is not None
    for member in journal.plan.members:
        if member.host in journal.absent:
            continue
        with contextlib.suppress(RequorumError):
            other = lock.read(journal.connections[member.host], member).get("run", journal.plan.run)
            if other != journal.plan.run:
                return Hint(f"run {other} has not finished; run ", suggest("status"), " to see how to continue it")
    return ""


def remaining_runbook(run: str, at: HostSelection) -> list[str]:
    """Return a run's remaining steps as runbook lines. Raises UsageError if the run has ended or is being rolled back."""
    with open_run(run, at) as journal:
        if journal.state:
            raise UsageError(f"run {run} is already {journal.state}", hint=hints.hint(journal))
        return runbook.remaining_lines(journal.plan, tuple(journal.done))


def exclude_hosts(journal: Journal, without: Sequence[str]) -> dict[str, str]:
    """Exclude the hosts in ``without`` from the rest of a run, and return each newly excluded host with the reason.

    Raises StoppedMidway if any other host is unreachable. Raises Refused if the run needs an excluded host, or if etcd
    still responds on one.
    """
    unavailable = {name: cause for name, cause in journal.absent.items() if name not in journal.left_out}
    if unexpected := {
        name: cause for name, cause in unavailable.items() if name not in resolve_hosts(journal.plan, without)
    }:
        raise StoppedMidway(
            "; ".join(f"{name}: {cause}" for name, cause in unexpected.items()),
            changed=hints.describe_changes(journal),
            hint=hints.hint(journal, [*unavailable]),
        )
    if not unavailable:
        return {}
    if cause := hints.skip_blocker(journal, [*unavailable]):
        raise Refused(
            f"the run cannot continue without {', '.join(unavailable)}: {cause}",
            code="host-needed",
            changed=hints.describe_changes(journal),
            hint=hints.hint(journal, [*unavailable]),
        )
    journal.leave_out(unavailable)
    excluded = [member for member in journal.plan.members if member.host in unavailable and not journal.plan.switches]
    assert journal.connections is not None
    if url := live_guard.responding_url(
        Context(journal=journal, connections=journal.connections, ask=lambda _: False), excluded
    ):
        raise Refused(
            f"etcd on an excluded host still responds at {url} and could form a separate cluster",
            code="member-running",
            changed=hints.describe_changes(journal),
            hint=Hint("stop that etcd or power off its host, then rerun this command; ", hints.hint(journal)),
        )
    return unavailable


def resolve_hosts(plan: Plan, names: Sequence[str]) -> tuple[str, ...]:
    """Resolve the ``--without`` arguments to a plan's hosts. Raises UsageError for an unknown or ambiguous name.

    A host that the plan has as powered off is already left out, and may be named again.
    """
    known = from_plan(plan)
    return tuple(known.host(name, "--without") for name in names if known.knows(name) or name not in plan.powered_off)


@contextlib.contextmanager
def open_run(run: str, at: HostSelection, without: Sequence[str] = ()) -> Iterator[Journal]:
    """Yield a run's journal, connected to the run's hosts. Raises UsageError if the run is unknown.

    If this machine has no copy of the run, it is fetched from the hosts. Unreachable hosts and those in ``without`` are
    listed in ``journal.absent``.
    """
    if not journals.exists_locally(run) and (at := run_hosts.selection_for_run(run, at)).given:
        with hosts.open_cluster(at) as cluster_access:
            bin_dir = cluster_access.programs.folder if cluster_access.programs else ""
            takeover.fetch(run, cluster_access.inventory, cluster_access.connections, bin_dir)
            remember_inventory(run, cluster_access.inventory)
    plan = journals.load_plan(run)
    excluded = resolve_hosts(plan, without)
    with hosts.connect_to_plan_hosts(plan, at, excluded) as connections:
        if stores := run_hosts.default_stores(plan, at):
            files_of(connections).stores(stores)
            files_of(connections).trust(stores[0].signing)
        yield journals.load(run, connections, hosts.unavailable_hosts(connections, excluded))


@contextlib.contextmanager
def translate_errors(journal: Journal) -> Iterator[None]:
    """Convert errors raised in the block so that they correctly report whether the run has changed anything.

    Once the run has made a change, an error whose exit code means "nothing was changed" is re-raised as StoppedMidway.
    """
    try:
        yield
    except BaseException as err:
        if hints.has_changed(journal):
            if isinstance(err, KeyboardInterrupt):
                raise execute.interrupted_error(journal) from err
            if isinstance(err, OSError) or (isinstance(err, RequorumError) and err.exit_code in _UNCHANGED_EXIT_CODES):
                raise _midway_error(journal, err) from err
        elif isinstance(err, OSError):
            raise RequorumError(execute.error_text(err), changed="nothing was changed") from err
        raise


_UNCHANGED_EXIT_CODES = (RequorumError.exit_code, Unreachable.exit_code)
"""The exit codes that mean that nothing was changed."""


def _midway_error(journal: Journal, err: OSError | RequorumError) -> StoppedMidway:
    hint = err.advice if isinstance(err, RequorumError) else ""
    excluded = err.hosts if isinstance(err, Unreachable) else ()
    return StoppedMidway(
        execute.error_text(err),
        changed=hints.describe_changes(journal),
        hint=join_hints([hint, hints.hint(journal, excluded)]),
    )


def _create_journal(plan: Plan, connections: Connections) -> Journal:
    if (state_directory() / "runs" / plan.run).exists():
        raise UsageError(
            f"run {plan.run} has already started", hint=Hint("run ", suggest("resume", plan.run), " to continue")
        )
    return journals.create(without_commands(plan), connections)


def _require_report(recovery: Recovery | None) -> Recovery:
    assert recovery is not None, "the run ended without verifying the cluster"
    return recovery


def _require_plan_current(plan: Plan, connections: Connections, binaries: Binaries | None, operator: Operator) -> None:
    """Survey the cluster again, and raise Refused if a saved plan no longer matches the disks.

    If the plan still applies but its outcome is now worse (for example, more writes would be lost), ask the operator
    whether to continue. In unattended mode, raise Refused instead of asking.
    """
    if plan.source and plan.source.db_origin == "stored-backup":
        files_of(connections).contents(LocalConnection(), plan.source.db)  # its error names the missing key or store
    survey = repaired_survey.predict(resurvey.survey_again(plan, connections, binaries), plan.repairs)
    refusals.require_no_distribution(survey)
    verdict = resurvey.decide_again(plan, survey)
    try:
        current_plan = resurvey.replan(plan, survey, verdict)
        cause = resurvey.describe_plan_change(plan, current_plan)
        regressions = find_regressions(plan, current_plan)
    except RequorumError as err:
        cause, regressions = err.message, ()
    if regressions or cause:  # another run may be causing the difference right now
        for member in plan.members:
            lock.require_no_active_run(connections[member.host], member, plan.run)
    if regressions or not cause:
        disk_probe.require_space(plan, survey)
        access.check_for_recovery(plan, survey, connections)
    if regressions:
        text = (
            "the cluster has changed since this plan was created, and the plan's guarantees are now weaker: "
            f"{'; '.join(regressions)}"
        )
        if operator.yes:
            raise Refused(
                text, code="plan-weaker", changed="nothing was changed", hint="run `requorum plan` to create a new plan"
            )
        if not operator.ask(text, plan.cluster):
            raise Refused(
                "not confirmed",
                code="not-confirmed",
                changed="nothing was changed",
                hint="run `requorum plan` to create a new plan",
            )
    elif cause:
        raise Refused(
            f"the cluster has changed since this plan was created: {cause}",
            code="plan-outdated",
            changed="nothing was changed",
            hint="run `requorum plan` to create a new plan",
        )


def execute_run(
    journal: Journal,
    programs: Binaries | None,
    operator: Operator,
    *,
    take_over: bool = False,
    fresh: bool = False,
    leaving: Mapping[str, str] | None = None,
    until: str = "",
    behind: Sequence[str] = (),
    deadline: float = math.inf,
    check_resurvey: Callable[[Survey, Plan], None] | None = None,
) -> Recovery | None:
    """Execute the remaining steps of a journal's plan. Return the report, or None if no recovery was completed.

    - ``programs``: the etcd binaries on this machine, if any
    - ``take_over``: take over an existing lock; set this only if its holder is known to be dead
    - ``fresh``: whether the run is starting rather than resuming
    - ``leaving``: hosts to exclude from now on, each with the reason
    - ``until``: a step kind; stop after the phase that has steps of this kind
    - ``behind``: the IDs of other clusters' runs that will continue immediately after this one
    - ``deadline``: the ``time.monotonic()`` value at which to interrupt the run
    - ``check_resurvey``: receives the survey and the updated plan after fencing; raises RequorumError to reject them

    Raises Refused or Locked if a safety check fails, and StoppedMidway if a step fails after a change.
    """
    cluster = journal.plan.cluster
    assert journal.connections is not None
    with operator.watch() as watch:

        def ask(text: str) -> bool:
            if operator.yes:
                return True
            watch.pause()
            return operator.ask(text, cluster)

        context = Context(
            journal=journal,
            connections=journal.connections,
            local_binaries=programs,
            ask=ask,
            yes=operator.yes,
            brief=operator.brief,
            take_over=take_over,
            fresh=fresh,
            newly_left_out=leaving or {},
            tell=operator.tell,
            on_transfer=watch.moved,
            on_catch_up=watch.caught_up,
            interrupted=lambda: watch.interrupted() or time.monotonic() > deadline,
            deadline=deadline,
            following_runs=tuple(behind),
            check_resurvey=check_resurvey,
        )
        with translate_errors(journal), contextlib.closing(context.copies):
            verification = execute.execute(context, watch, until=until)
    return build_report(journal, verification) if verification is not None else None


def build_report(journal: Journal, verification: Proof) -> Recovery:
    """Return the report of a finished run. ``verification`` is the result of its step that verified the cluster."""
    plan = journal.plan  # includes any changes from the re-survey after fencing
    saved = finish_snapshot.STEP.result_in(journal)
    joined = {member.name: rejoin.STEP.result_in(journal, member.name) for member in plan.members if member.rejoins}
    failed = {name: result.failed for name, result in joined.items() if result and result.failed}
    last = next((result.proof for result in reversed(joined.values()) if result and result.proof), None)
    if last:
        verification = with_warnings(
            replace(last, notes=verification.notes), merged(reasons_of(verification), reasons_of(last))
        )
    report = Recovery(
        run=plan.run,
        cluster=plan.cluster,
        verdict=plan.kind,
        source=plan.source.id if plan.source else "",
        predicted_lost_max=plan.loss_at_most if plan.loss_at_most >= 0 else None,
        rolled_back_writes=plan.rolled_back_writes,
        lost_writes=plan.lost_writes,
        leased_keys=replace(plan.leased_keys, holders=()) if plan.leased_keys else None,
        leased_keys_dropped=drop_step.dropped_in(journal).keys,
        no_old_data=set_aside.found_no_data(journal),
        since=plan.since,
        bump=plan.bump,
        removed=plan.lost,
        unproven=plan.unproven,
        weaker=journal.decision.weaker if journal.decision else (),
        proof=verification,
        restore=restore_run.result(journal),
        keys_put_back=tuple(
            Location(host=host.name, path=path)
            for host in plan.hosts
            if (result := put_back_keys.STEP.result_in(journal, host.name))
            for path in result.paths
        ),
        snapshot=Snapshot(host=saved.host, path=saved.path, size=saved.size) if saved and not saved.failed else None,
        warnings=(),
        left_fenced=tuple(
            LeftFenced(member=member.name, why=failed.get(member.name, member.why))
            for member in plan.members
            if (member.role == "left out" and not (plan.adds_member and member is plan.replaced))
            or (member.role == "leave fenced" and (not member.rejoins or member.name in failed))
        ),
    )
    warnings = [*leased_keys.final_warnings(plan), *_unrecovered_warnings(journal), *reasons_of(verification)]
    if verification.refuses_writes:
        warnings.append(Reason(code="alarm-active", text=verification.refuses_writes))
    warnings += [*service_warnings(journal), *pin_images.warnings(journal), *hand_back.warnings(journal)]
    if updated := update_cluster.STEP.result_in(journal):
        warnings += reasons_of(updated)
    if saved and saved.failed:
        text = f"a snapshot of the recovered cluster could not be saved: {saved.failed}"
        warnings.append(Reason(code="snapshot-not-saved", text=text))
    for name, cause in failed.items():
        text = f"{name} failed to rejoin the cluster: {cause}"
        warnings.append(Reason(code="member-not-rejoined", subject=name, text=text))
    return with_warnings(report, warnings)


def _unrecovered_warnings(journal: Journal) -> list[Reason]:
    """Return warnings about data that is in a member's db but was not recovered from the chosen source."""
    audit = stage.audit_of(journal)
    return [
        Reason(
            code="source-differs",
            text=f"some data was not recovered, but remains in the set-aside data dir: {difference}",
        )
        for difference in audit.differ
    ]


def service_warning_texts(journal: Journal) -> list[str]:
    """Return the warnings from :func:`service_warnings` as plain strings."""
    return [reason.text for reason in service_warnings(journal)]


def service_warnings(journal: Journal) -> list[Reason]:
    """Return a warning for each restarted API server that is not ready, and each service still fenced by another run."""
    warnings: list[Reason] = []
    for host in journal.plan.hosts:
        if started := start_services.STEP.result_in(journal, host.name):
            warnings += [Reason(code="apiserver-not-ready", subject=host.name, text=text) for text in started.not_ready]
            warnings += [Reason(code="service-held", subject=host.name, text=text) for text in started.held]
    for member in journal.plan.members:
        if member.rejoins and (joined := rejoin.STEP.result_in(journal, member.name)):
            warnings += [
                Reason(code="apiserver-not-ready", subject=member.host, text=text) for text in joined.not_ready
            ]
    return warnings
