"""When each soak test last ran and last passed on this machine, and the order that follows from it."""

import json
import random
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.suites.selection import NEEDS, function_of


@dataclass
class History:
    """The Unix times at which each test last passed and last ran. The file has one JSON line per result."""

    path: Path
    passed: dict[str, float] = field(default_factory=dict)
    tried: dict[str, float] = field(default_factory=dict)

    @classmethod
    def load(cls, path: Path) -> "History":
        """Read the history. A line that an interrupted run left incomplete is ignored."""
        history = cls(path)
        for line in path.read_text(errors="replace").splitlines() if path.exists() else ():
            try:
                result = json.loads(line)
                history._note(result["test"], float(result["at"]), passed=result["passed"])
            except (ValueError, LookupError, TypeError):
                continue
        return history

    def record(self, test: str, at: float, *, passed: bool) -> None:
        """Append a result at once, so that an interrupted soak keeps its progress."""
        self._note(test, at, passed=passed)
        self.path.parent.mkdir(parents=True, exist_ok=True)
        with self.path.open("a") as file:
            file.write("\n" + json.dumps({"test": test, "at": at, "passed": passed}))

    def ordered(self, tests: Sequence[str], seed: int) -> list[str]:
        """Sort tests, least recently passed first.

        Among tests that never passed, untried ones come first, so one that cannot pass here does not use up every short
        soak. The seed orders the files; a file's tests stay together because they share fixtures.
        """

        def key(test: str) -> tuple[float, float, float]:
            file = test.partition("::")[0]
            return self.passed.get(test, 0), self.tried.get(test, 0), random.Random(f"{seed} {file}").random()

        return sorted(tests, key=key)

    def one_variant_each(self, tests: Mapping[str, Collection[str]]) -> set[str]:
        """Choose one variant of each function, given the tests' markers by id.

        A variant that failed comes first, so that no other hides it. Next is the one that passed last, so that short runs
        add up, and then the first of the least demanding.
        """

        def key(test: str) -> tuple[bool, float, list[bool]]:
            passed = self.passed.get(test, 0)
            failed = self.tried.get(test, 0) > passed
            return not failed, -passed, [need in tests[test] for need in NEEDS]

        chosen: dict[str, str] = {}
        for test in sorted(tests, key=key):
            chosen.setdefault(function_of(test), test)
        return set(chosen.values())

    def passed_since(self, test: str, moment: float) -> bool:
        """Return whether a test's last run passed, and ended no earlier than a Unix time."""
        return test in self.passed and self.passed[test] >= max(moment, self.tried[test])

    def _note(self, test: str, at: float, *, passed: bool) -> None:
        self.tried[test] = at
        if passed:
            self.passed[test] = at
