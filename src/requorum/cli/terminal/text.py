"""Sanitize, measure and truncate text for a terminal, using only the standard library."""

import unicodedata

_TAB = "\t"
SPACES = "\u3000\u00a0"


def printable(text: str) -> str:
    """Return ``text`` as one line with its invisible characters made visible.

    Control characters become Unicode control pictures, such as ␛ and ␊. Other invisible characters become �.
    """
    return text if text.isprintable() else "".join(map(_picture, text))


def _picture(char: str) -> str:
    if char.isprintable() or char == _TAB or char in SPACES:
        return char
    code = ord(char)
    return chr(0x2400 + code) if code < 0x20 else "\u2421" if code == 0x7F else "\ufffd"


def width(text: str) -> int:
    """Return the width of printable text in terminal columns."""
    if text.isascii():
        return len(text)
    return sum(
        0 if unicodedata.combining(char) else 2 if unicodedata.east_asian_width(char) in "WF" else 1 for char in text
    )


def truncate(text: str, columns: int) -> str:
    """Truncate printable text with ``...`` if it is wider than ``columns``."""
    text = text.replace(_TAB, " ")
    if width(text) <= columns:
        return text
    text = text[: max(columns - 3, 0)]
    while text and width(text) > columns - 3:
        text = text[:-1]
    return f"{text}..."
