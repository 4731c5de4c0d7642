"""A backup that is ahead of the disks, and compacted beyond all that they hold: what nobody has changed since ties it to them."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest

from requorum.etcd import binaries, client
from requorum.etcdfiles.mvcc import dbfile, surviving_keys
from requorum.rehearsal import cluster
from requorum.rehearsal.gateway import Gateway, b64
from requorum.survey import gather
from requorum.survey.readers import live_keys
from requorum.verdict import model
from requorum.verdict.decide import decide
from requorum.verdict.model import Verdict

from .test_other_lives import Life, live

KEY = "00ff" * 16


@pytest.fixture
def lives(tmp_path: Path, etcd_dir: Path) -> Iterator[Callable[[Life], Path]]:
    """``lives(life)``: a member lives so, and goes on when it is called again; a copy of its data dir."""
    (member,) = cluster.write_configs(tmp_path / "one", 1, etcd_dir, "one")

    def lived(life: Life) -> Path:
        live(member, etcd_dir, life)
        copy = tmp_path / f"copy-{len(list(tmp_path.iterdir()))}"
        shutil.copytree(member.data_dir, copy)
        return copy

    yield lived
    cluster.kill_processes_under(tmp_path)


def store(gateway: Gateway, rng: Random, writes: int, *, kept: int = 30, says: str = "") -> None:
    """Some keys that are written once, and others that are written and deleted again and again."""
    for number in range(kept):
        gateway.call("/v3/kv/put", {"key": b64(f"kept/{number}/{rng.random()}"), "value": b64(f"once{says}")})
    for _ in range(writes):
        key = b64(f"busy/{rng.randrange(20)}")
        if rng.random() < 0.2:
            gateway.call("/v3/kv/deleterange", {"key": key})
        else:
            gateway.call("/v3/kv/put", {"key": key, "value": b64(f"{rng.random()}{says}")})


def compact(gateway: Gateway) -> None:
    """All that was overwritten or deleted goes."""
    gateway.call("/v3/kv/compaction", {"revision": str(gateway.revision()), "physical": True})


def store_and_compact(gateway: Gateway, rng: Random, writes: int) -> None:
    """The same, and then nothing is left of it but what lives."""
    store(gateway, rng, writes)
    compact(gateway)


def db_of(data_dir: Path) -> str:
    """Its db."""
    return str(data_dir / "member/snap/db")


def judged(disk: Path, backup: Path) -> Verdict:
    """The verdict on one disk, and a backup."""
    return decide(gather.survey_dirs([disk], in_full=True, snapshots=[backup]))


@pytest.mark.parametrize("seed", range(3))
def test_what_is_left_of_an_earlier_time(lives: Callable[[Life], Path], seed: int) -> None:
    """Whatever was written, deleted and compacted since: all that a later db still tells of an earlier one's time is in that one,
    at that one's revision and at any before it that it knows. A record that was altered is missed."""
    rng = Random(seed)
    stages = [lives(lambda gateway: store(gateway, rng, 60)) for _ in range(3)]
    later = lives(lambda gateway: store_and_compact(gateway, rng, 150))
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
        asked = surviving_keys.hash_survivors(db_of(later), facts.revision, KEY)
        altered = surviving_keys.match_survivors(db_of(path), facts.revision, KEY, asked)
        assert altered.missing >= 30
        assert not altered.same_timeline


def test_what_a_member_serves_of_an_earlier_time(tmp_path: Path, etcd_dir: Path) -> None:
    """Page by page, and all of it, although most was written again since; once that time is compacted, what is left of it."""
    (member,) = cluster.write_configs(tmp_path / "one", 1, etcd_dir, "one")
    tools, flags = binaries.find([etcd_dir]), client.client_flags(member.client_url, "", "", "")
    early = tmp_path / "early"
    told: dict[str, tuple[bytes, bool]] = {}

    def put(gateway: Gateway, name: str) -> None:
        for first in range(0, 2 * live_keys.PAGE_SIZE + 50, 100):
            puts = [{"request_put": {"key": b64(f"{name}/{first + n}"), "value": b64(name)}} for n in range(100)]
            gateway.call("/v3/kv/txn", {"success": puts})

    live(member, etcd_dir, lambda gateway: put(gateway, "a"))
    shutil.copytree(member.data_dir, early)
    revision = dbfile.read_facts(db_of(early)).revision

    def go_on(gateway: Gateway) -> None:
        put(gateway, "a")
        put(gateway, "b")
        told["whole"] = live_keys.surviving_hashes(tools, flags, revision, KEY)
        compact(gateway)
        told["left"] = live_keys.surviving_hashes(tools, flags, revision, KEY)

    live(member, etcd_dir, go_on)
    for name, (asked, whole) in told.items():
        found = surviving_keys.match_survivors(db_of(early), revision, KEY, asked, complete=whole)
        assert (whole, found.kept, found.missing, found.same_timeline) == (name == "whole", found.live, 0, True)
        assert found.live > 2 * live_keys.PAGE_SIZE


