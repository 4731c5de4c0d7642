"""No row of a slow table is forgotten."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from tests import rotation


@given(period=st.integers(1, 20), count=st.integers(1, 50), first=st.integers(0, 10_000))
def test_consecutive_commits_run_every_row_once(period: int, count: int, first: int) -> None:
    """From whichever commit on."""
    rows = [str(number) for number in range(count)]
    turns = [set(rows) - rotation.waiting(period, rows, at) for at in range(first, first + period)]
    assert Counter(row for turn in turns for row in turn) == Counter(rows)
