"""``restore --at`` serves what a client saw at that revision, and every loss is described by its keys."""

import json
import shlex
import shutil
import signal
import time
from contextlib import closing
from pathlib import Path

import pytest

from lab.tools import etcds
from requorum.etcd.mvcc.rewind import LEASE_SECONDS
from requorum.features.rehearsal import cluster as members
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64
from requorum.survey.readers import lost_keys

from . import clusters, history, secured
from .process import wait_until, warning_codes
from .terminal import dialogue
from .test_restore import count, served_after_rollback

pytestmark = pytest.mark.etcd
slow = pytest.mark.slow
LEASE, SECRET = "/registry/leases/kube-system/scheduler", "/registry/secrets/shop/tls"
LOST = "3 Lease renewals, 1 Event, Deployment shop/web, Secret shop/tls (deletion), key /lock (deletion)"


def state(live):
    with closing(Gateway(live.first.client_url)) as gateway:
        return list(gateway.read_all())


def put(live, key, **fields):
    live.call("/v3/kv/put", key=b64(key), value=b64(f"hunter2 {live.revision()}"), **fields)
    live.seen[live.revision()] = state(live)


def compact(live):
    live.call("/v3/kv/compaction", revision=live.revision(), physical=True)


@pytest.fixture
def shop(tmp_path, etcd_dir):
    """``shop()`` starts a cluster with a snapshot at revision 13, and the writes ``LOST`` from revision 17 to 23."""
    created = []

    def start(size=1, binaries=etcd_dir):
        root = tmp_path / "cluster"
        created.append(live := clusters.Cluster(root, binaries, members.write_configs(root, size, binaries, "live")))
        live.start()
        live.seen, live.confirm = {}, clusters.confirmation(live.first, "live")
        for number in range(12):
            put(live, f"/plain/{number}")
        live.save_snapshot()
        live.call("/v3/lease/grant", ID=7, TTL=3000)
        put(live, "/lock", lease=7)
        for key in (SECRET, *[LEASE] * 4, "/registry/events/shop/web.1", "/registry/deployments/shop/web"):
            put(live, key)
        never = {"key": b64(SECRET), "target": "MOD", "mod_revision": 2}
        live.call("/v3/kv/txn", compare=[never], success=[{"request_put": {"key": b64("/failed")}}])
        live.call("/v3/lease/revoke", ID=7)
        live.call("/v3/kv/deleterange", key=b64(SECRET))
        live.seen[23] = state(live)
        return live

    yield start
    for live in created:
        live.end()


def at(live, revision, *words):
    return "restore", *words, "--at", revision, "-i", live.inventory


def refusal(requorum, live, revision, *words):
    return " ".join(requorum(*at(live, revision, *words), *live.yes, code=4).err.split())


def test_serving_cluster_goes_back_in_its_own_history_and_forward_again(shop, requorum):
    live = shop(3)
    assert "nearest reachable revision is 23" in refusal(requorum, live, 24)
    result = requorum(*at(live, 16), *live.yes, "-o", "json", code=3)
    report = json.loads(result.out)
    assert warning_codes(report) == ["leased-keys-revived"]
    assert f"discards 7 writes: {LOST}" in " ".join(result.err.split())
    assert (count(report), report["lost_writes"]["text"]) == ((7, True), LOST)
    assert "hunter2" not in result.out + result.err
    assert (state(live), live.revision()) == (live.seen[16], 1_000_000_023)
    with closing(Gateway(live.first.client_url)) as gateway:
        assert int(gateway.call("/v3/lease/timetolive", {"ID": 7})["grantedTTL"]) == LEASE_SECONDS
    live.call("/v3/lease/revoke", ID=7)
    assert "key /lock (deletion)" in requorum("rollback", report["run"], "--dry-run", code=0).out
    undone = requorum.json("rollback", report["run"], *live.yes, "--discard-writes", 1)
    assert undone["lost_writes"]["text"] == "key /lock (deletion)"
    served_after_rollback(live)
    assert state(live) == live.seen[23]


