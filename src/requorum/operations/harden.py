"""Set ``initial-cluster-state`` to ``existing`` on a running cluster, one member at a time.

etcd reads this setting only when it starts without a WAL, so the change needs no restart. However, kubelet restarts a
static pod whenever its manifest changes. Each change is an atomic rename, so an interrupted command can be rerun.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import Locked, Refused, RequorumError, StoppedMidway
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.polling import attempts
from requorum.deployments import kinds, units
from requorum.deployments.values import traits_of
from requorum.hosts.connection import Connection
from requorum.hosts.system import processes
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.health import check, readiness
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.plans import recover
from requorum.plans.model import PlanMember
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.state import lock
from requorum.runs.support.context import member_directories
from requorum.runs.verify import prove
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.survey.member import binaries, health
from requorum.verdict.checks import refusals, settings

__all__ = ["RESTART_LOCK", "HardenResult", "harden"]

RESTART_LOCK = "/run/requorum-harden.lock"
"""The lock held on every host during pod restarts, so that two operators cannot take down two members at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HardenResult:
    """The result of hardening one member. ``ok`` is true if the setting was changed, and ``what`` describes the outcome."""

    host: str
    ok: bool
    what: str


def harden(world: ClusterAccess, operator: Operator, *, restart: bool = False) -> Iterator[HardenResult]:
    """Change ``initial-cluster-state`` from ``new`` to ``existing``, and yield a result per affected member.

    Static pods are changed only if ``restart`` is true, and then one at a time. Raises Refused unless every member is
    serving, Locked if a run holds a member's lock, and StoppedMidway if a change fails.
    """
    world.inventory.require_hosts("harden", "set initial-cluster-state to existing in the chart or Compose file")
    assessment, run = _require_healthy(world), f"harden-{plans.new_run_id()}"
    members = []
    for evidence in check.bootstrapping_members(assessment.survey):
        _require_changeable(world, assessment.survey, evidence)
        members.append(recover.planned_member(evidence, "keep", "", assessment.survey, "", run))
        _require_unlocked(world.connections[evidence.host], members[-1])
    selected = [member for member in members if restart or not _restarts_on_change(member)]
    overridden = [
        recover.planned_member(evidence, "keep", "", assessment.survey, "", run)
        for evidence in assessment.survey.members
        if evidence.known_deployment and units.old_drop_in_of(evidence.known_deployment)
    ]
    if selected or overridden:
        operator.gate(_describe_changes(assessment.survey, selected, overridden), assessment.verdict.cluster)
    if any(map(_restarts_on_change, selected)):
        for name in sorted(member.host for member in assessment.survey.members):
            world.connections[name].hold(RESTART_LOCK)
    for member in members:
        if member not in selected:
            yield HardenResult(
                host=member.host,
                ok=False,
                what="skipped because kubelet would restart the etcd pod; use `--restart` to allow the restart",
            )
            continue
        if _restarts_on_change(member):
            _require_healthy(world, "only the changes listed above were made")
        _require_unlocked(world.connections[member.host], member)
        try:
            _update_config(world, member, run)
        except (RequorumError, OSError, KeyboardInterrupt) as err:
            raise _stopped_midway(member, err) from err
        detail = "the etcd pod was restarted and is serving" if _restarts_on_change(member) else "nothing was restarted"
        yield HardenResult(host=member.host, ok=True, what=f"initial-cluster-state is now 'existing'; {detail}")
    for member in overridden:
        _require_unlocked(world.connections[member.host], member)
        units.remove_old_drop_in(world.connections[member.host], member.deployment, run)
        path = units.old_drop_in_of(member.deployment)
        yield HardenResult(host=member.host, ok=True, what=f"removed {path}; its settings are now in the unit")


def _describe_changes(survey: Survey, selected: list[PlanMember], overridden: list[PlanMember]) -> str:
    """Return the text to confirm: ``selected`` get the new setting, and ``overridden`` lose an old drop-in."""
    prompts = []
    if selected:
        voters = sum(member.known_live is not None and not member.known_live.learner for member in survey.members)
        prompts.append(_prompt(selected, voters))
    if overridden:
        prompts.append(
            f"The drop-in of an earlier release will be removed on {', '.join(member.host for member in overridden)}. "
            "Any edit of the unit that it hides will take effect at etcd's next start."
        )
    return " ".join(prompts)


