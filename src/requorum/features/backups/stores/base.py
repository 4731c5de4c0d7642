"""The interface that every store implements."""

import contextlib
import errno
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import ClassVar, Protocol, TypeVar, runtime_checkable

from requorum.base.errors import RequorumError
from requorum.base.messages.error_codes import ErrorCode
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest

T = TypeVar("T")

CHUNK_BYTES = 1 << 20
STALL_SECONDS = 30.0
QUICK_SECONDS = 3.0
_RETRY_PAUSES = (0.5, 1.5)
FULL_HINT = Hint("free space in the store, for example with ", suggest("backup", "prune"))


class StoreError(RequorumError):
    """A store failed. The message starts with the store's URL."""

    default_code: ClassVar[ErrorCode] = "store-failed"


class Missing(StoreError):
    """The store responded, and does not have the object."""


class Archived(StoreError):
    """The store has the object, but in a storage class from which it cannot be read."""


class Altered(StoreError):
    """An object differs from its digest or its signature."""


class Denied(StoreError):
    """The store refused the request for lack of permission."""


class Transient(StoreError):
    """The store asked for the request to be sent again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredObject:
    """An object in a store. ``modified`` is a Unix time by the store's own clock.

    ``unsigned`` is set if signers are configured, the object needs a signature, and it has no valid one.
    """

    key: str
    size: int
    modified: float
    unsigned: bool = False


@runtime_checkable
class ReadsAhead(Protocol):
    """A store that can fetch many small objects in one request."""

    def reading_ahead(self, objects: Sequence[StoredObject]) -> AbstractContextManager[None]:
        """Fetch objects for their first read within the block."""


class Store(Protocol):
    """A thread-safe set of objects, whose keys are relative paths. Every failure raises StoreError.

    - ``url``: the store's location, without credentials.
    - ``server``: the endpoint that the store's own settings add to ``url``, if any.
    - ``on_cluster_host``: whether the data stays on one of the cluster's own hosts.
    """

    url: str
    server: str
    on_cluster_host: bool

    def put(self, key: str, chunks: Iterable[bytes]) -> None:
        """Write an object durably, in bounded memory. It appears whole or not at all.

        An error from ``chunks`` is raised unchanged. A killed writer may leave an object named by :func:`partial_key`.
        """

    def get(self, key: str) -> Iterator[bytes]:
        """Yield an object's content in chunks of bounded size."""

    def objects(self, directory: str = "") -> list[StoredObject]:
        """Return every object below ``directory``, sorted by key. A directory that does not exist has none."""

    def delete(self, key: str) -> bool:
        """Delete an object, if it exists. Return True if the store is known to keep it as a hidden version."""

    def directories(self) -> list[str]:
        """Return the sorted names of the directories at the top of the store, without listing their contents.

        Raises Missing if the store is a directory that does not exist.
        """

    def relative(self, name: str) -> "Store | None":
        """Return the store in the directory ``name``, or for ``..`` the one above, if any. It shares this one's login."""


def retrying(request: Callable[[], T], retried: type[Exception] = Transient) -> T:
    """Return the result of a request that can safely be repeated. Like the AWS SDK, make up to three attempts."""
    for pause in _RETRY_PAUSES:
        with contextlib.suppress(retried):
            return request()
        time.sleep(pause)
    return request()


def put_retrying(store: Store, key: str, chunks: Callable[[], Iterable[bytes]]) -> None:
    """Write an object whose ``chunks`` can be produced again. A store cannot repeat a stream by itself."""
    retrying(lambda: store.put(key, chunks()))


def relative_path(path: str, name: str) -> str | None:
    """Return the path of the directory ``name`` in ``path``, or for ``..`` its parent. The root has no parent."""
    path = path.rstrip("/")
    if name == "..":
        return path.rpartition("/")[0] if path else None
    return f"{path}/{name}" if is_key(name) else None


def is_key(key: str) -> bool:
    """Return whether ``key`` is a printable relative path that stays inside a store."""
    return key.isprintable() and not {"", ".", ".."} & set(key.split("/"))


def checked_key(url: str, key: str) -> str:
    """Return ``key``, or raise StoreError if it is invalid."""
    if not is_key(key):
        raise StoreError(f"{url}: invalid object name {key!r}")
    return key


def partial_key(key: str) -> str:
    """Return a unique temporary name next to ``key``."""
    directory, slash, name = key.rpartition("/")
    return f"{directory}{slash}.{name}.{secrets.token_hex(6)}.part"


def take(chunks: Iterator[bytes], limit: int) -> bytes:
    """Join chunks until they end or exceed ``limit`` bytes."""
    head = bytearray()
    for chunk in chunks:
        head += chunk
        if len(head) > limit:
            break
    return bytes(head)


def file_error(url: str, verb: str, key: str, error: OSError) -> StoreError:
    """Translate the error of a local or remote file system."""
    reason = error.strerror or str(error)
    message = f"{url}: cannot {verb} {key or 'the store'}: {reason[:1].lower()}{reason[1:]}"
    if error.errno == errno.ENOENT and verb == "read":
        return Missing(f"{url}: {key} is missing")
    if error.errno == errno.ENOENT and verb == "open":
        return Missing(f"{url}: the directory does not exist")
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
        return Denied(message, hint="check the owner, mode and mount options of the store's directory")
    full = error.errno in (errno.ENOSPC, errno.EDQUOT)
    return StoreError(message, hint=FULL_HINT if full else "check the store's path and its disk")
