"""An ssh ProxyCommand that delays the operator's link: ``slow_link.py HOST PORT RTT_MS MBIT``.

It runs once for each connection, so it imports as little as possible. A rate of 0 means no limit.
"""

import os
import socket
import sys
import threading
import time
from queue import Queue

_CHUNK_BYTES = 16384
_QUEUED_CHUNKS = 256
"""A sender blocks once 4 MB are in flight, as it would at the limit of a TCP window."""


def relay(source: int, target: int, delay: float, bytes_per_second: float) -> None:
    """Copy ``source`` to ``target`` until it ends. Each chunk arrives ``delay`` seconds after the link has taken it."""
    in_flight: Queue[tuple[float, bytes]] = Queue(_QUEUED_CHUNKS)

    def take() -> None:
        chunk = b"start"
        while chunk:
            try:
                chunk = os.read(source, _CHUNK_BYTES)
            except OSError:
                chunk = b""
            if bytes_per_second:
                time.sleep(len(chunk) / bytes_per_second)
            in_flight.put((time.monotonic() + delay, chunk))

    threading.Thread(target=take, daemon=True).start()
    while True:
        due, chunk = in_flight.get()
        time.sleep(max(due - time.monotonic(), 0))
        if not chunk:
            return
        try:
            while chunk:
                chunk = chunk[os.write(target, chunk) :]
        except OSError:
            return


def main(host: str, port: str, rtt_ms: str, mbit: str) -> None:
    """Relay standard input and output to a host."""
    rtt, rate = float(rtt_ms) / 1000, float(mbit) * 125_000
    time.sleep(rtt)  # TCP's handshake
    with socket.create_connection((host, int(port))) as peer:
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def send() -> None:
            relay(0, peer.fileno(), rtt / 2, rate)
            os._exit(0)

        threading.Thread(target=send, daemon=True).start()
        relay(peer.fileno(), 1, rtt / 2, rate)


if __name__ == "__main__":
    main(*sys.argv[1:])
