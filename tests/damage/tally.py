"""Add up the reports of individual cases into a campaign report."""

from collections import Counter
from dataclasses import dataclass


@dataclass
class Tally:
    """The base class of campaign reports. ``missed`` counts the cases that were skipped as not applicable."""

    cases: int = 0
    missed: int = 0
    seconds: float = 0.0

    def add(self, other: "Tally") -> None:
        """Add the counts and lists of ``other`` to this report."""
        for name, value in vars(other).items():
            if name in ("schema", "seconds"):
                continue
            total = getattr(self, name)
            if isinstance(total, Counter):
                total.update(value)
            elif isinstance(total, list):
                total.extend(value)
            else:
                setattr(self, name, total + value)