@pytest.mark.parametrize("base", ["empty", pytest.param("snapshot", marks=slow)])
@pytest.mark.parametrize("running", [True, pytest.param(False, marks=slow)])
def test_compacted_revision_is_replayed(shop, requorum, base, running):
    live = shop()
    compact(live)
    if not running:
        live.kill()
    report = requorum.json(*at(live, 16, *[live.saved] * (base == "snapshot")), *live.yes, code=3)
    assert (count(report), report["lost_writes"]["text"]) == ((7, True), LOST)
    assert report["source"].startswith(base)
    assert state(live) == live.seen[16]


def start_over(requorum, live, result):
    """Run a hint's rollback and its new restore, and return the result."""
    commands = [shlex.split(text)[1:] for text in result.hint.split("`")[1::2]]
    rollback, again, *_ = commands[[words[0] for words in commands].index("rollback") :]
    requorum(*rollback, *live.yes, code=0)
    served_after_rollback(live)
    return requorum(*again, *live.yes, code=3)


@slow
def test_compaction_before_the_build_stops_nothing_and_the_hint_finds_another_route(shop, requorum):
    live = shop()
    child = requorum.stopped_at("done", "lock", 1, *at(live, 16), *live.yes)
    compact(live)
    child.send_signal(signal.SIGCONT)
    refused = requorum.end(child, code=4)
    put(live, "/late")
    assert "key /late" in " ".join(start_over(requorum, live, refused).out.split())
    assert state(live) == live.seen[16]


@slow
def test_staged_revision_outlives_a_compaction(shop, requorum):
    live = shop()
    child = requorum.stopped_at("done", "restore-beside", 1, *at(live, 16), *live.yes, "-o", "json")
    compact(live)
    put(live, "/late")
    child.send_signal(signal.SIGCONT)
    report = json.loads(requorum.end(child, code=3).out)
    assert count(report) == (8, True)
    assert "leased-keys-revived" in warning_codes(report)
    assert state(live) == live.seen[16]
    assert not list(live.root.rglob("served.db*"))


@slow
def test_resumed_run_asks_before_it_uses_data_that_cannot_be_compared(shop, requorum):
    live = shop()
    requorum.killed_at("done", "restore-beside", 1, *at(live, 16), *live.yes)
    compact(live)
    requorum.fails("plan-weaker", "resume", requorum.run_name(), *live.yes)
    resume, agree = ("resume", requorum.run_name()), (") to continue", live.confirm)
    code, screen = dialogue(requorum, resume, agree, (") to continue", ""))
    assert (code, state(live)) == (4, live.seen[23])
    assert "Nothing is stopped yet" in screen
    code, screen = dialogue(requorum, resume, agree, agree, agree)
    assert (code, state(live)) == (3, live.seen[16])
    assert "at most 22 writes" in screen


@slow
def test_staged_replay_outlives_a_purge_of_the_wal(shop, requorum):
    live = shop()
    history.stop(live)
    live.set(live.first, snapshot_count=5, max_wals=1)
    live.start()
    compact(live)
    child = requorum.stopped_at("done", "restore-beside", 1, *at(live, 16, live.saved), *live.yes, "-o", "json")
    first = live.wal
    for _ in range(150):
        live.call("/v3/kv/put", key=b64("/large"), value=b64("x" * 1_000_000))
    wait_until(lambda: not first.exists(), "etcd has purged its first WAL file")
    child.send_signal(signal.SIGCONT)
    assert count(json.loads(requorum.end(child, code=3).out)) == (157, True)
    assert state(live) == live.seen[16]


@slow
def test_user_that_is_added_after_staging_is_kept(shop, requorum):
    live = shop()
    child = requorum.stopped_at("done", "restore-beside", 1, *at(live, 16), *live.yes)
    live.call("/v3/auth/user/add", name="late", password="password")
    child.send_signal(signal.SIGCONT)
    refused = requorum.end(child, code=4)
    start_over(requorum, live, refused)
    assert Path(refused.hint.rpartition(" m1:")[2]).is_file()
    with closing(Gateway(live.first.client_url)) as gateway:
        assert gateway.call("/v3/auth/user/list", {})["users"] == ["late"]
    assert state(live) == live.seen[16]


