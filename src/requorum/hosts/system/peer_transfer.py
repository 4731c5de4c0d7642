"""Transfer a file directly between member hosts, using etcd's peer TLS certificates.

The sender listens on its member's peer address. That port is free once etcd is fenced, and firewalls between members
already allow it. Both sides present their peer certificates, and the receiver also presents a token that it received
over ssh. Private keys never leave their hosts. If the transfer fails, the caller relays the file through the operator's
machine.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import hmac
import os
import socket
import ssl
import struct
import threading
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.etcd.faults import advise
from requorum.hosts.parallel import in_background
from requorum.hosts.timeouts import time_limit

_BLOCK = 1 << 20
CONNECT_SECONDS = 5.0
WAIT_SECONDS = 60.0
_LISTENERS: dict[int, socket.socket] = {}
STALL_SECONDS = 60.0
TOKEN_BYTES = 32
_OFFSET = struct.Struct(">Q")


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerTls:
    """The paths of a member's peer CA, certificate and key."""

    ca: str
    cert: str
    key: str

    def context(self, *, server: bool) -> ssl.SSLContext:
        """Return a TLS context that requires the other side to present a certificate signed by the peer CA."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.load_cert_chain(self.cert, self.key)
        context.load_verify_locations(self.ca)
        context.verify_mode = ssl.CERT_REQUIRED
        return context


def serve_file(path: str, address: str, port: int, tls: PeerTls, token: bytes, receivers: int) -> int:
    """Serve a file in the background to up to ``receivers`` clients, and return the listening port.

    The server stops after a minute without a new connection. Raises RequorumError if it cannot listen or load the
    certificates.
    """
    try:
        context = tls.context(server=True)
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        try:
            listener = socket.create_server((address, port), family=family)
        except OSError:
            listener = socket.create_server((address, 0), family=family)
    except (OSError, ssl.SSLError) as err:
        raise RequorumError(f"cannot serve the file at {address}: {err}") from err
    listener.settimeout(WAIT_SECONDS)
    bound_port = int(listener.getsockname()[1])
    _LISTENERS[bound_port] = listener
    threading.Thread(target=_serve, args=(listener, context, path, token, receivers)).start()
    return bound_port


def stop_serving(port: int) -> None:
    """Stop listening on ``port``, so that etcd can use it again."""
    listener = _LISTENERS.pop(port, None)
    if listener is not None:
        with contextlib.suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)  # wakes the thread that is blocked in accept()
        listener.close()


def stop_all_servers() -> None:
    """Close all listening ports. The agent calls this when its connection ends."""
    for port in list(_LISTENERS):
        stop_serving(port)


def _serve(listener: socket.socket, context: ssl.SSLContext, path: str, token: bytes, receivers: int) -> None:
    with contextlib.ExitStack() as senders, listener, contextlib.suppress(OSError):
        for _ in range(receivers):
            tcp_socket, _ = listener.accept()
            senders.enter_context(in_background(functools.partial(_send, tcp_socket, context, path, token)))


def _send(tcp_socket: socket.socket, context: ssl.SSLContext, path: str, token: bytes) -> None:
    tcp_socket.settimeout(STALL_SECONDS)
    with tcp_socket, contextlib.suppress(OSError, ssl.SSLError, ValueError):
        _handle_request(context.wrap_socket(tcp_socket, server_side=True), path, token)


def _handle_request(peer: ssl.SSLSocket, path: str, token: bytes) -> None:
    with peer, open(path, "rb", buffering=0) as file:
        request = _receive_exactly(peer, TOKEN_BYTES + _OFFSET.size)
        if not hmac.compare_digest(request[:TOKEN_BYTES], token):
            return
        file.seek(_OFFSET.unpack(request[TOKEN_BYTES:])[0])
        while block := file.read(_BLOCK):
            peer.sendall(block)


def _receive_exactly(peer: ssl.SSLSocket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        chunk = peer.recv(size - len(data))
        if not chunk:
            raise ValueError("the peer sent an incomplete file transfer request")
        data += chunk
    return data


def _fill(peer: ssl.SSLSocket, view: memoryview) -> int:
    """Receive until the buffer is full or the stream ends, and return the byte count.

    TLS delivers only 16 kB at a time, and writing such small pieces to disk would be slow.
    """
    filled = 0
    while filled < len(view) and (count := peer.recv_into(view[filled:])):
        filled += count
    return filled


def _write_back(fd: int, offset: int, count: int) -> None:
    """Start writing a range to disk in the background, so that the final fsync is fast.

    On Linux, POSIX_FADV_DONTNEED starts the writeback of dirty pages without discarding them (posix_fadvise(2)).
    """
    advise(fd, "DONTNEED", offset, count)


@time_limit(3600.0)
def download_file(address: str, port: int, tls: PeerTls, token: bytes, part: Path, size: int) -> str:
    """Download a file from a peer, resuming any partial download, and return the SHA-256 of the whole file.

    Raises RequorumError if the transfer is incomplete.
    """
    buffer = bytearray(_BLOCK)
    view = memoryview(buffer)
    digest = hashlib.sha256()
    fd = os.open(part, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    with open(fd, "r+b", buffering=0) as file:
        received = 0
        while block := file.read(_BLOCK):
            digest.update(block)
            received += len(block)
        try:
            with socket.create_connection((address, port), timeout=CONNECT_SECONDS) as tcp_socket:
                tcp_socket.settimeout(STALL_SECONDS)
                with tls.context(server=False).wrap_socket(tcp_socket, server_hostname=address) as peer:
                    peer.sendall(token + _OFFSET.pack(received))
                    while received < size and (count := _fill(peer, view)):
                        digest.update(view[:count])
                        unwritten = view[:count]
                        while unwritten:
                            unwritten = unwritten[file.write(unwritten) :]
                        _write_back(fd, received, count)
                        received += count
        except (OSError, ssl.SSLError) as err:
            raise RequorumError(f"cannot receive the file from {address}:{port}: {err}") from err
    if received != size:
        raise RequorumError(f"received {received} of {size} bytes from {address}:{port}")
    return digest.hexdigest()
