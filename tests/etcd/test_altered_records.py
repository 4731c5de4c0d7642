"""Damage in the only db that is left, when no WAL covers the whole history."""

import hashlib
import os
import shutil
import subprocess
from pathlib import Path
from random import Random

import pytest

from requorum.etcd import messages
from requorum.etcd.bolt import bbolt
from requorum.etcd.mvcc import remnants, verify
from requorum.etcd.wal import chain, waldir
from requorum.features.rehearsal import cluster, damage
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.survey import gather
from requorum.verdict import model
from requorum.verdict.decide import decide
from tests.etcd.test_wal_alignment import set_index
from tests.survey.test_unusual_histories import run_workload

DB = "member/snap/db"


def value(number: int) -> str:
    """Return the value of the Nth write."""
    return hashlib.sha256(b"%d" % number).hexdigest()


def create(gateway: Gateway, numbers: range) -> None:
    """Create keys with conditional writes. Before each, fail to create the previous key again."""
    for number in numbers:
        for key, text in ((b64(f"k{number - 1}"), "too late"), (b64(f"k{number}"), value(number))):
            absent = {"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": 0}
            put = {"request_put": {"key": key, "value": b64(text)}}
            gateway.call("/v3/kv/txn", {"compare": [absent], "success": [put]})


@pytest.fixture(scope="module")
def history(tmp_path_factory: pytest.TempPathFactory, etcd_dir: Path) -> Path:
    """A backup with writes 0 to 19, and a member restored from it, after write 59 (``early``) and 69 (``late``)."""
    root = tmp_path_factory.mktemp("history")
    (member,) = cluster.write_configs(root, 1, etcd_dir, "history")
    run_workload(member, etcd_dir, lambda gateway: create(gateway, range(20)))
    content = (member.data_dir / DB).read_bytes()
    (root / "backup.db").write_bytes(content + hashlib.sha256(content).digest())
    shutil.rmtree(member.data_dir)
    flags = [f"--data-dir={member.data_dir}", f"--name={member.name}"]
    flags += [f"--initial-cluster={member.name}={member.peer_url}", f"--initial-advertise-peer-urls={member.peer_url}"]
    subprocess.run([etcd_dir / "etcdutl", "snapshot", "restore", root / "backup.db", *flags], check=True, timeout=60)
    run_workload(member, etcd_dir, lambda gateway: create(gateway, range(20, 60)))
    copy(member.data_dir, root / "early")
    run_workload(member, etcd_dir, lambda gateway: create(gateway, range(60, 70)))
    run_workload(member, etcd_dir, lambda _: None)  # so that both meta pages cover every write
    copy(member.data_dir, root / "late")
    return root


def copy(source: Path, target: Path) -> Path:
    """Copy a data dir, and return the copy."""
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True, timeout=60)
    return target


def flip(db: Path, number: int) -> None:
    """Change one byte of the Nth write's value."""
    original = value(number).encode()
    db.write_bytes(db.read_bytes().replace(original, b"X" + original[1:]))


def damage_entry(data_dir: Path, number: int) -> None:
    """Make the WAL entry of the Nth write unreadable."""
    records = waldir.records_of(str(data_dir / "member/wal"))
    record = next(
        found for found in records if found.type == chain.ENTRY and value(number).encode() in bytes(found.data)
    )
    damage.flip_bit(record.path, record.end - 40, Random(1))


def is_altered(*dirs: Path, snapshots: tuple[Path, ...] = ()) -> bool:
    """Return whether a survey finds an altered record in a member's db."""
    dbs = [member.sound_db for member in gather.survey_dirs(dirs, in_full=True, snapshots=snapshots).members]
    return any(db and db.known_footing and db.known_footing.kind == "altered" for db in dbs)


@pytest.mark.parametrize("number", [20, 22, 29, 31, 35, 41])
def test_flip_is_found_around_wal_gaps(history: Path, tmp_path: Path, number: int) -> None:
    data_dir = copy(history / "late", tmp_path / "a")
    damage_entry(data_dir, 40)
    damage_entry(data_dir, 30)
    assert not is_altered(data_dir)
    flip(data_dir / DB, number)
    assert is_altered(data_dir)


def test_flip_inside_a_gap_is_found_with_another_wal(history: Path, tmp_path: Path) -> None:
    data_dir, peer = copy(history / "late", tmp_path / "a"), copy(history / "late", tmp_path / "b")
    os.remove(peer / DB)
    damage_entry(data_dir, 30)
    assert not is_altered(data_dir, peer)
    flip(data_dir / DB, 30)
    assert is_altered(data_dir, peer)


def test_flip_that_predates_the_wal_is_found_with_a_backup(history: Path, tmp_path: Path) -> None:
    data_dir, backups = copy(history / "late", tmp_path / "a"), (history / "backup.db",)
    assert not is_altered(history / "late", snapshots=backups)
    flip(data_dir / DB, 10)
    assert is_altered(data_dir, snapshots=backups)


