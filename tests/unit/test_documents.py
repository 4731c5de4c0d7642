"""What the developers' documents name is there."""

import re
from pathlib import Path

import pytest

from manual import disasters, errors, pages
from requorum import __version__

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize(
    "name",
    [
        "CONTRIBUTING.md",
        "docs/architecture.md",
        "STYLE.md",
        "README.md",
        "docs/disasters/README.md",
        "docs/releasing.md",
        "docs/testing.md",
    ],
)
def test_every_path_leads_somewhere(name: str) -> None:
    """Files, folders, and links; a name in capitals stands for one that is to be written."""
    document = ROOT / name
    text = document.read_text()
    named = {
        path for path in re.findall(r"`((?:src|tests|docs|lab)/[\w./]+)`", text) if not re.search("[A-Z]{2}", path)
    }
    linked = {target for target in re.findall(r"\]\(([^)#]+)", text) if "://" not in target}
    missing = [path for path in named if not (ROOT / path).exists()]
    missing += [target for target in linked if not (document.parent / target).exists()]
    assert not missing


def test_every_room_has_its_station() -> None:
    """A folder under src/requorum that the architecture does not mention is one that nobody finds."""
    text = (ROOT / "docs/architecture.md").read_text()
    rooms = {path.parent.name for path in (ROOT / "src/requorum").glob("*/__init__.py")}
    assert rooms
    assert not [room for room in sorted(rooms) if f"src/requorum/{room}/" not in text]


def test_every_operation_is_a_module_and_every_command_is_told_how_to_be_added() -> None:
    """The lists that a new command must be added to name what is there, and nothing else."""
    from requorum import operations
    from requorum.cli.registry import COMMANDS

    modules = {path.stem for path in (ROOT / "src/requorum/operations").glob("*.py")} - {"__init__"}
    assert set(operations.MODULES) == modules == set(dir(operations))
    commands = {path.stem for path in (ROOT / "src/requorum/cli/commands").glob("*.py")} - {"__init__"}
    assert {module for group in COMMANDS.values() for module, _ in group.values()} == commands


@pytest.mark.parametrize(
    "name",
    [
        "README",
        "docs/howto-kubespray",
        "docs/howto-kubeadm",
        "docs/howto-prepare",
        "docs/howto-shutdown",
        "docs/howto-authentication",
        "docs/howto-hooks",
    ],
)
def test_both_languages_say_the_same(name: str) -> None:
    """The same commands in the same order, the same sections, rows and steps, and every word that is to be typed."""
    english, chinese = ((ROOT / f"{name}{end}").read_text() for end in (".md", ".zh-CN.md"))

    def commands(text: str) -> list[str]:
        return [
            line.partition("  #")[0].partition(" #")[0].rstrip() for line in text.splitlines() if line.startswith("$ ")
        ]

    assert commands(english) == commands(chinese)
    for mark in ("#", "|", "- ", "1. ", "5. ", "```"):
        counts = [sum(line.startswith(mark) for line in text.splitlines()) for text in (english, chinese)]
        assert counts[0] == counts[1], mark
    typed = [set(re.findall(r"`(--[a-z-]+|requorum [a-z]+)", text)) for text in (english, chinese)]
    assert typed[0] == typed[1]


@pytest.mark.parametrize("path", sorted(str(path.relative_to(ROOT)) for path in (ROOT / "docs").glob("howto-*.md")))
def test_links_within_and_between_documents(path: str) -> None:
    """A heading that a link leads to is there, as GitHub names it."""

    def anchors(text: str) -> set[str]:
        heads = re.findall(r"^#+ (.*)$", text, re.MULTILINE)
        return {re.sub(r"[^\w\- ]", "", head.lower()).replace(" ", "-") for head in heads}

    text = (ROOT / path).read_text()
    for target, anchor in re.findall(r"\]\(([^)#:]*)#([^)]+)\)", text):
        aim = (ROOT / path).parent / target if target else ROOT / path
        assert anchor in anchors(aim.read_text()), (target, anchor)


def test_the_pages_of_the_errors_are_current() -> None:
    """With every message and hint that the code has today."""
    stale = [name for name, text in (*errors.pages(), *disasters.index()) if (ROOT / "docs" / name).read_text() != text]
    assert not stale, "./dev docs"


def test_no_page_is_older_than_its_twin() -> None:
    """Neither language is left behind."""
    assert not pages.older()
    assert pages.are_noted(), "./dev docs"


@pytest.mark.parametrize(("changed", "older"), [("a.md", "a.zh-CN.md"), ("a.zh-CN.md", "a.md")])
def test_an_older_twin_is_found(changed: str, older: str, tmp_path: Path) -> None:
    """Whichever of the two was changed."""
    (tmp_path / "manual").mkdir()
    for name in (changed, older):
        (tmp_path / name).write_text("before")
    pages.note_equal(tmp_path)
    (tmp_path / changed).write_text("after")
    assert pages.older(tmp_path) == [older]


def test_the_changelog_has_this_version() -> None:
    """It stands in one place, and is told in another."""
    assert f"## [{__version__}]" in (ROOT / "CHANGELOG.md").read_text()
