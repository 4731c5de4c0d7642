"""The interface that every store implements."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import ClassVar, Protocol

from requorum.error_codes import ErrorCode
from requorum.errors import RequorumError

CHUNK_BYTES = 1 << 20


class StoreError(RequorumError):
    """A store failed. The message starts with the store's URL."""

    default_code: ClassVar[ErrorCode] = "store-failed"


class Missing(StoreError):
    """The store responded, and does not have the object."""


class Denied(StoreError):
    """The store refused the request for lack of permission."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredObject:
    """An object in a store. ``modified`` is a Unix time by the store's own clock."""

    key: str
    size: int
    modified: float


class Store(Protocol):
    """A thread-safe set of objects, whose keys are relative paths. Every failure raises StoreError.

    - ``url``: the store's location, without credentials.
    - ``on_cluster_host``: whether the data stays on one of the cluster's own hosts.
    """

    url: str
    on_cluster_host: bool

    def put(self, key: str, chunks: Iterable[bytes]) -> None:
        """Write an object durably, in bounded memory. It appears whole or not at all."""

    def get(self, key: str) -> Iterator[bytes]:
        """Yield an object's content in chunks of bounded size."""

    def objects(self, directory: str = "") -> list[StoredObject]:
        """Return every object below ``directory``, sorted by key. A directory that does not exist has none."""

    def delete(self, key: str) -> None:
        """Delete an object, if it exists."""
