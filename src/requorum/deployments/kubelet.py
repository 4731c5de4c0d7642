"""Read kubelet's settings from its systemd unit and config files, and check whether it can run static pods.

A run's files may also fill a disk enough for kubelet to delete images or evict pods. That is predicted here.
"""

import fnmatch
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from requorum.base.errors import RequorumError, Unreachable
from requorum.deployments import envfile, hostfile, parked_manifests, settings
from requorum.deployments.goyaml import document, kubeobject
from requorum.deployments.run_names import is_power_run
from requorum.deployments.systemd import exec_line, unitfile
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, cri, files, image_pins, systemd
from requorum.hosts.system.systemd import Unit

IMAGES, NODE = "imagefs.available", "nodefs.available"
"""kubelet's eviction signals for free disk space.

``IMAGES`` applies to the file system with the container images, and ``NODE`` to the one with kubelet's root directory.
"""
DEFAULT_EVICTION = {NODE: "10%", IMAGES: "15%"}
_DEFAULT_IMAGE_GC_PERCENT = 85
_QUANTITY = re.compile(r"(\d{1,20}(?:\.\d{1,9})?)(?:(%)|([kKMGT])(i?))?")
UNIT = "kubelet.service"
MANIFEST_DIR = "/etc/kubernetes/manifests"
"""The staticPodPath that kubeadm and Kubespray use."""
SOCKETS = ("/run/containerd/containerd.sock", "/var/run/crio/crio.sock")
ROOT = "/var/lib/kubelet"
CONFIG = f"{ROOT}/config.yaml"
_USUAL_ENV_FILES = ("/var/lib/kubelet/kubeadm-flags.env", "/etc/default/kubelet")
_HOST_NAME = Path("/proc/sys/kernel/hostname")
DF_SECONDS = 10.0


