"""In an ordinary outage, the cause, the remedy, the loss and the question share one screen of 80 by 24."""

import re
import shlex
import shutil

import pytest

from tests import suggested

from . import clusters
from .process import argv
from .terminal import Terminal
from .wording import lacks


@pytest.mark.parametrize(
    ("damaged", "gone", "warning"),
    [
        (0, 0, ""),
        (1, 0, "m1: WAL damaged"),
        (3, 0, "m1, m2, m3: WAL damaged"),
        (0, 2, "m1, m2: no WAL, no db"),
        (0, 3, "m1, m2, m3: no WAL, no db"),
    ],
    ids=["power cut", "one damaged", "all damaged", "quorum lost", "only a backup"],
)
def test_the_first_question_shares_a_screen_with_the_verdict(requorum, three, monkeypatch, damaged, gone, warning):
    for member in three.members[:damaged]:
        clusters.corrupt_wal(member)
    for member in three.members[:gone]:
        shutil.rmtree(member.data_dir)
    monkeypatch.chdir(three.root)
    backup = ("--snapshot", three.saved.name) if gone == 3 else ()
    with Terminal(argv("recover", "-i", three.inventory.name, *backup), requorum.env) as terminal:
        terminal.expect(r"Begin the recovery\? \S+ ")
        terminal.type("n")
        code, lines = terminal.end()
    screen = "".join("\n".join(lines).partition("Begin the recovery?")[:2])
    rows = screen[screen.index("cause: ") :].split("\n")
    print(screen)
    assert code == 4
    assert len(rows) <= 24, screen
    assert re.search(r"^cause: .*^  summary: .*^  loss: ", screen, re.MULTILINE | re.DOTALL), screen
    assert not warning or f"warning: {warning}" in lines, screen
    assert all(lacks(screen, detail) for detail in (" at byte ", " tie: ", "also updates this time")), screen


def test_a_dry_run_points_to_the_plan(requorum, one):
    (command,) = suggested.commands(requorum("recover", "--dry-run", "-i", one.inventory, *one.yes, code=2).hint)
    assert shlex.split(command) == ["requorum", "plan", "-i", str(one.inventory)]
    requorum(*shlex.split(command)[1:], code=0)
