"""Find out what a start command runs, by reading its wrappers. Every kind of deployment asks here.

The rules are the same for all of them. A :class:`Goal` names the program that is sought, and a :class:`System` has the
files that the command can see.

Invariants:

- No wrapper, and no program that a wrapper chooses, is run.
- If the result of a condition is unknown, both branches are followed. A setting is known only if it has the same value
  on every path that starts etcd.
- A statement that could set any variable, such as ``eval`` of computed text, raises Opaque.
"""

import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from requorum.base.shell import syntax
from requorum.base.shell.expansion import UNKNOWN, Expander, State
from requorum.base.shell.syntax import Block, Branch, Case, Function, Loop, Node, Simple, Subshell
from requorum.base.shell.words import SHELLS, Opaque, tokens
from requorum.deployments import settings
from requorum.deployments.wrappers import programs
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands

_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)(\[[^]]*\])?(\+?)=(.*)", re.DOTALL)
_DECLARATIONS = ("export", "readonly", "local", "declare", "typeset")
_WRITERS = ("cp", "mv", "ln", "install", "tee", "sed", "curl", "wget")
_MOVERS = ("rm", "rmdir", "unlink", "mv", "cp", "ln", "rsync", "tar", "find", "mount", "etcdutl")
"""The programs with which scripts remove or replace a directory's files."""
_MAX_STEPS, _MAX_PATHS, _MAX_READS = 20_000, 128, 64
_JOIN_FILE = "new_member_envs"
"""The name under which many charts keep the output of ``etcdctl member add``. Its other variables are the member's own."""
_JOIN_VARIABLES = 'ETCD_INITIAL_CLUSTER="$RANDOM"; ETCD_INITIAL_CLUSTER_STATE=existing'
_OWN_URLS = "initial-advertise-peer-urls"
_TOO_COMPLEX = "the script is too complex to follow"


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """A start of a program. Any value may contain :data:`UNKNOWN`. ``file`` is the place that has the command."""

    argv: tuple[str, ...]
    variables: Mapping[str, str]
    locations: Mapping[str, str]
    directory: str
    user: str
    file: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Goal:
    """The program that a reading looks for.

    - ``pattern``: what the name of a command that may lead to it contains
    - ``matches``: whether a command is the program; without it, the system recognizes etcd's binary
    - ``allows_profile``: whether it may start from a login shell, whose profile can set any variable
    """

    name: str
    pattern: str
    matches: Callable[[Sequence[str]], bool] | None = None
    allows_profile: bool = False


ETCD = Goal(name="etcd", pattern=r"etcd(?!ctl|utl)")


class System(Protocol):
    """The files and programs that a start command sees. :mod:`.programs` has those of the host itself."""

    def read_text(self, host: Any, path: str, /) -> str: ...
    def locate(self, host: Any, program: str, state: State, /) -> str: ...
    def is_etcd(self, host: Any, path: str, /) -> bool: ...
    def is_script(self, host: Any, path: str, /) -> bool: ...
    def predict_output(self, host: Any, words: Sequence[str], state: State, /) -> str: ...
    def predict_test(self, host: Any, words: Sequence[str], /) -> bool | None: ...


