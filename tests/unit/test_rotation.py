"""No row of a slow table is forgotten."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from tests import rotation


@given(table=st.text("abc/", min_size=1), count=st.integers(1, 500), first=st.integers(0, 10_000))
def test_consecutive_commits_run_every_row_once(table: str, count: int, first: int) -> None:
    """From whichever commit on, and none of them runs two rows more than another."""
    rows = [str(number) for number in range(count)]
    turns = [set(rows) - rotation.waiting(table, rows, at) for at in range(first, first + rotation.TURNS)]
    assert Counter(row for turn in turns for row in turn) == Counter(rows)
    assert max(map(len, turns)) - min(map(len, turns)) <= 1


def test_a_commit_sees_every_version() -> None:
    """Also where there are as many of them as turns."""
    rows = [f"{damage} {version}" for damage in range(rotation.TURNS) for version in range(rotation.TURNS)]
    assert len({row.split()[1] for row in set(rows) - rotation.waiting("matrix", rows, 5)}) == rotation.TURNS
