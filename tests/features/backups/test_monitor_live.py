"""The heartbeat, the check and the shutdown's upload, on a running etcd."""

import json
import signal

import pytest
from pyrage import x25519

from requorum.features.backups.commands import heartbeat
from requorum.features.rehearsal import cluster
from requorum.operations.hosts import HostSelection
from tests.cli.conftest import requorum, starts_etcd
from tests.cli.process import finding_codes, wait_until, warning_codes
from tests.cli.test_alarms import made, put
from tests.cli.test_shutdown_startup import run_confirmed, running, with_writes

from . import stored
from .proxy import STALL
from .test_monitor_check import backup_warnings, configure, store

pytestmark = pytest.mark.etcd
__all__ = ["made", "requorum", "starts_etcd", "store"]


@pytest.fixture
def live(made):
    return with_writes(made(0))


def test_heartbeat_needs_full_success_and_is_never_logged(requorum, live, store, tmp_path):
    beats, create = tmp_path / "beats", ("backup", "create", "-i", live.inventory, "-vv")
    command = ["sh", "-c", f"echo $REQUORUM_HOOK_BACKUP >> {beats}; echo t0ken; exit 7"]
    configure(live, stores=[store.url, f"{live.inventory}/not-a-directory"], heartbeat=command)
    requorum(*create, code=3)
    configure(live, stores=[store.url], heartbeat=command)
    requorum(*create, "--no-verify", code=0)
    result = requorum(*create, "-o", "json", code=3)
    report = json.loads(result.out)
    assert beats.read_text().split() == [report["id"]]
    assert warning_codes(report) == ["heartbeat-failed"]
    assert "t0ken" not in result.out + result.err
    for command, failure in ((["sleep", "1000"], "did not finish"), (["/t0ken"], "could not be started")):
        configure(live, heartbeat=command)
        inventory, manifest = HostSelection(inventory_path=live.inventory).inventory(), stored.manifest(0)
        assert failure in heartbeat.send(inventory, manifest, stored.check(manifest), stored_everywhere=True, seconds=0)
        assert not heartbeat.send(inventory, manifest, stored.check(manifest, passed=False), stored_everywhere=True)


@pytest.mark.slow
def test_backup_of_a_reinstalled_kubernetes_does_not_count(requorum, live, minio):
    configure(live, stores=[{"url": minio.store().url, "endpoint": minio.endpoint}], every="1h")
    options = ("-i", live.inventory)
    put(live.first, "/registry/namespaces/kube-system", '{"metadata": {"uid": "old"}}')
    created = requorum.json("backup", "create", *options, code=3)["id"]
    assert "newest verified backup: " in requorum("check", *options, code=3).out
    assert created in requorum.json("check", "--ready", *options)["losses"]["with every disk gone"]
    put(live.first, "/registry/namespaces/kube-system", '{"metadata": {"uid": "new"}}')
    report = requorum.json("check", *options, code=1, answers=True)
    assert (finding_codes(report, "danger"), backup_warnings(report)) == (["cluster-diverged"], ["backup-overdue"])


def test_shutdown_stores_an_encrypted_backup_but_not_over_another_cluster(requorum, live, store, tmp_path):
    key, taken = x25519.Identity.generate(), stored.directory_store(tmp_path / "taken")
    (tmp_path / "key").write_text(f"{key}\n")
    theirs = stored.write(taken, 1)
    configure(live, stores=[store.url, taken.url], recipients=[str(key.to_public())])
    report = run_confirmed(requorum, live, "shutdown", code=3)
    (backup,) = stored.loaded(store)
    assert report["backup"] == {"id": backup.entry.id, "stores": [store.url], "encrypted": True, "verified": True}
    assert (warning_codes(report), stored.ids(taken)) == (["backup-not-stored"], [theirs.name])
    assert backup.verified.compared == ("revision", "hash")
    assert [file.name for file in backup.manifest.files] == ["snapshot.db.zst.age", "config.tar.zst.age"]
    requorum("backup", "verify", "-i", live.inventory, "--store", store.url, "--identity", tmp_path / "key", code=0)


@pytest.mark.slow
def test_deadline_abandons_a_stalled_store_and_claims_no_test_restore(requorum, live, store, minio, proxy):
    running_at_request = []

    def stall_writes(request):
        running_at_request.extend(running(live))
        return STALL if request.method != "GET" else None

    proxy.rule = stall_writes
    configure(live, stores=[{"url": minio.store().url, "endpoint": proxy.endpoint}, store.url])
    report = run_confirmed(requorum, live, "shutdown", "--within", "70s", code=3)
    assert (report["backup"]["stores"], report["backup"]["verified"]) == ([store.url], False)
    assert warning_codes(report) == ["backup-not-stored"]
    assert proxy.requests
    assert not running_at_request
    assert not stored.loaded(store)[0].verified
    assert not list(requorum.state.glob("spool/*"))


@pytest.mark.slow
def test_ctrl_c_during_the_upload_still_reports_the_shutdown(requorum, live, minio, proxy):
    proxy.rule = lambda request: STALL if request.method != "GET" else None
    configure(live, stores=[{"url": minio.store().url, "endpoint": proxy.endpoint}])
    child = requorum.start("shutdown", "-i", live.inventory, *live.yes, "-o", "json")
    wait_until(lambda: any(request.method != "GET" for request in proxy.requests), "the upload starts", 60)
    child.send_signal(signal.SIGINT)
    assert json.loads(requorum.end(child, code=130).out)["certificate"]
    assert not list(requorum.state.glob("spool/*"))


@pytest.mark.slow
@pytest.mark.parametrize(("recipients", "options"), [(["age1typo"], ()), ([], ("--within", "15s"))])
def test_bad_settings_or_little_time_skip_only_the_upload(requorum, live, store, recipients, options):
    configure(live, stores=[store.url], recipients=recipients)
    report = run_confirmed(requorum, live, "shutdown", *options, code=3)
    assert "backup-not-stored" in warning_codes(report)
    assert (report["backup"], stored.ids(store), running(live)) == (None, [], [])


@pytest.mark.slow
def test_every_cluster_stops_before_the_first_upload(requorum, live, minio, proxy):
    (other,) = cluster.write_configs(live.root / "events", 1, live.etcd_dir, "events")
    live.running += cluster.start([other], live.etcd_dir)
    with live.inventory.open("a") as file:
        file.write(f"clusters: {{events: {{deployment: process, config: {other.config}}}}}\n")
    configure(live, stores=[{"url": minio.store().url, "endpoint": proxy.endpoint}])
    statuses, options = [], ("-i", live.inventory, "--cluster=all")
    proxy.rule = lambda _: statuses.extend(process.poll() for process in live.running)
    names = requorum("shutdown", *options, "--dry-run", "-o", "name", code=0).out.split()
    out = requorum("shutdown", *options, "--yes", "--confirm", ",".join(names), code=3).out
    assert (out.count("(test restore passed)"), out.count("is not encrypted"), out.count("safe to")) == (2, 2, 1), out
    assert None not in statuses
