"""Read a db's revision, consistent index, membership and other metadata from a few pages.

Buckets and keys are defined in server/mvcc/buckets/bucket.go (3.5) and server/storage/schema/bucket.go (3.6). A
revision key has 17 bytes: the main revision, ``_`` and the sub revision. A tombstone's key has a trailing ``t``.
"""

import os
import struct
from dataclasses import dataclass
from typing import List, Optional, Tuple

from requorum.etcd import messages
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.checksum import Buffer
from requorum.etcd.faults import Damage, EtcdFileError, Unreadable
from requorum.etcd.messages import ConfState
from requorum.etcd.protowire import WireError, fields

_REVISION = struct.Struct(">qcq")
TRAILER = 32
MAX_LIVE_READS = 5
_MIN_DISTINCT_BYTES = 20
"""A SHA-256 has about 30 distinct bytes, and the start of a page has far fewer."""
Fingerprint = Tuple[object, ...]
_SCHEDULED, _FINISHED = b"scheduledCompactRev", b"finishedCompactRev"


@dataclass(frozen=True)
class MemberRecord:
    """A member as recorded in the db's ``members`` bucket."""

    id: int
    name: str
    peer_urls: Tuple[str, ...]
    client_urls: Tuple[str, ...]
    learner: bool


@dataclass(frozen=True)
class Alarm:
    """An active alarm. ``kind`` is NOSPACE, CORRUPT, or the numeric value of an unknown alarm type."""

    member_id: int
    kind: str


@dataclass(frozen=True)
class DbFacts:
    """The metadata of a db that is available without reading the whole file. Sizes are in bytes.

    - ``revision``: the current revision, as etcd computes it at startup (kvstore.go). It is the highest of 1,
      ``last_revision``, and the scheduled and finished compact revisions.
    - ``last_revision``: the revision of the last record, which ``snapshot status`` prints.
    - ``bumped``: the amount that ``--bump-revision`` added, if nothing has been written since.
    - ``consistent_index``, ``term``: 0 if not stored. A new db has neither, and etcd before 3.5 stores no term.
    - ``lacks_records``: whether requorum salvaged the file from a db that had more records.
    """

    path: str
    file_size: int
    page_size: int
    total_size: int
    txid: int
    revision: int
    last_revision: int
    bumped: int
    compact_revision: int
    consistent_index: int
    term: int
    conf_state: Optional[ConfState]
    members: Tuple[MemberRecord, ...]
    removed: Tuple[int, ...]
    cluster_version: str
    storage_version: str
    alarms: Tuple[Alarm, ...]
    auth_enabled: bool
    has_trailer: bool
    damage: Tuple[Damage, ...]
    lacks_records: bool = False


LOSS_MARK, LOSS_MARK_OFFSET = b"requorum: salvaged with losses", 256
"""The text in the unused part of the first meta page of such a file. bbolt clears it with its first commit."""

BUCKETS = frozenset(
    (
        b"alarm",
        b"auth",
        b"authRoles",
        b"authUsers",
        b"cluster",
        b"key",
        b"lease",
        b"members",
        b"members_removed",
        b"meta",
    )
)
"""The names of the buckets that etcd creates."""


def parse_revision(key: Buffer) -> Tuple[int, int, bool]:
    """Parse a revision key into (main revision, sub revision, is tombstone). Raises WireError if it is invalid."""
    size = len(key)
    if size not in (17, 18) or (size == 18 and key[17] != 0x74):
        raise WireError("invalid revision key")
    main, separator, sub = _REVISION.unpack_from(key)
    if separator != b"_" or main < 0 or sub < 0:
        raise WireError("invalid revision key")
    return main, sub, size == 18


def keeps_term(cluster_version: str) -> bool:
    """Return whether a cluster keeps the raft term in its db up to date.

    etcd 3.4 neither writes nor updates it. If such a db has a term, a restore by another program left it there.
    """
    return not cluster_version.startswith("3.4.")


def has_trailer(file_size: int) -> bool:
    """Return whether a file's size indicates that ``snapshot save`` appended a SHA-256 to it.

    See hasChecksum in etcd's v3_snapshot.go.
    """
    return file_size % 512 == TRAILER


def has_displaced_trailer(bolt: Bolt) -> bool:
    """Return whether the last page is followed by what looks like a SHA-256, and then by text or padding.

    A member's db can have stale pages there, but its size is a whole number of pages. Such a file counts only if its
    meta pages are equal apart from the transaction id, as in a saved snapshot (bbolt tx.go, WriteTo).
    """
    end, page_size = bolt.meta.size, bolt.meta.page_size
    if bolt.file_size <= end + TRAILER:
        return False
    try:
        tail = bolt.read(end, min(512, bolt.file_size - end))
        is_saved = bolt.read(16, 48) == bolt.read(page_size + 16, 48)
    except (Unreadable, EtcdFileError):
        return False
    stored, rest = tail[:TRAILER], tail[TRAILER:]
    if len(set(stored)) < _MIN_DISTINCT_BYTES or stored.isascii():
        return False
    if bolt.file_size % page_size in (0, TRAILER):
        return is_saved and len(set(rest)) == 1
    return rest.isascii()


