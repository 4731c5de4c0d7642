"""How long tests wait, and how many examples they draw."""

import os

PATIENCE = 4.0
"""The limits that tests name are those of an idle machine; they are waited for so many times as long."""
MOST = 840.0
"""In seconds: a test is ended after 900."""


def examples(count: int) -> int:
    """Return ``count`` in the soak, which draws fresh examples, and a quarter of it for the fixed ones in CI."""
    return count if "REQUORUM_SEED" in os.environ else count // 4


def patient(seconds: float) -> float:
    """The limit on a machine that others load."""
    return min(PATIENCE * seconds, MOST)
