"""Run requorum, and cut a host's link in the middle of each kind of request that holds several actions.

    python cutting.py FILE WORD...

FILE lists the requests that were cut, so that a later command cuts only others.
"""

import sys
import threading
import time
from pathlib import Path

from requorum.cli import run
from requorum.hosts.rpc.client import Channel

_LOCK = threading.Lock()


def _kind(function, args):
    """Return the functions of a request that changes something, or the journal event that it writes."""
    if function.__name__ == "run_calls" and any(expected for *_, expected in args[0]):
        return " ".join(dict.fromkeys(name.partition(":")[2] for name, *_ in args[0]))
    if function.__name__ in ("append_if_held", "append_missing") and args[1]:
        line = args[1][-1]
        step = next((kind for kind in (b"look-again", b"set-aside", b"configure") if kind in line), b"")
        return step and f"{function.__name__} {step.decode()}"
    return function.__name__ if function.__module__.endswith(".waiting") else ""


def main():
    listed, send = Path(sys.argv.pop(1)), Channel._send

    def send_and_cut(channel, function, args, kwargs):
        with _LOCK:
            kind = _kind(function, args)
            is_new = kind and kind not in listed.read_text().splitlines()
            if is_new:
                listed.write_text(f"{listed.read_text()}{kind}\n")
        request_id, answer = send(channel, function, args, kwargs)
        if not is_new:
            return request_id, answer
        with channel._lock:  # the host gets the request, but its answer is lost
            lost = type(answer)()
            channel._pending[-request_id] = lost
        time.sleep(0.002)
        channel.session.process.kill()
        return request_id, lost

    Channel._send = send_and_cut
    run()


if __name__ == "__main__":
    main()
