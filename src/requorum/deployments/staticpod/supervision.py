"""Find out how a static pod's etcd ended, and what keeps kubelet or the container runtime from running it.

For a member that runs steadily, this costs a few host calls and reads no log or configuration.
"""

import contextlib
import re
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from requorum.base.errors import RequorumError, Unreachable
from requorum.deployments import kubelet, manifest, parked_manifests
from requorum.deployments.kubelet import Kubelet
from requorum.deployments.podvariables import Node
from requorum.deployments.staticpod import cgroups, probe_faults
from requorum.deployments.staticpod.values import Daemon, KubeletEvidence, StaticPodDeployment
from requorum.deployments.wrappers import programs
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, container_endings, cri, files, net, pod_endings, systemd, unit_endings
from requorum.hosts.system.ending import Ending
from requorum.hosts.system.systemd import Unit

RUNTIME_UNITS = {"crio": ("crio.service",), "cri-dockerd": ("cri-docker.service", "cri-dockerd.service")}
"""The unit names of runtimes other than containerd, by a part of the socket's path. Kubespray uses the second name."""
SWAPS, FSTAB = Path("/proc/swaps"), Path("/etc/fstab")
_SWAP_ENTRY = re.compile(r"^[^#\n]*\sswap\s", re.MULTILINE)


def runtime_unit(host: Connection, socket: str) -> str:
    """Return the unit of the container runtime that listens at ``socket``."""
    names = next((names for part, names in RUNTIME_UNITS.items() if part in socket), ("containerd.service",))
    units = host.call(systemd.show_units, names) if len(names) > 1 else ()
    return next((name for name, unit in zip(names, units, strict=False) if unit.load != "not-found"), names[0])


def read_ending(host: Connection, deployment: StaticPodDeployment, running: bool) -> Ending:
    """Return how the pod's etcd last ended. If it is down or has just restarted, add its limit and its probes."""
    pod = pod_endings.Pod(
        namespace=deployment.namespace,
        name=deployment.pod,
        container=deployment.container,
        logs=deployment.logs,
        socket=deployment.socket,
    )
    now = host.call(net.read_clock)
    ending = host.call(pod_endings.read, pod, kubelet.UNIT, running, now)
    if running and not ending.at:
        return ending
    # An edit of the manifest makes a new pod, so a loop from before it says nothing about the probes that it has now.
    if ending.at and ending.restarts and _modified_at(host, deployment.manifest) < ending.at - ending.lifetime:
        root = deployment.kubelet_root or kubelet.ROOT
        ending = replace(ending, looping=host.call(pod_endings.is_looping, pod, kubelet.UNIT, root, running, now))
    return with_manifest(host, deployment, ending)


def _modified_at(host: Connection, path: str) -> float:
    return programs.modified_at(host, [path]).get(path, 0.0)


def with_manifest(host: Connection, deployment: StaticPodDeployment, ending: Ending) -> Ending:
    """Add the memory limit and the probes from the pod's manifest."""
    path = deployment.manifest
    try:
        raw = parked_manifests.read(host, Path(path))
        pod = manifest.read(raw, path, Node(name=deployment.node, ip=deployment.node_ip))
        if pod is None:
            return ending
        ending = container_endings.with_pod_settings(ending, pod.spec)
    except Unreachable:
        raise
    except (RequorumError, OSError, AttributeError):  # reading the member's configuration reports a bad manifest
        return ending
    probes = [probe_faults.with_fault(probe, pod.spec, pod.settings, deployment.version) for probe in ending.probes]
    lines = raw.decode(errors="replace").split("\n")
    editable = [
        it if any(line.endswith(it.wrong) for line in lines) else replace(it, wrong="", right="") for it in probes
    ]
    return replace(ending, probes=tuple(editable))


