"""Find out whether a host can bind an address or connect to one, and which process is in the way."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import socket
from pathlib import Path

_TIME_WAIT_INODE = "0"
_OUTSIDE = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))
"""Addresses that are reserved for documentation, and so take the default route."""


def try_bind(address: str, port: int) -> int:
    """Bind as Go's listeners do, and return the error number or 0.

    The socket never listens, so an etcd that starts at the same moment can still bind the port.
    """
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((address, port))
    except OSError as err:
        return err.errno or errno.EINVAL
    return 0


def try_connect(host: str, port: int, seconds: float) -> int:
    """Open and close a TCP connection, and return the error number or 0. A failed name lookup raises socket.gaierror."""
    try:
        socket.create_connection((host, port), timeout=seconds).close()
    except socket.gaierror:
        raise
    except OSError as err:
        return err.errno or errno.ETIMEDOUT
    return 0


def source_address(host: str) -> str:
    """Return the address from which this host would reach ``host``, or an empty string. No packet is sent to it."""
    with contextlib.suppress(OSError):
        family, kind, _, _, address = socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(address)
            return str(probe.getsockname()[0])
    return ""


def list_addresses() -> tuple[str, ...]:
    """Return the host's addresses without the loopback and link-local ones, those of the default routes first."""
    found = [source_address(address) for _, address in _OUTSIDE]
    with contextlib.suppress(OSError):
        found += re.findall(r"-- ([\d.]+)\n(?:\s+/.*\n)*?\s+/32 host LOCAL", Path("/proc/net/fib_trie").read_text())
    with contextlib.suppress(OSError):
        rows = Path("/proc/net/if_inet6").read_text().splitlines()
        found += [socket.inet_ntop(socket.AF_INET6, bytes.fromhex(row.split()[0])) for row in rows]
    return tuple(dict.fromkeys(it for it in found if it and it != "::1" and not it.startswith(("127.", "fe80:"))))


def find_owner(port: int) -> int | None:
    """Return the process that has a TCP socket on a local port: 0 if it is hidden, and None if there is none.

    An outgoing connection counts too, because a wide ``ip_local_port_range`` lets it take etcd's port.
    """
    rows = []
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            rows += [line.split() for line in Path("/proc/net", table).read_text().splitlines()[1:]]
    links = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}") and row[9] != _TIME_WAIT_INODE}
    if not links:
        return None
    # systemd keeps a copy of each socket that it passes on, so the newest process is the one to name.
    for pid in sorted((int(name) for name in os.listdir("/proc") if name.isdigit()), reverse=True):
        with contextlib.suppress(OSError):
            for name in os.listdir(f"/proc/{pid}/fd"):
                with contextlib.suppress(OSError):
                    if os.readlink(f"/proc/{pid}/fd/{name}") in links:
                        return pid
    return 0
