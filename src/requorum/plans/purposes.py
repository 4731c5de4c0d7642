"""Make the plan of a restore a move or a drill, and say what that means.

Invariant: a drill never stops a cluster that is the original, and changes nothing outside its own hosts.
"""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.errors import Refused
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason, add_warnings, reasons_of, with_warnings
from requorum.base.messages.warning_codes import WarningCode
from requorum.plans.model import Plan, Purpose
from requorum.survey.evidence import identity
from requorum.survey.evidence.model import Survey
from requorum.survey.evidence.timelines import DRILL_SUFFIX, is_drill_token

_CONTROLLERS = ("kube-controller-manager", "kube-scheduler")
_OTHER_URLS: tuple[WarningCode, ...] = ("backup-other-cluster", "restore-other-hosts")
_EXPECTED: dict[Purpose, tuple[WarningCode, ...]] = {
    "move": _OTHER_URLS,
    "drill": (*_OTHER_URLS, "loss-unproven", "last-revision-unknown"),
}
"""The warnings that a purpose answers. A drill loses none of the original's writes, and has no earlier clients."""
NOT_COUNTED = "the original's writes after the restored point are lost, and are not in the number of discarded writes"
_UNDECLARED = (
    "the data is from other hosts, and this is neither a `--move` nor a `--drill`; the copy does not replace the "
    "original in the backup store"
)


def declare(
    plan: Plan, survey: Survey, other_hosts: Sequence[str], purpose: Purpose, *, with_controllers: bool = False
) -> Plan:
    """Return a restore's plan with its purpose. Raises Refused if a drill would replace the original.

    ``other_hosts`` has the peer URLs of the cluster that the data is from, unless it is the one on these hosts.
    """
    assert plan.restore
    if (
        purpose == "drill"
        and (plan.restore.replaces_own or not other_hosts)
        and identity.has_data(survey.members)
        and not holds_drill(survey)
    ):
        raise Refused(
            f"these hosts hold the data of {plan.cluster} itself, which a drill would stop and replace",
            code="drill-on-original",
            changed="nothing was changed",
            hint="name spare hosts with `--hosts` or `-i`, or run `requorum backup verify latest`, which needs none",
        )
    restore = replace(plan.restore, other_hosts=(*other_hosts,), purpose=purpose, with_controllers=with_controllers)
    plan = replace(plan, restore=restore)
    if purpose:  # a rebuild of a drill has the suffix already
        plan = replace(plan, token=plan.token.removesuffix(DRILL_SUFFIX))
    if purpose == "drill":
        plan = replace(plan, token=plan.token + DRILL_SUFFIX, hooks=())
    if purpose:
        return with_warnings(plan, [reason for reason in reasons_of(plan) if reason.code not in _EXPECTED[purpose]])
    return add_warnings(plan, Reason(code="restore-other-hosts", text=_UNDECLARED)) if other_hosts else plan


def carry_over(agreed: Plan, current: Plan) -> Plan:
    """Give the plan that was made after the fence the purpose of the ``agreed`` one."""
    before, after = agreed.restore, current.restore
    assert before
    assert after
    restore = replace(after, other_hosts=before.other_hosts, other_timeline=before.other_timeline)
    restore = replace(restore, replaces_own=before.replaces_own, other_revision=before.other_revision)
    restore = replace(restore, purpose=before.purpose, with_controllers=before.with_controllers)
    reasons = [it for it in reasons_of(current) if it.code not in _EXPECTED.get(before.purpose, ())]
    reasons += [it for it in reasons_of(agreed) if it.code == "restore-other-hosts"]
    token = agreed.token if before.purpose else current.token
    return with_warnings(replace(current, restore=restore, token=token), reasons)


def later_writes(agreed: Plan, revision: int) -> str:
    """Say that the original of a move still runs, if the stores now have ``revision`` of it. Otherwise return ""."""
    moved = agreed.restore
    if not (moved and moved.purpose == "move" and 0 < moved.other_revision < revision):
        return ""
    return (
        f"the cluster at {abridged(moved.other_hosts)} may still be serving: since the plan was made, it has stored "
        f"writes up to revision {revision}, which the restored data lacks"
    )


def backup_notes(plan: Plan, stores: Sequence[str]) -> tuple[str, ...]:
    """Return the note on the backup that follows a run, if one does."""
    if plan.source and stores and not plan.is_drill:
        return (f"note: after the run, the cluster is backed up to {', '.join(stores)}",)
    return ()


def holds_drill(survey: Survey) -> bool:
    """Return whether a drill built every member."""
    configs = [member.known_config for member in survey.members]
    return bool(configs) and all(config and is_drill_token(config.token) for config in configs)


def is_held_by_drill(survey: Survey, fenced: Sequence[str]) -> bool:
    """Return whether some fenced units, containers or pods are only the controllers that a drill keeps stopped."""
    return holds_drill(survey) and all(any(program in name for program in _CONTROLLERS) for name in fenced)


def held_programs(plan: Plan) -> tuple[str, ...]:
    """Return the components that a drill leaves stopped, because they would act on the original's cloud resources."""
    if not (plan.restore and plan.is_drill) or plan.restore.with_controllers:
        return ()
    found = {component.program for host in plan.hosts for component in host.components}
    return tuple(name for name in _CONTROLLERS if name in found)


def statement(plan: Plan) -> list[str]:
    """Return the lines that say what a move or a drill does."""
    assert plan.restore
    if plan.restore.purpose == "move":
        original = f" at {abridged(plan.restore.other_hosts)}" if plan.restore.other_hosts else " on any other hosts"
        lines = [f"This is a MOVE. The cluster{original} must stay stopped, and the store will refuse its backups."]
        if plan.restore.other_hosts:
            lines.append(f"If it still runs, stop it first. {NOT_COUNTED.capitalize()}.")
        return lines
    if not plan.is_drill:
        return []
    lines = ["This is a DRILL. It takes no backup and runs no hooks."]
    if held := held_programs(plan):
        lines.append(f"{' and '.join(held)} stay stopped.")
    if any(host.components for host in plan.hosts):
        lines.append("A kubelet with the name of one of the original's nodes starts that node's pods.")
    return lines
