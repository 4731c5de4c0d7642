"""In an ordinary outage, the cause, the remedy, the loss and the question share one screen of 80 by 24."""

import contextlib
import io
import re
import shlex
import shutil
from random import Random

import pytest

from requorum.base.errors import Refused
from requorum.cli.registry import cli
from requorum.cli.terminal import console, current_call
from requorum.features.rehearsal import damage
from tests import suggested

from . import clusters
from .test_names import UNREACHABLE
from .wording import lacks


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def decline(monkeypatch, tmp_path):
    """``decline(*words)`` answers a command's first question with no, and returns the rows up to that question."""
    for name, value in {"COLUMNS": "80", "TERM": "xterm", "REQUORUM_STATE_DIR": str(tmp_path / "state")}.items():
        monkeypatch.setenv(name, value)

    def run(*words):
        monkeypatch.setattr("sys.stdin", Terminal("n\n"))
        with contextlib.redirect_stdout(Terminal()) as out, contextlib.redirect_stderr(out), pytest.raises(Refused):
            cli.main(words, standalone_mode=False)
        return console.strip_styles(out.getvalue()).splitlines()

    yield run
    current_call.remember(())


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
def test_the_first_question_shares_a_screen_with_the_verdict(decline, three, monkeypatch, damaged, gone, warning):
    for member in three.members[:damaged]:
        clusters.corrupt_wal(member)
    for member in three.members[:gone]:
        shutil.rmtree(member.data_dir)
    monkeypatch.chdir(three.root)
    backup = ("--snapshot", three.saved.name) if gone == 3 else ()
    lines = decline("recover", "-i", three.inventory.name, *backup)
    screen, visible = "\n".join(lines), "\n".join(lines[-24:])
    assert lines[-1].startswith("Begin the recovery?"), screen
    assert all(text in visible for text in ("cause: ", "summary: ", "loss: ")), screen
    assert not gone or "--drop-leased-keys" in visible, screen  # the end of a long warning about leased keys
    assert not warning or f"warning: {warning}" in lines, screen
    assert all(lacks(screen, detail) for detail in (" at byte ", " tie: ", "also updates this time")), screen


@pytest.mark.parametrize("option", ["--powered-off", "--without"])
def test_the_command_that_shows_the_plan_works_as_printed(decline, requorum, three, option):
    if option == "--powered-off":
        three.inventory.write_text(three.inventory.read_text() + UNREACHABLE)
    screen = " ".join(" ".join(decline("recover", "-i", str(three.inventory), option, "m3")).replace("\\", "").split())
    command = re.search(r"to see every command, run `?requorum (plan .*? -i [^ `]+)", screen)[1]
    assert [member["name"] for member in requorum.json(*shlex.split(command))["members"]] == ["m1", "m2"]


@pytest.mark.etcd
def test_members_that_crashed_on_their_dbs_are_read_in_full_and_share_a_line(decline, requorum, three):
    for member in three.members:
        damage.leaf_zeroed(member.data_dir, Random(1))
        assert three.launch(member).wait(60)
    report = requorum.json("survey", "-i", three.inventory)
    assert (report["survey"]["verified"], report["verdict"]["kind"]) == (True, "rebuild")
    lines = decline("recover", "-i", str(three.inventory))
    ((_, names, text),) = (line.split(": ") for line in lines if line.startswith("warning: m"))
    assert (sorted(names.split(", ")), text) == (["m1", "m2", "m3"], "db damaged")


def test_a_dry_run_points_to_the_plan(requorum, one):
    (command,) = suggested.commands(requorum("recover", "--dry-run", "-i", one.inventory, *one.yes, code=2).hint)
    assert shlex.split(command) == ["requorum", "plan", "-i", str(one.inventory)]
    requorum(*shlex.split(command)[1:], code=0)


def test_a_quick_survey_offers_a_full_one(requorum, one):
    assert "add --verify" in requorum("survey", one.data, code=0).out
