"""Choose the etcd settings for each member's first start, and decide whether to stagger the members' starts."""

from requorum.plans.model import Plan, PlanMember

CORRUPT_CHECK = "experimental-initial-corrupt-check"


def permanent_settings(plan: Plan, member: PlanMember) -> dict[str, str]:
    """Return the permanent settings to write before a member's first start.

    If the data dir is wiped later, these settings make etcd refuse to start instead of bootstrapping a new cluster.
    """
    if member.deployment.traits.fixed_settings:
        return {}
    if plan.kind == "replace member":
        return {"initial-cluster": plan.initial_cluster, "initial-cluster-state": "existing"}
    if plan.kind == "rebuild":
        return {
            "initial-cluster": plan.initial_cluster,
            "initial-cluster-token": plan.token,
            "initial-cluster-state": "existing",
        }
    return {"initial-cluster-state": "existing"} if member.role == "start" else {}


def first_start_settings(plan: Plan, member: PlanMember) -> dict[str, str]:
    """Return the temporary settings that disable the initial corruption check for the first start after a rebuild.

    The check is redundant after a rebuild, because the members' dbs have the same SHA-256. It is also slow: members
    that start simultaneously wait 15 s for each other.

    Since etcd 3.6 the check is a feature gate, and etcd refuses to start if the gate conflicts with the equivalent 3.5
    setting. On 3.6 and later, the check therefore stays enabled, and the members' starts are staggered instead.
    """
    if not has_corruption_check(plan, member) or not member.deployment.takes_variables:
        return {}
    if not member.tools.version.startswith("3.5."):
        return {}
    flag = CORRUPT_CHECK
    return (
        {}
        if any((setting.name, setting.by) == (flag, "flag") for setting in member.config.settings)
        else {flag: "false"}
    )


def has_corruption_check(plan: Plan, member: PlanMember) -> bool:
    """Return whether the plan is a rebuild and the member has etcd's initial corruption check enabled."""
    return plan.kind == "rebuild" and member.config.corrupt_check


def needs_staggered_start(plan: Plan) -> bool:
    """Return whether any member will run etcd's initial corruption check, which requires a staggered start."""
    return any(member.config.corrupt_check and not first_start_settings(plan, member) for member in plan.started)
