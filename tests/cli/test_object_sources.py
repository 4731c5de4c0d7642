"""Each kind of source gives ``diff``, ``history`` and ``extract`` the data that clients wrote."""

import base64
import json
import threading
from contextlib import ExitStack

import pytest

from requorum.etcd.mvcc import live_db
from requorum.features.objects.history import reading
from requorum.features.rehearsal import cluster as members
from requorum.features.rehearsal.gateway import b64
from requorum.hosts.connection import LocalConnection
from requorum.survey.datafiles.files import DataFiles
from tests.features.objects.test_commands import codes, titles
from tests.features.salvage.test_fill import destroy, items

from . import clusters


@pytest.fixture
def live(tmp_path, etcd_dir, requorum):
    root = tmp_path / "cluster"
    cluster = clusters.Cluster(root, etcd_dir, members.write_configs(root, 1, etcd_dir, "live"))
    cluster.set(cluster.first, backend_batch_limit="1")
    cluster.start()
    requorum.in_process = True
    yield cluster
    cluster.end()
    assert not [*requorum.state.glob("unpacked/backup-*")]


def put(live, key, value):
    live.call("/v3/kv/put", key=b64(key), value=b64(value))
    return live.revision()


@pytest.mark.etcd
def test_plain_keys_from_running_and_stored_sources(live, requorum, tmp_path):
    hosts, store = ("-i", live.inventory), ("--store", tmp_path / "store")
    put(live, "app/mode", "on")
    requorum("backup", "create", *hosts, *store, code=(0, 3))
    live.call("/v3/kv/deleterange", key=b64("app/mode"))
    live.call("/v3/kv/compaction", revision=put(live, "/new\x1b", "\x1b[2J"), physical=True)
    for source in ("live", live.first.name, live.data):
        report = requorum.json("extract", source, "--deleted", *hosts)
        assert report["items"] == [{"key": "app/mode", "value": "on"}]
    shown = requorum("diff", "latest", "live", "-p", *hosts, *store, code=0).out
    assert '-value: "on"' in shown
    assert "\x1b" not in shown
    backup = requorum.json("history", "latest", *store)["source"]["name"].partition("/")[2]
    assert requorum.json("extract", backup, "app/mode", *store)["items"] == report["items"]
    assert live.first.name in requorum("history", f"{live.first.name}x", *hosts, code=2).hint
    assert live.revision() == 4
    put(live, "/copy", json.dumps({"apiVersion": "v1", "kind": "Secret", "data": {"a": "hunter22"}}))
    for words in (("extract", "live", "/copy"), ("diff", "latest", "live", "-p")):
        assert "hunter22" not in requorum(*words, *hosts, *store, code=3).out
    live.kill()
    assert "member's files" in requorum("history", "live", *hosts, code=1).hint


@pytest.mark.etcd
def test_earlier_deletions_and_recreated_objects_are_left_out(live, requorum):
    def write(path, api_version, kind, **metadata):
        metadata["name"] = path.rpartition("/")[2]
        put(live, f"/registry/{path}", json.dumps({"apiVersion": api_version, "kind": kind, "metadata": metadata}))

    def delete(path):
        live.call("/v3/kv/deleterange", key=b64(f"/registry/{path}"))

    definition = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com"
    write(definition, "apiextensions.k8s.io/v1", "CustomResourceDefinition")
    write("namespaces/shop", "v1", "Namespace")
    for name in ("old", "again", "lost"):
        write(f"example.com/widgets/shop/{name}", "example.com/v1", "Widget", namespace="shop")
    delete("example.com/widgets/shop/old")
    write("namespaces/shop", "v1", "Namespace", deletionTimestamp="2026-01-01T00:00:00Z")
    for path in ("example.com/widgets/shop/again", "example.com/widgets/shop/lost", definition):
        delete(path)
    words = "extract", live.data, "--deleted", "-n", "shop"
    stuck = requorum.json(*words, code=3)
    assert codes(stuck) == {"other-deletions", "object-exists"}
    delete("namespaces/shop")
    write("example.com/widgets/shop/again", "example.com/v1", "Widget", namespace="shop")
    put(live, "/plain", "value")
    live.call("/v3/kv/deleterange", key=b64("/plain"))
    live.call("/v3/lease/grant", ID=7, TTL=3000)
    live.call("/v3/kv/put", key=b64("/lock"), lease=7)
    live.call("/v3/lease/revoke", ID=7)
    everything = requorum.json("extract", live.data, "--deleted", code=3)
    assert {"key /plain", "key /lock"} <= {reason["subject"] for reason in everything["warning_reasons"]}
    report = requorum.json(*words, code=3)
    assert titles(report["items"]) == ["Namespace/shop", "CustomResourceDefinition/widgets.example.com", "Widget/lost"]
    assert {reason["code"]: reason["subject"] for reason in report["warning_reasons"]} == {
        "other-deletions": "Widget shop/old",
        "object-exists": "Widget shop/again",
    }
    assert "Widget/old" in titles(requorum.json(*words, "--at", 6, code=3)["items"])