@pytest.mark.parametrize("metas", [1, 2])
def test_flip_that_predates_the_wal_is_found_with_a_damaged_db(history: Path, tmp_path: Path, metas: int) -> None:
    intact, flipped, peer = (copy(history / "late", tmp_path / name) for name in "abc")
    with open(peer / DB, "r+b") as file:
        file.write(bytes(metas * os.sysconf("SC_PAGE_SIZE")))
    flip(flipped / DB, 10)
    assert not is_altered(intact, peer)
    assert is_altered(flipped, peer)
    flip(peer / DB, 11)  # the backup confirms the intact db
    flip(peer / DB, 30)  # the WAL does
    assert not is_altered(intact, peer, snapshots=(history / "backup.db",))


def test_a_record_that_is_marked_as_a_bucket_is_damage(history: Path, tmp_path: Path) -> None:
    """The status hash does not cover this flag, but etcd panics on it when it opens the db."""
    db = copy(history / "late", tmp_path / "data") / DB
    assert verify.verify_db(str(db)).sound
    with bbolt.Bolt(str(db)) as bolt:
        offset = next(bolt.leaves(bolt.bucket(b"key"))).pgid * bolt.meta.page_size
    with db.open("r+b") as file:
        file.seek(offset + bbolt.HEADER_SIZE)
        file.write(b"\1")
    assert [found.offset for found in verify.verify_db(str(db)).damage] == [offset]


@pytest.mark.slow
def test_remnants_survive_random_damage(history: Path, tmp_path: Path) -> None:
    rng, original = Random(1), (history / "late" / DB).read_bytes()
    for _ in range(200):
        content = bytearray(original)
        for page in range(0, len(content), 4096):
            content[page + rng.randrange(rng.choice((16, 64, 4096)))] = rng.randrange(256)
        (tmp_path / "db").write_bytes(content[: rng.randrange(2 * len(content))])
        assert all(main < 100 for main, *_ in remnants.read_puts(str(tmp_path / "db")))


@pytest.mark.parametrize("taken", ["early", "late"])
def test_flipped_bare_db_does_not_beat_a_sound_backup(history: Path, tmp_path: Path, taken: str) -> None:
    data_dir, content = copy(history / "late", tmp_path / "a"), (history / taken / DB).read_bytes()
    (tmp_path / "backup.db").write_bytes(content + hashlib.sha256(content).digest())
    shutil.rmtree(data_dir / "member/wal")
    flip(data_dir / DB, 10)
    verdict = decide(gather.survey_dirs([data_dir], in_full=True, snapshots=[tmp_path / "backup.db"]))
    if taken == "late":
        assert (verdict.kind, verdict.sources[0].kind) == (model.REBUILD, model.SNAPSHOT)
    else:
        assert verdict.kind == model.UNDECIDED


@pytest.mark.parametrize("end_is_found", [True, False])
def test_low_index_after_conditional_writes(history: Path, tmp_path: Path, end_is_found: bool) -> None:
    data_dir = copy(history / "late", tmp_path / "a")
    records = waldir.records_of(str(data_dir / "member/wal"))
    (last_write,) = (
        messages.decode_entry(found.data).index for found in records if value(69).encode() in bytes(found.data)
    )
    set_index(data_dir, 14)
    if not end_is_found:
        damage_entry(data_dir, 69)
    sources = decide(gather.survey_dirs([data_dir], in_full=end_is_found)).sources
    if end_is_found:
        assert sources[0].from_index == last_write
        assert sources[0].loss.proven_none
    else:
        assert {source.loss.unknown_code for source in sources} == {"db-contradicted"}


def test_flipped_base_without_a_checksum_is_not_confirmed(history: Path, tmp_path: Path) -> None:
    data_dir = copy(history / "late", tmp_path / "a")
    os.remove(data_dir / DB)
    intact, flipped = (Path(shutil.copy(history / "early" / DB, tmp_path / name)) for name in ("1.db", "2.db"))
    flip(flipped, 21)
    for base in (intact, flipped):
        fits = gather.survey_dirs([data_dir], in_full=True, snapshots=[base]).fits
        assert [fit.confirmed for fit in fits if fit.base.endswith(base.name)] == [base == intact]


def test_writes_that_only_a_damaged_db_has_count_as_lost(history: Path, tmp_path: Path) -> None:
    data_dir = copy(history / "early", tmp_path / "a")
    shutil.copy(history / "late" / DB, data_dir / DB)
    damage.newest_meta_flipped(data_dir, Random(1))
    verdict = decide(gather.survey_dirs([data_dir], in_full=True, snapshots=[history / "early" / DB]))
    assert verdict.sources[0].loss.at_most >= 10
    assert verdict.sources[0].loss.unproven
