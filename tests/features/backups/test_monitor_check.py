"""What ``requorum check`` reports about the stores, and the alerts that follow."""

import json
import os
import re
import subprocess
import time

import pytest

from lab.programs import run
from lab.tools import promtool
from requorum.etcd.wal import waldir
from requorum.features.backups import catalog, freshness
from requorum.features.backups.commands.prune import prune_store
from requorum.features.backups.timelines.history import read_history
from requorum.features.backups.timelines.listing import list_recent
from requorum.inventory.backups import Retention
from tests.cli.conftest import copies, crashed_one, one, requorum, starts_etcd
from tests.cli.process import finding_codes
from tests.cli.test_check import CONTRIB

from . import stored
from .proxy import STALL

__all__ = ["copies", "crashed_one", "one", "requorum", "starts_etcd"]


def configure(cluster, **settings):
    base = cluster.inventory.read_text().partition("backups:")[0]
    cluster.inventory.write_text(f"{base}backups: {json.dumps({'name': 'demo', **settings})}\n")


def backup_warnings(report):
    return [code for code in finding_codes(report, "warning") if "backup" in code]


@pytest.fixture
def ours(one):
    return {"cluster_id": f"{waldir.read_log(str(one.data / 'member/wal')).cluster_id:x}"}


@pytest.fixture
def store(tmp_path):
    return stored.directory_store(tmp_path / "store")


@pytest.fixture
def check(requorum, one, tmp_path):
    def run_check():
        report = requorum.json("check", "-i", one.inventory, "--textfile", tmp_path / "prom", code=1, answers=True)
        return report, (tmp_path / "prom").read_text()

    return run_check


@pytest.mark.slow
def test_only_a_recent_verified_backup_of_this_cluster_counts(one, store, ours, check):
    configure(one, stores=[store.url], every="1d")
    assert backup_warnings(check()[0]) == [
        "backup-store-unreadable",
        "backup-overdue",
    ]  # the directory may be unmounted
    old = stored.write(store, 5, **ours)
    os.utime(old / catalog.MANIFEST)  # as after a copy
    postdated = stored.write(store, 0.1, **ours)
    os.utime(postdated / catalog.MANIFEST, (stored.NOW - 9 * stored.DAY,) * 2)
    stored.write(store, -30, **ours)
    stored.write(store, 0.2)
    unverified = stored.write(store, 0.3, without="verified", **ours)
    stored.write(store, 0.35, without="manifest", **ours)
    damaged = stored.write(store, 0.4, without="snapshot", **ours)
    report, _ = check()
    (found,) = report["backups"]["stores"]
    assert backup_warnings(report) == ["backup-overdue", "backup-unusable"]
    assert (found["verified"]["id"], found["newest"]["id"]) == (old.name, unverified.name)
    assert (found["foreign"], found["future"], list(found["failed"])) == (1, 1, [damaged.name])
    stored.write(store, 0, **ours)
    assert backup_warnings(check()[0]) == []


def test_without_settings_there_is_no_warning_or_metric(requorum, one, ours, check):
    assert check()[0]["backups"] is None
    configure(one)
    stored.write(stored.directory_store(requorum.state / "backups"), 30, **ours)
    report, metrics = check()
    assert report["backups"]["verified"]["age_seconds"] >= 30 * stored.DAY
    assert backup_warnings(report) == []
    assert "requorum_backup" not in metrics


def test_invalid_settings_are_reported_by_both_checks(requorum, one, check):
    configure(one, every="often")
    ready = requorum.json("check", "--ready", "-i", one.inventory, code=3)
    assert backup_warnings(check()[0]) == backup_warnings(ready) == ["backup-settings-invalid"]


@pytest.mark.parametrize(("is_ours", "expected"), [(True, 1), (False, freshness.MAX_MANIFESTS)])
def test_few_manifests_are_read(store, is_ours, expected):
    for age in range(60):
        stored.write(store, age)
    seen, listing = set(), list_recent(store, "demo")
    assert len(listing.loaded) == 5
    freshness.scan(store, "demo", listing, read_history([listing]), lambda it: seen.add(it.id) or is_ours, time.time())
    assert len(seen) == expected


@pytest.mark.slow
def test_silent_store_does_not_hide_the_others(requorum, one, store, ours, check, minio, proxy):
    requorum.in_process, proxy.rule = False, lambda _: STALL
    stored.write(store, 0, **ours)
    configure(one, stores=[{"url": minio.store().url, "endpoint": proxy.endpoint}, store.url])
    assert backup_warnings(check()[0]) == ["backup-store-unreadable"]


@pytest.mark.root
def test_promtool_fires_each_backup_alert_on_real_metrics(one, store, ours, check, tmp_path):
    cases = []

    def expect(*alerts):
        metrics = check()[1]
        samples = [line.rpartition(" ") for line in metrics.splitlines() if not line.startswith("#")]
        series = [{"series": name.replace("{", '{job="n",'), "values": f"{float(v):f}+0x40"} for name, _, v in samples]
        query = {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing",alertname=~"EtcdBackup.*"})',
            "eval_time": "35m",
            "exp_samples": [{"labels": f'{{alertname="EtcdBackup{name}"}}', "value": 1} for name in alerts],
        }
        cases.append({"interval": "1m", "input_series": series, "promql_expr_test": [query]})
        return metrics

    expect()
    configure(one, stores=[store.url], every="1d")
    expect("Overdue")
    stored.write(store, 2, **ours)
    expect("Overdue")
    stored.write(store, 0.2, recipients=("age1a",), **ours)
    expect("KeyUntried")
    freshness.record_key_proof(stored.loaded(store)[0].entry, ["age1a"])
    stored.write(store, 0.1, recipients=("age1a",), **ours)
    expect()
    stored.write(store, 0, without="snapshot", **ours)
    (tmp_path / "loop").symlink_to("loop")
    configure(one, stores=[store.url, f"{tmp_path}/empty", f"{tmp_path}/loop"], every="1d")
    metrics = expect("Damaged", "StoreBehind", "StoreDown")
    for file in (CONTRIB / "alerts.yaml", CONTRIB / "dashboard.json"):
        assert set(re.findall(r"requorum_\w+", file.read_text())) <= set(re.findall(r"requorum_\w+", metrics))
    subprocess.run([promtool.binary(), "check", "metrics"], input=metrics, text=True, check=True)
    (tmp_path / "case.yaml").write_text(json.dumps({"rule_files": [str(CONTRIB / "alerts.yaml")], "tests": cases}))
    run([promtool.binary(), "test", "rules", tmp_path / "case.yaml"])


def test_a_mistyped_recipient_is_reported_before_a_backup_needs_it(one, check):
    configure(one, recipients=["age1" + "q" * 58])
    assert backup_warnings(check()[0]) == ["backup-settings-invalid"]


def test_a_key_counts_as_proven_only_for_the_same_recipients(one, store, ours, check):
    configure(one, stores=[store.url], every="1d")
    stored.write(store, 0.3, recipients=("ssh-rsa AAAA old@host", "age1a"), **ours)
    assert backup_warnings(check()[0]) == ["backup-key-untried"]
    (opened,) = stored.loaded(store)
    freshness.record_key_proof(opened.entry, opened.manifest.recipients)
    stored.write(store, 0.2, recipients=("age1a", "ssh-rsa AAAA new@host"), **ours)
    assert prune_store(store, "demo", Retention(last=1)).removed == (opened.entry.id,)
    assert backup_warnings(check()[0]) == []
    stored.write(store, 0.1, recipients=("age1b",), **ours)
    assert backup_warnings(check()[0]) == ["backup-key-untried"]
