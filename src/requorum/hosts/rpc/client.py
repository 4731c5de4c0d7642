"""Choose the Python that runs a host's agent, and send it calls over one ssh session."""

import contextlib
import json
import re
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from concurrent.futures import TimeoutError as FutureTimeout
from typing import IO, Any

from requorum.base.errors import RequorumError, Unreachable
from requorum.hosts.rpc import codec, validation
from requorum.hosts.ssh import client
from requorum.hosts.ssh.client import Session
from requorum.hosts.timeouts import call_timeout

SEND_SECONDS = 60.0
SILENCE_SECONDS = 70.0
"""A request with several calls has a long time limit. It ends early if not even a keepalive follows it in this time."""
_DEFAULT_CANDIDATES = ("python3", "/usr/bin/python3", "/usr/libexec/platform-python", "/opt/bin/python")
_EXITED = re.compile(r"(.+) exited with status \d{1,3}")
_UNSUITABLE = "requorum: "
_MAX_BANNER_LINES = 50


class ConnectionLost(Unreachable):
    """The connection to a host dropped or timed out, so the outcome of the current operation is unknown."""


class Channel:
    """A thread-safe channel for concurrent calls to an agent. It cannot be reused once ``alive`` is false.

    Responses are untrusted, so a call fails if its response is too large or has the wrong type.
    """

    def __init__(self, name: str, session: Session) -> None:
        self.name = name
        self.session = session
        self.alive = True
        self._lock = threading.Lock()
        self._pending: dict[int, Future[Any]] = {}
        self._last_id = 0
        self._lines_read = 0
        threading.Thread(target=self._read_responses, daemon=True).start()

    def call(
        self,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        limit: tuple[str, float] | None = None,
    ) -> Any:
        """Run a function on the host and return its result. Raises the function's error, or ConnectionLost.

        A timeout closes the channel, but the function may still be running on the host. The next connection waits for
        the function to finish, so a retry never overlaps with the original call (see
        :mod:`requorum.hosts.system.flock`). ``limit`` replaces the function's name and its time limit.
        """
        name, seconds = limit or (function.__name__, call_timeout(function, kwargs.get("seconds")))
        request_id, pending_call = self._send(function, args, kwargs)
        try:
            if limit and seconds > SILENCE_SECONDS:
                lines_read = self._lines_read
                if not wait([pending_call], SILENCE_SECONDS).done and self._lines_read == lines_read:
                    raise self.give_up(name, SILENCE_SECONDS)
            response = pending_call.result(timeout=seconds)
        except FutureTimeout:
            self._pending.pop(request_id, None)
            raise self.give_up(name, seconds) from None
        return self.result_of(function, response)

    def give_up(self, name: str, seconds: float) -> ConnectionLost:
        """Close the channel, and return the error for a call that has exceeded its time limit."""
        self.session.process.kill()
        with self._lock:
            self.alive = False
        return ConnectionLost(f"{self.name}: {name} timed out after {seconds:.0f} s", hosts=(self.name,))

    def result_of(self, function: Callable[..., Any], response: dict[str, Any]) -> Any:
        """Return the result in the host's response to a call of ``function``, or raise its error."""
        try:
            if "error" in response:
                codec.raise_error(response["error"])
            return validation.decode_result(function, response.get("ok"))
        except codec.ProtocolError as err:
            raise RequorumError(f"{self.name}: {function.__name__}: {err}") from err

    def _send(
        self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> tuple[int, "Future[Any]"]:
        pending_call: Future[Any] = Future()
        name = f"{function.__module__}:{function.__qualname__}"
        request = {"call": name, "args": codec.encode_arguments(tuple(args)), "kwargs": codec.encode_arguments(kwargs)}
        with self._lock:
            if not self.alive:
                raise ConnectionLost(f"{self.name}: the connection dropped", hosts=(self.name,))
            self._last_id += 1
            self._pending[self._last_id] = pending_call
            raw = json.dumps({"id": self._last_id, **request}).encode() + b"\n"
            timer = client.kill_after(self.session, SEND_SECONDS)  # in case the host has stopped reading
            try:
                self.session.stdin.write(raw)
                self.session.stdin.flush()
            except OSError:
                self.alive = False
                self.session.process.kill()
                with contextlib.suppress(OSError):
                    self.session.stdin.close()  # or Python retries the write later, and prints a traceback
                raise ConnectionLost(f"{self.name}: the connection dropped", hosts=(self.name,)) from None
            finally:
                timer.cancel()
            return self._last_id, pending_call

    def _read_responses(self) -> None:
        fault = ""
        try:
            while line := validation.read_line(self.session.stdout):
                self._lines_read += 1
                response: Any = json.loads(line)
                if not isinstance(response, dict):
                    break  # this output is not from the agent
                request_id: Any = response.get("id")
                pending_call = self._pending.pop(request_id, None)
                if pending_call is not None:
                    pending_call.set_result(response)
        except (OSError, ValueError, RecursionError, TypeError, MemoryError) as err:
            fault = "" if isinstance(err, OSError) else "the host sent a malformed response"
        except codec.ProtocolError as err:
            fault = str(err)
        with contextlib.suppress(OSError):
            self.session.process.kill()
        with self._lock:
            self.alive = False
            pending, self._pending = self._pending, {}
        stderr = self.session.stderr_tail()[-200:]
        dropped = f"{self.name}: the connection dropped" + (f": {stderr}" if stderr else "")
        for future in pending.values():
            if fault:
                future.set_exception(RequorumError(f"{self.name}: {fault}"))
            else:
                future.set_exception(ConnectionLost(dropped, hosts=(self.name,)))


class Interpreters:
    """The Python interpreters left to try on a host. ``rejection`` explains why the first unsuitable one was skipped.

    An unsupported interpreter exits with status 97 before reading any input, so the same ssh session can try the next
    one. An interpreter that crashes may have consumed the input, so trying the next one takes a new login. If none
    works, requorum falls back to shell commands.
    """

    def __init__(self, configured: str) -> None:
        self.candidates = [*dict.fromkeys(filter(None, (configured, *_DEFAULT_CANDIDATES)))]
        self.rejection = ""

    def record_rejection(self, line: str) -> None:
        """Set ``rejection`` if this line of standard error reports why a Python interpreter cannot run the agent."""
        if line.startswith(_UNSUITABLE):
            self.rejection = self.rejection or line.removeprefix(_UNSUITABLE)

    def drop_broken(self, stderr: str) -> bool:
        """Stop trying an interpreter that crashed before the agent started. Return False if ``stderr`` shows no crash."""
        lines = [line.strip() for line in stderr.splitlines() if line.strip()]
        for position, line in enumerate(lines):
            if (match := _EXITED.fullmatch(line)) and match[1] in self.candidates:
                self.candidates.remove(match[1])
                errors = [text for text in lines[:position] if "error" in text.lower()] or lines[:position]
                self.rejection = self.rejection or (f"{line} ({errors[-1][:200]})" if errors else line)
                return True
        return False


def read_greeting(stdout: IO[bytes]) -> tuple[dict[str, Any], str]:
    """Read the JSON greeting that a host prints when a session starts.

    Return the greeting, which is empty if none arrives, and the last line printed before it, such as a banner.
    """
    banner = ""
    for _ in range(_MAX_BANNER_LINES):
        if not (line := stdout.readline(4096).decode(errors="replace")):
            break
        with contextlib.suppress(ValueError, RecursionError):
            return json.loads(line[line.index("{") :]), banner
        banner = line
    return {}, banner
