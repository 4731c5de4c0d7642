"""The state directory on the operator's machine, which holds the records of runs and a shell completion cache."""

import contextlib
import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path


def state_directory() -> Path:
    """Return ``REQUORUM_STATE_DIR`` if it is set, or else ``requorum`` in the user's XDG state directory."""
    override = os.environ.get("REQUORUM_STATE_DIR")
    if override:
        return Path(override)
    base = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    return Path(base) / "requorum"


def default_store_directory() -> Path:
    """Return the directory that backups go to if no store is configured."""
    return state_directory().absolute() / "backups"


def replace_file(path: Path, content: bytes, *, sync: bool = True) -> None:
    """Write a private file atomically, even if other processes write it at the same time. The last writer wins."""
    part = path.with_name(f".{path.name}.{os.urandom(6).hex()}.part")
    try:
        with open(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(content)
            if sync:
                file.flush()
                os.fsync(file.fileno())
        part.replace(path)
    except BaseException:
        part.unlink(missing_ok=True)
        raise


def cache_names(names: Mapping[str, Sequence[str]]) -> None:
    """Cache host, member and source names for shell completion. Ignore write errors, because the cache is optional."""
    with contextlib.suppress(OSError, RuntimeError):
        state_directory().mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(state_directory() / "names.json", json.dumps(names).encode(), sync=False)


def cached_names(kind: str) -> list[str]:
    """Return the cached completion names of one kind, or an empty list if the cache is unreadable."""
    try:
        return [str(name) for name in json.loads((state_directory() / "names.json").read_text())[kind]]
    except (OSError, RuntimeError, ValueError, LookupError, TypeError):
        return []


def file_key(*parts: str) -> str:
    """Return a short hash of ``parts`` that is safe to use as a file name."""
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:16]
