"""Expand shell words. Any part that only running the script would show becomes :data:`UNKNOWN`."""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import Literal

from requorum.base.shell.syntax import Block
from requorum.base.shell.words import Opaque, end_of_group

UNKNOWN = "\0"
"""The placeholder for computed text. No real argument or variable can contain it."""
_BREAK = "\x1f"
"""The boundary between two fields."""
_MARK_WILDCARDS, _UNMARK_WILDCARDS = str.maketrans("*?", "\x1d\x1e"), str.maketrans("\x1d\x1e", "*?")
"""The marks tell an unquoted wildcard from a quoted one until its field is complete."""
_MAX_WORD = 1 << 16
_NAME = re.compile(r"[A-Za-z_]\w*|[0-9@*#?$!-]")
_CONTINUED_NAME = re.compile(r"\$(?:\\\n|\w+(?:\\\n)+\w)")
"""A reference to a variable that continues on the next line."""
_PARAMETER = re.compile(r"(\w+|[@*#?$!-])(?:\[([@*0])\])?(?:(:?)([-=+?])(.*))?", re.DOTALL)
_REMOVAL = re.compile(r"(\w+)(##?|%%?)((?:[\w*?./:=,-]|\[[!^]?[\w-]+\]){1,64})", re.ASCII)
"""The removal of a prefix or suffix, with which scripts take a pod's ordinal from its name."""
_MAX_CUT = 1024
_PRESET = re.compile(
    r"HOME|USER|LOGNAME|SHELL|LANG|E?UID|PPID|S?RANDOM|SECONDS|OLDPWD|OPTARG|REPLY|(OS|HOST|MACH)TYPE|BASH\w*"
    r"|\w+_DIRECTORY|INVOCATION_ID|NOTIFY_SOCKET|JOURNAL_STREAM|[?$!-]"
)
"""The variables that systemd or the shell may set. Any other variable is unset unless the unit or script sets it."""


@dataclass(slots=True, kw_only=True)
class State:
    """The state of a shell on one path through a script.

    - ``arguments``: ``$0`` and the positional parameters
    - ``user``: the user that a wrapper has switched to, if any
    - ``succeeded``: whether the last command succeeded, or None if that is unknown
    - ``output``: the text printed so far inside a command substitution, or None outside of one
    - ``leaving``: the statement that makes the shell skip the following commands
    - ``has_hidden_variables``: whether an image or a profile may have set variables that are not in ``variables``
    - ``guesses``: whether a likely value is better than none, so that ``${NAME:-default}`` takes the default if the
      variable is unknown. Any variable may then have been set elsewhere.
    - ``shadowed``: the values that the current function's local variables hide
    """

    variables: dict[str, tuple[str, ...]]
    exported: frozenset[str]
    directory: str
    locations: dict[str, str] = field(default_factory=dict, compare=False)
    functions: dict[str, Block] = field(default_factory=dict)
    shadowed: dict[str, tuple[str, ...]] = field(default_factory=dict)
    arguments: tuple[str, ...] = ("sh",)
    file: str = ""
    user: str = ""
    exports_all: bool = False
    has_hidden_variables: bool = False
    guesses: bool = False
    succeeded: bool | None = True
    output: str | None = None
    leaving: Literal["", "return", "break"] = ""

    def copy(self) -> State:
        """Return an independent copy."""
        return replace(
            self,
            variables=dict(self.variables),
            locations=dict(self.locations),
            functions=dict(self.functions),
            shadowed=dict(self.shadowed),
        )

    def assign(self, name: str, *values: str, export: bool = False) -> None:
        """Set a variable, or an array if there are several values."""
        if sum(map(len, values)) + len(values) > _MAX_WORD:
            raise Opaque("the script builds a value that is too long")
        self.variables[name], self.locations[name] = values, self.file
        if export or self.exports_all:
            self.exported |= {name}

    @property
    def environment(self) -> dict[str, str]:
        """The variables that a program would inherit."""
        return {name: values[0] for name, values in self.variables.items() if values and name in self.exported}


