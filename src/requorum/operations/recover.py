"""Survey, decide, plan, and carry it out; or go on with a run that was begun."""

import contextlib
import math
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

import msgspec

from requorum.deployments.run_names import is_power_run
from requorum.errors import Refused, RequorumError, StoppedMidway, Unreachable, UsageError
from requorum.etcd.binaries import Binaries
from requorum.hosts.connection import Connections
from requorum.hosts.system import files
from requorum.operations import after_recovery, hosts, run_hosts
from requorum.operations import plan as plans
from requorum.operations.blockers import Blockers
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.procedures.model import Plan
from requorum.procedures.names import of_plan
from requorum.procedures.regressions import weaker
from requorum.proof import access
from requorum.proof.prove import Proof
from requorum.reasons import Reason, merged, reasons_of, with_warnings
from requorum.reports.plan import Planned
from requorum.reports.runs import LeftFenced, Recovery, Snapshot
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.engine import execute, hints, precheck, runbook
from requorum.run.hooks import origin
from requorum.run.state import journal as journals
from requorum.run.state import lock, takeover
from requorum.run.state.journal import Journal
from requorum.run.steps.common import finish_snapshot, pin_images, resurvey, start_services
from requorum.run.steps.replace import rejoin
from requorum.run.steps.restore import stage
from requorum.run.support import live_guard, member_api, space
from requorum.run.support.context import Context
from requorum.state import state_folder
from requorum.verdict.decide import decide


def recover(
    world: ClusterAccess,
    operator: Operator,
    *,
    snapshots: Sequence[str] = (),
    source: str = "",
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    seen_revision: int = 0,
) -> Recovery:
    """Recover the cluster of these hosts; what is named is what :func:`requorum.operations.plan.plan_recovery` takes.

    Raises Refused before anything is changed, StoppedMidway after: then ``resume`` goes on, ``rollback`` takes back.
    """
    operator.gate_presence()
    planned = plans.plan_recovery(
        world,
        snapshots=snapshots,
        source=source,
        powered_off=powered_off,
        without=without,
        seen_revision=seen_revision,
    )
    (report,) = after_recovery.finish_all([begin(planned, world, operator)], world.where, operator, [world])
    return report


def begin(planned: Planned, world: ClusterAccess, operator: Operator, *, take_over: bool = False) -> Recovery:
    """Carry out what was planned just now; what was surveyed is kept beside the run's journal."""
    if not take_over:
        _gate_unfinished(planned, world)
    operator.show(planned)
    operator.gate_name(planned.plan.cluster)
    gate_outage(planned.plan, world.connections, world.programs, operator)
    return _whole(
        carry_out(begun(planned, world.connections), world.programs, operator, fresh=True, take_over=take_over)
    )


def _gate_unfinished(planned: Planned, world: ClusterAccess) -> None:
    """Raise Locked before anything is shown or asked if an unfinished run holds a lock that this one needs."""
    blockers = Blockers(world, SurveyAndVerdict(survey=planned.survey, verdict=planned.verdict))
    members = {member.host: member for member in planned.plan.members}
    for held in blockers.locks:
        if held.host in members and blockers.is_unfinished(held.run) and (held.live or not is_power_run(held.run)):
            host, member = world.connections[held.host], members[held.host]
            if still := lock.read(host, member):
                error = lock.of_another(host, member, still)
                if blockers.standing(held.run).state == journals.ROLLING_BACK and not held.live:
                    error.hint = f"it is partly rolled back; to finish that, run: {blockers.finishing(held.run)}"
                raise error


def gate_outage(plan: Plan, connections: Connections, programs: Binaries | None, operator: Operator) -> None:
    """Ask whether a recovery may begin, unless its first step is known to fail."""
    if not operator.yes and plan.kind != "replace member":
        precheck.check(plan, connections, programs)
    operator.gate_outage(plan)


def begun(planned: Planned, connections: Connections) -> Journal:
    """The journal of a run that was planned just now, with what was surveyed beside it."""
    journal = _journal(planned.plan, connections)
    kept = SurveyAndVerdict(survey=planned.survey, verdict=planned.verdict)
    files.write_durably(journal.folder / "survey.json", msgspec.json.encode(kept))
    return journal


