"""Commands that the runbook lines of several steps share."""

from collections.abc import Sequence
from pathlib import Path

from requorum.deployments import controlplane, parked_manifests
from requorum.deployments.staticpod.values import ControlPod
from requorum.procedures.model import Part, Plan, PlanMember, work_of
from requorum.proof.alarms import LONG_TIMEOUT
from requorum.shellwords import THEN, Line, comment, line, literal_pattern, matching, operands

LOG_IN = comment(
    "authentication is enabled; first run this by itself, and type the password: "
    "read -rs ETCDCTL_PASSWORD; export ETCDCTL_PASSWORD ETCDCTL_USER=root"
)
"""Not etcdctl's own prompt: from a command in the background, it would send the password to the shell."""


def ctl(members: Sequence[PlanMember], *, slow: bool = False) -> list[str]:
    """Return etcdctl with these members' endpoints and the first one's certificates.

    ``slow`` is for requests whose time grows with the db.
    """
    endpoints = ",".join(member.config.endpoint for member in members)
    argv = ["etcdctl", f"--endpoints={endpoints}", *(_tls_flags(members[0]) if members else [])]
    return [*argv, LONG_TIMEOUT] if slow else argv


def _tls_flags(member: PlanMember) -> list[str]:
    pairs = (("cacert", member.config.ca), ("cert", member.config.cert), ("key", member.config.key))
    return [f"--{name}={value}" for name, value in pairs if value]


def below(plan: Plan, member: PlanMember, name: str) -> str:
    """Return the path of one of the run's files on a member."""
    return f"{work_of(member, plan.run)}/{name}"


def moved(parts: Sequence[Part], *, back: bool = False) -> tuple[Line, ...]:
    """Move a member's own files to where a run keeps them, or ``back``. The directories stay."""
    lines = []
    for part in parts:
        source, target = (part.kept, part.folder) if back else (part.folder, part.kept)
        patterns = ("*.wal*",) if part.log else ("db", "*.snap*")
        note = "" if back or part.log else "it is harmless if there is no .snap file"
        lines += [
            line("mkdir", "-p", target),
            line("mv", "-n", *(matching(source, pattern) for pattern in patterns), f"{target}/", note=note),
        ]
    return tuple(lines)


def fence_pod(pod: ControlPod, run: str) -> Line:
    """Take a manifest out of kubelet's directory."""
    path = Path(pod.manifest)
    return line(
        "mkdir",
        "-p",
        "-m",
        "0700",
        parked_manifests.folder_of(path.parent),
        THEN,
        "mv",
        "-n",
        path,
        parked_manifests.fenced_path(path, run),
    )


def stop_pod(pod: ControlPod) -> Line:
    """End a pod's processes. Linux keeps only 15 characters of a process name."""
    pattern = literal_pattern(pod.program[:15])
    return line("pkill", "-TERM", "-x", *operands(pattern), note="until it is gone: ctr -n k8s.io tasks list")


def restore_pod(pod: ControlPod, run: str) -> Line:
    """Give a manifest back to kubelet."""
    note = "then wait for /readyz" if pod.program == controlplane.PROGRAMS[0] else ""
    return line("mv", "-n", parked_manifests.fenced_path(Path(pod.manifest), run), pod.manifest, note=note)
