"""A cluster that shares a one-host lab with others, and what its administrator and clients do with it."""

import fcntl
import json
import os
import secrets
import signal
import ssl
import subprocess
from abc import abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from lab.field import client
from lab.field.cluster import WAIT_SECONDS, Cluster, compare
from lab.field.layout import PASSWORD
from lab.lab import Lab
from lab.machines.host import Host
from lab.programs import LabError, run
from requorum.features.rehearsal.audit import Audit
from requorum.features.rehearsal.load import Operation

SLOTS = 100
SNAPSHOT_COUNT = 200
SHORT_HISTORY = {"snapshot-count": str(SNAPSHOT_COUNT), "max-wals": "1"}
"""The settings with which etcd purges its first WAL file soon after it starts the second."""


@dataclass(frozen=True, slots=True)
class Instance:
    """The ID of a member's current container, and where a client on the host reaches it."""

    container: str
    address: str
    port: int = 2379


class Tenant(Cluster[str]):
    """A cluster in containers or pods, whose names identify the members.

    As a context manager, it installs the cluster, and removes all of it afterward. No other tenant of the lab has the
    same ``slot`` meanwhile, so ports and subnets are derived from that.
    """

    wait_seconds = 300.0  # other tenants load the host, and kubelet backs off between restarts
    poll_seconds = 1.0

    def __init__(self, lab: Lab) -> None:
        self.lab, self.name, self.slot = lab, f"case{secrets.token_hex(3)}", 0
        self._has_password = False
        self._known: dict[str, Instance] = {}
        self._locks = ExitStack()

    def __enter__(self) -> Self:
        self.slot = next(slot for slot in range(SLOTS) if self._lock(str(slot), fcntl.LOCK_NB))
        try:
            self._install()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        with self._locks:
            self._remove()

    @property
    def host(self) -> Host:
        """The lab's only host."""
        return self.lab.hosts[0]

    @property
    def names(self) -> dict[str, str]:
        """The members by their names in etcd."""
        return {member: member for member in self.members}

    @property
    @abstractmethod
    def selection(self) -> tuple[str, ...]:
        """The options with which a user names this cluster."""

    @property
    @abstractmethod
    def data_dir(self) -> str:
        """The data dir inside each member's container."""

    @abstractmethod
    def redeploy(self) -> None:
        """Restart every member with the deployment's own tool, and wait until all serve."""

    @abstractmethod
    def leftovers(self) -> list[str]:
        """Return the names of this cluster's containers or pods that its deployment did not create."""

    @abstractmethod
    def configuration(self) -> object:
        """Return what a recovery must leave as it is."""

    @abstractmethod
    def _install(self) -> None:
        """Deploy the cluster, and wait until it serves."""

    @abstractmethod
    def _remove(self) -> None:
        """Delete whatever exists of the cluster."""

    @abstractmethod
    def _instances(self) -> dict[str, Instance]:
        """Return the running containers by member."""

    def _client_certificate(self) -> tuple[Path, Path] | None:
        return None

    def all_serve(self) -> bool:
        """Return whether every member answers a linearizable read in its own container."""
        self._known = self._instances()
        return all(map(self._answers, self.members))

    def etcdctl(self, member: str, *args: str) -> str:
        """Run this machine's etcdctl against one member, and return its output."""
        return run(self._etcdctl_argv(member, *args)).stdout

    def audit(self, writes: Sequence[Operation]) -> Audit:
        """Look for each write, with its value and revision, on every member."""
        return compare(writes, [self._read_all(member) for member in self.members])

    def voters(self) -> int:
        """Return the number of voting members that the cluster lists."""
        listed = json.loads(self.etcdctl(self.members[0], "member", "list", "-w", "json"))["members"]
        return sum(not member.get("isLearner") for member in listed)

    def data_dirs(self) -> dict[str, Path]:
        """Return each member's data dir on this machine, whatever stores it. A path lasts as long as its etcd."""
        return {member: Path(f"/proc/{pid}/root{self.data_dir}") for member, pid in self._pids().items()}

    @contextmanager
    def crashing(self, members: Sequence[str]) -> Iterator[None]:
        """Freeze the members' etcd for the block, and then kill it. Nothing restarts it while the block runs."""
        pids = [pid for member, pid in self._pids().items() if member in members]
        with ExitStack() as stack:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
                stack.callback(os.kill, pid, signal.SIGKILL)
            self.wait("etcd does not freeze", lambda: all(map(_is_frozen, pids)))
            yield
        self.wait("etcd does not end", lambda: not any(Path(f"/proc/{pid}").exists() for pid in pids))

    def age(self) -> list[Operation]:
        """Write until etcd purges its first WAL file, and return the writes that last. Needs ``SHORT_HISTORY``."""
        first, wal_dirs = self.members[0], [path / "member/wal" for path in self.data_dirs().values()]
        put = self._etcdctl_argv(first, "put", "bulk")
        while not all(any(path.glob(f"{1:016x}-*.wal")) for path in wal_dirs):
            subprocess.run(put, input=b"x" * 1_400_000, check=True, capture_output=True, timeout=WAIT_SECONDS)
        self.etcdctl(first, "del", "bulk")
        writes = self.write(SNAPSHOT_COUNT + 10)
        self.etcdctl(first, "compact", "--physical", str(writes[-1].revision))
        self.wait("etcd purges no WAL file", lambda: not any(any(path.glob(f"{0:016x}-*.wal")) for path in wal_dirs))
        for member in self.members:
            self.etcdctl(member, "defrag")
        return writes

    def _lock(self, name: str, flags: int = 0) -> bool:
        """Take one of the lab's locks until this tenant is removed, and return whether that worked."""
        file = self._locks.enter_context((self.lab.directory / f"case-{name}.lock").open("w"))
        try:
            fcntl.flock(file, fcntl.LOCK_EX | flags)
        except BlockingIOError:
            return False
        return True

    def _pids(self) -> dict[str, int]:
        """Return the pid on this machine of each member's etcd, which is found by its container's cgroup."""
        instances = self._instances()
        pids: dict[str, int] = {}
        for pid in self.host.machine.pids():
            with suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text() == "etcd\n":
                    groups = Path(f"/proc/{pid}/cgroup").read_text()
                    pids |= {member: pid for member, it in instances.items() if it.container in groups}
        if missing := [member for member in self.members if member not in pids]:
            raise LabError(f"etcd does not run in {', '.join(missing)}\n{self.logs()}")
        return pids

    def _answers(self, member: str) -> bool:
        with suppress(OSError), self._client(member) as session:
            return bool(session.revision())
        return False

    @contextmanager
    def _client(self, member: str) -> Iterator[client.Client]:
        if not (instance := self._known.get(member)):
            raise ConnectionError(f"{member} is not running")
        context = None
        if certificate := self._client_certificate():
            context = ssl.create_default_context(cafile=certificate[0].with_name("ca.pem"))
            context.check_hostname = False  # no certificate covers a pod's address
            context.load_cert_chain(*certificate)
            context.set_alpn_protocols(["h2"])
        with client.connect(self.host, instance.address, instance.port, context) as connection:
            session = client.Client(connection)
            if self._has_password:
                session.log_in("root", PASSWORD)
            yield session

    def _etcdctl_argv(self, member: str, *args: str) -> list[str]:
        instance, scheme, flags = self._known[member], "http", ["--dial-timeout=20s", "--command-timeout=40s"]
        if certificate := self._client_certificate():
            scheme = "https"
            flags += [f"--cert={certificate[0]}", f"--key={certificate[1]}", "--insecure-skip-tls-verify"]
        if self._has_password:
            flags.append(f"--user=root:{PASSWORD}")
        program = ["nsenter", f"--net=/proc/{self.host.pid}/ns/net", f"{self.lab.options.etcd_dir}/etcdctl"]
        return [*program, f"--endpoints={scheme}://{instance.address}:{instance.port}", *flags, *args]


def variables(settings: dict[str, str]) -> dict[str, str]:
    """Return etcd's settings as environment variables."""
    return {f"ETCD_{name.upper().replace('-', '_')}": value for name, value in settings.items()}


def _is_frozen(pid: int) -> bool:
    return all("State:\tT" in path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/status"))
