"""A member in a Docker or Podman container, and its helper container.

The helper's first process is root's, because a later one could not gain any rights. Its sessions have the member's user,
unless the volumes hold files of another user, or the data is in the container's own layer.
"""

import contextlib
import ipaddress
import json
import os
import re
import secrets
import time
from collections.abc import Mapping, Sequence

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.shell import shell_scripts, shellwords
from requorum.hosts.remote import RemoteConnection
from requorum.hosts.ssh import client
from requorum.hosts.system import container_endings, container_state, ending_logs, helper
from requorum.hosts.system.ending import Ending
from requorum.hosts.workload_target import Target
from requorum.hosts.workloads import container_network as network
from requorum.hosts.workloads import container_storage as storage
from requorum.hosts.workloads import engine
from requorum.hosts.workloads.base import BINARY_DIRECTORIES, Description, Obstacle, Reference
from requorum.hosts.workloads.engine import MEMBER, Engine, Inspected, labels_of, name_of

_PULL_SECONDS = 600.0
_CACHE_SECONDS = 3.0
_ETCD_PROCESS = re.compile(r"[\s/]etcd(?!ctl|utl)[\w.-]*(?:\s|$)")
_RECOVERY = "-requorum-recovery"


class ContainerWorkload:
    """See :class:`~requorum.hosts.workloads.base.Workload`."""

    def __init__(self, target: Target, host: RemoteConnection | None) -> None:
        self._name, self._image = target.name, target.helper_image
        self._engine = Engine(target.engine, host)
        self._helper = self._user = ""
        self._as_root = False
        self._layer, self._search = storage.Layer(), storage.Search()
        self._files: dict[str, str] = {}
        self._state: tuple[float, Inspected, list[Inspected]] | None = None

    def _read(self, *, fresh: bool) -> tuple[Inspected, list[Inspected]]:
        """Return the member's container and its helpers."""
        if fresh or self._state is None or time.monotonic() > self._state[0] + _CACHE_SECONDS:
            if not self._engine.program:
                engines = [name for name, it in engine.list_all(self._engine.host) if name_of(it) == self._name]
                self._engine.program = next(iter(engines), "")
            found = self._engine.inspect(f"name={self._name}") if self._engine.program else []
            if (member := next((it for it in found if name_of(it) == self._name), None)) is None:
                raise engine.not_found(self._name, found)
            if member["HostConfig"].get("PortBindings") or not engine.is_etcd(member):  # only these need the files
                member = engine.with_files(member, self.read_file)
            engine.require_etcd(member)
            helpers = [it for it in found if labels_of(it).get(MEMBER) == self._name]
            self._state = time.monotonic(), member, helpers
        return self._state[1:]

    def describe(self, *, fresh: bool = False) -> Description:
        member, helpers = self._read(fresh=fresh)
        state, published = member["State"], network.published_ports(member)
        networks = {} if published else network.networks(member)
        status = container_state.status_of(member)
        running = status == "running"
        own = [it for it in helpers if name_of(it) == self._helper]
        holders = [member, *own] if running and not self.stands_in else own
        found = storage.describe_found(json.loads(labels_of(own[0]).get(storage.FOUND_LABEL, "{}")) if own else {})
        found |= {helper.LAYER + path: "the container's own layer" for path in self._layer.data_dirs}
        problem = f"the container is {status}, with exit status {state['ExitCode']}"
        problem += f": {' '.join(state['Error'].split())[:400]}" if state.get("Error") else ""
        return Description(
            label=f"container {self._name}",
            command=engine.command_of(member),
            variables={"HOSTNAME": member["Config"].get("Hostname", ""), **engine.variables_of(member)},
            folder=member["Config"].get("WorkingDir") or "/",
            volumes={mount["Destination"]: mount["Type"] != "tmpfs" for mount in member["Mounts"]},
            storage=storage.describe_mounts(member),
            has_layer=bool(self._layer.path),
            found=found,
            unsearched={**self._layer.unsearched, **self._search.unsearched},
            user=self._user if self._as_root else "",
            names=network.names(member),
            fixed_addresses=tuple(filter(None, (network.fixed_address(member, name) for name in networks))),
            address=network.first_address(holders) if networks else "",
            helper_address=network.first_address(own) if networks else "",
            published=published,
            wanted=status in ("running", "restarting"),
            running=running,
            exists=running,
            problem="" if running or (status == "created" and not state.get("Error")) else problem,
        )

    def read_file(self, path: str) -> str:
        if path not in self._files:
            self._files[path] = self._engine.read_file(self._name, path)
        return self._files[path]

    def exists(self, reference: Reference) -> bool | None:
        return None  # only a pod has references

    def may_have_etcd_process(self) -> bool:
        try:
            return bool(_ETCD_PROCESS.search(self._engine.run("top", self._name)))
        except Unreachable:  # it has stopped, or the engine cannot list processes
            return self.describe(fresh=True).running

    @property
    def stands_in(self) -> bool:
        return self._helper == self._name + _RECOVERY

    def start_helper(self) -> None:
        member, helpers = self._read(fresh=True)
        self._helper = ""
        for other in helpers:
            if other["State"]["Status"] in ("exited", "dead"):
                self._engine.run("rm", "-f", name_of(other))
            elif name_of(other) == self._name + _RECOVERY:
                self._helper = name_of(other)
        self._user = self._read_user(member)
        self._layer = storage.find_layer(self._engine, member)
        try:
            if not self._helper:
                self._start(member, {})
            contents = storage.examine(self._engine, member, self._helper, self._user.partition(":")[0])
            is_empty = not (contents.has_data or self._layer.data_dirs or self.stands_in)
            self._search = storage.search(self._engine, member, self._image) if is_empty else storage.Search()
            if found := self._search.found:  # a running container cannot be given mounts
                self.close()
                self._start(member, found)
        except RequorumError:
            self.close()
            raise
        self._as_root = not self._user.startswith("0:") and bool(contents.needs_root or self._layer.path or found)
        self._state = None

    def provide_storage(self) -> bool:
        return False

    def _start(self, member: Inspected, found: Mapping[str, str]) -> None:
        settings, self._helper = member["HostConfig"], f"{self._name}-requorum-{secrets.token_hex(2)}"
        first = next(iter(network.networks(member)), settings["NetworkMode"])
        first = "host" if network.published_ports(member) else first
        # No --rm: it would delete the member's anonymous volumes if the member's container were gone by then.
        options = [
            *("-d", f"--name={self._helper}", f"--label={MEMBER}={self._name}", f"--volumes-from={self._name}"),
            *("--user=0", f"--env={helper.VARIABLE}=1", "--no-healthcheck", "--entrypoint=sh"),
            *("--security-opt=no-new-privileges", "--security-opt=label=disable", f"--network={first}"),
            *self._spare_address(member, first),
            *_user_namespace(settings),
            *([f"--volume={self._layer.path}:{helper.LAYER}"] if self._layer.path else []),
            *(f"--label={storage.FOUND_LABEL}={json.dumps(found)}", *storage.mount_options(found)),
            *(f"--group-add={group}" for group in settings.get("GroupAdd") or ()),
            *(f"--add-host={host}" for host in settings.get("ExtraHosts") or ()),
        ]
        idle = shell_scripts.load("hosts/workloads/scripts/idle.sh")
        try:
            self._engine.run("run", *options, self._image, "-c", idle, seconds=_PULL_SECONDS)
        except Unreachable as err:
            hint = "if the image cannot be pulled, name one with Python and sh, with `--helper-image IMAGE`"
            raise Unreachable(f"the helper container did not start: {err.message}", hint=hint) from err
        directories = (
            *BINARY_DIRECTORIES,
            os.path.dirname(member["Path"]),
            *engine.variables_of(member).get("PATH", "").split(":"),
        )
        script = shell_scripts.load("hosts/workloads/scripts/fill_container.sh")
        self._engine.script(script, self._name, self._helper, *dict.fromkeys(filter(None, directories)))

    def _read_user(self, member: Inspected) -> str:
        """Return the member's user and groups as ``UID:GID[:GID…]``, because the helper's image has other names."""
        user, _, group = (member["Config"].get("User") or "0").partition(":")
        more = [name for name in member["HostConfig"].get("GroupAdd") or () if name.isdecimal()]
        if user == "0" or (user.isdecimal() and group.isdecimal()):
            return ":".join([user, group if group.isdecimal() else "0", *more])
        for line in self.read_file("/etc/passwd").splitlines():
            name, _, uid, gid, *_ = [*line.split(":"), "", "", ""]
            if user in (name, uid) and uid.isdecimal() and gid.isdecimal():
                return ":".join([uid, group if group.isdecimal() else gid, *more])
        if not user.isdecimal():
            raise Unreachable(f"the user {user} is not in /etc/passwd of the container {self._name}")
        return ":".join([user, "0", *more])

    def _spare_address(self, member: Inspected, name: str) -> list[str]:
        """Keep the helper away from the low addresses, where a stopped member may have its static one."""
        if not network.fixed_address(member, name):
            return []
        (details,) = json.loads(self._engine.run("network", "inspect", name))
        ranges = details.get("subnets") or details["IPAM"]["Config"]
        subnet = ipaddress.ip_network(ranges[0].get("subnet") or ranges[0]["Subnet"])
        return [f"--ip={subnet[-2 - secrets.randbelow(max(subnet.num_addresses // 4, 1))]}"]

    def session(self, script: str, args: Sequence[str]) -> client.Session:
        user = "0" if self._as_root else ":".join(self._user.split(":")[:2])
        argv = [self._engine.program, "exec", "-i", "-u", user, self._helper]
        argv += ["env", "LC_ALL=C", "sh", "-c", script, "sh", *args]
        if self._engine.host:
            return self._engine.host.start_session('exec "$@"', argv)
        return client.Session(["sh", "-c"], client.as_user('exec "$@"', argv), "")

    def obstacles(self) -> list[Obstacle]:
        member, _ = self._read(fresh=False)
        labels = labels_of(member)
        if member["HostConfig"].get("AutoRemove"):
            remedy = "take a backup with `requorum backup create`, and only then create it again without `--rm`"
            return [Obstacle(f"stopping the container {self._name} would remove it", remedy)]
        if labels.keys() & {"com.docker.swarm.task.id", "io.kubernetes.pod.uid"}:
            return [Obstacle(f"an orchestrator manages the container {self._name}", "recover it through that")]
        unit = labels.get("PODMAN_SYSTEMD_UNIT", "")
        if unit and not unit.startswith("podman-compose@"):  # podman-compose sets this label even without a unit
            remedy = f"put `etcd: {{unit: {shellwords.quote(unit)}}}` in the inventory in place of `container`"
            return [Obstacle(f"systemd manages the container {self._name}", remedy)]
        return []

    def take_over(self) -> None:
        container_state.stop(
            f"container {self._name}",
            lambda: self._engine.run("stop", "-t", "10", self._name),
            lambda: self._read(fresh=True)[0],
        )
        if not self.stands_in:  # first, so that a later command finds whichever helper has the member's address
            self._rename(self._name + _RECOVERY)
        self._attach(as_member=True)

    def hand_back(self, *, start: bool, replicas: int) -> None:
        if self.stands_in:
            self._attach(as_member=False)
            self._rename(f"{self._name}-requorum-{secrets.token_hex(2)}")
        if start:
            self._engine.run("start", self._name)
        self._state = None

    def _rename(self, name: str) -> None:
        self._engine.run("rename", self._helper, name)
        self._helper = name

    def _attach(self, *, as_member: bool) -> None:
        """Attach the helper to the member's networks, with or without its names and addresses."""
        member, helpers = self._read(fresh=True)
        attached = next((network.networks(it) for it in helpers if name_of(it) == self._helper), {})
        for name, details in ({} if network.published_ports(member) else network.networks(member)).items():
            if name in network.DEFAULT_NETWORKS:
                continue
            if name in attached:
                if (self._name in network.aliases(attached[name])) == as_member:
                    continue
                self._engine.run("network", "disconnect", name, self._helper)
            if as_member:
                options = [f"--alias={alias}" for alias in dict.fromkeys((self._name, *network.aliases(details)))]
                options += [f"--ip={address}" for address in filter(None, [network.fixed_address(member, name)])]
            else:
                options = self._spare_address(member, name)
            self._engine.run("network", "connect", *options, name, self._helper)
        self._state = None

    def logs(self, lines: int, *options: str) -> str:
        return self._engine.script('"$@" 2>&1', "logs", f"--tail={lines}", *options, self._name)

    def read_ending(self, now: float) -> Ending:
        def read_log() -> str:
            with contextlib.suppress(RequorumError):  # some logging drivers cannot be read
                return self.logs(ending_logs.LINES, "--timestamps")
            return ""

        details = self._read(fresh=False)[0]
        ending = container_endings.from_engine(details, read_log, now)
        return container_endings.with_commands(ending, details, self._engine.program)

    def close(self) -> None:
        if self._helper and not self.stands_in:
            with contextlib.suppress(RequorumError):  # it exits by itself, and the next command removes it
                self._engine.run("rm", "-f", self._helper)
        self._helper = ""


def _user_namespace(settings: Inspected) -> list[str]:
    """Return the options with which the helper's user IDs mean the same as the member's."""
    if settings.get("UsernsMode") == "host":
        return ["--userns=host"]
    maps = settings.get("IDMappings") or {}
    return [f"--{kind.lower()}map={item}" for kind in ("Uid", "Gid") for item in maps.get(f"{kind}Map") or ()]
