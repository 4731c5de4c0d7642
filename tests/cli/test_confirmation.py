"""The operator's word, on a real terminal."""

import re

import pytest

from . import clusters
from .clusters import Cluster
from .process import Requorum
from .terminal import Ask, dialogue
from .wording import lacks


@pytest.mark.etcd
def test_the_right_name(one: Cluster, on_terminal: Ask) -> None:
    """The verdict and what is stopped are shown; the cluster's name lets the recovery go on, also at the second try."""
    clusters.spoil_log(one.first)
    code, shown = on_terminal(b"mistyped\n" + one.confirm.encode() + b"\n", "recover", "-i", one.inventory)
    assert code == 0
    assert shown.index("verdict:") < shown.index("Begin the recovery?") < shown.index("All checks are complete")
    assert one.revision() > 100


@pytest.mark.etcd
@pytest.mark.parametrize(
    "answer",
    [b"\n", b"y\n\n", b"\x04", b"\x03"],
    ids=["enter", "y", "ctrl-d", "ctrl-c"],
)
@pytest.mark.slow
def test_anything_else(requorum: Requorum, one: Cluster, on_terminal: Ask, answer: bytes) -> None:
    """The run stops with everything fenced and no data changed; it can be resumed, or rolled back."""
    clusters.spoil_log(one.first)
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


@pytest.mark.etcd
def test_cleanup_wants_the_name_too(requorum: Requorum, one: Cluster, on_terminal: Ask) -> None:
    """What was set aside is removed for good only after the name was typed."""
    clusters.spoil_log(one.first)
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    run = requorum.run_name()
    old = one.root / "m1" / "data.requorum" / run / "old"
    for words in ((), ("--yes",), ("--yes", "--confirm", "solo")):
        requorum("cleanup", run, *words, code=4)
    assert old.exists()
    requorum("cleanup", run, *one.yes, code=0)
    assert not old.exists()
    assert one.revision() > 100


def test_it_asks_before_it_stops_anything(requorum: Requorum, one: Cluster) -> None:
    """What, where and for how long. A typo is asked about again; Enter alone is no, and no run has begun."""
    before = one.configs()
    code, shown = dialogue(
        requorum, ["recover", "-i", one.inventory], ("Begin the recovery?", "yse"), ("Begin the recovery?", "")
    )
    assert code == 4
    assert re.search(r"on m1: etcd\s+The recovery takes about \d+ s", shown)
    assert one.configs() == before
    assert not (requorum.state / "runs").exists()


def test_the_headline_is_about_the_source_that_was_named(requorum: Requorum, one: Cluster) -> None:
    """The disks would lose nothing; an old snapshot does, and that is what stands above the question."""
    words = ["recover", "-i", one.inventory, "--snapshot", one.saved, "--source", f"snapshot {one.saved}"]
    headline = dialogue(requorum, words, ("Begin the recovery?", "n"))[1].partition("member  ")[0]
    assert re.search(r"loss: (at most )?\d+ writes lost", headline)
    assert lacks(headline, "no restore is needed")
