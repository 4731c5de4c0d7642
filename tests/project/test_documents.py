"""The documentation's links, paths, commands, translations and generated pages match the repository."""

import importlib
import re
import textwrap
import tomllib
from pathlib import Path

import pytest

from manual import commands, disasters, errors, messages, pages, site
from requorum import __version__, operations
from requorum.base.errors import exit_codes
from requorum.cli.registry import COMMANDS
from requorum.runs.support import disk_probe
from requorum.verdict.model import UNDECIDED
from requorum.verdict.rules import RULES
from tests import suggested

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "src/requorum"
PAGES = sorted(
    str(path.relative_to(ROOT))
    for pattern in ("*.md", "docs/**/*.md", "contrib/**/*.md")
    for path in ROOT.glob(pattern)
)
TRANSLATED = sorted({"README", *(name.partition(".")[0] for name in PAGES if name.startswith("docs/howto/"))})
CODE_BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)


def read(name):
    return (ROOT / name).read_text()


def anchors(text):
    """Return the anchors that GitHub generates for a page's headings."""
    headings = re.findall(r"(?m)^#+ (.*)$", CODE_BLOCK.sub("", text))
    return {site.anchor(heading) for heading in headings}


def broken_links(page):
    """Return the relative links on a page whose file or heading does not exist."""
    text = re.sub(r"`[^`\n]*`", "", CODE_BLOCK.sub("", page.read_text()))
    broken = []
    for link in re.findall(r"\]\(([^):]+)\)", text):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (anchor and anchor not in anchors(target.read_text())):
            broken.append(link)
    return broken


def missing_paths(text):
    """Return the repository paths in backticks that do not exist.

    A path can be relative to the root or to the package. Names in capitals are placeholders.
    """
    packages = [path.parent.name for path in PACKAGE.glob("*/__init__.py")]
    prefixes = "|".join(["src", "tests", "docs", "lab", "manual", "release", "contrib", r"\.ci", *packages])
    paths = re.findall(rf"`((?:{prefixes})/[\w./-]*)(?::[\w:]+)?`", text)
    return [
        path
        for path in paths
        if not re.search("[A-Z]{2}", path) and not (ROOT / path).exists() and not (PACKAGE / path).exists()
        # An example such as inventory/mycluster/hosts.yaml is not a source file.
        if path.partition("/")[0] not in packages or path.endswith(".py")
    ]


def shell_commands(text):
    """Return the commands in a page's code blocks, without prompts, comments or output."""
    lines = []
    for language, block in CODE_BLOCK.findall(text):
        for line in map(str.strip, re.sub(r"\\\n\s*", "", block).splitlines()):
            if language in ("sh", "bash") or (language == "console" and line.startswith(("$ ", "# "))):
                lines.append(re.sub(r"(^|\s+)#.*", "", line[2:] if language == "console" else line))
    return [line for line in lines if line]


def table_code_spans(text):
    """Return the set of code spans in each cell of each table row, including tables indented in a list."""
    rows = re.findall(r"(?m)^ *\|(.*)\| *$", text)
    return [[set(re.findall(r"`([^`]+)`", cell)) for cell in re.split(r"(?<!\\)\|", row)] for row in rows]


def untranslated_parts(text):
    """Return the commands, tables and structure of a page, which must be the same in every language."""
    markers = ("#", r"\|", "- ", r"\d+\. ", "```")
    return {
        "commands": shell_commands(text),
        "inline commands": set(re.findall(r"`(--[a-z-]+|requorum [a-z]+)", text)),
        "tables": table_code_spans(text),
        "line counts": {marker: len(re.findall(f"(?m)^ *{marker}", text)) for marker in markers},
    }


def rejected_commands(text):
    """Return the requorum commands on a page that the CLI rejects, each with the reason."""
    mentions = {f"requorum {name}" for group in COMMANDS.values() for name in group}
    inline = [span for span in re.findall(r"`([^`\n]+)`", CODE_BLOCK.sub("", text)) if span not in mentions]
    rejected = {}
    for line in (*shell_commands(text), *inline):
        match = re.match(r"(?:sudo |\w+=\S+ |\./dev (?:lab )?run )*(requorum [a-z-].*?)(?: \\?[|>&].*)?$", line)
        if match and not re.search(r"…|\.\.\.", line) and (reason := suggested.rejection(match[1])):
            rejected[match[1]] = reason
    return rejected


@pytest.mark.parametrize("name", PAGES)
def test_links_and_paths_exist(name):
    assert broken_links(ROOT / name) + missing_paths(read(name)) == []


@pytest.mark.parametrize("name", PAGES)
def test_commands_parse(name):
    assert rejected_commands(read(name)) == {}


def test_broken_links_and_paths_are_detected(tmp_path):
    page = tmp_path / "a.md"
    page.write_text("# A `b`\n```sh\n# c\n```\n[1](#a-b) [2](a.md#c) [3](b.md) [4](https://example.org)")
    assert broken_links(page) == ["a.md#c", "b.md"]
    assert missing_paths("`cli/main.py` `cli/x.py` `docs/x-y.md` `tests/NAME.py`") == ["cli/x.py", "docs/x-y.md"]