@pytest.mark.etcd
def test_binary_keys_are_selected_as_they_are_shown(live, requorum):
    key = base64.b64encode(b"/bin/\0\xff\n").decode()
    live.call("/v3/kv/put", key=key, value=key)
    live.kill()
    shown = requorum.json("history", live.data)["versions"][0]["object"]["key"]
    assert shown in requorum("history", live.data, code=0).out
    for words in ([shown], ["--prefix", shown[:9]]):
        assert requorum.json("extract", live.data, *words)["items"] == [{"keyBase64": key, "valueBase64": key}]
    assert shown in requorum("extract", live.data, "/bin/\udcff", code=2).hint


@pytest.mark.etcd
def test_custom_prefix_names_unreadable_objects_and_routine_deletions(live, requorum):
    put(live, "/a/b/namespaces/shop", json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": {}}))
    for key in ("/a/b/secrets/shop/tls", "/a/b/events/shop/e", "/app/events/1"):
        put(live, key, "damaged hunter22")
        live.call("/v3/kv/deleterange", key=b64(key))
    live.kill()
    bursts = requorum.json("history", live.data, "--deleted")["bursts"]
    assert {burst["routine"]: burst["counts"] for burst in bursts} == {
        True: {"Event": 1},
        False: {"Secret": 1, "key": 1},
    }
    assert not requorum("extract", live.data, "/a/b/secrets/shop/tls", "--deleted", code=3).out


@pytest.mark.slow
@pytest.mark.etcd
def test_copy_of_a_busy_db_is_one_commit(live, requorum, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(requorum.state))
    written, stop = {}, threading.Event()

    def write():
        value = f"{len(written)}," * 2000
        written[put(live, f"/key/{len(written)}", value)] = value.encode()

    def keep_writing():
        while not stop.is_set():
            write()

    for _ in range(400):
        write()
    writer = threading.Thread(target=keep_writing)
    with ExitStack() as cleanup:
        writer.start()
        try:
            copies = [cleanup.enter_context(DataFiles()).local_path(LocalConnection(), str(live.db)) for _ in range(5)]
        finally:
            stop.set()
            writer.join()
        for history in map(reading.read, copies):
            assert (history.complete_from, history.notes) == (1, ())
            assert [item.value for item in history.changes()] == [written[n] for n in range(2, history.revision + 1)]
    before = live_db.generation(str(live.db))
    live.call("/v3/kv/compaction", revision=100, physical=True)
    assert live_db.generation(str(live.db)) != before


@pytest.mark.slow
@pytest.mark.parametrize("damaged", [False, True])
def test_survey_source_ends_where_the_survey_says(one, requorum, damaged):
    if damaged:
        destroy(one.db, sorted(items(one.db))[40])
        one.wal.unlink()
    backup = "--snapshot", one.saved
    for surveyed, where in (([one.data], ["--survey-dir", one.data]), (["-i", one.inventory],) * 2):
        survey = json.loads(requorum("survey", "--verify", *surveyed, *backup, "-o", "json", code=(0, 3)).out)
        assert survey["verdict"]["sources"]
        for source in survey["verdict"]["sources"]:
            result = requorum(
                "history", source["id"], *where, *backup, "-o", "json", code=3 if source["last_resort"] else 0
            )
            assert json.loads(result.out)["source"] == {"name": source["id"], "revision": source["revision"]}


def test_backup_plus_wal_equals_the_lost_member(one, crashed_one, requorum):
    one.db.unlink()
    where = "-i", one.inventory, "--snapshot", one.saved
    sources = json.loads(requorum("survey", "--verify", *where, "-o", "json", code=(0, 3)).out)["verdict"]["sources"]
    merged = [source["id"] for source in sources if source["pieces"]]
    assert merged
    for source in merged:
        assert requorum.json("diff", crashed_one.data, source, *where)["changes"] == []
