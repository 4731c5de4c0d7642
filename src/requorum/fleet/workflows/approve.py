"""Show one cluster's saved plan, record who approves it, and run it."""

from collections.abc import Callable

from requorum import errors
from requorum.errors import Refused
from requorum.fleet import plans, results
from requorum.fleet.engine import Scope, Task
from requorum.fleet.model import Cluster
from requorum.fleet.plans import SavedPlan
from requorum.fleet.workflows import batches, table
from requorum.fleet.workflows.confirmation import confirm, require_named
from requorum.fleet.workflows.rollout import Candidate, Rollout
from requorum.operations.operator import Operator
from requorum.procedures.model import Plan
from requorum.reports.fleet import FleetReport, PlanSummary

MIN_DIGEST_DIGITS = 12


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
    saved = _load(scope, cluster, digest)
    if not dry_run:
        require_named(operator, cluster.name, "cluster")
    show(saved.plan, saved.summary)
    waiting = results.of_task(
        Task(operation="plan", cluster=cluster, batch=batches.new().id),
        "needs-approval",
        errors.Refused.exit_code,
        saved.headline,
        next_args=("fleet", "approve", cluster.name, "--digest", saved.digest),
        verdict=saved.plan.kind,
        plan=saved.summary,
    )
    rollout = Rollout(scope=scope, pending=[Candidate(cluster, saved)], wait=wait)
    if not dry_run:
        confirm(operator, _question(saved), cluster.name)
        rollout.run()
    return table.report(scope, "approve", rollout.outcomes or [waiting])


def _load(scope: Scope, cluster: Cluster, digest: str) -> SavedPlan:
    """Return the plan to approve. Raises Refused if it is missing, has another digest, or has already run."""
    digits = digest.lower().removeprefix("sha256:")
    if digest and len(digits) < MIN_DIGEST_DIGITS:
        raise errors.UsageError(f"--digest needs at least {MIN_DIGEST_DIGITS} hex digits of the plan's digest")
    saved = plans.load(scope.engine.records, cluster.name)
    last = results.load(scope.engine.records, "recover", cluster.name)
    command, purpose = "recover", "make a plan if the cluster is down"
    if saved is None:
        problem = f"{cluster.name} has no saved plan"
    elif not saved.digest.startswith(f"sha256:{digits}"):
        problem = f"the saved plan of {cluster.name} has a different digest, {saved.digest}"
        command, purpose = "approve", "review it"
    elif last and last.state == "recovered" and last.approval and last.approval.digest == saved.digest:
        problem = f"the saved plan of {cluster.name} has already run, approved by {last.approval.by}"
    else:
        return saved
    line = table.command_line(scope, cluster, ("fleet", command, cluster.name, "--dry-run"))
    raise Refused(problem, code="plan-outdated", changed="nothing was changed", hint=f"run `{line}` to {purpose}")


def _question(saved: SavedPlan) -> str:
    return (
        f"Plan: {saved.headline}.\nOn the cluster's hosts, etcd, kubelet and the control plane will be stopped and "
        "started again. The old data is kept until cleanup. You will not be asked again."
    )
