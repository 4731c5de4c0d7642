"""Compress, encrypt and hash a backup's files in one pass and in bounded memory."""

import hashlib
import os
import re
import sys
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from requorum.base.errors import RequorumError, UsageError
from requorum.features.backups import spool
from requorum.features.backups.stores.base import CHUNK_BYTES
from requorum.inventory import recipients as public_keys
from requorum.inventory.backups import SECOND_KEY
from requorum.reports.backup_manifest import BackupFile
from requorum.survey.datafiles.unpacking import age_program

LEVEL = 1
"""The fastest regular zstd level, because etcd may be running on the same machine."""
_DIGEST_BYTES = 32
_FOR_PROGRAM = re.compile(r"age1[a-z0-9._+-]+1|ssh-rsa \S{716}")
"""The start of a post-quantum key, a plugin's key, or an RSA key of over 4,096 bits."""


class Abandoned(RequorumError):
    """The file will never be complete."""


class PackedFile:
    """An unlinked file in a spool. While one thread packs it, others can read it, each at its own speed."""

    def __init__(self, directory: Path, role: str, name: str, recipients: Sequence[str]) -> None:
        self.name = f"{name}.zst{'.age' if recipients else ''}"
        self._role, self._directory = role, directory
        self._recipients, self._keys = recipients, parse_recipients(recipients)
        self._file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115 - outlives this call
        self._changed = threading.Condition()
        self._digest, self._plain_digest = hashlib.sha256(), hashlib.sha256()
        self._size = self._plain_size = 0
        self._complete = False

    def pack(self, blocks: Iterable[bytes]) -> BackupFile:
        """Write the file's content. Raises RequorumError if a snapshot does not end with its own SHA-256."""
        compressed = _compress(self._hashed(blocks))
        if None in self._keys:
            try:
                for block in age_program.encrypt(compressed, self._recipients):
                    self._append(block)
            except age_program.AgeFailed as err:
                raise RequorumError(f"cannot encrypt the backup: {err}") from err
        elif self._keys:
            _Encryption(compressed, self._append).run(self._keys)
        else:
            for block in compressed:
                self._append(block)
        with self._changed:
            self._complete = True
            self._changed.notify_all()
        return BackupFile(
            role=self._role,
            name=self.name,
            size=self._size,
            sha256=self._digest.hexdigest(),
            plain_size=self._plain_size,
            plain_sha256=self._plain_digest.hexdigest(),
        )

    def chunks(self, advance: Callable[[int], object] = int) -> Iterator[bytes]:
        """Yield the packed bytes as they appear. Raises Abandoned if the file is closed first.

        ``advance`` receives the estimated number of plain bytes in each chunk.
        """
        offset = reported = 0
        while chunk := self._read(offset):
            yield chunk
            offset += len(chunk)
            step = max(self._plain_size * offset // self._size - reported, 0)
            advance(step)
            reported += step

    def close(self) -> None:
        """Free the file."""
        with self._changed:
            self._file.close()
            self._changed.notify_all()

    def _read(self, offset: int) -> bytes:
        with self._changed:
            self._changed.wait_for(lambda: self._size >= offset + CHUNK_BYTES or self._complete or self._file.closed)
            if self._file.closed:
                raise Abandoned(f"{self.name} was not finished")
            return os.pread(self._file.fileno(), CHUNK_BYTES, offset)

    def _append(self, block: bytes) -> None:
        spool.require_space(self._directory, len(block))
        self._digest.update(block)
        view = memoryview(block)
        while view:
            view = view[self._file.write(view) :]
        with self._changed:
            self._size += len(block)
            self._changed.notify_all()

    def _hashed(self, blocks: Iterable[bytes]) -> Iterator[bytes]:
        """Hash the blocks. The last bytes are held back, so that the same pass checks etcd's checksum."""
        tail = b""
        for block in blocks:
            head, rest = (tail, block) if len(block) >= _DIGEST_BYTES else (b"", tail + block)
            self._plain_digest.update(head)
            self._plain_digest.update(memoryview(rest)[:-_DIGEST_BYTES])
            tail = rest[-_DIGEST_BYTES:]
            self._plain_size += len(block)
            yield block
        if self._role == "snapshot" and self._plain_digest.digest() != tail:
            raise RequorumError("the snapshot is truncated or damaged: it does not match etcd's checksum")
        self._plain_digest.update(tail)


def pack_bytes(plain: bytes, recipients: Sequence[str]) -> bytes:
    """Compress and encrypt a small file in memory. Raises RequorumError."""
    import pyrage

    compressed, keys = _compress([plain]), parse_recipients(recipients)
    try:
        if None in keys:
            return b"".join(age_program.encrypt(compressed, recipients))
        return bytes(pyrage.encrypt(b"".join(compressed), keys))
    except (age_program.AgeFailed, pyrage.EncryptError) as err:
        raise RequorumError(f"cannot encrypt the entries: {err}") from err


def read_blocks(path: Path) -> Iterator[bytes]:
    """Yield a file's content."""
    with path.open("rb", buffering=0) as file:
        while block := file.read(CHUNK_BYTES):
            yield block


def expand_recipients(entries: Sequence[str]) -> tuple[str, ...]:
    """Return the public keys, with those in each recipients file in place of its name. Raises UsageError."""
    try:
        lists = [public_keys.from_file(entry.strip(), Path()) or [entry.strip()] for entry in entries]
    except ValueError as err:
        raise UsageError(f"--recipient: {err}") from err
    return tuple(dict.fromkeys(key for keys in lists for key in keys))


def require_encryptable(recipients: Sequence[str], *, secrets: bool) -> None:
    """Raise UsageError if this machine cannot encrypt to a recipient, or if a backup with ``secrets`` has none."""
    texts = [text.strip() for text in recipients]
    if None in (keys := parse_recipients(texts)):
        try:
            b"".join(age_program.encrypt([], texts))
        except age_program.AgeFailed as err:
            raise UsageError(
                f"recipient {keys.index(None) + 1} is of a kind that only the age program can use, and {err}",
                hint=f"check the key, and {age_program.INSTALL_HINT}",
            ) from err
    if not keys and secrets:
        raise UsageError(
            "certificates and keys can be included only in an encrypted backup",
            hint="add `--recipient KEY`, or set `backups.recipients` in the inventory",
        )


def parse_recipients(recipients: Sequence[str]) -> list[Any]:
    """Parse public keys. One that only the age program can use becomes None.

    Raises UsageError, which never quotes the text, because it may be a private key.
    """
    keys: list[Any] = []
    for number, text in enumerate(recipients, 1):
        import pyrage

        if SECOND_KEY.search(text):
            raise UsageError(f"recipient {number} holds more than one key", hint="give each key its own `--recipient`")
        try:
            if "\n" in text or "AGE-SECRET-KEY-" in text.upper():  # an ssh key's comment would accept either
                raise pyrage.RecipientError
            keys.append((pyrage.ssh if text.startswith("ssh-") else pyrage.x25519).Recipient.from_str(text))
        except (pyrage.RecipientError, UnicodeError):
            if public_keys.KEY.fullmatch(text) and _FOR_PROGRAM.match(text) and "AGE-SECRET-KEY-" not in text.upper():
                keys.append(None)
                continue
            raise UsageError(
                f"recipient {number} is not a valid public key, or a file of them",
                hint="use an age key (age1...), which `age-keygen -y KEY` prints, or an ssh-ed25519 or ssh-rsa key",
            ) from None
    return keys


def _compress(blocks: Iterable[bytes]) -> Iterator[bytes]:
    if sys.version_info >= (3, 14):
        from compression import zstd
    else:
        from backports import zstd
    option = zstd.CompressionParameter
    compressor = zstd.ZstdCompressor(options={option.compression_level: LEVEL, option.checksum_flag: 1})
    yield from filter(None, map(compressor.compress, blocks))
    yield compressor.flush()


class _Encryption:
    """The reader and writer for pyrage. It keeps their error, which pyrage would replace or drop."""

    def __init__(self, blocks: Iterator[bytes], append: Callable[[bytes], None]) -> None:
        self._blocks, self._append = blocks, append
        self._unread, self._unwritten = memoryview(b""), bytearray()
        self._error: BaseException | None = None

    def run(self, keys: list[Any]) -> None:
        import pyrage

        try:
            pyrage.encrypt_io(self, self, keys)
        except (pyrage.EncryptError, OSError) as err:
            raise self._error or RequorumError(f"cannot encrypt the backup: {err}") from None
        self._drain()

    def read(self, size: int) -> bytes:
        if not self._unread:
            try:
                self._drain()
                self._unread = memoryview(next(self._blocks, b""))
            except BaseException as err:
                self._error = err
                raise OSError from err
        block, self._unread = self._unread[:size], self._unread[size:]
        return bytes(block)

    def write(self, block: bytes) -> int:
        self._unwritten += block
        return len(block)

    def flush(self) -> None:
        """Do nothing. The output is written between reads, where an error cannot be lost."""

    def _drain(self) -> None:
        self._append(bytes(self._unwritten))
        self._unwritten.clear()