@dataclass(frozen=True, slots=True)
class Expander:
    """The expansion of words in one state. ``substitute`` returns the output of a command substitution."""

    state: State
    substitute: Callable[[str, State], str]

    def text(self, word: str) -> str:
        """Expand a word without field splitting, as in an assignment."""
        return "".join(text for text, _ in self._pieces(word)).replace(_BREAK, " ")

    def fields(self, word: str) -> list[str]:
        """Expand a word into zero or more arguments."""
        fields: list[str | None] = [None]
        for text, quoted in self._pieces(word):
            parts = text.split(_BREAK) if quoted else self._split(text)
            for number, part in enumerate(parts):
                if number:
                    fields.append(None)
                if part or quoted:
                    fields[-1] = (fields[-1] or "") + part
        return [_with_wildcards(text) for text in fields if text is not None]

    def _split(self, text: str) -> list[str]:
        separators = (self.state.variables.get("IFS") or (" \t\n",))[0]
        if separators.strip():
            if not self.state.guesses:
                raise Opaque("the script changes IFS")
            separators = " "
        return re.split(f"[{separators}{_BREAK}]", re.sub(r"\{[^{}]*\}", UNKNOWN, text).translate(_MARK_WILDCARDS))

    def _pieces(self, word: str, quoted: bool = False) -> Iterator[tuple[str, bool]]:
        """Yield each expanded part of a word, and whether it is quoted."""
        position = 0
        if not quoted and (word == "~" or word.startswith("~/")):
            yield "".join(self.state.variables.get("HOME") or UNKNOWN), True
            position = 1
        while position < len(word):
            position, pieces = self._piece_at(word, position, quoted)
            yield from pieces

    def _piece_at(self, word: str, start: int, quoted: bool) -> tuple[int, Iterable[tuple[str, bool]]]:
        """Expand the character, quotation or substitution at ``start``. Return where it ends, and its parts."""
        char = word[start]
        if char == "\\":
            return start + 2, _escaped(word[start + 1 : start + 2], quoted)
        if char in '"`' or (char == "'" and not quoted):
            end = end_of_group(word, start)
            return end, self._quotation(char, word[start + 1 : end - 1], quoted)
        if word.startswith(("$(", "${"), start) or (word.startswith("$'", start) and not quoted):
            end = end_of_group(word, start + 1)
            return end, self._group(word[start + 1], word[start + 2 : end - 1], quoted)
        if _CONTINUED_NAME.match(word, start):
            return start + 1, [(UNKNOWN, quoted)]
        if char == "$" and (name := _NAME.match(word, start + 1)):
            return name.end(), self._parameter(name[0], quoted)
        is_expanded = not quoted and (char == "{" or (char == "~" and start == 0))  # braces, or another user's home
        return start + 1, [(UNKNOWN if is_expanded else char, quoted)]

    def _quotation(self, quote: str, inner: str, quoted: bool) -> Iterable[tuple[str, bool]]:
        if quote == "`":
            return [(self.substitute(inner, self.state), quoted)]
        if quote == '"' and inner:
            return self._pieces(inner, True)
        return [(inner, True)]

    def _group(self, opener: str, inner: str, quoted: bool) -> Iterator[tuple[str, bool]]:
        if opener == "{":
            yield from self._parameter(inner, quoted)
        elif opener == "'":
            yield inner.replace("\\n", "\n").replace("\\t", "\t").replace("\\", UNKNOWN), True
        else:
            yield UNKNOWN if inner.startswith("(") else self.substitute(inner, self.state), quoted

    def _parameter(self, expression: str, quoted: bool) -> Iterator[tuple[str, bool]]:
        if cut := _REMOVAL.fullmatch(expression):
            yield _without("".join(self._lookup(cut[1])[:1]), cut[2], cut[3]), quoted
            return
        match = _PARAMETER.fullmatch(expression)
        if not match:
            yield UNKNOWN, quoted
            return
        name, index, colon, operator, operand = match.groups()
        values = self._lookup(name)
        is_list = "@" in (name, index)
        value = (_BREAK if is_list else " ").join(values if is_list or "*" in (name, index) else values[:1])
        is_set = bool(value if colon else values)
        is_unknown = bool(value) and not value.strip(UNKNOWN)
        if is_unknown and self.state.guesses and operator in ("-", "="):
            is_unknown = is_set = False
        if is_unknown:
            yield UNKNOWN, quoted
        elif operator == ("+" if is_set else "-"):
            yield from [("", quoted), *self._pieces(operand, quoted)]
        elif operator == "=" and not is_set:
            self.state.assign(name, self.text(operand))
            yield self.state.variables[name][0], quoted
        elif operator == "?" and not is_set:
            yield UNKNOWN, quoted
        elif values or not is_list:
            yield value, quoted

    def _lookup(self, name: str) -> tuple[str, ...]:
        state = self.state
        if name in state.variables:
            return state.variables[name]
        if name.isdecimal() and len(name) < 4:
            return state.arguments[int(name) : int(name) + 1]
        if name == "HOSTNAME":
            return (self.substitute("hostname", state),)
        special = {
            **dict.fromkeys("@*", state.arguments[1:]),
            "#": (str(len(state.arguments) - 1),),
            "PWD": (state.directory,),
            "BASH_SOURCE": (state.file,),
        }
        may_be_set = state.has_hidden_variables or state.guesses or _PRESET.fullmatch(name)
        return special.get(name, (UNKNOWN,) if may_be_set else ())


def _escaped(char: str, quoted: bool) -> list[tuple[str, bool]]:
    """Return what a backslash and ``char`` stand for. Within double quotes, only a few characters can be escaped."""
    if char == "\n":
        return []
    keeps_backslash = quoted and char not in '$`"\\'
    return [(f"\\{char}" if keeps_backslash else char, True)]


def _with_wildcards(text: str) -> str:
    """Expand a field's wildcards. A flag such as ``--controllers=*`` matches no file, so the shell leaves it alone."""
    if text.startswith("--"):
        return text.translate(_UNMARK_WILDCARDS)
    return re.sub("[\x1d\x1e]", UNKNOWN, text)


def _without(value: str, operator: str, pattern: str) -> str:
    """Apply ``#``, ``##``, ``%`` or ``%%`` to a value."""
    if UNKNOWN in value or len(value) > _MAX_CUT:
        return UNKNOWN
    splits = [(value[:position], value[position:]) for position in range(len(value) + 1)]
    pairs = splits if operator[0] == "#" else [(end, start) for start, end in splits]
    rests = [rest for part, rest in pairs if fnmatch.fnmatchcase(part, pattern.replace("[^", "[!"))]
    return (min if len(operator) == 2 else max)(rests, key=len, default=value)
