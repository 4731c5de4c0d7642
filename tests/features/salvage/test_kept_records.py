"""Salvage keeps every record that it can read, and marks those that it doubts."""

import base64
import gzip
import json
from itertools import pairwise
from random import Random

import pytest

from requorum.etcd.mvcc import dbfile
from tests.damage import rawdisk
from tests.damage.cases import fill_wal_file
from tests.features.backups import recovery_site
from tests.features.salvage.campaign import contents
from tests.fixtures import kubernetes

pytestmark = pytest.mark.etcd
sites = recovery_site.sites


def b64(data):
    return base64.b64encode(data).decode()


def salvage(site, path, code):
    (target := site.requorum.state / "out.db").unlink(missing_ok=True)
    result = site.requorum("salvage", path, "-o", target, "--format", "json", code=code)
    return target, json.loads(result.out)


def problems(report):
    return {(key["key"], key["problem"]) for key in report["keys"]}


def test_an_undamaged_file_keeps_values_that_look_like_damage(sites):
    site, rng = sites(), Random(1)
    for batch in range(20):
        values = [gzip.compress(rng.randbytes(rng.randrange(300, 1500)).hex().encode(), mtime=0) for _ in range(99)]
        values.append(b"text" * rng.randrange(200) + bytes(2048))
        puts = [{"key": b64(b"/%d/%d" % (batch, n)), "value": b64(value)} for n, value in enumerate(values)]
        site.cluster.call("/v3/kv/txn", success=[{"request_put": put} for put in puts])
    site.write()
    site.cluster.save_snapshot()
    original = contents.buckets(site.cluster.saved)["key"]

    target, report = salvage(site, site.cluster.saved, 0)
    assert (contents.buckets(target)["key"], report["damage"]) == (original, [])
    assert not any("no checksums" in note for note in report["notes"])

    (bare := site.requorum.state / "bare.db").write_bytes(site.cluster.saved.read_bytes()[:-32])
    target, report = salvage(site, bare, 3)
    assert (contents.buckets(target)["key"], report["gaps"]) == (original, [])
    assert {problem for _, problem in problems(report)} == {"unverified"}


