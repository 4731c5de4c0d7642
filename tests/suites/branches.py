"""Sum up coverage.py's JSON report for each package."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

COLUMNS = (("covered_branches", "num_branches"), ("covered_lines", "num_statements"))


def table(report: dict) -> Iterator[str]:
    """Yield the lines of a table of the branches and statements that ran."""
    packages: dict[str, Counter[str]] = defaultdict(Counter)
    for name, file in report["files"].items():
        first, *rest = Path(name).relative_to("src/requorum").parts
        packages[first if rest else "(top level)"].update(
            {key: file["summary"][key] for keys in COLUMNS for key in keys}
        )
    yield f"{'package':16}{'branches':>22}{'statements':>22}"
    for package, counts in [*sorted(packages.items()), ("total", report["totals"])]:
        yield f"{package:16}" + "".join(_cell(counts[covered], counts[total]) for covered, total in COLUMNS)


def _cell(covered: int, total: int) -> str:
    return f"{covered}/{total} {covered / total if total else 1:6.1%}".rjust(22)
