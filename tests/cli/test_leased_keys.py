"""Going back names the leased keys that return to a former holder, and drops them on request."""

import json
import shutil
import signal
from contextlib import closing

import pytest

from lab.tools import etcds
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.hosts.rpc import codec, validation
from requorum.survey.readers import leased_keys
from requorum.survey.readers.source_state import State
from tests.features.backups import test_archive

from . import history, secured, test_restore
from .process import warning_codes
from .terminal import dialogue
from .test_restore import words

etcd, slow = pytest.mark.etcd, pytest.mark.slow
serving, start = test_restore.serving, test_archive.start
DROP, REVIVED = "--drop-leased-keys", "leased-keys-revived"
KUBERNETES = {
    "/registry/events/shop/web.1": "",
    "/tenant/a/events/shop/web.1": "k8s\0",
    "/tenant/b/events/shop/web.1": "k8s:enc:aescbc:v1:",
    "/tenant/a/masterleases/127.0.0.1": "",
    "/peerserverleases/apiserver-1": "",
}
CHANGES = {"/leader": "changes-holder", "/queue/north": "changes-holder", "/gone": "returns"}
UNKNOWN = dict.fromkeys([*CHANGES, "/members/north"], "unknown")


def put(live, key, lease, value="hunter2"):
    live.call("/v3/kv/put", key=b64(key), value=b64(value), lease=lease)


def hand_over(live):
    """Save a snapshot, make the ``CHANGES``, and return the snapshot's revision."""
    for lease in (1, 2, 3, -4):
        live.call("/v3/lease/grant", ID=lease, TTL=3000)
    for key, lease in {"/leader": 1, "/members/north": 1, "/queue/north": 1, "/gone": -4}.items():
        put(live, key, lease)
    for key, value in KUBERNETES.items():
        put(live, key, 3, value)
    live.save_snapshot()
    revision = live.revision()
    live.call("/v3/kv/deleterange", key=b64("/queue/north"))
    for key, lease in {"/leader": 2, "/members/north": 1, "/queue/north": 1}.items():
        put(live, key, lease, "hunter2 again")
    for lease in (3, -4):
        live.call("/v3/lease/revoke", ID=lease)
    return revision


def changes(report):
    assert "hunter2" not in json.dumps(report)
    return {item["key"]: item["change"] for item in report["leased_keys"]["keys"]}


def leased(member):
    with closing(Gateway(member.client_url)) as gateway:
        return {stored.key for stored in gateway.read_all() if stored.lease}


@pytest.mark.parametrize("key", [*KUBERNETES, "/app/events/shop/leader", "/app/leases/db/a", "/registry/services/a/b"])
def test_only_the_api_servers_keys_are_exempt(key):
    assert leased_keys.is_kubernetes(key.encode(), KUBERNETES.get(key, "{}").encode()) == (key in KUBERNETES)


@etcd
def test_a_resumed_restore_drops_only_the_keys_that_changed_hands(serving, requorum):
    live = serving(3)
    hand_over(live)
    held = leased_keys.read(State(db=str(live.saved)))
    assert validation.decode_result(leased_keys.read, codec.encode_result(held)) == held
    plan = requorum.json(*words(live), "--dry-run")
    assert (changes(plan), warning_codes(plan)) == (CHANGES, [REVIVED])

    requorum.killed_at("done", "drop-leased-keys", 1, *words(live), DROP, *live.yes)
    report = requorum.json("resume", requorum.run_name(), *live.yes)
    assert (changes(report), report["leased_keys_dropped"]) == (CHANGES, 3)
    assert [leased(member) for member in live.members] == [{"/members/north", *KUBERNETES}] * 3
    with closing(Gateway(live.first.client_url)) as gateway:
        assert {item["ID"] for item in gateway.call("/v3/lease/leases", {})["leases"]} == {"1", "2", "3"}
    assert "hunter2" not in requorum.journal()
    requorum("rollback", report["run"], *live.yes, code=0)  # the deletion is no client's write


@etcd
@slow
def test_every_way_back_names_the_keys(serving, requorum):
    live = serving()
    at = ("restore", "--at", hand_over(live), "-i", live.inventory)
    assert changes(requorum.json(*at, "--dry-run")) == CHANGES
    code, screen = dialogue(requorum, at, ("to continue", ""))
    assert (code, "/leader" in screen.partition("former holder")[2]) == (4, True)
    live.call("/v3/kv/compaction", revision=live.revision(), physical=True)
    assert changes(requorum.json(*at, "--dry-run")) == CHANGES
    live.kill()
    live.db.write_bytes(live.saved.read_bytes()[:-32])  # only the WAL has the changes
    assert changes(requorum.json(*words(live), "--dry-run")) == CHANGES
    plan = ("plan", "-i", live.inventory)
    assert changes(requorum.json(*plan, "--source", "m1: bare db")) == CHANGES
    lossless = requorum.json(*plan, DROP)
    assert (lossless["leased_keys"], lossless["warnings"]) == (None, [])
    shutil.rmtree(live.data)
    assert changes(requorum.json(*words(live), "--dry-run")) == UNKNOWN

    saved = live.root / "plan.json"
    name = requorum.json(*plan, *history.from_backup(live), DROP, "--save", saved)["cluster"]
    report = requorum.json("recover", "--plan", saved, "--yes", "--confirm", name, code=3)
    assert (REVIVED in warning_codes(report), leased(live.first)) == (False, set(KUBERNETES))


