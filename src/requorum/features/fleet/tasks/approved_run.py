"""Start or resume the run of an approved plan. Any process can repeat this, even with an empty state directory."""

from collections.abc import Collection
from functools import partial
from pathlib import Path

from requorum.base.errors import Locked, Refused, RequorumError, Unreachable
from requorum.base.messages.error_codes import ErrorCode
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.polling import attempts
from requorum.features.fleet.engine import MISSING_INPUT_CODES
from requorum.features.fleet.plans import Proposal
from requorum.features.fleet.reports import Approval
from requorum.features.fleet.tasks import proposals
from requorum.hosts.system import files
from requorum.operations import hosts, recover
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.operations.plan import require_powered_off
from requorum.operations.support import run_hosts
from requorum.operations.survey import survey_hosts
from requorum.plans.gates import NothingToRecover, members_with_leader
from requorum.plans.model import Plan, work_dir_of
from requorum.reports.runs import Recovery
from requorum.runs.engine import hints
from requorum.runs.engine.registry import data_moved
from requorum.runs.hooks.journal import remember_inventory
from requorum.runs.state import journal as journals
from requorum.runs.state import lock, takeover
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import resurvey, verify
from requorum.runs.steps.common.lock import require_binaries_and_image
from requorum.runs.support import disk_probe, member_api
from requorum.runs.verify import access
from requorum.survey.evidence.model import Survey
from requorum.verdict.checks import packing
from requorum.verdict.decide import decide
from requorum.verdict.model import START_AS_IS
from requorum.verdict.recovery import stores

ELECTION_SECONDS = 10.0


def outdated(reason: str) -> Refused:
    """Return the refusal of a plan that can no longer run."""
    hint = "the cluster needs a new plan"
    return Refused(reason, code="plan-outdated", changed="nothing was changed", hint=hint)


def claim(plan: Plan, cluster: ClusterAccess) -> Journal:
    """Claim the reachable members' hosts for this process, and then read the run's journal.

    A claim lasts as long as its connection. This call thus waits until every earlier process of the run has left the
    hosts, which makes it safe to take over the run's locks. Raises Locked if another run is active.
    """
    absent = hosts.unreachable_among(cluster.connections, [host.name for host in plan.hosts])
    for member in (member for member in plan.members if member.host not in absent):
        host, path = cluster.connections[member.host], lock.path_of(member)
        holder = lock.read(host, member)
        if holder and holder["run"] != plan.run and lock.is_live(host, path, holder):
            raise lock.locked_error(host, member, holder)
        host.call(files.make_dir, path.parent)
        lock.claim_host(host, member)
    return journals.load_for_plan(plan, cluster.connections, absent)


def finish(
    proposal: Proposal, approval: Approval, journal: Journal, cluster: ClusterAccess, operator: Operator
) -> Recovery:
    """Execute the remaining steps of a run whose hosts are claimed, and return its report. Hooks are not run."""
    plan, fresh = proposal.plan, not hints.has_changed(journal)
    if journal.state in (journals.ROLLING_BACK, journals.ROLLED_BACK):
        raise Refused(f"run {plan.run} is already {journal.state}", code="plan-outdated", hint=hints.hint(journal))
    if fresh:
        _require_startable(proposal, journal, cluster)
    elif not journal.state:
        _require_resumable(proposal, journal, cluster)
    elif not _has_leader(cluster, plan):
        raise outdated(f"run {plan.run} has already finished, but the cluster is down again")
    journals.adopt(plan)
    remember_inventory(plan.run, cluster.inventory)
    if not journal.state:
        execute = partial(recover.execute_run, journal, cluster.programs, operator)
        # Never pass `fresh`: if locking failed, it would delete directories that another process may have filled.
        execute(take_over=not fresh, until="lock")
        _keep_exclusive(journal, cluster)
        journal.write(journals.APPROVED, by=approval.by, digest=approval.digest, approved_at=approval.at)
        # Fencing lets the run read more of a host without Python, so that host's evidence always differs.
        execute(check_resurvey=partial(_require_unchanged, proposal, plan.without_python))
    verification = verify.STEP.result_in(journal)
    if verification is None:
        raise RequorumError(f"run {plan.run} has finished, but its journal lacks the result", hint=hints.hint(journal))
    return recover.build_report(journal, verification)


def _keep_exclusive(journal: Journal, cluster: ClusterAccess) -> None:
    """Make the run stop if another process takes it over while a connection is down, or has done so since the claim."""
    members = [member for member in journal.plan.members if member.host not in journal.left_out]
    for member in members:
        lock.check_on_reconnect(cluster.connections[member.host], member)
    current = journals.load_for_plan(journal.agreed, cluster.connections, journal.absent)
    if current.state or not (current.begun <= journal.begun and current.done.keys() <= journal.done.keys()):
        for member in members if current.state in (journals.FINISHED, journals.ROLLED_BACK) else ():
            lock.release(cluster.connections[member.host], member, journal.plan.run)
        raise Locked(f"another process has continued run {journal.plan.run}", code="lock-lost")


def _require_unchanged(proposal: Proposal, skipped_hosts: Collection[str], survey: Survey, current: Plan) -> None:
    if found := proposals.differences(proposal, survey, current, skipped_hosts):
        raise outdated("; ".join(found))


