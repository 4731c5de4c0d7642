"""Probe ports, name resolution and HTTP endpoints from a host, and read the host's clocks."""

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
from requorum.hosts.timeouts import primitive

RESPONSE_SECONDS = 3.0
UNVERIFIED = "unverified"
"""Stands in for a CA file if the server's certificate is not to be verified."""
_PARTIAL_CHAIN = 0x80000
"""The OpenSSL flag to trust a certificate that is not a root, as Go does. Python 3.8 has no name for it."""
READYZ_SECONDS = 8.0
"""The timeout for an API server's /readyz. Without etcd, two of its checks take 2 s each."""
RESOLVE_SECONDS = 8.0
"""The timeout for name lookups. It allows for one dead name server, which causes a 5 s delay (resolv.conf(5))."""


def probe_port(url: str, seconds: float = RESPONSE_SECONDS) -> bool:
    """Return whether a client or peer URL accepts TCP connections."""
    try:
        parts = urlsplit(url)
        with socket.create_connection((parts.hostname or "localhost", parts.port or 2379), timeout=seconds):
            return True
    except (OSError, ValueError):
        return False


def probe_reaction(url: str, seconds: float) -> bool | None:
    """Return whether a server reacts to a request within ``seconds``, or None if no connection is made.

    A TLS server reacts by closing the connection, so the probe needs no certificate.
    """
    try:
        parts = urlsplit(url)
        connection = socket.create_connection((parts.hostname or "localhost", parts.port or 2379), timeout=seconds)
    except (OSError, ValueError):
        return None
    with connection:
        try:
            connection.sendall(b"GET /version HTTP/1.0\r\nHost: localhost\r\n\r\n")
            connection.recv(1)
        except OSError as err:
            return not isinstance(err, socket.timeout)
    return True


def find_unresolvable(names: Sequence[str]) -> tuple[str, ...]:
    """Look up names in parallel, and return those that this host cannot resolve within the timeout."""
    resolved: set[str] = set()

    def look_up(name: str) -> None:
        with contextlib.suppress(OSError, UnicodeError):
            socket.getaddrinfo(name, None)
            resolved.add(name)

    lookups = [Task(functools.partial(look_up, name), daemon=True) for name in names]
    deadline = time.monotonic() + RESOLVE_SECONDS
    for lookup in lookups:
        lookup.wait(deadline - time.monotonic())
    return tuple(name for name in names if name not in resolved)


def find_local_names(names: Sequence[str]) -> tuple[str, ...]:
    """Return the names and addresses that refer to this host.

    An address is local if it is a loopback address, or if the kernel picks it as the source for packets sent to it.
    """

    def is_local(address: tuple[Any, ...], family: int) -> bool:
        if str(address[0]).startswith("127."):
            return True
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((address[0], 9, *address[2:]))  # connecting a UDP socket sends no packet
            return str(probe.getsockname()[0]) == str(address[0])
        return False

    unresolvable = set(find_unresolvable([name for name in names if not _is_address(name)]))
    local_names = []
    for name in names:
        with contextlib.suppress(OSError, UnicodeError):
            addresses = [] if name in unresolvable else socket.getaddrinfo(name, None, type=socket.SOCK_DGRAM)
            if any(is_local(address[4], address[0]) for address in addresses):
                local_names.append(name)
    return tuple(local_names)


def host_names(urls: Sequence[str]) -> tuple[str, ...]:
    """Return the distinct host names in ``urls``, excluding IP addresses."""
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


MAX_RESPONSE_BYTES = 16 << 20
"""The maximum number of bytes read from an HTTP response. A member's metrics take a few hundred kB."""
ALARMS = ("NOSPACE", "CORRUPT")
"""The alarms that make etcd reject writes."""


def probe_health(url: str, ca: str, cert: str, key: str) -> bool:
    """Return whether a member's ``/health`` endpoint reports it as healthy.

    A refused connection counts as unhealthy, and any other failure raises OSError. The request tells etcd to ignore
    alarms, which would otherwise cause status 503 even if the member is serving (observed on 3.4 to 3.7). The probe is
    about 100 times cheaper than an etcdctl call, so it is suitable for polling.
    """
    try:
        path = "/health?" + "&".join(f"exclude={alarm}" for alarm in ALARMS)
        return str(json.loads(_get(url, path, ca, cert, key))["health"]).lower() == "true"
    except ConnectionRefusedError:
        return False
    except (OSError, ValueError, KeyError, TypeError, http.client.HTTPException) as err:
        raise probe_error(f"{url}/health", f"{type(err).__name__}: {err}") from err


def fetch_metrics(url: str, ca: str, cert: str, key: str) -> str:
    """Return the text of a member's ``/metrics``. Raises OSError if the probe fails."""
    return fetch_page(url, "/metrics", ca, cert, key)


def fetch_page(url: str, path: str, ca: str, cert: str, key: str) -> str:
    """Return the text that a member serves at ``path``. Raises OSError if the probe fails."""
    try:
        return _get(url, path, ca, cert, key)
    except (OSError, ValueError, http.client.HTTPException) as err:
        raise probe_error(f"{url}{path}", f"{type(err).__name__}: {err}") from err


def may_have_leader(url: str, ca: str, cert: str, key: str, peer_url: str = "") -> bool:
    """Return False if a member does not listen, says that it has no leader, or still waits for its first one."""
    for _ in range(2):  # the member may have been stalled only during the first request
        try:
            return "\netcd_server_has_leader 0" not in _get(url, "/metrics", ca, cert, key)
        except ConnectionRefusedError:
            return False
        except socket.timeout:
            # Until it first has a leader, etcd answers only its peers. An overloaded member is silent to both.
            if not (peer_url and _reacts(peer_url)):
                return True
        except (OSError, ValueError, http.client.HTTPException):
            return True
    return False


