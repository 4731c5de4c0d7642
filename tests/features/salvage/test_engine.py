"""Salvage one db that a real etcd wrote, after damaging it in chosen and in random ways."""

import hashlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from itertools import combinations, pairwise
from pathlib import Path
from random import Random

import pytest

from requorum.etcd import messages, protowire
from requorum.etcd.bolt import bbolt
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.features.salvage.combine import combine
from requorum.features.salvage.model import BucketState, NothingToSalvage, SalvageResult, main_of
from requorum.features.salvage.read import buckets, pages, values
from requorum.features.salvage.read.examine import examine, examine_file
from requorum.features.salvage.read.keytree import KeyTree
from requorum.features.salvage.read.remains import Spool
from requorum.features.salvage.write.snapshot import write_snapshot

COMMITS = 5
PAGE = os.sysconf("SC_PAGE_SIZE")


def salvage_alone(db: Path, target: Path, **options: bool) -> SalvageResult:
    """Write what survives in a db, without any repair."""
    with examine(db, **options) as remains:
        return write_snapshot(remains, target)


def contents(path: Path) -> dict[bytes, dict[bytes, bytes]]:
    with bbolt.Bolt(str(path)) as bolt:
        return {
            bytes(top.key): {bytes(item.key): bytes(item.value) for item in bolt.items(bbolt.bucket_of(top, 0))}
            for top in bolt.items(bolt.root_bucket())
        }


def live(records: dict[bytes, bytes]) -> dict[bytes, bytes]:
    newest = {messages.decode_key_value(value).key: key for key, value in records.items()}
    return {name: key for name, key in newest.items() if len(key) == 17}