@slow
@pytest.mark.parametrize("route", ["db", "snapshot", "snapshot and WAL"])
def test_data_that_was_replaced_before_a_resume_is_noticed(shop, requorum, route):
    live = shop()
    words = {"db": ["--at", 16], "snapshot": [live.saved], "snapshot and WAL": [live.saved, "--at", 16]}[route]
    requorum.killed_at("done", "restore-beside", 1, "restore", *words, "-i", live.inventory, *live.yes)
    live.kill()
    shutil.rmtree(live.data)
    live.start()
    others = history.write(live, "other", 30)
    requorum("resume", requorum.run_name(), *live.yes, code=4)
    requorum("rollback", requorum.run_name(), *live.yes, code=0)
    assert served_after_rollback(live) == others


@slow
@pytest.mark.parametrize("base", ["empty", "snapshot"])
def test_replay_is_staged_while_the_cluster_serves(shop, requorum, base):
    live = shop(3)
    wait_until(lambda: clusters.db_revision(live.members[2]) == 23, "m3 has saved its db")
    members.kill_at_once(live.running[2:])  # after the fence, its db offers a shorter route
    members.wait_ready(live.first, time.monotonic() + 60)
    compact(live)
    child = requorum.stopped_at("done", "ship", 1, *at(live, 16, *[live.saved] * (base == "snapshot")), *live.yes)
    put(live, "/late")
    child.send_signal(signal.SIGCONT)
    assert "key /late" in " ".join(requorum.end(child, code=3).out.split())
    assert state(live) == live.seen[16]


@slow
def test_bump_is_out_of_reach_but_backups_on_both_sides_are_found(shop, requorum):
    live = shop()
    run = requorum.json(*at(live, 8, live.saved), *live.yes)["run"]
    assert state(live) == live.seen[8]
    bumped = live.revision()
    assert f"are 8 and {bumped}" in refusal(requorum, live, 5000)
    assert "/old/member/snap/db --at 20" in refusal(requorum, live, 20)
    history.write(live, "before", 12)
    requorum("backup", "create", "-i", live.inventory, code=(0, 3))
    for key in ("/a", "/b", "/c"):
        put(live, key)
    compact(live)
    assert f"{run}/proven.db" in requorum.json(*at(live, bumped), "--dry-run")["source"]["db"]
    report = requorum.json(*at(live, bumped + 13), *history.confirmation(requorum, live))
    assert report["restore"]["snapshot"].startswith("live/")
    assert (count(report), state(live)) == ((2, True), live.seen[bumped + 13])


@slow
def test_refusal_after_a_restore_leads_to_the_earlier_db(shop, requorum):
    live = shop()
    requorum(*at(live, 13), *live.yes, code=0)
    for key in ("/plain/10", "/plain/11"):  # nothing that was written at revisions 12 and 13 is left to compare
        live.call("/v3/kv/deleterange", key=b64(key))
    compact(live)
    text = refusal(requorum, live, 12)
    assert "the members' dbs were compacted at revision 1000000025" in text
    assert "has revision 12, but is not proven to match" in text
    assert "are 11 and 1000000023" in text
    anyway, nearest = (shlex.split(command) for command in text.split("`")[1::2])
    assert nearest[2:4] == ["--at", "11"]
    for command in (nearest, anyway):
        requorum(*command[1:], code=0)
    anyway.remove("--dry-run")
    requorum(*anyway[1:], *history.confirmation(requorum, live), code=(0, 3))
    assert state(live) == live.seen[12]


