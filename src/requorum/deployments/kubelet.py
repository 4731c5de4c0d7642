"""kubelet on a host, as its unit and its configuration say: which folder it takes static pods from, which runtime it uses,
under which name it knows the host."""

import fnmatch
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from requorum.deployments import envfile, kubeletconfig, parked_manifests, settings, thresholds
from requorum.deployments.run_names import is_power_run
from requorum.deployments.systemd import exec_line, unitfile
from requorum.deployments.thresholds import FileSystem, Threshold
from requorum.errors import RequorumError, Unreachable
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, cri, files, image_pins, systemd
from requorum.hosts.system.systemd import Unit

UNIT = "kubelet.service"
FOLDER = "/etc/kubernetes/manifests"
"""kubeadm's staticPodPath, and Kubespray's."""
SOCKETS = ("/run/containerd/containerd.sock", "/var/run/crio/crio.sock")
ROOT = "/var/lib/kubelet"
CONFIG = f"{ROOT}/config.yaml"
DF_SECONDS = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Kubelet:
    """``folder`` is its staticPodPath, ``socket`` its runtime's, ``node`` the name that its pods' names end in, ``node_ip``
    the address that it was told to have (empty where it looks for one itself), ``root`` its own folder, ``logs`` its
    podLogsDir (empty for the default). ``fault`` says why its files could not be read; the other fields are then guesses."""

    unit: Unit
    folder: Path
    socket: str
    node: str
    node_ip: str = ""
    root: str = ROOT
    thresholds: tuple[Threshold, ...] = ()
    logs: str = ""
    fault: str = ""


def read(host: Connection) -> Kubelet:
    """kubelet as it would start; what nothing says is as kubeadm leaves it."""
    (unit,) = host.call(systemd.show, [UNIT])
    return of_unit(host, unit)


def of_unit(host: Connection, unit: Unit) -> Kubelet:
    """Return the kubelet that ``unit`` starts."""
    flags: dict[str, str] = {}
    config: dict[str, Any] = {}
    fault, cwd = "", unit.working_dir.lstrip("!") or "/"
    try:
        flags = {flag.name.replace("_", "-"): flag.value for flag in settings.flags_of(_words(host, unit))}
        config = _config(host, flags, cwd)
    except Unreachable:
        raise
    except RequorumError as err:
        fault = err.message
    except OSError as err:
        fault = f"{err.filename}: {err.strerror}"
    socket = flags.get("container-runtime-endpoint") or str(config.get("containerRuntimeEndpoint") or "")
    if not socket:
        socket = next((path for path in SOCKETS if host.call(files.there, Path(path))), SOCKETS[0])
    folder = flags.get("pod-manifest-path") or str(config.get("staticPodPath") or FOLDER)
    node = flags.get("hostname-override") or _hostname(host)
    return Kubelet(
        unit=unit,
        folder=Path(unitfile.within(cwd, folder)),
        socket="/" + socket.removeprefix("unix:").lstrip("/"),
        node=node.strip().lower(),
        node_ip=flags.get("node-ip", "").partition(",")[0],
        root=flags.get("root-dir", ROOT),
        thresholds=thresholds.of(flags, config),
        logs=config.get("podLogsDir", ""),
        fault=f"cannot read kubelet's configuration: {fault}" if fault and unit.there else "",
    )


def runtime_fault(host: Connection) -> str:
    """Why its container runtime does not answer; empty where it does."""
    return host.call(cri.fault_of, read(host).socket)


def lacks_image(host: Connection, image: str) -> str:
    """Which image a pod lacks on this host, and what brings it; empty where none is known to, or the runtime is down."""
    socket = read(host).socket
    name = "" if host.call(cri.fault_of, socket) else host.call(image_pins.missing, socket, image)
    return name and f"its image {name} is not on the host (crictl pull, or ctr -n k8s.io images import, brings it)"


def disk_pressure(host: Connection, written: Mapping[str, int]) -> str:
    """What kubelet will do about its disks once so many bytes are ``written`` in some folders; empty where nothing."""
    local = read(host)
    store = "/var/lib/containers" if "crio" in local.socket else "/var/lib/docker"
    if "containerd" in local.socket:
        store = host.call(image_pins.setting, "root") or "/var/lib/containerd"
    folders = {thresholds.IMAGES: store, thresholds.NODE: local.root}
    try:
        watched = {signal: _file_system(host, folder) for signal, folder in folders.items()}
        by_device = {_file_system(host, folder).device: size for folder, size in written.items()}
    except (commands.ProgramError, IndexError, ValueError) as err:
        return f"kubelet may be short of disk space; df gave no usable answer ({err})"
    return thresholds.crossed(local.thresholds, watched, by_device)


