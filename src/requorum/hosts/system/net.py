"""Whether something listens at an address, as seen from a host."""

from __future__ import annotations

import contextlib
import errno
import functools
import http.client
import json
import socket
import ssl
import time
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

from requorum.hosts.parallel import Task

ANSWER_SECONDS = 3.0
RESOLVE_SECONDS = 8.0
"""A name server that is dead costs 5 s before the next one is asked (resolv.conf(5))."""


def answers(url: str, seconds: float = ANSWER_SECONDS) -> bool:
    """Whether something accepts connections at a client or peer URL."""
    try:
        parts = urlsplit(url)
        with socket.create_connection((parts.hostname or "localhost", parts.port or 2379), timeout=seconds):
            return True
    except (OSError, ValueError):
        return False


def unresolved(names: Sequence[str]) -> tuple[str, ...]:
    """Those of some names for which this host finds no address in time. All are looked up at once."""
    unknown: set[str] = set()

    def look_up(name: str) -> None:
        with contextlib.suppress(OSError, UnicodeError):
            socket.getaddrinfo(name, None)
            unknown.add(name)

    lookups = [Task(functools.partial(look_up, name), daemon=True) for name in names]
    deadline = time.monotonic() + RESOLVE_SECONDS
    for lookup in lookups:
        lookup.wait(deadline - time.monotonic())
    return tuple(name for name in names if name not in unknown)


def local(names: Sequence[str]) -> tuple[str, ...]:
    """Those of some names and addresses that lead to this very host: what is sent to an address of its own comes from it."""

    def leads_here(address: tuple[Any, ...], family: int) -> bool:
        if str(address[0]).startswith("127."):
            return True
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((address[0], 9, *address[2:]))  # nothing is sent
            return str(probe.getsockname()[0]) == str(address[0])
        return False

    lost = set(unresolved([name for name in names if not _is_address(name)]))
    found = []
    for name in names:
        with contextlib.suppress(OSError, UnicodeError):
            told = [] if name in lost else socket.getaddrinfo(name, None, type=socket.SOCK_DGRAM)
            if any(leads_here(address[4], address[0]) for address in told):
                found.append(name)
    return tuple(found)


def names_of(urls: Sequence[str]) -> tuple[str, ...]:
    """The host names in URLs, each once; addresses are none."""
    names: dict[str, None] = {}
    for url in urls:
        try:
            name = urlsplit(url.strip()).hostname or ""
        except ValueError:
            continue
        if name and not _is_address(name):
            names[name] = None
    return tuple(names)


def _is_address(name: str) -> bool:
    for family in (socket.AF_INET, socket.AF_INET6):
        with contextlib.suppress(OSError, ValueError):
            socket.inet_pton(family, name.partition("%")[0])
            return True
    return False


MOST_BYTES = 16 << 20
"""Of one answer: a member's metrics are some hundred kB."""
ALARMS = ("NOSPACE", "CORRUPT")
"""What etcd raises when it refuses writes."""


def healthy(url: str, ca: str, cert: str, key: str) -> bool:
    """Return what a member reports at ``/health``; False if nothing listens. Raises OSError if the probe itself fails.

    Alarms are left out: while one stands the plain answer is 503 for ever, however well the member serves (measured, 3.4 to
    3.7). It costs a hundredth of starting etcdctl: good enough to know when that is worth while.
    """
    try:
        asked = "/health?" + "&".join(f"exclude={alarm}" for alarm in ALARMS)
        return str(json.loads(_get(url, asked, ca, cert, key))["health"]).lower() == "true"
    except ConnectionRefusedError:
        return False
    except (OSError, ValueError, KeyError, TypeError, http.client.HTTPException) as err:
        raise probe_error(f"{url}/health", f"{type(err).__name__}: {err}") from err


def metrics(url: str, ca: str, cert: str, key: str) -> str:
    """Return the text of a member's ``/metrics``. Raises OSError if the probe fails."""
    try:
        return _get(url, "/metrics", ca, cert, key)
    except (OSError, ValueError, http.client.HTTPException) as err:
        raise probe_error(f"{url}/metrics", f"{type(err).__name__}: {err}") from err


def probe_error(url: str, reason: str) -> OSError:
    """Return the error of a failed probe. Its ``strerror`` has the reason, without the raw bytes that a gRPC port answers."""
    return OSError(errno.EPROTO, f"GET {url} failed: {''.join(filter(str.isprintable, reason[:300]))}")


class _Local(http.client.HTTPConnection):
    """A connection to a socket in a folder."""

    def __init__(self, path: str) -> None:
        super().__init__("localhost", timeout=ANSWER_SECONDS)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(ANSWER_SECONDS)
        self.sock.connect(self._path)


def _get(url: str, path: str, ca: str, cert: str, key: str) -> str:
    """The answer of a member to one question; raises OSError, ValueError and HTTPException."""
    parts = urlsplit(url)
    connection: http.client.HTTPConnection
    if parts.scheme == "unix":
        connection = _Local(parts.path)
    elif parts.scheme == "https":
        context = ssl.create_default_context(cafile=ca or None)
        # Python 3.13 sets this flag, which rejects a CA without key usage. Kubespray creates such a CA, and etcd accepts it.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if cert and key:
            context.load_cert_chain(cert, key)
        connection = http.client.HTTPSConnection(
            parts.hostname or "", parts.port or 2379, timeout=ANSWER_SECONDS, context=context
        )
    else:
        connection = http.client.HTTPConnection(parts.hostname or "", parts.port or 2379, timeout=ANSWER_SECONDS)
    with contextlib.closing(connection):
        connection.request("GET", path, headers={"Host": parts.netloc or "localhost"})
        response = connection.getresponse()
        if response.status not in (200, 503):  # an unhealthy member answers 503
            raise http.client.HTTPException(f"status {response.status}")
        return response.read(MOST_BYTES).decode(errors="replace")


def ready(url: str) -> str:
    """Why an API server is not ready at its ``/readyz``; empty when it is, or when it serves but does not tell strangers."""
    parts = urlsplit(url)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # the default context would load the system's CAs at every poll
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # nothing is sent or believed: it is only asked whether it serves
    try:
        connection = http.client.HTTPSConnection(
            parts.hostname or "", parts.port or 6443, timeout=ANSWER_SECONDS, context=context
        )
        with contextlib.closing(connection):
            connection.request("GET", parts.path)
            answer = connection.getresponse()
            text = answer.read(MOST_BYTES).decode(errors="replace")
    except (OSError, ValueError, http.client.HTTPException) as err:
        return str(err)
    if answer.status in (200, 401, 403):
        return ""
    failed = [line for line in text.splitlines() if "failed" in line]
    return f"status {answer.status}: {'; '.join(failed)[:300]}"


def clock() -> float:
    """The host's clock, in seconds since 1970."""
    return time.time()


def clocks() -> tuple[float, float, float]:
    """In seconds: the wall clock, how long this host has been awake since its boot, and how long suspended."""
    awake = time.monotonic()
    return time.time(), awake, time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)) - awake