def recover_saved(plan: Plan, at: HostSelection, operator: Operator) -> Recovery:
    """Carry out a plan that was saved, if the disks still say what it was made from."""
    operator.gate_presence()
    operator.gate_name(plan.cluster)
    programs = hosts.programs_of_plan(plan, at)
    with hosts.of_plan(plan, at) as connections:
        _gate_world(plan, connections, programs, operator)
        access.warn_if_missing(plan, connections, at.tell)
        gate_outage(plan, connections, programs, operator)
        report = _whole(carry_out(_journal(plan, connections), programs, operator, fresh=True))
    return after_recovery.finish(report, at, operator)


def resume(
    run: str, at: HostSelection, operator: Operator, *, take_over: bool = False, without: Sequence[str] = ()
) -> Recovery:
    """Go on with a run that was interrupted, from its journal: here, or from what lies on its hosts. ``take_over``: the holder
    of its lock is certainly gone; ``without`` are hosts that are, where the others are enough."""
    with opened(run, at, without) as journal, by_state(journal):
        gate_recovery(journal)
        if journal.state:
            raise UsageError(f"run {run} is {journal.state}", hint=hints.hint(journal))
        operator.gate_presence()
        operator.gate_name(journal.plan.cluster)
        leaving = gate_absent(journal, without)
        programs = hosts.programs_of_plan(journal.plan, at)
        context = run_hosts.context_of(journal, at)
        member_api.require_root(context)
        access.warn_if_missing(journal.plan, context.connections, at.tell)
        report = _whole(carry_out(journal, programs, operator, take_over=take_over, leaving=leaving))
    return after_recovery.finish(report, at, operator)


def gate_recovery(journal: Journal) -> None:
    """Raise UsageError for a shutdown or a startup: their own operations go on with them."""
    if journal.plan.switches:
        raise UsageError(
            f"run {journal.plan.run} is a {journal.plan.kind}: it has moved no data",
            hint="requorum startup switches everything on, requorum shutdown off",
        )


def remaining(run: str, at: HostSelection) -> list[str]:
    """What is left of a run, as the lines of a runbook; changes nothing on its hosts."""
    with opened(run, at) as journal:
        if journal.state:
            raise UsageError(f"run {run} is {journal.state}", hint=hints.hint(journal))
        return runbook.rest_as_text(journal.plan, tuple(journal.done))


def gate_absent(journal: Journal, without: Sequence[str]) -> dict[str, str]:
    """The hosts that the run is to do without from now on. Raises StoppedMidway while others do not answer, Refused where those
    that are left are not enough, or one that was called gone lives."""
    silent = {name: why for name, why in journal.absent.items() if name not in journal.left_out}
    if lost := {name: why for name, why in silent.items() if name not in hosts_named(journal.plan, without)}:
        raise StoppedMidway(
            "; ".join(f"{name}: {why}" for name, why in lost.items()),
            changed=hints.changed(journal),
            hint=hints.hint(journal, [*silent]),
        )
    if not silent:
        return {}
    if why := hints.why_not_without(journal, [*silent]):
        raise Refused(
            f"the run cannot go on without {', '.join(silent)}: {why}",
            code="host-needed",
            changed=hints.changed(journal),
            hint=hints.hint(journal, [*silent]),
        )
    journal.leave_out(silent)
    gone = [member for member in journal.plan.members if member.host in silent and not journal.plan.switches]
    assert journal.connections is not None
    if url := live_guard.answering(
        Context(journal=journal, connections=journal.connections, ask=lambda _: False), gone
    ):
        raise Refused(
            f"{url} answers, and its host was to be left out: it could form a cluster of its own",
            code="member-running",
            changed=hints.changed(journal),
            hint=f"stop that etcd, or power its host off, then type the command again; {hints.hint(journal)}",
        )
    return silent


