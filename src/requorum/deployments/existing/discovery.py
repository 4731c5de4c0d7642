"""Choose the member among a host's containers, and check that requorum can manage it from the host."""

import contextlib
import posixpath
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.shell import shell_scripts
from requorum.base.shell.shellwords import quote
from requorum.deployments import command
from requorum.deployments.config import MemberConfig
from requorum.deployments.container import engines, fences, restarts
from requorum.deployments.container.engines import Container
from requorum.deployments.existing import configuration, entrypoint
from requorum.deployments.existing.entrypoint import Start
from requorum.deployments.existing.values import FENCE_NOTE, ContainerSpec, ExistingDeployment
from requorum.deployments.workload import bitnami
from requorum.etcd import versions
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files, systemd
from requorum.hosts.workloads.base import runs_etcd

_USUAL_NAME = "etcd"


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A container that runs etcd. It has either a ``start`` and a ``config``, or the ``problem`` that hides them."""

    container: Container
    supervision: fences.Supervision
    start: Start | None = None
    config: MemberConfig | None = None
    problem: RequorumError | None = None

    @property
    def data(self) -> str:
        """The data dir on the host or, if that is unknown, a value that no other container has."""
        return self.config.data_dir if self.config else self.container.id

    @property
    def abandoned(self) -> bool:
        """Whether nothing suggests that the container is meant to run again."""
        state = self.supervision
        is_supervised = state.wanted or state.fences or state.units or state.policy != "no"
        return not is_supervised and self.container.name != _USUAL_NAME


def find(host: Connection, spec: ContainerSpec, unit: str = "") -> ExistingDeployment | None:
    """Return the member in one of a host's containers, or None if none runs etcd. With ``unit``, that must start it.

    Raises RequorumError if an engine does not respond, if several containers could be the member, or if the member
    cannot be managed from the host.
    """
    containers = engines.list_containers(host)
    script = shell_scripts.load("deployments/existing/scripts/etcd_cgroups.sh")
    cgroups = _shell(host, script) if containers else ""
    examined = (_examine(host, item, certain=item.id in cgroups or item.name == spec.name) for item in containers)
    candidates = [candidate for candidate in examined if candidate]
    eligible = [
        candidate
        for candidate in candidates
        if spec.name in ("", candidate.container.name) and unit in ("", *candidate.supervision.units)
    ]
    if not eligible:
        return None
    member = choose(eligible)
    duplicates = [other.container.name for other in candidates if other is not member and other.data == member.data]
    return _build_deployment(host, member, duplicates)


def _examine(host: Connection, container: Container, *, certain: bool) -> Candidate | None:
    """Return a container as a candidate if it runs an etcd server. ``certain`` is outside evidence that it does."""
    argv = entrypoint.without_init(container.argv)
    words = (container.name, container.image, *argv, *container.variables, *(path for _, path in container.mounts))
    # Following an entrypoint takes several calls to the engine, so unrelated containers are skipped.
    if not certain and not any("etcd" in word.lower() for word in words if not word.startswith("-")):
        return None
    if not {"gateway", "grpc-proxy", "--version", "--help"}.isdisjoint(argv[1:]):
        return None
    start, config, problem = None, None, None
    if bitnami.is_started_by_script(list(argv), container.variables, [target for target, _ in container.mounts]):
        problem = _needs_helper(container, "its start script can erase data, so a run must bypass it")
    else:
        try:
            start = entrypoint.read(host, container)
            config = configuration.read(host, container, start)
        except (Unreachable, engines.EngineError):
            raise
        except RequorumError as err:
            if not (start or certain or _resembles_server(container, argv)):
                return None
            problem = RequorumError(err.message, hint=command.DATA_DIRS_HINT)
    supervision = fences.read_supervision(host, container)
    return Candidate(container=container, supervision=supervision, start=start, config=config, problem=problem)


def _resembles_server(container: Container, argv: Sequence[str]) -> bool:
    """Return whether a container with an unknown command may be a member. Sidecars have only etcdctl's settings."""
    return (
        container.name == _USUAL_NAME
        or any(word.startswith(("--listen-peer-urls", "--initial-cluster-state")) for word in " ".join(argv).split())
        or runs_etcd(argv[:1], container.image, [*container.variables])
    )


def choose(candidates: Sequence[Candidate]) -> Candidate:
    """Return the candidate that is the member. Raises RequorumError if those in use have different data.

    Running is not enough to win against other data: during an outage, the member may be the one that is stopped.
    Containers that share a data dir are the same member, and an upgrade creates the current one last.

    kubelet's containers, proxies and sidecars are never candidates. A stopped container without a restart policy or
    unit, and not named ``etcd``, counts only if there is no other.
    """
    in_use = [candidate for candidate in candidates if not candidate.abandoned] or candidates
    if len({candidate.data for candidate in in_use}) > 1:
        names = sorted(candidate.container.name for candidate in in_use)
        raise RequorumError(
            f"several containers run etcd with different data: {', '.join(names)}",
            hint=f"name the member, as in `requorum survey --container {quote(names[0])}`; to work without a helper "
            f"image, put `etcd: {{deployment: container, name: {names[0]}}}` in the host's inventory entry",
        )
    return max(
        in_use,
        key=lambda item: (bool(item.supervision.fences), item.supervision.wanted, item.container.details["Created"]),
    )


