"""Join a blank host to a serving kubeadm cluster, as a control plane host with an etcd member.

A join is not a journaled run: it replaces no data, and has nothing to roll back to. An attempt that fails leaves the
host blank again if it can, and the command can be rerun from any state.
"""

import contextlib
from collections.abc import Callable
from dataclasses import replace

from requorum.base.errors import RequorumError, StoppedMidway, Unreachable, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import Reason, add_warnings, reasons_of
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.polling import attempts
from requorum.deployments.controlplane import components, readiness
from requorum.etcd import output
from requorum.hosts.system import files
from requorum.operations import check
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.operations.support import kubeadm_join
from requorum.plans import join as joining
from requorum.plans import names, planning, rejoin
from requorum.plans.join import JoinPlan
from requorum.reports.join import Join
from requorum.runs.state import lock, traces
from requorum.runs.support.member_api import CHANGE_RETRY_SECONDS
from requorum.runs.verify import prove
from requorum.survey.evidence.model import Survey
from requorum.survey.member import locating
from requorum.verdict.checks import refusals

__all__ = ["join"]

VOTER_SECONDS = 60.0


def join(
    world: ClusterAccess, host: str, operator: Operator, *, dry_run: bool = False, tell: Callable[[str], object] = str
) -> Join:
    """Run ``kubeadm join --control-plane`` on the blank inventory host ``host``, and verify the result.

    - ``dry_run``: only report what would be done
    - ``tell``: receives a line when a slow action begins

    Raises Refused if the cluster or the host is not ready for the join, Unreachable if the host does not answer, Locked
    if another command is in progress, and StoppedMidway if the join fails.
    """
    world.inventory.require_hosts("member join", Hint("run ", suggest("member", "replace", host)))
    if not dry_run:
        operator.gate_presence()
    assessment = surveys.assess(surveys.survey_hosts(world, in_full=False))
    survey = assessment.survey
    refusals.require_no_distribution(survey)
    host = _resolve_host(survey, host)
    unfinished = world.connections[host].call(files.check_exists, kubeadm_join.UNFINISHED)
    if unfinished:
        if not dry_run:  # kubeadm keeps running on the host if requorum is killed
            world.connections[host].hold(kubeadm_join.BUSY)
            survey = surveys.survey_hosts(world, in_full=False)
        # A survey lists no programs or addresses if every member votes.
        hosts = (locating.with_installed(world.connections[it.name], it) for it in survey.hosts)
        survey = replace(survey, hosts=tuple(hosts))
    joining.require_joinable(survey, host, world.inventory, unfinished=unfinished)
    traces.read_previous_runs(survey, world.connections, take_over=False)
    check.require_root(world, survey)
    plan = kubeadm_join.read_plan(world.connections, survey, host)
    report = Join(
        cluster=assessment.verdict.cluster,
        host=host,
        node=plan.setup.node,
        address=plan.setup.address,
        via=plan.via,
        actions=joining.describe(plan),
    )
    if dry_run:
        return report
    operator.gate(f"requorum will {', then '.join(report.actions)}.", report.cluster)
    others = [member for member in rejoin.serving_members(survey) if member.host != host]
    lock.claim_all(world.connections, [planning.planned_member(it, "keep", "", survey, "", "") for it in others])
    if not unfinished:
        world.connections[host].hold(kubeadm_join.BUSY)
    set_aside: list[str] = []
    try:
        _run(world, survey, plan, set_aside, tell)
        return _verify(world, plan, replace(report, set_aside=tuple(set_aside)))
    except (RequorumError, OSError, KeyboardInterrupt) as err:
        state = _clean_up(world, plan, set_aside)
        kept = f"; the host's earlier files are in {', '.join(set_aside)}" if set_aside else ""
        raise StoppedMidway(
            f"{host} did not finish joining: {str(err) or 'interrupted'}",
            changed=f"{state}{kept}",
            hint=Hint("fix the cause, then run ", suggest("member", "join", host)),
        ) from err


