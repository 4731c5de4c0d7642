"""kubeadm's liveness loop: a probe that asks ``/health`` fails while an alarm stands, so kubelet kills etcd every minute or two,
in the middle of the defragmentation that would end the alarm. Newer manifests exclude NOSPACE, or ask ``/livez``."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

from requorum.deployments import kubelet, parked
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.deployments.values import Deployment
from requorum.errors import RequorumError
from requorum.hosts import machine, programs, units
from requorum.hosts.connection import Connection

TIMER = "requorum-kubelet-back"
BACK_MINUTES = 30
_DEADLY = re.compile(rb"""^[^#\n]*\bpath["']?: *["']?/health(?!\S*exclude=NOSPACE)""", re.MULTILINE)


def kills_under_alarm(host: Connection, deployment: Deployment) -> bool:
    """Whether a member has such a probe."""
    return isinstance(deployment, StaticPodDeployment) and bool(
        _DEADLY.search(parked.read(host, Path(deployment.manifest)))
    )


@contextlib.contextmanager
def paused(host: Connection) -> Iterator[None]:
    """Stop kubelet meanwhile; its containers run on. A timer on the host starts it again even if this process is killed."""
    cancel_timer(host)
    timer = ["systemd-run", "--collect", f"--unit={TIMER}", f"--on-active={BACK_MINUTES}m"]
    try:
        host.call(programs.run, [*timer, "systemctl", "start", kubelet.UNIT], seconds=machine.SECONDS)
    except programs.ProgramError as err:
        raise RequorumError(f"{host.name}: no timer could be set that starts kubelet again: {err}") from err
    try:
        host.call(units.stop, kubelet.UNIT)
        yield
    finally:
        (pending,) = host.call(units.show, [f"{TIMER}.timer"])  # if this fails, the timer starts kubelet
        if pending.active == "active":  # else a shutdown has come in between
            host.call(units.start, [kubelet.UNIT], wait=False)
        cancel_timer(host)


def cancel_timer(host: Connection) -> None:
    """Keep :func:`paused` from starting kubelet again."""
    machine.output(host, "systemctl", "stop", f"{TIMER}.timer")
