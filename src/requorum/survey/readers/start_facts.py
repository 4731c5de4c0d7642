"""Measure what a start of etcd needs from its host. This runs on the host, and changes nothing there.

The list follows etcd's own start: it loads its key pairs, binds its listeners, creates files in its directories, and
dials its peers. A static pod also needs kubelet and the runtime to write their state and logs.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import re
import shutil
import socket
import ssl
from dataclasses import dataclass
from pathlib import Path

from requorum.hosts.parallel import Task
from requorum.hosts.system import commands, etcd_cmdline, ownership, processes, sockets
from requorum.hosts.system.files import free_for_root
from requorum.survey.evidence.start import FileSystem, Firewall, Outcome, PeerProbe, StartFacts, TakenPort

CONNECT_SECONDS = 4.0
"""The time for one connection. The kernel repeats a lost SYN after one and three seconds."""
STARTING_SECONDS = 10.0
"""How long after its start an etcd may hold its ports without having opened its files."""
_NFT_ITEM = re.compile(r"^table (\w+ [\w.-]+) \{|^\s*chain ([\w.-]+) \{\s*type filter hook input\b", re.MULTILINE)
_OTHERS_CHAIN = re.compile(r"ip6? (filter|mangle|security) INPUT|\w+ kube-proxy .*")
KUBEADM_CA = "/etc/kubernetes/pki/ca.crt"
_OUTCOMES: dict[int, Outcome] = {
    0: "connected",
    errno.ECONNREFUSED: "refused",
    errno.ENETUNREACH: "no-route",
    errno.ETIMEDOUT: "timeout",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """A peer URL of another member, with its host and port."""

    member: str
    url: str
    host: str
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Needs:
    """What to measure.

    - ``listeners``: addresses and ports. The port is 0 if etcd already holds it.
    - ``directories``: the data dir, the WAL directory, and any others that a start writes to.
    - ``user``: the user that opens those two and the TLS files. Empty if this is not the member's host.
    - ``units``: the systemd units that run the member.
    - ``mounts``: the host paths through which a container's user opens those files. None without a container.
    """

    listeners: tuple[tuple[str, int], ...]
    directories: tuple[str, ...]
    key_pairs: tuple[tuple[str, str], ...]
    authorities: tuple[str, ...]
    peers: tuple[Peer, ...]
    user: str
    units: tuple[str, ...]
    mounts: tuple[str, ...] | None = None


def measure(needs: Needs) -> StartFacts:
    """Return the facts about this host. The only connections go to ``needs.peers``."""
    probes = [Task(functools.partial(_probe, peer), daemon=True) for peer in needs.peers]
    errors = {listener: sockets.try_bind(*listener) for listener in needs.listeners}
    missing = [address for (address, _), error in errors.items() if error == errno.EADDRNOTAVAIL]
    taken = {port: address for (address, port), error in errors.items() if error == errno.EADDRINUSE}
    file_systems = (_file_system(directory) for directory in needs.directories)
    firewall = _firewall()
    authorities = needs.authorities if shutil.which("openssl", path=commands.PATH) else ()
    tls_files = [*(path for pair in needs.key_pairs for path in pair), *needs.authorities]
    closed = ownership.find_closed(needs.directories[:2], tls_files, needs.user, mounts=needs.mounts)
    return StartFacts(
        hostname=socket.gethostname(),
        missing_addresses=tuple(dict.fromkeys(missing)),
        host_addresses=sockets.list_addresses(),
        taken_ports=tuple(filter(None, (_taken_port(address, port, needs.units) for port, address in taken.items()))),
        file_systems=tuple(filter(None, file_systems)),
        bad_keys=tuple(dict.fromkeys(key for certificate, key in needs.key_pairs if _is_bad_key(certificate, key))),
        closed_paths=tuple(closed),
        has_proxy_dir=os.path.isdir(os.path.join(needs.directories[0], "proxy")),  # a file of that name is a fence
        peers=tuple(filter(None, (probe.result() for probe in probes))),
        ca_keys=tuple((ca, key) for ca in authorities for key in _key_names(ca) if os.path.isfile(key)),
        firewall=firewall,
        input_chains=_input_chains() if firewall == "nftables" else (),
        kubeadm=bool(shutil.which("kubeadm", path=commands.PATH)) and os.path.exists(KUBEADM_CA),
    )


def _probe(peer: Peer) -> PeerProbe | None:
    try:
        error = sockets.try_connect(peer.host, peer.port, CONNECT_SECONDS)
    except (socket.gaierror, UnicodeError):
        return None  # name resolution has its own check
    outcome = _OUTCOMES.get(error, "unreachable")
    return PeerProbe(member=peer.member, url=peer.url, outcome=outcome, source=sockets.source_address(peer.host))


def _taken_port(address: str, port: int, own_units: tuple[str, ...]) -> TakenPort | None:
    if (pid := sockets.find_owner(port)) is None:
        return None
    try:
        program, groups = (Path(f"/proc/{pid}", name).read_text(errors="replace") for name in ("comm", "cgroup"))
    except OSError:
        return TakenPort(address=address, port=port) if sockets.try_bind(address, port) else None
    match = re.search(r"/system\.slice/(?:[^/\n]+\.slice/)*([^/\n]+\.service)$", groups, re.MULTILINE)
    unit = match[1] if match else ""
    # A member that its supervisor keeps restarting holds its own ports for a moment each time. Its program may have
    # another name, such as an emulator's.
    if (unit in own_units or etcd_cmdline.is_etcd(pid)) and processes.read_process_age(pid) < STARTING_SECONDS:
        return None
    if not sockets.try_bind(address, port):  # the process has exited, so its name and age meant nothing
        return None
    return TakenPort(address=address, port=port, pid=pid, program=program.strip(), unit=unit)


def _file_system(directory: str) -> FileSystem | None:
    path = Path(os.path.realpath(directory))
    try:
        existing = next(parent for parent in (path, *path.parents) if parent.exists())
        usage = os.statvfs(existing)
    except OSError:
        return None
    return FileSystem(
        path=directory,
        mount_point=str(next(parent for parent in (existing, *existing.parents) if os.path.ismount(parent))),
        free=free_for_root(usage),
        free_inodes=usage.f_favail if usage.f_files else None,
    )


def _is_bad_key(certificate: str, key: str) -> bool:
    """Return whether Go certainly rejects a key. Any other error may be this Python's or this user's alone."""
    try:
        if not os.path.getsize(key):
            return True
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(certificate, key, password="")
    except OSError as err:
        return getattr(err, "reason", "") == "KEY_VALUES_MISMATCH"
    return False


def _key_names(ca: str) -> tuple[str, ...]:
    """Return the paths at which OpenSSL's and CFSSL's conventions put a certificate's key."""
    stem = os.path.splitext(ca)[0]
    return f"{stem}.key", f"{stem}-key.pem"


def _firewall() -> Firewall:
    """Return the tool with which to open a port. A manager comes first, because it overwrites other tools' rules."""
    if _is_active("firewalld"):
        return "firewalld"
    with contextlib.suppress(OSError):
        if b"\nENABLED=yes" in Path("/etc/ufw/ufw.conf").read_bytes():
            return "ufw"
    if _is_active("nftables"):
        return "nftables"
    return "iptables" if shutil.which("iptables", path=commands.PATH) else ""


def _input_chains() -> tuple[str, ...]:
    try:
        return parse_input_chains(commands.run(["nft", "list", "chains"], seconds=CONNECT_SECONDS).out)
    except (OSError, commands.ProgramError):
        return ()


def parse_input_chains(listing: str) -> tuple[str, ...]:
    """Return the chains that an incoming packet must pass, except those that belong to iptables and kube-proxy."""
    chains, table = [], ""
    for match in _NFT_ITEM.finditer(listing):
        table = match[1] or table
        if match[2] and not _OTHERS_CHAIN.fullmatch(chain := f"{table} {match[2]}"):
            chains.append(chain)
    return tuple(chains)


def _is_active(service: str) -> bool:
    return os.path.lexists(f"/run/systemd/units/invocation:{service}.service")
