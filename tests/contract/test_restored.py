"""What a restore of 3.5 writes beside the db does not depend on the data; and what it makes of the db is seen through."""

import re
import subprocess
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc import dbfile, emptydb, restored, verify
from requorum.etcdfiles.raft import snapfile
from requorum.rehearsal import cluster
from requorum.rehearsal.gateway import Gateway, b64
from requorum.survey.readers.data_dir import db_evidence

from .test_other_lives import live

MEMBERS = [f"m{n}=https://10.0.0.{n}:2380" for n in (1, 2, 3)]
RAISED = 1_000_000
BUMP = ("--bump-revision", str(RAISED), "--mark-compacted")
PAGE = 4096
Items = dict[bytes, list[tuple[bytes, bytes]]]


@dataclass(frozen=True)
class Restored:
    """A snapshot, and what it was restored to: as it is, and with its revision raised (None: etcdutl is too old)."""

    etcdutl: Path
    snapshot: Path
    plain: Path
    bumped: Path | None


def restore(etcdutl: Path, snapshot: Path, target: Path, *more: str, name: str = "m2") -> int:
    """Restore a snapshot, as one of three members; returns the exit code."""
    argv: list[str | Path] = [
        etcdutl,
        "snapshot",
        "restore",
        snapshot,
        "--skip-hash-check=true",
        "--data-dir",
        target,
        "--name",
        name,
    ]
    argv += ["--initial-cluster", ",".join(MEMBERS), "--initial-cluster-token", "t", *more]
    argv += ["--initial-advertise-peer-urls", MEMBERS[int(name[1:]) - 1].partition("=")[2]]
    return subprocess.run(argv, capture_output=True, timeout=60, check=False).returncode


@pytest.fixture(scope="module")
def made(etcd_dir: Path, crashed: Path, tmp_path_factory: pytest.TempPathFactory) -> Restored:
    """A crashed member's db, restored."""
    root = tmp_path_factory.mktemp("restored")
    etcdutl, snapshot = etcd_dir / "etcdutl", crashed / "m1/data/member/snap/db"
    assert restore(etcdutl, snapshot, root / "plain") == 0
    helped = subprocess.run([etcdutl, "snapshot", "restore", "--help"], capture_output=True, text=True, check=True)
    can_bump = "--bump-revision" in helped.stdout
    if can_bump:
        assert restore(etcdutl, snapshot, root / "bumped", *BUMP) == 0
    return Restored(etcdutl, snapshot, root / "plain", root / "bumped" if can_bump else None)


def beside_the_db(data_dir: Path) -> dict[str, object]:
    """Every file of a data dir but the db. Of a .snap what it says: 3.6 writes the members into it in any order."""
    files: dict[str, object] = {}
    for path in (path for path in data_dir.rglob("*.*") if path.is_file()):
        raw = path.read_bytes()
        if path.suffix == ".snap":
            snap = snapfile.read_snap(str(path))
            files[path.name] = (snap.index, snap.term, snap.conf_state, sorted(re.findall(rb"[\w:/.]{8,}", raw)))
        else:
            files[path.name] = raw
    return files


@pytest.mark.parametrize("name", ["m1", "m2", "m3"])
def test_the_log_does_not_depend_on_the_data(made: Restored, tmp_path: Path, name: str) -> None:
    """From a db without data etcdutl makes the same WAL, to the byte, and the same .snap as from one with data."""
    empty = tmp_path / "empty.db"
    empty.write_bytes(emptydb.content())
    assert restore(made.etcdutl, empty, tmp_path / "empty", name=name) == 0
    assert restore(made.etcdutl, made.snapshot, tmp_path / "full", name=name) == 0
    files = beside_the_db(tmp_path / "empty")
    assert sorted(Path(file).suffix for file in files) == [".snap", ".wal"]
    assert files == beside_the_db(tmp_path / "full")
    if made.bumped is not None and name == "m2":
        assert files == beside_the_db(made.bumped)


def test_a_right_restore(made: Restored) -> None:
    """It holds what the snapshot holds; a raised revision is seen where none was asked for."""
    db = made.plain / "member/snap/db"
    assert restored.describe_mismatch(str(db), str(made.snapshot), bump=0) == ""
    assert db.read_bytes() != made.snapshot.read_bytes()[: db.stat().st_size], "a restore changes the members"
    if made.bumped is not None:
        facts = dbfile.read_facts(str(made.bumped / "member/snap/db"))
        assert (facts.bumped, facts.last_revision - RAISED) == (RAISED, dbfile.read_facts(str(db)).last_revision)
        raised = str(made.bumped / "member/snap/db")
        assert restored.describe_mismatch(raised, str(made.snapshot), bump=RAISED) == ""
        assert "not in the snapshot" in restored.describe_mismatch(raised, str(made.snapshot), bump=0)


