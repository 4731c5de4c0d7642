"""Separate an operator's edit from a run's changes in one configuration file, with a three-way merge.

Lines are matched by the setting that they name, so that edits to neighboring lines do not conflict as they do in diff3.
A line that both sides changed, such as a long ``ExecStart=``, is merged word by word.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from difflib import SequenceMatcher

_SPLITTERS = (re.compile(r"[^\n]*\n|[^\n]+"), re.compile(r"\s*\S+|\s+"))
"""The patterns of a line and of a word. Joining a pattern's matches gives the text back."""
_NAME_END = re.compile(r"=|:\s")


@dataclass(frozen=True, slots=True)
class Merged:
    """The result of a merge. ``complete`` is false if a part of the operator's edit had to be dropped."""

    text: str
    complete: bool


@dataclass(frozen=True, slots=True)
class _Aligned:
    """Another version of a list: what each item became (empty if deleted), and the items inserted before each index."""

    items: Sequence[str]
    inserted: Sequence[Sequence[str]]


def _align(base: Sequence[str], other: Sequence[str], *, words: bool) -> _Aligned:
    old, new = ([_NAME_END.split(item.strip(), maxsplit=1)[0] for item in items] for items in (base, other))
    items, inserted = [""] * len(base), [list[str]() for _ in range(len(base) + 1)]
    for tag, start, end, other_start, other_end in SequenceMatcher(None, old, new, autojunk=False).get_opcodes():
        # A word in another's place is its new value, as in `key: value`. A line with another name is another setting.
        paired = min(end - start, other_end - other_start) if tag == "equal" or words else 0
        items[start : start + paired] = other[other_start : other_start + paired]
        inserted[start + paired] += other[other_start + paired : other_end]
    return _Aligned(items, inserted)


def undo_run(original: str, written: str, edited: str, depth: int = 0) -> Merged:
    """Return ``edited`` without the changes by which a run turned ``original`` into ``written``.

    Where the operator edited the very words that the run wrote, the original takes precedence.
    """
    if original == written or edited == original:
        return Merged(edited, complete=True)
    if edited == written:
        return Merged(original, complete=True)
    if not edited:
        return Merged("", complete=True)
    if not original or depth == len(_SPLITTERS):
        return Merged(original, complete=False)
    base = _SPLITTERS[depth].findall(written)
    before, after = (_align(base, _SPLITTERS[depth].findall(text), words=depth > 0) for text in (original, edited))
    parts = []
    for index, (restored, added) in enumerate(zip(before.inserted, after.inserted, strict=True)):
        parts += [Merged(item, complete=True) for item in (*(it for it in restored if it not in added), *added)]
        if index < len(base):
            parts.append(undo_run(before.items[index], base[index], after.items[index], depth + 1))
    return Merged("".join(part.text for part in parts), all(part.complete for part in parts))


def guess_written(original: str, current: str, is_from_run: Callable[[str], bool], depth: int = 0) -> str:
    """Return ``original`` with only those changes of ``current`` that ``is_from_run`` attributes to the run."""
    if original == current or not is_from_run(current):
        return original
    if depth == len(_SPLITTERS):
        return current
    base = _SPLITTERS[depth].findall(original)
    now, parts = _align(base, _SPLITTERS[depth].findall(current), words=depth > 0), list[str]()
    for index, added in enumerate(now.inserted):
        parts += filter(is_from_run, added)
        if index < len(base):
            parts.append(guess_written(base[index], now.items[index], is_from_run, depth + 1))
    guess = "".join(parts)
    # Quotes, dashes and commas around the run's settings are the run's too.
    return current if re.sub(r"\W", "", guess) == re.sub(r"\W", "", current) else guess
