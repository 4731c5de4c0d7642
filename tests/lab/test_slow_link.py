"""A recovery makes few round trips, and survives a link that drops in the middle of any request."""

import json
import sys
from pathlib import Path

import pytest

from lab.benchmarks.bench import COUNTING, Link
from lab.datasets import filler
from lab.machines import network
from tests.cli.terminal import Terminal

from .world import break_all_members

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200)]
POLLS = ("systemd.show_units", "waiting.wait_for_data")
"""These are repeated on a busy machine, while a program starts. So a row of them counts once."""
DELAYED = Link(rtt_ms=40)
"""Without a delay, one thread may finish with a host and take the next, and those calls would count as sequential."""


def damage_every_wal(world):
    """The writers stop before the cut. Under load, the members would end at different entries on each run."""
    with world.writing():
        pass
    world.lab.cut()
    for host in world.hosts:
        filler.flip_wal_bit(host.root / "var/lib/etcd")
    world.lab.boot()


@pytest.mark.parametrize(
    ("damage", "most"),
    [(damage_every_wal, 70), pytest.param(break_all_members, 86, marks=pytest.mark.slow)],
    ids=["one WAL", "merged WALs"],
)
def test_round_trips_of_a_rebuild(world, damage, most):
    """Members that end at different entries need more calls, because each survey compares them."""
    damage(world)
    counts = world.folder / "counts.json"
    yes = world.yes
    with DELAYED.applied_to(world.lab):
        ended = world.end(world.start("recover", *yes, "-o", "json", through=("-P", COUNTING, counts)))
    world.assert_recovered(ended.answer)
    path = json.loads(counts.read_text())["longest_path"]
    counted = [call for call, before in zip(path, ["", *path], strict=False) if call != before or call not in POLLS]
    assert 40 < len(counted) <= most, counted


@pytest.mark.parametrize(("command", "most"), [("survey", 16), ("check", 19), ("status", 17)])
def test_round_trips_of_a_look_at_a_serving_cluster(world, command, most):
    counts = world.folder / "counts.json"
    with DELAYED.applied_to(world.lab):
        world.end(world.start(command, "-o", "json", through=("-P", COUNTING, counts)), codes=(0, 3))
    assert 5 < json.loads(counts.read_text())["round_trips"] <= most


@pytest.mark.slow
def test_the_link_is_cut_in_each_request_with_several_actions(world):
    break_all_members(world)
    before, cuts, yes = world.fingerprints(), world.folder / "cuts", world.yes
    cuts.touch()
    through, words = ("-P", Path(__file__).with_name("cutting.py"), cuts), ["recover"]
    for _ in range(40):
        child = world.start(*words, *yes, "-o", "json", through=through)
        ended = world.end(child, codes=(0, 4, 5, 7))
        if ended.code == 0:
            break
        if ended.code == 7:  # otherwise no run has begun, and the same command is repeated
            words = ["resume", world.run_name()]
    report = ended.answer
    world.assert_recovered(report)
    assert {name: world.set_aside_data(report["run"], name) for name in before} == before
    assert len(cuts.read_text().splitlines()) >= 15


@pytest.mark.slow
def test_the_guide_says_what_has_changed_and_resumes_once_the_hosts_are_back(world):
    break_all_members(world)
    name, argv = world.yes[-1], [sys.executable, "-m", "requorum", "on-call", "-i", str(world.inventory)]
    replies = {"[y/N]:": "y", "to continue:": name, "(Enter to skip):": "", '"stop":': ""}
    with (
        DELAYED.applied_to(world.lab),
        Terminal(network.enter(world.lab.name, argv), world.env, columns=2000) as screen,
    ):
        answered, is_cut, waits = 0, False, []
        while screen.read(300):
            if not is_cut and any("-move-in" in path.read_text() for path in world.state.glob("runs/*/journal.jsonl")):
                world.lab.cut()
                is_cut = True
            lines = screen.lines
            prompt = next((ending for ending in replies if lines[-1].rstrip().endswith(ending)), None)
            if prompt and len(lines) > answered:
                if prompt == '"stop":':
                    waits.append("\n".join(lines[answered:]))
                    world.lab.boot()
                answered = len(lines)
                screen.type(replies[prompt])
        code, lines = screen.end()
    assert (code in (0, 3), len(waits)) == (True, 1), "\n".join(lines)
    assert "error: the run stopped at" in waits[0]
    assert "none of it is lost" in waits[0]
    assert any(line.startswith("Done. The cluster is serving.") for line in lines)
