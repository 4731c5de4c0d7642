"""A host misses the cleanup of a run. When it is back, the command that ``status`` names deletes its files."""

import json
import shlex
import shutil

import pytest

from requorum.operations.cleanup import clean_up
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator
from tests.helpers.refusals import refuses

from . import clusters, history

RUN = "20260101-000000-abcd"


def work_of(member):
    return member.data_dir.with_name(f"{member.data_dir.name}.requorum")


def commands(requorum, cluster):
    return {item["command"] for item in requorum.json("status", "-i", cluster.inventory)["items"]}


@pytest.fixture
def run_dir(three):
    """The directory of a run that only the first member keeps."""
    directory = work_of(three.first) / RUN
    (directory / "old/member/snap").mkdir(parents=True)
    (directory / "old/member/snap/db").write_text("data")
    (directory / "plan.json").write_text("{}")
    return directory


@pytest.mark.slow
def test_data_needs_the_flag_and_foreign_files_stay(requorum, three, run_dir):
    (run_dir / "old/notes.txt").write_text("the operator's")
    words, before = ("cleanup", RUN, "-i", three.inventory, *three.yes), three.first.data_dir.stat().st_mtime_ns
    assert str(run_dir / "old") in requorum.fails("newer-data", *words).err
    requorum.fails("not-confirmed", *words[:4], "--yes", "--confirm", "other", "--delete-newer-data")
    requorum(*words, "--delete-newer-data", "--without", three.first.name, code=2)
    assert (run_dir / "old/member/snap/db").exists()
    report = requorum.json(*words, "--delete-newer-data")
    assert (report["only_on"], report["newer"]["cause"]) == ([three.first.name], "undetermined")
    assert [path for path in run_dir.rglob("*") if path.is_file()] == [run_dir / "old/notes.txt"]
    assert three.first.data_dir.stat().st_mtime_ns == before


def test_a_cleanup_of_all_runs_includes_the_files(requorum, three, run_dir):
    words = ("-i", three.inventory, *three.yes)
    assert requorum.json("cleanup", "--older-than", "9999w", *words)["too_new"] == [RUN]
    assert requorum.json("cleanup", "--all", *words, code=3)["skipped"][0]["refusal"]["code"] == "newer-data"
    assert requorum.json("cleanup", "--all", "--delete-newer-data", *words)["cleaned"][0]["run"] == RUN
    assert not run_dir.parent.exists()


@pytest.mark.parametrize("holder", [RUN, "20260202-000000-ffff"])
def test_a_lock_keeps_the_files(requorum, three, run_dir, holder):
    (run_dir.parent / "lock.json").write_text(json.dumps({"run": holder, "pid": 1, "holder": "ann@gone"}))
    requorum.fails("other-run-active", "cleanup", RUN, "-i", three.inventory, *three.yes, "--delete-newer-data")
    assert (run_dir / "old/member/snap/db").exists()


def test_files_that_the_prompt_did_not_name_are_kept(requorum, three, run_dir, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(requorum.state))
    late = work_of(three.members[1]) / RUN

    def ask(*_):
        shutil.copytree(run_dir, late)
        return True

    with refuses("not-confirmed"):
        clean_up(
            RUN, HostSelection(inventory_path=three.inventory), Operator(attended=True, ask=ask), delete_newer_data=True
        )
    assert [(path / "old/member/snap/db").read_text() for path in (run_dir, late)] == ["data", "data"]


def test_a_fence_keeps_the_files_and_a_lift_says_what_it_released(requorum, three, run_dir):
    options = ("-i", three.inventory)
    requorum("fence", *options, code=0)
    (fence,) = three.first.data_dir.parent.glob("*.requorum-fence-*")
    manual = fence.name.rpartition(".requorum-")[2]
    for path in three.first.data_dir.parent.glob("*"):  # make it the run's fence
        if path.is_file() and manual.encode() in path.read_bytes():
            path.write_text(path.read_text().replace(manual, RUN))
    fence.rename(fence.with_name(fence.name.replace(manual, RUN)))
    requorum.fails("member-fenced", "cleanup", RUN, *options, *three.yes, "--delete-newer-data")
    assert (run_dir / "old/member/snap/db").exists()

    (run_dir.parent / "lock.json").write_text(json.dumps({"run": RUN, "pid": 1, "holder": "ann@gone"}))
    row = requorum.json("fence", "--lift", "--run", RUN, *options, code=3)["hosts"][0]
    assert (row["ok"], row["kept_by"], row["released"]) == (False, RUN, ["the lock"])
    assert row["command"] in commands(requorum, three)
    shown = requorum("fence", "--lift", "--run", RUN, *options, code=3).out
    assert row["command"] in shown
    assert f"{row['host']}: kept: " in shown


@pytest.mark.etcd
@pytest.mark.slow
def test_only_the_machine_with_the_record_can_prove_that_nothing_is_lost(requorum, three, tmp_path):
    for member in three.members:
        clusters.corrupt_wal(member)
    run = history.recover(requorum, three)
    yes, late = history.confirmation(requorum, three), three.members[2]
    requorum("cleanup", run.name, "--without", late.name, *yes, code=0)
    elsewhere = history.elsewhere(requorum, tmp_path / "elsewhere")
    (command,) = commands(elsewhere, three)
    words = shlex.split(command)[1:]
    assert words[:2] == ["cleanup", run.name]
    elsewhere.fails("newer-data", *words, *yes)
    report = requorum.json("cleanup", run.name, *yes)
    assert (report["only_on"], report["newer"]) == ([late.name], None)
    assert not list(three.root.glob("**/*.requorum*"))
    requorum.fails("usage", *words, *yes, code=2)
