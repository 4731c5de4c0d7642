"""Put everything back as it was before a run."""

import contextlib
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import anyio

from requorum.deployments import kinds
from requorum.errors import Refused, RequorumError, UsageError
from requorum.etcdfiles import datadir
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc import dbfile
from requorum.hosts import files
from requorum.operations import hosts, recover
from requorum.operations.hosts import Where
from requorum.operations.operator import Operator
from requorum.procedures.values import PlanMember, trees_of, work_of
from requorum.reports.runs import PartLeft, Rollback
from requorum.run import journal as journals
from requorum.run import order, wayout
from requorum.run import rollback as rollback_run
from requorum.run.context import Context
from requorum.run.journal import Journal
from requorum.run.steps import prove
from requorum.survey import live
from requorum.survey.evidence import LiveEvidence


def roll_back(
    run: str,
    at: Where,
    operator: Operator,
    *,
    discard_writes: int = 0,
    take_over: bool = False,
    without: Sequence[str] = (),
) -> Rollback:
    """Stop what the run started, set its data aside too, and put the old data and configuration back; on each host by itself, but
    for those to be done ``without``. What cannot be done now is in the report, and is done when this is called again.

    ``discard_writes``: so many writes that were accepted since may go out of service where nobody is asked.
    """
    with recover.opened(run, at, without) as journal, recover.by_state(journal):
        assert journal.connections is not None
        recover.gate_recovery(journal)
        if journal.state == journals.ROLLED_BACK:
            raise UsageError(f"run {run} was rolled back already", hint=wayout.hint(journal))
        context = Context(
            journal=journal,
            connections=journal.connections,
            programs=hosts.programs_of_plan(journal.plan, at),
            ask=lambda _: True,
            take_over=take_over,
        )
        _gate_superseded(journal)
        _gate_lost_journal(context)
        since = writes_since(context) if journal.state != journals.ROLLING_BACK else 0
        _gate(context, operator, since, discard_writes)
        if since:
            with contextlib.suppress(RequorumError):  # for the record: no rollback hangs on it
                journal.write(journals.DISCARDING, here_only=True, writes=since)
        with operator.watch() as watch:
            context = replace(context, interrupted=watch.interrupted)
            undone, left = anyio.run(partial(rollback_run.roll_back, context, watch))
        return Rollback(
            run=run,
            undone=undone,
            set_aside_writes=max(since, 0),
            left=tuple(PartLeft(host=host, why=why) for host, why in left.items()),
            removed=_removed(context),
        )


def _removed(context: Context) -> str:
    """The member that a run has begun to remove: etcd takes none back."""
    plan = context.plan
    steps = [step.id for phase in plan.phases for step in phase.steps if step.kind == "remove member"]
    return plan.lost or plan.replaced.name if any(step in context.journal.begun for step in steps) else ""


def _gate(context: Context, operator: Operator, since: int, discard_writes: int) -> None:
    plan = context.plan
    text = f"Rolling back run {plan.run} of {plan.cluster}: what it started is stopped and set aside, the old data returns."
    if since:
        count = f"{since} writes were" if since > 0 else "nobody can tell how many writes were"
        text += f"\n{count} accepted since; they go out of service."
    operator.gate(text, plan.cluster)
    if operator.yes and (since > discard_writes or (since < 0 and not discard_writes)):
        count = f"{since} writes were" if since > 0 else "no member tells how many writes were"
        raise Refused(
            f"{count} accepted since the recovery; a rollback takes them out of service",
            code="writes-since-recovery",
            hint=f"if that is meant: --discard-writes {max(since, 1)} (they stay in the set-aside data until cleanup)",
        )


def _gate_superseded(journal: Journal) -> None:
    """Refuse to roll a finished run back underneath a later one, whose data the cluster now serves."""
    if journal.state != journals.FINISHED:
        return
    later, run = order.later_runs(journal), journal.plan.run
    if not later and not journal.superseded_by:
        return
    newest = later[0].run if later else journal.superseded_by
    hint = f"this run can no longer be rolled back; requorum cleanup {run} deletes the data that it set aside"
    if not journal.superseded_by and all(plan.kind != "replace member" for plan in later):
        hint = f"if you mean to undo that run too, start with it: requorum rollback {newest}"
    raise Refused(
        f"run {run} was superseded by run {newest}: rolling it back would take the cluster's newer data out of service",
        code="run-superseded",
        changed="nothing was changed",
        hint=hint,
    )


def _gate_lost_journal(context: Context) -> None:
    """A journal that says nothing, although the disks show that the run did something, is not believed."""
    journal, run = context.journal, context.plan.run
    if journal.begun:
        return
    for member in _there(context):
        work = Path(work_of(member, run))
        host = context.host(member)
        fenced = kinds.of(member.deployment).fenced_by(host, member.deployment) == run
        kept = [tree for name in ("old", "copy") for tree, _ in trees_of(member, run, name)]
        if fenced or any(host.call(files.there, Path(tree)) for tree in kept):
            raise UsageError(
                f"the journal of run {run} is lost, here and on {member.name}: what it did cannot be told",
                hint=f"the old data of {member.name} is in {work}; put it back by hand",
            )


def writes_since(context: Context) -> int:
    """How many revisions were made since the proof (or, without one, beyond what was promised); -1 where no member tells."""
    journal, plan = context.journal, context.plan
    if plan.kind == "replace member":
        return 0  # only a learner goes: the members that run on hold every write
    lifted = ("configure", "start")  # a supervisor may start etcd as soon as its fence is lifted
    if not any(step.kind in lifted for step in context.begun()):
        return 0
    proof = prove.STEP.of(journal)
    base = proof.revision if proof else plan.least_revision
    newest = max((_revision(context, member) for member in _there(context) if member in plan.started), default=0)
    return max(newest - base, 0) if newest else -1


def _revision(context: Context, member: PlanMember) -> int:
    """The revision that a member serves, else the one that its db holds; 0 where neither can be told."""
    host = context.host(member)
    try:
        up = live.answers(host, member.config.endpoint)
        status = live.ask(host, member.config, context.tools(member)) if up else None
        if isinstance(status, LiveEvidence):
            return status.revision
        return host.call(dbfile.read_facts, datadir.layout_of(member.place.data_dir).db).revision
    except (RequorumError, EtcdFileError, OSError):
        return 0


def _there(context: Context) -> list[PlanMember]:
    return [member for member in context.plan.members if member.host not in context.journal.absent]
