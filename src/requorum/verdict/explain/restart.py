"""Commands with which an operator stops a member, changes something on its host, and starts it again."""

from collections.abc import Sequence
from dataclasses import dataclass

from requorum.base.shell import ctr
from requorum.base.shell.shellwords import BACKGROUND, PIPE, THEN, Line, Syntax, line, operands
from requorum.survey.evidence.model import (
    HostEvidence,
    MemberEvidence,
    traits_of,
)


@dataclass(frozen=True, slots=True)
class Restart:
    """The commands to run before and after a change. Each can be chained with ``&&``. ``start`` is empty if unknown."""

    stop: tuple[Line, ...]
    start: tuple[Line, ...]


def commands_for(member: MemberEvidence, control_plane: HostEvidence | None = None) -> Restart:
    """Return the commands for a member. They also restart the Kubernetes components of the host ``control_plane``."""
    services, pods = (control_plane.services, control_plane.pods) if control_plane else ((), ())
    clients = [
        line(service.engine or "systemctl", "restart", *operands(service.unit))
        for service in services
        if service.active == "active"
    ]
    names = [pod.pod for pod in pods]
    traits = traits_of(member.known_deployment)
    if traits.needs_kubelet:
        stop = line("systemctl", "stop", "kubelet"), _stop_pods(traits.runtime_socket, [traits.pod, *names])
        return Restart(stop, (line("systemctl", "start", "kubelet"), *clients))
    if pods:  # kubelet starts them again
        clients.append(_stop_pods(pods[0].socket, names))
    etcd = _without_kubelet(member)
    return Restart(etcd.stop, (*etcd.start, *clients) if etcd.start else ())


def _without_kubelet(member: MemberEvidence) -> Restart:
    deployment = member.known_deployment
    traits = traits_of(deployment)
    if deployment and deployment.units:
        # The start does not wait, because etcd is ready only once it has a quorum. A unit that is not loaded has no
        # failures to reset, and then reset-failed fails.
        units = operands(*deployment.units)
        start = _group("systemctl", "reset-failed", *units, THEN, "systemctl", "start", "--no-block", *units)
        return Restart((line("systemctl", "stop", *units),), (start,))
    if traits.container:
        client, name = traits.engine.rpartition("/")[2], operands(traits.container)
        return Restart((line(client, "stop", *name),), (line(client, "start", *name),))
    stop: tuple[Line, ...] = ()
    for pid in filter(None, member.known_process.pids if member.known_process else ()):
        stop += (line("kill", str(pid)), line("tail", f"--pid={pid}", "-f", "/dev/null"))
    if traits.manual_start:
        start = line(*traits.manual_start, Syntax(">>"), traits.log, Syntax("2>&1"), BACKGROUND)
        return Restart(stop, (Line(f"({start})"),))  # a bare & would put the whole chain in the background
    return Restart(stop, ())


def _stop_pods(socket: str, names: Sequence[str]) -> Line:
    """Return a command that stops the containers of the named pods and waits for them. Some may have exited."""
    pattern = f"^({'|'.join(name.replace('.', '[.]') for name in names)})$"
    if "containerd" not in socket:
        crictl = ("crictl", f"--runtime-endpoint=unix://{socket}")
        return line(*crictl, "pods", "--quiet", f"--name={pattern}", PIPE, "xargs", "-r", *crictl, "stopp")
    return ctr.stop_containers(socket, f'labels."io.kubernetes.pod.name"~="{pattern}"')


def _group(*words: str | Syntax) -> Line:
    return line(Syntax("{"), *words, THEN, Syntax("}"))
