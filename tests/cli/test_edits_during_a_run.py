"""A resumed run uses the configuration that the operator corrected, and a rollback keeps the correction."""

import shlex
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from requorum.features.rehearsal.cluster import free_ports
from tests import suggested

from . import clusters
from .process import warning_codes

pytestmark = pytest.mark.etcd


def move(cluster, number, field, path=None):
    """Give a member a new client or peer URL, in its config file or in ``path``. Return the old and the new URL."""
    member = cluster.members[number]
    old, new = getattr(member, field), f"http://127.0.0.1:{free_ports(1)[0]}"
    path = path or member.config
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))
    cluster.members[number] = replace(member, **{field: new})
    return old, new


def interrupt(requorum, cluster, kind, count=1):
    requorum.killed_at("done", kind, count, "recover", "-i", cluster.inventory, *cluster.yes)
    return requorum.run_name()


def yes(requorum, cluster):
    return "--yes", "--confirm", requorum.json("survey", "-i", cluster.inventory)["verdict"]["cluster"]


def test_resume_uses_the_new_urls_after_a_failed_start(one, requorum):
    run = interrupt(requorum, one, "configure")
    with socket.create_server(("127.0.0.1", int(one.first.client_url.rpartition(":")[2]))):
        failed = requorum("resume", run, *one.yes, code=7)
        assert "address already in use" in failed.err
        assert "set aside" not in failed.err
        _, client = move(one, 0, "client_url")
        _, peer = move(one, 0, "peer_url")
        report = requorum.json("resume", run, *one.yes, code=3)
    assert [row["endpoint"] for row in report["proof"]["rows"]] == [client]
    assert warning_codes(report) == ["peer-url-updated"]
    assert peer in report["warnings"][0]
    one.call("/v3/kv/put", key="YQ==", value="YQ==")
    assert requorum.json("rollback", run, "--dry-run")["set_aside_writes"] == 1


@pytest.mark.slow
def test_a_second_failure_names_the_new_cause(one, requorum):
    run = interrupt(requorum, one, "configure")
    with socket.create_server(("127.0.0.1", int(one.first.client_url.rpartition(":")[2]))):
        requorum("resume", run, *one.yes, code=7)
    move(one, 0, "client_url")
    one.set(one.first, heartbeat_interval="900000")
    failed = requorum("resume", run, *one.yes, code=7)
    assert "heartbeat" in failed.err
    assert "already in use" not in failed.err


@pytest.mark.slow
def test_a_member_that_runs_with_the_old_configuration_is_restarted(one, requorum):
    run = interrupt(requorum, one, "start")
    _, client = move(one, 0, "client_url")
    assert requorum.json("resume", run, *one.yes)["proof"]["rows"][0]["endpoint"] == client


@pytest.mark.slow
@pytest.mark.parametrize("parked", [True, False], ids=["parked copy", "over the fence"])
def test_a_rebuild_uses_a_peer_url_that_is_corrected_before_staging(three, requorum, parked):
    for member in three.members:
        clusters.corrupt_wal(member)
    run = interrupt(requorum, three, "fence", 3)
    config = three.members[1].config
    (original,) = config.parent.glob(f"*.requorum-{run}")
    if not parked:
        config.write_text(original.read_text())
    _, peer = move(three, 1, "peer_url", original if parked else config)
    assert warning_codes(requorum.json("resume", run, *three.yes)) == []
    assert all(peer in member.config.read_text() for member in three.members)
    requorum("rollback", run, *yes(requorum, three), code=0)
    assert peer in config.read_text()


@pytest.mark.slow
def test_a_peer_url_that_is_changed_after_staging_is_refused_and_the_hint_works(three, requorum):
    for member in three.members:
        clusters.corrupt_wal(member)
    before = three.members[1].config.read_text()
    run = interrupt(requorum, three, "configure", 3)
    old, new = move(three, 1, "peer_url")
    refused = requorum.fails("plan-member-differs", "resume", run, *three.yes)
    for command in suggested.commands(refused.hint)[:2]:
        requorum(*shlex.split(command)[1:], "-i", three.inventory, *yes(requorum, three), code=(0, 3))
        if "rollback" in command:
            assert three.members[1].config.read_text() == before.replace(old, new)
    assert three.revision() > 1


def test_another_data_dir_is_refused_and_is_not_left_in_place(one, requorum):
    before = one.configs()
    run = interrupt(requorum, one, "configure")
    one.replace_in_config(one.first, str(one.data), f"{one.data}-2")
    edited = one.first.config.read_text()
    assert "data-dir was changed" in requorum.fails("plan-member-differs", "resume", run, *one.yes).err
    (edit,) = requorum.json("rollback", run, *one.yes)["edits"]
    assert (edit["in_place"], Path(edit["copy"]).read_text(), one.configs()) == (False, edited, before)


@pytest.mark.slow
def test_rollback_names_an_edit_and_leaves_it_in_place(one, requorum):
    before = one.first.config.read_text()
    run = interrupt(requorum, one, "configure")
    old, new = move(one, 0, "client_url")
    edited = one.first.config.read_text()
    (kept,) = [it for it in requorum.json("rollback", run, "--dry-run")["actions"] if it["action"] == "keep"]
    assert not Path(kept["target"]).exists()
    requorum.killed_at("undone", "configure", 1, "rollback", run, *one.yes)
    assert kept["target"] in requorum("rollback", run, *one.yes, code=0).out
    assert Path(kept["target"]).read_text() == edited
    assert one.first.config.read_text() == before.replace(old, new)
