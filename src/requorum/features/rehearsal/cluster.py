"""Configure, start and kill a temporary etcd cluster on the loopback interface."""

import atexit
import errno
import os
import random
import signal
import socket
import subprocess
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.base.runtime.polling import attempts
from requorum.etcd import output
from requorum.features.rehearsal.gateway import Gateway, RequestFailed

START_SECONDS = 60.0
PORTS = (10_000, 32_000)
"""The port range for members.

It is below the ephemeral range, so that no outgoing connection takes a member's port while the member is down.
"""
MAX_RESERVED_PORTS = 400
"""The maximum number of reserved ports, each of which costs a file descriptor. The oldest is released first."""
_RESERVED: deque[socket.socket] = deque()
KILL_SECONDS = 30.0
"""How long to wait for killed processes to exit. Only a hung disk should take longer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A member of the temporary cluster."""

    name: str
    directory: Path
    peer_url: str
    client_url: str

    @property
    def config(self) -> Path:
        """The path of the member's etcd configuration file."""
        return self.directory / "etcd.yaml"

    @property
    def data_dir(self) -> Path:
        """The path of the member's data dir."""
        return self.directory / "data"


def free_ports(count: int) -> list[int]:
    """Reserve and return ``count`` unused loopback ports. Raises OSError if too few are available.

    Ports reserved by other rehearsals are skipped, because their members may be down only temporarily.
    """
    ports: list[int] = []
    for port in random.SystemRandom().sample(range(*PORTS), len(range(*PORTS))):
        if len(ports) == count:
            return ports
        with socket.socket() as connection:
            if connection.connect_ex(("127.0.0.1", port)) != 0 and _reserve(port):
                ports.append(port)
    if len(ports) < count:
        raise OSError(errno.EADDRNOTAVAIL, f"cannot find {count} free ports between {PORTS[0]} and {PORTS[1] - 1}")
    return ports


def _reserve(port: int) -> bool:
    """Reserve a port so that other rehearsals do not use it. Return False if it is already reserved.

    The reservation is an abstract socket named after the port (see unix(7)). It lasts until this process exits, but
    only the latest ``MAX_RESERVED_PORTS`` reservations are kept. On systems without abstract sockets, nothing is
    reserved and the result is True.
    """
    reservation = socket.socket(socket.AF_UNIX)
    try:
        reservation.bind(f"\0requorum-port-{port}")
    except OSError as err:
        reservation.close()
        return err.errno != errno.EADDRINUSE
    _RESERVED.append(reservation)
    if len(_RESERVED) > MAX_RESERVED_PORTS:
        _RESERVED.popleft().close()
    return True


@atexit.register
def _release_ports() -> None:
    while _RESERVED:
        _RESERVED.pop().close()


def write_configs(
    root: Path, members: int, etcd_dir: Path, name: str, *, joining_later: int = 0, ports: Sequence[int] = ()
) -> list[Member]:
    """Write each member's configuration file and the cluster's inventory, and return the members.

    The last ``joining_later`` members are configured to join an existing cluster. ``ports`` has a peer port and a
    client port for each member, and defaults to free ports.
    """
    ports = ports or free_ports(2 * members)
    configured = [
        Member(
            name=f"m{n + 1}",
            directory=root / f"m{n + 1}",
            peer_url=f"http://127.0.0.1:{ports[2 * n]}",
            client_url=f"http://127.0.0.1:{ports[2 * n + 1]}",
        )
        for n in range(members)
    ]
    for number, member in enumerate(configured):
        joins = number >= members - joining_later
        initial_cluster = ",".join(
            f"{other.name}={other.peer_url}" for other in configured[: number + 1 if joins else members - joining_later]
        )
        member.directory.mkdir(parents=True)
        member.config.write_text(
            f"# Original configuration of {member.name}\n"
            f"name: {member.name}\n"
            f"data-dir: {member.data_dir}\n"
            f"listen-peer-urls: {member.peer_url}\n"
            f"initial-advertise-peer-urls: {member.peer_url}\n"
            f"listen-client-urls: {member.client_url}\n"
            f"advertise-client-urls: {member.client_url}\n"
            f"initial-cluster: {initial_cluster}\n"
            f"initial-cluster-token: {name}\n"
            f"initial-cluster-state: {'existing' if joins else 'new'}\n"
            f"logger: zap\n"
            f"enable-grpc-gateway: true\n"
        )
    lines = ["schema: requorum/Inventory/v1", f"cluster: {name}", f"tools: {etcd_dir}", "hosts:"]
    lines += [
        f"  {member.name}:\n    roles: [etcd]\n    etcd: {{deployment: process, config: {member.config}}}"
        for member in configured
    ]
    (root / "inventory.yaml").write_text("\n".join(lines) + "\n")
    return configured


def start(members: Sequence[Member], etcd_dir: Path) -> list["subprocess.Popen[bytes]"]:
    """Start the members, wait until each responds, and return their processes. Raises TimeoutError if one does not."""
    running = []
    for member in members:
        with (member.directory / "etcd.log").open("ab") as log:
            running.append(
                subprocess.Popen(
                    [etcd_dir / "etcd", "--config-file", member.config],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    env={"PATH": os.defpath},
                    start_new_session=True,
                )
            )
    deadline = time.monotonic() + START_SECONDS
    for member in members:
        wait_ready(member, deadline)
    return running


def wait_ready(member: Member, deadline: float) -> None:
    """Wait until the member serves a read request, or replies that learners cannot serve it.

    ``deadline`` is a ``time.monotonic()`` value.
    """
    for _ in attempts(deadline - time.monotonic(), 0.05):
        gateway = Gateway(member.client_url)
        try:
            gateway.call("/v3/kv/range", {"key": "Lw=="})
        except RequestFailed as err:
            if output.NOT_FOR_LEARNER in str(err):
                return
            failure = err
        else:
            return
        finally:
            gateway.close()
    raise TimeoutError(f"{member.name} is not responding: {failure}") from failure


def kill_at_once(running: Sequence["subprocess.Popen[bytes]"]) -> None:
    """Send SIGKILL to all the processes at once, then reap them."""
    for process in running:
        process.send_signal(signal.SIGKILL)
    for process in running:
        process.wait(30)


def kill_processes_under(root: Path) -> int:
    """Kill every process whose command line contains a path under ``root``, and return the number of signals sent.

    Members that requorum started are not child processes, so they must be found by path. The scan repeats until no
    process matches, which catches newly spawned processes and ensures that the ports are released.
    """
    signals_sent = 0
    for _ in attempts(KILL_SECONDS, 0.02):
        if not (count := _kill_matching(os.fsencode(root) + b"/")):
            break
        signals_sent += count
    return signals_sent


def _kill_matching(path_prefix: bytes) -> int:
    killed = 0
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            command = (entry / "cmdline").read_bytes()
        except OSError:
            continue
        if path_prefix in command:
            try:
                os.kill(int(entry.name), signal.SIGKILL)
            except OSError:
                continue
            killed += 1
    return killed
