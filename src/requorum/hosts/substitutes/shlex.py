"""Substitute for ``shlex``."""

from __future__ import annotations

import re
from collections.abc import Iterable


def quote(word: str) -> str:
    """Quote a word for a POSIX shell."""
    if re.fullmatch(r"[\w@%+=:,./-]+", word, re.ASCII):
        return word
    return "'" + word.replace("'", "'\"'\"'") + "'"


def join(words: Iterable[str]) -> str:
    """Quote arguments and join them into a command line."""
    return " ".join(map(quote, words))
