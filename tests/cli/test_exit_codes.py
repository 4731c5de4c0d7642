"""Check each reachable exit code with a real process."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from requorum.features.rehearsal import wreck

from . import clusters
from .clusters import Cluster
from .process import Requorum, wait_until, warning_codes
from .wording import lacks


@pytest.fixture
def requorum(requorum: Requorum) -> Requorum:
    """Start real processes. A test that repeats its exit code switches back after the first command."""
    requorum.in_process = False
    return requorum


def test_help_lists_every_exit_code(requorum: Requorum) -> None:
    output = requorum("--help", code=0).out
    for code in (0, 1, 2, 3, 4, 5, 6, 7, 8, 70, 130):
        assert any(line.split()[:1] == [str(code)] for line in output.splitlines()), code


@pytest.mark.etcd
def test_success_exits_0_with_report_on_stdout_and_progress_on_stderr(requorum: Requorum, one: Cluster) -> None:
    result = requorum("recover", "-i", one.inventory, *one.yes, "-o", "json", code=0)
    assert result.out.startswith("{")
    assert '"schema": "requorum/Recovery/v1"' in result.out
    assert "verify the cluster" in result.err
    assert one.revision() > 100


def test_missing_binaries_exit_1_with_nothing_changed(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    before = one.disks(), one.configs()
    ended = requorum("recover", "-i", one.inventory, *one.yes, "--etcd-dir", tmp_path, code=1)
    assert "etcd was not found" in ended.err
    assert "--etcd-dir" in ended.hint
    assert before == (one.disks(), one.configs())


def test_usage_error_exits_2(requorum: Requorum, one: Cluster) -> None:
    requorum("recovr", code=2)
    requorum.in_process = True
    requorum("recover", "--unknown", code=2)
    requorum("survey", code=2)
    assert "requorum runs" in requorum("resume", "no-such-run", *one.yes, code=2).hint
    assert "m1: bare db" in requorum("plan", "-i", one.inventory, "--source", "nothing", code=2).hint
    assert "not an etcd data dir" in requorum("survey", one.root, code=2).err
    requorum("survey", one.data / "member", code=0)  # the member directory is accepted in place of the data dir


@pytest.mark.versions
@pytest.mark.etcd
def test_success_with_warnings_exits_3(requorum: Requorum, one: Cluster, old_etcd_dir: Path) -> None:
    """The warning is that the loss is unproven. The revision is bumped, although this etcdutl could not do it."""
    wreck.lose_disk(one.first)
    old = ("-i", one.inventory, "--snapshot", one.saved, "--etcd-dir", old_etcd_dir)
    assert "for solo-00000000" in requorum("plan", *old, code=0).out
    report = requorum.json("recover", *old, "--yes", "--confirm", "solo-00000000", code=3)
    assert warning_codes(report)
    assert one.revision() > report["bump"] > 0


@pytest.mark.etcd
def test_rebuilt_snapshot_is_accepted_as_a_source(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    built = tmp_path / "built.db"
    requorum("rebuild", one.data, "-o", built, "--etcd-dir", one.etcd_dir, code=0)
    wreck.lose_disk(one.first)
    requorum("plan", "-i", one.inventory, "--snapshot", built, code=0)


def test_missing_confirmation_without_a_terminal_exits_4(requorum: Requorum, one: Cluster) -> None:
    before = one.disks(), one.configs()
    for words in (
        (),
        ("--confirm", one.confirm),
        ("--yes",),
        ("--yes", "--confirm", "solo"),
        ("--yes", "--confirm", "x"),
    ):
        ended = requorum("recover", "-i", one.inventory, *words, code=4)
        assert "--confirm" in ended.hint
        requorum.in_process = True
    assert not (requorum.state / "runs").exists()
    assert before == (one.disks(), one.configs())


def test_no_usable_source_exits_6(requorum: Requorum, one: Cluster) -> None:
    wreck.lose_disk(one.first)
    for command in (("plan",), ("recover", *one.yes)):
        ended = requorum(*command, "-i", one.inventory, code=6)
        assert "--snapshot" in ended.hint
        requorum.in_process = True
    assert not one.data.exists()


@pytest.mark.etcd
def test_stopped_run_exits_7_and_can_be_resumed(requorum: Requorum, one: Cluster) -> None:
    """A backup program has the db open. The run stops instead of killing it."""
    clusters.corrupt_wal(one.first)
    before = one.disks()
    hold = f"f = open({str(one.db)!r}, 'r+b'); print(1, flush=True); input()"
    backup = subprocess.Popen([sys.executable, "-c", hold], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    try:
        assert backup.stdout is not None
        backup.stdout.readline()
        ended = requorum("recover", "-i", one.inventory, *one.yes, code=7)
        run = requorum.run_name()
        assert f"pid {backup.pid}" in ended.err
        assert f"requorum resume {run}" in ended.hint
        runbook = Path(ended.err.partition("Runbook for the remaining steps: ")[2].split()[0]).read_text()
        assert "release the locks" in runbook
        assert "release the locks" not in ended.err
        assert requorum("resume", requorum.run_name(), "--runbook", code=0).out == runbook
        assert "no member's data was changed" in ended.err
        assert backup.poll() is None
        assert "solo" in requorum("runs", code=0).out
    finally:
        backup.kill()
        backup.communicate(timeout=10)
    assert one.disks() == before
    requorum("resume", run, *one.yes, code=0)
    assert one.revision() > 100


def test_locked_member_exits_8_and_names_the_holder(requorum: Requorum, one: Cluster) -> None:
    work = one.root / "m1" / "data.requorum"
    work.mkdir(mode=0o700)
    lock = '{"run": "20200101-000000-abcd", "holder": "ann@elsewhere", "pid": 7, "epoch": 1}'
    (work / "lock.json").write_text(lock)
    before = one.disks(), one.configs()
    ended = requorum("recover", "-i", one.inventory, *one.yes, code=8)
    assert "ann@elsewhere" in ended.err
    assert "requorum resume 20200101-000000-abcd" in ended.hint
    assert before == (one.disks(), one.configs())
    assert (work / "lock.json").read_text() == lock


def test_interrupt_before_any_change_exits_130(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    binaries_dir = tmp_path / "programs"
    binaries_dir.mkdir()
    for name in ("etcd", "etcdctl", "etcdutl"):
        (binaries_dir / name).write_text(f"#!/bin/sh\ntouch {binaries_dir}/asked\nexec sleep 18.5\n")
        (binaries_dir / name).chmod(0o755)
    before = one.disks(), one.configs()
    child = requorum.start("recover", "-i", one.inventory, "--etcd-dir", binaries_dir, *one.yes)
    wait_until((binaries_dir / "asked").exists, "requorum asks for etcd's version")
    child.send_signal(signal.SIGINT)
    ended = requorum.end(child, code=130, seconds=5)
    assert "interrupted" in ended.err
    assert before == (one.disks(), one.configs())


@pytest.mark.etcd
def test_interrupt_after_fencing_exits_7(requorum: Requorum, one: Cluster) -> None:
    """Exit code 130 would mean that nothing was changed."""
    clusters.corrupt_wal(one.first)
    before = one.disks()
    child = requorum.start("recover", "-i", one.inventory, *one.yes)
    wait_until(lambda: '"step":"04-build-source/m1"' in requorum.journal(), "the source is being built")
    child.send_signal(signal.SIGINT)
    ended = requorum.end(child, code=7, seconds=20)
    assert f"requorum resume {requorum.run_name()}" in ended.err
    assert one.disks() == before
    requorum("resume", requorum.run_name(), *one.yes, code=0)


def test_closed_pipe_is_not_an_internal_error(requorum: Requorum, one: Cluster) -> None:
    """``requorum survey | head`` shows no traceback and no bug report."""
    child = requorum.start("survey", one.data, "-o", "json")
    assert child.stdout is not None
    child.stdout.close()
    assert child.stderr is not None
    errors = child.stderr.read()
    assert child.wait(20) == 0
    assert lacks(errors, "bug in requorum")
    assert "Traceback" not in errors