def _file_system(host: Connection, folder: str) -> FileSystem:
    """Where a folder lies, or would lie. Raises ProgramError, or IndexError or ValueError for unexpected output."""
    path = next((path for path in (Path(folder), *Path(folder).parents) if host.call(files.there, path)), Path("/"))
    argv = ["df", "-B1", "--output=size,avail,source,target", "--", str(path)]
    size, free, device, mount = host.call(commands.run, argv, seconds=DF_SECONDS).out.splitlines()[1].split(None, 3)
    return FileSystem(device=device, mount=mount, size=int(size), free=int(free))


def runs(host: Connection) -> bool:
    """Whether it runs now."""
    (unit,) = host.call(systemd.show, [UNIT])
    return unit.main_pid != 0


def unfence(host: Connection, manifest: Path, fenced_by: str) -> None:
    """Take away the fences of the runs that fence this pod, or have changed its manifest, and the one that it had before. Where
    another cluster's run keeps kubelet stopped, too, it starts when that one ends."""
    (unit,) = host.call(systemd.show, [UNIT])
    others = _others(host, unit, manifest, fenced_by)
    if own := [fence for fence in unit.fences if fence not in others]:
        host.call(systemd.unfence, [UNIT], own)


def held(host: Connection, manifest: Path, fenced_by: str) -> str:
    """Why kubelet will not start this pod for now, although its own run would let it; empty where it will."""
    (unit,) = host.call(systemd.show, [UNIT])
    others = " and ".join(_others(host, unit, manifest, fenced_by))
    return (
        f"run {others} of another cluster keeps {UNIT} stopped, too: let that end first "
        "(requorum resume RUN, or requorum rollback RUN)"
        if others
        else ""
    )


def _others(host: Connection, unit: Unit, manifest: Path, fenced_by: str) -> list[str]:
    own = {fenced_by, parked_manifests.fenced_by(host, manifest)}
    return [
        fence
        for fence in unit.fences
        if fence not in own
        and not is_power_run(fence)
        and not host.call(files.there, parked_manifests.kept_path(manifest, fence))
    ]


def _hostname(host: Connection) -> str:
    return host.call(files.read_file, Path("/proc/sys/kernel/hostname")).decode(errors="replace").strip()


def _words(host: Connection, unit: Unit) -> list[str]:
    """Its command line; a word that is a variable alone stands for several (systemd.service(5))."""
    environment = dict(unit.environment)
    for pattern in unit.env_files:
        for path in _matching(host, Path(pattern.lstrip("-"))):
            try:
                environment.update(envfile.parse(envfile.read(host, str(path))))
            except FileNotFoundError:
                continue
            except envfile.Rejected:
                if pattern not in unit.optional:
                    raise
    own = unitfile.command(unit, unitfile.lines_of(host, unit))
    return (
        exec_line.expanded(own.words, unitfile.without_unset(environment, unit.unset))
        if own.expands
        else list(own.words)
    )


def _matching(host: Connection, pattern: Path) -> list[Path]:
    """Expand wildcards in the last part of an ``EnvironmentFile=`` path."""
    if not set(pattern.name) & set("*?["):
        return [pattern]
    names = fnmatch.filter(host.call(files.names_in, pattern.parent), pattern.name)
    return [pattern.parent / name for name in sorted(names) if name.startswith(".") == pattern.name.startswith(".")]


def _config(host: Connection, flags: Mapping[str, str], cwd: str) -> dict[str, Any]:
    """Read the files that the flags name. A wrapper script may hide the flags, so kubeadm's file is the default."""
    drop_ins = flags.get("config-dir", "")
    path = flags.get("config", "" if drop_ins else CONFIG)
    if path and not host.call(files.there, Path(cwd, path)):
        return {}  # kubelet is installed, but the host has not joined a cluster
    return kubeletconfig.read(host, path and os.path.join(cwd, path), drop_ins and os.path.join(cwd, drop_ins))
