"""Work out where a shell command saves etcd snapshots, without running it. Runs on the hosts.

The result only directs a search, and every file that the search finds is then checked. So this reading never gives up.
It takes every branch, skips a statement that it cannot follow, and turns each value that it cannot know into a wildcard.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
from collections.abc import Iterable, Sequence
from dataclasses import replace

from requorum.base.shell.expansion import UNKNOWN, State
from requorum.base.shell.interpreter import Interpreter
from requorum.base.shell.syntax import Block, Loop, Node, Simple
from requorum.base.shell.words import ASSIGNMENT, SHELLS, Opaque, simple_commands, unquote

MAX_SCRIPT_BYTES = 1 << 16
MAX_SCRIPTS = 16
MAX_LINE = 4096
MAX_NESTING = 4
MAX_PATHS = 4
"""The paths that are followed at once. A long script has thousands, and nearly all save to the same place."""
_PATH = ("/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin")
_VALUE_FLAGS = ("--endpoints", "--cacert", "--cert", "--key", "--user", "--password", "--write-out", "-w")
_SAVES = re.compile(r"^[^#\n]*\bsnapshot\W{1,6}save\b", re.MULTILINE)
_PRINTS = re.compile(r"echo|printf|logger|_*(log|log_\w+|die|err|error|warn|info)")
"""The commands that only print a message. A script may take its logging functions from a file that was not read."""
_ARCHIVE = re.compile(r"\.(t?gz|t?xz|t?zstd?|bz2|zip|tar|age|gpg)$")


def read_text(path: str) -> str:
    """Return the start of a regular text file with Unix line endings, or an empty string for anything else."""
    try:
        if not stat.S_ISREG(os.stat(path).st_mode):
            return ""
        with open(path, "rb") as file:
            raw = file.read(MAX_SCRIPT_BYTES)
    except (OSError, ValueError):
        return ""
    return "" if b"\0" in raw else raw.decode(errors="replace").replace("\r\n", "\n")


def find_targets(script: str, home: str) -> list[str]:
    """Return the globs of the files that a job writes. One that is not absolute could not be worked out."""
    search = _Search()
    with contextlib.suppress(RecursionError):
        search.follow(script, State(variables={"HOME": (home,)}, exported=frozenset(), directory=home, guesses=True))
    return [*dict.fromkeys(search.targets)]


class _Search(Interpreter):
    """The reading of one job. A script that the job runs inherits every variable, as if all were exported."""

    def __init__(self) -> None:
        super().__init__()
        self.targets: list[str] = []
        self._scripts: dict[str, str] = {}
        self._depth = 0

    def follow(self, text: str, state: State) -> None:
        """Follow the commands in ``text``, and the scripts that they name."""
        if self._depth > MAX_NESTING:
            return
        self._depth += 1
        self._block(self._parse(text), [state])
        if not self.targets and _SAVES.search(text):  # no path leads there, as to a function that only a trap calls
            self._steps = 0
            self._block(_line_by_line(text), [state])
            if not self.targets and "etcdctl" in text:
                self.targets.append("*")  # for example, a Python script
        self._depth -= 1

    def _parse(self, text: str) -> Block:
        text = re.sub(r"(\$\{\w+)%+/\}", r"\1}", text)  # a glob is the same with or without a final slash
        try:
            return super()._parse(text)
        except (Opaque, RecursionError):
            return _line_by_line(text)

    def _distinct(self, states: Iterable[State]) -> list[State]:
        """Choose the paths to follow. Those that differ in a file name come before those that differ only otherwise."""
        paths = list(states)
        for state in paths:
            state.succeeded = None
        paths = super()._distinct(paths)
        if len(paths) <= MAX_PATHS:
            return paths
        first: dict[object, State] = {}
        for state in paths:
            names = frozenset(item for item in state.variables.items() if "/" in "".join(item[1]))
            first.setdefault((state.leaving, state.directory, names), state)
        return super()._distinct([*first.values(), *paths])[:MAX_PATHS]

    def _node(self, node: Node, state: State) -> list[State]:
        try:
            return super()._node(node, state) or [state]  # a guess may be what led to an `exit`
        except Opaque:
            return [state]

    def _loop(self, loop: Loop, state: State) -> list[State]:
        """Follow a loop until it has consumed its arguments, and then for up to two rounds.

        The second round shows the values that the first one computes, such as a counter.
        """
        if loop.variable:
            state.assign(loop.variable, UNKNOWN)
        state.output = None if state.output is None else UNKNOWN
        states = [state]
        ends = self._round(loop, states)
        while consumed := [end for end in ends if _size(end) < _size(states[0])]:
            states = consumed
            ends = self._round(loop, states)
        changed = [end for end in ends if end not in states]
        return self._distinct([*states, *ends, *self._round(loop, changed[:1])])

    def _round(self, loop: Loop, states: list[State]) -> list[State]:
        ends = self._block(loop.body, states)
        return [replace(end, leaving="") if end.leaving == "break" else end for end in ends]

    def _simple(self, node: Simple, state: State) -> list[State]:
        name = "".join(node.words[:1])
        if name == "echo" and state.output is None and not re.search(r"\$\(|`", "".join(node.words)):
            return [state]  # most statements of a long script print messages
        if name == "shift" and "OPTIND" in "".join(node.words):
            return [state]  # _take_option() has removed the options
        program = next((word for word in node.words if not ASSIGNMENT.match(word)), name)
        if program != name and program in state.functions:  # as in `ETCDCTL_API=3 save`
            start = node.words.index(program)
            return self._block((Simple(node.words[:start]), Simple(node.words[start:], node.outputs)), [state])
        archives = [path for path in node.outputs if _ARCHIVE.search(unquote(path))]
        words = node.words[1:] if node.words[:1] == ("eval",) and len(node.words) > 2 else node.words
        return super()._simple(Simple((*words, *archives)), state)

    def _call(self, words: list[str], state: State) -> list[State]:
        return super()._call([*map(_as_glob, words)] if words[0] == "eval" else words, state)

    def _builtin(self, words: list[str], state: State) -> bool:
        if words[0] == "getopts" and len(words) == 3:
            _take_option(words[1], words[2], state)
            return True
        return super()._builtin(words, state)

    def _read(self, path: str) -> str:
        if path not in self._scripts and len(self._scripts) < MAX_SCRIPTS:
            self._scripts[path] = read_text(path)
        return self._scripts.get(path, "")

    def _absolute(self, path: str, state: State) -> str:
        return self._glob(path, state).replace("*", UNKNOWN)

    def _test(self, operands: list[str]) -> bool | None:
        return None  # the job ran on other days, when its tests may have had other results

    def _exec(self, words: list[str], state: State) -> None:
        self._external(words, state, state)

    def _external(self, words: list[str], state: State, child: State) -> None:
        words = [*map(_as_glob, words)]
        if state.output is not None:
            state.output += _output_of(words)
        if not words or _PRINTS.fullmatch(words[0]):
            return
        child = replace(child, output=None, functions={})
        if inline := _inline_script(words):
            self.follow(inline, child)
        elif target := _saved_file(words):
            self.targets.append(self._glob(target, state))
        elif self.targets:
            self._follow_copy(words, state)
        else:
            self._follow_scripts(words, child)

    def _follow_copy(self, words: Sequence[str], state: State) -> None:
        """Add the place that a command moves or packs the snapshot to. Many jobs first save it to a temporary file."""
        programs = {os.path.basename(word) for word in words[:2]}  # the second is for sudo and `docker cp`
        operands = [word for word in words[1:] if word and not word.startswith("-")]
        if programs & {"mv", "cp", "rsync", "install"} and len(operands) > 1 and ":" not in operands[-1]:
            source, target = self._glob(operands[-2].rpartition(":")[2], state), self._glob(operands[-1], state)
            if any(source.startswith(known) or known.startswith(source.partition("*")[0]) for known in self.targets):
                into = os.path.isdir(target) and not operands[-2].endswith("/")
                self.targets.append(os.path.join(target, os.path.basename(source)) if into else target)
        elif programs & {"tar", "zip", "gzip", "pigz", "xz", "zstd", "bzip2", "age", "gpg"}:
            self.targets.extend(self._glob(word, state) for word in operands if _ARCHIVE.search(word))

    def _follow_scripts(self, words: Sequence[str], state: State) -> None:
        """Read each word that names a script, since wrappers such as flock, nice and timeout may come first."""
        for position, word in enumerate(words):
            after_shell = any(os.path.basename(before) in SHELLS for before in words[max(position - 2, 0) : position])
            paths = [self._glob(word, state)] if "/" in word or after_shell else []
            if "/" not in word and self._depth == 1:
                paths += [f"{directory}/{word}" for directory in _PATH]
            for path in paths:
                if path in self._scripts or len(self._scripts) >= MAX_SCRIPTS or not path.startswith("/"):
                    continue
                text = read_text(path) if after_shell or os.access(path, os.X_OK) else ""
                if text and "etcd" in f"{path}{text}".lower():
                    self._scripts[path] = text
                    self.follow(text, replace(state, arguments=(path, *words[position + 1 :]), file=path))

    def _glob(self, path: str, state: State) -> str:
        path = _as_glob(path)
        if path == "*" or path.startswith("*/"):
            return path
        return os.path.normpath(os.path.join(_as_glob(state.directory), path))


def _as_glob(word: str) -> str:
    return re.sub(f"[*{UNKNOWN}]+", "*", word)[:MAX_LINE]


def _size(state: State) -> int:
    """Return the length of the arguments, which shrinks with each option that a loop consumes."""
    return len(" ".join(state.arguments))


def _take_option(letters: str, variable: str, state: State) -> None:
    """Apply ``getopts``, and remove the option from the arguments. ``variable`` is empty after the last option."""
    program, *rest = state.arguments
    letter = value = ""
    if rest and re.match(r"-\w", rest[0]):
        option = rest.pop(0)
        letter, value = option[1], option[2:]
        if f"{letter}:" in letters:
            value = value or (rest.pop(0) if rest else "")
        elif value:
            rest.insert(0, f"-{value}")
    state.arguments = (program, *rest)
    state.assign(variable, letter)
    state.assign("OPTARG", value)


def _line_by_line(text: str) -> Block:
    """Return the commands in the order of the text. A line in another language then does not hide the rest."""
    commands = []
    text = text.replace("\\$", "$")  # a here-document leaves these variables to the shell that reads it
    for line in text.replace("\\\n", " ").splitlines():
        try:
            commands += [*simple_commands(line[:MAX_LINE])]
        except (Opaque, RecursionError):  # a quote or bracket that spans several lines
            commands += simple_commands(re.sub(r"""["'`()]|\$?[{}]""", " ", line[:MAX_LINE]))
    leaving = {"return", "break", "continue"}
    return tuple(Simple(it.words, it.outputs) for it in commands if leaving.isdisjoint(it.words[:1]))


