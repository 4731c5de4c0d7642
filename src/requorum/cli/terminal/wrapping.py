"""Wrap lines for a terminal so that the commands in them still work when copied.

Lines break at spaces. Each command gets its own line, with backslash continuations if it is too wide. An argument that
is wider than the terminal is split after a comma or a quoted space. An argument with neither is left for the terminal
to wrap, so copying it adds no line break.

No prose is interpreted. A command must be marked in one of two ways:

- It is enclosed in backticks.
- It is a requorum command that starts its line, or follows a label, a prompt or a runbook's host. It ends with the
  line, or at two spaces, a comment or a shell operator.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

import click

from requorum.cli.registry import cli
from requorum.cli.terminal import text

PLACEHOLDERS = {"A,B,C", "COMMAND", "DATA-DIR", "DIR", "FILE", "HOST", "ID", "INVENTORY", "N", "NAME", "RUN", "TIME"}
"""Words that the operator replaces with a value. Each may be followed by an ellipsis."""
_PROGRAMS = (
    "ansible-inventory|ansible-playbook|chattr|chmod|chown|cp|crictl|ctr|docker|du|etcd|etcdctl|etcdutl|find|firewall-cmd|"
    "helm|ip|ip6tables|iptables|journalctl|kill|kubeadm|kubectl|ln|mkdir|mount|mv|nerdctl|nft|nohup|openssl|podman|"
    "printf|requorum|rm|scp|sed|setsid|ss|ssh|ssh-add|ssh-keygen|sudo|swapoff|systemctl|ufw|umask|umount"
)
_PREFIX = r"(?:[A-Z_0-9]+=\S+\s)*(?:/[\w./-]*/)?"
_WORD = r"""(?!#)(?:'[^']*'|"[^"]*"|\\.|[^\s'"`\\])+"""
_COMMAND = re.compile(
    rf"`(?P<quoted>{_PREFIX}(?P<program>{_PROGRAMS})(?: {_WORD})+)`"
    rf"|^\s*(?:\$ |\[\S+\] |[a-z ]+: +)?"
    rf"(?P<line>{_PREFIX}requorum (?P<name>[a-z-]+)(?: (?![&|;>]){_WORD})*)(?=$| [ #&|;>])"
)
SCRIPT_INDENT = "    "
"""The indentation that marks a runbook line as a shell command."""
_LABEL = re.compile(r"\s*(?:\$ |[a-z]+: +)")
_SHELL_LABELS = ("$", "next:")
"""Line prefixes that introduce a shell command."""
_SHELL_WORD = re.compile(r"""(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|[^\s'"\\])+""", re.DOTALL)
_CLOSING = {"`": "`", "(": ")", "'": "'"}

Span = tuple[int, int]


@dataclass(frozen=True, slots=True)
class Row:
    """One screen row of a wrapped message: ``before + message[start:end] + after``."""

    before: str
    start: int
    end: int
    after: str = ""


def wrap_message(line: str, columns: int, mark: int = 0) -> list[Row]:
    """Wrap prose that may contain commands.

    If ``mark`` is given, align continuation rows with that offset in ``line``.
    """
    if text.width(line) <= columns:
        return [Row("", 0, len(line))]
    label = _LABEL.match(line)
    margin = len(line) - len(line.lstrip())
    indent = " " * min(text.width(line[:mark]) if mark else margin + (2 if label else 0), columns // 3)
    lead = mark or (label.end() if label else margin)
    if line[:lead].strip() in _SHELL_LABELS and (end := _end_of_code(line)):
        return _wrap_shell_line(line, end, columns, indent + "  ", lead)
    rows: list[Row] = []
    position = 0
    for command in find_commands(line):
        if command.start < position:
            continue
        start, end = _with_delimiters(line, command.start, command.end)
        if not rows and start == command.start <= lead:
            rows += _wrap_command(line, (0, command.end), columns, "", indent + "  ", lead)
        else:
            if line[position:start].strip().startswith("#"):
                break  # the rest is a comment
            rows += _wrap_prose(line, (position, start), columns, indent if rows else "", indent)
            rows += _wrap_command(line, (command.start, command.end), columns, indent + "  ", indent + "    ")
        position = end
    return rows + _wrap_prose(line, (position, len(line)), columns, indent if rows else "", indent)


def wrap_script(lines: Sequence[str], columns: int) -> Iterator[list[Row]]:
    """Wrap each line of a runbook. Treat indented lines as shell commands, and leave multi-line strings unchanged."""
    unclosed = ""
    for line in lines:
        if not unclosed and not line.startswith(SCRIPT_INDENT):
            yield wrap_message(line, columns)
            continue
        end = _end_of_code(unclosed + line)
        if unclosed or end is None or text.width(line) <= columns:
            yield [Row("", 0, len(line))]
        else:
            yield _wrap_shell_line(line, end, columns, SCRIPT_INDENT + "  ")
        unclosed = f"{unclosed}{line}\n" if end is None else ""


def is_quoted(line: str, position: int) -> bool:
    """Return whether ``position`` in a runbook line is inside shell quotes."""
    return line.startswith(SCRIPT_INDENT) and _end_of_code(line[:position]) is None and _end_of_code(line) is not None


def _wrap_shell_line(line: str, end: int, columns: int, indent: str, lead: int = 0) -> list[Row]:
    """Wrap the command in ``line[:end]``, and put its trailing comment on the rows below."""
    rows = _wrap_command(line, (0, end), columns, "", indent, lead)
    if not rows:
        return _wrap_prose(line, (0, len(line)), columns, "", line[: len(line) - len(line.lstrip())])
    return rows + _wrap_prose(line, (end, len(line)), columns, indent, indent)


def _end_of_code(line: str) -> int | None:
    """Return the offset at which a shell line ends, excluding any comment. Return None if a quote is unclosed."""
    end = 0
    for word in _SHELL_WORD.finditer(line):
        if line[end : word.start()].strip():
            return None
        if word[0].startswith("#"):
            return end
        end = word.end()
    return None if line[end:].strip() else end


def _with_delimiters(line: str, start: int, end: int) -> Span:
    """Return the span of the command at ``line[start:end]``, including enclosing quotes and trailing punctuation."""
    while start and _CLOSING.get(line[start - 1]) == line[end : end + 1]:
        start, end = start - 1, end + 1
    if line[end:] in (")", ")."):
        return start, len(line)  # not worth a line of its own
    return start, end + (line[end : end + 1] in (",", ";", ".", ":"))


def _wrap_prose(line: str, span: Span, columns: int, first: str, indent: str) -> list[Row]:
    word = re.compile(rf"(?:`[^`]{{1,{max(columns // 2, 1)}}}`|\S)+")  # a short text in backticks is not split
    words = _with_values(line, word.finditer(line, *span), columns - len(indent) - 2)
    if not words:
        return []
    if line[words[0][0]] == "#":
        indent += "# "
    if span[0] == 0:
        words[0] = (0, words[0][1])
    return _fill(line, words, columns, first, indent, "")


def _wrap_command(line: str, span: Span, columns: int, first: str, indent: str, lead: int = 0) -> list[Row]:
    """Wrap a command with backslash continuations, keeping a prefix of ``lead`` characters on the first row."""
    words = _with_values(line, _SHELL_WORD.finditer(line, max(span[0], lead), span[1]), columns - len(indent) - 2)
    if words:
        words[0] = (span[0], words[0][1])
    rows = _fill(line, words, columns, first, indent, " \\")
    return [part for row in rows for part in _split_word(line, row, columns)]


def _with_values(line: str, matches: Iterable[re.Match[str]], max_width: int) -> list[Span]:
    """Return the span of each word, keeping an option with its value if both fit in ``max_width`` columns."""
    words: list[Span] = []
    option = False
    for word in matches:
        if option and not word[0].startswith("-") and text.width(line[words[-1][0] : word.end()]) <= max_width:
            words[-1], option = (words[-1][0], word.end()), False
        else:
            words.append(word.span())
            option = word[0].startswith("-") and "=" not in word[0]
    return words


def _split_word(line: str, row: Row, columns: int) -> Iterator[Row]:
    """Split an overlong row inside a word. Continuations are not indented, or the shell would read two words."""
    quote, breaks = "", []
    for token in re.compile(r"\\?.", re.DOTALL).finditer(line, row.start, row.end - 1):
        char = token[0][-1] if quote == "'" else token[0]  # a backslash is literal inside single quotes
        if char in ("'", '"') and quote in ("", char):
            quote = "" if quote else char
        elif char == "," or (char == " " and quote):
            breaks.append((token.end(), quote if quote == "'" else ""))
    while breaks and text.width(row.before + line[row.start : row.end] + row.after) > columns:
        fitting = sum(text.width(row.before + line[row.start : end] + mark) < columns for end, mark in breaks)
        (end, mark), *breaks = breaks[max(fitting - 1, 0) :]
        before = row.before if fitting else row.before.lstrip()
        yield Row(before, row.start, end, f"{mark}\\")
        row = Row(mark, end, row.end, row.after)
    yield row


def _fill(line: str, words: Sequence[Span], columns: int, first: str, indent: str, continuation: str) -> list[Row]:
    """Fill each row with as many words as fit, and end all but the last row with ``continuation``."""
    rows: list[Row] = []
    for start, end in words:
        after = "" if end == words[-1][1] else continuation
        if rows and text.width(rows[-1].before + line[rows[-1].start : end] + after) <= columns:
            rows[-1] = Row(rows[-1].before, rows[-1].start, end, after)
            continue
        before = indent if rows else first
        if text.width(before + line[start:end] + after) > columns >= text.width(line[start:end] + after):
            before = "" if "#" not in before else "# "  # it fits only without the indentation
        rows.append(Row(before, start, end, after))
    return rows


@dataclass(frozen=True, slots=True)
class Marked:
    """A command at ``message[start:end]``."""

    program: str
    start: int
    end: int


def find_commands(message: str) -> list[Marked]:
    """Return the commands in one line of a message, in order."""
    return [
        Marked(match["program"] or "requorum", *match.span("quoted" if match["quoted"] else "line"))
        for match in _COMMAND.finditer(message)
        if match["quoted"] or match["name"] in cli.list_commands(click.Context(cli))
    ]


def end_of_options(command: str) -> int:
    """Return the offset in a command at which more options can be inserted."""
    return next((word.start() - 1 for word in re.finditer(_WORD, command) if word[0] == "--"), len(command))
