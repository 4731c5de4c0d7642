"""A restore's WAL and .snap file do not depend on the data, and its db can be verified against the snapshot."""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.bolt.editing import Edit
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile, emptydb, restored, verify
from requorum.etcd.raft import snapfile
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.hosts.system import files
from tests.survey.test_unusual_histories import run_workload

MEMBERS = [f"m{n}=https://10.0.0.{n}:2380" for n in (1, 2, 3)]
BUMP_SIZE = 1_000_000
BUMP_FLAGS = ("--bump-revision", str(BUMP_SIZE), "--mark-compacted")
PAGE = 4096
Items = dict[bytes, list[tuple[bytes, bytes]]]


@dataclass(frozen=True)
class Restored:
    """A snapshot, restored without and with a revision bump. ``bumped`` is None if etcdutl does not support it."""

    etcdutl: Path
    snapshot: Path
    plain: Path
    bumped: Path | None


def restore(etcdutl: Path, snapshot: Path, target: Path, *flags: str, name: str = "m2") -> int:
    """Restore a snapshot as one of three members, and return the exit code."""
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
    argv += ["--initial-cluster", ",".join(MEMBERS), "--initial-cluster-token", "t", *flags]
    argv += ["--initial-advertise-peer-urls", MEMBERS[int(name[1:]) - 1].partition("=")[2]]
    return subprocess.run(argv, capture_output=True, timeout=60, check=False).returncode


@pytest.fixture(scope="module")
def restores(etcd_dir: Path, crashed: Path, tmp_path_factory: pytest.TempPathFactory) -> Restored:
    """A crashed member's db, restored."""
    root = tmp_path_factory.mktemp("restored")
    etcdutl, snapshot = etcd_dir / "etcdutl", crashed / "m1/data/member/snap/db"
    assert restore(etcdutl, snapshot, root / "plain") == 0
    usage = subprocess.run([etcdutl, "snapshot", "restore", "--help"], capture_output=True, text=True, check=True)
    can_bump = "--bump-revision" in usage.stdout
    if can_bump:
        assert restore(etcdutl, snapshot, root / "bumped", *BUMP_FLAGS) == 0
    return Restored(etcdutl, snapshot, root / "plain", root / "bumped" if can_bump else None)


def files_except_db(data_dir: Path) -> dict[str, object]:
    """Return the contents of a data dir's files except the db. A .snap is parsed, because 3.6 varies its member order."""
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
def test_restored_wal_and_snap_do_not_depend_on_the_data(restores: Restored, tmp_path: Path, name: str) -> None:
    empty = tmp_path / "empty.db"
    empty.write_bytes(emptydb.content())
    assert restore(restores.etcdutl, empty, tmp_path / "empty", name=name) == 0
    assert restore(restores.etcdutl, restores.snapshot, tmp_path / "full", name=name) == 0
    files = files_except_db(tmp_path / "empty")
    assert sorted(Path(file).suffix for file in files) == [".snap", ".wal"]
    assert files == files_except_db(tmp_path / "full")
    if restores.bumped is not None and name == "m2":
        assert files == files_except_db(restores.bumped)


def test_correct_restore_matches_and_an_unexpected_bump_does_not(restores: Restored) -> None:
    db = restores.plain / "member/snap/db"
    assert restored.describe_mismatch(str(db), str(restores.snapshot), bump=0) == ""
    assert db.read_bytes() != restores.snapshot.read_bytes()[: db.stat().st_size], "a restore changes the members"
    if restores.bumped is not None:
        facts = dbfile.read_facts(str(restores.bumped / "member/snap/db"))
        assert (facts.bumped, facts.last_revision - BUMP_SIZE) == (BUMP_SIZE, dbfile.read_facts(str(db)).last_revision)
        bumped = str(restores.bumped / "member/snap/db")
        assert restored.describe_mismatch(bumped, str(restores.snapshot), bump=BUMP_SIZE) == ""
        assert "not in the snapshot" in restored.describe_mismatch(bumped, str(restores.snapshot), bump=0)


