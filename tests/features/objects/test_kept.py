"""What a recovery is said to keep is compared with what a real etcd serves after that recovery."""

import json
import shutil
import time
from contextlib import closing
from dataclasses import replace

import pytest

from lab.tools import python38
from requorum.base.serialization.times import format_time
from requorum.cli.render.contents import describe_kept
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.hosts.rpc import codec, validation
from requorum.operations import hosts, survey
from requorum.operations.support import contents
from requorum.reports.contents import Kept
from requorum.survey.kubernetes import keys
from requorum.survey.readers import key_counts
from requorum.survey.readers.source_state import State
from tests.cli import clusters, history
from tests.features.backups import recovery_site, test_archive
from tests.features.salvage.test_fill import destroy, items
from tests.fixtures import kubernetes
from tests.hosts.test_agent import Agent

from .test_times import START, put

etcd, slow = pytest.mark.etcd, pytest.mark.slow
sites, start = recovery_site.sites, test_archive.start


@pytest.fixture(autouse=True)
def private_state(tmp_path, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))


def count(where, *snapshots):
    """Return the source that a recovery would use, or None for a start as is, and what it keeps."""
    told = []
    with hosts.open_cluster(replace(where, tell=told.append)) as access:
        judged = survey.assess(survey.survey_hosts(access, [*map(str, snapshots)], in_full=True))
        source = None if judged.verdict.start else judged.verdict.source
        told.clear()
        kept = contents.count_kept(access, judged, source)
    assert told == []
    return source, kept


def at(site):
    return hosts.HostSelection(inventory_path=site.cluster.inventory)


def served(member):
    with closing(Gateway(member.client_url)) as gateway:
        everything = {"key": b64("\0"), "range_end": b64("\0"), "count_only": True}
        return int(gateway.call("/v3/kv/range", everything).get("count", 0))


def put_old_db_back(cluster):
    cluster.db.write_bytes(cluster.saved.read_bytes()[:-32])


def remove_db(cluster):
    cluster.db.unlink()


def remove_everything(cluster):
    shutil.rmtree(cluster.data)


@etcd
@pytest.mark.parametrize(
    ("damage", "with_snapshot", "expected"),
    [
        (put_old_db_back, False, 21),
        pytest.param(remove_db, False, 21, marks=slow),
        pytest.param(remove_db, True, 21, marks=slow),
        pytest.param(remove_everything, True, 20, marks=slow),
    ],
)
def test_the_count_includes_the_replay(sites, damage, with_snapshot, expected):
    site = sites()
    cluster = site.cluster
    history.write(cluster, "old", 20)
    cluster.save_snapshot()
    history.write(cluster, "old", 3)
    history.write(cluster, "new", 12)
    cluster.call("/v3/kv/deleterange", key=b64("/history/old/1"), range_end=b64("/history/old/2"))
    cluster.call("/v3/lease/grant", ID=7, TTL=3000)
    cluster.call("/v3/kv/put", key=b64("/lock"), value=b64("x"), lease=7)
    cluster.call("/v3/lease/revoke", ID=7)
    site.cut()
    damage(cluster)
    snapshots = [cluster.saved] if with_snapshot else []
    _, kept = count(at(site), *snapshots)
    site.json("recover", *site.yes, *(("--snapshot", cluster.saved) if with_snapshot else ()))
    assert (kept.keys, kept.precision, served(cluster.first)) == (expected, "exact", expected)
    assert describe_kept(kept) == f"{expected} keys"


@etcd
@slow
def test_a_start_as_is_keeps_the_writes_that_a_member_lacks(sites):
    site = sites(size=3)
    site.write(5)
    site.cluster.running[2].kill()
    site.cluster.running[2].wait()
    clusters.cluster.wait_ready(site.cluster.first, time.monotonic() + 30)
    site.write(7)
    site.cut()
    source, kept = count(at(site))
    site.json("recover", *site.yes)
    assert (source, kept.keys, kept.precision) == (None, served(site.cluster.first), "exact")


@etcd
@slow
def test_a_stored_backup_has_its_time_and_a_revision_bump_adds_no_key(sites):
    site = sites()
    began = format_time(time.time())
    _, written = site.back_up()
    site.wipe()
    _, kept = count(at(site))
    site.json("recover", *site.yes)
    assert (kept.keys, kept.time_of, served(site.cluster.first)) == (len(written), "backup", len(written))
    assert began <= kept.time <= kept.surveyed_at
    site.cut()
    assert count(at(site))[1].keys == len(written)


