"""What clients do with a cluster, wherever it runs: write, wait, and look for their writes."""

import base64
import json
import secrets
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from typing import Any, ClassVar, Generic, TypeVar

from lab.field.client import Client
from lab.programs import LabError
from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal.audit import Audit
from requorum.features.rehearsal.load import KEY_PREFIX, PUT, Operation

WAIT_SECONDS = 120.0
M = TypeVar("M")


class Cluster(ABC, Generic[M]):
    """A cluster with members of type ``M``. Methods raise LabError if it does not do what they wait for."""

    wait_seconds: ClassVar[float] = WAIT_SECONDS
    poll_seconds: ClassVar[float] = 0.2

    @property
    @abstractmethod
    def members(self) -> list[M]:
        """The members."""

    @abstractmethod
    def etcdctl(self, member: M, *args: str) -> str:
        """Run etcdctl against one member, and return its output."""

    @abstractmethod
    def all_serve(self) -> bool:
        """Return whether every member serves."""

    @abstractmethod
    def logs(self, lines: int = 8) -> str:
        """Return the end of each member's log."""

    @abstractmethod
    def _client(self, member: M) -> AbstractContextManager[Client]:
        """Connect to a member, and log in if that is needed. Raises OSError."""

    @property
    def _prefix(self) -> str:
        return KEY_PREFIX

    def write(self, count: int, members: Sequence[M] = ()) -> list[Operation]:
        """Write ``count`` new keys through ``members``, by default all. Return the writes once each of them has them."""
        written: list[Operation] = []

        def write_the_rest() -> bool:
            with ExitStack() as stack:
                clients = [stack.enter_context(self._client(member)) for member in members or self.members]
                while len(written) < count:
                    key, value = self._prefix + secrets.token_hex(8), secrets.token_hex(150)
                    writer = len(written) % len(clients)
                    revision = clients[writer].put(key, value)
                    written.append(Operation(writer=writer, kind=PUT, key=key, value=value, lease=0, revision=revision))
                return all(connection.revision() for connection in clients)

        self.wait("etcd does not accept writes", write_the_rest)
        return written

    def wait(self, problem: str, condition: Callable[[], bool]) -> None:
        """Wait until ``condition`` holds. Raises LabError with ``problem`` and the logs on timeout."""
        reason = ""
        for _ in attempts(self.wait_seconds, self.poll_seconds):
            try:
                if condition():
                    return
            except OSError as err:
                reason = f": {err}"
        raise LabError(f"{problem} after {self.wait_seconds:.0f} s{reason}\n{self.logs()}")

    def wait_healthy(self) -> None:
        """Wait until every member serves."""
        self.wait("etcd does not serve", self.all_serve)

    def _read_all(self, member: M) -> dict[str, Any]:
        return dict(json.loads(self.etcdctl(member, "get", "--prefix", self._prefix, "-w", "json")))


def compare(writes: Sequence[Operation], responses: Sequence[Mapping[str, Any]]) -> Audit:
    """Look for each write in every member's response to a range request, and require one cluster ID."""
    stores = [
        {(_text(kv["key"]), _text(kv.get("value", "")), kv["mod_revision"]) for kv in response.get("kvs", ())}
        for response in responses
    ]
    everywhere = set.intersection(*stores)
    lost = tuple(write for write in writes if (write.key, write.value, write.revision) not in everywhere)
    problems = {
        "the members differ": any(store != everywhere for store in stores),
        "the members serve several clusters": len({response["header"]["cluster_id"] for response in responses}) > 1,
    }
    return Audit(
        acknowledged=len(writes),
        lost=lost,
        wrong=tuple(problem for problem, holds in problems.items() if holds),
        with_history=False,
        surfaced=len(everywhere) - len(writes) + len(lost),
    )


def _text(encoded: str) -> str:
    return base64.b64decode(encoded).decode(errors="replace")