@pytest.mark.parametrize(
    "text",
    [
        "Run `requorum revive`.",
        "运行`requorum survey --deep`。",
        "```console\n$ requorum resume  # needs a run\n```",
        "  ```sh\n  sudo requorum check \\\n    -o pdf > page\n  ```",
    ],
)
def test_invalid_commands_are_detected(text):
    assert len(rejected_commands(text)) == 1


def test_readme_is_under_900_words():
    assert len([word for word in read("README.md").split() if re.search(r"\w", word)]) < 900


def test_architecture_page_has_the_packages_in_the_linters_order():
    text = read("docs/development/architecture.md")
    layers = tomllib.loads(read("pyproject.toml"))["tool"]["importlinter"]["contracts"][0]["layers"]
    linted = [layer.partition(" |")[0] for layer in layers if layer != "compat"]
    assert re.findall(r"(?m)^\| `(\w+)/` \|", text) == [*linted, "compat"]
    assert {*linted, "compat"} == {path.parent.name for path in PACKAGE.glob("*/__init__.py")}
    features = {path.parent.name for path in PACKAGE.glob("features/*/__init__.py")}
    assert set(re.findall(r"(?m)^\| `features/(\w+)/` \|", text)) == features


def test_every_command_has_a_declared_entry_point_or_is_listed_without_one():
    table, _, rest = read("docs/reference/python-api.md").partition("## Entry points")[2].rpartition("|\n")
    rows = [re.findall(r"`([^`]+)`", line) for line in table.splitlines() if line.startswith("| `")]
    for function in (function for row in rows for function in row[1:]):
        module, _, name = f"requorum.{function}".rpartition(".")
        assert name in importlib.import_module(module).__all__
    without = re.findall(r"`([^`]+)`", rest.partition("##")[0])
    commands = {name for group in COMMANDS.values() for name in group if name.split()[0] not in without}
    assert {row[0].partition(" --")[0] for row in rows} == commands


def test_every_command_module_is_registered():
    assert all(getattr(operations, name) for name in dir(operations))
    command_modules = {path.stem for path in PACKAGE.glob("cli/commands/*.py")} - {"__init__"}
    assert {module for group in COMMANDS.values() for module, _ in group.values()} == command_modules


@pytest.mark.parametrize("name", TRANSLATED)
def test_translation_has_the_same_commands_and_structure(name):
    assert untranslated_parts(read(f"{name}.md")) == untranslated_parts(read(f"{name}.zh-CN.md"))


@pytest.mark.parametrize("indent", ["", "   "])
@pytest.mark.parametrize(
    ("english", "chinese"),
    [
        ("```console\n$ requorum plan\n```", "```console\n$ requorum recover\n```"),
        ("| a |\n| b |", "| 甲 |"),
        ("| a | b |", "| 甲 |"),
        ("| `data-tie` | a |", "| `data-moved` | 甲 |"),
    ],
    ids=["command", "row", "column", "code in a cell"],
)
def test_mistranslated_commands_and_tables_are_detected(english, chinese, indent):
    assert untranslated_parts(textwrap.indent(english, indent)) != untranslated_parts(textwrap.indent(chinese, indent))


@pytest.mark.parametrize("name", ["undecided.md", "undecided.zh-CN.md"])
def test_undecided_page_lists_exactly_the_undecided_rules(name):
    listed = [code for row in table_code_spans(read(f"docs/howto/{name}")) for code in row[0]]
    assert sorted(listed) == sorted(rule.code for rule in RULES if rule.outcome == UNDECIDED)


def test_translations_are_current():
    assert pages.stale_translations() == []
    assert pages.digests_are_current(), "run ./dev docs"


@pytest.mark.parametrize(("changed", "stale"), [("a.md", "a.zh-CN.md"), ("a.zh-CN.md", "a.md")])
def test_stale_translation_is_detected_in_either_language(changed, stale, tmp_path):
    (tmp_path / "manual").mkdir()
    for name in (changed, stale):
        (tmp_path / name).write_text("before")
    pages.save_digests(tmp_path)
    (tmp_path / changed).write_text("after")
    assert pages.stale_translations(tmp_path) == [stale]


def test_generated_pages_are_current():
    generated = [commands.page(), messages.page(), errors.page(), *disasters.index()]
    assert [name for name, text in generated if read(f"docs/{name}") != text] == [], "run ./dev docs"


def test_every_exit_code_is_documented():
    text = read("docs/reference/exit-codes.md")
    assert [code for code, meaning in exit_codes().items() if f"| {code} | {meaning} |" not in text] == []


def test_every_schema_is_documented():
    names = {name for path in PACKAGE.rglob("*.py") for name in re.findall(r"requorum/(\w+)/v1", path.read_text())}
    assert names
    assert names <= set(re.findall(r"`(\w+)`", read("docs/reference/json.md")))


def test_documented_free_space_matches_the_code():
    text = read("docs/reference/limits.md")
    factor, extra = map(int, re.search(r"(\d+) times the db size plus (\d+) MiB", text).groups())
    assert disk_probe.space_to_build(0) == extra << 20
    for db_size in (1 << 20, 128 << 20, 8 << 30):
        assert factor * db_size <= disk_probe.space_to_build(db_size) <= factor * db_size + (extra << 20)


def test_changelog_has_the_current_version():
    assert f"## [{__version__}]" in read("CHANGELOG.md")
