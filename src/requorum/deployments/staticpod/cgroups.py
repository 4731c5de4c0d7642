"""Compare kubelet's cgroup driver with that of the container runtime."""

import contextlib
import json
import re
import tomllib
from functools import partial
from pathlib import Path
from typing import Any

from requorum.deployments import settings
from requorum.deployments.kubelet import Kubelet
from requorum.deployments.staticpod.values import CgroupMismatch
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, cri, files
from requorum.hosts.system.systemd import Unit

_CONTAINERD_CONFIG = "/etc/containerd/config.toml"
_DOCKER_CONFIG = "/etc/docker/daemon.json"
_CRI_PLUGINS = ("io.containerd.cri.v1.runtime", "io.containerd.grpc.v1.cri")
_ASKS_RUNTIME = (1, 31)
"""The first kubelet that takes the driver from the runtime by default (KubeletCgroupDriverFromCRI)."""
_ANSWERS_KUBELET = {"containerd": (2, 0, 0), "crio": (1, 28, 0), "cri-dockerd": (0, 3, 17)}
"""The first version of each runtime that reports its driver to kubelet."""


def find_mismatch(host: Connection, kubelet: Kubelet, runtime: Unit) -> CgroupMismatch | None:
    """Return the difference between the two drivers, or None if there is none or one of them is unknown."""
    name = Path(runtime.program).name
    if not kubelet.certain:
        return None
    try:
        driver, config = _read_runtime_driver(host, name, runtime)
        if driver in ("", kubelet.cgroup_driver) or _is_negotiated(host, kubelet, name, runtime):
            return None
    except (commands.ProgramError, OSError, ValueError, LookupError, TypeError, AttributeError):
        return None
    is_written = False
    with contextlib.suppress(OSError):
        is_written = name == "containerd" and b"SystemdCgroup = false" in host.call(files.read_file, Path(config))
    return CgroupMismatch(
        kubelet=kubelet.cgroup_driver,
        runtime=driver,
        runtime_unit=runtime.name,
        runtime_config=config,
        runtime_line=is_written,
        kubelet_config=kubelet.cgroup_driver_file,
        unified=host.call(files.check_exists, Path("/sys/fs/cgroup/cgroup.controllers")),
        per_pod=kubelet.cgroups_per_qos,
    )


def containerd_config(runtime: Unit) -> str:
    """Return the path of the config file that containerd's unit uses."""
    flags = {flag.name: flag.value for flag in settings.parse_flags(runtime.argv)}
    return flags.get("config") or flags.get("c") or _CONTAINERD_CONFIG


def dump_containerd_config(host: Connection, runtime: Unit) -> str:
    """Return containerd's settings, with its defaults and imports. Raises ProgramError if it rejects them."""
    return batching.result_of(host, config_dump(runtime)).out


def config_dump(runtime: Unit) -> "partial[commands.Completed]":
    """Return the call that :func:`dump_containerd_config` makes."""
    config = containerd_config(runtime)
    option = [] if config == _CONTAINERD_CONFIG else ["--config", config]  # only the default file may be missing
    return _command(runtime.program, *option, "config", "dump")


def _command(*argv: str) -> "partial[commands.Completed]":
    return partial(commands.run, argv, seconds=cri.COMMAND_SECONDS, tied=False)


def _run(host: Connection, *argv: str) -> str:
    return batching.result_of(host, _command(*argv)).out


def _read_runtime_driver(host: Connection, name: str, runtime: Unit) -> tuple[str, str]:
    """Return the runtime's driver, or an empty string, and the file that configures it."""
    if name == "containerd":
        return containerd_driver(tomllib.loads(dump_containerd_config(host, runtime))), containerd_config(runtime)
    if name == "crio":
        flags = {flag.name: flag.value for flag in settings.parse_flags(runtime.argv)}
        dump = tomllib.loads(_run(host, runtime.program, "config"))  # it leaves the defaults commented out
        configured = dump.get("crio", {}).get("runtime", {}).get("cgroup_manager", "systemd")
        return flags.get("cgroup-manager", configured), "/etc/crio/crio.conf"
    # cri-dockerd reports Docker's driver. Asking a stopped Docker would start it, by socket activation.
    if name == "cri-dockerd" and runtime.main_pid and host.call(files.check_exists, Path("/var/run/docker.pid")):
        return str(json.loads(_run(host, "docker", "info", "--format={{json .CgroupDriver}}"))), _DOCKER_CONFIG
    return "", ""


def containerd_driver(dump: dict[str, Any]) -> str:
    """Return the cgroup driver of the default runtime in containerd's settings, or an empty string if it is unknown."""
    for plugin in (dump["plugins"].get(name, {}) for name in _CRI_PLUGINS):
        section = plugin.get("containerd", {})
        if runtime := section.get("runtimes", {}).get(section.get("default_runtime_name")):
            if runtime.get("runtime_type") != "io.containerd.runc.v2":  # other shims have other options
                return ""
            return "systemd" if runtime.get("options", {}).get("SystemdCgroup") else "cgroupfs"
    return ""


def _is_negotiated(host: Connection, kubelet: Kubelet, name: str, runtime: Unit) -> bool:
    """Return whether kubelet ignores its own setting, and uses the runtime's driver."""

    def version(program: str) -> tuple[int, ...]:
        printed = host.call(commands.run, [program, "--version"], seconds=cri.COMMAND_SECONDS, tied=False)
        return tuple(map(int, re.findall(r"\bv?(\d+)\.(\d+)\.(\d+)", printed.out + printed.err)[0]))

    if name not in _ANSWERS_KUBELET:
        return False
    return version(runtime.program) >= _ANSWERS_KUBELET[name] and version(kubelet.unit.program) >= _ASKS_RUNTIME
