"""Refuse a restore while the cluster still serves, if a step after the fence would refuse it.

The plan may be hours old by now. Each check here calls the code of a later step, on the running members. Those steps
still decide: clients can change the cluster until the fence, and a running member's db is not read in full.
"""

import contextlib
from collections.abc import Iterator, Sequence

from requorum.base.errors import Refused, RequorumError, Unreachable
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.suggestion import suggest
from requorum.etcd import datadir
from requorum.etcd.faults import EtcdFileError
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files
from requorum.plans import gates
from requorum.plans.model import Plan, PlanMember, Step, stages_early, suppliers_of
from requorum.plans.obstacles import Obstructed
from requorum.plans.skip_host import skip_hosts
from requorum.runs.engine import staging
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import lock, preflight, put_back_keys, resurvey
from requorum.runs.steps.restore import build_snapshot, compare_dbs, distribute, stage
from requorum.runs.support import disk_probe, lease_check, staged_early
from requorum.runs.support.context import Context, save_snapshot
from requorum.runs.workbench import audit
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.model import Survey

TITLE = "check the serving cluster again before stopping it"


def is_due(journal: Journal, step: Step) -> bool:
    """Return whether ``step`` is the first with which a restore would stop a serving cluster."""
    restore = journal.plan.restore
    return bool(restore and restore.serving) and step.kind in staging.STOPPING and not staging.has_stopped(journal)


def require_ready(context: Context) -> None:
    """Raise Refused if the run would stop the cluster in vain. Raises Unreachable if a host is down."""
    agreed = skip_hosts(context.journal.agreed, context.journal.left_out)
    if staging.is_before_outage(context.journal):
        build_snapshot.require_same_snapshot(context)
        if not context.fresh:  # it may have waited for days
            distribute.require_intact(context)
    # No copy of a file that etcd is still writing may be left for the re-survey.
    with context.files.with_own_copies() as data:
        survey = resurvey.survey_again(agreed, context.connections, context.local_binaries, data)
        resurvey.require_reachable(survey)
        serving = [member for member in context.members if member.name in gates.members_with_leader(survey)]
        if not serving:
            return  # there is no outage to avoid, and the fenced disks show more
        _require_plan_holds(context, agreed, survey, data)
    if stages_early(agreed):
        with _starting_over(agreed):
            _require_staged_db_holds(context, serving)
    with _resuming(agreed):
        parallel_map(lambda member: _require_host_ready(context, member), context.plan.started)
        for host in context.plan.hosts:
            if host.name not in context.journal.left_out:
                put_back_keys.require_possible(context, host)


def _require_plan_holds(context: Context, agreed: Plan, survey: Survey, data: DataFiles) -> None:
    """Make the re-survey's checks. A stopped member's files count only once no other member serves."""
    verdict, serving = resurvey.decide_again(agreed, survey), gates.members_with_leader(survey)
    with _starting_over(agreed):
        if stages_early(agreed) and agreed.source and not suppliers_of(agreed.source) <= {*serving}:
            resurvey.require_hosts_fit(agreed, survey, verdict)
            return
        current = resurvey.updated_plan(context, agreed, survey, verdict, data, fenced=False)
        stage.cluster_of(current)
    current = lease_check.add_to(current, survey, verdict, data, agreed)
    hint = staged_early.start_over(agreed)
    changed = _unchanged(agreed)
    decision = resurvey.require_acceptable(agreed, current, verdict, yes=context.yes, changed=changed, hint=hint)
    worse = "".join(f"\n  - {sentence}" for sentence in decision.weaker)
    if worse and not context.ask(f"Nothing is stopped yet. The outcome would be worse than in the plan:{worse}"):
        raise Refused("not confirmed", code="not-confirmed", changed=changed, hint=hint)


