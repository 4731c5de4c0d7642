"""Salvage keeps every record that it can read, and marks those that it doubts."""

import base64
import gzip
import json
from random import Random

import pytest

from requorum.etcdfiles.mvcc import dbfile
from tests.backup import recovery_site
from tests.damage.cases import fill_wal_file
from tests.fixtures import kubernetes
from tests.salvage.campaign import contents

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
    assert any("no checksums" in note for note in report["notes"])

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
    (run,) = site.json("status")["runs"]
    site.fails("newer-data", "cleanup", run["run"], *site.yes)
    site.cluster.save_snapshot()
    assert not dbfile.read_facts(str(site.cluster.saved)).lacks_records
