"""Parse the part of the sh and bash grammar that start scripts use. Words keep their quotes. Runs on the hosts too."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import Tuple, Union

from requorum.base.shell.words import OPERATOR, REDIRECT, Opaque, tokens

_BLOCK_ENDS = ("", ")", "}", ";;", "then", "elif", "else", "fi", "do", "done", "esac")


@dataclass(frozen=True, slots=True)
class Simple:
    """A simple command, and the files to which its output is redirected."""

    words: tuple[str, ...]
    outputs: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Branch:
    """An ``if``, ``&&``, ``||`` or ``!``."""

    condition: Block
    then: Block
    otherwise: Block


@dataclass(frozen=True, slots=True)
class Loop:
    """A loop. Only a ``for`` loop has a variable."""

    body: Block
    variable: str = ""


@dataclass(frozen=True, slots=True)
class Case:
    """A ``case`` statement. Each arm has its patterns and its commands."""

    word: str
    arms: tuple[tuple[tuple[str, ...], Block], ...]


@dataclass(frozen=True, slots=True)
class Subshell:
    """Commands that cannot change the script's variables: in parentheses, in a pipeline or in the background."""

    body: Block


@dataclass(frozen=True, slots=True)
class Function:
    """A function definition."""

    name: str
    body: Block


Node = Union[Simple, Branch, Loop, Case, Subshell, Function]
Block = Tuple[Node, ...]
_TRUE, _FALSE = (Simple(("true",)),), (Simple(("false",)),)


def parse(text: str) -> Block:
    """Parse a script. Raises Opaque for invalid or unsupported syntax."""
    return _Parser(text).block_until("")


class _Parser:
    """A recursive descent parser. The empty token marks the end of the script."""

    def __init__(self, text: str) -> None:
        self._tokens = deque(tokens(text))

    def _peek(self) -> str:
        return self._tokens[0] if self._tokens else ""

    def _take(self) -> str:
        if not self._tokens:
            raise Opaque("the script ends in the middle of a command")
        return self._tokens.popleft()

    def _accept(self, *wanted: str) -> str:
        return self._take() if self._tokens and self._peek() in wanted else ""

    def _expect(self, wanted: str) -> None:
        if self._peek() != wanted:
            raise Opaque("the script has unsupported syntax")
        self._accept(wanted)

    def _peek_command(self) -> str:
        while self._peek() in ("\n", ";"):
            self._take()
        return self._peek()

    def _words_until(self, *ends: str) -> tuple[str, ...]:
        words = []
        while not self._accept(*ends):
            words.append(self._take())
        return tuple(words)

    def block_until(self, end: str) -> Block:
        block = self._block()
        self._expect(end)
        return block

    def _block(self) -> Block:
        nodes: list[Node] = []
        while self._peek_command() not in _BLOCK_ENDS:
            chain = self._pipeline()
            while operator := self._accept("&&", "||"):
                right = self._pipeline()
                chain = (Branch(chain, right, _FALSE) if operator == "&&" else Branch(chain, _TRUE, right),)
            nodes += [Subshell(chain)] if self._accept("&") else chain
        return tuple(nodes)

    def _pipeline(self) -> Block:
        if self._accept("!"):
            return (Branch(self._pipeline(), _FALSE, _TRUE),)
        parts = [self._command()]
        while self._accept("|", "|&"):
            parts.append(self._command())
        return parts[0] if len(parts) == 1 else tuple(map(Subshell, parts))

    def _command(self) -> Block:
        self._peek_command()
        keyword = self._accept("if", "while", "until", "for", "case", "{", "(", "[[", "function")
        if not keyword:
            return self._simple()
        block = self._compound(keyword)
        return (*self._simple(), *block) if REDIRECT.fullmatch(self._peek()) else block

    def _compound(self, keyword: str) -> Block:
        if keyword == "if":
            return self._if()
        if keyword == "for":
            return self._for()
        if keyword == "case":
            return self._case()
        if keyword == "{":
            return self.block_until("}")
        if keyword == "(":
            return (Subshell(self.block_until(")")),)
        if keyword == "[[":
            return (Simple(("[[", *self._words_until("]]"), "]]")),)
        if keyword == "function":
            return self._function(self._take())
        return (Loop((*self.block_until("do"), *self.block_until("done"))),)

    def _for(self) -> Block:
        variable = self._take()
        if self._accept("in"):
            self._words_until(";", "\n")
        self._peek_command()
        self._expect("do")
        return (Loop(self.block_until("done"), variable),)

    def _if(self) -> Block:
        condition, then = self.block_until("then"), self._block()
        if self._accept("elif"):
            return (Branch(condition, then, self._if()),)
        self._accept("else")
        return (Branch(condition, then, self.block_until("fi") or _TRUE),)

    def _case(self) -> Block:
        word, arms = self._take(), []
        self._expect("in")
        while self._peek_command() != "esac":
            patterns = tuple(pattern for pattern in self._words_until(")") if pattern not in ("(", "|"))
            arms.append((patterns, self._block()))
            self._accept(";;")
        self._take()
        return (Case(word, tuple(arms)),)

    def _function(self, name: str) -> Block:
        if self._accept("("):
            self._expect(")")
        return (Function(name, self._command()),)

    def _simple(self) -> Block:
        words, outputs, before = [], [], len(self._tokens)
        while token := self._peek():
            if REDIRECT.fullmatch(token):
                operator, target = self._take(), self._take()
                outputs += [target] if ">" in operator else []
            elif OPERATOR.fullmatch(token):
                break
            else:
                words.append(self._take())
        if len(self._tokens) == before:
            raise Opaque("the script has unsupported syntax")
        if len(words) == 1 and self._peek() == "(":
            return self._function(words[0])
        return (Simple(tuple(words), tuple(outputs)),)
