"""Substitute for ``http.client`` that sends a single request. It uses HTTP/1.0 to avoid chunking."""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Mapping

_MAX_HEADERS = 100
_MAX_LINE_BYTES = 65536


class HTTPException(Exception):
    """The server's response is not valid HTTP."""


class HTTPResponse:
    """A response whose headers have been read."""

    def __init__(self, sock: socket.socket) -> None:
        self._file = sock.makefile("rb")
        status = re.match(rb"HTTP/1\.\d (\d{3})\b", self._file.readline(_MAX_LINE_BYTES))
        if status is None:
            raise HTTPException("the response has no status line")
        self.status = int(status.group(1))
        if all(self._file.readline(_MAX_LINE_BYTES).strip() for _ in range(_MAX_HEADERS)):
            raise HTTPException("the response has too many headers")

    def read(self, size: int) -> bytes:
        """Return the body, up to ``size`` bytes."""
        with self._file:
            return self._file.read(size)


class HTTPConnection:
    """An HTTP connection that opens its socket when a request is sent."""

    sock: socket.socket | None = None

    def __init__(self, host: str, port: int = 80, *, timeout: float) -> None:
        self.host, self.port, self.timeout = host, port, timeout

    def connect(self) -> None:
        """Open the socket."""
        self.sock = socket.create_connection((self.host, self.port), self.timeout)

    def request(
        self, method: str, path: str, *, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> None:
        """Send a request."""
        self.connect()
        assert self.sock is not None
        host = f"[{self.host}]" if ":" in self.host else self.host
        fields = {"Host": f"{host}:{self.port}", **(headers or {})}
        if body:
            fields["Content-Length"] = str(len(body))
        lines = [f"{method} {path or '/'} HTTP/1.0", *(f"{name}: {value}" for name, value in fields.items())]
        self.sock.sendall("\r\n".join([*lines, "", ""]).encode() + (body or b""))

    def getresponse(self) -> HTTPResponse:
        """Read the status line and headers, and return the response."""
        assert self.sock is not None
        return HTTPResponse(self.sock)

    def close(self) -> None:
        """Close the socket."""
        if self.sock is not None:
            self.sock.close()


class HTTPSConnection(HTTPConnection):
    """An HTTP connection over TLS."""

    def __init__(self, host: str, port: int = 443, *, timeout: float, context: ssl.SSLContext) -> None:
        super().__init__(host, port, timeout=timeout)
        self._context = context

    def connect(self) -> None:
        """Open the socket and perform the TLS handshake."""
        super().connect()
        assert self.sock is not None
        self.sock = self._context.wrap_socket(self.sock, server_hostname=self.host)