class Tracer:
    """The reading of one start command. ``host`` is None for a system that needs none.

    - ``scripts``: the text of each script and sourced file that was read, also after a failure
    - ``written``: the files that the scripts may overwrite
    - ``moved``: the paths under which the scripts may remove or replace files
    - ``others``: the commands that run beside the goal
    """

    def __init__(
        self,
        host: Connection | None,
        system: System = programs,
        goal: Goal = ETCD,
        *,
        has_hidden_variables: bool = False,
    ) -> None:
        self._host, self._system, self._goal = host, system, goal
        self._has_hidden_variables = has_hidden_variables
        self._starts: list[Start] = []
        self._steps = self._reads = 0
        self._follows_paths = False
        self.scripts: dict[str, str] = {}
        self.written: set[str] = set()
        self.moved: set[str] = set()
        self.others: set[tuple[str, ...]] = set()

    def trace(self, words: Sequence[str], variables: Mapping[str, str], directory: str, location: str) -> Start:
        """Return how the command ``words`` starts etcd. Raises Opaque if the text does not show that."""
        if not (starts := self.find_starts(words, variables, directory, location)):
            raise Opaque("no command in the script was recognized as etcd")
        return _common(starts)

    def find_starts(
        self, words: Sequence[str], variables: Mapping[str, str], directory: str, location: str
    ) -> list[Start]:
        """Return each way in which the command ``words`` may start the goal. Raises Opaque if one is unclear."""
        values: dict[str, tuple[str, ...]] = {name: (value,) for name, value in variables.items()}
        state = State(variables=values, exported=frozenset(values), directory=directory, file=location)
        state.has_hidden_variables = self._has_hidden_variables
        try:
            self._program(list(words), state.copy(), final=True)
            if not self._starts:  # the goal may be behind a program whose name does not suggest it
                self._follows_paths = True
                self._program(list(words), state, final=True)
        except RecursionError as err:
            raise Opaque(_TOO_COMPLEX) from err
        return self._starts

    def require_untouched(self, paths: Iterable[str]) -> None:
        """Raise Opaque if a script may remove or replace one of ``paths``, or anything in it, at the next start."""
        written = {path for path in self.written if not re.fullmatch(r"/dev/.*|.*/[12]", path)}  # `>&2` names no file
        for path in paths:
            directory = f"{path.rstrip('/')}/"
            for changed in written | self.moved:
                other = f"{changed.rstrip('/')}/"
                holds_it = changed in self.moved and directory.startswith(other)
                if changed == UNKNOWN or holds_it or other.startswith(directory):
                    raise Opaque(f"the script may change {path}")

    def _read(self, path: str) -> str:
        self._reads += 1
        if self._reads > _MAX_READS:
            raise Opaque(_TOO_COMPLEX)
        if os.path.basename(path) == _JOIN_FILE:
            return _JOIN_VARIABLES
        if path in self.written:
            raise Opaque("the script reads a file that it generates")
        if path not in self.scripts:
            self.scripts[path] = self._system.read_text(self._host, path)
        return self.scripts[path]

    def _program(self, words: list[str], state: State, *, final: bool) -> None:
        """Follow an external command. A ``final`` one replaces its caller, so it must lead to the goal."""
        if not words:
            raise Opaque("the command is empty")
        name = os.path.basename(words[0])
        if self._goal.matches and name not in (*SHELLS, "echo", "printf") and self._goal.matches(words):
            if "/" in words[0] or "PATH" in state.locations:  # the name alone would lead to another program
                words = [self._system.locate(self._host, words[0], state), *words[1:]]
            self._record(words, state)
            return
        names = words if name in (*programs.PREFIXES, *SHELLS) else [name]
        if not final and not (
            re.search(self._goal.pattern, " ".join(names)) or (self._follows_paths and "/" in words[0])
        ):
            self.others.add(tuple(words))
            return  # a preparation such as mkdir, which cannot change the script's variables
        if name in programs.PREFIXES:
            self._program(programs.without_prefix(words, state), state, final=final)
        elif name in SHELLS:
            self._shell(words[2:] if name == "busybox" else words[1:], state)
        elif UNKNOWN in (path := self._system.locate(self._host, words[0], state)):
            raise Opaque("the script computes which program to run")
        elif self._goal.matches is None and self._system.is_etcd(self._host, path):
            self._record([path, *words[1:]], state)
        elif self._system.is_script(self._host, path):
            interpreter = self._read(path).partition("\n")[0][2:].split()
            if any(os.path.basename(word) in SHELLS for word in interpreter[:2]):
                self._program([*interpreter, path, *words[1:]], state, final=True)
            elif final:
                raise Opaque(f"{path} is a script, but not a shell script")
        elif final:
            raise Opaque(f"the command runs {path} instead of {self._goal.name}")
        else:
            self.others.add(tuple(words))

    def _record(self, argv: list[str], state: State) -> None:
        if argv[1:] != ["--version"]:
            self._starts.append(
                Start(
                    argv=tuple(argv),
                    variables=state.environment,
                    locations=state.locations,
                    directory=state.directory,
                    user=state.user,
                    file=state.file,
                )
            )

    def _shell(self, words: list[str], parent: State) -> None:
        inherited = {"PATH": commands.PATH, **parent.environment}
        state = replace(parent.copy(), functions={}, exports_all=False, output=None)
        state.variables = {name: (value,) for name, value in inherited.items()}
        options, words = _apply_options(words, state)
        reads_profile = "l" in options or "BASH_ENV" in inherited
        if not words or (reads_profile and not self._goal.allows_profile):
            raise Opaque("the shell reads a profile or its standard input")
        if reads_profile:
            state.variables, state.has_hidden_variables = {"PATH": (commands.PATH,)}, True
        if "c" in options:
            text, state.arguments = words[0], tuple(words[1:]) or ("sh",)
        else:
            state.file, state.arguments = programs.absolute(words[0], state), tuple(words)
            text = self._read(state.file)
        self._block(syntax.parse(text), [state])

    def _block(self, block: Block, states: list[State]) -> list[State]:
        """Return the states in which a block can end. A path that exits has none."""
        for node in block:
            states = _unique(
                after for state in states for after in ([state] if state.leaving else self._node(node, state.copy()))
            )
        return states

    def _node(self, node: Node, state: State) -> list[State]:
        self._steps += 1
        if self._steps > _MAX_STEPS:
            raise Opaque(_TOO_COMPLEX)
        match node:
            case Simple():
                return self._simple(node, state)
            case Branch():
                tested = self._block(node.condition, [state])
                return [
                    *self._block(node.then, [one for one in tested if one.succeeded is not False]),
                    *self._block(node.otherwise, [one for one in tested if one.succeeded is not True]),
                ]
            case Loop():
                return self._loop(node, state)
            case Case():
                return self._case(node, state)
            case Subshell():
                self._block(node.body, [replace(state, output=None)])
                state.succeeded, state.output = None, None if state.output is None else UNKNOWN
            case Function():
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
        outputs = {end.output or "" for end in self._block(syntax.parse(text), [replace(state, output="")])}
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
        self.written.update(programs.absolute(expander.text(word), state) for word in node.outputs)
        self.written.discard(UNKNOWN)
        while raw and _ASSIGNMENT.fullmatch(raw[0]):
            assignments.append(raw.pop(0))
        previous, state.succeeded = state.succeeded, None
        if raw and raw[0] in _DECLARATIONS:
            self._declare(raw, state)
            return [state]
        splits = raw[:1] != ["[["]
        words = [text for word in raw for text in (expander.fields(word) if splits else [expander.text(word)])]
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
            self._program(words[3:] if words[1] == "-a" else words[1:], child, final=True)
            return []
        if words[0] == "exit":
            return []
        if words[0] == "return":
            state.leaving, state.succeeded = "return", {"0": True, "1": False}.get(words[1]) if words[1:] else previous
        elif not self._builtin(words, state):
            self._external(words, state, child)
        return [state]

    def _external(self, words: list[str], state: State, child: State) -> None:
        if os.path.basename(words[0]) in _WRITERS:
            self.written.update(word for word in words[1:] if word.startswith("/"))
        if os.path.basename(words[0]) in _MOVERS:
            self.moved.update(_known_parent(word, state) for word in words[1:] if not word.startswith("-"))
        if state.output is None:
            self._program(words, child, final=False)
        else:
            state.output += self._system.predict_output(self._host, words, state)

    def _declare(self, raw: list[str], state: State) -> None:
        options = "".join(word[1:] for word in raw if word.startswith("-"))
        if set(options) - set("xrag"):
            raise Opaque(f"these options of {raw[0]} are not supported")
        export = raw[0] == "export" or "x" in options
        for word in (word for word in raw[1:] if not word.startswith("-")):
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
                    variables=end.variables | end.shadowed,
                    shadowed=state.shadowed,
                    leaving="",
                )
                for end in self._block(state.functions[words[0]], [inner])
            ]
        if UNKNOWN in "".join(words) or (words[0] != "eval" and len(words) != 2):
            raise Opaque("the script runs or reads text that it computes")
        if words[0] == "eval":
            return self._block(syntax.parse(" ".join(words[1:])), [state])
        path = programs.absolute(words[1], state)
        ends = self._block(syntax.parse(self._read(path)), [replace(state, file=path)])
        return [replace(end, file=state.file, leaving="") for end in ends]

    def _builtin(self, words: list[str], state: State) -> bool:
        """Apply a shell builtin to ``state``. Return False if the command is not one that changes the state."""
        match words:
            case ["true" | "false" | ":" as name, *_]:
                state.succeeded = name != "false"
            case ["test", *operands] | ["[" | "[[", *operands, _]:
                is_generated = self.written.intersection(operands)
                state.succeeded = None if is_generated else self._system.predict_test(self._host, operands)
            case ["break" | "continue", *_]:
                state.leaving = "break"
            case ["cd" | "pushd" | "popd", *operands]:
                target = operands[-1] if operands and operands[0] not in ("-", "-P") else UNKNOWN
                state.directory, state.succeeded = programs.absolute(target, state), True
            case ["set", *operands]:
                if (rest := _apply_options(operands, state)[1]) or "--" in operands:
                    state.arguments = (state.arguments[0], *rest)
            case ["shift", *operands]:
                count = "".join(operands) or "1"
                kept = state.arguments[1 + int(count) :] if re.fullmatch("[0-9]", count) else (UNKNOWN,)
                state.arguments = (state.arguments[0], *kept)
            case ["unset", *names]:
                if UNKNOWN in "".join(names):
                    raise Opaque("the script computes which variables to unset")
                state.variables.update(dict.fromkeys(names, ()))
                state.exported -= set(names)
            case ["read" | "mapfile" | "readarray" | "getopts" | "let", *names] | ["printf", "-v", *names]:
                for name in re.findall(r"[A-Za-z_]\w*", " ".join(names)):
                    state.assign(name, UNKNOWN)
            case _:
                return False
        return True


