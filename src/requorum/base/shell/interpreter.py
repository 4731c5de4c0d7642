"""Follow a shell script without running it. This also runs on the hosts.

This is the one reading of variables, functions, conditions, loops and sourced files. A subclass says what the programs
do, and so what the reading looks for.

Invariants:

- If the result of a condition is unknown, both branches are followed.
- A statement that could set any variable, such as ``eval`` of computed text, raises Opaque.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from requorum.base.shell import syntax
from requorum.base.shell.expansion import UNKNOWN, Expander, State
from requorum.base.shell.syntax import Block, Branch, Case, Loop, Node, Simple, Subshell
from requorum.base.shell.words import Opaque, tokens

TOO_COMPLEX = "the script is too complex to follow"
_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)(\[[^]]*\])?(\+?)=(.*)", re.DOTALL)
_DECLARATIONS = ("export", "readonly", "local", "declare", "typeset")
_READERS = ("read", "mapfile", "readarray", "getopts", "let")
"""The builtins that give the variables they name a value that only running the script would show."""
_MAX_STEPS, _MAX_PATHS = 20_000, 128


class Interpreter(ABC):
    """The reading of one command, with the scripts that it runs."""

    def __init__(self) -> None:
        self._steps = 0

    @abstractmethod
    def _external(self, words: list[str], state: State, child: State) -> None:
        """Follow a program, which runs in ``child``. Add what it prints to ``state.output``, unless that is None."""

    @abstractmethod
    def _exec(self, words: list[str], state: State) -> None:
        """Follow a program that replaces the shell."""

    @abstractmethod
    def _read(self, path: str) -> str:
        """Return the text of a sourced file."""

    @abstractmethod
    def _absolute(self, path: str, state: State) -> str:
        """Resolve a path against the shell's working directory."""

    @abstractmethod
    def _test(self, operands: list[str]) -> bool | None:
        """Return the result of ``test``, or None if it is unknown."""

    def _parse(self, text: str) -> Block:
        return syntax.parse(text)

    def _distinct(self, states: Iterable[State]) -> list[State]:
        distinct: list[State] = []
        for state in states:
            if state not in distinct:
                distinct.append(state)
            if len(distinct) > _MAX_PATHS:
                raise Opaque(TOO_COMPLEX)
        return distinct

    def _block(self, block: Block, states: list[State]) -> list[State]:
        """Return the states in which a block can end. A path that exits has none."""
        for node in block:
            states = self._distinct(self._advance(node, states))
        return states

    def _advance(self, node: Node, states: list[State]) -> Iterator[State]:
        """Yield the states that follow ``node``. A path that is leaving its block skips the node."""
        for state in states:
            if state.leaving:
                yield state
            else:
                yield from self._node(node, state.copy())

    def _node(self, node: Node, state: State) -> list[State]:
        self._steps += 1
        if self._steps > _MAX_STEPS:
            raise Opaque(TOO_COMPLEX)
        if isinstance(node, Simple):
            return self._simple(node, state)
        if isinstance(node, Loop):
            return self._loop(node, state)
        if isinstance(node, Case):
            return self._case(node, state)
        if isinstance(node, Branch):
            tested = self._block(node.condition, [state])
            return [
                *self._block(node.then, [one for one in tested if one.succeeded is not False]),
                *self._block(node.otherwise, [one for one in tested if one.succeeded is not True]),
            ]
        if isinstance(node, Subshell):
            self._block(node.body, [replace(state, output=None)])
            state.succeeded, state.output = None, None if state.output is None else UNKNOWN
        else:
            state.functions[node.name] = node.body
        return [state]

    def _loop(self, loop: Loop, state: State) -> list[State]:
        """Follow a loop for any number of rounds, by forgetting each variable that a round changes."""
        if loop.variable:
            state.assign(loop.variable, UNKNOWN)
        state.succeeded, state.output = None, None if state.output is None else UNKNOWN
        while True:
            before, ends = state.copy(), self._block(loop.body, [state])
            for end in ends:
                if (end.arguments, end.directory) != (state.arguments, state.directory):
                    raise Opaque("the script changes its arguments or directory in a loop")
                for name, values in end.variables.items():
                    if values != before.variables.get(name) or name in end.exported - before.exported:
                        state.assign(name, UNKNOWN, export=name in end.exported)
            if state == before:
                return [state, *(end for end in ends if end.leaving == "return")]

    def _case(self, case: Case, state: State) -> list[State]:
        expander = Expander(state, self._substitute)
        ends: list[State] = []
        word = expander.text(case.word)
        for patterns, body in case.arms:
            texts = [expander.text(pattern) for pattern in patterns]
            if "*" in patterns or (word in texts and UNKNOWN not in word):
                return [*ends, *self._block(body, [state])]
            if set("".join([word, *texts])) & {UNKNOWN, *"*?["}:
                ends += self._block(body, [state])
        return [*ends, state]

    def _substitute(self, text: str, state: State) -> str:
        outputs = {end.output or "" for end in self._block(self._parse(text), [replace(state, output="")])}
        return (outputs.pop().rstrip("\n") or UNKNOWN) if len(outputs) == 1 else UNKNOWN

    def _assign(self, word: str, state: State, *, export: bool) -> None:
        match, expander = _ASSIGNMENT.fullmatch(word), Expander(state, self._substitute)
        assert match
        name, index, appends, value = match.groups()
        old = state.variables.get(name, ()) if appends else ()
        if index:
            values = [UNKNOWN]
        elif value.startswith("("):
            items = [item for item in tokens(value[1:-1]) if item != "\n"]
            values = [*old, *(text for item in items for text in expander.fields(item))]
        else:
            values = ["".join(old[:1]) + expander.text(value), *old[1:]]
        state.assign(name, *values, export=export)

    def _simple(self, node: Simple, state: State) -> list[State]:
        expander, raw, assignments = Expander(state, self._substitute), list(node.words), []
        while raw and _ASSIGNMENT.fullmatch(raw[0]):
            assignments.append(raw.pop(0))
        previous, state.succeeded = state.succeeded, None
        if raw and raw[0] in _DECLARATIONS:
            self._declare(raw, state)
            return [state]
        if raw[:1] == ["[["]:  # the shell does not split its operands into fields
            words = [expander.text(word) for word in raw]
        else:
            words = [text for word in raw for text in expander.fields(word)]
        child = state.copy() if words else state
        for word in assignments:
            self._assign(word, child, export=bool(words))
        if not words:
            return [state]
        if words[0] in (".", "source", "eval", *state.functions):
            if assignments:
                raise Opaque(f"the script sets a variable only for {words[0]}")
            return self._call(words, state)
        if words[0] == "exec" and words[1:]:
            self._exec(words[3:] if words[1] == "-a" else words[1:], child)
            return []
        if words[0] == "exit":
            return []
        if words[0] == "return":
            state.leaving = "return"
            state.succeeded = {"0": True, "1": False}.get(words[1]) if words[1:] else previous
        elif not self._builtin(words, state):
            self._external(words, state, child)
        return [state]

    def _declare(self, raw: list[str], state: State) -> None:
        options = "".join(word[1:] for word in raw if word.startswith("-"))
        if set(options) - set("xrag"):
            raise Opaque(f"these options of {raw[0]} are not supported")
        export = raw[0] == "export" or "x" in options
        for operand in (word for word in raw[1:] if not word.startswith("-")):
            word = re.sub(r"""^(["'])(\w+=)""", r"\2\1", operand)  # export "A=b" is export A="b"
            match = _ASSIGNMENT.fullmatch(word)
            name = match[1] if match else word
            if not name.isidentifier():
                raise Opaque("the script computes which variables to set")
            if raw[0] not in ("export", "readonly") and "g" not in options:
                state.shadowed.setdefault(name, state.variables.get(name, ()))
            if match:
                self._assign(word, state, export=export)
            elif export:
                state.exported |= {name}
            elif raw[0] == "local":
                state.variables[name] = ()

    def _call(self, words: list[str], state: State) -> list[State]:
        """Follow a function call, an ``eval`` or a sourced file."""
        if words[0] in state.functions:
            inner = replace(state, arguments=(state.arguments[0], *words[1:]), shadowed={})
            return [
                replace(
                    end,
                    arguments=state.arguments,
                    variables={**end.variables, **end.shadowed},
                    shadowed=state.shadowed,
                    leaving="",
                )
                for end in self._block(state.functions[words[0]], [inner])
            ]
        if UNKNOWN in "".join(words) or (words[0] != "eval" and len(words) != 2):
            raise Opaque("the script runs or reads text that it computes")
        if words[0] == "eval":
            return self._block(self._parse(" ".join(words[1:])), [state])
        path = self._absolute(words[1], state)
        ends = self._block(self._parse(self._read(path)), [replace(state, file=path)])
        return [replace(end, file=state.file, leaving="") for end in ends]

    def _builtin(self, words: list[str], state: State) -> bool:
        """Apply a shell builtin to ``state``. Return False if the command is not one that changes the state."""
        name, *operands = words
        if name in ("true", "false", ":"):
            state.succeeded = name != "false"
        elif name == "test":
            state.succeeded = self._test(operands)
        elif name in ("[", "[[") and operands:
            state.succeeded = self._test(operands[:-1])
        elif name in ("break", "continue"):
            state.leaving = "break"
        elif name in ("cd", "pushd", "popd"):
            target = operands[-1] if operands and operands[0] not in ("-", "-P") else UNKNOWN
            state.directory, state.succeeded = self._absolute(target, state), True
        else:
            return _change_variables(name, operands, state)
        return True