@etcd
@slow
def test_a_later_replay_onto_the_snapshot_repeats_the_deletion(serving, requorum):
    live = serving()
    hand_over(live)
    requorum(*words(live), DROP, *live.yes, code=0)
    after = history.write(live, "after", 3)
    history.stop(live)
    plan = requorum.json("plan", "-i", live.inventory)
    assert (plan["kind"], plan["loss_at_most"], plan["warnings"]) == ("start as is", 0, [])
    for db in (live.db, *live.root.glob("m1/data.requorum/*/proven.db")):
        db.unlink()
    history.recover(requorum, live, "--snapshot", live.saved)
    assert after <= history.served(live)
    assert leased(live.first) == {"/members/north", *KUBERNETES}


@etcd
@slow
def test_keys_are_dropped_although_an_empty_cluster_loses_no_write(serving, requorum):
    live = serving()
    hand_over(live)
    live.kill()
    shutil.rmtree(live.data)
    live.start()
    requorum(*words(live), DROP, *live.yes, code=(0, 3))
    assert leased(live.first) == set(KUBERNETES)


@etcd
@slow
def test_a_handover_after_the_question_stops_the_run(serving, requorum):
    live = serving()
    hand_over(live)
    live.save_snapshot()
    child = requorum.stopped_at("done", "lock", 1, *words(live), *live.yes)
    put(live, "/leader", 1)
    child.send_signal(signal.SIGCONT)
    error = " ".join(requorum.end(child, code=4).err.split())
    assert "/leader (changes its holder)" in error
    assert error.index("requorum rollback") < error.index("requorum restore") < error.index("requorum resume")


@etcd
@slow
def test_a_fleet_drops_the_keys_of_a_named_cluster(serving, requorum):
    live = serving()
    hand_over(live)
    live.kill()
    shutil.rmtree(live.data)
    clusters = [{"name": "db", "inventory": str(live.inventory)}]
    (path := live.root / "fleet.yaml").write_text(json.dumps({"fleet": "test", "clusters": clusters}))

    def plan(*words):
        (row,) = requorum.json("fleet", "recover", "-f", path, *words, code=4, answers=True)["clusters"]
        return row

    assert DROP in json.dumps(plan("db", *history.from_backup(live)))
    plan("db", *history.from_backup(live), DROP)
    requorum(*plan("--dry-run")["next"][0]["argv"][1:], "--yes", "--confirm", "db", code=(0, 3))
    assert leased(live.first) == set(KUBERNETES)


@etcd
@slow
def test_a_lock_that_only_the_wal_archive_has_is_named_and_dropped(start):
    site = start()

    def take(key):
        site.call("kv/put", key=b64(key), lease=site.call("lease/grant", TTL=3000)["ID"])

    take("/early")
    site.rounds(1)
    take("/late")
    site.rounds(1)
    take("/early")
    take("/late")
    plan = site.json("restore", "latest", "--dry-run")
    assert changes(plan) == dict.fromkeys(("/early", "/late"), "changes-holder")
    assert list(changes(site.json("restore", plan["restore"]["snapshot"], "--dry-run"))) == ["/early"]
    site.wipe()
    assert site.json("restore", "latest", DROP, *site.yes(), code=3)["leased_keys_dropped"] == 2
    assert not leased(site.members[0])


@etcd
@pytest.mark.versions
@pytest.mark.parametrize("version", ["3.4.23", "3.6.16"])
def test_keys_are_dropped_although_authentication_is_enabled(requorum, tmp_path, version):
    live = secured.lay_out(tmp_path / "cluster", etcds.directory_for(version), 1)
    try:
        live.start()
        lease = live.ctl("lease", "grant", "3000").stdout.split()[1]
        live.ctl("put", "/app/lock", "v", "--lease", lease)
        live.enable()
        live.ctl("lease", "revoke", lease)
        requorum(*live.command("restore", "--at", 2), DROP, "--etcd-dir", live.etcd_dir, *live.login, code=3)
        assert not live.ctl("get", "/app/lock").stdout
        assert lease not in live.ctl("lease", "list").stdout
    finally:
        live.end()