def _inline_script(words: Sequence[str]) -> str:
    """Return the argument that is a script, as for `sh -c`, `su -c` or ssh, or an empty string."""
    has_shell = any(os.path.basename(word) in (*SHELLS, "su", "runuser", "flock") for word in words)
    for before, word in zip(words, words[1:]):
        follows_option = has_shell and re.fullmatch("-[a-z]*c", before)
        if follows_option or (_SAVES.search(word) and "etcdctl" in word):
            return word
    return ""


def _output_of(words: Sequence[str]) -> str:
    """Return what a command prints, as far as it shapes a path. A date such as ``+%Y/%m`` spans several directories."""
    if len(words) == 2 and words[0] == "dirname":
        return (os.path.dirname(words[1]) or UNKNOWN).replace("*", UNKNOWN)
    is_date = bool(words) and os.path.basename(words[0]) == "date"
    levels = " ".join(words).partition("+")[2].count("/") if is_date else 0
    return UNKNOWN + f"/{UNKNOWN}" * levels


def _saved_file(words: Sequence[str]) -> str:
    """Return the operand of ``snapshot save``, or an empty string for any other command."""
    operands = [
        word
        for before, word in zip(["", *words], words)
        if not word.startswith("-") and before not in _VALUE_FLAGS and not before.endswith("-timeout")
    ]
    if {"consul", "vault", "nomad"} & {os.path.basename(word) for word in operands}:
        return ""  # these have the same subcommand
    for position in range(1, len(operands) - 2):
        if operands[position : position + 2] == ["snapshot", "save"]:
            return next((word for word in operands[position + 2 :] if word != "*"), "*")
    return ""