def _change_variables(builtin: str, operands: list[str], state: State) -> bool:
    """Apply a builtin that changes variables or arguments. Return False for any other command."""
    if builtin == "set":
        if (rest := apply_options(operands, state)[1]) or "--" in operands:
            state.arguments = (state.arguments[0], *rest)
    elif builtin == "shift":
        count = "".join(operands) or "1"
        kept = state.arguments[1 + int(count) :] if re.fullmatch("[0-9]", count) else (UNKNOWN,)
        state.arguments = (state.arguments[0], *kept)
    elif builtin == "unset":
        if UNKNOWN in "".join(operands):
            raise Opaque("the script computes which variables to unset")
        state.variables.update(dict.fromkeys(operands, ()))
        state.exported -= set(operands)
    elif builtin in _READERS or [builtin, *operands[:1]] == ["printf", "-v"]:
        names = operands[1:] if builtin == "printf" else operands
        for name in re.findall(r"[A-Za-z_]\w*", " ".join(names)):
            state.assign(name, UNKNOWN)
    else:
        return False
    return True


def apply_options(words: Sequence[str], state: State) -> tuple[str, list[str]]:
    """Apply the options of ``set`` or of a shell. Return their letters, and the remaining arguments."""
    letters, rest = "", list(words)
    while rest and rest[0].startswith(("-", "+")) and (word := rest.pop(0)) != "--":
        short = {"--login": "l"}.get(word, "") if word.startswith("--") else word[1:]
        named = rest.pop(0) if "o" in short and rest else ""
        if "a" in short or named == "allexport":
            state.exports_all = word.startswith("-")
        letters += short
    return letters, rest
