"""Describe a db's contents and layout, using only the judge's own reader."""

import struct
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from tests.damage import rawdisk

Records = dict[bytes, bytes]
NAME, VALUE, MOD_REVISION, LEASE = 1, 5, 3, 6
"""Field numbers of mvccpb.KeyValue."""


def buckets(path: Path) -> dict[str, Records]:
    """Return every bucket's items. An absent bucket reads as empty. Raise Unreadable if the db is malformed."""
    db, found = rawdisk.open_db(path), defaultdict(dict)
    try:
        for top in rawdisk.items(db, db.root):
            found[top.key.decode("latin-1")] = {item.key: item.value for item in rawdisk.bucket(db, top.key)}
    except struct.error as err:
        raise rawdisk.Unreadable(str(err)) from err
    return found


def number(data: bytes) -> int:
    """Return the main revision of a revision key, or the number in a meta value."""
    return int.from_bytes(data[:8], "big")


def field(record: bytes, wanted: int) -> bytes:
    return next((record[start:end] for tag, _, start, end in rawdisk.fields(record) if tag == wanted), b"")


def compacted(db: dict[str, Records]) -> int:
    return max(number(db["meta"].get(key, b"")) for key in (b"scheduledCompactRev", b"finishedCompactRev"))


def index(db: dict[str, Records]) -> int:
    return number(db["meta"].get(b"consistent_index", b""))


def revision(db: dict[str, Records]) -> int:
    return max(number(max(db["key"], default=b"")), compacted(db), 1)


def auth_enabled(db: dict[str, Records]) -> bool:
    return db["auth"].get(b"authEnabled") == b"\x01"


def live(records: Records, at: int) -> dict[bytes, bytes]:
    """Return the revision key of each key that exists at a revision."""
    newest = {field(value, NAME): key for key, value in sorted(records.items()) if value and number(key) <= at}
    return {name: key for name, key in newest.items() if len(key) == 17}


def layout(db: rawdisk.Pages) -> dict[str, list[int]]:
    """Return the pages of an undamaged db by role."""
    metas = sorted((struct.unpack_from("<Q", db.raw, slot * db.size + 64), slot) for slot in (0, 1))
    roles = defaultdict(list, {"older meta": [metas[0][1]], "newest meta": [metas[1][1]], "root": [db.root]})
    freelist, end = struct.unpack_from("<QQ", db.raw, metas[1][1] * db.size + 48)
    for top in rawdisk.items(db, db.root):
        if root := int.from_bytes(top.value[:8], "little"):
            for role, page in _subtree(db, root):
                roles[role if top.key == b"key" else "small bucket"].append(page)
    roles["last leaf"] = roles["leaf"][-1:]
    roles["freelist"] = [freelist] if freelist < end else []
    roles["any page"] = [*range(end)]
    return {role: pages for role, pages in roles.items() if pages}


def bucket_pages(db: rawdisk.Pages, name: str) -> list[int]:
    """Return the pages of one bucket. An inline bucket has none."""
    roots = (int.from_bytes(top.value[:8], "little") for top in rawdisk.items(db, db.root) if top.key == name.encode())
    return [page for root in roots if root for _, page in _subtree(db, root)]


def _subtree(db: rawdisk.Pages, page: int) -> Iterator[tuple[str, int]]:
    kind, count, overflow = struct.unpack_from("<HHI", db.raw, page * db.size + 8)
    yield "branch" if kind == 1 else "leaf", page
    yield from (("overflow", page + 1 + n) for n in range(overflow))
    for n in range(count if kind == 1 else 0):
        yield from _subtree(db, struct.unpack_from("<Q", db.raw, page * db.size + 24 + 16 * n)[0])