MAX_DROP_INS = 1000
_FIND_SECONDS = 20.0
_KIND = "KubeletConfiguration"
_PATHS = ("staticPodPath", "podLogsDir")
_SHAPE = {
    **dict.fromkeys((*_PATHS, "containerRuntimeEndpoint", "cgroupDriver", "resolvConf"), str),
    "failSwapOn": bool,
    "protectKernelDefaults": bool,
    "cgroupsPerQOS": bool,
    "evictionHard": {kubeobject.ANY_KEY: str},
    "evictionSoft": {kubeobject.ANY_KEY: str},
    "imageGCHighThresholdPercent": int,
    "mergeDefaultEvictionSettings": bool,
}
"""The types of the KubeletConfiguration fields that requorum uses."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Threshold:
    """A free-space threshold at which kubelet takes action.

    - ``signal``: the eviction signal, which identifies the file system
    - ``free``: the minimum free space, such as "15%" or "5Gi"
    - ``action``: a description of what kubelet does below that minimum
    """

    signal: str
    free: str
    action: str

    def free_bytes(self, size: int) -> float:
        """Return the threshold in bytes for a file system of ``size`` bytes.

        Return 0 if the threshold is invalid or is "100%", which kubelet treats as disabled.
        """
        match = _QUANTITY.fullmatch(self.free)
        if match is None or self.free == "100%":
            return 0
        number, percent, prefix, binary = match.groups()
        power = "KMGT".index(prefix.upper()) + 1 if prefix else 0
        return float(number) * (size / 100 if percent else float((1024 if binary else 1000) ** power))


@dataclass(frozen=True, slots=True, kw_only=True)
class FileSystem:
    """A mounted file system, with its total and free space in bytes."""

    device: str
    mount: str
    size: int
    free: int


def thresholds_of(flags: Mapping[str, str], config: Mapping[str, object]) -> tuple[Threshold, ...]:
    """Return kubelet's disk thresholds, most severe first.

    Setting any hard eviction threshold disables the default ones, unless ``mergeDefaultEvictionSettings`` is true.

    The defaults come from the Kubernetes documentation pages "Node-pressure Eviction" and "Garbage Collection".
    """
    hard, soft = _signals(flags, config, "Hard"), _signals(flags, config, "Soft")
    if hard is None or config.get("mergeDefaultEvictionSettings"):
        hard = {**DEFAULT_EVICTION, **(hard or {})}
    evictions = [
        Threshold(signal=signal, free=free, action="deletes unused images and evicts pods")
        for signal, free in (*hard.items(), *(soft or {}).items())
        if signal in DEFAULT_EVICTION
    ]
    high = str(flags.get("image-gc-high-threshold", config.get("imageGCHighThresholdPercent")))
    gc_percent = max(int(high), 1) if re.fullmatch("[0-9]{1,3}", high) else _DEFAULT_IMAGE_GC_PERCENT
    return (*evictions, Threshold(signal=IMAGES, free=f"{100 - gc_percent}%", action="deletes unused images"))


def _signals(flags: Mapping[str, str], config: Mapping[str, object], kind: str) -> dict[str, str] | None:
    flag, configured = flags.get(f"eviction-{kind.lower()}"), config.get(f"eviction{kind}")
    if flag is not None:
        return {signal: free for signal, _, free in (part.partition("<") for part in flag.split(","))}
    return {str(signal): str(free) for signal, free in configured.items()} if isinstance(configured, dict) else None


def describe_crossed(
    thresholds: tuple[Threshold, ...], watched: Mapping[str, FileSystem], planned_bytes: Mapping[str, int]
) -> str:
    """Return a warning if the planned writes would leave a disk below one of kubelet's free-space thresholds.

    Only the first such threshold is reported. Return an empty string if enough space would remain. ``watched`` maps
    eviction signals to file systems. ``planned_bytes`` maps devices to the number of bytes to be written.
    """
    for threshold in thresholds:
        disk = watched.get(threshold.signal)
        if disk is None or not disk.size:
            continue
        planned = planned_bytes.get(disk.device, 0)
        remaining = max(disk.free - planned, 0)
        if remaining < threshold.free_bytes(disk.size):
            after = f" after this run writes up to {planned >> 20} MiB" if planned else ""
            return (
                f"{disk.mount} has {remaining >> 20} MiB ({100 * remaining // disk.size}%) free{after}; kubelet "
                f"{threshold.action} when less than {threshold.free} is free"
            )
    return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Kubelet:
    """The settings of the kubelet on one host.

    - ``manifest_dir``: the staticPodPath
    - ``socket``: the container runtime's socket
    - ``node``: the node name, which kubelet appends to the names of static pods
    - ``node_ip``: the configured node address; empty if kubelet detects it
    - ``root``: kubelet's root directory
    - ``logs``: the podLogsDir; empty for the default
    - ``error``: why the configuration could not be read; if set, the other settings are guesses
    - ``certain``: whether the unit runs kubelet itself, so that no script can add settings, and all were read
    - ``config_flag``: the file that ``--config`` names
    - ``kubeconfig``, ``bootstrap_flag``: the files that ``--kubeconfig`` and ``--bootstrap-kubeconfig`` name
    - ``cert_dir``: where kubelet keeps the certificates that it requests. It does not follow ``root``
    - ``resolver``: the file from which kubelet takes the DNS settings of every pod; empty if it uses none
    - ``protects_kernel``: whether kubelet exits on a kernel setting that it would otherwise correct
    - ``is_named_by_cloud``: whether a built-in cloud provider may replace ``node``
    - ``cgroup_driver_file``: that file, if the effective ``cgroup_driver`` is written in it
    """

    unit: Unit
    manifest_dir: Path
    socket: str
    node: str
    node_ip: str = ""
    root: str = ROOT
    thresholds: tuple[Threshold, ...] = ()
    logs: str = ""
    error: str = ""
    certain: bool = False
    config_flag: str = ""
    kubeconfig: str = ""
    bootstrap_flag: str = ""
    cert_dir: str = f"{ROOT}/pki"
    resolver: str = ""
    protects_kernel: bool = False
    is_named_by_cloud: bool = False
    fail_swap_on: bool = True
    cgroup_driver: str = "cgroupfs"
    cgroup_driver_file: str = ""
    cgroups_per_qos: bool = True


def read(host: Connection) -> Kubelet:
    """Return the settings that kubelet would start with, using kubeadm's defaults for any that are not set."""
    usual = [partial(files.check_exists, Path(path)) for path in (CONFIG, *SOCKETS)]
    settings_files = map(hostfile.reading, (CONFIG, *_USUAL_ENV_FILES))
    with batching.remembering(host):
        batching.read_ahead(host, unitfile.reading(UNIT), partial(files.read_file, _HOST_NAME), *usual, *settings_files)
        return from_unit(host, unitfile.show(host, UNIT))