def is_padded_snapshot(path: str) -> bool:
    """Return whether a file is a snapshot with extra bytes after its SHA-256."""
    try:
        with Bolt(path) as bolt:
            return has_displaced_trailer(bolt)
    except EtcdFileError:
        return False


def read_facts(path: str) -> DbFacts:
    """Read a db's metadata without locking the file, which is safe while etcd runs.

    Only 5 to 20 pages are read, regardless of the file size.
    """
    with Bolt(path) as bolt:
        for _ in range(MAX_LIVE_READS):
            start_txid = bolt.meta.txid
            try:
                facts: Optional[DbFacts] = facts_of(bolt)
            except EtcdFileError:
                facts = None
            bolt.reload()
            # Retry if etcd committed twice during the read, because the second commit can reuse pages that the first
            # freed. If the db looked damaged, retry after any commit.
            if bolt.meta.txid < start_txid + (2 if facts is not None and not facts.damage else 1):
                if facts is None:
                    break
                return facts
        if facts is None:
            return facts_of(bolt)
        raise EtcdFileError(path, "a running etcd is changing the db faster than it can be read", "changed")


def facts_of(bolt: Bolt) -> DbFacts:
    """Read the metadata of an open db once. Use :func:`read_facts` if etcd may be running on it."""
    meta = bolt.meta
    damage = [Damage(bolt.path, 0, "meta page", fault) for fault in bolt.meta_faults]
    if meta.size > bolt.file_size:
        damage.append(
            Damage(
                bolt.path,
                bolt.file_size,
                "truncated",
                f"the file is truncated to {bolt.file_size} of {meta.size} bytes",
            )
        )
    values = _Values()
    for page, kind, fault in _read_buckets(bolt, values):
        damage.append(Damage(bolt.path, page * meta.page_size, kind, fault))
    return DbFacts(
        path=bolt.path,
        file_size=bolt.file_size,
        page_size=meta.page_size,
        total_size=meta.size,
        txid=meta.txid,
        revision=max(values.last_revision, values.finished, values.scheduled, 1),
        last_revision=values.last_revision,
        bumped=values.bumped,
        compact_revision=max(values.finished, values.scheduled),
        consistent_index=values.consistent_index,
        term=values.term if keeps_term(values.cluster_version) else 0,
        conf_state=values.conf_state,
        members=values.members,
        removed=values.removed,
        cluster_version=values.cluster_version,
        storage_version=values.storage_version,
        alarms=values.alarms,
        auth_enabled=values.auth_enabled,
        has_trailer=has_trailer(bolt.file_size) and not has_displaced_trailer(bolt),
        damage=tuple(damage),
        lacks_records=_has_loss_mark(bolt),
    )


def _has_loss_mark(bolt: Bolt) -> bool:
    try:
        return bolt.read(LOSS_MARK_OFFSET, len(LOSS_MARK)) == LOSS_MARK
    except EtcdFileError:
        return False


@dataclass
class _Values:
    last_revision: int = 0
    bumped: int = 0
    finished: int = 0
    scheduled: int = 0
    consistent_index: int = 0
    term: int = 0
    conf_state: Optional[ConfState] = None
    members: Tuple[MemberRecord, ...] = ()
    removed: Tuple[int, ...] = ()
    cluster_version: str = ""
    storage_version: str = ""
    alarms: Tuple[Alarm, ...] = ()
    auth_enabled: bool = False


def _read_buckets(bolt: Bolt, values: _Values) -> List[Tuple[int, str, str]]:
    """Read the db's metadata into ``values``. Return (page id, damage kind, message) for each unreadable bucket."""
    faults: List[Tuple[int, str, str]] = []
    names = []
    try:
        for item in bolt.items(bolt.root_bucket()):
            if not item.is_bucket:
                continue
            names.append(bytes(item.key))
            try:
                _read_bucket(bolt, bytes(item.key), bbolt.bucket_of(item, bolt.meta.root), values)
            except BadPage as err:
                faults.append((err.pgid, err.kind, str(err)))
            except WireError as err:
                faults.append((bolt.meta.root, "page", str(err)))
    except BadPage as err:
        faults.append((err.pgid, err.kind, str(err)))
    if names and not faults and not BUCKETS.intersection(names):
        examples = ", ".join(name.decode("ascii", "replace") for name in names[:3])
        raise EtcdFileError(
            bolt.path, f"the file is a bbolt database, but not an etcd db (its buckets include {examples})"
        )
    return faults


