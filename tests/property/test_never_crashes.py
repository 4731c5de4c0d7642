"""For any input, a file reader returns or raises its own error. It never crashes, hangs or exhausts memory.

The inputs are arbitrary bytes, damaged files from a real etcd, and constructed files for cases that random damage does
not reach, such as impossible values with valid checksums.
"""

import contextlib
import json
import os
import resource
import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from requorum.etcd import checksum, datadir, messages, protowire
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc import dbfile, records, usage, verify
from requorum.etcd.protowire import WireError
from requorum.etcd.raft import snapfile
from requorum.etcd.replay import matching, requests, simulate
from requorum.etcd.wal import scan, waldir
from requorum.survey.readers import server_log
from tests.fixtures import store
from tests.limits import scaled_timeout

pytestmark = pytest.mark.timeout(scaled_timeout(60))
fuzz_settings = settings(
    max_examples=20 if store.SEED is None else 150,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
PAGE = 4096
EVERYTHING = records.KeyFilter(ranges=((b"\0", b"\0"),))
SEGMENT = f"{0:016x}-{0:016x}.wal"


@dataclass(frozen=True)
class MemberFiles:
    """The files of a small member: a db of a few dozen pages, a WAL truncated just after its records, and a .snap."""

    db: bytes
    wal: bytes
    snap: bytes


@pytest.fixture(scope="module")
def small(binaries_dir: Path, tmp_path_factory: pytest.TempPathFactory) -> MemberFiles:
    """One member with keys, deletes, leases, an alarm, a role and a .snap file."""
    (member,) = store.obtain("small", tmp_path_factory.mktemp("small"), binaries_dir).members
    directory = member.data_dir / "member"
    db = (directory / "snap/db").read_bytes()
    wal = max((directory / "wal").glob("*.wal")).read_bytes()
    snap = max((directory / "snap").glob("*.snap")).read_bytes()
    return MemberFiles(db, wal.rstrip(b"\0") + bytes(4096), snap)


@pytest.fixture(scope="module")
def scratch(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory that all examples reuse."""
    return tmp_path_factory.mktemp("fuzz")


@pytest.fixture(autouse=True)
def bounded_memory() -> Iterator[None]:
    """Allow only 2 GiB more address space, so that a runaway reader gets a MemoryError."""
    used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    before = resource.getrlimit(resource.RLIMIT_AS)
    resource.setrlimit(resource.RLIMIT_AS, (used + (2 << 30), before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, before)


def offsets(size: int) -> st.SearchStrategy[int]:
    """Return a strategy for file offsets that favors the headers at the start of the file and of each page."""
    near = st.builds(lambda page, at: page * PAGE + at, st.integers(0, size // PAGE), st.integers(0, 160))
    return st.one_of(near, st.integers(0, 300), st.integers(0, size)).map(lambda at: min(at, size - 1))


def damages(size: int) -> st.SearchStrategy[Callable[[bytearray], None]]:
    """Return a strategy for functions that damage a file of this size."""

    def flip(position: int, bit: int) -> Callable[[bytearray], None]:
        def mutate(raw: bytearray) -> None:
            if position < len(raw):
                raw[position] ^= 1 << bit

        return mutate

    def write(offset: int, data: bytes) -> Callable[[bytearray], None]:
        def mutate(raw: bytearray) -> None:
            raw[offset : offset + len(data)] = data[: max(0, len(raw) - offset)]

        return mutate

    def cut(offset: int) -> Callable[[bytearray], None]:
        def mutate(raw: bytearray) -> None:
            del raw[offset:]

        return mutate

    def swap(first: int, second: int) -> Callable[[bytearray], None]:
        def mutate(raw: bytearray) -> None:
            a, b = slice(first * PAGE, (first + 1) * PAGE), slice(second * PAGE, (second + 1) * PAGE)
            if max(a.stop, b.stop) <= len(raw):
                raw[a], raw[b] = raw[b], raw[a]

        return mutate

    at, pages = offsets(size), st.integers(2, max(size // PAGE, 2))
    numbers = st.sampled_from([0, 1, 2, 3, 16, 0xFF, 0x7FFF, 0xFFFF, 0x7FFFFFFF, 0xFFFFFFFF, 1 << 40, (1 << 64) - 1])
    fields = st.builds(
        lambda value, width, order: (value % (1 << 8 * width)).to_bytes(width, order),
        st.one_of(numbers, st.integers(0, size // PAGE + 1)),
        st.sampled_from([2, 4, 8]),
        st.sampled_from(["little", "big"]),
    )
    return st.one_of(
        st.builds(flip, at, st.integers(0, 7)),
        st.builds(write, at.map(lambda position: position // 8 * 8), fields),
        st.builds(write, at, fields),
        st.builds(write, at, st.integers(1, PAGE).map(bytes)),
        st.builds(cut, at),
        st.builds(swap, pages, pages),
    )


def damaged(pick: st.DataObject, raw: bytes) -> bytes:
    """Return the bytes, damaged in one to three ways."""
    result = bytearray(raw)
    for mutate in pick.draw(st.lists(damages(len(raw)), min_size=1, max_size=3)):
        mutate(result)
    return bytes(result)


def scan_in_parallel(path: Path) -> verify.DbScan | None:
    """Scan a db with two processes. Return None if it cannot be read in parallel."""
    try:
        with Bolt(str(path)) as bolt:
            return verify.Walk(bolt, EVERYTHING, trailer=True, processes=2).run()
    except verify.ParallelReadError:
        return None


def read_db(path: Path, raw: bytes) -> None:
    """Run every db reader on these bytes."""
    path.write_bytes(raw)
    with contextlib.suppress(EtcdFileError):
        usage.usage_of(str(path))
    try:
        datadir.kind_of(str(path))
        facts = dbfile.read_facts(str(path))
        verified = verify.verify_db(str(path), EVERYTHING)
        assert scan_in_parallel(path) in (None, verified)
        simulate.Store(facts.revision, facts.compact_revision, verified.live, verified.leases).apply([])
    except EtcdFileError:
        return
    try:
        with Bolt(str(path)) as bolt:
            next(matching.records_of(bolt), None)
            for meta in bolt.metas:
                bolt.meta = meta
                bolt.last(bolt.root_bucket())
    except (BadPage, WireError, EtcdFileError):
        pass


def read_wal(directory: Path, raw: bytes) -> None:
    """Read these bytes as a WAL, and replay its entries."""
    (directory / SEGMENT).write_bytes(raw)
    try:
        wal = waldir.read_log(str(directory))
    except EtcdFileError:
        return
    assert len(wal.unreadable) <= 1 << 20
    entries = list(wal.entries.values())
    simulate.possible_writes(entries)
    simulate.has_only_plain_puts(entries)
    simulate.required_keys(entries)
    simulate.Store(1, 0, {}, set()).apply(entries)
    wal.readable_to(1)
    assert wal.term_at(wal.last[1]) is not None or not wal.runs or wal.marks
    for change in wal.conf_changes:
        try:
            messages.decode_conf_change(change)
        except WireError:
            continue


def test_undamaged_files_are_intact(small: MemberFiles, scratch: Path, tmp_path: Path) -> None:
    """Otherwise the properties below would prove nothing."""
    (scratch / "db").write_bytes(small.db)
    verified = verify.verify_db(str(scratch / "db"), EVERYTHING)
    assert verified.sound
    assert scan_in_parallel(scratch / "db") == verified
    (tmp_path / SEGMENT).write_bytes(small.wal)
    wal = waldir.read_log(str(tmp_path))
    assert wal.damage == ()
    assert len(wal.entries) > 90
    (scratch / "snap").write_bytes(small.snap)
    assert snapfile.read_snap(str(scratch / "snap")).index >= 50


@fuzz_settings
@given(raw=st.binary(max_size=9000))
def test_db_readers_survive_arbitrary_bytes(scratch: Path, raw: bytes) -> None:
    read_db(scratch / "db", raw)


@fuzz_settings
@given(pick=st.data())
def test_db_readers_survive_a_damaged_db(small: MemberFiles, scratch: Path, pick: st.DataObject) -> None:
    read_db(scratch / "db", damaged(pick, small.db))


@fuzz_settings
@given(pick=st.data())
def test_db_readers_survive_a_bad_meta_page_with_a_valid_checksum(
    small: MemberFiles, scratch: Path, pick: st.DataObject
) -> None:
    raw = bytearray(damaged(pick, small.db) if pick.draw(st.booleans()) else small.db)
    numbers = st.one_of(st.integers(0, 40), st.sampled_from([1 << 20, 1 << 32, (1 << 48) - 1, 1 << 48, (1 << 64) - 1]))
    sizes = st.sampled_from([0, 512, 1024, 4096, 8192, 1 << 20, 1 << 31])
    for slot in (0, 1):
        offset = slot * PAGE + bbolt.HEADER_SIZE
        if len(raw) < offset + 64 or not pick.draw(st.booleans()):
            continue
        field = pick.draw(st.sampled_from([8, 16, 32, 40, 48]))
        if field == 8:
            struct.pack_into("<I", raw, offset + 8, pick.draw(sizes))
        else:
            struct.pack_into("<Q", raw, offset + field, pick.draw(numbers))
        struct.pack_into("<Q", raw, offset + 56, checksum.fnv1a64(raw[offset : offset + 56]))
    read_db(scratch / "db", bytes(raw))


@fuzz_settings
@given(raw=st.binary(max_size=3000))
def test_wal_reader_survives_arbitrary_bytes(scratch: Path, raw: bytes) -> None:
    read_wal(scratch, raw)


@fuzz_settings
@given(pick=st.data())
def test_wal_reader_and_replay_survive_a_damaged_wal(small: MemberFiles, scratch: Path, pick: st.DataObject) -> None:
    read_wal(scratch, damaged(pick, small.wal))


@fuzz_settings
@given(data=st.lists(st.tuples(st.integers(0, 7), st.binary(max_size=40)), max_size=8))
def test_wal_reader_survives_arbitrary_records_with_valid_checksums(
    scratch: Path, data: list[tuple[int, bytes]]
) -> None:
    read_wal(scratch, wal_segment(data))


@fuzz_settings
@given(raw=st.binary(max_size=500), real=st.booleans(), pick=st.data())
def test_snap_reader_survives_any_input(
    small: MemberFiles, scratch: Path, raw: bytes, real: bool, pick: st.DataObject
) -> None:
    data = raw
    if real:
        data = damaged(pick, small.snap)
    elif pick.draw(st.booleans()):
        data = protowire.int_field(1, checksum.crc32c(raw)) + protowire.bytes_field(2, raw)
    path = scratch / "any.file"
    path.write_bytes(data)
    for read in (snapfile.read_snap, datadir.kind_of):
        try:
            read(str(path))
        except EtcdFileError:
            continue


@fuzz_settings
@given(raw=st.binary(max_size=200), pick=st.data(), real=st.booleans())
def test_decoders_return_a_value_or_raise_wire_error(
    small: MemberFiles, raw: bytes, pick: st.DataObject, real: bool
) -> None:
    data = raw
    if real:
        offset = pick.draw(st.integers(0, len(small.wal) - 1))
        data = small.wal[offset : offset + 300]
    entry = Entry(pick.draw(st.integers(0, 2)), 1, 1, data)
    decoders: list[Callable[[], object]] = [
        lambda: messages.decode_entry(data),
        lambda: messages.decode_hard_state(data),
        lambda: messages.decode_wal_metadata(data),
        lambda: messages.decode_conf_state(data),
        lambda: messages.decode_snapshot_record(data),
        lambda: messages.decode_conf_change(entry),
        lambda: messages.decode_key_value(data),
        lambda: messages.decode_json(data),
        lambda: dbfile.parse_revision(data),
        lambda: requests.request_of(entry),
        lambda: protowire.read_varint(data, 0),
        lambda: list(protowire.fields(data)),
    ]
    for decode in decoders:
        try:
            decode()
        except WireError:
            continue


RAFT_START_LINE = "newRaft ab [peers: [], term: 1, commit: 7, applied: 0, lastindex: 7, lastterm: 1]"
server_log_lines = st.builds(
    lambda message, fields: json.dumps({"msg": message, **fields}),
    st.sampled_from(["saved snapshot", "finished scheduled compaction", RAFT_START_LINE, "x"]),
    st.dictionaries(
        st.sampled_from(["snapshot-index", "compact-revision", "msg"]), st.one_of(st.none(), st.integers(), st.text())
    ),
)


@fuzz_settings
@given(lines=st.lists(st.one_of(st.text(max_size=80), server_log_lines), max_size=8))
def test_server_log_parser_returns_only_uint64_values(lines: list[str]) -> None:
    parsed = server_log.parse(lines, "x")
    assert min(parsed.member_id, parsed.index, parsed.revision) >= 0
    assert max(parsed.member_id, parsed.index, parsed.revision) < 1 << 64, "the values must be serializable as JSON"


wire_messages = st.recursive(
    st.binary(max_size=12),
    lambda inner: st.lists(
        st.tuples(st.sampled_from([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 64]), st.integers(0, (1 << 64) - 1) | inner),
        max_size=4,
    ).map(
        lambda fields: b"".join(
            protowire.int_field(number, value) if isinstance(value, int) else protowire.bytes_field(number, value)
            for number, value in fields
        )
    ),
    max_leaves=8,
)


@fuzz_settings
@given(bodies=st.lists(wire_messages, max_size=6))
def test_replay_handles_any_well_formed_message(bodies: list[bytes]) -> None:
    entries = [Entry(0, 1, number + 1, body) for number, body in enumerate(bodies)]
    outcome = simulate.Store(10, 5, {}, {1}).apply(entries)
    assert 10 <= outcome.revision <= 10 + len(simulate.possible_writes(entries))
    assert len(outcome.writes) == outcome.revision - 10
    simulate.required_keys(entries)
    assert not simulate.has_only_plain_puts(entries) or outcome.revision == 10 + len(simulate.possible_writes(entries))


def wal_segment(records: list[tuple[int, bytes]]) -> bytes:
    """Return a WAL segment with these records and valid checksums."""
    result, crc = b"", 0
    for kind, data in [(scan.CRC, b""), *records]:
        crc = checksum.crc32c(data, crc)
        body = protowire.int_field(1, kind) + protowire.int_field(2, crc)
        body += protowire.bytes_field(3, data) if data else b""
        result += struct.pack("<Q", len(body) | (0x80 | -len(body) % 8) << 56) + body + bytes(-len(body) % 8)
    return result


def page(pgid: int, flags: int, elements: bytes, count: int) -> bytes:
    """Return a db page."""
    return (struct.pack("<QHHI", pgid, flags, count, 0) + elements).ljust(PAGE, b"\0")


def leaf(pgid: int, items: list[tuple[int, bytes, bytes]]) -> bytes:
    """Return a leaf page with these (flags, key, value) items."""
    headers, bodies, at = b"", b"", 16 * len(items)
    for number, (flags, key, value) in enumerate(items):
        headers += struct.pack("<IIII", flags, at - 16 * number + len(bodies), len(key), len(value))
        bodies += key + value
    return page(pgid, bbolt.LEAF, headers + bodies, len(items))


def branch(pgid: int, children: list[tuple[bytes, int]]) -> bytes:
    """Return a branch page with these (first key, child) elements."""
    headers, bodies, at = b"", b"", 16 * len(children)
    for number, (key, child) in enumerate(children):
        headers += struct.pack("<IIQ", at - 16 * number + len(bodies), len(key), child)
        bodies += key
    return page(pgid, bbolt.BRANCH, headers + bodies, len(children))


def metas(root: int, hwm: int, page_size: int = PAGE) -> bytes:
    """Return two valid meta pages."""
    result = b""
    for txid in (0, 1):
        body = struct.pack("<IIIIQQQQQ", bbolt.MAGIC, bbolt.VERSION, page_size, 0, root, 0, (1 << 64) - 1, hwm, txid)
        head = struct.pack("<QHHI", txid, bbolt.META, 0, 0)
        result += (head + body + struct.pack("<Q", checksum.fnv1a64(body))).ljust(page_size, b"\0")
    return result


def build_db(buckets: dict[str, list[tuple[bytes, bytes]]]) -> bytes:
    """Return a db with these buckets, each in its own leaf page."""
    names = sorted(buckets)
    top = leaf(2, [(1, name.encode(), struct.pack("<QQ", 3 + number, 0)) for number, name in enumerate(names)])
    leaves = [leaf(3 + number, [(0, key, value) for key, value in buckets[name]]) for number, name in enumerate(names)]
    return metas(2, 3 + len(names)) + top + b"".join(leaves)


def test_constructed_db_is_valid(scratch: Path) -> None:
    """This shows that the dbs below contain only the intended faults."""
    member = (b"1", b'{"id": 1, "name": "m1"}')
    (scratch / "db").write_bytes(
        build_db({"key": [], "members": [member], "meta": [(b"confState", b'{"voters": [1]}')]})
    )
    facts = dbfile.read_facts(str(scratch / "db"))
    assert facts.damage == ()
    assert facts.members[0].name == "m1"
    assert facts.conf_state == messages.ConfState((1,))


@pytest.mark.parametrize(
    "buckets",
    [
        {"meta": [(b"confState", b'{"voters": 5}')]},
        {"meta": [(b"confState", b'{"voters": true}')]},
        {"meta": [(b"confState", b'{"voters": {"a": 1}, "learners": "x"}')]},
        {"meta": [(b"confState", b"[" * 3000)]},
        {"meta": [(b"consistent_index", b""), (b"scheduledCompactRev", b"x")]},
        {"members": [(b"1", b"null"), (b"2", b'{"id": "x"}')]},
        {"members": [(b"1", b'{"id": 1, "peerURLs": 7}')]},
        {"members": [(b"1", b"9" * 3000)]},
        {"members_removed": [(b"no hex", b"")]},
        {"alarm": [(b"\x0a\x01x", b"")]},
        {"cluster": [(b"clusterVersion", b"\xff\xfe")]},
        {"key": [(b"no revision", b"")]},
        {"key": [(struct.pack(">qcq", -1, b"_", 0), b"")]},
        {"key": [(struct.pack(">qcq", (1 << 63) - 1, b"_", 0), b"x")]},
        {"lease": [(b"\xff" * 100, b"")]},
    ],
)
def test_db_readers_survive_malformed_bucket_values(
    scratch: Path, buckets: dict[str, list[tuple[bytes, bytes]]]
) -> None:
    read_db(scratch / "db", build_db(buckets))


@pytest.mark.timeout(scaled_timeout(5))
def test_db_readers_do_not_follow_every_path_to_a_shared_page(scratch: Path) -> None:
    """Six levels of 100 pointers to the same page make a trillion paths."""
    levels = [branch(3 + number, [(bytes([n]), 4 + number) for n in range(100)]) for number in range(6)]
    top = leaf(2, [(1, b"members", struct.pack("<QQ", 3, 0))])
    read_db(scratch / "db", metas(2, 10) + top + b"".join(levels) + leaf(9, []))


@pytest.mark.timeout(scaled_timeout(5))
@pytest.mark.parametrize("flags", [bbolt.BRANCH, bbolt.LEAF])
def test_db_readers_survive_a_page_that_refers_to_itself(scratch: Path, flags: int) -> None:
    """The page is a branch that is its own child, or a leaf that is the root of its own buckets."""
    items = [(1, name, struct.pack("<QQ", 2, 0)) for name in (b"alarm", b"key", b"members", b"meta")]
    top = branch(2, [(b"a", 2), (b"b", 2)]) if flags == bbolt.BRANCH else leaf(2, items)
    read_db(scratch / "db", metas(2, 3) + top)


@pytest.mark.parametrize(
    ("root", "hwm", "size"),
    [((1 << 48) - 1, 1 << 48, PAGE), ((1 << 48) - 1, 1 << 48, 1 << 20), (1 << 43, 1 << 48, 1 << 20)],
)
def test_db_readers_survive_a_root_far_beyond_the_end_of_the_file(
    scratch: Path, root: int, hwm: int, size: int
) -> None:
    read_db(scratch / "db", metas(root, hwm, size))


def test_huge_overflow_count_does_not_exhaust_memory(scratch: Path) -> None:
    root = bytearray(leaf(2, []))
    struct.pack_into("<I", root, 12, 0xFFFFFFF0)
    read_db(scratch / "db", metas(2, 1 << 40) + bytes(root))


@pytest.mark.parametrize("index", [1 << 40, 1 << 62, (1 << 64) - 1])
def test_wal_reader_does_not_iterate_over_a_huge_index_gap(scratch: Path, index: int) -> None:
    entries = [(scan.ENTRY, messages.encode_entry(Entry(0, 1, at, b"x"))) for at in (1, 2, index)]
    read_wal(scratch, wal_segment(entries))


@pytest.mark.timeout(scaled_timeout(5))
def test_wal_with_thousands_of_overwrites_is_read_quickly(scratch: Path) -> None:
    entries = [
        (scan.ENTRY, messages.encode_entry(Entry(0, term, index, b""))) for term in range(1, 5001) for index in (1, 2)
    ]
    read_wal(scratch, wal_segment(entries))


@pytest.mark.timeout(scaled_timeout(10))
def test_wal_with_many_fake_record_headers_is_read_quickly(scratch: Path) -> None:
    fake_header = struct.pack("<Q", 1 << 19) + b"\x08\x02\x10\x01\x1a\x80\x80\x20"
    read_wal(
        scratch,
        wal_segment([(scan.ENTRY, messages.encode_entry(Entry(0, 1, 1, b"x")))])
        + b"\xff" * 8
        + fake_header * (1 << 16),
    )


@pytest.mark.timeout(scaled_timeout(5))
@pytest.mark.parametrize(
    "read", [datadir.kind_of, snapfile.read_snap, dbfile.read_facts, verify.verify_db, waldir.read_log]
)
@pytest.mark.parametrize("kind", ["pipe", "directory", "missing", "empty", "dangling"])
def test_unusable_path_raises_an_error_without_blocking(
    tmp_path: Path, read: Callable[[str], object], kind: str
) -> None:
    path = tmp_path / "it"
    if kind == "pipe":
        os.mkfifo(path)
    elif kind == "directory":
        path.mkdir()
    elif kind == "empty":
        path.touch()
    elif kind == "dangling":
        path.symlink_to(tmp_path / "nowhere")
    with pytest.raises(EtcdFileError, match=str(path)):
        read(str(path))


@pytest.mark.timeout(scaled_timeout(5))
def test_wal_segment_that_is_a_pipe_does_not_block(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / SEGMENT)
    try:
        damage = waldir.read_log(str(tmp_path)).damage
    except EtcdFileError:
        return
    assert damage
