"""Decide whether a plan needs approval, and whether a saved plan still describes the cluster. Does no I/O."""

from collections.abc import Collection, Iterator
from dataclasses import replace

from requorum.base.messages.reasons import reasons_of
from requorum.base.shell import shellwords
from requorum.deployments.config import MemberConfig
from requorum.deployments.run_names import is_power_run
from requorum.deployments.values import MANUAL_FENCE_PREFIX
from requorum.features.fleet import fingerprint
from requorum.features.fleet.plans import Proposal
from requorum.inventory.inventory import Inventory
from requorum.plans.choices import Choices
from requorum.plans.model import Plan
from requorum.plans.regressions import find_regressions
from requorum.reports.plan import PlanReport
from requorum.runs.hooks import journal
from requorum.survey.evidence.model import Survey
from requorum.verdict.checks import packing
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.model import Source
from requorum.verdict.recovery import stores


def propose(planned: PlanReport, inventory: Inventory, choices: Choices, unreachable: Collection[str]) -> Proposal:
    """Return a new plan in the form in which it is saved."""
    return Proposal(
        plan=journal.without_commands(planned.plan),
        fingerprint=fingerprint.take(planned.survey, planned.plan),
        hosts=host_names(inventory),
        stopped_by=_stopped_by(planned.survey, planned.plan),
        risks=(*_choice_risks(planned.survey, choices, unreachable), *_risks(planned)),
        resources=tuple(sorted(set(_resources(planned.survey)))),
        choices=choices,
        unreachable=tuple(sorted(unreachable)),
        needs_key=packing.used_key(planned.survey),
    )


def host_names(inventory: Inventory) -> tuple[str, ...]:
    """Return the sorted names of an inventory's hosts."""
    return tuple(sorted(host.name for host in inventory.hosts))


def differences(saved: Proposal, survey: Survey, current: Plan, skipped_hosts: Collection[str] = ()) -> list[str]:
    """Describe how a later survey, and the plan made from it, differ from a proposal. Improvements count too."""
    plan = saved.plan
    found = [*fingerprint.changes(saved.fingerprint, survey, plan, skipped_hosts), *find_regressions(plan, current)]
    if stops := sorted(set(_stopped_by(survey, plan)) - set(saved.stopped_by)):
        found.append(f"the cluster was stopped on purpose by {', '.join(stops)}")
    if current.full and not plan.full:
        found.append("a db has reached its quota")
    if not found and (_actions(plan) != _actions(current) or _revision_differs(plan.source, current.source)):
        found.append(f"the plan would now be different: {current.summary}")
    return found


def same_setup(plan: Plan, current: Plan) -> bool:
    """Return whether two plans configure their members in the same way."""
    before, after = ([_as_configured(member.config) for member in version.members] for version in (plan, current))
    return before == after


def _as_configured(config: MemberConfig) -> MemberConfig:
    """Drop the versions of etcd that know each setting. They depend on the release that made the plan."""
    return replace(config, settings=tuple(replace(setting, known_in=()) for setting in config.settings))


def _actions(plan: Plan) -> tuple[object, ...]:
    """Return what a plan does to the data. The start order and the last index are omitted, as elections change them."""
    roles = {member.name: (member.role, member.rejoins) for member in plan.members}
    return plan.kind, roles, plan.source and plan.source.id


def _revision_differs(before: Source | None, after: Source | None) -> bool:
    """Return whether a source now ends at a revision that the plan rules out. An inexact revision is an upper bound."""
    if before is None or after is None:
        return False
    return after.revision != before.revision if before.revision_exact else after.revision > before.revision


def _stopped_by(survey: Survey, plan: Plan) -> tuple[str, ...]:
    """Return the IDs of the shutdowns and fences that keep the cluster down, except the plan's own run."""
    started = {member.name for member in plan.started}
    fences = {member.name: member.known_deployment.fenced_by for member in survey.members if member.known_deployment}
    runs = {
        run
        for name, run in fences.items()
        if name in started or run.startswith(MANUAL_FENCE_PREFIX) or is_power_run(run)
    }
    if record := shutdown_record.active_record(survey.members):
        runs.add(record.run)
    return tuple(sorted(runs - {"", plan.run}))


def _choice_risks(survey: Survey, choices: Choices, unreachable: Collection[str]) -> Iterator[str]:
    if choices.args:
        yield f"planned with {shellwords.join(choices.args)}"
    for host in survey.powered_off:
        if host.name not in unreachable:
            yield f"{host.name} responds, although it was declared powered off"


def _risks(planned: PlanReport) -> Iterator[str]:
    plan = planned.plan
    if runs := _stopped_by(planned.survey, plan):
        yield f"stopped on purpose by {', '.join(runs)}"
    if plan.without_python:
        yield "the disks can be read in full only after fencing"
    if plan.missed_backup:
        yield "a stored backup has writes that the disks lack"
    if stores.may_have_restarted_empty(planned.survey, planned.verdict):
        yield f"a backup may show that the cluster came back empty, but was not read: {stores.unread(planned.survey)[0]}"
    if plan.full:
        yield "a db has reached its quota, so its history will be compacted"
    if any(reason.code == "minor-upgrade" for reason in reasons_of(plan)):
        yield "the data will be upgraded to a newer etcd version"


def _resources(survey: Survey) -> Iterator[str]:
    """Yield IDs for the cluster's hosts and files. Plain processes share no services, so their machine is omitted."""
    for address in (host.address for host in survey.hosts if not host.address.local):
        yield f"{address.via.host if address.via else ''}/{address.host}:{address.port or 22}"
    for member in survey.members:
        supervised = member.known_deployment and member.known_deployment.supervised
        yield from (file_id.partition(":")[0] if supervised else file_id for file_id in member.disk)
