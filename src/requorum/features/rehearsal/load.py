"""Generate a write load like that of Kubernetes API servers, and record the outcome of every request.

Each writer has its own keys, so it can predict the result of its transaction conditions. Every request becomes an
:class:`Operation`, whether or not it was acknowledged. This module never reads etcd's files.
"""

import random
import ssl
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64

PUT, DELETE, REJECTED = "put", "delete", "rejected"


KEY_PREFIX = "/load/"
"""The prefix of all generated keys. It separates them from the keys of a real API server on the same etcd."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One request from one writer.

    - ``kind``: ``put``, ``delete``, or ``rejected`` for a transaction whose condition is meant to fail.
    - ``revision``: the revision in etcd's response, or 0 if there was no response and the outcome is unknown.
    - ``seconds``: the duration of the request.
    """

    writer: int
    kind: str
    key: str
    value: str
    lease: int
    revision: int
    seconds: float = 0.0

    @property
    def acknowledged(self) -> bool:
        """Whether etcd confirmed to the client that the write was applied."""
        return self.revision > 0 and self.kind != REJECTED


@dataclass(slots=True)
class _KeyState:
    """A writer's view of one of its keys.

    ``mod_revision`` is 0 if the key does not exist. ``confirmed`` is False if the last write got no response.
    """

    key: str
    mod_revision: int = 0
    confirmed: bool = True


def _put_op(key: str, value: str, lease: int = 0) -> dict[str, Any]:
    put = {"key": b64(key), "value": b64(value)}
    if lease:
        put["lease"] = str(lease)
    return {"request_put": put}


def _condition(key: str, mod_revision: int) -> dict[str, Any]:
    return {"key": b64(key), "target": "MOD", "result": "EQUAL", "mod_revision": str(mod_revision)}


@dataclass(slots=True)
class Load:
    """A load generator with one thread per writer.

    - ``prefix``: distinguishes this load's keys from those of other loads.
    - ``max_failures``: the number of failed requests after which a writer gives up.
    - ``pause``: the seconds that a writer waits after each response, or 0 to write at full speed.
    """

    endpoints: Sequence[str]
    writers: int
    seed: int
    value_bytes: int = 700
    prefix: str = ""
    max_failures: int = 3
    pause: float = 0.0
    context: ssl.SSLContext | None = None
    operations: list[Operation] = field(default_factory=list)
    _stop: threading.Event = field(default_factory=threading.Event)
    _threads: list[threading.Thread] = field(default_factory=list)
    _acknowledged: list[int] = field(default_factory=list)
    in_flight: list[int] = field(default_factory=list)

    def start(self) -> None:
        """Start the writer threads."""
        self._acknowledged = [0] * self.writers
        self.in_flight = [0] * self.writers
        for number in range(self.writers):
            thread = threading.Thread(target=self._write, args=(number,), name=f"writer-{number}", daemon=True)
            self._threads.append(thread)
            thread.start()

    @property
    def acknowledged(self) -> int:
        """The number of writes acknowledged so far."""
        return sum(self._acknowledged)

    def wait_for(self, count: int, seconds: float, progress: Callable[[str], object] = str) -> None:
        """Wait until ``count`` writes are acknowledged, reporting progress. Raises TimeoutError after ``seconds``."""
        for _ in attempts(seconds, 0.01):
            if self.acknowledged >= count:
                return
            progress(f"{self.writers} writers: {self.acknowledged} of {count} writes acknowledged")
        raise TimeoutError(f"only {self.acknowledged} of {count} writes were acknowledged in {seconds:.0f} s")

    def wait_for_each(self, seconds: float, progress: Callable[[str], object] = str) -> None:
        """Wait until each active writer gets one more acknowledgment. Raises TimeoutError after ``seconds``.

        Call this after a leader change, which stalls a writer for 7 seconds if its request went to the old leader.
        """
        before = list(self._acknowledged)
        for _ in attempts(seconds, 0.01):
            waiting = [
                number
                for number, thread in enumerate(self._threads)
                if thread.is_alive() and self._acknowledged[number] == before[number]
            ]
            if not waiting:
                return
            progress(f"{len(waiting)} of {self.writers} writers are waiting for a response")
        raise TimeoutError(f"{len(waiting)} of the test clients had no write acknowledged within {seconds:.0f} s")

    def stop(self) -> None:
        """Stop the writers, waiting for each one's current request to finish or fail."""
        self._stop.set()
        for thread in self._threads:
            thread.join(30)

    def _write(self, number: int) -> None:
        rng = random.Random(f"{self.seed}/{number}")  # noqa: S311 - reproducible load, not a secret
        gateway = Gateway(self.endpoints[number % len(self.endpoints)], context=self.context)
        writer = _Writer(number, rng, gateway, self.value_bytes, self.prefix, self.max_failures)
        while not self._stop.is_set():
            self.in_flight[number] = 1
            started = time.monotonic()
            operation = writer.step()
            operation = replace(operation, seconds=round(time.monotonic() - started, 3))
            if operation.revision == 0:
                self.operations.append(operation)
                gateway.close()
                time.sleep(0.02)
                if not writer.tolerate_failure():
                    break
                continue
            self.in_flight[number] = 0
            self.operations.append(operation)
            if operation.acknowledged:
                self._acknowledged[number] += 1
            if self.pause:
                self._stop.wait(self.pause)
        gateway.close()