def test_a_term_that_etcd_3_4_does_not_keep(made: Restored) -> None:
    """etcdutl writes the term into a db, and etcd 3.4 leaves it as it is: it says nothing of the log."""
    facts = dbfile.read_facts(str(made.plain / "member/snap/db"))
    terms = {
        version: db_evidence(replace(facts, term=1, cluster_version=version), None, 0).term
        for version in ("3.4.0", "3.5.0", "")
    }
    assert terms == {"3.4.0": 0, "3.5.0": 1, "": 1}


def test_a_restore_of_another_snapshot(made: Restored, tmp_path: Path) -> None:
    """Nothing, or another member's db: what is missing is named."""
    empty = tmp_path / "empty.db"
    empty.write_bytes(emptydb.content())
    assert restore(made.etcdutl, empty, tmp_path / "empty") == 0
    fault = restored.describe_mismatch(str(tmp_path / "empty/member/snap/db"), str(made.snapshot), bump=RAISED)
    assert "bucket 'auth'" in fault or "bucket 'alarm'" in fault


def test_a_file_that_is_too_short(made: Restored, tmp_path: Path) -> None:
    """Cut off behind a page: it says so; without any page it cannot be read."""
    raw = used(made.plain / "member/snap/db")
    short = tmp_path / "db"
    for pages in (0, 1, 2, 3, 10, len(raw) // PAGE - 1):
        short.write_bytes(raw[: pages * PAGE])
        if pages < 1:
            with pytest.raises(EtcdFileError):
                restored.describe_mismatch(str(short), str(made.snapshot), bump=0)
        else:
            assert "is truncated to" in restored.describe_mismatch(str(short), str(made.snapshot), bump=0)


def changed(made: Restored, db: Path, old: bytes, new: bytes, tmp_path: Path) -> str:
    """What is said of a restored db in which some bytes are others."""
    raw = used(db / "member/snap/db")
    assert old in raw
    other = tmp_path / "db"
    other.write_bytes(raw.replace(old, new))
    return restored.describe_mismatch(str(other), str(made.snapshot), bump=RAISED if db is made.bumped else 0)


def test_a_bucket_under_another_name(made: Restored, tmp_path: Path) -> None:
    """Also one that is empty, and one that a restore writes anew."""
    assert "missing" in changed(made, made.plain, b"members_removed", b"members_removee", tmp_path)
    assert "missing" in changed(made, made.plain, b"authUsers", b"authUserz", tmp_path)


@pytest.mark.versions
def test_raised_to_another_revision(made: Restored, tmp_path: Path) -> None:
    """Clients would be given revisions a second time, or run out of them."""
    assert made.bumped is not None, "this etcdutl has no --bump-revision"
    with Bolt(str(made.bumped / "member/snap/db")) as bolt:
        *_, last = bolt.items(restored._buckets(bolt)[b"key"])
        key = bytes(last.key)
    for other in (bytes([key[0] | 0x40]) + key[1:], key[:8] + b"-" + key[9:]):
        assert "not in the snapshot" in changed(made, made.bumped, key, other, tmp_path)
    plain = str(made.plain / "member/snap/db")
    assert "was not bumped" in restored.describe_mismatch(plain, str(made.snapshot), bump=RAISED)


def used(path: Path) -> bytes:
    """The pages that a db uses: bbolt lets its file grow in steps."""
    with Bolt(str(path)) as bolt:
        return path.read_bytes()[: bolt.meta.size]


def items_of(path: Path) -> Items:
    """All that a db holds, read the plain way."""
    with Bolt(str(path)) as bolt:
        return {
            bytes(top.key): [
                (bytes(item.key), bytes(item.value)) for item in bolt.items(bbolt.bucket_of(top, bolt.meta.root))
            ]
            for top in bolt.items(bolt.root_bucket())
            if bytes(top.key) not in restored.REWRITTEN
        }


@pytest.fixture(scope="module")
def scratch(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A file that the examples write over."""
    return tmp_path_factory.mktemp("flipped") / "db"


def damaged(path: Path, pick: st.DataObject) -> bytearray:
    """A db in which bytes are overwritten, pages swapped or copied over others."""
    raw = bytearray(used(path))
    pages = len(raw) // PAGE
    page = st.integers(0, pages - 1)
    for _ in range(pick.draw(st.integers(1, 3))):
        how = pick.draw(st.sampled_from(["bytes", "header", "swap", "copy"]))
        one, other = pick.draw(page) * PAGE, pick.draw(page) * PAGE
        if how in ("bytes", "header"):
            offset = one + pick.draw(st.integers(0, 60 if how == "header" else PAGE - 1))
            new = pick.draw(st.binary(min_size=1, max_size=12))[: len(raw) - offset]
            raw[offset : offset + len(new)] = new
        else:
            first, second = bytes(raw[one : one + PAGE]), bytes(raw[other : other + PAGE])
            raw[other : other + PAGE] = first
            if how == "swap":
                raw[one : one + PAGE] = second
    return raw


@settings(max_examples=300, deadline=None)
@given(pick=st.data())
def test_whatever_is_changed_in_it(made: Restored, scratch: Path, pick: st.DataObject) -> None:
    """It is found, unless every item can still be read as it was."""
    db = made.plain if made.bumped is None or pick.draw(st.booleans()) else made.bumped
    scratch.write_bytes(damaged(db / "member/snap/db", pick))
    bump = RAISED if db is made.bumped else 0
    try:
        fault = restored.describe_mismatch(str(scratch), str(made.snapshot), bump=bump)
    except EtcdFileError:
        return
    if fault:
        return
    try:
        assert items_of(scratch) == items_of(db / "member/snap/db")
    except BadPage as err:
        raise AssertionError(f"it was called right, and cannot be read: {err}") from err


@pytest.mark.versions
def test_the_last_write_was_a_transaction(made: Restored, tmp_path: Path) -> None:
    """Several records are of the last revision: the one that raises it comes behind them all, and is the first of its own."""
    if made.bumped is None:
        return  # this etcdutl raises nothing

    def ends_with_two(gateway: Gateway) -> None:
        puts = [{"request_put": {"key": b64(name), "value": b64("x")}} for name in ("a", "b")]
        gateway.call("/v3/kv/txn", {"success": puts})

    (member,) = cluster.write_configs(tmp_path / "one", 1, made.etcdutl.parent, "one")
    live(member, made.etcdutl.parent, ends_with_two)
    snapshot = member.data_dir / "member/snap/db"
    assert restore(made.etcdutl, snapshot, tmp_path / "raised", *BUMP) == 0
    assert restored.describe_mismatch(str(tmp_path / "raised/member/snap/db"), str(snapshot), bump=RAISED) == ""


@pytest.fixture(scope="module")
def grown(made: Restored, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A snapshot that was restored, and that etcd then wrote on to."""

    def writes(gateway: Gateway) -> None:
        for number in range(40):
            puts = [{"request_put": {"key": b64(f"k{number % 7}-{n}"), "value": b64("x" * 999)}} for n in range(2)]
            gateway.call("/v3/kv/txn", {"success": puts})
        gateway.call("/v3/kv/deleterange", {"key": b64("k3-1")})

    root = tmp_path_factory.mktemp("grown")
    (member,) = cluster.write_configs(root, 1, made.etcdutl.parent, "one")
    argv: list[str | Path] = [made.etcdutl, "snapshot", "restore", made.snapshot, "--skip-hash-check=true"]
    argv += ["--data-dir", member.data_dir, "--name", member.name, "--initial-cluster-token", "one"]
    argv += ["--initial-cluster", f"{member.name}={member.peer_url}", "--initial-advertise-peer-urls", member.peer_url]
    subprocess.run(argv, capture_output=True, timeout=60, check=True)
    live(member, made.etcdutl.parent, writes)
    return member.data_dir / "member/snap/db"


def test_a_db_that_etcd_wrote_on_to(made: Restored, grown: Path) -> None:
    """It holds all that it held; not the other way round."""
    assert restored.is_extension_of(str(grown), str(made.snapshot))
    assert restored.is_extension_of(str(grown), str(grown))
    assert not restored.is_extension_of(str(made.snapshot), str(grown))
    if made.bumped is not None:
        assert not restored.is_extension_of(str(made.bumped / "member/snap/db"), str(made.snapshot)), "it was raised"


@settings(max_examples=300, deadline=None)
@given(pick=st.data())
def test_whatever_is_changed_in_a_db_that_grew(made: Restored, grown: Path, scratch: Path, pick: st.DataObject) -> None:
    """It is only said to hold all where a full reading finds it sound, and its records are those that it had."""
    scratch.write_bytes(damaged(grown, pick))
    try:
        if not restored.is_extension_of(str(scratch), str(made.snapshot)):
            return
    except EtcdFileError:
        return
    assert verify.verify_db(str(scratch)).sound
    before, now = items_of(made.snapshot)[b"key"], items_of(scratch)[b"key"]
    assert now[: len(before)] == before
