"""A backup that is compacted past the disks' revision is matched to them by the keys that have not changed since."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest

from requorum.etcd.mvcc import dbfile, surviving_keys
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.hosts.etcd_programs import binaries, client
from requorum.survey import gather
from requorum.survey.readers import live_keys
from requorum.verdict import model
from requorum.verdict.decide import decide
from requorum.verdict.model import Verdict
from tests.survey.test_unusual_histories import Workload, run_workload

KEY = "00ff" * 16


@pytest.fixture
def disk_after(tmp_path: Path, etcd_dir: Path) -> Iterator[Callable[[Workload], Path]]:
    """``disk_after(workload)`` runs a workload on the same member each time, and returns a copy of its data dir."""
    (member,) = cluster.write_configs(tmp_path / "one", 1, etcd_dir, "one")

    def run(workload: Workload) -> Path:
        run_workload(member, etcd_dir, workload)
        copy = tmp_path / f"copy-{len(list(tmp_path.iterdir()))}"
        shutil.copytree(member.data_dir, copy)
        return copy

    yield run
    cluster.kill_processes_under(tmp_path)


def write_keys(gateway: Gateway, rng: Random, writes: int, *, kept: int = 30, suffix: str = "") -> None:
    """Write ``kept`` keys once, then make ``writes`` random puts and deletes on a small set of other keys."""
    for number in range(kept):
        gateway.call("/v3/kv/put", {"key": b64(f"kept/{number}/{rng.random()}"), "value": b64(f"once{suffix}")})
    for _ in range(writes):
        key = b64(f"busy/{rng.randrange(20)}")
        if rng.random() < 0.2:
            gateway.call("/v3/kv/deleterange", {"key": key})
        else:
            gateway.call("/v3/kv/put", {"key": key, "value": b64(f"{rng.random()}{suffix}")})


def compact(gateway: Gateway) -> None:
    """Compact up to the current revision."""
    gateway.call("/v3/kv/compaction", {"revision": str(gateway.revision()), "physical": True})


def write_and_compact(gateway: Gateway, rng: Random, writes: int) -> None:
    write_keys(gateway, rng, writes)
    compact(gateway)


def db_of(data_dir: Path) -> str:
    return str(data_dir / "member/snap/db")


def verdict_for(disk: Path, backup: Path) -> Verdict:
    """Return the verdict for one disk and one backup."""
    return decide(gather.survey_dirs([disk], in_full=True, snapshots=[backup]))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_unchanged_keys_match_an_earlier_db_unless_it_was_altered(
    disk_after: Callable[[Workload], Path], seed: int
) -> None:
    rng = Random(seed)
    stages = [disk_after(lambda gateway: write_keys(gateway, rng, 60)) for _ in range(3)]
    later = disk_after(lambda gateway: write_and_compact(gateway, rng, 150))
    for path in stages:
        facts = dbfile.read_facts(db_of(path))
        assert facts.revision < dbfile.read_facts(db_of(later)).compact_revision
        for revision in (facts.revision, facts.revision - rng.randrange(1, 60)):
            matched = surviving_keys.match_survivors(
                db_of(path), revision, KEY, surviving_keys.hash_survivors(db_of(later), revision, KEY)
            )
            assert (matched.missing, matched.kept >= 20, matched.same_timeline) == (0, True, True)
            assert 0 < matched.revision <= revision
        raw = Path(db_of(path)).read_bytes()
        assert b"once" in raw
        Path(db_of(path)).write_bytes(raw.replace(b"once", b"0nce"))
        hashes = surviving_keys.hash_survivors(db_of(later), facts.revision, KEY)
        altered = surviving_keys.match_survivors(db_of(path), facts.revision, KEY, hashes)
        assert altered.missing >= 30
        assert not altered.same_timeline


def test_live_member_matches_an_earlier_db_before_and_after_compaction(tmp_path: Path, etcd_dir: Path) -> None:
    """The keys span several pages of responses, and have all been rewritten since the earlier db was copied."""
    (member,) = cluster.write_configs(tmp_path / "one", 1, etcd_dir, "one")
    etcd_binaries, flags = binaries.find([etcd_dir]), client.client_flags(member.client_url, "", "", "")
    early = tmp_path / "early"
    served: dict[str, tuple[bytes, bool]] = {}

    def put(gateway: Gateway, name: str) -> None:
        for first in range(0, 2 * live_keys.PAGE_SIZE + 50, 100):
            puts = [{"request_put": {"key": b64(f"{name}/{first + n}"), "value": b64(name)}} for n in range(100)]
            gateway.call("/v3/kv/txn", {"success": puts})

    run_workload(member, etcd_dir, lambda gateway: put(gateway, "a"))
    shutil.copytree(member.data_dir, early)
    revision = dbfile.read_facts(db_of(early)).revision

    def rewrite_and_compact(gateway: Gateway) -> None:
        put(gateway, "a")
        put(gateway, "b")
        served["whole"] = live_keys.surviving_hashes(etcd_binaries, flags, revision, KEY, with_values=True)
        compact(gateway)
        served["left"] = live_keys.surviving_hashes(etcd_binaries, flags, revision, KEY)

    run_workload(member, etcd_dir, rewrite_and_compact)
    for name, (hashes, complete) in served.items():
        matched = surviving_keys.match_survivors(db_of(early), revision, KEY, hashes, complete=complete)
        assert (complete, matched.kept, matched.missing, matched.same_timeline) == (
            name == "whole",
            matched.live,
            0,
            True,
        )
        assert matched.live > 2 * live_keys.PAGE_SIZE


@pytest.mark.slow
def test_altered_value_is_distinguished_from_an_extra_write(disk_after: Callable[[Workload], Path]) -> None:
    """A different value indicates damage. A key that the other db never had is a write that could be lost."""
    image = disk_after(lambda gateway: write_keys(gateway, Random(4), 0))
    newer = disk_after(lambda gateway: write_keys(gateway, Random(5), 0, kept=1, suffix=" more"))
    revision = dbfile.read_facts(db_of(newer)).revision
    hashes = surviving_keys.hash_survivors(db_of(image), revision, KEY)
    matched = surviving_keys.match_survivors(db_of(newer), revision, KEY, hashes, complete=True)
    assert (matched.missing, matched.only_in_older, matched.same_timeline) == (0, 1, False)
    raw = Path(db_of(newer)).read_bytes()
    assert b"once more" in raw
    Path(db_of(newer)).write_bytes(raw.replace(b"once more", b"once m0re"))
    hashes = surviving_keys.hash_survivors(db_of(disk_after(lambda _: None)), revision, KEY)
    matched = surviving_keys.match_survivors(db_of(newer), revision, KEY, hashes, complete=True)
    assert (matched.missing, matched.only_in_older, matched.same_timeline) == (1, 1, True)


@pytest.mark.slow
def test_newer_backup_ranks_above_a_rolled_back_disk(disk_after: Callable[[Workload], Path]) -> None:
    rng = Random(1)
    early = disk_after(lambda gateway: write_keys(gateway, rng, 400, kept=100))
    later = disk_after(lambda gateway: write_and_compact(gateway, rng, 120))
    shutil.rmtree(later / "member/wal")  # it would be replayed
    shutil.rmtree(later.parent / "one")
    verdict = verdict_for(early, Path(db_of(later)))
    best = verdict.sources[0]
    assert best.kind == model.SNAPSHOT
    assert best.loss.known
    assert best.loss.unproven
    assert best.bump == 1_000_000_000
    ahead = dbfile.read_facts(db_of(later)).revision - dbfile.read_facts(db_of(early)).revision
    assert best.loss.at_most < ahead <= next(source for source in verdict.sources if source is not best).loss.at_most


@pytest.mark.slow
def test_backup_from_another_incarnation_makes_the_verdict_undecided(
    disk_after: Callable[[Workload], Path], tmp_path: Path
) -> None:
    """The cluster was re-bootstrapped with the same names, so the old backup has a higher revision but other records."""
    old = disk_after(lambda gateway: write_and_compact(gateway, Random(2), 300))
    shutil.rmtree(tmp_path / "one/m1/data")
    young = disk_after(lambda gateway: write_keys(gateway, Random(3), 60, suffix="new"))
    verdict = verdict_for(young, Path(db_of(old)))
    assert (verdict.rule, verdict.kind) == ("H", model.UNDECIDED)
    assert "another incarnation" in verdict.summary
    assert [source.loss.known for source in verdict.sources if source.kind == model.SNAPSHOT] == [False]


@pytest.mark.slow
def test_backup_without_comparable_records_has_an_unknown_loss(disk_after: Callable[[Workload], Path]) -> None:

    def busy(gateway: Gateway) -> None:
        for number in range(80):
            gateway.call("/v3/kv/put", {"key": b64(f"busy/{number % 5}"), "value": b64(str(number))})
        gateway.call("/v3/kv/deleterange", {"key": b64("busy/"), "range_end": b64("busy0")})

    early = disk_after(busy)

    def busy_and_compact(gateway: Gateway) -> None:
        busy(gateway)
        compact(gateway)

    later = disk_after(busy_and_compact)
    assert not surviving_keys.hash_survivors(db_of(later), dbfile.read_facts(db_of(early)).revision, KEY)
    source = next(source for source in verdict_for(early, Path(db_of(later))).sources if source.kind == model.SNAPSHOT)
    assert not source.loss.known
    assert "may be incomplete or from another incarnation" in source.loss.unproven