def hosts_named(plan: Plan, names: Sequence[str]) -> tuple[str, ...]:
    """Resolve the arguments of ``--without`` to hosts of a plan; raises UsageError for a name that is unknown or ambiguous."""
    known = of_plan(plan)
    return tuple(known.host(name, "--without") for name in names)


@contextlib.contextmanager
def opened(run: str, at: HostSelection, without: Sequence[str] = ()) -> Iterator[Journal]:
    """The journal of a run, with the ways to its hosts; one that is not known here is fetched from the hosts. Those that do not
    answer, and those to be done ``without``, are in its ``absent``."""
    if not journals.known_here(run) and (at := run_hosts.for_run(run, at)).given:
        with hosts.opened(at) as world:
            programs = world.programs.folder if world.programs else ""
            takeover.fetch(run, world.inventory, world.connections, programs)
            origin.remember(run, world.inventory)
    plan = journals.load_plan(run)
    gone = hosts_named(plan, without)
    with hosts.of_plan(plan, at, gone) as connections:
        yield journals.load(run, connections, hosts.absent(connections, gone))


@contextlib.contextmanager
def by_state(journal: Journal) -> Iterator[None]:
    """Let what goes wrong end as the run stands: "nothing changed" is not said of one that has changed something."""
    try:
        yield
    except BaseException as err:
        if hints.has_changed(journal):
            if isinstance(err, KeyboardInterrupt):
                raise execute.interruption(journal) from err
            if isinstance(err, OSError) or (isinstance(err, RequorumError) and err.exit_code in _UNCHANGED):
                raise _midway(journal, err) from err
        elif isinstance(err, OSError):
            raise RequorumError(execute.text_of(err), changed="nothing was changed") from err
        raise


_UNCHANGED = (RequorumError.exit_code, Unreachable.exit_code)
"""The codes that say that nothing was changed."""


def _midway(journal: Journal, err: OSError | RequorumError) -> StoppedMidway:
    hint = err.hint if isinstance(err, RequorumError) else ""
    gone = err.hosts if isinstance(err, Unreachable) else ()
    return StoppedMidway(
        execute.text_of(err),
        changed=hints.changed(journal),
        hint="; ".join(one for one in (hint, hints.hint(journal, gone)) if one),
    )


def _journal(plan: Plan, connections: Connections) -> Journal:
    if (state_folder() / "runs" / plan.run).exists():
        raise UsageError(f"run {plan.run} has already started", hint=f"requorum resume {plan.run}")
    return journals.create(origin.without_commands(plan), connections)


def _whole(recovery: Recovery | None) -> Recovery:
    assert recovery is not None, "every plan ends with a proof"
    return recovery


def _gate_world(plan: Plan, connections: Connections, programs: Binaries | None, operator: Operator) -> None:
    """A plan that was saved goes on only if the disks still say what it was made from; where they promise less the operator
    is asked, and without one it is refused."""
    survey = resurvey.survey_again(plan, connections, programs)
    verdict = decide(survey)
    try:
        now = resurvey.plan_now(plan, survey, verdict)
        why = resurvey.another_to_the_letter(plan, now)
        less = weaker(plan, now)
    except RequorumError as err:
        why, less = err.message, ()
    if less or why:  # by another run, perhaps, which is at it just now
        for member in plan.members:
            lock.gate_free(connections[member.host], member, plan.run)
    if less or not why:
        space.require_room(plan, survey)
        access.gate_recovery(plan, survey, connections)
    if less:
        text = f"the cluster has changed since this plan was made, and promises less: {'; '.join(less)}"
        if operator.yes:
            raise Refused(
                text, code="plan-weaker", changed="nothing was changed", hint="make a new plan: requorum plan"
            )
        if not operator.ask(text, plan.cluster):
            raise Refused(
                "not confirmed",
                code="not-confirmed",
                changed="nothing was changed",
                hint="make a new plan: requorum plan",
            )
    elif why:
        raise Refused(
            f"the cluster has changed since this plan was made: {why}",
            code="plan-outdated",
            changed="nothing was changed",
            hint="make a new plan: requorum plan",
        )