def test_an_object_that_kubernetes_cannot_decode_is_unverified(sites, tmp_path):
    stored, key = kubernetes.unpack(tmp_path), b"/registry/configmaps/shop/settings"
    value, raw = stored.values["created"][key], stored.snapshot.read_bytes()[:-32]
    length = value.index(b"\x05color")
    altered = value[:length] + b"\x7f" + value[length + 1 :]
    (db := tmp_path / "alone.db").write_bytes(raw.replace(value, altered))
    assert problems(salvage(sites(start=False), db, 3)[1]) == {(key.decode(), "unverified")}


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["page", "sector"])
def test_a_value_in_the_wal_is_kept_although_its_version_is_unknown(sites, damage):
    site, mods = sites(start=False), {}
    site.cluster.set(site.cluster.first, snapshot_count="20")
    site.cluster.start()

    def write(key, value):
        compare = {"key": b64(key), "target": "MOD", "mod_revision": mods.get(key, 0)}
        site.cluster.call(
            "/v3/kv/txn", compare=[compare], success=[{"request_put": {"key": b64(key), "value": b64(value)}}]
        )
        mods[key] = site.cluster.revision()

    def traffic(name):
        for number in range(20):
            write(b"/%s/%d" % (name, number), b"%s%d" % (name, number) + b"v" * 900)
        site.cluster.call("/v3/kv/compaction", revision=site.cluster.revision(), physical=True)

    write(b"/web", b"created")
    fill_wal_file(site.cluster.first)
    traffic(b"a")
    write(b"/web", new := b"updated-" + b"n" * 1500)
    traffic(b"b")
    site.write()
    site.cluster.call("/v3/maintenance/defragment")
    site.cut()
    min(site.cluster.data.glob("member/wal/*.wal")).unlink()
    raw = bytearray(site.cluster.db.read_bytes())
    start, size = (
        (raw.index(new) // 4096 * 4096, 4096) if damage == "page" else (raw.index(new) // 512 * 512 + 512, 512)
    )
    raw[start : start + size] = bytes(size)
    site.cluster.db.write_bytes(raw)
    target, report = salvage(site, site.cluster.data, (0, 3))
    expected = "recounted" if damage == "page" else "corrected"
    assert (new in target.read_bytes(), ("/web", expected) in problems(report)) == (True, True)


@pytest.mark.slow
@pytest.mark.parametrize("command", ["salvage", "rebuild"])
def test_the_disk_counts_as_newer_data_if_the_salvage_lost_records(sites, command):
    site = sites()
    for number in range(30):
        site.cluster.call("/v3/kv/put", key=b64(b"/%d" % number), value=b64(b"value-%02d" % number * 120))
    site.cluster.call("/v3/kv/compaction", revision=site.cluster.revision(), physical=True)
    site.write()
    site.cluster.call("/v3/maintenance/defragment")
    site.cluster.save_snapshot()
    site.cut()
    raw, target = bytearray(site.cluster.saved.read_bytes()[:-32]), site.requorum.state / "out.db"
    start = raw.index(b"value-15") // 4096 * 4096
    raw[start : start + 4096] = bytes(4096)
    (damaged := site.requorum.state / "damaged.db").write_bytes(raw)
    if command == "salvage":
        salvage(site, damaged, 3)
    else:
        words = (
            "--snapshot",
            damaged,
            "--source",
            f"snapshot {damaged}: salvaged db",
            "--etcd-dir",
            site.cluster.etcd_dir,
        )
        site.requorum("rebuild", *words, "-o", target, code=3)
    assert (
        "discards an unknown number of writes"
        in site.requorum("restore", target, *site.hosts, "--dry-run", code=(0, 3)).out
    )
    site.requorum("restore", target, *site.hosts, *site.yes, code=(0, 3))
    (run,) = {item["run"] for item in site.json("status")["items"]}
    site.fails("newer-data", "cleanup", run, *site.yes)
    site.cluster.save_snapshot()
    assert not dbfile.read_facts(str(site.cluster.saved)).lacks_records


@pytest.fixture
def commits(sites):
    """A site, and its db before and after one more commit."""
    site = sites(start=False)
    site.cluster.set(site.cluster.first, backend_batch_interval=str(10**12), backend_batch_limit="20")
    site.cluster.start()
    copies = []
    while len(copies) < 8:
        site.cluster.call("/v3/kv/put", key=b64(b"/%d" % site.cluster.revision()), value=b64(b"v" * 700))
        if (raw := site.cluster.db.read_bytes())[:8192] not in [copy[:8192] for copy in copies]:
            copies.append(raw)
    site.cut()
    return site, [*pairwise(copies[2:])]


def test_an_unfinished_commit_is_one_note(commits):
    site, pairs = commits
    for before, after in pairs:
        (db := site.requorum.state / "db").write_bytes(after)
        records = contents.buckets(db)["key"]
        db.write_bytes(before[:8192] + after[8192:])
        target, report = salvage(site, db, 0)
        assert (contents.buckets(target)["key"], report["keys"]) == (records, [])
        assert sum("did not finish" in note for note in report["notes"]) == 1


@pytest.mark.slow
def test_a_half_written_commit_is_one_warning(commits):
    site, pairs = commits
    for before, after in pairs:
        (db := site.requorum.state / "db").write_bytes(after)
        records, roles = contents.buckets(db)["key"], contents.layout(rawdisk.open_db(db))
        raw, old = bytearray(after), before.ljust(len(after), b"\0")
        for page in (0, 1, *roles["root"], *roles["last leaf"]):
            raw[page * 4096 : (page + 1) * 4096] = old[page * 4096 : (page + 1) * 4096]
        db.write_bytes(raw)
        target, report = salvage(site, db, 3)
        assert contents.buckets(target)["key"] == {key: kv for key, kv in records.items() if key + kv in raw}
        assert (report["keys"], ["unfinished" in text for text in report["warnings"]]) == ([], [True])


def test_keys_that_a_lost_record_names_are_listed_apart_from_older_ones(sites):
    site = sites()
    site.write()
    for value in (b"old", b"new" * 3000):
        site.cluster.call("/v3/kv/put", key=b64(b"/web"), value=b64(value))
    site.cluster.call("/v3/kv/put", key=b64(b"/last"), value=b64(b"v"))
    site.cluster.call("/v3/maintenance/defragment")
    site.cluster.save_snapshot()
    raw = site.cluster.saved.read_bytes()[:-32]
    start = raw.index(b"newnew") // 4096 * 4096 + 4096
    (db := site.requorum.state / "db").write_bytes(raw[:start] + bytes(8192) + raw[start + 8192 :])
    keys = salvage(site, db, 3)[1]["keys"]
    assert [key["key"] for key in keys if key["named"]] == ["/web"]
    text = site.requorum("salvage", db, "-o", db.with_name("again.db"), code=3).out
    assert ("/web" in text, f"not known to be affected ({len(keys) - 1} keys)" in text) == (True, True)
    assert not any(key["key"] in text for key in keys if not key["named"])