def _stopped_midway(member: PlanMember, err: BaseException) -> StoppedMidway:
    return StoppedMidway(
        f"{member.name}: {str(err) or 'interrupted'}",
        changed="no data was changed; initial-cluster-state may be either 'new' or 'existing' in "
        f"{', '.join(member.deployment.files)} on {member.host}",
        hint=Hint(
            "rerun ",
            suggest("harden").when("after all members are serving"),
            " once ",
            suggest("check"),
            " shows that all members are serving",
            first=suggest("check"),
        ),
    )


def _require_changeable(access: ClusterAccess, survey: Survey, evidence: MemberEvidence) -> None:
    if deployment := evidence.known_deployment:
        units.require_editable(access.connections[evidence.host], deployment, {"initial-cluster-state": "existing"})
    if traits_of(evidence.known_deployment).fixed_settings:
        raise Refused(
            f"{evidence.name} runs in a container whose settings requorum does not edit",
            code="not-applicable",
            changed="nothing was changed",
            hint="set initial-cluster-state to existing with the tool that created the container",
        )
    if reason := readiness.setup_problem(evidence) or settings.refusal(survey, [evidence])[0]:
        raise Refused(
            f"cannot change the configuration of {evidence.name}: {reason}",
            code="start-blocked",
            changed="nothing was changed",
            hint="fix the problem, then rerun this command",
        )


def _require_healthy(access: ClusterAccess, changed: str = "nothing was changed") -> SurveyAndVerdict:
    assessment = surveys.assess(surveys.survey_hosts(access, in_full=False))
    refusals.require_no_distribution(assessment.survey)
    if not assessment.verdict.all_serving or assessment.verdict.unsurveyed:
        raise Refused(
            f"cannot confirm that every member is serving: {assessment.verdict.summary}",
            code="not-all-serving",
            changed=changed,
            hint="run `requorum survey` for the next steps; if the cluster must be recovered, the recovery "
            "will also set initial-cluster-state",
        )
    return assessment


def _require_unlocked(host: Connection, member: PlanMember) -> None:
    if lock_info := lock.read(host, member):
        raise Locked(
            f"{member.name} is locked by run {lock_info.get('run')}",
            hint="wait for that run to finish; use `requorum runs` to see its state",
        )


def _restarts_on_change(member: PlanMember) -> bool:
    return kinds.driver_for(member.deployment).STARTS_WHEN_UNFENCED


def _prompt(members: list[PlanMember], voters: int) -> str:
    text = f"initial-cluster-state will be set to 'existing' on {', '.join(member.host for member in members)}."
    if not any(map(_restarts_on_change, members)):
        return f"{text} Nothing will be restarted."
    impact = "the API server on that host will lose access to etcd" if voters >= 3 else "THE CLUSTER WILL BE DOWN"
    return f"{text} kubelet will restart etcd on one host at a time. During each restart, {impact} for about a minute."


def _update_config(access: ClusterAccess, member: PlanMember, run: str) -> None:
    """Update a member's configuration, and keep the original file until the change has been verified."""
    host, driver = access.connections[member.host], kinds.driver_for(member.deployment)
    old_pids = _pids(host, member_directories(member))
    driver.change_settings(host, member.deployment, run, {"initial-cluster-state": "existing"})
    updated = driver.read_config(host, kinds.find(host, member.deployment.named) or member.deployment)
    if updated != replace(member.config, state="existing", settings=updated.settings, hazards=updated.hazards):
        driver.restore_config(host, member.deployment, run)
        raise RequorumError(
            "the updated configuration did not have the expected settings, so the original was restored"
        )
    for _ in attempts(prove.HEALTH_SECONDS, 0.5):
        if not _restarts_on_change(member) or not (reason := _not_serving_reason(host, member, old_pids)):
            driver.remove_set_aside(host, member.deployment, run)
            return
    driver.restore_config(host, member.deployment, run)
    raise RequorumError(
        f"the new etcd pod was not serving after {prove.HEALTH_SECONDS:.0f} s ({reason}); the original manifest was restored"
    )


def _not_serving_reason(host: Connection, member: PlanMember, old_pids: set[int]) -> str:
    """Return why a restarted member is not serving yet, or an empty string if it is serving."""
    if old_pids & _pids(host, member_directories(member)):
        return "the old etcd process is still running"
    return health.check(host, member.config, lambda: binaries.find(host, member.deployment, member.config)).reason


def _pids(host: Connection, directories: list[Path]) -> set[int]:
    return {holder.pid for holder in host.call(processes.find_holders, directories)}