class Case:
    """A copy of a db to damage, and what it held."""

    def __init__(self, source: Path, work: Path) -> None:
        self.raw = bytearray(source.read_bytes())
        self.before = contents(source)
        self.db, self.target = work / "db", work / "salvaged"
        with bbolt.Bolt(str(source)) as bolt:
            self.meta = bolt.meta
            self.roots = {name: bolt.bucket(name).root for name in self.before}
            self.leaves = {name: list(bolt.leaves(bolt.bucket(name))) for name in self.before}

    def zero(self, *pgids: int) -> None:
        for pgid in pgids:
            self.raw[pgid * PAGE : (pgid + 1) * PAGE] = bytes(PAGE)

    def zero_all(self, text: bytes) -> None:
        while (offset := self.raw.find(text)) >= 0:
            self.zero(offset // PAGE)

    def inside_large_value(self) -> int:
        """Return a page in the middle of the newest value of /large, and erase the value's other copies."""
        (leaf,) = (leaf for leaf in self.leaves[b"key"] if b"new text" in leaf.data)
        self.zero_all(b"new text")
        self.raw[leaf.pgid * PAGE : leaf.pgid * PAGE + len(leaf.data)] = leaf.data
        return leaf.pgid + leaf.data.index(b"new text") // PAGE + 2

    def run(self, **options: bool) -> SalvageResult:
        self.db.write_bytes(self.raw)
        result = salvage_alone(self.db, self.target, **options)
        self.after = contents(self.target)
        return result

    def check(self, result: SalvageResult) -> None:
        """Assert that nothing is invented, and that every difference is reported."""
        old, new = self.before[b"key"], self.after[b"key"]
        assert list(new) == sorted(new)
        assert not [key for key in new if old.get(key, new[key]) != new[key]]
        for key in old.keys() - new.keys():
            in_gap = any(gap.low <= key < gap.high for gap in result.gaps)
            assert in_gap or (result.rolled_back and main_of(key) > result.revision)
        assert result.revision >= main_of(max(old)) or result.revision_may_be_lower
        if result.rolled_back:
            return
        truth = live(old)
        for name, key in live(new).items():
            assert truth.get(name) == key or name in (result.stale_keys if name in truth else result.resurrected_keys)
        for name, state in result.buckets.items():
            assert not state.exact or self.after[name.encode()] == self.before[name.encode()]


@pytest.fixture(scope="module")
def written(etcd_dir: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A compacted db with freed pages, deletions, large values, leases and users."""
    root, rng = tmp_path_factory.mktemp("engine"), Random(1)
    (member,) = cluster.write_configs(root, 1, etcd_dir, "engine")
    with member.config.open("a") as config:
        config.write(
            "bcrypt-cost: 4\nbackend-batch-limit: 7\nbackend-batch-interval: 3600000000000\nunsafe-no-fsync: true\n"
        )
    running = cluster.start([member], etcd_dir)
    gateway = Gateway(member.client_url, timeout=60)

    def put(key: str, value: str, lease: int = 0) -> None:
        gateway.call("/v3/kv/put", {"key": b64(key), "value": b64(value), "lease": lease})

    try:
        for lease in range(1, 41):
            gateway.call("/v3/lease/grant", {"ID": lease, "TTL": 9999})
        for name in ("root", *(f"user{n}" for n in range(12))):
            gateway.call("/v3/auth/user/add", {"name": name, "password": "old"})
        gateway.call("/v3/auth/role/add", {"name": "root"})
        gateway.call("/v3/auth/user/grant", {"user": "root", "role": "root"})
        gateway.call("/v3/auth/user/changepw", {"name": "root", "password": "new"})
        put("/leased", "x", 7)
        for number in range(300):
            put(f"/k/{rng.randrange(120):03}", f"value {number} " * rng.choice((1, 20, 40, 200)))
            if number % 40 == 9:
                first = rng.randrange(110)
                gateway.call(
                    "/v3/kv/deleterange", {"key": b64(f"/k/{first:03}"), "range_end": b64(f"/k/{first + 9:03}")}
                )
            if number in (230, 250):
                put("/large", ("old text" if number == 230 else "new text") * (PAGE // 2))
            if number == 280:
                gateway.call("/v3/kv/compaction", {"revision": 200, "physical": True})
        gateway.call("/v3/kv/deleterange", {"key": b64("/k/110"), "range_end": b64("/k/120")})
        for commit in range(COMMITS):
            for _ in range(3):
                put(f"/k/{rng.randrange(120):03}", "late" * 40)
            gateway.call("/v3/lease/grant", {"ID": 100 + commit, "TTL": 9999})
            gateway.call("/v3/maintenance/hash", {})  # forces a commit
            shutil.copyfile(member.data_dir / "member/snap/db", member.data_dir / f"member/snap/db.{commit}")
    finally:
        gateway.close()
        cluster.kill_at_once(running)
    yield member.data_dir / "member/snap/db"
    shutil.rmtree(member.data_dir / "member/wal")


@pytest.fixture
def case(written: Path, tmp_path: Path) -> Case:
    return Case(written, tmp_path)


def test_an_intact_db_becomes_a_private_snapshot_with_the_same_contents(case: Case) -> None:
    assert case.run().lossless
    assert case.after == case.before
    raw = case.target.read_bytes()
    assert hashlib.sha256(raw[:-32]).digest() == raw[-32:]
    assert case.target.stat().st_mode & 0o777 == 0o600
    steps: list[int] = []
    assert combine([case.db], [], case.target, progress=steps.append).result.sha256 == raw[-32:].hex()
    assert sum(steps) == len(case.raw)


@pytest.mark.parametrize("slots", [(0,), (1,), (0, 1)])
def test_lost_meta_pages_cost_no_record(case: Case, slots: tuple[int, ...]) -> None:
    case.zero(*slots)
    result = case.run()
    case.check(result)
    assert result.consistent_index
    assert not result.gaps
    assert case.after[b"key"] == case.before[b"key"]


def test_a_lost_branch_costs_no_record(case: Case) -> None:
    case.zero(case.roots[b"key"])
    case.check(case.run())
    assert case.after[b"key"].keys() >= case.before[b"key"].keys()


def test_a_lost_root_is_announced(case: Case) -> None:
    case.zero(case.meta.root)
    assert case.run().revision_may_be_lower
    assert not case.run(keep_newest=True).lossless
    assert case.after[b"key"] == case.before[b"key"]


@pytest.mark.parametrize("kind", ["zeros", "noise", "reused"])
def test_a_damaged_overflow_page_costs_only_its_record(case: Case, kind: str) -> None:
    pgid = case.inside_large_value()
    content = {"zeros": bytes(PAGE), "noise": Random(1).randbytes(PAGE), "reused": case.leaves[b"key"][0].data[:PAGE]}
    case.raw[pgid * PAGE : (pgid + 1) * PAGE] = content[kind]
    result = case.run()
    case.check(result)
    assert (result.stale_keys, result.resurrected_keys) == ((b"/large",), ())
    assert len(case.after[b"key"]) == len(case.before[b"key"]) - 1


def test_a_record_on_an_unreadable_block_is_left_out(case: Case) -> None:
    pgid = case.inside_large_value()
    case.db.write_bytes(case.raw)
    with case.db.open("rb") as opened:
        file = pages.PageFile(opened.fileno())
        file.bad_blocks.starts.add(pgid * PAGE)
        kept = dict(examine_file(file, Spool(None)).records())
    assert kept == {key: value for key, value in case.before[b"key"].items() if b"new text" not in value}


def test_lost_authentication_data_is_reported(case: Case) -> None:
    case.zero(case.roots[b"authUsers"])
    assert not case.run().auth.exact
    case.zero_all(b"authRevision")
    result = case.run()
    assert (result.auth_enabled, result.auth, result.consistent_index) == (None, BucketState.LOST, 0)


def test_a_changed_byte_in_a_snapshot_is_reported(case: Case) -> None:
    case.run()
    case.raw = bytearray(case.target.read_bytes().replace(b"new text", b"new test", 1))
    assert case.run().checksum_mismatch


@pytest.mark.parametrize("roots_survive", [True, False])
def test_etcd_serves_a_key_whose_lease_is_lost(case: Case, etcd_dir: Path, run_alone, roots_survive: bool) -> None:
    case.zero_all(case.before[b"lease"][(7).to_bytes(8, "big")])
    case.zero(case.leaves[b"key"][-9].pgid)
    if not roots_survive:
        case.zero_all(b"authRevision")
    result = case.run()
    assert result.lost_leases == (7,)
    tool = etcd_dir / ("etcdutl" if (etcd_dir / "etcdutl").exists() else "etcdctl")
    restored = case.db.with_name("restored")
    for args in (["status", case.target], ["restore", case.target, "--data-dir", restored]):
        subprocess.run([tool, "snapshot", *args], check=True, timeout=60)
    with run_alone(restored, case.db.with_name("alone")) as gateway:
        assert (len(list(gateway.read_all())), gateway.revision()) == (result.live_keys, result.revision)
        gateway.call("/v3/kv/put", {"key": b64("/leased"), "value": b64("y")})
        gateway.call("/v3/kv/deleterange", {"key": b64("/"), "range_end": b64("0")})
        gateway.call("/v3/kv/compaction", {"revision": gateway.revision(), "physical": True})
        assert not list(gateway.read_all())


@pytest.mark.parametrize("raw", [b"", bytes(9000), Random(1).randbytes(9000)], ids=["empty", "zeros", "noise"])
def test_a_file_without_records_leaves_no_output(tmp_path: Path, raw: bytes) -> None:
    (tmp_path / "db").write_bytes(raw)
    with pytest.raises(NothingToSalvage):
        salvage_alone(tmp_path / "db", tmp_path / "out")
    assert [path.name for path in tmp_path.iterdir()] == ["db"]


def damage_at_random(case: Case, rng: Random) -> None:
    raw, hwm = case.raw, case.meta.hwm
    special = [0, 1, case.meta.root, *filter(None, case.roots.values()), case.leaves[b"key"][-1].pgid]
    for _ in range(rng.randint(1, 3)):
        start = PAGE * rng.choice([rng.choice(special), rng.randrange(hwm)])
        kind = rng.randrange(4)
        if kind == 0:
            start = PAGE * rng.choice([rng.choice(special), rng.choice(case.leaves[b"key"]).pgid])
            raw[start + rng.randrange(32)] ^= 1 << rng.randrange(8)
        elif kind == 1:
            raw[start : start + PAGE] = rng.choice(case.leaves[b"key"]).data[:PAGE]
        else:
            size = rng.choice((512, PAGE))
            start += rng.randrange(0, PAGE, size)
            raw[start : start + size] = bytes(size) if kind == 2 else rng.randbytes(size)
    if rng.random() < 0.1:
        del raw[rng.randrange(hwm * PAGE // 4, hwm * PAGE) :]


@pytest.mark.slow
def test_random_damage_invents_nothing_and_hides_no_loss(case: Case) -> None:
    intact = bytes(case.raw)
    for seed in range(150):
        print("seed", seed)
        case.raw = bytearray(intact)
        damage_at_random(case, Random(seed))
        case.check(case.run(keep_newest=bool(seed % 2)))


def test_binary_data_in_a_value_is_not_taken_for_damage_at_any_alignment() -> None:
    rng = Random(1)
    for start in range(64, 64 + values.SECTOR):
        secret = b"metadata" * 30 + protowire.bytes_field(2, rng.randbytes(1024)) + b"\x1a\x06Opaque"
        for value in (secret, b"k8s:enc:aescbc:v1:key1:" + rng.randbytes(1024), bytes(2048)):
            assert values.assess(bytes(start) + value, start, start + len(value), PAGE) == values.SOUND


@pytest.mark.parametrize("committed", [False, True])
def test_a_partly_written_commit_never_parts_the_records_from_the_index(
    written: Path, tmp_path: Path, committed: bool
) -> None:
    """Write each subset of a commit's pages without its meta page, or the meta page and all pages but one."""
    cases = [Case(written.with_suffix(f".{commit}"), tmp_path) for commit in range(COMMITS)]
    by_index = {main_of(case.before[b"meta"][b"consistent_index"]): case.before[b"key"] for case in cases}
    for old, new in pairwise(cases[2:]):
        intact = bytes(old.raw).ljust(len(new.raw), b"\0")
        spans = [slice(pgid * PAGE, (pgid + 1) * PAGE) for pgid in range(2, new.meta.hwm)]
        changed = [span for span in spans if intact[span] != new.raw[span]]
        for count in [len(changed) - 1] if committed else range(len(changed) + 1):
            for subset in combinations(changed, count):
                old.raw = bytearray(intact)
                for span in (*subset, slice(0, 2 * PAGE * committed)):
                    old.raw[span] = new.raw[span]
                result = old.run()
                if truth := by_index.get(result.consistent_index):
                    assert max(old.after[b"key"]) <= max(truth)
                    assert not result.exact or old.after[b"key"] == truth
                assert not result.lossless or old.after[b"key"] == (new if committed else old).before[b"key"]


def test_the_index_of_a_root_that_two_later_roots_follow_is_not_trusted(written: Path, tmp_path: Path) -> None:
    """The write of the newest root was lost, and its page still holds the root of an early commit."""
    early, *_, freed, _, case = (Case(written.with_suffix(f".{commit}"), tmp_path) for commit in range(COMMITS))
    for pgid, source in ((case.meta.root, early), (case.meta.hwm, freed)):
        root = source.raw[source.meta.root * PAGE :][:PAGE]
        case.raw[pgid * PAGE : (pgid + 1) * PAGE] = pgid.to_bytes(8, "little") + root[8:]
    result = case.run()
    assert result.rolled_back
    assert result.consistent_index != main_of(early.before[b"meta"][b"consistent_index"])


def test_a_record_from_the_older_tree_is_compared_with_its_copies(written: Path, tmp_path: Path) -> None:
    old, case = (Case(written.with_suffix(f".{commit}"), tmp_path) for commit in (COMMITS - 2, COMMITS - 1))
    case.raw[case.raw.index(b"latelate", old.leaves[b"key"][-1].pgid * PAGE)] ^= 1
    case.zero(case.roots[b"key"])
    result = case.run()
    (altered,) = case.after[b"key"].items() - case.before[b"key"].items()
    assert messages.decode_key_value(altered[1]).key in result.unverified_keys


def test_two_processes_find_the_same_as_one(case: Case) -> None:
    intact = bytes(case.raw)
    for seed in range(25):
        case.raw = bytearray(intact)
        case.zero(*(leaf.pgid for leaf in Random(seed).sample(case.leaves[b"key"], 8)))
        damage_at_random(case, Random(seed))
        case.db.write_bytes(case.raw)
        with case.db.open("rb") as opened:
            file = pages.PageFile(opened.fileno())
            root = buckets.read_root(file, case.meta.root)
            trees = KeyTree(file, root).walk(), KeyTree(file, root).walk(parallel_from=0)
        one, two = (vars(tree) | {"pieces": list(tree.pieces.between()), "_hole": None} for tree in trees)
        assert one == two


def test_one_bit_in_an_element_table_loses_at_most_the_last_users(case: Case) -> None:
    (leaf,) = case.leaves[b"authUsers"]
    users = case.before[b"authUsers"]
    for bit in range(8 * 16 * (leaf.elements + 1)):
        raw = bytearray(leaf.data)
        raw[bit // 8] ^= 1 << bit % 8
        items, whole = buckets.leaf_items("authUsers", bytes(raw))
        assert items.items() <= users.items()
        assert len(items) >= len(users) - (0 if whole else 2)
        assert b"root" in items


def test_roots_with_the_same_index_dispute_the_buckets_that_differ(case: Case) -> None:
    root = case.raw[case.meta.root * PAGE : (case.meta.root + 1) * PAGE]
    root[:8] = case.meta.hwm.to_bytes(8, "little")
    root[root.index(b"authRevision") + 19] -= 1
    case.raw[case.meta.hwm * PAGE :] = root
    case.zero(0, 1)
    assert case.run().auth is BucketState.STALE
    assert case.after == case.before