def from_unit(host: Connection, unit: Unit) -> Kubelet:
    """Return the settings of the kubelet that ``unit`` starts."""
    cwd = unit.working_dir.lstrip("!") or "/"
    flags, config, error = _read_settings(host, unit, cwd)
    socket = _runtime_socket(host, flags, config)
    directory = flags.get("pod-manifest-path") or str(config.get("staticPodPath") or MANIFEST_DIR)
    node = flags.get("hostname-override") or _hostname(host)

    def path_in(flag: str) -> str:
        return os.path.join(cwd, flags[flag]) if flags.get(flag) else ""

    config_flag = path_in("config")
    is_in_file = "cgroupDriver" in config and not flags.keys() & {"cgroup-driver", "config-dir"}
    return Kubelet(
        unit=unit,
        manifest_dir=Path(unitfile.resolve_path(cwd, directory)),
        socket=socket,
        node=node.strip().lower(),
        node_ip=flags.get("node-ip", "").partition(",")[0],
        root=flags.get("root-dir", ROOT),
        thresholds=thresholds_of(flags, config),
        logs=config.get("podLogsDir", ""),
        error=f"cannot read kubelet's configuration: {error}" if error and unit.installed else "",
        certain=Path(unit.program).name == "kubelet" and not error and bool(config or not config_flag),
        config_flag=config_flag,
        kubeconfig=path_in("kubeconfig"),
        bootstrap_flag=path_in("bootstrap-kubeconfig"),
        cert_dir=path_in("cert-dir") or f"{ROOT}/pki",
        resolver=flags.get("resolv-conf", config.get("resolvConf", "/etc/resolv.conf")) or "",
        protects_kernel=_is_on(flags.get("protect-kernel-defaults", config.get("protectKernelDefaults", False))),
        is_named_by_cloud=flags.get("cloud-provider", "") not in ("", "external"),
        fail_swap_on=_is_on(flags.get("fail-swap-on", config.get("failSwapOn", True))),
        cgroup_driver=flags.get("cgroup-driver") or config.get("cgroupDriver") or "cgroupfs",
        cgroup_driver_file=config_flag if is_in_file else "",
        cgroups_per_qos=_is_on(flags.get("cgroups-per-qos", config.get("cgroupsPerQOS", True))),
    )


def _read_settings(host: Connection, unit: Unit, cwd: str) -> tuple[dict[str, str], dict[str, Any], str]:
    """Return kubelet's flags, its configuration, and any error. The flags are kept if only the configuration fails."""
    flags: dict[str, str] = {}
    config: dict[str, Any] = {}
    error = ""
    try:
        argv, _ = read_command(host, unit)
        flags = {flag.name.replace("_", "-"): flag.value for flag in settings.parse_flags(argv)}
        config = _read_config(host, flags, cwd)
    except Unreachable:
        raise
    except RequorumError as err:
        error = err.message
    except OSError as err:
        error = f"{err.filename}: {err.strerror}"
    return flags, config, error


def _runtime_socket(host: Connection, flags: Mapping[str, str], config: Mapping[str, Any]) -> str:
    """Return the path of the container runtime's socket: the configured one, or else the first usual one that exists."""
    socket = flags.get("container-runtime-endpoint") or str(config.get("containerRuntimeEndpoint") or "")
    if not socket:
        socket = next((path for path in SOCKETS if host.call(files.check_exists, Path(path))), SOCKETS[0])
    return "/" + socket.removeprefix("unix:").lstrip("/")


def _is_on(value: object) -> bool:
    """Return the value of a boolean field, or of a flag as Go's ParseBool reads it."""
    return str(value).lower() not in ("0", "f", "false")


def runtime_problem(host: Connection) -> str:
    """Return why kubelet's container runtime does not respond, or an empty string if it does."""
    return host.call(cri.diagnose_runtime, read(host).socket)


def missing_image_problem(host: Connection, image: str) -> str:
    """Return an error message if the host lacks a container image that a pod needs, otherwise an empty string.

    The check is skipped if the container runtime is down.
    """
    socket = read(host).socket
    name = "" if host.call(cri.diagnose_runtime, socket) else host.call(image_pins.find_missing_image, socket, image)
    return name and f"image {name} is missing on the host"


def disk_pressure(host: Connection, planned_bytes: Mapping[str, int]) -> str:
    """Return a warning if the planned writes would leave kubelet under disk pressure, or an empty string.

    ``planned_bytes`` maps each directory to the number of bytes that will be written there.
    """
    kubelet = read(host)
    image_store = "/var/lib/containers" if "crio" in kubelet.socket else "/var/lib/docker"
    if "containerd" in kubelet.socket:
        image_store = host.call(image_pins.read_containerd_setting, "root") or "/var/lib/containerd"
    directories = {IMAGES: image_store, NODE: kubelet.root}
    try:
        found = batching.pipelined(host, partial(_file_systems, host, [*directories.values(), *planned_bytes]))
        watched = {signal: found[directory] for signal, directory in directories.items()}
        by_device = {found[directory].device: size for directory, size in planned_bytes.items()}
    except (commands.ProgramError, IndexError, ValueError) as err:
        return f"cannot check whether kubelet has enough disk space: `df` gave no usable result ({err})"
    return describe_crossed(kubelet.thresholds, watched, by_device)


