"""A bad sector loses only the data that it contains.

The disk is a btrfs image with a flipped byte. Reading the affected block fails its checksum and returns an I/O error,
as a bad sector does.
"""

import json
import mmap
import os
import random
import struct
import subprocess
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from lab.machines import rootfs
from requorum.etcd import datadir, faults
from requorum.etcd.bolt import bbolt
from requorum.etcd.mvcc import dbfile, verify
from requorum.etcd.wal import scan, waldir
from requorum.etcd.wal.scan import Record
from requorum.features.salvage import salvaging
from requorum.hosts.connection import Connections
from requorum.hosts.ssh.address import Address
from requorum.operations.survey import survey_dirs
from requorum.survey.datafiles.files import files_of
from tests.cli.slow_hosts import SlowHosts

from .process import Requorum, finding_codes

pytestmark = pytest.mark.timeout(400)

MB = 1 << 20
MEMBERS = ("m1", "m2", "m3")
BadSector = tuple[Path, int]
"""A file, and an offset in the block that will become unreadable."""


def run(*argv: str | Path) -> None:
    """Run a program that must succeed."""
    subprocess.run(argv, check=True, capture_output=True, timeout=60)


@pytest.fixture
def on_bad_disk(crashed: Path, tmp_path: Path) -> Iterator[Callable[..., Path]]:
    """``on_bad_disk(hits, names)`` copies crashed members to a new disk, with bad sectors at ``hits(root)``."""
    rootfs.install_programs({"mkfs.btrfs": "btrfs-progs"})
    source, image, mounted = (tmp_path / name for name in ("source", "disk", "mounted"))

    def make(hits: Callable[[Path], Sequence[BadSector]], names: Sequence[str] = MEMBERS) -> Path:
        source.mkdir()
        mounted.mkdir()
        for name in names:
            run("cp", "-a", "--sparse=always", crashed / name, source)
        for segment in source.rglob("*.wal"):
            os.truncate(segment, (len(segment.read_bytes().rstrip(b"\0")) // MB + 2) * MB)
        bad = [(path, at // faults.BLOCK * faults.BLOCK) for path, at in hits(source)]
        image.touch()
        os.truncate(image, 400 * MB)
        run("mkfs.btrfs", "-q", "-m", "single", "-d", "single", "--rootdir", source, image)
        with image.open("r+b") as file, mmap.mmap(file.fileno(), 0) as raw:
            for path, offset in bad:
                block = path.read_bytes()[offset : offset + faults.BLOCK]
                place = raw.find(block)
                assert place >= 0
                assert raw.find(block, place + 1) < 0, "the block's content is not unique in the image"
                raw[place + 7] ^= 1
        run("mount", "-o", "loop,ro", image, mounted)
        for path, offset in bad:
            with (
                (mounted / path.relative_to(source)).open("rb") as opened,
                pytest.raises(OSError, match="Input/output"),
            ):
                os.pread(opened.fileno(), 1, offset)
        return mounted

    yield make
    if os.path.ismount(mounted):
        run("umount", mounted)


def entries(data_dir: Path) -> list[Record]:
    """Return the entry records of a member's WAL."""
    return [
        record for record in waldir.records_of(datadir.layout_of(str(data_dir)).wal_dir) if record.type == scan.ENTRY
    ]


def middle(record: Record) -> BadSector:
    """Return the file and offset of a record's midpoint."""
    return Path(record.path), (record.offset + record.end) // 2


@pytest.mark.slow
@pytest.mark.root
def test_wal_is_read_past_a_bad_sector(on_bad_disk: Callable[..., Path], crashed: Path) -> None:
    """Entries inside the bad block are lost, entries that overlap it may be lost, and all others are intact."""
    disk = on_bad_disk(lambda root: [middle(entries(root / "m1/data")[300])])
    layout = datadir.layout_of(str(disk / "m1/data"))
    intact, wal = waldir.read_log(datadir.layout_of(str(crashed / "m1/data")).wal_dir), waldir.read_log(layout.wal_dir)
    (path, at) = middle(entries(crashed / "m1/data")[300])
    block = at // faults.BLOCK * faults.BLOCK
    end, same_file = (
        block + faults.BLOCK,
        [record for record in entries(crashed / "m1/data") if record.path == str(path)],
    )
    within = {waldir.entry_index(record.data) for record in same_file if block <= record.offset and record.end <= end}
    touched = {waldir.entry_index(record.data) for record in same_file if block < record.end and record.offset < end}
    assert within
    assert within <= set(intact.entries) - set(wal.entries) <= touched
    assert all(intact.entries[index] == entry for index, entry in wal.entries.items())
    assert wal.last == intact.last
    reported = [(damage.offset, damage.detail) for damage in wal.damage if damage.kind == "unreadable"]
    assert reported == [(block, "4096 bytes cannot be read from the disk")]


@pytest.mark.slow
@pytest.mark.root
def test_bad_sector_at_the_wal_end_is_not_a_clean_end(on_bad_disk: Callable[..., Path]) -> None:
    """The unreadable block may contain an acknowledged entry, so it must not count as preallocated space."""

    def hits(root: Path) -> Sequence[BadSector]:
        *_, last = waldir.records_of(str(root / "m1/data/member/wal"))
        return [(Path(last.path), last.end - 1 if last.end % faults.BLOCK == 0 else last.end)]

    disk = on_bad_disk(hits)
    wal = waldir.read_log(datadir.layout_of(str(disk / "m1/data")).wal_dir)
    assert wal.end != scan.CLEAN or wal.unreadable
    assert "unreadable" in {damage.kind for damage in wal.damage}


@pytest.mark.slow
@pytest.mark.root
def test_db_is_read_past_bad_leaf_and_meta_pages(on_bad_disk: Callable[..., Path], crashed: Path) -> None:
    """The db is large enough to be verified by several processes."""

    def hits(root: Path) -> Sequence[BadSector]:
        db = root / "m1/data/member/snap/db"
        os.truncate(db, verify.MIN_PARALLEL_BYTES)
        with bbolt.Bolt(str(db)) as bolt:
            bucket = bolt.bucket(b"key")
            assert bucket is not None
            pages = [page.pgid for page in bolt.leaves(bucket)]
            older = min(bolt.metas, key=lambda meta: meta.txid).slot
            size = bolt.meta.page_size
        return [(db, pages[len(pages) // 2] * size), (db, older * size)]

    db = on_bad_disk(hits, ["m1"]) / "m1/data/member/snap/db"
    intact, verified = crashed / "m1/data/member/snap/db", verify.verify_db(str(db))
    assert [damage.kind for damage in verified.damage] == ["meta page", "unreadable"]
    facts, expected = dbfile.read_facts(str(db)), dbfile.read_facts(str(intact))
    assert (facts.consistent_index, facts.members, facts.revision) == (
        expected.consistent_index,
        expected.members,
        expected.revision,
    )


@pytest.mark.root
@pytest.mark.parametrize("readahead", [1, 3])
def test_bad_sector_in_an_overflow_page_is_not_mistaken_for_truncation(
    on_bad_disk: Callable[..., Path], readahead: int
) -> None:
    """The last of three pages is bad. The result must not depend on the readahead size."""

    def hits(root: Path) -> Sequence[BadSector]:
        db = root / "m1/data/member/snap/db"
        with bbolt.Bolt(str(db)) as bolt:
            size, at = bolt.meta.page_size, bolt.meta.hwm
            bucket = bolt.bucket(b"key")
            assert bucket is not None
            page = bolt.page(bucket.root)
            while page.flags == bbolt.BRANCH:
                page = bolt.page(bbolt.branch_items(page)[0][1])
        raw = struct.pack("<QHHI", page.pgid, bbolt.LEAF, page.elements, 2) + page.data[bbolt.HEADER_SIZE :]
        with db.open("r+b") as file:
            file.seek(page.pgid * size)
            file.write(raw[:size] + random.Random(1).randbytes(2 * size))
        assert page.pgid + 3 < at
        places.append(page.pgid)
        return [(db, (page.pgid + 2) * size)]

    places: list[int] = []
    disk = on_bad_disk(hits, ["m1"])
    with bbolt.Bolt(str(disk / "m1/data/member/snap/db")) as bolt:
        bolt._readahead_pages = readahead
        with pytest.raises(bbolt.BadPage) as bad:
            bolt.page(places[0])
    assert bad.value.kind == "unreadable"


@pytest.mark.slow
@pytest.mark.root
def test_wals_with_different_bad_sectors_merge_without_loss(
    requorum: Requorum, on_bad_disk: Callable[..., Path], etcd_dir: Path, tmp_path: Path
) -> None:

    def hits(root: Path) -> Sequence[BadSector]:
        for name in MEMBERS:
            (root / name / "data/member/snap/db").unlink()
        wals = {name: entries(root / name / "data") for name in MEMBERS}
        return [middle(wals[name][at]) for name, at in zip(MEMBERS, (100, 200, 300), strict=True)]

    disk = on_bad_disk(hits)
    dirs = [disk / name / "data" for name in MEMBERS]
    verdict = json.loads(requorum("survey", "--verify", *dirs, "-o", "json", code=0, seconds=60).out)["verdict"]
    for name in MEMBERS:
        texts = [
            finding["text"]
            for finding in verdict["findings"]
            if finding["subject"] == name and finding["level"] == "danger"
        ]
        assert "disk-io-errors" in finding_codes(verdict), texts
    words = ("rebuild", *dirs, "-o", tmp_path / "out.db", "--etcd-dir", etcd_dir, "--format", "json")
    source = json.loads(requorum(*words, code=0, seconds=60).out)["source"]
    assert source["kind"] == "merged log"
    assert (source["loss"]["at_most"], source["loss"]["unproven"]) == (0, "")


@pytest.mark.slow
@pytest.mark.root
def test_bad_sector_in_a_free_page_is_harmless(
    requorum: Requorum, on_bad_disk: Callable[..., Path], etcd_dir: Path, tmp_path: Path
) -> None:
    """etcdutl cannot copy such a db. Only one of three disks is given, so the loss is unproven (exit code 3)."""

    def hits(root: Path) -> Sequence[BadSector]:
        db = root / "m1/data/member/snap/db"
        raw = db.read_bytes()
        with bbolt.Bolt(str(db)) as bolt:
            walk, size = verify.Walk(bolt, verify.NO_KEYS, trailer=False, processes=1), bolt.meta.page_size
            walk.run()
        for pgid in range(2, len(walk.tree.visited)):
            page = raw[pgid * size : (pgid + 1) * size]
            if not walk.tree.visited[pgid] and page.strip(b"\0") and raw.count(page) == 1:
                return [(db, pgid * size)]
        raise AssertionError("no page of this db is free")

    data = on_bad_disk(hits, ["m1"]) / "m1/data"
    (member,) = json.loads(requorum("survey", "--verify", data, "-o", "json", code=0, seconds=60).out)["survey"][
        "members"
    ]
    assert (member["db"]["faults"], member["log"]["faults"]) == ([], [])
    words = ("rebuild", data, "-o", tmp_path / "out.db", "--etcd-dir", etcd_dir, "--format", "json")
    assert json.loads(requorum(*words, code=3, seconds=60).out)["source"]["kind"] == "own log"
    assert verify.verify_db(str(tmp_path / "out.db")).sound


def test_reader_skips_bad_blocks_up_to_a_count_and_time_limit(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(bytes(range(256)) * 64)
    with path.open("rb") as file:
        known = faults.BadBlocks()
        known.starts.add(faults.BLOCK)
        raw = faults.read_tolerant(file.fileno(), 3 * faults.BLOCK, 100, known)
        intact = path.read_bytes()
        assert raw[: faults.BLOCK - 100] == intact[100 : faults.BLOCK]
        assert raw[faults.BLOCK - 100 : 2 * faults.BLOCK - 100] == b"\xff" * faults.BLOCK
        assert raw[2 * faults.BLOCK - 100 :] == intact[2 * faults.BLOCK : 3 * faults.BLOCK + 100]
        assert known.starts == {faults.BLOCK}
    unmapped = os.open("/proc/self/mem", os.O_RDONLY)  # unmapped addresses also return an I/O error
    try:
        bad, start = faults.BadBlocks(), 1 << 40  # above a non-relocated executable, below all other mappings
        assert faults.read_tolerant(unmapped, 8192, start, bad) == b"\xff" * 8192
        assert bad.starts == {start, start + 4096}
        with pytest.raises(OSError, match="Input/output"):
            faults.read_tolerant(unmapped, faults.BLOCK * (faults.MAX_BAD_BLOCKS + 1), start, bad)
        slow = faults.BadBlocks()
        slow.seconds = faults.MAX_BAD_SECONDS + 1
        with pytest.raises(OSError, match="Input/output"):
            faults.read_tolerant(unmapped, 1, start, slow)
    finally:
        os.close(unmapped)


@pytest.mark.root
def test_salvage_of_a_remote_db_with_a_bad_sector_names_a_way_out(on_bad_disk, tmp_path, monkeypatch) -> None:
    def hits(root: Path) -> list[BadSector]:
        return [(root / "m1/data/member/snap/db", 0), middle(entries(root / "m1/data")[100])]

    data = on_bad_disk(hits, ["m1"]) / "m1/data"
    copy = tmp_path / "rescued.db"
    run("dd", f"if={data}/member/snap/db", f"of={copy}", "bs=4k", "conv=noerror,sync")
    monkeypatch.setenv("PATH", SlowHosts(tmp_path / "bin", python=True).path)
    survey = survey_dirs([data], [str(copy)], in_full=True)
    survey = replace(survey, members=(replace(survey.members[0], host="node1"),))
    with Connections({"node1": Address(host="node1")}) as connections:
        original, rescued = salvaging.salvage_all(survey, [*survey.members, *survey.snapshots], files_of(connections))
    assert "ddrescue" in original.failure
    assert rescued.fit, rescued
