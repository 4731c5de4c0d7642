"""Slow tables rotate: at each commit a part of their rows is run, at the next another.

The tests of a module that are marked ``rotates`` are the rows of one table, and any twelve commits in a row run each once.
Those marked ``kubeadm`` take minutes each: they are a table of their own, whatever their module, so that every commit has as many
of them as the next. A row that is marked ``costly`` needs a long build or a clone, or repeats another many times, and never
has a turn. ``./dev test --all`` runs all rows of all tables.

When each row last passed is kept in the user's cache, and printed.
"""

import datetime
import json
import subprocess
import zlib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from lab import rootfs

ROOT = Path(__file__).parent.parent
TURNS = 12
"""In so many commits every row has had its turn."""
COSTLY = " (costly)"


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


def tables(items: Sequence[pytest.Item]) -> dict[str, list[str]]:
    """The ids of each table's rows, by its name."""
    found: dict[str, list[str]] = defaultdict(list)
    for item in items:
        module = item.nodeid.partition("::")[0]
        if item.get_closest_marker("costly"):
            found[module + COSTLY].append(item.nodeid)
        elif item.get_closest_marker("kubeadm"):
            found["clusters that kubeadm makes"].append(item.nodeid)
        elif item.get_closest_marker("rotates"):
            found[module].append(item.nodeid)
    return dict(found)


def waiting(table: str, rows: Sequence[str], at: int) -> set[str]:
    """The rows of a table whose turn it is not at a commit.

    Each table begins at a turn of its own, or the small ones would all be run by the same commits. Each round of rows begins
    a turn later than the one before, or a table over the versions of etcd would give a commit the same few of them.
    """
    if table.endswith(COSTLY):
        return set(rows)
    first = zlib.crc32(table.encode())
    return {row for number, row in enumerate(rows) if (first + number + number // TURNS + at) % TURNS}


class Rotation:
    """Leaves out the rows that wait, and keeps the record. Under xdist the workers collect, and hand the tables on."""

    def __init__(self) -> None:
        self.tables: dict[str, list[str]] = {}
        self.record = rootfs.cache() / "rows.jsonl"

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        """Leave out what waits."""
        self.tables, at = tables(items), turn()
        getattr(config, "workeroutput", {})["tables"] = self.tables
        if config.getoption("--rotate"):
            later = {row for table, rows in self.tables.items() for row in waiting(table, rows, at)}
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
            print(json.dumps({row: now for rows in self.tables.values() for row in rows if row in passed}), file=file)
        if config.getoption("--rotate") or config.getoption("--rows"):
            terminalreporter.section(f"rows that rotate in {TURNS} commits (each of them: ./dev test --rows)")
            for line in self._lines(passed, each=config.getoption("--rows")):
                terminalreporter.line(line)

    def _lines(self, passed: set[str], *, each: bool) -> Iterator[str]:
        last = defaultdict[str, str](str)
        for line in self.record.read_text().splitlines():
            last |= json.loads(line) if line.endswith("}") else {}
        yield f"rows  now  {'oldest pass here':24}  table"
        for name, rows in sorted(self.tables.items()):
            never = sum(not last[row] for row in rows)
            oldest = f"{never} never" if never else min(last[row] for row in rows)
            yield f"{len(rows):4} {len(passed & set(rows)):4}  {oldest:24}  {name}"
            for row in rows if each else ():
                yield f"{'':11}{last[row] or 'never':24}    {row.rpartition('::')[2]}"