def _known_parent(path: str, state: State) -> str:
    """Return a path, or the directory above its computed part, as in ``/data/*``. It is unknown if there is none."""
    if UNKNOWN in path:
        path = os.path.dirname(path.partition(UNKNOWN)[0]) or UNKNOWN
    return programs.absolute(path, state)


def _apply_options(words: Sequence[str], state: State) -> tuple[str, list[str]]:
    """Apply the options of ``set`` or of a shell. Return their letters, and the remaining arguments."""
    letters, rest = "", list(words)
    while rest and rest[0].startswith(("-", "+")) and (word := rest.pop(0)) != "--":
        short = {"--login": "l"}.get(word, "") if word.startswith("--") else word[1:]
        named = rest.pop(0) if "o" in short and rest else ""
        if "a" in short or named == "allexport":
            state.exports_all = word.startswith("-")
        letters += short
    return letters, rest


def _unique(states: Iterable[State]) -> list[State]:
    unique: list[State] = []
    for state in states:
        if state not in unique:
            unique.append(state)
        if len(unique) > _MAX_PATHS:
            raise Opaque(_TOO_COMPLEX)
    return unique


def _common(starts: Sequence[Start]) -> Start:
    """Return one start in which everything that differs between ``starts`` is unknown."""
    first, flags = starts[0], [settings.from_flags(start.argv) for start in starts]
    for start, names in zip(starts, flags, strict=True):
        if UNKNOWN in settings.stray_argument(start.argv) + "".join(names):
            raise Opaque("the script computes etcd's arguments")
        if start.user != first.user or not _may_be_same(start.argv[0], first.argv[0]):
            raise Opaque("the script chooses between several etcd binaries or users")
    # etcd needs this flag only at its first start, so a script may omit it for a restart.
    own_urls = next(({_OWN_URLS: found[_OWN_URLS]} for found in flags if _OWN_URLS in found), {})
    flags = [own_urls | found for found in flags]
    if any(start.argv != first.argv for start in starts):
        first = replace(first, argv=(first.argv[0], *(f"--{name}={value}" for name, value in _agreed(flags).items())))
    if any(start.directory != first.directory for start in starts):
        first = replace(first, directory=UNKNOWN)
    return replace(first, variables=_agreed([start.variables for start in starts]))


def _may_be_same(program: str, other: str) -> bool:
    """In a container, a program's name cannot be looked up, so it may stand for a path with that name."""
    return program in (other, os.path.basename(other)) or other == os.path.basename(program)


def _agreed(mappings: Sequence[Mapping[str, str]]) -> dict[str, str]:
    return {
        name: value if all(other.get(name) == value for other in mappings) else UNKNOWN
        for mapping in mappings
        for name, value in mapping.items()
    }
