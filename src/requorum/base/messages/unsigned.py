"""Describe the stored objects that lack a valid signature, in the same words for every command."""

from collections.abc import Iterable, Sequence

from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason

ADVICE = "list them with `requorum backup sign --all --dry-run`, sign those that are yours, and remove the others"


def directories(keys: Iterable[str]) -> tuple[str, ...]:
    """Return the directories of some objects. One backup or series has many."""
    return tuple(dict.fromkeys(key.rpartition("/")[0] for key in keys))


def describe(places: Sequence[str]) -> str:
    """Say that the directories ``places`` have unsigned objects."""
    return f"objects without a valid signature are left out, in {abridged(places)}; {ADVICE}"


def warnings(keys: Sequence[str]) -> list[Reason]:
    """Return a warning if there are any unsigned objects."""
    return [Reason(code="objects-unsigned", subject="cluster", text=describe(directories(keys)))] if keys else []


def named(path: str) -> Reason:
    """Return the warning for an unsigned backup that is used because the operator named it."""
    text = f"{path} has no valid signature, so anyone who can write to the store may have made it"
    return Reason(code="backup-unsigned", subject=path, text=text)