def read_kubelet(host: Connection, deployment: StaticPodDeployment, *, steady: bool) -> KubeletEvidence:
    """Return what keeps kubelet from running the pod. The cgroup drivers are compared only if etcd is not ``steady``."""
    showing = partial(systemd.show_units, [kubelet.UNIT, runtime_unit(host, deployment.socket)])
    calls: list[partial[Any]] = [
        showing,
        partial(files.read_file, SWAPS),
        partial(cri.is_socket_closed, deployment.socket),
    ]
    batching.read_ahead(host, *calls, *([] if steady else [partial(net.read_clock)]))
    unit, runtime = batching.result_of(host, showing)
    swaps = tuple(line.split()[0] for line in _read_text(host, SWAPS).splitlines()[1:] if line.strip())
    runtime_down = host.call(cri.is_socket_closed, deployment.socket)
    if steady and unit.main_pid and not (unit.restarts or swaps or runtime_down):
        return KubeletEvidence()
    now, settings = host.call(net.read_clock), kubelet.from_unit(host, unit)
    own = _with_kubelet_obstacle(host, _read_daemon(host, unit, now), settings)
    if own.ending.refused_swap and not swaps:  # swap was turned off, and kubelet is about to restart
        own = replace(own, ending=Ending(log_command=own.ending.log_command))
    return KubeletEvidence(
        # kubelet exits every ten seconds until `kubeadm join` has run. Those exits say nothing once it runs a steady pod.
        kubelet=own if not unit.main_pid or (own.ending.looping and not steady) else None,
        runtime=_with_runtime_obstacle(host, _read_daemon(host, runtime, now), runtime) if runtime_down else None,
        fenced=bool(unit.fenced_by),
        swaps=swaps if settings.fail_swap_on else (),
        swap_in_fstab=bool(swaps and _SWAP_ENTRY.search(_read_text(host, FSTAB))),
        certain=settings.certain,
        cgroups=None if steady else cgroups.find_mismatch(host, settings, runtime),
    )


def read_stopped_docker(host: Connection) -> Daemon | None:
    """Return the state of Docker's unit, or None if it runs or is not installed."""
    (unit,) = host.call(systemd.show_units, ["docker.service"])
    if unit.load == "not-found" or unit.main_pid:
        return None
    return _read_daemon(host, unit, host.call(net.read_clock))


def _read_text(host: Connection, path: Path) -> str:
    with contextlib.suppress(OSError):
        return host.call(files.read_file, path).decode(errors="replace")
    return ""


def _read_daemon(host: Connection, unit: Unit, now: float) -> Daemon:
    daemon = Daemon(
        unit=unit.name,
        state=f"{unit.active} ({unit.sub})" if unit.load != "not-found" else "not installed",
        ending=host.call(unit_endings.read_for, unit, "daemon", now),
        disabled=unit.enabled == "disabled",
        installed=unit.load != "not-found",
    )
    if unit.load == "masked":
        return replace(daemon, obstacle="masked", path=unit.fragment)
    if unit.program and not unit.root and not host.call(files.check_exists, Path(unit.program)):
        return replace(daemon, obstacle="no-program", path=unit.program)
    return daemon


def _with_kubelet_obstacle(host: Connection, daemon: Daemon, settings: Kubelet) -> Daemon:
    path = settings.config_flag
    if daemon.obstacle or not path or host.call(files.check_exists, Path(path)):
        return replace(daemon, error=settings.error)
    # A wrapper script may write the file, but then kubelet would not have failed. The verdict weighs ExecStartPre.
    is_certain = daemon.ending.result == "failed" or Path(settings.unit.program).name == "kubelet"
    return replace(daemon, obstacle="no-config", path=path) if is_certain else daemon


def _with_runtime_obstacle(host: Connection, daemon: Daemon, unit: Unit) -> Daemon:
    if daemon.obstacle or Path(unit.program).name != "containerd" or daemon.ending.result != "failed":
        return daemon
    try:
        cgroups.dump_containerd_config(host, unit)
    except commands.ExitedNonZero as err:
        path = cgroups.containerd_config(unit)
        return replace(daemon, obstacle="bad-config", path=path, error=commands.last_line(err.detail))
    except commands.ProgramError:
        return daemon
    return daemon