def _read_bucket(bolt: Bolt, name: bytes, bucket: bbolt.Bucket, values: _Values) -> None:
    if name == b"key":
        last = bolt.last(bucket)
        values.last_revision = parse_revision(last.key)[0] if last else 0
        if last and not last.value:  # the empty marker record from --bump-revision
            previous = next((item for item in bolt.backwards(bucket) if item.value), None)
            values.bumped = values.last_revision - (parse_revision(previous.key)[0] if previous else 0)
    elif name == b"meta":
        for entry in bolt.items(bucket):
            _set_meta_value(values, bytes(entry.key), bytes(entry.value))
    elif name == b"members":
        values.members = tuple(_decode_member(bytes(entry.value)) for entry in bolt.items(bucket))
    elif name == b"members_removed":
        values.removed = tuple(_hex_id(bytes(entry.key)) for entry in bolt.items(bucket))
    elif name == b"cluster":
        version = bolt.get(bucket, b"clusterVersion")
        values.cluster_version = bytes(version.value).decode("ascii", "replace") if version else ""
    elif name == b"alarm":
        values.alarms = tuple(_decode_alarm(bytes(entry.key)) for entry in bolt.items(bucket))
    elif name == b"auth":
        enabled = bolt.get(bucket, b"authEnabled")
        values.auth_enabled = enabled is not None and bytes(enabled.value) == b"\x01"


def _set_meta_value(values: _Values, key: bytes, value: bytes) -> None:
    if key == b"consistent_index" and len(value) == 8:
        values.consistent_index = int.from_bytes(value, "big")
    elif key == b"term" and len(value) == 8:
        values.term = int.from_bytes(value, "big")
    elif key == b"scheduledCompactRev":
        values.scheduled = parse_revision(value)[0]
    elif key == b"finishedCompactRev":
        values.finished = parse_revision(value)[0]
    elif key == b"storageVersion":
        values.storage_version = value.decode("ascii", "replace")
    elif key == b"confState":
        state = messages.decode_json(value)
        if isinstance(state, dict):
            voters, learners = _parse_ids(state.get("voters")), _parse_ids(state.get("learners"))
            if voters is not None and learners is not None:
                values.conf_state = ConfState(voters, learners)


def _parse_ids(value: object) -> Optional[Tuple[int, ...]]:
    """Convert a JSON list of member ids to a tuple, treating null as empty. Return None if the value is invalid."""
    if value is None:
        return ()
    if not isinstance(value, list) or not all(type(number) is int and number >= 0 for number in value):
        return None
    return tuple(value)


def _hex_id(text: bytes) -> int:
    try:
        return int(text, 16)
    except ValueError as err:
        raise WireError("a member id is not hexadecimal") from err


def _strings(value: object) -> Tuple[str, ...]:
    return tuple(str(item) for item in value) if isinstance(value, list) else ()


def _decode_member(value: bytes) -> MemberRecord:
    data = messages.decode_json(value)
    if not isinstance(data, dict) or not isinstance(data.get("id"), int):
        raise WireError("a member record has no id")
    return MemberRecord(
        id=data["id"],
        name=str(data.get("name", "")),
        peer_urls=_strings(data.get("peerURLs")),
        client_urls=_strings(data.get("clientURLs")),
        learner=bool(data.get("isLearner", False)),
    )


def _decode_alarm(key: bytes) -> Alarm:
    member = kind = 0
    for number, _, value in fields(key):
        if number == 1:
            member = messages.as_int(value)
        elif number == 2:
            kind = messages.as_int(value)
    return Alarm(member, {1: "NOSPACE", 2: "CORRUPT"}.get(kind, str(kind)))


def fingerprint_of(path: str) -> Optional[Fingerprint]:
    """Return a fingerprint that stays the same while the db's data is unchanged, or None if none can be computed.

    The file's mtime is unsuitable, because a crash-looping etcd commits an empty transaction on every start. The
    fingerprint uses each bucket's root page id instead, since bbolt moves the root whenever the bucket changes. A later
    change can reuse the old page (freelist.go), so the fingerprint also includes the consistent index, which every
    write advances.

    A db with an unfinished compaction has no fingerprint, because compaction deletes records in the background without
    advancing the consistent index.
    """
    try:
        with Bolt(path) as bolt:
            info = os.fstat(bolt.fd)
            buckets = tuple((bytes(item.key), bytes(item.value)) for item in bolt.items(bolt.root_bucket()))
            meta = bolt.bucket(b"meta")
            metadata = {bytes(item.key): bytes(item.value) for item in bolt.items(meta)} if meta else {}
            if bolt.meta_faults or not metadata or metadata.get(_SCHEDULED) != metadata.get(_FINISHED):
                return None
            return (info.st_dev, info.st_ino, bolt.meta.hwm, buckets, tuple(sorted(metadata.items())))
    except (EtcdFileError, BadPage, OSError):
        return None