def _build_deployment(host: Connection, member: Candidate, duplicates: Sequence[str]) -> ExistingDeployment:
    container, supervision, start, config = member.container, member.supervision, member.start, member.config
    if member.problem:
        raise member.problem
    assert start
    assert config
    _refuse_temporary(host, container, supervision.units)
    if reason := _storage_problem(host, container, config) or network_problem(container, config):
        raise _needs_helper(container, reason)
    deployment = ExistingDeployment(
        engine=container.engine,
        name=container.name,
        image=container.image,
        version=_read_version(host, container),
        data_dir=config.data_dir,
        user=_read_user(host, container, start.user),
        policy=supervision.policy,
        wanted=supervision.wanted,
        units=supervision.units,
        files=configuration.config_files(container, start),
        duplicates=tuple(duplicates),
        fenced_by=next(iter(supervision.fences), ""),
    )
    with contextlib.suppress(OSError):
        if not host.call(files.read_head, Path(deployment.fence_file), 4096).startswith(FENCE_NOTE.encode()):
            raise _needs_helper(container, "it was fenced through a helper container")
    return deployment


def _needs_helper(container: Container, reason: str) -> RequorumError:
    return RequorumError(
        f"etcd runs in {container.title}, which cannot be managed from its host: {reason}",
        hint=f"add `--container {container.name}` to the command, to work through a helper container",
    )


def _refuse_temporary(host: Connection, container: Container, units: Sequence[str]) -> None:
    """Raise RequorumError if the container would be removed or replaced once it is stopped."""
    for unit in host.call(systemd.show_units, units):
        if engines.creates(unit.argv, container):
            hint = f"put `etcd: {{unit: {unit.name}}}` in the host's inventory entry"
            raise RequorumError(f"etcd runs in {container.title}, which {unit.name} creates at every start", hint=hint)
    if container.details["HostConfig"].get("AutoRemove"):
        raise RequorumError(f"stopping {container.title} would remove it", hint="create it again without `--rm`")
    if "com.docker.swarm.task.id" in container.labels:
        raise RequorumError(f"etcd runs in {container.title}, which Swarm manages", hint=command.DATA_DIRS_HINT)


def _storage_problem(host: Connection, container: Container, config: MemberConfig) -> str:
    """Return why the host does not see the member's files as the container does, or an empty string."""
    settings = container.details["HostConfig"]
    # With userns-remap, Docker keeps its containers in a directory named UID.GID.
    remapped = re.search(r"/\d+\.\d+/containers/", container.details.get("HostnamePath") or "")
    if (remapped and settings.get("UsernsMode") != "host") or (settings.get("IDMappings") or {}).get("UidMap"):
        return "its user IDs differ from the host's"
    for mount in container.details["Mounts"]:
        holds_data = any(Path(path).is_relative_to(mount["Source"]) for path in (config.data_dir, config.wal_dir))
        if mount["Type"] != "volume" or not holds_data:
            continue
        # Any other volume is mounted only while a container uses it, so its directory would look empty.
        found = engines.run(
            host, container.engine, "volume", "inspect", "--format={{.Driver}} {{len .Options}}", mount["Name"]
        )
        if found.split() != ["local", "0"]:
            return f"volume {mount['Name']} is not a plain local directory"
        if any((item.get("VolumeOptions") or {}).get("Subpath") for item in settings.get("Mounts") or ()):
            return "it mounts only a part of a volume"
    return ""


def network_problem(container: Container, config: MemberConfig) -> str:
    """Return why the member's URLs do not lead to it from the host, or an empty string."""
    if container.host_network:
        return ""
    bindings = container.details["HostConfig"].get("PortBindings") or {}
    published = {binding.get("HostPort") for items in bindings.values() for binding in items or ()}
    networks = (container.details["NetworkSettings"].get("Networks") or {}).values()
    internal = {container.name, *(alias for network in networks for alias in network.get("Aliases") or ())}
    if str(urlsplit(config.endpoint).port) not in published:
        return f"the port of {config.endpoint} is not published"
    for url in (config.endpoint, *config.peer_urls):
        if urlsplit(url).hostname in internal:
            return f"{url} resolves only in its network"
    return ""


def _read_user(host: Connection, container: Container, user: str) -> str:
    """Return the container's user as a number, because the host has other names."""
    if user == "root" or user.isdecimal():
        return user
    passwd = engines.read_file(host, container, "/etc/passwd")
    if match := re.search(rf"^{re.escape(user)}:[^:]*:(\d+):", passwd, re.MULTILINE):
        return match[1]
    hint = f"check that `{posixpath.basename(container.engine)} cp {container.name}:/etc/passwd .` succeeds"
    raise RequorumError(f"cannot find user {user} in /etc/passwd of {container.title}", hint=hint)


def _read_version(host: Connection, container: Container) -> str:
    """Return the etcd version from the image's tag or the container's log, or an empty string.

    kolla's tags are OpenStack releases. A container's image never changes, so any start in its log has the version.
    """
    if (tagged := versions.from_image(container.image)).startswith("3."):
        return tagged
    script = shell_scripts.load("deployments/existing/scripts/etcd_version.sh")
    match = re.search(r"3\.\d+\.\d+", _shell(host, script, container.engine, container.name))
    return match[0] if match else ""


def _shell(host: Connection, script: str, *args: str) -> str:
    """Return the output of a script that gathers optional evidence, or an empty string if it fails."""
    with contextlib.suppress(commands.ProgramError):
        return host.call(commands.run, ["sh", "-c", script, "sh", *args], seconds=restarts.QUERY_SECONDS).out
    return ""
