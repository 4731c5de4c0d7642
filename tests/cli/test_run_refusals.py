"""Commands on an interrupted or rolled-back run refuse to endanger its data."""

import socket
from urllib.parse import urlsplit

import pytest

from requorum.rehearsal import wreck

from . import clusters, history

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
