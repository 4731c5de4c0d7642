"""An HTTP proxy on loopback that records the requests to MinIO and injects faults."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from lab.servers.minio import Minio


@dataclass(frozen=True)
class Request:
    """A request. ``number`` counts from 1, and header names are lowercase."""

    number: int
    method: str
    path: str
    headers: dict[str, str]
    body: bytes


@dataclass(frozen=True)
class Fault:
    """What to do with a request.

    - ``status``, ``body``: respond without asking MinIO.
    - ``stall``: never respond or, with ``cut_after``, stop responding there.
    - ``cut_after``: close the connection after this many bytes of the response's body.
    - ``pause``: the seconds to wait before each 64 KiB of the response's body.
    """

    status: int = 0
    body: str = ""
    stall: bool = False
    cut_after: int | None = None
    pause: float = 0.0


UNAVAILABLE = Fault(503, "<Error><Code>SlowDown</Code></Error>")
FULL = Fault(507, "<Error><Code>XMinioStorageFull</Code></Error>")
STALL = Fault(stall=True)


class Proxy(ThreadingHTTPServer):
    """Calls ``rule`` before forwarding each request. The rule returns a fault or None, and may also kill the client."""

    request_queue_size = 128

    def __init__(self, minio: Minio | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.minio = minio
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.rule: Callable[[Request], Fault | None] = lambda _: None
        self.requests: list[Request] = []
        self.lock = threading.Lock()
        self.closed = threading.Event()


class _Handler(BaseHTTPRequestHandler):
    def relay(self) -> None:
        proxy, size = self.server, int(self.headers.get("content-length", 0))
        body, headers = self.rfile.read(size), {name.lower(): value for name, value in self.headers.items()}
        if len(body) < size:
            return
        with proxy.lock:
            request = Request(len(proxy.requests) + 1, self.command, self.path, headers, body[:4096])
            proxy.requests.append(request)
        fault = proxy.rule(request) or Fault()
        if fault.status:
            self.respond(fault.status, [("Content-Length", len(fault.body))], fault.body.encode(), fault)
        elif not fault.stall or fault.cut_after is not None:
            with contextlib.closing(proxy.minio.connect()) as upstream:
                upstream.request(self.command, self.path, body, headers)
                response = upstream.getresponse()
                self.respond(response.status, response.getheaders(), response.read(), fault)
        if fault.stall:
            proxy.closed.wait()

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay  # noqa: N815 - http.server's names

    def respond(self, status: int, headers: list, body: bytes, fault: Fault) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("connection", "transfer-encoding"):
                self.send_header(name, value)
        self.end_headers()
        body = body[: fault.cut_after]
        for start in range(0, len(body), 1 << 16):
            self.server.closed.wait(fault.pause)
            self.wfile.write(body[start : start + (1 << 16)])

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            super().handle()


@contextlib.contextmanager
def running(minio: Minio | None = None) -> Iterator[Proxy]:
    """Run a proxy. Without ``minio``, its rule must answer every request."""
    with Proxy(minio) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.closed.set()
            proxy.shutdown()
