"""Commands with which an operator stops a member, changes something on its host, and starts it again."""

import os
from collections.abc import Sequence
from dataclasses import dataclass

from requorum.deployments.controlplane import manual_commands as control_plane
from requorum.deployments.controlplane.values import Service
from requorum.deployments.existing.values import ExistingDeployment
from requorum.deployments.process import manual_commands as process
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod import manual_commands as static_pod
from requorum.deployments.staticpod.values import ControlPod, StaticPodDeployment
from requorum.deployments.systemd.manual_commands import systemctl
from requorum.deployments.values import Deployment
from requorum.shellwords import THEN, Line, Syntax, line, operands


@dataclass(frozen=True, slots=True)
class Restart:
    """The commands to run before and after a change. Each can be chained with ``&&``. ``start`` is empty if unknown."""

    stop: tuple[Line, ...]
    start: tuple[Line, ...]


def of_member(
    deployment: Deployment | None, pids: Sequence[int], services: Sequence[Service], pods: Sequence[ControlPod]
) -> Restart:
    """Return the commands for a member whose processes are ``pids``. They also restart ``services`` and ``pods``."""
    names = [pod.pod for pod in pods]
    running = [service for service in services if service.active == "active"]
    clients = tuple(control_plane.apply("restart", running))
    if isinstance(deployment, StaticPodDeployment):
        stop = line(*systemctl("stop", "kubelet")), static_pod.stop_pods(deployment.socket, [deployment.pod, *names])
        return Restart(stop, (line(*systemctl("start", "kubelet")), *clients))
    etcd = _of_etcd(deployment, pids)
    if pods:  # kubelet starts them again
        clients += (static_pod.stop_pods(pods[0].socket, names),)
    return Restart(etcd.stop, (*etcd.start, *clients) if etcd.start else ())


def _of_etcd(deployment: Deployment | None, pids: Sequence[int]) -> Restart:
    if deployment and deployment.units:
        # The start does not wait, because etcd is ready only once it has a quorum. A unit that is not loaded has no
        # failures to reset, and then reset-failed fails.
        units = deployment.units
        reset: tuple[str | Syntax, ...] = (Syntax("{"), *systemctl("reset-failed", *units), THEN)
        start = line(*reset, "systemctl", "start", "--no-block", *operands(*units), THEN, Syntax("}"))
        return Restart((line(*systemctl("stop", *units)),), (start,))
    if isinstance(deployment, ExistingDeployment):
        client, name = os.path.basename(deployment.engine), operands(deployment.name)
        return Restart((line(client, "stop", *name),), (line(client, "start", *name),))
    kill = [(line("kill", str(pid)), line("tail", f"--pid={pid}", "-f", "/dev/null")) for pid in pids if pid]
    stop = tuple(command for pair in kill for command in pair)
    if isinstance(deployment, ProcessDeployment):
        (background,) = process.start(deployment)
        return Restart(stop, (Line(f"({background})"),))  # a bare & would put the whole chain in the background
    return Restart(stop, ())
