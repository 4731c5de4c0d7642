"""Commands on an interrupted or rolled-back run refuse to endanger its data."""

import json
import socket
from urllib.parse import urlsplit

import pytest

from requorum.features.rehearsal import wreck

from . import clusters, history
from .terminal import dialogue

pytestmark = pytest.mark.slow


def files_of(cluster):
    return cluster.disks(), cluster.configs()


def listening_at(url):
    return socket.create_server(("127.0.0.1", urlsplit(url).port))


def fenced_run(requorum, cluster):
    """Kill a recovery once it has fenced every member, and return its ID."""
    requorum.killed_at("done", "fence", len(cluster.members), "recover", "-i", cluster.inventory, *cluster.yes)
    return requorum.run_name()


@pytest.mark.etcd
def test_no_flag_cleans_up_an_unfinished_run(requorum, one):
    """The run's directory has the only copy of the data."""
    clusters.corrupt_wal(one.first)
    before = files_of(one)
    requorum.killed_at("done", "set-aside", 1, "recover", "-i", one.inventory, *one.yes)
    assert not one.db.exists()
    run, flags = requorum.run_name(), (*one.yes, "--delete-newer-data", "--take-over")
    requorum.fails("run-unfinished", "cleanup", run, *flags)
    (skipped,) = requorum.json("cleanup", "--all", *flags, code=3)["skipped"]
    assert skipped["refusal"]["code"] == "run-unfinished"
    requorum("rollback", run, *one.yes, code=0)
    assert files_of(one) == before


@pytest.mark.etcd
def test_rollback_keeps_unapproved_writes_and_its_undo_needs_an_intact_db(requorum, one):
    run = history.recover(requorum, one)
    keys = history.write(one, "later", 3)
    rollback = "rollback", run.name, *run.yes
    requorum.fails("writes-since-recovery", *rollback, "--discard-writes", 2)
    assert history.served(one) == keys

    requorum(*rollback, "--discard-writes", 3, code=0)
    (aside,) = one.root.glob("m1/data.requorum/*/rolled-back")
    (aside / "member/snap/db").write_bytes(b"damaged" * 9999)
    before = files_of(one), wreck.fingerprint(aside)
    assert "has no usable db" in requorum.fails("no-source", *rollback, "--undo", code=6).err
    assert (files_of(one), wreck.fingerprint(aside)) == before


def test_run_does_not_resume_without_a_host_that_still_responds(requorum, three):
    run, skipped = fenced_run(requorum, three), clusters.most_lagging(three)
    before = files_of(three)
    with listening_at(skipped.client_url):
        refused = requorum.fails("member-running", "resume", run, "--without", skipped.name, *three.yes)
    assert "excluded host still responds" in refused.err
    assert files_of(three) == before


def test_port_that_is_taken_after_the_fence_stops_the_run(requorum, one):
    run = fenced_run(requorum, one)
    before = files_of(one)
    with listening_at(one.first.client_url):
        refused = requorum.fails("start-blocked", "resume", run, *one.yes)
    assert f"requorum resume {run}" in refused.hint
    assert files_of(one) == before


def test_rollback_does_not_guess_what_a_run_without_a_journal_changed(requorum, one):
    run = fenced_run(requorum, one)
    for journal in (*requorum.state.glob("runs/*/journal.jsonl"), *one.root.glob("m1/data.requorum/*/journal.jsonl")):
        journal.write_text("")
    before = files_of(one)
    assert "its journal is missing" in requorum("rollback", run, *one.yes, code=2).err
    assert files_of(one) == before


def test_fences_of_an_unfinished_run_cannot_be_lifted_by_hand(requorum, one):
    run, lift = fenced_run(requorum, one), ("fence", "--lift", "-i", one.inventory)
    before = files_of(one)
    assert f"requorum resume {run}" in requorum.fails("run-unfinished", *lift, "--run", run).hint
    requorum(*lift, "--run", "../elsewhere", code=2)
    assert not requorum.json(*lift, code=1)["hosts"][0]["ok"]
    (one.root / "m1/data.requorum/lock.json").unlink()
    assert f"fenced by run {run}" in requorum.json(*lift, code=1)["hosts"][0]["what"]
    assert files_of(one) == before


def test_on_call_does_not_recover_past_a_run_that_is_neither_resumed_nor_rolled_back(requorum, one):
    fenced_run(requorum, one)
    before = files_of(one), requorum.journal()
    words = ["--log-json", "on-call", "-i", one.inventory]
    code, screen = dialogue(requorum, words, ("Resume the run?", "n"), ("Roll back the run?", "n"))
    assert (code, '"not-confirmed"' in screen) == (4, True), screen
    assert (files_of(one), requorum.journal()) == before


@pytest.mark.etcd
def test_serving_cluster_is_not_fenced_without_a_terminal_or_its_name(requorum, one):
    one.start()
    keys, configs = history.write(one, "before", 3), one.configs()
    assert " ".join(one.yes) in requorum.fails("cluster-live", "fence", "-i", one.inventory).hint
    assert (history.served(one), one.configs()) == (keys, configs)


def test_rollback_leaves_a_member_that_another_run_has_locked(requorum, one):
    run, path = fenced_run(requorum, one), one.root / "m1/data.requorum/lock.json"
    path.write_text(json.dumps({**json.loads(path.read_text()), "run": "20990101-000000-0000"}))
    before = files_of(one), path.read_text()
    requorum.fails("locked", "rollback", run, "--take-over", *one.yes, code=8)
    assert (files_of(one), path.read_text()) == before