@etcd
@slow
def test_the_archive_is_counted_unless_it_is_too_long(start, monkeypatch):
    site = start()
    site.rounds(3)
    site.wipe()
    _, kept = count(site.where)
    monkeypatch.setattr(contents, "MAX_ENTRIES", 2)
    _, unreplayed = count(site.where)
    site("recover", *site.yes(), code=(0, 3))
    assert (kept.keys, kept.precision, kept.time_of) == (served(site.members[0]), "exact", "archive")
    assert (unreplayed.keys, unreplayed.precision) == (5, "before-replay")


@etcd
@slow
def test_a_salvaged_db_is_counted_without_its_lost_keys(sites):
    site = sites()
    cluster = site.cluster
    for number in range(200):
        cluster.call("/v3/kv/put", key=b64(f"/big/{number}"), value=b64("x" * 500))
    cluster.save_snapshot()
    site.cut()
    put_old_db_back(cluster)
    shutil.rmtree(cluster.wal.parent)
    destroy(cluster.db, sorted(items(cluster.db))[100])
    source, kept = count(at(site))
    site.json("recover", *site.yes, "--source", source.id)
    assert source.salvage
    assert 150 < kept.keys == served(cluster.first) < 200


@etcd
def test_an_empty_db_is_empty_and_a_db_that_is_gone_has_no_count(sites):
    site = sites()
    site.cut()
    with hosts.open_cluster(at(site)) as access:
        judged = survey.assess(survey.survey_hosts(access, in_full=True))
        assert contents.count_kept(access, judged, None).is_empty
        site.cluster.db.unlink()
        assert contents.count_kept(access, judged, None) is None


def test_objects_are_told_from_the_api_servers_own_keys(tmp_path):
    stored = kubernetes.unpack(tmp_path)
    for db, step in ((stored.snapshot, "created"), (stored.compacted / "member/snap/db", "encrypted")):
        values = stored.values[step]
        counts = key_counts.read(State(db=str(db)))
        assert validation.decode_result(key_counts.read, codec.encode_result(counts)) == counts
        assert counts.objects == sum(keys.parse(key, value) is not None for key, value in values.items())
        assert counts.keys == counts.objects + counts.internal == len(values)
        assert counts.written_at


def test_the_creation_time_is_read_from_protobuf(tmp_path):
    stored = kubernetes.unpack(tmp_path)
    created = {item["metadata"]["creationTimestamp"] for item in stored.served}
    assert format_time(key_counts.read(State(db=str(stored.snapshot))).written_at) in created


@slow
def test_the_count_is_the_same_on_python_38(tmp_path):
    state = State(db=str(kubernetes.unpack(tmp_path).snapshot))
    agent = Agent(tmp_path, python38.cpython())
    try:
        assert agent.call(key_counts.read, state) == key_counts.read(state)
    finally:
        agent.end()


@etcd
@pytest.mark.parametrize("skew", [0, 3600])
def test_the_last_write_is_dated_no_later_than_it_was(sites, skew):
    site = sites()

    def last_write():
        site.cluster.save_snapshot()
        counts = key_counts.read(State(db=str(site.cluster.saved)))
        return counts.written_at - START, counts.dates_last_write

    for now in (0, 10, 20):
        for node, offset in (("a", 0), ("b", 1 + skew)):
            spec = {"renewTime": format_time(START + now + offset)}
            put(site, f"/registry/leases/kube-node-lease/{node}", "Lease", "coordination.k8s.io/v1", spec=spec)
    assert last_write() == ((20, False) if skew else (21, True))
    site.cluster.call("/v3/kv/put", key=b64("/plain"), value=b64(json.dumps({"renewTime": "2030-01-01T00:00:00Z"})))
    assert last_write() == (20 if skew else 21, False)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        (
            {"objects": 312, "time_of": "last-write"},
            "312 Kubernetes objects; last write 2027-01-03 02:14 UTC (3 h ago)",
        ),
        ({"time_of": "recent-write"}, "320 keys; last write 2027-01-03 02:14 UTC (3 h ago) or later"),
        ({"objects": 1, "other_keys": 2, "precision": "about", "time": ""}, "about 1 Kubernetes object, 2 other keys"),
        ({"precision": "before-replay", "time": ""}, "about 320 keys before the WAL replay"),
        ({"keys": 0}, "no keys"),
    ],
)
def test_the_line_is_no_stronger_than_the_count(fields, expected):
    kept = Kept(keys=320, time="2027-01-03T02:14:59Z", surveyed_at="2027-01-03T05:20:00Z")
    assert describe_kept(replace(kept, **fields)) == expected
