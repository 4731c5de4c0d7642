"""Recognize a Kubernetes component by its command line, and read its flags."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field

from requorum.deployments import settings
from requorum.hosts.connection import Connection
from requorum.hosts.system import processes

API_SERVER = "kube-apiserver"
KUBELET = "kubelet"
COMPONENTS = (API_SERVER, "kube-controller-manager", "kube-scheduler")
"""The Kubernetes control plane components in start order, with the API server first."""
PROGRAMS = (*COMPONENTS, KUBELET)
"""The programs to stop before stopping etcd, in order."""
_TYPICAL_FLAGS = {
    "etcd-servers",
    "secure-port",
    "kubeconfig",
    "bootstrap-kubeconfig",
    "master",
    "leader-elect",
    "config",
}
_CLIENTS = ("kubectl", "kubeadm", "crictl")
"""Programs that take both a component's name and flags like its own."""
_SERVER_FLAGS = {"service-account-key-file", "service-cluster-ip-range"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Launch:
    """How a component is started. Its arguments can contain secrets, so it is never stored.

    - ``argv``: the command line, including any wrapper
    - ``directory``: the working directory
    - ``mounts``: pairs of a path that the component sees and the host's path
    - ``address``: the component's IP address, if it is not on the host's network
    - ``problem``: why ``argv`` may be incomplete
    """

    argv: tuple[str, ...] = field(default=(), repr=False)
    directory: str = "/"
    mounts: tuple[tuple[str, str], ...] = (("/", "/"),)
    address: str = ""
    problem: str = ""

    @property
    def flags(self) -> list[tuple[str, str]]:
        """The name and value of each flag. A name can occur more than once."""
        return _flags(self.argv)

    def flag(self, name: str) -> str:
        """Return the last value of a flag, or an empty string."""
        return dict(self.flags).get(name, "")

    def host_path(self, path: str) -> str:
        """Return the host's path for one in the component's settings, or "" if no host path is mounted there."""
        inside = os.path.normpath(os.path.join(self.directory, path))
        for target, source in sorted(self.mounts, reverse=True) if path else ():  # the innermost mount is first
            if f"{inside}/".startswith(f"{target.rstrip('/')}/"):
                return os.path.normpath(os.path.join(source, os.path.relpath(inside, target)))
        return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """A component's state at one moment.

    - ``attempt``: a value that changes with every start; empty if the supervisor reports none
    - ``final``: whether it is down, and its supervisor will not start it again
    """

    running: bool
    attempt: str = ""
    final: bool = False


def _flags(argv: Sequence[str]) -> list[tuple[str, str]]:
    # A wrapper ends its own options with "--". Kubernetes accepts underscores in place of hyphens.
    words = [word for word in argv if word != "--"]
    return [(flag.name.replace("_", "-"), flag.value) for flag in settings.parse_flags(words)]


def identify(argv: Sequence[str]) -> str:
    """Return the Kubernetes program that a command starts, or an empty string.

    Whatever is recognized gets stopped. After a wrapper, a name therefore counts only if that program's flags follow it,
    which excludes commands such as ``systemctl restart kubelet`` and ``agent --root /var/lib/kubelet``.
    """
    for position, word in enumerate(argv):
        name, previous = os.path.basename(word), os.path.basename(argv[position - 1]) if position else ""
        if previous == "hyperkube" and f"kube-{name}" in PROGRAMS:
            return f"kube-{name}"
        if name in _CLIENTS:
            return ""
        if name not in PROGRAMS or word.startswith("-"):
            continue
        if position == 0:
            return name
        is_value = previous.startswith("-") and previous not in ("--", "-c") and "=" not in previous
        flags_follow = "".join(argv[position + 1 : position + 2]).startswith("-")
        if not is_value and flags_follow and dict(_flags(argv[position:])).keys() & _TYPICAL_FLAGS:
            return name
    names = dict(_flags(argv)).keys()
    return API_SERVER if "etcd-servers" in names and names & _SERVER_FLAGS else ""


def is_api_server(launch: Launch) -> bool:
    """Return whether something that is named like an API server may be one, and so must answer at /readyz."""
    named = any(os.path.basename(word) == API_SERVER for word in launch.argv[:2] if word.startswith("/"))
    has_flags = bool(launch.flag("etcd-servers") or launch.flag("secure-port"))
    return bool(launch.problem) or named or has_flags or identify(launch.argv) == API_SERVER


def find_process(host: Connection, program: str) -> processes.Command | None:
    """Return a process that runs ``program`` on the host's network, which excludes nested clusters."""
    found = [it for it in host.call(processes.list_processes) if it.on_host and identify(it.words) == program]
    # A wrapper, such as `docker run`, has the same arguments as the program but may see other files.
    return min(found, key=lambda it: (os.path.basename(it.words[0]) != program, it.pid), default=None)
