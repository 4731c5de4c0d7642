"""Write and parse shipments. An object of the archive is one or more of them, so merging objects needs no key.

A shipment is a header line in JSON, the entries (compressed and encrypted), and a line with the SHA-256 of both. The
header is not encrypted, so it may not contain a secret. It is untrusted, because anyone who can write to a store can
edit it.

An entry is shipped only if a later record in the same WAL commits it, or if the member reported it as committed after a
linearizable read. The member is asked because etcd does not flush the commit of an idle cluster's last write.
"""

import hashlib
import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

import msgspec

from requorum.base.serialization import decoding
from requorum.etcd.wal.waldir import SEGMENT_NAME
from requorum.features.backups import packing
from requorum.features.backups.archive.layout import Piece, Series
from requorum.features.backups.catalog import Altered
from requorum.features.backups.stores.base import Store

SCHEMA = "requorum/WalShipment/v1"
MAX_BYTES = 1 << 28
_MAX_HEADER = 4096
_DIGEST_LINE = 65
_MAX_TIME = 1e11
_MAX_NAME, _MAX_NAMES = 80, 40


@dataclass(frozen=True, slots=True, kw_only=True)
class Anchor:
    """The series' last entry that has a request. No other incarnation of the cluster has that request.

    ``member``, ``segment`` and ``offset`` say where it was read, so that the next shipment need not search for it.
    """

    index: int
    term: int
    request_id: str
    member: str = ""
    segment: str = ""
    offset: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Header:
    """The description of a shipment with the entries ``first`` to ``last``. It has none if ``first`` is higher.

    - ``timeline``: the ID of the backup that the series began with.
    - ``complete_at``: a Unix time before which every acknowledged write is in an entry up to ``last``, or 0.
    - ``revision``: the revision that the cluster had reached just after that time.
    - ``read_at``: a Unix time by which every entry up to ``last`` had been written.
    - ``size``, ``plain_size``: the bytes of the entries as they are stored, and when unpacked.
    - ``recipients``: :func:`recipient_names` of the keys that the archiver encrypts to. Earlier releases left it empty.
    - ``reached``: the lowest and the highest revision that entry ``last`` can have led to, or zeros if unknown.

    ``etcd_minor`` is the cluster's version.

    A plan takes its revision from ``reached``. It simulates the replay instead in these cases:

    - An earlier release wrote the shipment, or the replay ends inside one.
    - The entries raise or disarm an alarm, or change users or roles.
    - The replay also uses a member's files, or a member has later writes whose loss needs an exact revision.
    - A client other than Kubernetes holds leased keys.
    - There are at most 20,000 entries, and some of them may have failed.
    - The operator passes ``--ignore-check recorded-revision``.
    """

    schema: str = SCHEMA
    timeline: str
    etcd_minor: str
    first: int
    last: int
    complete_at: float
    revision: int
    read_at: float
    anchor: Anchor
    size: int = 0
    plain_size: int = 0
    recipients: tuple[str, ...] = ()
    reached: tuple[int, int] = (0, 0)


@dataclass(frozen=True, slots=True)
class Shipment:
    """A header, and the packed entries."""

    header: Header
    packed: bytes

    def encode(self) -> bytes:
        """Return the stored bytes."""
        body = msgspec.json.encode(self.header) + b"\n" + self.packed
        return body + hashlib.sha256(body).hexdigest().encode() + b"\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class Archived:
    """What was read: the entries that follow ``after`` up to ``last``, and the header of each shipment until then.

    ``problem`` is why the entries end before the wanted one. ``auth_enabled_at`` is the last entry that turns
    authentication on, or 0.
    """

    after: int
    last: int
    headers: tuple[Header, ...]
    problem: str
    auth_enabled_at: int

    @property
    def complete_at(self) -> float:
        """The Unix time before which every acknowledged write is included, or 0."""
        return max((header.complete_at for header in self.headers), default=0.0)

    def reached(self, index: int) -> tuple[int, int] | None:
        """Return the bounds that the shipments record for the revision after an entry, if they agree on any."""
        bounds = [header.reached for header in self.headers if header.last == index and header.reached[0]]
        if not bounds:
            return None
        low, high = max(low for low, _ in bounds), min(high for _, high in bounds)
        return (low, high) if low <= high else None


def pack(header: Header, entries: Sequence[bytes], recipients: Sequence[str]) -> Shipment:
    """Compress and encrypt encoded entries. Raises RequorumError."""
    plain = b"".join(struct.pack(">I", len(entry)) + entry for entry in entries)
    packed = packing.pack_bytes(plain, recipients) if entries else b""
    names = recipient_names(recipients)
    return Shipment(replace(header, size=len(packed), plain_size=len(plain), recipients=names), packed)


