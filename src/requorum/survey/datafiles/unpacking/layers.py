"""Remove a backup's layers one at a time, until only dbs and WALs remain.

Each layer is written out and checked in full before the next is opened, so unauthenticated data is never used.
"""

import binascii
import hashlib
import itertools
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO

from requorum.base.messages.phrases import format_count
from requorum.etcd.mvcc import dbfile
from requorum.survey.datafiles import failures, formats
from requorum.survey.datafiles.failures import CannotUnpack
from requorum.survey.datafiles.formats import Format
from requorum.survey.datafiles.unpacking import age, archives
from requorum.survey.datafiles.unpacking.compression import Decompression
from requorum.survey.datafiles.workspace import Workspace, blocks_of, head_of, size_of

MAX_DEPTH = 8
_MAX_NAME = 300
_RAFT_FILE = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.(snap|wal|wal\.broken)")
_BACKUP_NAME = re.compile(r"(?!\._).*\.db(\.(gz|xz|zst|bz2|zip|age|gpg|enc))*")
"""The entries to report if their content is not recognized. macOS stores file attributes as ``._NAME``."""

_Files = Mapping[str, IO[bytes]]


_SMALLEST_PAGE = 4096


@dataclass(frozen=True, slots=True, kw_only=True)
class Item:
    """A snapshot or data dir in a backup, or an entry that could not be opened because of ``error``.

    - ``wal``, ``snaps``: the WAL segments and .snap files, by file name.
    - ``entry``, ``modified``: its name and Unix time in the archive, if any.
    - ``layers``: the formats that were removed, outermost first.
    - ``checked``: whether a checksum has confirmed its content.
    """

    db: IO[bytes] | None = None
    wal: _Files = field(default_factory=dict)
    snaps: _Files = field(default_factory=dict)
    entry: str = ""
    modified: float = 0
    layers: tuple[str, ...] = ()
    repairs: tuple[str, ...] = ()
    checked: bool = False
    error: CannotUnpack | None = None


@dataclass(frozen=True, slots=True)
class Unpacker:
    """The workspace and the age identities for unpacking one backup."""

    workspace: Workspace
    identities: Sequence[Path]

    def unpack(self, file: IO[bytes], depth: int = 0) -> list[Item]:
        """Return the items in a file, and close it unless it is one of them. Raises CannotUnpack on failure."""
        items: list[Item] = []
        try:
            if depth > MAX_DEPTH:
                raise failures.over_limit(f"the file has more than {MAX_DEPTH} nested layers")
            if found := formats.detect(head_of(file)):
                items = self._try_repairs(file, found, depth)
            return items
        finally:
            if not any(item.db is file for item in items):
                file.close()

    def _try_repairs(self, file: IO[bytes], found: Format, depth: int) -> list[Item]:
        """Open a file with each likely number of CRLF conversions undone, and lastly with none."""
        is_text = found.kind in (formats.BASE64, formats.ARMOR)
        errors = []
        for passes in range(0 if is_text else formats.crlf_passes(head_of(file, found.offset)), -1, -1):
            try:
                if passes or found.offset or found.kind == formats.BASE64:
                    return self._repair(file, found, passes, depth)
                return self._open(file, found.kind, depth)
            except CannotUnpack as err:
                if err.fatal:
                    raise
                errors.append(err)
        raise errors[0]

    def _repair(self, file: IO[bytes], found: Format, passes: int, depth: int) -> list[Item]:
        blocks = blocks_of(file, found.offset)
        notes = [f"removed {format_count(found.offset, 'byte')} of text before the data"] if found.offset else []
        notes += ["converted CRLF back to LF"] if passes else []
        for _ in range(passes):
            blocks = without_cr(blocks)
        if found.kind == formats.BASE64:
            notes.append("decoded base64")
            items = self.unpack(self.workspace.store(from_base64(blocks)), depth + 1)
        else:
            items = self._open(self.workspace.store(blocks), found.kind, depth)
        if not all(item.error or item.checked or (item.db and snapshot_length(item.db)) for item in items):
            command = "base64 -d FILE" if found.kind == formats.BASE64 else f"tail -c +{found.offset + 1} FILE"
            raise CannotUnpack(
                "archive-damaged",
                f"the file was altered in transfer, and no checksum confirms the repair ({', '.join(notes)})",
                "copy the backup again in binary mode, without a terminal"
                + ("" if passes else f"; to use it unconfirmed, run `{command}` {failures.SUPPLY_RESULT}"),
            )
        return [replace(item, repairs=(*notes, *item.repairs), checked=True) for item in items]

    def _open(self, file: IO[bytes], kind: str, depth: int) -> list[Item]:
        if kind == formats.DB:
            return [self._trim(file)]
        if kind == formats.GARDENER_DELTA:
            raise CannotUnpack(
                "unsupported-format",
                "it is a delta of Gardener's etcd-backup-restore, which has writes that follow a full snapshot; requorum "
                "cannot apply it",
                "run `etcdbrctl restore` on the whole set of backups, and supply the resulting data dir instead",
            )
        if kind in formats.FOREIGN:
            raise failures.unsupported(f"{kind} data", formats.FOREIGN[kind][1])
        if kind == formats.ARMOR:
            text = blocks_of(file, len(formats.SIGNATURES[kind].pattern))
            return self.unpack(self.workspace.store(from_base64(text)), depth + 1)
        notes: tuple[str, ...] = ()
        if kind in (formats.TAR, formats.ZIP):
            items, checked = self._extract(file, kind, depth), kind == formats.ZIP
        elif kind == formats.AGE:
            items, checked = self.unpack(age.decrypt(file, self.identities, self.workspace), depth + 1), True
        else:
            stream = Decompression(kind, file)
            items, checked = self.unpack(self.workspace.store(stream), depth + 1), stream.checked
            if stream.trailing and any(map(_is_cut_short, items)):
                # The extra bytes may be a further stream whose signature is damaged.
                raise failures.damaged(kind, f"{kind} -dc FILE", f"the last {stream.trailing} bytes are not {kind}")
            notes = (_trailing_note(stream.trailing),) if stream.trailing and checked else ()
        return [
            replace(item, layers=(kind, *item.layers), repairs=(*notes, *item.repairs), checked=item.checked or checked)
            for item in items
        ]

    def _trim(self, file: IO[bytes]) -> Item:
        """Return a db without any bytes that follow a matching SHA-256."""
        size = size_of(file)
        if size == formats.declared_size(head_of(file)) + dbfile.TRAILER:
            return Item(db=file)
        length = snapshot_length(file)
        if length in (0, size):
            return Item(db=file, checked=bool(length))
        copy = self.workspace.store(blocks_of(file))  # the file may be the operator's original
        copy.truncate(length)
        return Item(db=copy, repairs=(_trailing_note(size - length),), checked=True)

    def _extract(self, file: IO[bytes], kind: str, depth: int) -> list[Item]:
        items: list[Item] = []
        wals: dict[str, dict[str, IO[bytes]]] = defaultdict(dict)
        snaps: dict[str, dict[str, IO[bytes]]] = defaultdict(dict)
        for entry in archives.entries(kind, file):
            self.workspace.count_entry()
            path = posixpath.normpath(entry.name[:_MAX_NAME].replace("\\", "/"))
            directory, name = posixpath.split(path)
            if entry.blocks is None:
                if entry.is_symlink and (name in ("member", "snap", "wal", "db") or _RAFT_FILE.fullmatch(name)):
                    error = CannotUnpack("invalid", "it is a symlink", "archive its target with `tar -h`")
                    items.append(Item(entry=path, error=error))
            elif match := _RAFT_FILE.fullmatch(name):
                group = snaps if match[3] == "snap" else wals
                own_name = f"{int(match[1], 16):016x}-{int(match[2], 16):016x}.{match[3]}"
                group[directory][own_name] = self.workspace.store(entry.blocks, any_content=True)
            else:
                items += [
                    replace(item, entry=f"{path}/{item.entry}".rstrip("/"), modified=item.modified or entry.modified)
                    for item in self._open_entry(entry, name, depth)
                ]
        return _with_wals(items, wals, snaps)

    def _open_entry(self, entry: archives.Entry, name: str, depth: int) -> list[Item]:
        assert entry.blocks is not None
        items = []
        try:
            if formats.detect(head := next(entry.blocks, b"")):
                items = self.unpack(self.workspace.store(itertools.chain([head], entry.blocks)), depth + 1)
        except failures.Unrecognized:
            pass  # for example, a large compressed log
        except CannotUnpack as err:
            if err.fatal:
                raise
            return [Item(error=err)]
        is_binary_snapshot = "snapshot" in name and len(head) == formats.HEAD_BYTES and b"\0" in head
        if not items and (name == "db" or _BACKUP_NAME.fullmatch(name) or is_binary_snapshot):
            return [Item(error=CannotUnpack("invalid", "it is not an etcd db", "supply another backup"))]
        return items