def _file_systems(host: Connection, directories: Sequence[str]) -> dict[str, FileSystem]:
    """Return the file system of each directory, or of its nearest existing parent.

    Raises ProgramError if ``df`` fails, and IndexError or ValueError if its output is unexpected.
    """
    outputs = {}
    for directory in directories:
        candidates = (Path(directory), *Path(directory).parents)
        path = next((path for path in candidates if batching.expect(True, host, files.check_exists, path)), Path("/"))
        argv = ["df", "-B1", "--output=size,avail,source,target", "--", str(path)]
        outputs[directory] = batching.later(host, commands.run, argv, seconds=DF_SECONDS)
    found = {}
    for directory, output in outputs.items():
        size, free, device, mount = output().out.splitlines()[1].split(None, 3)
        found[directory] = FileSystem(device=device, mount=mount, size=int(size), free=int(free))
    return found


def is_running(host: Connection) -> bool:
    """Return whether kubelet is running."""
    return unitfile.show(host, UNIT).main_pid != 0


def unfence(host: Connection, manifest: Path, fenced_by: str) -> None:
    """Lift the fences on kubelet, except those that belong to a run on another etcd cluster.

    kubelet stays stopped while any fence remains. The fences of these runs are lifted:

    - the run ``fenced_by``
    - any ``requorum shutdown`` or ``requorum startup``
    - any run that fenced or changed ``manifest``
    """
    (unit,) = host.call(systemd.show_units, [UNIT])
    foreign = _foreign_fences(host, unit, manifest, fenced_by)
    if own_fences := [fence for fence in unit.fences if fence not in foreign]:
        host.call(systemd.unfence, [UNIT], own_fences)


def foreign_fence_problem(host: Connection, manifest: Path, fenced_by: str) -> str:
    """Return a message if kubelet is fenced by another cluster's run, or an empty string."""
    (unit,) = host.call(systemd.show_units, [UNIT])
    foreign = " and ".join(_foreign_fences(host, unit, manifest, fenced_by))
    return (
        (
            f"{UNIT} is also fenced by run {foreign}, which belongs to another cluster; finish that run first "
            "with `requorum resume RUN` or `requorum rollback RUN`"
        )
        if foreign
        else ""
    )


def _foreign_fences(host: Connection, unit: Unit, manifest: Path, fenced_by: str) -> list[str]:
    own_fences = {fenced_by, parked_manifests.fenced_by(host, manifest)}
    return [
        fence
        for fence in unit.fences
        if fence not in own_fences
        and not is_power_run(fence)
        and not host.call(files.check_exists, parked_manifests.original_path(manifest, fence))
    ]


def _hostname(host: Connection) -> str:
    return host.call(files.read_file, _HOST_NAME).decode(errors="replace").strip()


def read_command(host: Connection, unit: Unit) -> tuple[list[str], dict[str, str]]:
    """Return a Kubernetes unit's command line, expanded as described in systemd.service(5), and its variables."""
    environment = dict(unit.environment)
    for pattern in unit.env_files:
        for path in _expand_wildcards(host, Path(pattern.lstrip("-"))):
            try:
                environment.update(envfile.parse(envfile.read(host, str(path))))
            except FileNotFoundError:
                continue
            except envfile.Rejected:
                if pattern not in unit.optional:
                    raise
    exec_start = unitfile.parse_exec_start(unit, unitfile.read_assignments(host, unit))
    environment = unitfile.without_unset(environment, unit.unset)
    argv = exec_line.expand(exec_start.words, environment) if exec_start.expands else list(exec_start.words)
    return argv, environment


def _expand_wildcards(host: Connection, pattern: Path) -> list[Path]:
    """Expand wildcards in the last part of an ``EnvironmentFile=`` path."""
    if not set(pattern.name) & set("*?["):
        return [pattern]
    names = fnmatch.filter(host.call(files.list_dir, pattern.parent), pattern.name)
    return [pattern.parent / name for name in sorted(names) if name.startswith(".") == pattern.name.startswith(".")]


