"""Recognize a backup's format from its first bytes, and whether it must be unpacked or repaired before it is read.

File names are never consulted.
"""

import binascii
import re
import struct
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.etcd.bolt import bbolt
from requorum.etcd.mvcc import dbfile
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files

HEAD_BYTES = 64 << 10
"""The number of bytes that :func:`detect` needs. A banner before the data must fit in them."""
DB, TAR, ZIP, AGE, ARMOR, BASE64 = "db", "tar", "zip", "age", "age armor", "base64"
_BOLT = rb"\xed\xda\x0c\xed\x02\0\0\0"
SIGNATURES = {
    TAR: re.compile(rb"ustar(?:\x0000|  \0)"),
    "gzip": re.compile(rb"\x1f\x8b\x08"),
    "xz": re.compile(rb"\xfd7zXZ\0"),
    "zstd": re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18"),  # pzstd starts with a skippable frame
    "bzip2": re.compile(rb"BZh[1-9](?:1AY&SY|\x17rE8P\x90)"),
    ZIP: re.compile(rb"PK(?:\x03\x04|\x05\x06)"),
    AGE: re.compile(rb"age-encryption\.org/v1\r{0,2}\n-> "),
    ARMOR: re.compile(rb"-----BEGIN AGE ENCRYPTED FILE-----"),
    DB: re.compile(_BOLT),  # last, because a compressed db can show this signature at the same offset as a plain one
}
_SIGNATURE_OFFSETS = {TAR: 257, DB: 16}
FOREIGN = {
    "lz4": (rb"\x04\x22\x4d\x18", "lz4 -d FILE"),
    "7z": (rb"7z\xbc\xaf\x27\x1c", "7z x FILE"),
    "rar": (rb"Rar!\x1a\x07", "unrar x FILE"),
    "OpenSSL-encrypted": (rb"Salted__|U2FsdGVkX1", "openssl enc -d -CIPHER -in FILE"),
    "OpenPGP": (rb"-----BEGIN PGP MESSAGE|\x8c\x0d\x04|\x85[\x01\x02].\x03|\x84\x5e\x03", "gpg --decrypt FILE"),
}
"""The signature of each format that is recognized but not opened, and the command that opens it."""
GARDENER_DELTA = "Gardener delta"
"""A file of watch events that continues a full snapshot of Gardener's etcd-backup-restore. requorum cannot apply it."""
_GARDENER_DELTA = re.compile(rb'\[\s*\{\s*"etcdEvent"')
_BASE64_LINE = re.compile(rb"(?m)^[A-Za-z0-9+/]{40}")
_BASE64_RUN = re.compile(rb"[A-Za-z0-9+/\r\n]*")
_PAGE = 4096
_STAT_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class Format:
    """A file's outermost format. ``offset`` is the length of the text that precedes the data."""

    kind: str
    offset: int = 0


def detect(head: bytes) -> Format | None:
    """Return the format of a file that starts with ``head``, or None if it is not recognized."""
    if _GARDENER_DELTA.match(head):
        return Format(GARDENER_DELTA)
    if found := _find_signature(head):
        return found
    if SIGNATURES[DB].match(head, _PAGE + _SIGNATURE_OFFSETS[DB]):
        return Format(DB)  # only the second meta page is intact
    for kind, (signature, _) in FOREIGN.items():
        if re.match(signature, head, re.DOTALL):
            return Format(kind)
    for line in _BASE64_LINE.finditer(head.partition(b"\0")[0]):
        text = base64_prefix(head[line.start() : line.start() + 512])[0]
        found = _find_signature(binascii.a2b_base64(text[: len(text) // 4 * 4]))
        if found and not found.offset:
            return Format(BASE64, line.start())
    return Format(DB) if _has_tree_pages(head) else None


def _has_tree_pages(head: bytes) -> bool:
    """Return whether a branch or leaf page has its own number, which identifies a db without meta pages."""
    return any(
        head.startswith(struct.pack("<QH", number, flags), number * _PAGE)
        for number in range(2, HEAD_BYTES // _PAGE)
        for flags in (bbolt.BRANCH, bbolt.LEAF)
    )


def _find_signature(head: bytes) -> Format | None:
    """Return the first format that is preceded only by text."""
    text_length = len(head.partition(b"\0")[0])
    found = [
        Format(kind, match.start() - shift)
        for kind, signature in SIGNATURES.items()
        if (match := signature.search(head, shift := _SIGNATURE_OFFSETS.get(kind, 0), text_length + 512))
    ]
    return min((item for item in found if item.offset <= text_length), key=lambda item: item.offset, default=None)


def base64_prefix(text: bytes) -> tuple[bytes, bool]:
    """Return the base64 digits at the start of ``text`` without line breaks, and whether anything else follows."""
    run = _BASE64_RUN.match(text)
    assert run is not None
    return run[0].translate(None, b"\r\n"), run.end() < len(text)


def declared_size(head: bytes) -> int:
    """Return the size in bytes that a db's first meta page declares, or 0 if ``head`` does not start with one."""
    if len(head) < 64 or not SIGNATURES[DB].match(head, _SIGNATURE_OFFSETS[DB]):
        return 0
    page_size, pages = struct.unpack_from("<24xI28xQ", head)
    return int(page_size * pages)


def crlf_passes(head: bytes) -> int:
    """Estimate how many times each LF was converted to CRLF. Nested terminals convert twice."""
    return sum(head.count(ending) > 0.9 * head.count(b"\n") for ending in (b"\r\n", b"\r\r\n"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Probe:
    """The first bytes, size and Unix time of a file. Equal probes indicate that the file has not changed."""

    path: str
    head: bytes
    size: int
    modified: float


def probe(host: Connection, path: str) -> Probe | None:
    """Return the probe of a file that looks packed or altered, or None if the file should be read in place."""
    try:
        head = host.call(files.read_head, Path(path), HEAD_BYTES)
    except OSError:
        return None  # the readers report the error, or read around a bad sector
    found = detect(head)
    if found is None:
        return None
    size, modified = _stat(host, path)
    if found == Format(DB) and not _looks_altered(host, path, head, size):
        return None
    return Probe(path=path, head=head, size=size, modified=modified)


def _looks_altered(host: Connection, path: str, head: bytes, size: int) -> bool:
    extra = size - declared_size(head) - dbfile.TRAILER
    if extra and crlf_passes(head):
        return True
    if extra <= 0:
        return False
    return size % 512 not in (0, dbfile.TRAILER) or (host.has_python and host.call(dbfile.is_padded_snapshot, path))


def _stat(host: Connection, path: str) -> tuple[int, float]:
    if host.has_python and (stamp := host.call(commands.read_file_stamp, path)):
        return stamp[1], stamp[2] / 1e9
    try:
        size, modified = host.call(
            commands.run, ["stat", "-Lc", "%s %Y", "--", path], seconds=_STAT_SECONDS
        ).out.split()
        return int(size), int(modified)
    except (commands.ProgramError, ValueError) as err:
        raise RequorumError(f"{host.name}: cannot read the size of {path}: {err}") from err