@pytest.mark.parametrize(("version", "term"), [(b"3.4.0", 0), (b"3.5.0", 1), (b"", 1)])
def test_db_term_is_ignored_for_etcd_3_4(restores: Restored, tmp_path: Path, version: bytes, term: int) -> None:
    """etcdutl and an earlier requorum write a term into the db, but etcd 3.4 never updates it."""
    db = tmp_path / "db"
    db.write_bytes((restores.plain / "member/snap/db").read_bytes())
    with Bolt(str(db)) as bolt:
        edit = Edit(bolt)
        edit.replace(b"meta", edit.read(b"meta") | {b"term": (1).to_bytes(8, "big")})
        edit.replace(b"cluster", edit.read(b"cluster") | {b"clusterVersion": version})
        for offset, pages in edit.finish():
            files.write_at(db, offset, pages)
    assert dbfile.read_facts(str(db)).term == term


def test_restore_of_another_snapshot_names_the_missing_bucket(restores: Restored, tmp_path: Path) -> None:
    empty = tmp_path / "empty.db"
    empty.write_bytes(emptydb.content())
    assert restore(restores.etcdutl, empty, tmp_path / "empty") == 0
    fault = restored.describe_mismatch(str(tmp_path / "empty/member/snap/db"), str(restores.snapshot), bump=BUMP_SIZE)
    assert "bucket 'auth'" in fault or "bucket 'alarm'" in fault


