"""Show one cluster's saved plan, record who approves it, and run it."""

from collections.abc import Callable
from dataclasses import replace

from requorum.base import errors
from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell import shellwords
from requorum.features.fleet import plans, results
from requorum.features.fleet.engine import Scope, Task
from requorum.features.fleet.model import Cluster
from requorum.features.fleet.plans import SavedPlan
from requorum.features.fleet.reports import ClusterResult, FleetReport, PlanSummary
from requorum.features.fleet.workflows import batches, sweep, table
from requorum.features.fleet.workflows.confirmation import confirm, require_named
from requorum.features.fleet.workflows.rollout import Candidate, Rollout
from requorum.operations.operator import Operator
from requorum.plans.model import Plan
from requorum.verdict import model

MIN_DIGEST_DIGITS = 12
SURVEY_SECONDS = 300.0


def approve(
    scope: Scope,
    operator: Operator,
    *,
    show: Callable[[Plan, PlanSummary], object],
    digest: str,
    wait: float,
    dry_run: bool,
) -> FleetReport:
    """Start or resume the saved plan of the scope's only cluster. If ``digest`` is given, the plan must have it.

    Raises Refused if there is no such plan, or if the operator does not confirm it.
    """
    (cluster,) = scope.clusters
    prefix, stored = _digest_prefix(digest), plans.load(scope.engine.records, cluster.name)
    if finished := _finished(scope, cluster, stored, prefix):
        return table.report(scope, "approve", [_with_present_state(scope, cluster, finished, wait)])
    saved = _require_plan(scope, cluster, stored, prefix)
    if not dry_run:
        require_named(operator, cluster.name, "cluster")
    show(saved.plan, saved.summary)
    waiting = results.of_task(
        Task(operation="plan", cluster=cluster, batch=batches.new().id),
        "needs-approval",
        errors.Refused.exit_code,
        saved.headline,
        next_args=("fleet", "approve", cluster.name, "--digest", saved.digest, *saved.command(cluster.name)[3:]),
        verdict=saved.plan.kind,
        plan=saved.summary,
    )
    rollout = Rollout(scope=scope, pending=[Candidate(cluster, saved)], wait=wait)
    if not dry_run:
        confirm(operator, _question(saved), cluster.name)
        rollout.run()
    return table.report(scope, "approve", rollout.outcomes or [waiting])


def _digest_prefix(digest: str) -> str:
    digits = digest.lower().removeprefix("sha256:")
    if digest and len(digits) < MIN_DIGEST_DIGITS:
        raise errors.UsageError(f"--digest needs at least {MIN_DIGEST_DIGITS} hex digits of the plan's digest")
    return digest and f"sha256:{digits}"


def _finished(scope: Scope, cluster: Cluster, saved: SavedPlan | None, prefix: str) -> ClusterResult | None:
    """Return the result of the requested plan, if that plan has already recovered the cluster."""
    last = results.load(scope.engine.records, "recover", cluster.name)
    wanted = prefix or (saved.digest if saved else "")
    matches = (
        wanted and last and last.state == "recovered" and last.approval and last.approval.digest.startswith(wanted)
    )
    return last if matches else None


def _with_present_state(scope: Scope, cluster: Cluster, finished: ClusterResult, wait: float) -> ClusterResult:
    """Survey the cluster. An earlier recovery counts as a success only if the cluster has quorum now."""
    task = Task(operation="survey", cluster=cluster, batch=batches.new().id, timeout=SURVEY_SECONDS, wait=wait)
    now = sweep.run_all(scope, "survey", [task])[cluster.name]
    earlier = f"the plan already ran {table.age(finished.finished)} ago"
    if now.exit_code and now.verdict not in (model.HEALTHY, model.REPLACE_MEMBERS):
        return replace(now, summary=f"{earlier}; now: {now.summary}")
    return replace(
        finished,
        exit_code=errors.DONE_WITH_WARNINGS if now.exit_code else finished.exit_code,
        summary=f"{earlier} ({finished.summary}); now: {now.summary}",
        next_args=now.next_args or (("fleet", "check", cluster.name) if finished.exit_code else ()),
    )


def _require_plan(scope: Scope, cluster: Cluster, saved: SavedPlan | None, prefix: str) -> SavedPlan:
    """Return the plan to approve. Raises Refused if it is missing or has another digest."""
    command, purpose = "recover", "make a plan if the cluster is down"
    if saved is None:
        problem = f"{cluster.name} has no saved plan"
        if scope.engine.name == "local":
            problem += " for this account and this path of the fleet file"
    elif not saved.digest.startswith(prefix):
        problem = f"the saved plan of {cluster.name} has a different digest, {saved.digest}"
        command, purpose = "approve", "review it"
    else:
        return saved
    preview = suggest("fleet", command, "--dry-run", *shellwords.operands(cluster.name))
    raise Refused(
        problem, code="plan-outdated", changed="nothing was changed", hint=Hint("run ", preview, f" to {purpose}")
    )


def _question(saved: SavedPlan) -> str:
    return (
        f"Plan: {saved.headline}.\nOn the cluster's hosts, etcd, kubelet and the control plane will be stopped and "
        "started again. The old data is kept until cleanup. You will not be asked again."
    )
