"""Find out what a start command runs, by reading its wrappers. Every kind of deployment asks here.

The rules are the same for all of them. A :class:`Goal` names the program that is sought, and a :class:`System` has the
files that the command can see.

Invariants:

- No wrapper, and no program that a wrapper chooses, is run.
- A setting is known only if it has the same value on every path that starts etcd.
"""

import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from requorum.base.shell.expansion import UNKNOWN, Expander, State
from requorum.base.shell.interpreter import TOO_COMPLEX, Interpreter, apply_options
from requorum.base.shell.syntax import Simple
from requorum.base.shell.words import SHELLS, Opaque
from requorum.deployments import settings
from requorum.deployments.wrappers import programs
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands

_WRITERS = ("cp", "mv", "ln", "install", "tee", "sed", "curl", "wget")
_MOVERS = ("rm", "rmdir", "unlink", "mv", "cp", "ln", "rsync", "tar", "find", "mount", "etcdutl")
"""The programs with which scripts remove or replace a directory's files."""
_MAX_READS = 64
_JOIN_FILE = "new_member_envs"
"""The name under which many charts keep the output of ``etcdctl member add``. Its other variables are the member's own."""
_JOIN_VARIABLES = 'ETCD_INITIAL_CLUSTER="$RANDOM"; ETCD_INITIAL_CLUSTER_STATE=existing'
_OWN_URLS = "initial-advertise-peer-urls"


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


class Tracer(Interpreter):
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
        super().__init__()
        self._host, self._system, self._goal = host, system, goal
        self._has_hidden_variables = has_hidden_variables
        self._starts: list[Start] = []
        self._reads = 0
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
            raise Opaque(TOO_COMPLEX) from err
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
            raise Opaque(TOO_COMPLEX)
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
        options, words = apply_options(words, state)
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
        self._block(self._parse(text), [state])

    def _simple(self, node: Simple, state: State) -> list[State]:
        expander = Expander(state, self._substitute)
        self.written.update(programs.absolute(expander.text(word), state) for word in node.outputs)
        self.written.discard(UNKNOWN)
        return super()._simple(node, state)

    def _absolute(self, path: str, state: State) -> str:
        return programs.absolute(path, state)

    def _test(self, operands: list[str]) -> bool | None:
        is_generated = self.written.intersection(operands)
        return None if is_generated else self._system.predict_test(self._host, operands)

    def _exec(self, words: list[str], state: State) -> None:
        self._program(words, state, final=True)

    def _external(self, words: list[str], state: State, child: State) -> None:
        if os.path.basename(words[0]) in _WRITERS:
            self.written.update(word for word in words[1:] if word.startswith("/"))
        if os.path.basename(words[0]) in _MOVERS:
            self.moved.update(_known_parent(word, state) for word in words[1:] if not word.startswith("-"))
        if state.output is None:
            self._program(words, child, final=False)
        else:
            state.output += self._system.predict_output(self._host, words, state)


def _known_parent(path: str, state: State) -> str:
    """Return a path, or the directory above its computed part, as in ``/data/*``. It is unknown if there is none."""
    if UNKNOWN in path:
        path = os.path.dirname(path.partition(UNKNOWN)[0]) or UNKNOWN
    return programs.absolute(path, state)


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
