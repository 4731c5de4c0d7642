"""Characters as a terminal shows them. Imports nothing heavy."""

import unicodedata

_TAB = "\t"
SPACES = "\u3000\u00a0"


def printable(text: str) -> str:
    """A text as one line that shows all that is in it: control characters as their pictures (␛ for escape, ␊ for a line
    break), other invisible ones as �."""
    return text if text.isprintable() else "".join(map(_picture, text))


def _picture(char: str) -> str:
    if char.isprintable() or char == _TAB or char in SPACES:
        return char
    code = ord(char)
    return chr(0x2400 + code) if code < 0x20 else "\u2421" if code == 0x7F else "\ufffd"


def width(text: str) -> int:
    """Return how many columns a printable text takes."""
    if text.isascii():
        return len(text)
    return sum(
        0 if unicodedata.combining(char) else 2 if unicodedata.east_asian_width(char) in "WF" else 1 for char in text
    )


def cut(text: str, columns: int) -> str:
    """Return a printable text, shortened with ``...`` if it is wider than ``columns``."""
    text = text.replace(_TAB, " ")
    if width(text) <= columns:
        return text
    text = text[: max(columns - 3, 0)]
    while text and width(text) > columns - 3:
        text = text[:-1]
    return f"{text}..."
