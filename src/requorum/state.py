"""The operator's state folder: runs, their records, and what was last seen."""

import contextlib
import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path


def state_folder() -> Path:
    """``REQUORUM_STATE_DIR``, else the user's XDG state folder."""
    named = os.environ.get("REQUORUM_STATE_DIR")
    if named:
        return Path(named)
    base = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    return Path(base) / "requorum"


def remember(names: Mapping[str, Sequence[str]]) -> None:
    """Keep names by their kind, for a shell to complete; nothing else depends on them, so a failure is passed over."""
    with contextlib.suppress(OSError, RuntimeError):
        state_folder().mkdir(mode=0o700, parents=True, exist_ok=True)
        (state_folder() / "names.json").write_text(json.dumps(names))


def remembered(kind: str) -> list[str]:
    """The names of a kind that were kept last."""
    try:
        return [str(name) for name in json.loads((state_folder() / "names.json").read_text())[kind]]
    except (OSError, RuntimeError, ValueError, LookupError, TypeError):
        return []


def key_of(*parts: str) -> str:
    """A file's name for what these words identify, whatever characters they have."""
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:16]
