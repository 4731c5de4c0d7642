"""Cleanup keeps data that the cluster may lack, and cleans up many runs at once."""

import shutil

import pytest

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