def test_truncated_db_is_detected(restores: Restored, tmp_path: Path) -> None:
    raw = used_pages(restores.plain / "member/snap/db")
    short = tmp_path / "db"
    for pages in (0, 1, 2, 3, 10, len(raw) // PAGE - 1):
        short.write_bytes(raw[: pages * PAGE])
        if pages < 1:
            with pytest.raises(EtcdFileError):
                restored.describe_mismatch(str(short), str(restores.snapshot), bump=0)
        else:
            assert "is truncated" in restored.describe_mismatch(str(short), str(restores.snapshot), bump=0)


def mismatch_after_edit(restores: Restored, db: Path, old: bytes, new: bytes, tmp_path: Path) -> str:
    """Replace bytes in a copy of a restored db, and return the reported mismatch."""
    raw = used_pages(db / "member/snap/db")
    assert old in raw
    other = tmp_path / "db"
    other.write_bytes(raw.replace(old, new))
    return restored.describe_mismatch(
        str(other), str(restores.snapshot), bump=BUMP_SIZE if db is restores.bumped else 0
    )


def test_renamed_bucket_is_reported_missing(restores: Restored, tmp_path: Path) -> None:
    """This includes an empty bucket, and one that the restore rewrites."""
    assert "missing" in mismatch_after_edit(restores, restores.plain, b"members_removed", b"members_removee", tmp_path)
    assert "missing" in mismatch_after_edit(restores, restores.plain, b"authUsers", b"authUserz", tmp_path)


@pytest.mark.versions
def test_wrong_revision_bump_is_detected(restores: Restored, tmp_path: Path) -> None:
    """A wrong bump could reuse revisions that clients have seen, or exhaust the revision range."""
    assert restores.bumped is not None, "this etcdutl has no --bump-revision"
    with Bolt(str(restores.bumped / "member/snap/db")) as bolt:
        *_, last = bolt.items(restored._buckets(bolt)[b"key"])
        key = bytes(last.key)
    for other in (bytes([key[0] | 0x40]) + key[1:], key[:8] + b"-" + key[9:]):
        assert "not in the snapshot" in mismatch_after_edit(restores, restores.bumped, key, other, tmp_path)
    plain = str(restores.plain / "member/snap/db")
    assert "was not bumped" in restored.describe_mismatch(plain, str(restores.snapshot), bump=BUMP_SIZE)


def used_pages(path: Path) -> bytes:
    """Return a db's pages, without the unused space that bbolt allocates at the end of the file."""
    with Bolt(str(path)) as bolt:
        return path.read_bytes()[: bolt.meta.size]


def items_of(path: Path) -> Items:
    """Return the items of every bucket that a restore does not rewrite."""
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
    """A file that each Hypothesis example overwrites."""
    return tmp_path_factory.mktemp("flipped") / "db"


def damaged(path: Path, pick: st.DataObject) -> bytearray:
    """Return a db's contents with random bytes overwritten, or random pages swapped or duplicated."""
    raw = bytearray(used_pages(path))
    pages = len(raw) // PAGE
    page = st.integers(0, pages - 1)
    for _ in range(pick.draw(st.integers(1, 3))):
        kind = pick.draw(st.sampled_from(["bytes", "header", "swap", "copy"]))
        start, other = pick.draw(page) * PAGE, pick.draw(page) * PAGE
        if kind in ("bytes", "header"):
            offset = start + pick.draw(st.integers(0, 60 if kind == "header" else PAGE - 1))
            new = pick.draw(st.binary(min_size=1, max_size=12))[: len(raw) - offset]
            raw[offset : offset + len(new)] = new
        else:
            first, second = bytes(raw[start : start + PAGE]), bytes(raw[other : other + PAGE])
            raw[other : other + PAGE] = first
            if kind == "swap":
                raw[start : start + PAGE] = second
    return raw


@pytest.mark.slow
@settings(max_examples=300)
@given(pick=st.data())
def test_random_damage_is_detected_unless_all_items_are_intact(
    restores: Restored, scratch: Path, pick: st.DataObject
) -> None:
    db = restores.plain if restores.bumped is None or pick.draw(st.booleans()) else restores.bumped
    scratch.write_bytes(damaged(db / "member/snap/db", pick))
    bump = BUMP_SIZE if db is restores.bumped else 0
    try:
        fault = restored.describe_mismatch(str(scratch), str(restores.snapshot), bump=bump)
    except EtcdFileError:
        return
    if fault:
        return
    try:
        assert items_of(scratch) == items_of(db / "member/snap/db")
    except BadPage as err:
        raise AssertionError(f"the db was accepted, but cannot be read: {err}") from err


@pytest.mark.versions
def test_bump_is_accepted_after_a_multi_key_transaction(restores: Restored, tmp_path: Path) -> None:
    """The bump record follows all records of the last revision, and is the first of its own revision."""
    if restores.bumped is None:
        return  # this etcdutl has no --bump-revision

    def ends_with_two(gateway: Gateway) -> None:
        puts = [{"request_put": {"key": b64(name), "value": b64("x")}} for name in ("a", "b")]
        gateway.call("/v3/kv/txn", {"success": puts})

    (member,) = cluster.write_configs(tmp_path / "one", 1, restores.etcdutl.parent, "one")
    run_workload(member, restores.etcdutl.parent, ends_with_two)
    snapshot = member.data_dir / "member/snap/db"
    assert restore(restores.etcdutl, snapshot, tmp_path / "raised", *BUMP_FLAGS) == 0
    assert restored.describe_mismatch(str(tmp_path / "raised/member/snap/db"), str(snapshot), bump=BUMP_SIZE) == ""


@pytest.fixture(scope="module")
def grown(restores: Restored, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A db that was restored from the snapshot and then received more writes."""

    def writes(gateway: Gateway) -> None:
        for number in range(40):
            puts = [{"request_put": {"key": b64(f"k{number % 7}-{n}"), "value": b64("x" * 999)}} for n in range(2)]
            gateway.call("/v3/kv/txn", {"success": puts})
        gateway.call("/v3/kv/deleterange", {"key": b64("k3-1")})

    root = tmp_path_factory.mktemp("grown")
    (member,) = cluster.write_configs(root, 1, restores.etcdutl.parent, "one")
    argv: list[str | Path] = [restores.etcdutl, "snapshot", "restore", restores.snapshot, "--skip-hash-check=true"]
    argv += ["--data-dir", member.data_dir, "--name", member.name, "--initial-cluster-token", "one"]
    argv += ["--initial-cluster", f"{member.name}={member.peer_url}", "--initial-advertise-peer-urls", member.peer_url]
    subprocess.run(argv, capture_output=True, timeout=60, check=True)
    run_workload(member, restores.etcdutl.parent, writes)
    return member.data_dir / "member/snap/db"


def test_db_with_later_writes_extends_its_snapshot(restores: Restored, grown: Path) -> None:
    assert restored.is_extension_of(str(grown), str(restores.snapshot))
    assert restored.is_extension_of(str(grown), str(grown))
    assert not restored.is_extension_of(str(restores.snapshot), str(grown))
    if restores.bumped is not None:
        assert not restored.is_extension_of(str(restores.bumped / "member/snap/db"), str(restores.snapshot)), (
            "bumped revision"
        )


@pytest.mark.slow
@settings(max_examples=300)
@given(pick=st.data())
def test_damaged_db_extends_its_snapshot_only_if_sound_and_complete(
    restores: Restored, grown: Path, scratch: Path, pick: st.DataObject
) -> None:
    scratch.write_bytes(damaged(grown, pick))
    try:
        if not restored.is_extension_of(str(scratch), str(restores.snapshot)):
            return
    except EtcdFileError:
        return
    assert verify.verify_db(str(scratch)).sound
    before, now = items_of(restores.snapshot)[b"key"], items_of(scratch)[b"key"]
    assert now[: len(before)] == before
