"""What an operator sees before any command runs: the list of commands, completion, and a misspelt word."""

import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from requorum.cli.help_topics import TOPICS, text
from requorum.cli.registry import COMMANDS
from requorum.inventory import inventory

TYPED = [typed for group in COMMANDS.values() for typed in group]
HEAVY = {"cryptography", "msgspec", "rich", "ruamel", "requorum.operations"}


def requorum(*words: str, **env: str) -> subprocess.CompletedProcess[str]:
    """Run ``requorum WORDS`` in a process that then prints which of the heavy modules it has imported."""
    script = (
        "import sys\nfrom requorum.cli.main import main\nsys.argv[0] = 'requorum'\n"
        f"try:\n    main()\nfinally:\n    print('imported:', *sorted({HEAVY!r} & set(sys.modules)))\n"
    )
    argv = [sys.executable, "-c", script, *words]
    return subprocess.run(argv, capture_output=True, text=True, check=False, env={**os.environ, **env})


def test_a_whole_sentence_for_each_command() -> None:
    """Every command is listed with a sentence, in one line even of 80 columns."""
    shown = requorum("--help", COLUMNS="80").stdout
    for purpose, group in COMMANDS.items():
        assert f"\n{purpose}:\n" in shown
        for typed, (_, does) in group.items():
            assert does.endswith(".")
            assert f"  {typed} " in shown
            assert f" {does}\n" in shown


@pytest.mark.parametrize("words", ["--help", "--version", "member --help", *(f"{typed} --help" for typed in TYPED)])
def test_it_is_answered_at_once(words: str) -> None:
    """Nothing heavy is imported to answer them, and every line fits."""
    done = requorum(*words.split(), COLUMNS="80")
    assert (done.returncode, done.stdout.splitlines()[-1]) == (0, "imported:")
    assert max(map(len, done.stdout.splitlines())) <= 80


@pytest.mark.parametrize("topic", TOPICS)
def test_topics(topic: str) -> None:
    """Each is listed, and fits."""
    assert f"requorum help {topic}" in requorum("help").stdout
    assert 60 < max(map(len, requorum("help", topic).stdout.splitlines())) <= 80


def test_the_example_of_an_inventory_is_one(tmp_path: Path) -> None:
    """With a typo in it, the key is named, and the right one."""
    example = textwrap.dedent(next(part for part in text("inventory").split("\n\n") if "schema:" in part))
    path = tmp_path / "requorum.yaml"
    path.write_text(example)
    assert [one.name for one in inventory.load(path).accepted] == ["known-faults"]
    path.write_text(example.replace("address", "adress"))
    done = requorum("survey", "-i", str(path))
    assert done.returncode == 2
    assert "'adress'\nhint: did you mean 'address'?" in done.stderr


def test_a_misspelt_command() -> None:
    """The nearest command is named."""
    done = requorum("recvoer")
    assert done.returncode == 2
    assert "Did you mean 'recover'?" in done.stderr


def test_completion() -> None:
    """A shell is told the commands that begin as typed."""
    done = requorum(COMP_WORDS="requorum re", COMP_CWORD="1", _REQUORUM_COMPLETE="bash_complete")
    assert done.stdout.split() == ["plain,recover", "plain,resume", "plain,rehearse", "plain,rebuild", "imported:"]
