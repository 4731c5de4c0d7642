"""Runbook commands for a member in a pod or container. They run in its helper, unless they say otherwise."""

from collections.abc import Mapping

from requorum.base.shell.shellwords import INTO, Line, comment, line
from requorum.deployments.config import MemberConfig
from requorum.deployments.workload.values import WorkloadDeployment
from requorum.hosts.system import helper


def fence_location(deployment: WorkloadDeployment) -> str:
    """Return the path of the file that keeps etcd from starting."""
    return deployment.fence_file


def fence(deployment: WorkloadDeployment, run: str) -> tuple[Line, ...]:
    content = f'{{"run":"{run}","wanted":{str(deployment.wanted).lower()},"replicas":{deployment.replicas}}}'
    name = deployment.target.name
    if deployment.target.statefulset:
        takeover = (
            f"give the {deployment.label} the update strategy OnDelete and the node selector requorum.io/fenced, then "
            f"delete the pod {name}; do not scale it down"
        )
    else:
        takeover = f"on the engine's host, stop the container {name}"
    return line("echo", content, INTO, deployment.fence_file), comment(takeover)


def lift_fence(
    deployment: WorkloadDeployment, _: str, changes: Mapping[str, str], temporary: Mapping[str, str], __: MemberConfig
) -> tuple[Line, ...]:
    alias = f"{helper.STATE}/data"
    settings = {**changes, **temporary, "data-dir": alias}
    return (
        line("mkdir", "-p", alias, f"{deployment.data_dir}/member"),
        line("ln", "-sfn", f"{deployment.data_dir}/member", f"{alias}/member"),
        *(comment(f"for the next start, set {key}: {value}") for key, value in settings.items()),
    )


def start(deployment: WorkloadDeployment) -> tuple[Line, ...]:
    return (comment(f"start {helper.BINARIES}/etcd with those settings and the others of the {deployment.label}"),)


def hand_back(deployment: WorkloadDeployment) -> tuple[Line, ...]:
    """Return the commands that return a member to its own pod or container."""
    name = deployment.target.name
    chart = "write the member's ID to member_id, and move new_member_envs and member_removal.log away"
    if deployment.target.statefulset:
        last = f"delete the recovery pod, restore the {deployment.label}, and delete the placeholder pod {name}"
    else:
        last = f"on the engine's host, remove the recovery container, and start the container {name}"
    return (
        *([comment(chart)] if deployment.scripted else []),
        comment("stop etcd"),
        line("rm", deployment.fence_file),
        comment(f"{last}; wait until the member is healthy"),
    )


def copy_binaries(_: WorkloadDeployment, directory: str, version: str) -> tuple[Line, ...]:
    return (comment(f"copy etcd and etcdctl {version} to {directory}"),)