def recipient_names(recipients: Iterable[str]) -> tuple[str, ...]:
    """Return public keys in order, without comments, and shortened so that they fit in a header.

    A key over 80 characters is shortened, and at most 40 are named.
    """
    keys = sorted({" ".join(recipient.split()[:2]) for recipient in recipients})
    return tuple(key if len(key) <= _MAX_NAME else f"{key[:16]}...{key[-32:]}" for key in keys[:_MAX_NAMES])


def split_entries(plain: bytes) -> list[bytes]:
    """Return the encoded entries of an unpacked shipment. Raises ValueError."""
    entries, offset, last_start, size_at = [], 0, len(plain) - 4, struct.Struct(">I").unpack_from
    while offset <= last_start:
        start = offset + 4
        offset = start + size_at(plain, offset)[0]
        entries.append(plain[start:offset])
    if offset != len(plain):
        raise ValueError("its last entry is cut short")
    return entries


def piece_of(series: Series, header: Header) -> Piece:
    """Return the object that holds one shipment."""
    time = header.complete_at // 1
    return Piece(series=series, first=header.first, last=header.last, revision=header.revision, since=time, until=time)


def read(store: Store, piece: Piece) -> Iterator[Shipment]:
    """Yield an object's shipments, each after its digest was checked. Raises Altered, or another StoreError."""
    yield from _checked(store.get(piece.key), store, piece)


def _checked(chunks: Iterable[bytes], store: Store, piece: Piece) -> Iterator[Shipment]:
    reached = piece.first - 1
    try:
        for shipment in parse(chunks):
            header = shipment.header
            if header.timeline != piece.series.base or header.first > reached + 1 or header.last > piece.last:
                raise ValueError("its contents do not match its name")
            reached = max(reached, header.last)
            yield shipment
        if reached != piece.last:
            raise ValueError("it is cut short")
    except ValueError as err:
        raise Altered(
            f"{store.url}: {piece.key} was altered: {err}",
            hint="run `requorum backup create`, so that a restore does not need this object",
        ) from None


def checked_chunks(store: Store, piece: Piece) -> Iterator[bytes]:
    """Yield an object's stored bytes, with any fields of a newer requorum. Raises like :func:`read`."""
    passed: list[bytes] = []

    def keeping() -> Iterator[bytes]:
        for chunk in store.get(piece.key):
            passed.append(chunk)
            yield chunk

    for _ in _checked(keeping(), store, piece):
        yield from passed
        passed.clear()


def parse(chunks: Iterable[bytes]) -> Iterator[Shipment]:
    """Yield the shipments in a stream, which must have at least one. Raises ValueError."""
    rest, buffer, count = iter(chunks), bytearray(), 0

    def fill(size: int) -> None:
        while len(buffer) < size and (chunk := next(rest, None)) is not None:
            buffer.extend(chunk)

    fill(_MAX_HEADER)
    while buffer or not count:
        start = buffer.find(b"\n", 0, _MAX_HEADER) + 1
        header = _parse_header(bytes(buffer[:start]))
        end = start + header.size
        fill(end + _DIGEST_LINE + _MAX_HEADER)
        if buffer[end : end + _DIGEST_LINE] != hashlib.sha256(buffer[:end]).hexdigest().encode() + b"\n":
            raise ValueError("its SHA-256 does not match")
        yield Shipment(header, bytes(buffer[start:end]))
        del buffer[: end + _DIGEST_LINE]
        count += 1


def _parse_header(line: bytes) -> Header:
    try:
        fields = decoding.from_json(line, dict)
        header = decoding.from_builtins(fields, Header) if fields.get("schema") == SCHEMA else None
    except decoding.ERRORS:
        raise ValueError("a header is damaged") from None
    if header is None:
        raise ValueError("a header is damaged, or its format needs a newer requorum")
    anchor = header.anchor
    valid = (
        0 < header.first <= header.last + 1 < 1 << 62
        and all(0 <= size <= MAX_BYTES for size in (header.size, header.plain_size))
        and all(0 <= time < _MAX_TIME for time in (header.complete_at, header.read_at))
        and 0 <= header.revision < 1 << 49
        and 0 <= header.reached[0] <= header.reached[1] < 1 << 49
        and 0 < anchor.index <= header.last
        and 0 <= anchor.offset < 1 << 40
        and (not anchor.segment or SEGMENT_NAME.fullmatch(anchor.segment))
        and all(text.isprintable() for text in (header.etcd_minor, *header.recipients))
    )
    if not valid:
        raise ValueError("a header is invalid")
    return header
