"""Split, expand and quote command lines as systemd does.

The rules come from extract-word.c, env-util.c and "Command lines" in systemd.service(5):

- A quote may start anywhere in a word, and backslash escapes work inside both kinds of quotes.
- ``$NAME`` as a whole word expands to zero or more words. Inside a word, it is not expanded.
- ``${NAME}`` expands to the exact value, without word splitting.
"""

import re
import sys
from collections.abc import Mapping, Sequence

from requorum.deployments import hostfile

_SPACE = " \t\n\r"
_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_BRACED = re.compile(r"\$(?:\{([A-Za-z_][A-Za-z0-9_]*)\}|\$)")
_PLAIN = re.compile(r"[A-Za-z0-9_@+=:,./{}\[\]-]+")
_ESCAPES = dict(zip("abfnrtvs\\\"'", "\a\b\f\n\r\t\v \\\"'", strict=True))
_DIGITS = {"x": (2, 16), "u": (4, 16), "U": (8, 16)}


def split(text: str, *, escapes: bool, keep_unknown: bool = False) -> list[str]:
    """Split ``text`` into words and remove their quotes.

    Pass ``escapes=True`` for a line of a unit file, in which C escapes are decoded and an unclosed quote raises
    ValueError. Pass False for the value of a variable. With ``keep_unknown``, unknown escapes are left unchanged, as in
    ExecStart.
    """
    words: list[str] = []
    position = 0
    while True:
        while position < len(text) and text[position] in _SPACE:
            position += 1
        if position >= len(text):
            return words
        word, position = _read_word(text, position, escapes, keep_unknown)
        words.append(hostfile.decode(hostfile.encode(word)))  # escaped bytes may form a character


def _read_word(text: str, position: int, escapes: bool, keep_unknown: bool) -> tuple[str, int]:
    word, quote = "", ""
    while position < len(text):
        char = text[position]
        if char == "\\":
            if position + 1 >= len(text):
                if escapes:
                    raise ValueError("trailing backslash")
                return word, position + 1
            try:
                piece, position = _read_escape(text, position + 1) if escapes else (text[position + 1], position + 2)
            except ValueError:
                if not keep_unknown:
                    raise
                piece, position = text[position : position + 2], position + 2
            word += piece
            continue
        if quote and char == quote:
            quote = ""
        elif not quote and char in "'\"":
            quote = char
        elif not quote and char in _SPACE:
            break
        else:
            word += char
        position += 1
    if quote and escapes:
        raise ValueError("unclosed quote")
    return word, position


def _read_escape(text: str, position: int) -> tuple[str, int]:
    """Decode the escape sequence at ``position`` and return it with its end offset.

    Raises ValueError if it is invalid.
    """
    char = text[position]
    if char in _ESCAPES:
        return _ESCAPES[char], position + 1
    count, base = _DIGITS.get(char, (3, 8))
    start = position + 1 if char in _DIGITS else position
    digits = text[start : start + count]
    if len(digits) != count or not digits.isalnum():
        raise ValueError(f"escape sequence \\{char} is incomplete")
    code = int(digits, base)
    if not 0 < code <= sys.maxunicode:
        raise ValueError(f"escape sequence \\{char} is out of range")
    return chr(code) if char in "uU" else hostfile.decode(bytes([code])), start + count


def expand_word(word: str, environment: Mapping[str, str]) -> str:
    """Expand ``${NAME}`` and ``$$`` in a word. An undefined variable expands to an empty string."""
    return _BRACED.sub(lambda match: environment.get(match.group(1), "") if match.group(1) else "$", word)


def is_bare_variable(word: str) -> bool:
    """Return whether a word has the form ``$NAME``, which systemd expands to zero or more words."""
    return word.startswith("$") and word[1:2] not in ("{", "$")


def expand(words: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Expand the variables in a command line, and return the arguments that the program receives."""
    argv: list[str] = []
    for word in words:
        if is_bare_variable(word):
            name = word[1:]
            argv += split(environment.get(name, "") if _NAME.fullmatch(name) else "", escapes=False)
        else:
            argv.append(expand_word(word, environment))
    return argv


def quote_word(word: str, *, literal: bool = True) -> str:
    """Quote a word for a unit file. With ``literal``, also escape dollar signs to prevent expansion."""
    text = word.replace("$", "$$") if literal else word
    if _PLAIN.fullmatch(text.replace("$", "")) or (text and not text.strip("$")):
        return text
    escaped = (
        text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("\r", "\\r").replace("%", "%%")
    )
    return f'"{escaped}"'


def join(words: Sequence[str], *, literal: bool = True) -> str:
    """Quote and join words into a command line for a unit file."""
    return " ".join(quote_word(word, literal=literal) for word in words)
