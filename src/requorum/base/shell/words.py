"""Split a shell script into words and simple commands. This also runs on the hosts.

Every reader of scripts starts here, so all agree on quotes, comments, continued lines and here-documents.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

SHELLS = ("sh", "bash", "dash", "ash", "zsh", "ksh", "busybox")
_BLANK = re.compile(r"(?:[ \t]|\\\n|#[^\n]*)*")
REDIRECT = re.compile(r"\d*(?:<<<|<<-?|>>|[<>]&|>\||[<>](?!\())|&>>?")
OPERATOR = re.compile(rf"{REDIRECT.pattern}|&&|\|[|&]|;;|[;&|()\n]")
_CLOSERS = {"'": "'", '"': '"', "`": "`", "(": ")", "{": "}"}
ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL | re.ASCII)
_KEYWORDS = ("if", "then", "elif", "else", "fi", "while", "until", "do", "done", "!", "{", "}")
_PART = re.compile(r"""'([^']*)'|"((?:[^"\\]|\\.)*)"|\\(.)|(.)""", re.DOTALL)
_NEWLINE = "\n"
_EXPANDED = "$`*?[]{}~!"


class Opaque(Exception):
    """Raised if only running a wrapper would show how it starts etcd. The message gives the reason."""


def end_of_group(text: str, start: int) -> int:
    """Return the offset after the quote or bracket that closes the one at ``start``."""
    opener, position = text[start], start + 1
    while position < len(text):
        char = text[position]
        if char == _CLOSERS[opener]:
            return position + 1
        if char == "\\" and opener != "'":
            position += 2
        elif opener not in "'`" and text.startswith(("$(", "${"), position):
            position = end_of_group(text, position + 1)
        elif (opener in "({" and char in "'\"`(") or (opener == '"' and char == "`"):
            position = end_of_group(text, position)
        else:
            position += 1
    raise Opaque(f"the script has an unclosed {opener}")


def tokens(text: str) -> Iterator[str]:
    """Yield a script's words and operators, without comments and here-documents."""
    return (token for _, token in tokens_with_offsets(text))


def tokens_with_offsets(text: str) -> Iterator[tuple[int, str]]:
    """Yield each token with the offset at which it starts."""
    position, previous = 0, ""
    delimiters: list[str] = []
    while (blank := _BLANK.match(text, position)) and (start := blank.end()) < len(text):
        operator = OPERATOR.match(text, start)
        position = operator.end() if operator else _end_of_word(text, start)
        token = text[start:position]
        if previous in ("<<", "<<-"):
            delimiters.append(token.strip("'\"\\"))
        while text[start] == "\n" and delimiters:
            end = re.compile(rf"^\t*{re.escape(delimiters.pop(0))}$", re.MULTILINE).search(text, position)
            position = end.end() if end else len(text)
        if text.startswith("((", start):  # arithmetic, which may assign variables
            position = end_of_group(text, start)
            yield from ((start, word) for word in ("let", *re.findall(r"[A-Za-z_]\w*", text[start:position])))
        else:
            yield start, token
        previous = token


def _end_of_word(text: str, position: int) -> int:
    while position < len(text):
        if text.startswith(("$(", "${", "=(", "<(", ">("), position):
            position = end_of_group(text, position + 1)
        elif text[position] in "'\"`":
            position = end_of_group(text, position)
        elif text[position] in " \t\n;&|()<>":
            break
        else:
            position += 2 if text[position] == "\\" else 1
    return min(position, len(text))


@dataclass(frozen=True)
class SimpleCommand:
    """A command's words with their quotes, and the files that it writes to.

    ``offsets`` has the position of each word in the script.
    """

    words: tuple[str, ...]
    outputs: tuple[str, ...]
    offsets: tuple[int, ...]


def simple_commands(text: str) -> Iterator[SimpleCommand]:
    """Yield a script's commands in the order of the text, whatever conditions and loops they are in. Raises Opaque."""
    words: list[str] = []
    outputs: list[str] = []
    offsets: list[int] = []
    redirect = ""
    for offset, token in (*tokens_with_offsets(text), (len(text), _NEWLINE)):
        if REDIRECT.fullmatch(token):
            redirect = token
        elif OPERATOR.fullmatch(token):
            if words or outputs:
                yield SimpleCommand(tuple(words), tuple(outputs), tuple(offsets))
            words, outputs, offsets, redirect = [], [], [], ""
        elif redirect:
            if ">" in redirect:
                outputs.append(token)
            redirect = ""
        elif words or token not in _KEYWORDS:
            words.append(token)
            offsets.append(offset)


def unquote(word: str) -> str:
    """Return a word without its quotes and escapes. Nothing is expanded."""
    parts = []
    for single, double, escaped, plain in _PART.findall(word):
        unescaped = re.sub(r'\\(?:([$`"\\])|\n)', lambda match: match[1] or "", double)
        parts.append(single + unescaped + escaped.strip("\n") + plain)
    return "".join(parts)


def is_literal(word: str) -> bool:
    """Return whether a word means the same in every shell and directory, with any variables."""
    for _, double, _, plain in _PART.findall(word):
        if (plain and plain in _EXPANDED) or re.search("[$`]", re.sub(r"(?s)\\.", "", double)):
            return False
    return True
