"""The history of WALs that etcd purged or interrupted, and of failures that look like successes."""

import base64
import random

import pytest

from requorum.etcd.wal import waldir
from requorum.features.objects.history import reading
from requorum.features.rehearsal import cluster as members
from requorum.features.rehearsal.gateway import b64
from tests.cli import clusters
from tests.cli.process import Requorum, wait_until
from tests.features.objects.workload import WAL, Client, rewrite_wal
from tests.fixtures import store


class Witness(Client):
    """A client that records the value of each acknowledged put, or None for a deletion, by key and revision."""

    def __init__(self, url):
        super().__init__(url, 1)
        self.written = {}

    def call(self, path, token=None, **body):
        reply = super().call(path, token, **body)
        if reply.get("succeeded"):
            (op,) = body["success"][0].values()
            value = base64.b64decode(op["value"]) if "value" in op else None
            self.written[base64.b64decode(op["key"]), int(reply["header"]["revision"])] = value
        return reply

    def churn(self, count):
        for number in range(count):
            self.guarded(f"/clock/{number % 3}")
            if number % 20 == 19:
                self.guarded("/clock/0", mod=self.older["/clock/0"])

    def forget(self):
        self.call("kv/compaction", revision=max(revision for _, revision in self.written), physical=True)
        self.call("maintenance/defragment")

    def check(self, history):
        for item in history.changes():
            if item.origin != "inferred":
                assert self.written[item.key, item.revision] == (None if item.deleted else item.value)
        return history


@pytest.fixture
def start(tmp_path, etcd_dir, request):
    def make(count, **settings):
        root = tmp_path / "cluster"
        cluster = clusters.Cluster(root, etcd_dir, members.write_configs(root, count, etcd_dir, "wals"))
        request.addfinalizer(cluster.end)
        for member in cluster.members:
            cluster.set(member, **settings)
        cluster.start()
        client = Witness(cluster.first.client_url)
        request.addfinalizer(client.connection.close)
        return cluster, client

    return make


@pytest.mark.parametrize("renewals", [0, 4])
def test_a_batch_that_lost_its_races_before_the_wal_is_not_data(start, tmp_path, renewals):
    cluster, client = start(1)
    keys = [f"/batch/{number}" for number in range(30)]
    for key in keys * 2:
        client.guarded(key)
    end = waldir.read_log(str(cluster.data / WAL)).last[1]
    client.churn(renewals)
    for key in keys:
        client.guarded(key, mod=client.older[key])
    for key in keys * 2:
        client.guarded(key)
    client.forget()
    cluster.kill()
    for cut in range(end - 32, end + 32, 2):
        wal = rewrite_wal(cluster.data / WAL, tmp_path / f"wal{cut}", cut.__lt__)
        assert len(client.check(reading.read(cluster.db, wal)).changes()) >= len(keys)


@pytest.mark.slow
def test_random_races_are_not_data(start, tmp_path):
    cluster, client = start(1, unsafe_no_fsync="true")
    rng = random.Random(store.SEED or 1)
    for _ in range(30):
        keys = [f"/batch/{number}" for number in range(rng.randrange(60), 99)][: rng.choice((1, 3, 6, 15))]
        for stale in (False, *(rng.random() < 0.5 for _ in range(2))):
            for key in keys:
                delete = not stale and client.mods.get(key) and rng.random() < 0.1
                client.guarded(key, mod=client.older[key] if stale else None, delete=delete)
                client.churn(rng.choice((0, 0, 0, 0, 0, 0, 1, 3)))
    client.forget()
    cluster.kill()
    for cut in rng.sample(range(len(client.written)), 40):
        client.check(reading.read(cluster.db, rewrite_wal(cluster.data / WAL, tmp_path / f"wal{cut}", cut.__lt__)))


@pytest.mark.slow
def test_wal_that_etcd_purged(start):
    cluster, client = start(1, snapshot_count="10", max_wals="1")
    client.guarded("/old")
    first = cluster.wal
    while cluster.wal == first:
        client.call("kv/txn", success=[{"request_put": {"key": b64("/big"), "value": b64("x" * 10**6)}}])
    client.churn(40)
    client.guarded("/new")
    client.churn(40)
    for key in ("/old", "/new"):
        client.guarded(key, delete=True)
    client.churn(40)
    client.forget()
    cluster.kill()
    cluster.start()  # etcd purges when it starts
    wait_until(lambda: not first.exists(), "the first segment is purged", 60)
    cluster.kill()
    history = client.check(reading.read(cluster.db, cluster.data / WAL))
    assert [(gone.key, bool(gone.last)) for gone in history.deletions()] == [(b"/old", False), (b"/new", True)]
    assert not history.notes


@pytest.mark.slow
def test_member_that_got_a_snapshot_from_the_leader_with_authentication(start, tmp_path):
    cluster, client = start(3, snapshot_count="50", bcrypt_cost="4", unsafe_no_fsync="true")
    behind = cluster.members[2]
    client.churn(40)
    cluster.running[2].terminate()  # it hands over any leadership
    cluster.running.pop().wait()
    for _ in range(5200):  # the leader keeps 5,000 entries
        client.guarded("/filler")
    client.forget()
    cluster.running += members.start([behind], cluster.etcd_dir)
    client.enable_auth()
    client.churn(40)
    client.guarded("/gone")
    value = client.written[b"/gone", client.mods["/gone"]].decode()
    client.guarded("/gone", token=client.guest)
    client.guarded("/gone", delete=True)
    client.churn(40)
    client.forget()
    wait_until(lambda: clusters.db_revision(behind) == max(client.mods.values()), "the member has caught up")
    requorum = Requorum(tmp_path, in_process=True)
    words = "/gone", "--deleted", "-i", cluster.inventory
    assert "--etcd-" in requorum("extract", "live", *words, code=(1, 4)).hint
    requorum.more = {"ETCDCTL_USER": "root:x"}
    assert requorum.json("extract", "live", *words)["items"] == [{"key": "/gone", "value": value}]
    assert requorum.json("extract", behind.name, *words)["items"] == [{"key": "/gone", "value": value}]
    cluster.kill()
    history = client.check(reading.read(behind.data_dir / "member/snap/db", behind.data_dir / WAL))
    assert history.complete_from > 5000