def _is_cut_short(item: Item) -> bool:
    return item.db is not None and not item.entry and size_of(item.db) < formats.declared_size(head_of(item.db))


def _trailing_note(count: int) -> str:
    return f"removed {format_count(count, 'byte')} after the data"


def _with_wals(items: list[Item], wals: Mapping[str, _Files], snaps: Mapping[str, _Files]) -> list[Item]:
    """Attach each WAL to the db of its data dir. A WAL without a db becomes an item of its own."""
    dbs = [item for item in items if item.db and not item.wal and posixpath.basename(item.entry) == "db"]
    result, unused = [], dict(wals)
    for item in items:
        if item in dbs:
            snap_dir = posixpath.dirname(item.entry)
            # With --wal-dir, the WAL can be anywhere.
            only_pair = len(dbs) == len(wals) == 1
            wal_dir = next(iter(wals)) if only_pair else posixpath.join(posixpath.dirname(snap_dir), "wal")
            item = replace(item, wal=wals.get(wal_dir, {}), snaps=snaps.get(snap_dir, {}))
            unused.pop(wal_dir, None)
        result.append(item)
    return [*result, *(Item(entry=directory, wal=segments) for directory, segments in unused.items())]


def without_cr(blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Convert each CRLF to LF."""
    held = b""
    for block in blocks:
        data = held + block
        held = b"\r" if data.endswith(b"\r") else b""
        yield data.removesuffix(held).replace(b"\r\n", b"\n")
    yield held


def from_base64(blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Decode base64 up to its padding or any other character, ignoring line breaks."""
    held = b""
    for block in blocks:
        digits, ended = formats.base64_prefix(block)
        held += digits
        whole = len(held) // 4 * 4
        yield binascii.a2b_base64(held[:whole])
        held = held[whole:]
        if ended:
            break
    if len(held) > 1:
        yield binascii.a2b_base64(held + b"==")


def snapshot_length(file: IO[bytes]) -> int:
    """Return the length of the prefix that consists of whole pages and their SHA-256, or 0 if there is none."""
    digest, offset = hashlib.sha256(), 0
    file.seek(0)
    while page := file.read(_SMALLEST_PAGE):
        if page.startswith(digest.digest()):
            return offset + dbfile.TRAILER
        digest.update(page)
        offset += len(page)
    return 0
