"""A fleet command that is interrupted, killed or out of space can be continued."""

import os
import signal

import pytest

from lab.benchmarks.memory_benchmark import process_tree
from requorum.features.fleet import results
from tests.cli.process import Requorum, wait_until
from tests.features.fleet import clusters
from tests.limits import scaled_timeout

from .hanging import wait_for_exit

pytestmark = pytest.mark.slow


@pytest.fixture
def requorum(tmp_path, state):
    state.mkdir()
    runner = Requorum(state, {"REQUORUM_FLEET": str(tmp_path / "fleet.yaml")})
    yield runner
    runner.kill_all()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupt_ends_all_processes_and_stores_no_false_result(hanging, requorum, number):
    command = requorum.start("fleet", "check", "hung")
    hanging.logins()
    pids = [*process_tree(command.pid)]
    command.send_signal(number)
    requorum.end(command, code=130)
    wait_for_exit(*pids)
    assert results.load(hanging.engine().records, "check", "hung").finished == ""


def test_worker_of_a_killed_command_still_times_out(hanging, requorum):
    command = requorum.start("fleet", "check", "hung", "--timeout", f"{scaled_timeout(3):.0f}s")
    hanging.logins()
    pids = [*process_tree(command.pid)]
    requorum.kill_all()
    wait_for_exit(*pids)
    assert results.load(hanging.engine().records, "check", "hung").state == "timed-out"


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 7), (signal.SIGTERM, 7), (signal.SIGKILL, -9)])
def test_same_command_finishes_an_interrupted_recovery(tmp_path, etcd_dir, requorum, state, number, code):
    with clusters.running(tmp_path, etcd_dir, 2) as fleet:
        fleet.cut_power(writes=10)
        words = ("fleet", "recover", "-j", 1, "--yes", "--confirm", clusters.NAME)
        command = requorum.start(*words)
        wait_until(requorum.journal, "the first recovery has started", 120)
        os.kill(command.pid, number)
        requorum.end(command, code=code, answers=True)
        assert len([*state.glob("runs/*/journal.jsonl")]) == 1

        report = requorum.json(*words, code=(0, 3))
        assert [row["state"] for row in report["clusters"]] == ["recovered"] * 2
        assert len([*state.glob("runs/*/journal.jsonl")]) == 2


@pytest.mark.root
def test_full_state_disk_changes_no_cluster_and_the_same_command_works_later(tmp_path, etcd_dir, requorum):
    with clusters.running(tmp_path, etcd_dir, 1) as fleet:
        fleet.cut_power(writes=10)
        cluster, words = fleet.clusters["c1"], ("fleet", "recover", "--yes", "--confirm", clusters.NAME)
        before = cluster.disks()
        state = requorum.state = cluster.root / "state"  # the cluster unmounts only below its root
        cluster.mount_tmpfs(state, "size=4m")
        with pytest.raises(OSError, match="No space"):
            (state / "filler").write_bytes(bytes(5 << 20))

        failed = requorum.end(requorum.start(*words, "--log-json"), code=1, answers=True)
        assert "No space left on device" in failed.err
        assert cluster.disks() == before
        (state / "filler").unlink()
        assert requorum.json(*words, code=(0, 3))["clusters"][0]["state"] == "recovered"
