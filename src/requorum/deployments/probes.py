"""Keep kubelet's liveness probe from killing etcd.

Every probe, ``/livez`` included, reads from the db and so hangs during a defragmentation. With kubeadm's settings,
kubelet kills etcd after about two minutes of failed probes. A probe of ``/health`` also fails while an alarm is active,
unless it excludes the alarm.
"""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments import kubelet, parked_manifests
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.deployments.values import Deployment
from requorum.hosts import machine
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, systemd

TIMER = "requorum-kubelet-back"
RESTART_MINUTES = 35
"""How long requorum can keep kubelet temporarily stopped before a systemd timer restarts it, in minutes.

This is longer than the defragmentation timeout, so that kubelet cannot kill etcd during a defragmentation.
"""
_PROBE = re.compile(rb"^[^#\n]*\blivenessProbe\b", re.MULTILINE)
_ALARM_SENSITIVE_PROBE = re.compile(rb"""^[^#\n]*\bpath["']?: *["']?/health(?!\S*exclude=NOSPACE)""", re.MULTILINE)


def fails_during_nospace(host: Connection, deployment: Deployment) -> bool:
    """Return whether a kubelet health probe of the member's pod would fail during a NOSPACE alarm."""
    return _manifest_matches(host, deployment, _ALARM_SENSITIVE_PROBE)


def has_liveness_probe(host: Connection, deployment: Deployment) -> bool:
    """Return whether a member has any liveness probe."""
    return _manifest_matches(host, deployment, _PROBE)


def _manifest_matches(host: Connection, deployment: Deployment, pattern: re.Pattern[bytes]) -> bool:
    if not isinstance(deployment, StaticPodDeployment):
        return False
    raw = parked_manifests.read(host, Path(deployment.manifest))
    return bool(pattern.search(raw.replace(b"\0", b"")))  # kubelet also reads UTF-16


def pause_for_defragmentation(host: Connection, deployment: Deployment) -> contextlib.AbstractContextManager[None]:
    """Return a context manager that stops kubelet temporarily if the member has a liveness probe.

    If kubelet was already stopped for another reason, it is not started afterward.
    """
    if not has_liveness_probe(host, deployment):
        return contextlib.nullcontext()
    states = {unit.active for unit in host.call(systemd.show_units, [kubelet.UNIT, f"{TIMER}.timer"])}
    return pause_kubelet(host) if states & {"active", "activating"} else contextlib.nullcontext()


def set_timer(host: Connection) -> None:
    """Set a timer on the host that starts kubelet :data:`RESTART_MINUTES` from now."""
    cancel_timer(host)
    timer = ["systemd-run", "--collect", f"--unit={TIMER}", f"--on-active={RESTART_MINUTES}m"]
    try:
        host.call(commands.run, [*timer, "systemctl", "start", kubelet.UNIT], seconds=machine.COMMAND_SECONDS)
    except commands.ProgramError as err:
        raise RequorumError(f"{host.name}: cannot set a timer to restart kubelet: {err}") from err


@contextlib.contextmanager
def pause_kubelet(host: Connection) -> Iterator[None]:
    """Stop kubelet for the duration of the block, leaving its containers running.

    A timer on the host restarts kubelet even if this process is killed.
    """
    set_timer(host)
    try:
        host.call(systemd.stop, kubelet.UNIT)
        yield
    finally:
        (pending,) = host.call(systemd.show_units, [f"{TIMER}.timer"])  # if this fails, the timer starts kubelet
        if pending.active == "active":  # otherwise a shutdown has canceled the timer
            host.call(systemd.start, [kubelet.UNIT], wait=False)
        cancel_timer(host)


def cancel_timer(host: Connection) -> None:
    """Cancel the timer that would restart kubelet.

    If a :func:`pause_kubelet` block is in progress, kubelet stays stopped when the block ends.
    """
    machine.output_or_empty(host, "systemctl", "stop", f"{TIMER}.timer")
