"""Tests for help output, shell completion and suggestions for typos."""

import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from release import interface
from requorum.cli.help_topics import TOPICS, text
from requorum.cli.registry import COMMANDS
from requorum.inventory import inventory
from tests import suggested

COMMAND_NAMES = [command for group in COMMANDS.values() for command in group]
HEAVY = {"cryptography", "msgspec", "rich", "ruamel", "yaml", "requorum.operations"}


def requorum(*words: str, **env: str) -> subprocess.CompletedProcess[str]:
    """Run ``requorum WORDS`` in a process that then prints which of the heavy modules it has imported."""
    script = (
        "import sys\nfrom requorum.cli.main import main\nsys.argv[0] = 'requorum'\n"
        f"try:\n    main()\nfinally:\n    print('imported:', *sorted({HEAVY!r} & set(sys.modules)))\n"
    )
    argv = [sys.executable, "-c", script, *words]
    return subprocess.run(argv, capture_output=True, text=True, check=False, env={**os.environ, **env})


def test_every_command_has_a_one_line_summary() -> None:
    output = requorum("--help", COLUMNS="80").stdout
    for purpose, group in COMMANDS.items():
        assert f"\n{purpose}:\n" in output
        for command, (_, summary) in group.items():
            assert summary.endswith(".")
            assert f"  {command} " in output
            assert f" {summary}\n" in output


@pytest.mark.parametrize(
    "words", ["--help", "--version", "member --help", *(f"{command} --help" for command in COMMAND_NAMES)]
)
def test_help_imports_no_heavy_module_and_fits_80_columns(words: str) -> None:
    result = requorum(*words.split(), COLUMNS="80")
    assert (result.returncode, result.stdout.splitlines()[-1]) == (0, "imported:")
    assert max(map(len, result.stdout.splitlines())) <= 80


def help_sections(name: str) -> dict[str, str]:
    context = next(context for context in interface.contexts() if context.command_path == f"requorum {name}")
    _, *parts = re.split(r"(?m)^(\w.*):\n", context.get_help())
    return dict(zip(parts[::2], parts[1::2], strict=True))


def test_every_help_starts_with_valid_examples_and_the_own_options() -> None:
    for name in COMMAND_NAMES:
        sections = help_sections(name)
        assert list(sections)[:2] == ["Examples", "Options"], name
        for line in sections["Examples"].splitlines()[1::2]:
            (command,) = suggested.commands(line)
            assert suggested.rejection(command) == "", command
            assert not {"--yes", "--force", "--ignore-check"} & {*command.split()}


@pytest.mark.parametrize(
    ("name", "flag", "title"),
    [
        ("recover", "--source", "Options"),
        ("recover", "--inventory", "Cluster selection"),
        ("recover", "--kubeconfig", "StatefulSets and containers"),
        ("shutdown", "--kubeconfig", "Options"),
        ("fleet check", "--kubeconfig", "Management cluster"),
    ],
)
def test_an_option_is_listed_once_by_its_meaning(name: str, flag: str, title: str) -> None:
    sections = help_sections(name)
    assert [key for key in sections if re.search(rf"(?m)^  (-\w, )?{flag} [A-Z]", sections[key])] == [title]


@pytest.mark.parametrize("topic", TOPICS)
def test_every_topic_is_listed_and_fits_80_columns(topic: str) -> None:
    assert f"requorum help {topic}" in requorum("help").stdout
    assert 60 < max(map(len, requorum("help", topic).stdout.splitlines())) <= 80


@pytest.mark.slow
def test_example_inventory_loads_and_a_typo_gets_a_suggestion(tmp_path: Path) -> None:
    example = textwrap.dedent(next(part for part in text("inventory").split("\n\n") if "schema:" in part))
    path = tmp_path / "requorum.yaml"
    path.write_text(example)
    assert [warning.name for warning in inventory.load(path).accepted] == ["known-faults"]
    path.write_text(example.replace("address", "adress"))
    result = requorum("survey", "-i", str(path))
    assert result.returncode == 2
    assert "'adress'\nhint: did you mean 'address'?" in result.stderr


def test_misspelled_command_gets_a_suggestion() -> None:
    result = requorum("recvoer")
    assert result.returncode == 2
    assert "Did you mean 'recover'?" in result.stderr


def test_shell_completion_lists_matching_commands() -> None:
    result = requorum(COMP_WORDS="requorum re", COMP_CWORD="1", _REQUORUM_COMPLETE="bash_complete")
    assert result.stdout.split() == [
        "plain,recover",
        "plain,restore",
        "plain,resume",
        "plain,regenerate",
        "plain,rehearse",
        "plain,rebuild",
        "imported:",
    ]
