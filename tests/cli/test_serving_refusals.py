"""A refused command leaves a serving cluster with its process, its keys and their history."""

import contextlib
import json
import shlex
import shutil
import signal

import pytest

from requorum.features.rehearsal.cluster import free_ports
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64
from requorum.hosts.connection import LocalConnection
from requorum.runs.state import lock
from tests import suggested

from . import clusters, history
from .process import wait_until
from .test_restore import NEW, OLD, served_after_rollback, serving

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

__all__ = ["serving"]


def assert_undisturbed(live):
    assert live.running[0].poll() is None
    assert history.served(live) == OLD | NEW
    live.call("/v3/kv/range", key=b64(min(OLD)), revision=2)  # fails after a compaction


def test_shutdown_and_harden_respect_locks_and_dangerous_settings(requorum, serving):
    live = serving()
    options, work, configs = ("-i", live.inventory, *live.yes), live.data.with_name("data.requorum"), live.configs()
    work.mkdir()
    with contextlib.closing(LocalConnection()) as other:
        other.hold(str(work / lock.BUSY_FILE))
        assert "another requorum command" in requorum.fails("locked", "shutdown", *options, code=8).err
        assert "another command is in progress" in requorum.fails("locked", "maintain", *options, code=8).err

    (work / "lock.json").write_text(json.dumps({"run": "r0", "holder": "ann@elsewhere", "pid": 7}))
    assert "locked by run r0" in requorum.fails("locked", "harden", *options, code=8).err
    (work / "lock.json").unlink()
    assert live.configs() == configs

    live.set(live.first, force_new_cluster="true")
    configs = live.configs()
    requorum.fails("start-blocked", "harden", *options)
    assert live.configs() == configs
    assert_undisturbed(live)


@pytest.mark.root
def test_maintain_needs_space_for_a_copy_of_the_db(requorum, serving):
    live = serving()
    live.kill()
    original = live.data.rename(live.root / "original")
    live.mount_tmpfs(live.data, "size=256m,mode=700")
    shutil.copytree(original, live.data, dirs_exist_ok=True)
    live.start()
    assert "defragmentation" in requorum.fails("no-space", "maintain", "-i", live.inventory, *live.yes).err
    assert_undisturbed(live)


def test_restore_to_a_revision_stops_nothing_if_no_snapshot_can_be_saved(requorum, serving):
    live = serving()
    requorum.killed_at("done", "lock", 1, "restore", "--at", 1 + len(OLD), "-i", live.inventory, *live.yes)
    run = requorum.run_name()
    blocked = live.data.with_name("data.requorum") / run / "served.db.part"
    blocked.symlink_to(live.root / "missing/file")
    assert "cannot save a snapshot" in requorum.fails("plan-outdated", "resume", run, *live.yes).err
    assert_undisturbed(live)
    blocked.unlink(missing_ok=True)
    requorum("resume", run, *live.yes, code=0)
    assert history.served(live) == OLD


def test_resumed_restore_stops_nothing_if_its_snapshot_has_changed(requorum, serving):
    live = serving()
    requorum.killed_at("done", "lock", 1, "restore", live.saved, "-i", live.inventory, *live.yes)
    live.save_snapshot()
    assert "since it was verified" in requorum.fails("plan-outdated", "resume", requorum.run_name(), *live.yes).err
    assert_undisturbed(live)


def test_restore_uses_neither_a_running_members_db_nor_a_changed_snapshot(requorum, serving):
    live = serving()
    options = "-i", live.inventory, *live.yes
    wait_until(lambda: clusters.db_revision(live.first) == live.revision(), "the db is saved")
    assert "is running on" in requorum.fails("member-running", "restore", live.db, *options).err
    child = requorum.stopped_at("done", "lock", 1, "restore", live.saved, *options)
    live.save_snapshot()
    child.send_signal(signal.SIGCONT)
    assert "since it was verified" in requorum.end(child, code=4).err
    assert_undisturbed(live)


@pytest.mark.parametrize(("source", "reason"), [("db", "the staged data is from m1"), ("WAL", "no longer confirms")])
def test_staged_revision_is_not_used_once_its_source_is_gone(requorum, serving, source, reason):
    live = serving()
    if source == "WAL":
        live.call("/v3/kv/compaction", revision=live.revision(), physical=True)
    base = [live.saved] if source == "WAL" else []
    requorum.killed_at("done", "restore-beside", 1, "restore", *base, "--at", 14, "-i", live.inventory, *live.yes)
    live.kill()
    shutil.rmtree(live.data)
    live.start()
    others = history.write(live, "other", 3)
    assert reason in requorum.fails("plan-outdated", "resume", requorum.run_name(), *live.yes).err
    requorum("rollback", requorum.run_name(), *live.yes, code=0)
    assert served_after_rollback(live) == others