def carry_out(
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
) -> Recovery | None:
    """Run the plan of a journal to its end, or up to the phase whose steps are of the kind ``until``: then it returns None.
    ``behind`` are runs that are gone on with when this one has ended. At a ``deadline`` on the monotonic clock it
    is interrupted."""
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
            programs=programs,
            ask=ask,
            yes=operator.yes,
            take_over=take_over,
            fresh=fresh,
            leaving=leaving or {},
            moved=watch.moved,
            caught_up=watch.caught_up,
            interrupted=lambda: watch.interrupted() or time.monotonic() > deadline,
            deadline=deadline,
            behind=tuple(behind),
        )
        with by_state(journal), contextlib.closing(context.copies):
            proof = execute.execute(context, watch, until=until)
    return _report(journal, proof) if proof is not None else None


def _report(journal: Journal, proof: Proof) -> Recovery:
    plan = journal.plan  # what the last look at the disks decided
    saved = finish_snapshot.STEP.of(journal)
    joined = {member.name: rejoin.STEP.of(journal, member.name) for member in plan.members if member.rejoins}
    failed = {name: joined_anew.failed for name, joined_anew in joined.items() if joined_anew and joined_anew.failed}
    last = next(
        (joined_anew.proof for joined_anew in reversed(joined.values()) if joined_anew and joined_anew.proof), None
    )
    if last:
        proof = with_warnings(replace(last, notes=proof.notes), merged(reasons_of(proof), reasons_of(last)))
    report = Recovery(
        run=plan.run,
        cluster=plan.cluster,
        verdict=plan.kind,
        source=plan.source.id if plan.source else "",
        predicted_lost_max=plan.loss_at_most if plan.loss_at_most >= 0 else None,
        rolled_back_writes=plan.rolled_back_writes,
        bump=plan.bump,
        removed=plan.lost,
        unproven=plan.unproven,
        weaker=journal.decision.weaker if journal.decision else (),
        proof=proof,
        snapshot=Snapshot(host=saved.host, path=saved.path, size=saved.size) if saved and not saved.failed else None,
        warnings=(),
        left_fenced=tuple(
            LeftFenced(member=member.name, why=failed.get(member.name, member.why))
            for member in plan.members
            if (member.role == "left out" and not (plan.adds_member and member is plan.replaced))
            or (member.role == "leave fenced" and (not member.rejoins or member.name in failed))
        ),
    )
    warnings = [*reasons_of(plan), *_given_up(journal), *reasons_of(proof)]
    if proof.refuses_writes:
        warnings.append(Reason(code="alarm-active", text=proof.refuses_writes))
    warnings += [*service_warnings(journal), *pin_images.warnings(journal)]
    if saved and saved.failed:
        text = f"this state was not saved as a snapshot: {saved.failed}"
        warnings.append(Reason(code="snapshot-not-saved", text=text))
    for name, why in failed.items():
        text = f"{name} was to join anew, and did not: {why}"
        warnings.append(Reason(code="member-not-rejoined", subject=name, text=text))
    return with_warnings(report, warnings)


def _given_up(journal: Journal) -> list[Reason]:
    """What other disks hold, and the source that the operator named does not."""
    audit = stage.audit_of(journal)
    return [
        Reason(code="source-differs", text=f"given up, and kept in the old data: {difference}")
        for difference in audit.differ
    ]


def not_ready(journal: Journal) -> list[str]:
    """Return the text of :func:`service_warnings`."""
    return [reason.text for reason in service_warnings(journal)]


def service_warnings(journal: Journal) -> list[Reason]:
    """The API servers that came back, but do not serve, and what another run keeps stopped."""
    out: list[Reason] = []
    for host in journal.plan.hosts:
        if returned := start_services.STEP.of(journal, host.name):
            out += [Reason(code="apiserver-not-ready", subject=host.name, text=text) for text in returned.not_ready]
            out += [Reason(code="service-held", subject=host.name, text=text) for text in returned.held]
    for member in journal.plan.members:
        if member.rejoins and (joined := rejoin.STEP.of(journal, member.name)):
            out += [Reason(code="apiserver-not-ready", subject=member.host, text=text) for text in joined.not_ready]
    return out
