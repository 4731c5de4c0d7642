"""Slow tables rotate: at each commit a part of their rows is run, at the next another.

``@pytest.mark.rotates(of=3)`` lets every third row of a test's table run, so that three commits in a row run them all; with
``together=True`` the tests of a module are the rows of one table. A row that is marked ``costly`` takes very long, or needs a
long build or a clone, and never has a turn. ``./dev test --all`` runs all rows of all tables.

When each row last passed is kept in the user's cache, and printed.
"""

import datetime
import json
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from lab import rootfs

ROOT = Path(__file__).parent.parent


def _git(*words: str) -> str:
    try:
        done = subprocess.run(["git", "-C", ROOT, *words], capture_output=True, text=True, timeout=10, check=True)
    except (OSError, subprocess.SubprocessError):
        return ""
    return done.stdout.strip()


def turn() -> int:
    """The number of the commit; one that its hash draws where the history is cut off; 0 where nothing tells."""
    if _git("rev-parse", "--is-shallow-repository") == "false":
        return int(_git("rev-list", "--count", "HEAD") or 0)
    return int(_git("rev-parse", "HEAD")[:8] or "0", 16)


def tables(items: Sequence[pytest.Item]) -> dict[str, tuple[int, list[str]]]:
    """Each table by its name: in how many commits all its rows have had a turn (0: never), and their ids."""
    found: dict[str, tuple[int, list[str]]] = {}
    for item in items:
        if item.get_closest_marker("costly"):
            name, period = f"{item.nodeid.partition('::')[0]} (costly)", 0
        elif mark := item.get_closest_marker("rotates"):
            name, period = item.nodeid.partition("::" if mark.kwargs.get("together") else "[")[0], mark.kwargs["of"]
        else:
            continue
        found.setdefault(name, (period, []))[1].append(item.nodeid)
    return found


def waiting(period: int, rows: Sequence[str], at: int) -> set[str]:
    """The rows of a table whose turn it is not at a commit."""
    return {row for number, row in enumerate(rows) if not period or (number + at) % period}


class Rotation:
    """Leaves out the rows that wait, and keeps the record. Under xdist the workers collect, and hand the tables on."""

    def __init__(self) -> None:
        self.tables: dict[str, tuple[int, list[str]]] = {}
        self.record = rootfs.cache() / "rows.jsonl"

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        """Leave out what waits."""
        self.tables, at = tables(items), turn()
        getattr(config, "workeroutput", {})["tables"] = self.tables
        if config.getoption("--rotate"):
            later = {row for period, rows in self.tables.values() for row in waiting(period, rows, at)}
            config.hook.pytest_deselected(items=[item for item in items if item.nodeid in later])
            items[:] = [item for item in items if item.nodeid not in later]

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        """Take over what a worker has collected."""
        self.tables |= getattr(node, "workeroutput", {}).get("tables", {})

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
        """Write down what has passed, and print the tables."""
        if hasattr(config, "workerinput") or not self.tables:
            return
        passed = {report.nodeid for report in terminalreporter.stats.get("passed", [])}
        now = f"{datetime.datetime.now(datetime.UTC):%Y-%m-%d %H:%M} {_git('rev-parse', '--short', 'HEAD')}"
        self.record.parent.mkdir(parents=True, exist_ok=True)
        with self.record.open("a") as file:
            print(
                json.dumps({row: now for _, rows in self.tables.values() for row in rows if row in passed}), file=file
            )
        if config.getoption("--rotate") or config.getoption("--rows"):
            terminalreporter.section("rows that rotate (each of them: ./dev test --rows)")
            for line in self._lines(passed, each=config.getoption("--rows")):
                terminalreporter.line(line)

    def _lines(self, passed: set[str], *, each: bool) -> Iterator[str]:
        last = defaultdict[str, str](str)
        for line in self.record.read_text().splitlines():
            last |= json.loads(line) if line.endswith("}") else {}
        yield f"rows  now  commits  {'oldest pass here':24}  table"
        for name, (period, rows) in sorted(self.tables.items()):
            never = sum(not last[row] for row in rows)
            oldest = f"{never} never" if never else min(last[row] for row in rows)
            yield f"{len(rows):4} {len(passed & set(rows)):4} {period or '--all':>8}  {oldest:24}  {name}"
            for row in rows if each else ():
                yield f"{'':20}{last[row] or 'never':24}    {row.removeprefix(name).rpartition('::')[2]}"