def test_resumed_recovery_does_not_stop_a_member_that_cannot_be_queried(requorum, one):
    requorum.killed_at("done", "lock", 1, "recover", "-i", one.inventory, *one.yes)
    one.start()
    keys, configs = history.write(one, "later", 3), one.configs()
    one.running[0].send_signal(signal.SIGSTOP)
    refused = requorum.fails("members-not-examined", "resume", requorum.run_name(), *one.yes)
    one.running[0].send_signal(signal.SIGCONT)
    assert "but cannot be queried" in refused.err
    assert (history.served(one), one.configs()) == (keys, configs)


def follow(requorum, live, refused, *more):
    """Run a hint's rollback and its new restore as they are printed."""
    rollback, again = (shlex.split(text)[1:] for text in refused.hint.split("`")[1:4:2])
    requorum(*rollback, *live.yes, code=0)
    requorum(*again, *more, *live.yes, code=(0, 3))


def staged(requorum, live, *words, resumed):
    """Pause a restore once its data is staged. Return a function that continues it, and expects a refusal."""
    command = "done", "restore-beside", len(live.members), "restore", *words, "-i", live.inventory, *live.yes
    if resumed:
        requorum.killed_at(*command)
        return lambda: requorum("resume", requorum.run_name(), "-i", live.inventory, *live.yes, code=4)
    child = requorum.stopped_at(*command)
    return lambda: child.send_signal(signal.SIGCONT) or requorum.end(child, code=4)


@pytest.mark.parametrize("resumed", [False, True])
def test_restore_stops_nothing_if_a_role_was_added_while_it_staged(requorum, serving, resumed):
    live = serving()
    go_on = staged(requorum, live, "--at", 1 + len(OLD), resumed=resumed)
    live.call("/v3/auth/role/add", name="late")
    refused = go_on()
    assert "users or roles have changed" in refused.err
    assert "requorum resume" not in refused.hint
    assert_undisturbed(live)
    follow(requorum, live, refused)
    assert history.served(live) == OLD


@pytest.mark.parametrize("resumed", [False, True])
def test_restore_stops_nothing_if_a_member_was_added_while_it_staged(requorum, serving, resumed):
    live = serving(3)
    go_on = staged(requorum, live, live.saved, resumed=resumed)
    wait_until(lambda: _add_member(live), "etcd accepts a new member")
    refused = go_on()
    assert "not every voting member was surveyed" in refused.err
    assert_undisturbed(live)
    follow(requorum, live, refused, *shlex.split(refused.hint.split("`")[5]))
    assert history.served(live) == OLD


def _add_member(live):
    with contextlib.suppress(RequestFailed), contextlib.closing(Gateway(live.first.client_url)) as gateway:
        return gateway.call("/v3/cluster/member/add", {"peerURLs": [f"http://127.0.0.1:{free_ports(1)[0]}"]})
    return None  # the members must have been connected for five seconds


def test_restore_stops_nothing_if_the_members_data_was_replaced_before_a_resume(requorum, serving):
    live = serving()
    go_on = staged(requorum, live, "--at", 1 + len(OLD), resumed=True)
    live.kill()
    shutil.rmtree(live.data)
    live.start()
    others = history.write(live, "other", 30)
    assert "differs from the members' own history" in go_on().err
    assert history.served(live) == others
    assert not [*live.root.rglob("served.db*")]


def test_restore_stops_nothing_if_a_member_could_not_start_again(requorum, serving):
    live = serving()
    go_on = staged(requorum, live, live.saved, resumed=False)
    (live.data / "proxy").mkdir()
    refused = go_on()
    assert_undisturbed(live)
    (live.data / "proxy").rmdir()
    (resume,) = [command for command in suggested.commands(refused.hint) if " resume " in command]
    requorum(*shlex.split(resume)[1:], *live.yes, code=0)
    assert history.served(live) == OLD


def test_staged_revision_is_restored_if_its_member_stops_meanwhile(requorum, serving):
    live = serving(3)
    child = requorum.stopped_at("done", "ship", 1, "restore", "--at", 1 + len(OLD), "-i", live.inventory, *live.yes)
    source = json.loads((requorum.state / "runs" / requorum.run_name() / "plan.json").read_text())["source"]["member"]
    process = live.running[[member.name for member in live.members].index(source)]
    process.terminate()
    process.wait(30)
    child.send_signal(signal.SIGCONT)
    requorum.end(child, code=0)
    assert history.served(live) == OLD
