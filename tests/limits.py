"""How long tests wait, and how many examples they draw."""

import os

TIMEOUT_FACTOR = 4.0
"""The factor applied to test timeouts, which are written for an idle machine."""
MAX_TIMEOUT = 840.0
"""The longest wait in seconds. It stays below the 900-second limit of a test."""


def examples(count: int) -> int:
    """Return ``count`` in the soak, which draws fresh examples, and a tenth of it for the fixed ones in CI."""
    return count if "REQUORUM_SEED" in os.environ else count // 10


def scaled_timeout(seconds: float) -> float:
    """Scale a timeout to allow for a loaded machine."""
    return min(TIMEOUT_FACTOR * seconds, MAX_TIMEOUT)