@slow
def test_wal_gap_limits_the_reach_and_the_description(shop, requorum):
    live = shop()
    history.stop(live)
    live.db.unlink()
    with live.wal.open("r+b") as wal:
        wal.seek(wal.read(1 << 20).index(b"hunter2 18"))
        wal.write(b"damaged")
    assert "nearest reachable revision is 18" in refusal(requorum, live, 20)
    lost = requorum.json("plan", "-i", live.inventory)["lost_writes"]
    assert [item["kind"] for item in lost["objects"]] == ["Deployment", "Event"]
    assert (lost["identified"], lost["undecided"], lost["unreadable"]) == (2, 3, 1)
    assert lost["text"] in " ".join(requorum("plan", "-i", live.inventory, code=0).out.split())
    assert count(requorum.json(*at(live, 16), *live.yes, code=(0, 3)))[0] >= 7
    assert state(live) == live.seen[16]


@slow
def test_writes_that_only_the_wal_has_are_reached_and_described(shop, requorum):
    live = shop()
    live.kill()
    live.db.write_bytes(live.saved.read_bytes()[:-32])
    assert requorum.json("plan", "-i", live.inventory)["lost_writes"] is None
    assert requorum.json("plan", "-i", live.inventory, "--source", "m1: bare db")["lost_writes"]["identified"] == 10
    report = requorum.json(*at(live, 16), *live.yes, code=3)
    assert (count(report), report["lost_writes"]["text"], state(live)) == ((7, True), LOST, live.seen[16])


@slow
def test_backup_of_a_data_dir_is_replayed_on_wiped_disks(shop, requorum, tmp_path):
    live = shop()
    live.kill()
    live.db.write_bytes(live.saved.read_bytes()[:-32])
    shutil.move(live.data, tmp_path / "copy")
    requorum.fails("revision-out-of-reach", *at(live, 16), "--dry-run")
    requorum(*at(live, 16, tmp_path / "copy/member/snap/db"), *history.confirmation(requorum, live), code=3)
    assert state(live) == live.seen[16]


@pytest.mark.versions
@pytest.mark.parametrize("version", ["3.4.23", "3.5.16", "3.6.16", "3.7.3"])
def test_deletion_at_the_compact_revision_is_reached(shop, requorum, version):
    live = shop(1, etcds.directory_for(version))
    compact(live)
    put(live, "/late")
    report = requorum.json(*at(live, 23), "--etcd-dir", live.etcd_dir, *live.yes, code=(0, 3))
    assert warning_codes(report) == []
    assert (state(live), live.revision()) == (live.seen[23], 23 + report["bump"])
    put(live, "/after")
    history.stop(live)
    assert requorum.json("plan", "-i", live.inventory, "--etcd-dir", live.etcd_dir)["loss_at_most"] == 0


@slow
@pytest.mark.parametrize("step", ["lock", "look-again", "build-source", "set-aside"])
def test_killed_restore_is_resumed(shop, requorum, step):
    live = shop()
    requorum.killed_at("done", step, 1, *at(live, 16), *live.yes)
    report = requorum.json("resume", requorum.run_name(), *live.yes, code=3)
    assert (count(report), report["lost_writes"]["text"], state(live)) == ((7, True), LOST, live.seen[16])


@slow
def test_replay_keeps_the_current_users(requorum, tmp_path, etcd_dir):
    live = secured.lay_out(tmp_path / "cluster", etcd_dir, 1)
    try:
        live.start()
        live.enable()
        live.write(2)
        for value in "ab":
            last = json.loads(live.ctl("put", "/app/later", value, "-w", "json").stdout)["header"]["revision"]
        live.ctl("user", "add", "late:password")
        live.ctl("compact", "--physical", str(last))
        yes = "--yes", "--confirm", clusters.confirmation(live.first, "secured")
        report = requorum.json(*at(live, last - 2), *yes, *live.login, code=3)
        assert (report["source"], count(report)) == ("empty store + WAL", (2, True))
        assert "late" in live.ctl("user", "list").stdout
        live.assert_intact()
    finally:
        live.end()