def _resolve_host(survey: Survey, name: str) -> str:
    host = names.from_survey(survey).host(name, "member join")
    evidence = next(it for it in survey.hosts if it.name == host)
    if "etcd" not in evidence.roles:
        raise UsageError(f"member join {host}: not an etcd host in the inventory", hint="give it the etcd role")
    if evidence.unreachable:
        raise Unreachable(evidence.unreachable, hosts=[host], hint=f"rerun the command once {host} answers")
    return host


def _run(
    access: ClusterAccess, survey: Survey, plan: JoinPlan, set_aside: list[str], tell: Callable[[str], object]
) -> None:
    """Carry out the plan. The directories with the host's old files are added to ``set_aside``."""
    host, via = access.connections[plan.host], access.connections[plan.via]
    host.call(files.make_dir, kubeadm_join.UNFINISHED.parent, 0o755)
    host.call(files.write_durably, kubeadm_join.UNFINISHED, b"")
    if not plan.finishing:
        if plan.leftover:
            _remove_member(access, survey, plan.leftover)
        set_aside += kubeadm_join.move_aside(host, plan)
        kubeadm_join.delete_stale_nodes(via, plan)
    tell(f"running kubeadm join on {plan.host}; this can take a few minutes")
    with kubeadm_join.issued(via, plan) as secrets:
        kubeadm_join.run_join(host, via, plan, secrets)


def _remove_member(access: ClusterAccess, survey: Survey, member_id: int) -> None:
    """Remove a member that never voted. etcd refuses for a few seconds after any change of the membership."""
    clients = check.serving_clients(access, survey)
    if not clients:
        raise RequorumError("no serving member has an etcdctl with which to remove the unfinished member")
    for remaining in attempts(CHANGE_RETRY_SECONDS, 0.5):
        try:
            prove.etcdctl_text(clients[0], "member", "remove", f"{member_id:x}")
        except RequorumError as err:
            if output.UNHEALTHY_CLUSTER not in err.message or not remaining:
                raise
        else:
            return


def _verify(access: ClusterAccess, plan: JoinPlan, report: Join) -> Join:
    """Check that the member votes and has the others' data. A control plane that is not ready is only a warning."""
    host = access.connections[plan.host]
    for _ in attempts(VOTER_SECONDS, 1):
        survey = surveys.survey_hosts(access, in_full=False)
        if joining.has_joined(survey, plan.host):
            break
    else:
        raise RequorumError(f"its member is not a serving voter after {VOTER_SECONDS:.0f} s")
    clients = check.serving_clients(access, survey)
    if not any(client.host.name == plan.host for client in clients):
        raise RequorumError("its member votes, but cannot be compared with the others without an etcdctl")
    proof = prove.compare(clients)
    warnings = [*reasons_of(proof)]
    for problem in readiness.wait(host, components.find(host)):
        warnings.append(Reason(code="apiserver-not-ready", subject=plan.host, text=problem))
    if not kubeadm_join.return_to_endpoint(host, plan):
        text = (
            f"{plan.endpoint} does not answer from {plan.host}, so its kubelet may depend on {plan.via}; once it "
            f"does, set it as the server in kubelet.conf and admin.conf in /etc/kubernetes, and restart kubelet"
        )
        warnings.append(Reason(code="endpoint-not-answering", subject=plan.host, text=text))
    host.call(files.remove_created, kubeadm_join.UNFINISHED)
    return add_warnings(replace(report, proof=proof), *warnings)


def _clean_up(access: ClusterAccess, plan: JoinPlan, set_aside: list[str]) -> str:
    """After a failure, remove a member that never voted and make the host blank again. Return the resulting state.

    Such a member blocks every other change of the membership. Without learners, it also counts toward the quorum.
    """
    with contextlib.suppress(RequorumError, OSError, KeyboardInterrupt):  # a rerun does the same
        survey = surveys.survey_hosts(access, in_full=False)
        old = rejoin.old_member(survey, plan.host)
        if old and not rejoin.is_leftover(old):
            return f"{plan.host}'s member has become a voter, and was left in the cluster"
        if any(member.host != plan.host for member in rejoin.serving_members(survey)):
            if old:
                _remove_member(access, survey, old.id)
            set_aside += kubeadm_join.move_aside(access.connections[plan.host], plan)
            return f"{plan.host} is not a member, and the other members are serving"
    return f"the cluster may still list an unfinished member for {plan.host}"
