"""Assert that output lacks a phrase, for messages that have no reason code."""

import functools
from pathlib import Path

import requorum


@functools.cache
def _source() -> str:
    """Return requorum's source without the modules that only describe messages."""
    paths = Path(requorum.__file__).parent.rglob("*.py")
    return "".join(path.read_text() for path in paths if not path.name.endswith(("codes.py", "json_upgrade.py")))


def lacks(text: str, phrase: str) -> bool:
    """Return whether ``text`` lacks ``phrase``. Fails once the phrase is reworded, where ``not in`` would pass forever."""
    assert phrase in _source(), f"requorum no longer contains {phrase!r}: update this test"
    return phrase not in " ".join(text.split())
