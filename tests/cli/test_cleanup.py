"""Cleanup keeps data that the cluster may lack, and cleans up many runs at once."""

import shutil

import pytest

from requorum.features.rehearsal import wreck
from requorum.operations.cleanup import clean_up
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator
from requorum.runs.history import data_extent
from tests.helpers.refusals import refuses

from . import clusters, history


def runs_in(rows):
    return [row["run"] for row in rows]


@pytest.mark.etcd
@pytest.mark.slow
def test_all_runs_are_found_on_the_hosts_and_confirmed_by_the_current_name(requorum, one, tmp_path):
    """The first run lost writes by restoring a backup. It is skipped, and the others are cleaned up."""
    lossy = history.restore_backup(requorum, one)
    lossless = [history.rebuild_losslessly(requorum, one).name for _ in range(2)]
    elsewhere, yes = history.elsewhere(requorum, tmp_path / "elsewhere"), history.confirmation(requorum, one)
    (elsewhere.state / "requorum.yaml").write_text(
        one.inventory.read_text().replace("config: m1", f"config: {one.root}/m1")
    )
    assert runs_in(elsewhere.json("runs")["on_hosts"]) == [lossy.name, *lossless]

    assert elsewhere.json("cleanup", "--older-than", "1d")["too_new"] == [lossy.name, *lossless]
    assert yes[-1] in elsewhere.fails("not-confirmed", "cleanup", "--all", *lossy.yes).hint
    report = elsewhere.json("cleanup", "--older-than", "0s", *yes, code=3)
    assert runs_in(report["cleaned"]) == lossless
    assert [(row["run"], row["refusal"]["code"]) for row in report["skipped"]] == [(lossy.name, "newer-data")]

    report = requorum.json("cleanup", "--all", "--delete-newer-data", *yes)  # without an inventory
    assert [row["newer"] and row["newer"]["cause"] for row in report["cleaned"]] == ["not-recovered", None, None]
    assert not list(one.root.glob("**/*.requorum*"))


@pytest.mark.etcd
@pytest.mark.slow
def test_a_later_restore_of_a_backup_makes_earlier_data_newer(requorum, one):
    """The bump puts the cluster's revision above that of the data which it lacks."""
    clusters.corrupt_wal(one.first)
    first = history.recover(requorum, one)
    history.stop(one)
    second = history.restore_backup(requorum, one)
    requorum.fails("newer-data", "cleanup", first.name, *first.yes)
    requorum("cleanup", second.name, *second.yes, "--delete-newer-data", code=0)
    requorum.fails("newer-data", "cleanup", first.name, *first.yes)


@pytest.mark.etcd
@pytest.mark.slow
def test_the_only_usable_copy_stays(requorum, one):
    clusters.corrupt_wal(one.first)
    run = history.recover(requorum, one)
    history.stop(one)
    shutil.move(one.db, one.root / "db")
    assert "proven.db" in requorum.fails("newer-data", "cleanup", run.name, *run.yes).err
    shutil.move(one.root / "db", one.db)
    requorum("cleanup", run.name, *run.yes, code=0)


@pytest.mark.etcd
@pytest.mark.slow
@pytest.mark.parametrize("name", ["old", "current"])
def test_either_name_is_accepted_on_a_terminal(requorum, one, on_terminal, name):
    clusters.corrupt_wal(one.first)
    run = history.recover(requorum, one)
    current = history.confirmation(requorum, one)[-1]
    code, screen = on_terminal(f"{current if name == 'current' else one.confirm}\n".encode(), "cleanup", run.name)
    assert (code, current in screen) == (0, True)


@pytest.fixture
def rolled_back(requorum, one):
    """The member's directory of a run that was rolled back after its fence."""
    requorum.killed_at("done", "fence", 1, "recover", "-i", one.inventory, *one.yes)
    requorum("rollback", requorum.run_name(), *one.yes, code=0)
    return one.data.with_name("data.requorum") / requorum.run_name()


def test_no_flag_deletes_original_data_that_a_rollback_left_aside(requorum, one, rolled_back):
    before, old = wreck.fingerprint(one.data), one.data.rename(rolled_back / "old")
    words = "cleanup", rolled_back.name, *one.yes, "--delete-newer-data", "--take-over"
    assert str(old) in requorum.fails("old-data-left", *words).err
    assert wreck.fingerprint(old) == before
    old.rename(one.data)
    requorum(*words, code=0)


def test_checks_are_repeated_after_the_prompt(requorum, one, rolled_back, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(requorum.state))
    before, aside = wreck.fingerprint(one.data), rolled_back / data_extent.ROLLED_BACK
    lock = rolled_back.with_name("lock.json")

    def confirm_after(change):
        def ask(*_):
            change()
            return True

        clean_up(rolled_back.name, HostSelection(), Operator(attended=True, ask=ask), delete_newer_data=True)

    with refuses("other-run-active"):
        confirm_after(lambda: lock.write_text('{"run": "x", "holder": "ann@elsewhere", "pid": 7}'))
    assert (rolled_back / "plan.json").exists()
    lock.unlink()
    with refuses("not-confirmed"):  # the prompt did not say that the run has the only copy
        confirm_after(lambda: one.data.rename(aside))
    assert wreck.fingerprint(aside) == before


@pytest.mark.parametrize(
    "words",
    [
        ("cleanup",),
        ("cleanup", "some-run", "--all"),
        ("cleanup", "--all"),
        ("cleanup", "--older-than", "30"),
        ("cleanup", "--older-than", "-1d"),
        ("rollback", "some-run", "--undo", "--dry-run"),
        ("rollback", "some-run", "--powered-off", "m1"),
    ],
)
def test_invalid_arguments_are_usage_errors(requorum, words):
    requorum(*words, code=2)


def test_runs_says_why_it_could_not_ask_the_hosts(requorum):
    (requorum.state / "requorum.yaml").write_text("hosts: [")
    assert len(requorum.json("runs")["not_asked"]) == 1