class _Writer:
    """A simulated API server that sends conditional and unconditional puts and deletes, some with leases."""

    def __init__(
        self, number: int, rng: random.Random, gateway: Gateway, value_bytes: int, prefix: str, max_failures: int
    ) -> None:
        self.max_failures = max_failures
        self.number, self.rng, self.gateway, self.value_bytes = number, rng, gateway, value_bytes
        self.lease = 0
        self.count = 0
        self.failures = 0
        kinds = ("pods", "configmaps", "events", "leases", "masterleases")
        self.keys = [_KeyState(f"{KEY_PREFIX}{kinds[n % 5]}/{prefix}ns-{number}/object-{n}") for n in range(40)]

    def tolerate_failure(self) -> bool:
        """Count a failed request and return whether the writer should continue."""
        self.failures += 1
        return self.failures < self.max_failures

    def next_value(self, *, leased: bool = False) -> str:
        self.count += 1
        filler = self.rng.getrandbits(4 * self.rng.randrange(16, self.value_bytes))
        # An API server's leased keys are no locks, and their type shows that.
        kind = '"kind":"Event","apiVersion":"v1",' if leased else ""
        return f'{{{kind}"writer":{self.number},"n":{self.count},"data":"{filler:x}"}}'

    def step(self) -> Operation:
        owned = self.rng.choice([owned for owned in self.keys if owned.confirmed] or self.keys)
        try:
            return self._step(owned)
        except RequestFailed:
            return self.pending

    def _step(self, owned: _KeyState) -> Operation:
        key, roll = owned.key, self.rng.random()
        leased = "leases" in key or "events" in key
        if leased and not self.lease:
            self.pending = self._operation(REJECTED, "", "", 0)
            granted = self.gateway.call("/v3/lease/grant", {"TTL": "3600"})
            self.lease = int(granted["ID"])
        lease = self.lease if leased else 0
        confirmed = owned.confirmed  # after a write without a response, a condition's result is unpredictable
        if confirmed and owned.mod_revision and roll < 0.08:
            return self._stale_update(owned)
        if confirmed and owned.mod_revision and roll < 0.22:
            return self._delete(owned, conditional=roll < 0.16)
        value = self.next_value(leased=leased)
        self.pending = self._operation(PUT, key, value, lease)
        if leased or not confirmed or roll > 0.75:
            owned.confirmed = False
            response = self.gateway.call("/v3/kv/put", _put_op(key, value, lease)["request_put"])
        else:
            owned.confirmed = False
            body = {
                "compare": [_condition(key, owned.mod_revision)],
                "success": [_put_op(key, value, lease)],
                "failure": [{"request_range": {"key": b64(key)}}],
            }
            response = self.gateway.call("/v3/kv/txn", body)
            if not response.get("succeeded"):
                raise AssertionError(f"a transaction condition on {key} failed, although only one writer uses that key")
        return self._record_success(owned, PUT, value, lease, response)

    def _delete(self, owned: _KeyState, conditional: bool) -> Operation:
        key = owned.key
        self.pending = self._operation(DELETE, key, "", 0)
        owned.confirmed = False
        if conditional:
            body = {
                "compare": [_condition(key, owned.mod_revision)],
                "success": [{"request_delete_range": {"key": b64(key)}}],
                "failure": [{"request_range": {"key": b64(key)}}],
            }
            response = self.gateway.call("/v3/kv/txn", body)
        else:
            response = self.gateway.call("/v3/kv/deleterange", {"key": b64(key)})
        return self._record_success(owned, DELETE, "", 0, response)

    def _stale_update(self, owned: _KeyState) -> Operation:
        """Send an update that is conditional on an outdated revision, and so must change nothing."""
        self.pending = self._operation(REJECTED, owned.key, "", 0)
        body = {
            "compare": [_condition(owned.key, owned.mod_revision - 1)],
            "success": [_put_op(owned.key, "must never be stored")],
            "failure": [{"request_range": {"key": b64(owned.key)}}],
        }
        response = self.gateway.call("/v3/kv/txn", body)
        return self._operation(REJECTED, owned.key, "", 0, int(response["header"]["revision"]))

    def _record_success(
        self, owned: _KeyState, kind: str, value: str, lease: int, response: dict[str, Any]
    ) -> Operation:
        revision = int(response["header"]["revision"])
        owned.mod_revision, owned.confirmed = (0 if kind == DELETE else revision), True
        return self._operation(kind, owned.key, value, lease, revision)

    def _operation(self, kind: str, key: str, value: str, lease: int, revision: int = 0) -> Operation:
        return Operation(writer=self.number, kind=kind, key=key, value=value, lease=lease, revision=revision)
