"""Runbook commands that several steps share."""

from collections.abc import Sequence
from pathlib import Path

from requorum.base.shell.shellwords import THEN, Line, comment, line, literal_pattern, matching, operands
from requorum.deployments import kinds, kubelet, parked_manifests
from requorum.deployments.controlplane.programs import API_SERVER
from requorum.deployments.staticpod.values import ControlPod
from requorum.deployments.systemd.manual_commands import fence_drop_in
from requorum.hosts.etcd_programs.client import client_flags
from requorum.plans.model import DirPair, Plan, PlanMember, work_dir_of
from requorum.runs.verify.alarms import LONG_TIMEOUT

LOGIN_COMMENT = comment(
    "authentication is enabled; first run this command on its own and enter the password: read -rs "
    "ETCDCTL_PASSWORD; export ETCDCTL_PASSWORD ETCDCTL_USER=root"
)
"""The runbook comment that explains how to supply the etcd password.

The runbook does not use etcdctl's password prompt. If etcdctl ran in the background, the operator would type the
password into the shell instead.
"""
NO_SNAP_NOTE = "ignore the error if there is no .snap file"


def etcdctl_argv(members: Sequence[PlanMember], *, slow: bool = False) -> list[str]:
    """Return the etcdctl arguments for these members' endpoints, using the first member's certificates.

    ``slow`` adds a long timeout, for requests whose duration grows with the db size.
    """
    endpoints = ",".join(member.config.endpoint for member in members)
    argv = ["etcdctl", f"--endpoints={endpoints}", *(_tls_flags(members) if members else [])]
    return [*argv, LONG_TIMEOUT] if slow else argv


def _tls_flags(members: Sequence[PlanMember]) -> list[str]:
    config = members[0].config
    tls = config.tls if len(members) == 1 else config.tls_files
    return client_flags("", tls.ca, tls.cert, tls.key)[1:]


def work_path(plan: Plan, member: PlanMember, name: str) -> str:
    """Return the path of a file in the run's work directory on a member's host."""
    return f"{work_dir_of(member, plan.run)}/{name}"


def move_commands(parts: Sequence[DirPair], *, back: bool = False) -> tuple[Line, ...]:
    """Return the commands that move a member's etcd files to the run's work directory.

    ``back`` reverses the direction. Only the files are moved, not the directories that contain them.
    """
    lines = []
    for part in parts:
        source, target = (part.kept, part.directory) if back else (part.directory, part.kept)
        snap_patterns = ("*",) if back else ("db", "*.snap*")  # the work directory has only etcd's files
        patterns = ("*.wal*",) if part.is_wal else snap_patterns
        note = "" if back or part.is_wal else NO_SNAP_NOTE
        lines += [
            line("mkdir", "-p", target),
            line("mv", "-n", *(matching(source, pattern) for pattern in patterns), f"{target}/", note=note),
        ]
    return tuple(lines)


def fence_pod(pod: ControlPod, run: str) -> Line:
    """Return the command that moves a static pod's manifest out of kubelet's manifest directory."""
    path = Path(pod.manifest)
    return line(
        "mkdir",
        "-p",
        "-m",
        "0700",
        parked_manifests.parking_dir(path.parent),
        THEN,
        "mv",
        "-n",
        path,
        parked_manifests.fenced_path(path, run),
    )


def stop_pod(pod: ControlPod) -> Line:
    """Return the ``pkill`` command that terminates a pod's processes."""
    pattern = literal_pattern(pod.program[:15])  # Linux truncates process names to 15 characters
    return line(
        "pkill",
        "-TERM",
        "-x",
        *operands(pattern),
        note="wait until the container is gone; check with: ctr -n k8s.io tasks list",
    )


def restore_pod(pod: ControlPod, run: str) -> Line:
    """Return the command that moves a static pod's manifest back into kubelet's manifest directory."""
    note = "then wait for /readyz to report that the API server is ready" if pod.program == API_SERVER else ""
    return line("mv", "-n", parked_manifests.fenced_path(Path(pod.manifest), run), pod.manifest, note=note)


def start_commands(member: PlanMember, *runs: str) -> tuple[Line, ...]:
    """Return the commands that start a member. For a static pod, they first lift the fences of ``runs`` on kubelet."""
    lines = kinds.manual_commands_for(member.deployment).start(member.deployment)
    if not member.pod_image:
        return lines
    return (line("rm", "-f", *(fence_drop_in(kubelet.UNIT, run) for run in sorted(set(runs)))), *lines)
