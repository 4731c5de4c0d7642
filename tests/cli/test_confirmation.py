"""Confirmation prompts on a real terminal."""

import re

import pytest

from . import clusters
from .clusters import Cluster
from .process import Requorum
from .terminal import Ask, dialogue
from .wording import lacks


@pytest.mark.etcd
def test_cluster_name_confirms_the_recovery_after_a_typo(one: Cluster, on_terminal: Ask) -> None:
    clusters.corrupt_wal(one.first)
    code, shown = on_terminal(b"mistyped\n" + one.confirm.encode() + b"\n", "recover", "-i", one.inventory)
    assert code == 0
    assert shown.index("verdict:") < shown.index("Begin the recovery?") < shown.index("All checks are complete")
    assert "The data of m1 will now be set aside" in " ".join(shown.split())
    assert one.revision() > 100


@pytest.mark.etcd
@pytest.mark.parametrize(
    "answer",
    [b"\n", b"y\n\n", b"\x04", b"\x03"],
    ids=["enter", "y", "ctrl-d", "ctrl-c"],
)
@pytest.mark.slow
def test_declined_confirmation_leaves_the_run_fenced_and_resumable(
    requorum: Requorum, one: Cluster, on_terminal: Ask, answer: bytes
) -> None:
    """No data has changed, and the run can also be rolled back."""
    clusters.corrupt_wal(one.first)
    before, configs = one.disks(), one.configs()
    code, shown = on_terminal(answer, "recover", "-i", one.inventory)
    run = requorum.run_name()
    assert code == 7
    assert re.search(f"hint: .*requorum resume {run}", " ".join(shown.split()))
    assert one.disks() == before
    assert one.first.config.read_text().startswith(f"# fenced by requorum run {run}")
    if answer == b"y\n\n":
        code, _ = on_terminal(one.confirm.encode() + b"\n", "resume", run)
        assert code == 0
        assert one.revision() > 100
        return
    code, shown = on_terminal(b"nothing\n\n", "rollback", run)
    assert code == 4
    code, shown = on_terminal(one.confirm.encode() + b"\n", "rollback", run)
    assert code == 0
    assert (one.disks(), one.configs()) == (before, configs)


@pytest.mark.slow
@pytest.mark.etcd
def test_cleanup_requires_the_cluster_name(requorum: Requorum, one: Cluster, on_terminal: Ask) -> None:
    clusters.corrupt_wal(one.first)
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    run = requorum.run_name()
    old = one.root / "m1" / "data.requorum" / run / "old"
    for words in ((), ("--yes",), ("--yes", "--confirm", "solo")):
        requorum("cleanup", run, *words, code=4)
    assert old.exists()
    requorum("cleanup", run, *one.yes, code=0)
    assert not old.exists()
    assert one.revision() > 100


@pytest.mark.slow
def test_recover_asks_before_stopping_services(requorum: Requorum, one: Cluster) -> None:
    """The prompt lists the services, hosts and duration. It repeats after a typo, and defaults to no."""
    before = one.configs()
    code, shown = dialogue(
        requorum, ["recover", "-i", one.inventory], ("Begin the recovery?", "yse"), ("Begin the recovery?", "")
    )
    assert code == 4
    assert re.search(r"on m1: etcd\s+The recovery takes about \d+ s", shown)
    assert one.configs() == before
    assert not (requorum.state / "runs").exists()


@pytest.mark.slow
def test_headline_shows_the_loss_of_the_chosen_source(requorum: Requorum, one: Cluster) -> None:
    """The disks would lose nothing, but the chosen snapshot is older."""
    words = ["recover", "-i", one.inventory, "--snapshot", one.saved, "--source", f"snapshot {one.saved}"]
    headline = dialogue(requorum, words, ("Begin the recovery?", "n"))[1].partition("member  ")[0]
    assert re.search(r"loss: (at most )?\d+ writes lost", headline)
    assert lacks(headline, "no restore is needed")