def _require_startable(proposal: Proposal, journal: Journal, cluster: ClusterAccess) -> None:
    """Raise RequorumError unless every host responds and the disks still match the plan."""
    plan = proposal.plan
    if journal.absent:
        reasons = "; ".join(f"{host}: {reason}" for host, reason in journal.absent.items())
        raise Unreachable(reasons, hint="add `--wait 10m` to wait for hosts that are booting")
    _clear_earlier_attempt(journal, cluster)
    for member in plan.members:
        host = cluster.connections[member.host]
        holder = lock.read(host, member)
        if holder and not takeover.has_ended(cluster.connections, plan.members, holder["run"]):
            raise lock.locked_error(host, member, holder)
    survey = resurvey.survey_again(plan, cluster.connections, cluster.programs)
    resurvey.require_reachable(survey)
    try:
        current = resurvey.replan(plan, survey, resurvey.decide_again(plan, survey))
        _require_unchanged(proposal, (), survey, current)
    except NothingToRecover:
        raise
    except RequorumError as err:
        if err.code in MISSING_INPUT_CODES or (proposal.needs_key and packing.lacks_key(survey)):
            text = "; ".join([*packing.describe_openable(survey), *stores.unread(survey)]) or err.message
            code: ErrorCode = "store-not-read" if err.code == "store-not-read" else "backup-not-unpacked"
            hint = "the plan is kept; approve it again once the backup can be read"
            raise Refused(f"the plan cannot be checked: {text}", code=code, changed=err.changed, hint=hint) from err
        raise outdated(f"the cluster has changed since the plan was made: {err.message}") from err
    _require_still_off(proposal, survey, cluster)
    if not proposals.same_setup(plan, current):
        raise outdated("etcd's configuration has changed since the plan was made")
    disk_probe.require_space(plan, survey)
    access.check_for_recovery(plan, survey, cluster.connections)
    context = run_hosts.make_context(journal, cluster.where)
    for member in plan.members:
        disk_probe.probe_disk(context, member, disk_probe.space_needed(context, member))
        require_binaries_and_image(context, member)


def _require_still_off(proposal: Proposal, survey: Survey, cluster: ClusterAccess) -> None:
    """Raise Refused if a host that was declared off is back. It would not be fenced, and may have newer writes."""
    unreachable = hosts.unreachable_among(cluster.connections, proposal.unreachable)
    if back := [name for name in proposal.unreachable if name not in unreachable]:
        raise outdated("; ".join(f"{name} was declared powered off, but now responds" for name in back))
    require_powered_off(cluster, survey, proposal.plan.powered_off)


def _clear_earlier_attempt(journal: Journal, cluster: ClusterAccess) -> None:
    """Remove the locks of a process that died before its first change, so that a refusal leaves nothing behind."""
    run = journal.plan.run
    for member in journal.plan.members:
        host, directory = cluster.connections[member.host], Path(work_dir_of(member, run))
        lock.release(host, member, run, inherited=True)
        if set(host.call(files.list_dir, directory)) <= {"plan.json", "journal.jsonl"}:
            host.call(files.remove_created, directory)
    files.remove_created(journal.directory)


def _require_resumable(proposal: Proposal, journal: Journal, cluster: ClusterAccess) -> None:
    """Raise RequorumError if a host is missing, the run was cleaned up, or the cluster has since been stopped."""
    run, context = journal.plan.run, run_hosts.make_context(journal, cluster.where)
    recover.exclude_hosts(journal, ())
    if not any(context.host(member).call(files.check_exists, context.work_dir(member)) for member in context.members):
        raise outdated(f"run {run} no longer exists on the hosts")
    known = {"", run, *(member.deployment.fenced_by for member in proposal.plan.members)}
    planned = [host for host in cluster.inventory.hosts if any(host.name == member.host for member in context.members)]
    for report in takeover.members_on(planned, cluster.connections):
        if report.deployment and (fence := report.deployment.fenced_by) not in known:
            text = f"{report.host} was fenced by {fence} after run {run} started"
            raise Refused(text, code="run-unfinished", hint=hints.hint(journal))
    if data_moved(journal) and (text := _second_outage(journal, cluster)):
        hint = Hint("check the disks with ", suggest("survey", "--verify"), "; then ", hints.hint(journal))
        raise Refused(text, code="run-unfinished", hint=hint)
    member_api.require_root(context)


def _second_outage(journal: Journal, cluster: ClusterAccess) -> str:
    """Explain why the plan may no longer describe disks that etcd has run on. The run itself does not read them again."""
    plan, verified = journal.plan, verify.STEP.result_in(journal)
    if not (verified or plan.kind == START_AS_IS) or _has_leader(cluster, plan):
        return ""
    if verified:
        return f"the cluster served during run {plan.run}, but is down again"
    survey = resurvey.survey_again(plan, cluster.connections, cluster.programs)
    resurvey.require_reachable(survey)
    verdict = decide(survey)
    startable = verdict.start and {member.name for member in plan.started} <= set(verdict.start.members)
    weaker = verdict.basis and verdict.basis.unproven and not plan.unproven
    if members_with_leader(survey) or (startable and not weaker):
        return ""
    return f"the disks can no longer be started as planned: {verdict.summary}"


def _has_leader(cluster: ClusterAccess, plan: Plan) -> bool:
    """Return whether a member has a leader, allowing for an election."""
    return any(
        members_with_leader(survey_hosts(cluster, (), plan.powered_off, in_full=False))
        for _ in attempts(ELECTION_SECONDS, 1)
    )
