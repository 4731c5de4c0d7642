"""Calls to an agent on a host, and their answers, over one session."""

import contextlib
import json
import threading
from collections.abc import Callable
from concurrent.futures import Future
from concurrent.futures import TimeoutError as FutureTimeout
from typing import Any

from requorum.errors import RequorumError, Unreachable
from requorum.hosts.rpc import codec, validation
from requorum.hosts.ssh import client
from requorum.hosts.ssh.client import Session
from requorum.hosts.timeouts import seconds_of

SEND_SECONDS = 60.0


class Lost(Unreachable):
    """the connection to a host dropped, or it did not answer in time: what it was doing has an unknown outcome"""


class Channel:
    """Many calls at a time, from any thread. Once it is not ``alive`` any more it never is again.

    Whoever answers may be anybody: an answer is bounded, and has the types that were asked for, or it is an error.
    """

    def __init__(self, name: str, session: Session) -> None:
        self.name = name
        self.session = session
        self.alive = True
        self._gate = threading.Lock()
        self._pending: dict[int, Future[Any]] = {}
        self._number = 0
        threading.Thread(target=self._read, daemon=True).start()

    def call(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Send it, and wait as long as the function may take. Raises what it raised there, or Lost.

        A call that takes too long ends the connection: whoever calls again connects anew, and waits for the work that was
        left behind (:mod:`requorum.hosts.system.flock`) instead of doing it a second time beside it.
        """
        seconds = seconds_of(function, kwargs.get("seconds"))
        number, waiting = self._send(function, args, kwargs)
        try:
            answer = waiting.result(timeout=seconds)
        except FutureTimeout:
            self._pending.pop(number, None)
            self.session.process.kill()
            with self._gate:
                self.alive = False
            raise Lost(
                f"{self.name}: {function.__name__} did not end within {seconds:.0f} s", hosts=(self.name,)
            ) from None
        try:
            if "error" in answer:
                codec.raise_error(answer["error"])
            return validation.decode_result(function, answer.get("ok"))
        except codec.WireFault as err:
            raise RequorumError(f"{self.name}: {function.__name__}: {err}") from err

    def _send(
        self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> tuple[int, "Future[Any]"]:
        waiting: Future[Any] = Future()
        name = f"{function.__module__}:{function.__qualname__}"
        request = {"call": name, "args": codec.encode(tuple(args)), "kwargs": codec.encode(kwargs)}
        with self._gate:
            if not self.alive:
                raise Lost(f"{self.name}: the connection dropped", hosts=(self.name,))
            self._number += 1
            self._pending[self._number] = waiting
            raw = json.dumps({"id": self._number, **request}).encode() + b"\n"
            timer = client.killer(self.session, SEND_SECONDS)  # a host that takes no bytes any more
            try:
                self.session.stdin.write(raw)
                self.session.stdin.flush()
            except OSError:
                raise Lost(f"{self.name}: the connection dropped", hosts=(self.name,)) from None
            finally:
                timer.cancel()
            return self._number, waiting

    def _read(self) -> None:
        fault = ""
        try:
            while line := validation.read_line(self.session.stdout):
                answer: Any = json.loads(line)
                if not isinstance(answer, dict):
                    break  # it is not our agent that speaks
                number: Any = answer.get("id")
                waiting = self._pending.pop(number, None)
                if waiting is not None:
                    waiting.set_result(answer)
        except (OSError, ValueError, RecursionError, TypeError, MemoryError) as err:
            fault = "" if isinstance(err, OSError) else "what it answers is none of ours"
        except codec.WireFault as err:
            fault = str(err)
        with contextlib.suppress(OSError):
            self.session.process.kill()
        with self._gate:
            self.alive = False
            pending, self._pending = self._pending, {}
        complaint = self.session.said()[-200:]
        dropped = f"{self.name}: the connection dropped" + (f": {complaint}" if complaint else "")
        for future in pending.values():
            if fault:
                future.set_exception(RequorumError(f"{self.name}: {fault}"))
            else:
                future.set_exception(Lost(dropped, hosts=(self.name,)))