@pytest.mark.versions
@pytest.mark.parametrize("version", ["3.4.23", "3.6.16"])
def test_stopped_cluster_is_replayed_from_a_snapshot_and_rolled_back(shop, requorum, version):
    live = shop(1, etcds.directory_for(version))
    compact(live)
    live.kill()
    disks = live.disks()
    report = requorum.json(*at(live, 16, live.saved), "--etcd-dir", live.etcd_dir, *live.yes, code=(0, 3))
    assert (count(report), report["lost_writes"]["text"], state(live)) == ((7, True), LOST, live.seen[16])
    live.call("/v3/lease/revoke", ID=7)
    undone = requorum.json("rollback", report["run"], *live.yes, "--discard-writes", 1)
    assert (undone["lost_writes"]["text"], live.disks()) == ("key /lock (deletion)", disks)


@pytest.mark.versions
@pytest.mark.parametrize("version", ["3.4.23", "3.6.16"])
def test_history_keeps_authentication_and_revives_a_lease(requorum, tmp_path, version):
    live = secured.lay_out(tmp_path / "cluster", etcds.directory_for(version), 1)
    try:
        live.start()
        lease = live.ctl("lease", "grant", "3000").stdout.split()[1]
        live.ctl("put", "/app/lock", "v", "--lease", lease)
        live.acknowledged["/app/lock"] = 2
        live.enable()
        live.denied_write()
        live.ctl("lease", "revoke", lease)
        report = requorum.json(*live.command("restore", "--at", 2), "--etcd-dir", live.etcd_dir, *live.login, code=3)
        assert report["lost_writes"]["text"] == "key /app/lock (deletion)"
        live.assert_intact()
        assert "/app/lock" in live.ctl("lease", "timetolive", "--keys", lease).stdout
    finally:
        live.end()


@slow
def test_users_that_only_the_wal_has_are_not_said_to_stay(shop, requorum):
    live = shop()
    live.call("/v3/auth/user/add", name="late", password="password")
    live.kill()
    live.db.write_bytes(live.saved.read_bytes()[:-32])
    assert requorum.json(*at(live, 8), "--dry-run")["restore"]["at"]["users"] == "db"


def create(live, key, value="{}"):
    """Write as an API server does, so that the WAL alone does not show the outcome."""
    absent = {"key": b64(key), "target": "MOD", "mod_revision": 0}
    live.call("/v3/kv/txn", compare=[absent], success=[{"request_put": {"key": b64(key), "value": b64(value)}}])


@slow
def test_discarded_side_of_a_fork_is_described(shop, requorum):
    live = shop(3)
    wait_until(lambda: all(clusters.db_revision(member) == 23 for member in live.members), "every db is saved")
    live.kill()
    live.set(live.first, force_new_cluster="true")
    for name, group in (("alone", live.members[:1]), ("pair", live.members[1:])):
        side = clusters.Cluster(live.root, live.etcd_dir, group)
        side.start()
        create(side, LEASE)  # fails
        create(side, f"/registry/example.com/widgets/shop/{name}", '{"kind": "Widget"}')
        wait_until(lambda group=group: all(clusters.db_revision(member) == 24 for member in group), "the dbs are saved")
        side.kill()
    live.replace_in_config(live.first, "force-new-cluster: true", "")
    lost = requorum.json("plan", "-i", live.inventory, "--source", "m2: bare db")["lost_writes"]
    assert [(item["kind"], item["name"]) for item in lost["objects"]] == [("Widget", "alone")]
    assert not lost["undecided"]
    lost = requorum.json(*at(live, 22), "--dry-run")["lost_writes"]
    assert {item["name"]: item["writes"] for item in lost["objects"]} == {"tls": 1, "alone": 1, "pair": 1}


