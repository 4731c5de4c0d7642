"""One version of a key, with a value that stays on disk until it is needed."""

import os
from typing import Dict, Iterable, Iterator, List, NamedTuple, Optional, Tuple, Union

from requorum.etcd import messages
from requorum.etcd.faults import EtcdFileError, open_regular
from requorum.etcd.messages import KeyValue

DB, WAL, BACKUP, FREED, INFERRED = "db", "wal", "backup", "freed-page", "inferred"
_FIELD = 1 << 40


def digest_of(value: bytes) -> int:
    """Return a 64-bit hash of a value, which is valid only in this process."""
    return hash(value) % (1 << 64)


def digest_in(ref: int) -> int:
    """Return the digest in a reference from :meth:`Values.refer`."""
    return ref >> 120


class Values:
    """The files and buffers that hold values. A reference to a value is one integer, because there are millions."""

    def __init__(self) -> None:
        self._sources: List[Union[str, bytes]] = []
        self._numbers: Dict[Union[str, bytes], int] = {}

    def refer(self, source: Union[str, bytes], offset: int, value: bytes) -> int:
        """Return a reference to ``value``, which is at ``offset`` in a file or buffer."""
        number = self._numbers.setdefault(source, len(self._sources) + 1)
        if number > len(self._sources):
            self._sources.append(source)
        return digest_of(value) << 120 | number << 80 | offset << 40 | len(value)

    def read(self, ref: int) -> bytes:
        """Read a value. Raises EtcdFileError if its file has changed or is gone."""
        source, offset, size = self._sources[(ref >> 80) % _FIELD - 1], (ref >> 40) % _FIELD, ref % _FIELD
        (value,) = read_spans(source, [(offset, size)])
        if digest_of(value) != digest_in(ref):
            raise changed_error(str(source))
        return value


def read_spans(source: Union[str, bytes], spans: Iterable[Tuple[int, int]]) -> Iterator[bytes]:
    """Yield the bytes at each offset and size in a file or buffer. Raises EtcdFileError."""
    if isinstance(source, bytes):
        yield from (source[offset : offset + size] for offset, size in spans)
        return
    try:
        with open(source, "rb", buffering=0, opener=open_regular) as file:
            yield from (os.pread(file.fileno(), size, offset) for offset, size in spans)
    except OSError as err:
        raise EtcdFileError(source, err.strerror or str(err)) from err


def changed_error(path: str) -> EtcdFileError:
    """Return the error for a record that is no longer where it was."""
    return EtcdFileError(path, "the file changed while it was being read; use a copy of it", "changed")


class Change(NamedTuple):
    """A put or a deletion that etcd applied. A field is None if it is unknown.

    - ``origin``: ``db``, ``wal``, ``backup``, ``freed-page`` or ``inferred``. An inferred change is a deletion that left
      no trace except that the key is gone. It happened at or before ``revision``.
    - ``previous``: the key's mod revision before the change, or 0 if the key did not exist.
    """

    key: bytes
    revision: int
    sub: Optional[int]
    deleted: bool
    origin: str
    create_revision: Optional[int] = None
    version: Optional[int] = None
    lease: Optional[int] = None
    previous: Optional[int] = None
    ref: int = 0
    values: Optional[Values] = None

    @property
    def value(self) -> bytes:
        """The value, read from disk on each use. It is empty for a deletion. Raises EtcdFileError."""
        return self.values.read(self.ref) if self.values else b""

    @property
    def mod_revision(self) -> int:
        """The revision, under the name that it has in a db's record."""
        return self.revision

    @property
    def size(self) -> int:
        """The length of the value in bytes."""
        return self.ref % _FIELD

    @property
    def digest(self) -> int:
        """A hash for comparing values within this process, or -1 for a deletion."""
        return -1 if self.deleted else digest_in(self.ref)

    @property
    def whole(self) -> bool:
        """Whether every field of the db record is known."""
        return self.sub is not None and (self.deleted or None not in (self.create_revision, self.version, self.lease))

    def record(self) -> "tuple[bytes, bytes]":
        """Return the key and value that etcd wrote to the ``key`` bucket. The change must be ``whole``."""
        assert self.whole
        name = self.revision.to_bytes(8, "big") + b"_" + (self.sub or 0).to_bytes(8, "big")
        if self.deleted:
            return name + b"t", messages.encode_key_value(KeyValue(self.key, 0, 0, 0, b"", 0))
        created, version, lease = self.create_revision or 0, self.version or 0, self.lease or 0
        return name, messages.encode_key_value(KeyValue(self.key, created, self.revision, version, self.value, lease))