def _reacts(url: str) -> bool:
    """Return whether a server answers or rejects a request without a certificate in time."""
    try:
        _get(url, "/version", UNVERIFIED, "", "")
    except (ssl.SSLError, ConnectionError, http.client.HTTPException):
        return True
    except (OSError, ValueError):
        return False
    return True


def probe_error(url: str, reason: str) -> OSError:
    """Return the error for a failed HTTP probe.

    Unprintable characters are removed from ``reason``, because a gRPC port may respond with binary data.
    """
    return OSError(errno.EPROTO, f"GET {url} failed: {''.join(filter(str.isprintable, reason[:300]))}")


class _UnixConnection(http.client.HTTPConnection):
    """An HTTP connection over a Unix socket."""

    def __init__(self, path: str) -> None:
        super().__init__("localhost", timeout=RESPONSE_SECONDS)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(RESPONSE_SECONDS)
        self.sock.connect(self._path)


def ask_peer(url: str, path: str, tls: Sequence[str], headers: dict[str, str], body: bytes = b"") -> bool:
    """Send a request to a peer URL, as a POST if it has a body. ``tls`` has the paths of the CA, certificate and key.

    Return False if etcd does not serve its peers yet. Raises OSError if the request fails for another reason.
    """
    try:
        with contextlib.closing(_connection(url, *tls)) as connection:
            connection.request("POST" if body else "GET", path, body=body or None, headers=headers)
            status = connection.getresponse().status
    except (ConnectionRefusedError, socket.timeout):
        return False
    except (ValueError, http.client.HTTPException) as err:
        raise OSError(errno.EPROTO, f"{url}{path}: {type(err).__name__}") from err
    if status not in (200, 204):
        raise OSError(errno.EPROTO, f"{url}{path}: status {status}")
    return True


def _connection(url: str, ca: str, cert: str, key: str) -> http.client.HTTPConnection:
    parts = urlsplit(url)
    connection: http.client.HTTPConnection
    if parts.scheme == "unix":
        connection = _UnixConnection(parts.path)
    elif parts.scheme == "https":
        context = ssl.create_default_context(cafile=None if ca in ("", UNVERIFIED) else ca)
        if ca == UNVERIFIED:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        context.verify_flags |= _PARTIAL_CHAIN
        # Python 3.13 sets this flag, which rejects a CA without key usage. Kubespray creates such a CA, and etcd accepts it.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if cert and key:
            context.load_cert_chain(cert, key)
        connection = http.client.HTTPSConnection(
            parts.hostname or "", parts.port or 2379, timeout=RESPONSE_SECONDS, context=context
        )
    else:
        connection = http.client.HTTPConnection(parts.hostname or "", parts.port or 2379, timeout=RESPONSE_SECONDS)
    return connection


def _get(url: str, path: str, ca: str, cert: str, key: str) -> str:
    """Send a GET request to a member and return the response body. Raises OSError, ValueError or HTTPException."""
    with contextlib.closing(_connection(url, ca, cert, key)) as connection:
        connection.request("GET", path, headers={"Host": urlsplit(url).netloc or "localhost"})
        response = connection.getresponse()
        if response.status not in (200, 503):  # an unhealthy member responds with 503
            raise http.client.HTTPException(f"status {response.status}")
        return response.read(MAX_RESPONSE_BYTES).decode(errors="replace")


def diagnose_apiserver(url: str, identities: Sequence[Sequence[str]] = ()) -> str:
    """Return why an API server's ``/readyz`` check fails, or an empty string.

    If the server rejects anonymous requests, each certificate and key in ``identities`` is tried. A server that rejects
    them all counts as ready, because it is serving and reveals nothing more.
    """
    try:
        status, text = _ask_apiserver(url, ())
    except (OSError, ValueError, http.client.HTTPException) as err:
        return str(err) or type(err).__name__
    for identity in identities:
        if status in (401, 403):
            try:
                status, text = _ask_apiserver(url, identity)
            except socket.timeout:
                return "timed out"
            except (OSError, ValueError, http.client.HTTPException):
                continue  # the certificate is unusable
    return describe_readyz(status, text)


def describe_readyz(status: int, text: str) -> str:
    """Return the failed checks in a response from ``/readyz``, or an empty string if it reports no failure."""
    if status in (200, 401, 403):
        return ""
    failed = [line for line in text.splitlines() if "failed" in line]
    return f"status {status}: {'; '.join(failed)[:300]}"


def _ask_apiserver(url: str, identity: Sequence[str]) -> tuple[int, str]:
    parts = urlsplit(url)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # the default context would load the system's CAs at every poll
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # this probe sends no secrets and only checks availability
    if identity:
        context.load_cert_chain(identity[0], identity[1], password="")
    connection = http.client.HTTPSConnection(
        parts.hostname or "", parts.port or 6443, timeout=READYZ_SECONDS, context=context
    )
    with contextlib.closing(connection):
        connection.request("GET", parts.path)
        response = connection.getresponse()
        return response.status, response.read(MAX_RESPONSE_BYTES).decode(errors="replace")


@primitive
def read_clock() -> float:
    """Return the host's current Unix time."""
    return time.time()


def read_clocks() -> tuple[float, float, float]:
    """Return the Unix time, the time spent awake since boot and the time spent suspended, all in seconds."""
    awake = time.monotonic()
    return time.time(), awake, time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)) - awake