@slow
def test_last_entries_of_a_deposed_leader_are_not_described(shop, requorum):
    live = shop(3)

    def leads(member):
        with closing(Gateway(member.client_url)) as gateway:
            status = gateway.call("/v3/maintenance/status", {})
        return status["leader"] == status["header"]["member_id"]

    wait_until(lambda: all(clusters.db_revision(member) == 23 for member in live.members), "every db is saved")
    leader = next(filter(leads, live.members))
    members.kill_at_once([etcd for etcd, member in zip(live.running, live.members, strict=True) if member != leader])
    with closing(Gateway(leader.client_url, timeout=0.5)) as gateway, pytest.raises(RequestFailed):
        gateway.call("/v3/kv/put", {"key": b64("/unacknowledged")})
    wal = clusters.Cluster(live.root, live.etcd_dir, [leader]).wal
    wait_until(lambda: b"/unacknowledged" in wal.read_bytes(), "the leader has logged the write")
    live.kill()
    pair = clusters.Cluster(live.root, live.etcd_dir, [member for member in live.members if member != leader])
    pair.start()
    create(pair, "/acknowledged")
    pair.kill()
    for member in pair.members:  # the deposed leader now seems to have the fullest account of the loss
        (member.data_dir / "member/snap/db").unlink()
    lost = requorum.json(*at(live, 22), "--dry-run")["lost_writes"]
    assert "shop/tls" in lost["text"]
    assert "/acknowledged" in lost["text"]
    assert "/unacknowledged" not in json.dumps(lost)


@slow
def test_fork_that_reuses_revisions_is_compared_with_the_snapshot(shop, requorum):
    live = shop()
    live.save_snapshot()
    live.kill()
    live.db.write_bytes(b"damaged" * 9999)
    live.wal.unlink()
    assert "cannot read m1's db" in refusal(requorum, live, 5000)
    shutil.rmtree(live.data)
    live.start()
    for key in ("/plain/0", SECRET, "/plain/2"):
        put(live, key)
    preview = "restore", live.saved, "-i", live.inventory, "--dry-run"
    assert "The data has diverged" in " ".join(requorum(*preview, code=0).out.split())
    lost = requorum.json(*preview)["lost_writes"]
    assert [item["name"] for item in lost["objects"]] == ["tls"]


@slow
def test_mistaken_revision_gets_a_hint(shop, requorum):
    live = shop()
    assert "history" in requorum(*at(live, "01:45"), code=2).err
    assert "--at 16" in requorum("restore", 16, "-i", live.inventory, "--dry-run", code=2).err


@slow
def test_snapshot_of_an_abandoned_timeline_discards_the_writes_since_the_fork(shop, requorum):
    live = shop()
    live.save_snapshot()
    requorum(*at(live, 13), *live.yes, code=0)
    create(live, "/registry/example.com/widgets/shop/new", '{"kind": "Widget"}')
    live.call("/v3/kv/deleterange", key=b64("/registry/example.com/widgets/shop/new"))
    report = requorum.json(*at(live, 16, live.saved), *history.confirmation(requorum, live), code=(0, 3))
    assert [(item["kind"], item["writes"]) for item in report["lost_writes"]["objects"]] == [("Widget", 2)]
    assert state(live) == live.seen[16]


@slow
def test_range_delete_beyond_the_limit_is_described_in_part(shop, requorum):
    live = shop()
    for batch in range(400):
        puts = [{"request_put": {"key": b64(f"/registry/pods/shop/{batch}-{number}")}} for number in range(128)]
        live.call("/v3/kv/txn", success=puts)
    revision = live.revision()
    live.call("/v3/kv/deleterange", key=b64("/registry/pods/"), range_end=b64("/registry/pods0"))
    create(live, SECRET)
    lost = requorum.json(*at(live, revision), "--dry-run")["lost_writes"]
    assert ([item["kind"] for item in lost["kinds"]], lost["truncated"]) == (["Pod", "Secret"], True)
    live.call("/v3/kv/put", key=b64("/late"))
    wait_until(lambda: clusters.db_revision(live.first) == revision + 3, "the db is saved")
    certain, _ = lost_keys.read(lost_keys.Query(db=str(live.db), wal_dir="", revision=revision, budget=10))
    assert (certain.writes, len(certain.keys), certain.truncated) == (3, 10, True)