def test_one_record_or_one_write(lives: Callable[[Life], Path]) -> None:
    """A value that differs was damaged; a key that the other never had was written, and is lost with that db."""
    image = lives(lambda gateway: store(gateway, Random(4), 0))
    gone_on = lives(lambda gateway: store(gateway, Random(5), 0, kept=1, says=" more"))
    revision = dbfile.read_facts(db_of(gone_on)).revision
    asked = surviving_keys.hash_survivors(db_of(image), revision, KEY)
    found = surviving_keys.match_survivors(db_of(gone_on), revision, KEY, asked, complete=True)
    assert (found.missing, found.only_in_older, found.same_timeline) == (0, 1, False)
    raw = Path(db_of(gone_on)).read_bytes()
    assert b"once more" in raw
    Path(db_of(gone_on)).write_bytes(raw.replace(b"once more", b"once m0re"))
    asked = surviving_keys.hash_survivors(db_of(lives(lambda _: None)), revision, KEY)
    found = surviving_keys.match_survivors(db_of(gone_on), revision, KEY, asked, complete=True)
    assert (found.missing, found.only_in_older, found.same_timeline) == (1, 1, True)


def test_a_backup_that_went_on_goes_before_the_disk(lives: Callable[[Life], Path]) -> None:
    """The disk was set back. However much it holds, the backup holds all of it but the newest: it is ranked first."""
    rng = Random(1)
    early = lives(lambda gateway: store(gateway, rng, 400, kept=100))
    later = lives(lambda gateway: store_and_compact(gateway, rng, 120))
    verdict = judged(early, Path(db_of(later)))
    best = verdict.sources[0]
    assert best.kind == model.SNAPSHOT
    assert best.loss.known
    assert best.loss.unproven
    assert best.bump == 1_000_000_000
    ahead = dbfile.read_facts(db_of(later)).revision - dbfile.read_facts(db_of(early)).revision
    assert best.loss.at_most < ahead <= next(source for source in verdict.sources if source is not best).loss.at_most


def test_a_backup_of_another_life(lives: Callable[[Life], Path], tmp_path: Path) -> None:
    """The cluster was made anew, with the same names: the old backup is ahead, and nothing of the disk's time in it is the
    disk's."""
    old = lives(lambda gateway: store_and_compact(gateway, Random(2), 300))
    shutil.rmtree(tmp_path / "one/m1/data")
    young = lives(lambda gateway: store(gateway, Random(3), 60, says="new"))
    verdict = judged(young, Path(db_of(old)))
    assert (verdict.rule, verdict.kind) == ("H", model.UNDECIDED)
    assert "another incarnation" in verdict.summary
    assert [source.loss.known for source in verdict.sources if source.kind == model.SNAPSHOT] == [False]


def test_nothing_of_the_disks_time_is_left(lives: Callable[[Life], Path]) -> None:
    """Every key was written again: nothing can be told, and the snapshot may be of another life."""

    def busy(gateway: Gateway) -> None:
        for number in range(80):
            gateway.call("/v3/kv/put", {"key": b64(f"busy/{number % 5}"), "value": b64(str(number))})
        gateway.call("/v3/kv/deleterange", {"key": b64("busy/"), "range_end": b64("busy0")})

    early = lives(busy)

    def busy_and_compact(gateway: Gateway) -> None:
        busy(gateway)
        compact(gateway)

    later = lives(busy_and_compact)
    assert not surviving_keys.hash_survivors(db_of(later), dbfile.read_facts(db_of(early)).revision, KEY)
    source = next(source for source in judged(early, Path(db_of(later))).sources if source.kind == model.SNAPSHOT)
    assert not source.loss.known
    assert "may be incomplete or from another incarnation" in source.loss.unproven
