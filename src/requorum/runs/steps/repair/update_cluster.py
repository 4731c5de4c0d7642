"""Finish a repair through the API server: put the new addresses into the ConfigMaps, and find the workers.

The ConfigMaps are in etcd, so a rollback undoes this step when it puts the old data back. A failure is only a warning
with the remaining commands, because the data is recovered by now.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.messages.reasons import HasWarnings, Reason, with_warnings
from requorum.base.runtime.polling import attempts
from requorum.base.shell.shellwords import PIPE, Line, comment, line
from requorum.deployments.controlplane import components, readiness
from requorum.deployments.controlplane.programs import API_SERVER
from requorum.hosts.system import files
from requorum.plans import repair_advice
from requorum.plans.model import Plan, PlanHost
from requorum.plans.repair_advice import KUBECTL
from requorum.runs.kubernetes.kubectl import ADMIN_KUBECONFIG, Kubectl
from requorum.runs.support import kubeadm_phases
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.kubeadm import KUBELET, KUBESPRAY_PKI, substitute

RETRY_SECONDS = 30.0
"""How long to retry. An API server that has just started can deny a request until it has loaded the roles."""
CONFIG_MAPS = {"kubeadm-config": "kube-system", "cluster-info": "kube-public", "kube-proxy": "kube-system"}
_RESTART_PROXY = ("-n", "kube-system", "delete", "pods", "-l", "k8s-app=kube-proxy", "--wait=false")
"""kube-proxy reads its kubeconfig only at its start. A rolling restart would wait for the workers that are cut off."""
_WORKERS = ("get", "nodes", "-l", "!node-role.kubernetes.io/control-plane", "-o=jsonpath={.items[*].metadata.name}")
_MARK = "requorum.io/address-changed-by"


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdatedCluster(HasWarnings):
    """The ConfigMaps that have the new addresses, and the warnings about what is left to do."""

    config_maps: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()


def _servers(plan: Plan) -> list[PlanHost]:
    return [host for host in plan.hosts if any(pod.program == API_SERVER for pod in host.pods)]


def _config_map_lines(plan: Plan) -> list[Line]:
    if not plan.repairs.moves:
        return []
    sed = ("sed", repair_advice.sed_script(plan.repairs.new_addresses))
    lines = [
        line(*KUBECTL, "-n", namespace, "get", "cm", name, "-o=yaml", PIPE, *sed, PIPE, *KUBECTL, "replace", "-f", "-")
        for name, namespace in CONFIG_MAPS.items()
    ]
    return [*lines, line(*KUBECTL, *_RESTART_PROXY)]


def _worker_warnings(plan: Plan, workers: list[str], *, endpoint_moved: bool) -> Iterator[Reason]:
    repair = plan.repairs
    if workers and repair.moves and any(host.setup.pki == KUBESPRAY_PKI for host in repair.hosts):
        yield repair_advice.proxies_moved(workers, repair.new_addresses)
    elif workers and endpoint_moved:
        yield repair_advice.workers_moved(workers, repair.new_addresses)
    # kubelet renews its certificate while it runs. If that of a control plane host has expired, so may the workers'.
    if workers and any(KUBELET in host.renewals for host in repair.hosts):
        yield repair_advice.workers_expired(workers, _servers(plan)[0].name)


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    notes = _worker_warnings(plan, ["each worker"], endpoint_moved=bool(plan.repairs.moves))
    return (
        comment("on a control plane host:"),
        *_config_map_lines(plan),
        line(*KUBECTL, *_WORKERS, note="lists the workers"),
        *(comment(note.text) for note in notes),
    )


def do(context: Context, _: None) -> UpdatedCluster:
    """Update the ConfigMaps through the first API server that works."""
    plan, failure = context.plan, "no API server is running"
    for _attempt in attempts(RETRY_SECONDS, 1):
        for host in _servers(plan):
            context.check_interrupt()
            try:
                if host.name not in context.journal.left_out:
                    return _update(context, host)
            except Unreachable:
                raise
            except RequorumError as err:
                failure = err.message
    warnings = [*_worker_warnings(plan, ["each worker"], endpoint_moved=bool(plan.repairs.moves))]
    if commands := " and ".join(f"`{command}`" for command in _config_map_lines(plan)):
        text = f"the ConfigMaps may still have the old address ({failure}); on a control plane host, run {commands}"
        warnings.insert(0, repair_advice.incomplete("ConfigMaps", text))
    return with_warnings(UpdatedCluster(), warnings)


def _update(context: Context, host: PlanHost) -> UpdatedCluster:
    plan, connection = context.plan, context.connections[host.name]
    kubectl = Kubectl(host=connection, kubeconfig=ADMIN_KUBECONFIG)
    # The host's own API server is used, because a load balancer may still send requests to the old address.
    launch = components.read_launch(connection, next(pod for pod in host.pods if pod.program == API_SERVER))
    own = (f"--server={readiness.ready_url(launch).removesuffix('/readyz')}", "--tls-server-name=kubernetes")
    with kubectl.translate_errors():
        names = CONFIG_MAPS if plan.repairs.moves else ()
        changed = [name for name in names if _update_config_map(kubectl, own, plan, name)]
        if "kube-proxy" in changed:
            kubectl.run(*own, *_RESTART_PROXY)
        workers = kubectl.run(*own, *_WORKERS).split()
    # A worker connects to the address that cluster-info had when it joined.
    warnings = _worker_warnings(plan, workers, endpoint_moved="cluster-info" in changed)
    return with_warnings(UpdatedCluster(config_maps=tuple(changed)), warnings)


def _update_config_map(kubectl: Kubectl, options: tuple[str, ...], plan: Plan, name: str) -> bool:
    """Replace the addresses in a ConfigMap, and return whether this run has changed it."""
    options = (*options, "-n", CONFIG_MAPS[name])
    found = json.loads(kubectl.run(*options, "get", "cm", name, "-o=json", "--ignore-not-found") or "{}")
    metadata, data = found.get("metadata", {}), found.get("data", {})
    if metadata.get("annotations", {}).get(_MARK) == plan.run:  # a second pass would undo the exchange of two addresses
        return True
    if (new := {key: substitute(text, plan.repairs.new_addresses) for key, text in data.items()}) == data:
        return False
    patch = {
        "metadata": {"resourceVersion": metadata["resourceVersion"], "annotations": {_MARK: plan.run}},
        "data": new,
    }
    # The patch goes into a file, because kubeadm's configuration can hold a secret among the API server's flags.
    path = kubeadm_phases.stage_path(plan.run, "/patch.json")
    kubectl.host.call(files.make_dir, path.parent)
    try:
        kubectl.host.call(files.write_durably, path, json.dumps(patch).encode())
        kubectl.run(*options, "patch", "cm", name, "--type=merge", f"--patch-file={path}")
    finally:
        kubectl.host.call(files.remove_created, path.parent)
    return True


STEP = StepType(
    kind="update cluster",
    description="puts the new addresses into kubeadm's ConfigMaps, and finds the workers that need a repair too",
    runbook_lines=runbook_lines,
    do=do,
    result=UpdatedCluster,
)
