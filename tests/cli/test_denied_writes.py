"""With authentication, the replay of a WAL is predicted exactly. Real etcd decides what is denied."""

import base64
import json
import random
import urllib.error
import urllib.request

import pytest

from lab.tools import etcds
from requorum.etcd.mvcc import dbfile
from requorum.etcd.replay import permissions, requests, simulate
from requorum.etcd.wal import waldir
from requorum.survey.readers import applied_index, cache

from . import secured
from .process import finding_codes
from .test_authentication import crash_with_old_dbs

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


@pytest.fixture
def live(request, tmp_path):
    cluster = secured.lay_out(tmp_path / "cluster", etcds.directory_for(getattr(request, "param", etcds.STABLE)), 1)
    try:
        cluster.start()
        cluster.enable()
        cluster.write(2)
        yield cluster
    finally:
        cluster.end()


def post(live, token, path, body):
    """Return etcd's response, or None if etcd rejects the request."""
    headers = {"Authorization": token} if token else {}
    request = urllib.request.Request(f"{live.first.client_url}/v3/{path}", json.dumps(body).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return json.load(response)
    except urllib.error.HTTPError as err:
        err.close()
        return None


def random_request(draw):
    def key():
        names = ["/app/", "/app/a", "/app/b", "/app/c", "/app/z", "/app0", "/read", "/single", "/single2"]
        return base64.b64encode(draw.choice(names).encode()).decode()

    def span():
        return {"key": key(), "range_end": draw.choice(["", "", "", key(), "AA=="])}

    def put():
        return {"key": key(), "lease": draw.choice([0, 0, 7, 8]), "prev_kv": draw.random() < 0.3}

    def txn(nested):
        ops = [{"request_put": put()}] * 3 + [{"request_delete_range": span()}, {"request_range": span()}]
        ops += [] if nested else [{"request_txn": txn(True)}]
        compares = [{"key": key(), "target": "VERSION", "version": 0}][: draw.randrange(2)]
        return {"compare": compares, "success": [draw.choice(ops)], "failure": [draw.choice(ops)][: len(compares)]}

    leases = [("lease/grant", {"ID": 7, "TTL": 3600}), ("lease/revoke", {"ID": 7})]
    return draw.choice([("kv/put", put()), ("kv/txn", txn(False))] * 3 + [("kv/deleterange", span()), *leases])


@pytest.mark.parametrize("live", ["3.4.23", etcds.WHEEL, etcds.STABLE, etcds.NEWEST, "3.6.16", "3.7.3"], indirect=True)
def test_each_decision_agrees_with_etcd(live, tmp_path):
    live.ctl("role", "grant-permission", "app", "read", "/read")
    live.ctl("role", "grant-permission", "app", "readwrite", "/single")
    root, app = (
        post(live, "", "auth/authenticate", {"name": name, "password": password})["token"]
        for name, password in (secured.ROOT, secured.APP)
    )
    post(live, root, "lease/grant", {"ID": 8, "TTL": 3600})
    draw, batches = random.Random(1), []
    for number in range(60):
        post(live, root, "kv/put", {"key": "eA=="})
        post(live, root, "maintenance/defragment", {})  # commits the db; 3.5.1 leaves its index behind (etcd#14730)
        first = int(post(live, root, "maintenance/status", {})["raftIndex"]) + 1
        (db := tmp_path / f"{number}.db").write_bytes(live.db.read_bytes())
        for _ in range(5):
            post(live, draw.choice([root, app, app, app, ""]), *random_request(draw))
        status = post(live, root, "maintenance/status", {})
        batches.append((str(db), first, int(status["raftIndex"]), int(status["header"]["revision"])))
    live.kill()
    wal, exact = waldir.read_log(str(live.wal.parent), keep_after=0), 0
    for db, first, last, revision in batches:
        facts = dbfile.read_facts(db)
        entries = [wal.entries[index] for index in range(first, last + 1)]
        outcome = applied_index.store_of(facts, cache.read(db, simulate.required_keys(entries))).apply(entries)
        assert outcome.revision == revision if outcome.exact else outcome.revision >= revision, (
            outcome,
            revision,
            [(permissions.sender(entry), requests.request_of(entry)) for entry in entries],
        )
        exact += outcome.exact
    assert exact >= 15


@pytest.mark.parametrize("roles_change", [False, True], ids=["exact", "roles change"])
def test_denied_writes_do_not_hide_a_revision_that_was_served(requorum, live, roles_change):
    crash_with_old_dbs(live, writes=1)
    if roles_change:
        old = live.db.read_bytes()
        live.start()
        live.ctl("role", "add", "other")
        live.write(1)
        live.kill()
        live.db.write_bytes(old)
    reached, survey = max(live.acknowledged.values()), ("survey", "--verify", "-i", live.inventory)
    best = requorum.json(*survey)["verdict"]["sources"][0]
    assert (best["revision"] == reached, best["revision_exact"]) == (not roles_change,) * 2
    assert (best["loss"]["at_most"], best["loss"]["unproven"]) == (0, "")
    report = requorum.json(*survey, "--seen-revision", reached + 1, code=(0, 3))
    assert "revision-ahead" in finding_codes(report)
    assert report["verdict"]["sources"][0]["loss"]["at_most"] >= 1


def test_writes_below_an_index_that_is_ahead_of_its_data_are_recovered(requorum, live):
    live.ctl("defrag")
    crash_with_old_dbs(live, writes=3)
    indexes = dbfile.read_facts(str(live.db)).consistent_index, waldir.read_log(str(live.wal.parent)).last[1]
    live.db.write_bytes(live.db.read_bytes().replace(*(b"consistent_index" + at.to_bytes(8, "big") for at in indexes)))
    report = requorum.json(*live.command("recover"), *live.login, code=3)
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    live.assert_intact()
