"""Read the members' configurations again when a run is resumed, so that the operator's corrections take effect."""

from dataclasses import replace

import msgspec

from requorum.base.errors import Refused, RequorumError, Unreachable
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell import shellwords
from requorum.deployments import kinds, rereading, surroundings
from requorum.hosts.parallel import parallel_map
from requorum.plans import correction
from requorum.plans.correction import Correction
from requorum.plans.model import Plan, PlanMember
from requorum.runs.engine import hints
from requorum.runs.state import journal as journals
from requorum.runs.support.context import Context
from requorum.survey.member import client_tls


def adopt(context: Context) -> None:
    """Journal each corrected configuration, which updates the plan. Raises Refused if the plan no longer fits."""
    journal, plan = context.journal, context.plan
    members = [member for member in context.members if member in plan.started or member.rejoins]
    # The plan has the configuration with the new addresses, which these hosts do not have yet.
    unchanged = {step.host for step in context.steps() if step.kind == "change address" and step.id not in journal.done}
    members = [member for member in members if member.host not in unchanged]
    read = parallel_map(lambda member: _read(context, member), members)
    found = {member.name: current for member, current in zip(members, read, strict=True) if current}
    verified = any(step.kind in ("prove", "promote") and step.id in journal.done for step in context.steps())
    configs = {name: current.config for name, current in found.items()}
    begun = {step.kind for step in context.begun_steps()}
    if conflicts := correction.find_conflicts(plan, configs, begun, verified=verified):
        raise Refused(
            f"the configuration no longer fits run {plan.run}: {'; '.join(conflicts)}",
            code="plan-member-differs",
            changed=hints.describe_changes(journal),
            hint=_hint(plan, verified=verified),
        )
    corrected = correction.apply_corrections(plan, found)
    for member in members:
        if _summary(corrected.member(member.name)) != _summary(member):
            stored = msgspec.to_builtins(found[member.name])
            journal.write(journals.CORRECTED, f"config/{member.name}", member.name, found=stored)


def _summary(member: PlanMember) -> object:
    """Return what a correction can change. Unlike ``==``, this includes the fields that older plans lack."""
    return msgspec.to_builtins((replace(member.config, settings=(), hazards=()), member.deployment))


def _read(context: Context, member: PlanMember) -> Correction | None:
    """Return a member's current configuration, or None if it cannot be read.

    etcd may accept what requorum cannot read, so that does not stop the run. A failed start reports etcd's own reason.
    """
    host = context.host(member)
    try:
        deployment = rereading.find_again(host, member.deployment)
        config = client_tls.choose(host, kinds.driver_for(deployment).read_config(host, deployment))
        if config.peer_urls != member.config.peer_urls:  # as the survey does
            config = replace(config, peer_urls=surroundings.of(host).edited_peer_urls(config, member.config.peer_urls))
        # A rollback must still find the files that the run has rewritten.
        rewritten = rereading.find_rewritten(host, member.deployment, context.plan.run)
        if rewritten and not set(rereading.files_of(member.deployment)) <= set(rereading.files_of(deployment)):
            deployment = member.deployment
    except Unreachable:
        raise
    except (RequorumError, OSError):
        return None
    return Correction(config=config, deployment=deployment)


def _hint(plan: Plan, *, verified: bool) -> Hint:
    resume = Hint("undo that edit and run ", suggest("resume", plan.run).blocked())
    if verified:  # a rollback would set the clients' writes aside
        return Hint(resume, "; make the edit again after the run has finished")
    again = plan.fresh_start
    if plan.adds_member:
        again = suggest("member", "replace", *shellwords.operands(plan.replaced.name))
    return Hint(
        "to use the new configuration, run ",
        suggest("rollback", plan.run),
        ", repeat any edit that it reports as undone, then run ",
        again.when("after the previous command"),
        "; otherwise, ",
        resume,
    )