def _read_config(host: Connection, flags: Mapping[str, str], cwd: str) -> dict[str, Any]:
    """Read the config files that kubelet's flags specify.

    If the flags specify none, read kubeadm's default config file, which a wrapper script may be passing to kubelet.
    """
    drop_ins = flags.get("config-dir", "")
    path = flags.get("config", "" if drop_ins else CONFIG)
    if path and not host.call(files.check_exists, Path(cwd, path)):
        return {}  # kubelet is installed, but the host has not joined a cluster
    return read_config(host, path and os.path.join(cwd, path), drop_ins and os.path.join(cwd, drop_ins))


class AmbiguousDropIn(RequorumError):
    """Raised when the effect of a drop-in depends on the kubelet version."""


def read_config(host: Connection, path: str, drop_in_dir: str) -> dict[str, Any]:
    """Return the kubelet config fields that requorum uses. Raises OSError or RequorumError if they cannot be read.

    ``path`` is the main config file. Either ``path`` or ``drop_in_dir`` may be empty. As in kubelet, relative paths are
    resolved and default eviction thresholds are added before the drop-ins are applied.

    The drop-ins are the ``*.conf`` files under ``--config-dir``, in name order, and none may repeat a key. Flags
    override the result.
    """
    config: dict[str, Any] = {}
    if path:
        parsed = _load(host, path)
        kubeobject.check(parsed, "kubelet.config.k8s.io/v1beta1", _KIND, _SHAPE)
        config = _apply_patch({}, _fields(parsed))
        for key in _PATHS:
            if config.get(key):
                config[key] = os.path.normpath(os.path.join(os.path.dirname(path), config[key]))
    if config.pop("mergeDefaultEvictionSettings", False) or "evictionHard" not in config:
        config["evictionHard"] = {**DEFAULT_EVICTION, **config.get("evictionHard", {})}
    main, set_by = config, {}
    for drop_in in _drop_ins(host, drop_in_dir) if drop_in_dir else ():
        patch = _load(host, str(drop_in))
        _check_drop_in(patch, main)
        config = _apply_patch(config, _fields(patch))
        set_by.update(dict.fromkeys(_fields(patch), patch))
    for key, patch in set_by.items():  # kubelet checks types only after the merge
        kubeobject.check(patch, "", _KIND, {key: _SHAPE[key]})
    config.pop("mergeDefaultEvictionSettings", None)
    return {"evictionHard": {}, **config}


def _load(host: Connection, path: str) -> document.Document:
    return document.load(hostfile.read(host, path), path, detect_json=True)


def _check_drop_in(patch: document.Document, main: Mapping[str, Any]) -> None:
    """Raise RequorumError if kubelet rejects a drop-in or its effect depends on the kubelet version.

    kubelet 1.31 merges drop-ins using its internal field names, while 1.34 uses the public ones. The results differ if
    a key has the wrong case, or if the drop-in replaces a value from the main config file with null or with a value of
    a different type.
    """
    kubeobject.check(patch, "", _KIND, {})
    if patch.repeated_line:
        raise kubeobject.rejection_error(
            f"{patch.path}:{patch.repeated_line}", "a drop-in file must not contain duplicate keys"
        )
    spellings = {key.lower(): key for key in _SHAPE}
    for key, node in patch.root.value.items():
        name = spellings.get(key.lower())
        if name and (key != name or (name in main and type(node.value) is not type(main[name]))):
            raise AmbiguousDropIn(
                f"{patch.path}:{node.line}: the effect of this setting depends on the kubelet version; write "
                f"the key as {name} (case-sensitive), and give it a non-null value of the correct type"
            )


def _fields(parsed: document.Document) -> dict[str, Any]:
    return {key: value for key, value in parsed.root.plain().items() if key in _SHAPE}


def _drop_ins(host: Connection, directory: str) -> list[Path]:
    """List the drop-ins in kubelet's order: by name, depth first, without following links to directories."""
    argv = ["find", directory, "-name", "*.conf", "!", "-type", "d", "-print0"]
    try:
        names = host.call(commands.run, argv, seconds=_FIND_SECONDS, cwd="/").out.split("\0")[:-1]
    except commands.ProgramError as err:
        raise RequorumError(f"{directory}: cannot list kubelet's drop-ins: {err}") from err
    if len(names) > MAX_DROP_INS:
        raise hostfile.OverLimit(directory, f"the directory exceeds the limit of {MAX_DROP_INS} drop-ins")
    return sorted(map(Path, names), key=lambda path: path.parts)


def _apply_patch(base: object, patch: Mapping[str, Any]) -> dict[str, Any]:
    """Apply a JSON merge patch (RFC 7386): mappings are merged, and null removes a key."""
    result = dict(base) if isinstance(base, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = _apply_patch(result.get(key, {}), value) if isinstance(value, dict) else value
    return result
