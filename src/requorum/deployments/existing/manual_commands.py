"""Runbook commands for etcd in an existing container."""

import os
from collections.abc import Mapping

from requorum.base.shell.shellwords import INTO, THEN, Line, line, operands
from requorum.deployments.config import MemberConfig
from requorum.deployments.container import fences
from requorum.deployments.existing.values import FENCE_NOTE, ExistingDeployment
from requorum.deployments.systemd.manual_commands import RELOAD, fence_drop_in, systemctl


def fence_location(_: ExistingDeployment) -> str:
    """Return the directory that records the fence."""
    return str(fences.DIRECTORY)


def fence(deployment: ExistingDeployment, run: str) -> tuple[Line, ...]:
    """Return the commands that stop the container, and keep etcd from starting in it."""
    record = fences.encode(
        fences.Supervision(policy=deployment.policy, units=deployment.units, wanted=deployment.wanted)
    )
    lines = [
        line("mkdir", "-p", fences.DIRECTORY),
        line("printf", "%s", record.decode(), INTO, fences.record_path(deployment.engine, deployment.name, run)),
        line("echo", FENCE_NOTE, INTO, deployment.fence_file),
        *_set_policy(deployment, "no"),
    ]
    lines += [line(*systemctl("stop", unit)) for unit in deployment.units]
    may_restart = _client(deployment) == "podman" and deployment.policy != "no"  # see container_state.stop
    note = "repeat this if the container starts again" if may_restart else ""
    return *lines, line(_client(deployment), "stop", *operands(*deployment.duplicates, deployment.name), note=note)


def lift_fence(
    deployment: ExistingDeployment, run: str, _: Mapping[str, str], __: Mapping[str, str], ___: MemberConfig
) -> tuple[Line, ...]:
    """Return the commands that lift the fence. The container keeps its own settings."""
    return (
        line("rm", "-f", deployment.fence_file),
        *_set_policy(deployment, deployment.policy),
        *(line("rm", "-f", fence_drop_in(unit, run), THEN, *RELOAD) for unit in deployment.units),
        line("rm", "-f", fences.record_path(deployment.engine, deployment.name, run)),
    )


def _set_policy(deployment: ExistingDeployment, policy: str) -> tuple[Line, ...]:
    if deployment.policy == "no":
        return ()
    note = "skip this if Podman lacks the option" if _client(deployment) == "podman" else ""
    return (line(_client(deployment), "update", f"--restart={policy}", *operands(deployment.name), note=note),)


def start(deployment: ExistingDeployment) -> tuple[Line, ...]:
    if units := deployment.units:
        return (line(*systemctl("reset-failed", *units), THEN, *systemctl("start", *units)),)
    return (line(_client(deployment), "start", *operands(deployment.name)),)


def copy_binaries(deployment: ExistingDeployment, directory: str, _: str) -> tuple[Line, ...]:
    sources = [f"{deployment.name}:/usr/local/bin/{name}" for name in ("etcd", "etcdctl", "etcdutl")]
    note = "some images have it in /usr/bin"
    return (
        line("mkdir", directory),
        *(line(_client(deployment), "cp", *operands(source, f"{directory}/"), note=note) for source in sources),
    )


def _client(deployment: ExistingDeployment) -> str:
    return os.path.basename(deployment.engine)