def _require_staged_db_holds(context: Context, serving: Sequence[PlanMember]) -> None:
    """Make the checks of the step that compares the dbs."""
    plan = context.plan
    readable = [member for member in serving if member.host not in plan.without_python]
    if not (readable and (compare_dbs.keeps_users(plan) or compare_dbs.is_own_history(plan))):
        return
    restored = compare_dbs.staged_db(context)
    live = [
        audit.Db(name=member.name, host=context.host(member), path=datadir.layout_of(member.place.data_dir).db)
        for member in readable
    ]
    with contextlib.suppress(EtcdFileError):  # etcd may reuse a page while it is read
        compare_dbs.require_same_users(plan, restored, live)
    if compare_dbs.is_own_history(plan) and not context.fresh:  # someone may have replaced the members' data
        with _snapshot_of(context, readable[0]) as saved:
            compare_dbs.require_same_history(plan, restored, saved)


@contextlib.contextmanager
def _snapshot_of(context: Context, member: PlanMember) -> Iterator[list[audit.Db]]:
    """Yield a temporary snapshot of a running member, or none if the run lacks the access or the space for it."""
    host, path = context.host(member), context.work_dir(member) / staged_early.SNAPSHOT
    size = host.call(files.read_size, datadir.layout_of(member.place.data_dir).db)
    saved = []
    try:
        with contextlib.suppress(RequorumError):
            if host.call(files.measure_free_space, path.parent) >= size + disk_probe.SERVING_RESERVE_BYTES:
                save_snapshot(context, member, path)
                saved.append(audit.Db(name=member.name, host=host, path=str(path)))
        yield saved
    finally:
        for name in (path, path.with_name(f"{path.name}.part")):
            host.call(files.remove_created, name)


def _require_host_ready(context: Context, member: PlanMember) -> None:
    """Make the preflight checks, and those that a new run makes when it takes its locks."""
    needed = disk_probe.START_BYTES if stages_early(context.plan) else disk_probe.space_needed(context, member)
    disk_probe.probe_disk(context, member, needed)
    if not context.fresh:
        lock.require_binaries_and_image(context, member)
    preflight.require_startable(context, member)


@contextlib.contextmanager
def _starting_over(plan: Plan) -> Iterator[None]:
    """Report the block's errors as changes to the cluster that only a new plan can follow."""
    try:
        yield
    except Unreachable:
        raise
    except Obstructed as err:
        hint = Hint(_resume(plan, err.fixes), f" and start over; {err.ways_past}")
        raise Refused(err.message, code=err.code, changed=_unchanged(plan), hint=hint) from err
    except RequorumError as err:
        if err.code in ("store-failed", "backup-not-unpacked"):
            hint = _resume(plan, "fix the problem")
            raise Refused(err.message, code=err.code, changed=_unchanged(plan), hint=hint) from err
        # Only a safety check's own advice applies to the new restore.
        advice = Hint("For that restore, ", err.advice) if isinstance(err, Refused) and err.advice else ""
        staged = staged_early.staged_note(plan) if stages_early(plan) else ""
        raise Refused(
            f"the restore cannot continue: {err.message}",
            code="plan-outdated",
            changed=_unchanged(plan),
            hint=join_hints([staged_early.start_over(plan), advice, staged], ". "),
        ) from err


@contextlib.contextmanager
def _resuming(plan: Plan) -> Iterator[None]:
    """Report the block's errors as faults of a host, after whose repair the run can continue."""
    try:
        yield
    except Unreachable:
        raise
    except RequorumError as err:
        hint = _resume(plan, "fix the problem")
        raise Refused(err.message, code="start-blocked", changed=_unchanged(plan), hint=hint) from err


def _resume(plan: Plan, fix: str | Hint) -> Hint:
    resume, rollback = suggest("resume", plan.run).blocked(), suggest("rollback", plan.run)
    return Hint(fix, "; then run ", resume, ". Otherwise, run ", rollback, " to release the locks")


def _unchanged(plan: Plan) -> str:
    left = "locks and its staged data" if stages_early(plan) else "locks"
    return f"{staged_early.NOTHING_STOPPED}; the run still has its {left}"
