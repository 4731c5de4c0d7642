"""Limits on inventories, in addition to the size and nesting limits of each file. See docs/reference/limits.md."""

from dataclasses import dataclass

from requorum.base.user_input.input_files import OverLimit


@dataclass(frozen=True, slots=True)
class Limit:
    """An upper bound on a count. ``unit`` names the counted items in the error message."""

    maximum: int
    unit: str

    def check(self, count: int, line: int = 0) -> None:
        """Raise OverLimit if ``count`` exceeds the maximum."""
        if count > self.maximum:
            raise OverLimit(f"exceeds the limit of {self.maximum:,} {self.unit}", line)


@dataclass(slots=True)
class Budget:
    """A running total that must stay within a limit."""

    limit: Limit
    spent: int = 0

    def spend(self, count: int) -> None:
        """Add ``count`` items to the total before they are processed.

        Raises OverLimit if the total exceeds the limit.
        """
        self.spent += count
        self.limit.check(self.spent)


HOSTS = Limit(50_000, "hosts")
MEMBERSHIPS = Limit(500_000, "group memberships")
VARIABLES = Limit(10_000_000, "variables across all hosts")
YAML_VALUES = Limit(2_000_000, "YAML values, with aliases expanded")
INI_LINE = Limit(100_000, "characters in a line")
RANGE_PATTERN = Limit(1_000, "characters in a host pattern with ranges")
DIRECTORY_ENTRIES = Limit(50_000, "directory entries")
DIRECTORY_BYTES = Limit(64 << 20, "bytes across all files")
FLEET_CLUSTERS = Limit(10_000, "clusters")
FLEET_LABELS = Limit(64, "labels in an entry")
CONFIG_LINES = Limit(20_000, "lines")
CONFIG_LINE = Limit(10_000, "characters in a line")
CONFIG_BYTES = 1 << 20
OUTPUT_BYTES = 256 << 20
