"""Complete suggested commands with the options of the current call.

For example, after ``-i prod.yaml --cluster events``, a bare ``requorum fence --lift`` would fail or act on the wrong
cluster. click says which options a command accepts.
"""

import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

import click

from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.base.shell import shellwords
from requorum.cli import auth_options, registry
from requorum.cli.terminal import wrapping
from requorum.survey.evidence.stores import BACKUP_ID

_Option = tuple[str, ...]
"""A flag, followed by its value if it takes one."""

_SELECTORS = {"-i", "--hosts", "--statefulset", "--compose", "--container"}
_KUBECTL = {"--kubeconfig", "--context"}
_HOSTS = {*_SELECTORS, "--cluster", "-u", "--private-key", "--etcd-dir", "-K", "--helper-image", "--pod-overlay"}
_FLEET = {"-f", "--engine", "--kubeconfig", "--context", "-n", "--image"}
_EVIDENCE = {"--snapshot", "--seen-revision"}
_DROP = "--drop-leased-keys"
_PURPOSE = {"--move", "--drill", "--with-controllers"}
_PRESENTATION = {"--yes", "--confirm", "-o", "--explain", "-v", "--log-json"}
_SAME_REQUEST = {*_PRESENTATION, "-l", "-j", "--logins", "--timeout", "--textfile"}
"""The options that cannot turn a refused command into an accepted one, unless it only lacked a confirmation."""
_READ_FILES = ("survey", "inspect", "rebuild", "salvage")
_REMOTE_INPUT = re.compile(rf"[^/ ]+:/|([\w.-]+/)?(latest|{BACKUP_ID})$")
_current_args: list[str] = []


@dataclass(frozen=True, slots=True)
class _Call:
    """A parsed command line. ``name`` includes the group, and each option has its first spelling."""

    name: str
    command: click.Command
    options: tuple[_Option, ...]
    operands: tuple[str, ...]

    @property
    def flags(self) -> set[str]:
        return {option[0] for option in self.options}

    @property
    def takes_run(self) -> bool:
        return any(param.name == "run" and isinstance(param, click.Argument) for param in self.command.params)


@dataclass(frozen=True, slots=True)
class CallOptions:
    """The options to repeat. With ``foreign_runs``, a run's plan may not be on this machine, so it needs the hosts."""

    args: Sequence[str]
    foreign_runs: bool = False

    def complete(self, suggestions: Iterable[Suggestion], *, refused: bool = False) -> tuple[Suggestion, ...]:
        """Return suggestions that can be run as they are. If the current call was ``refused``, none repeats it."""
        found: dict[tuple[str, ...], Suggestion] = {}
        for item in map(self._complete, suggestions):
            if refused and (call := _parse(item.args)) and _is_current(call):
                item = self._complete(_look_again(call, item))
            found.setdefault((item.host, *item.argv), item)
        return tuple(found.values())

    def add_to_commands(self, message: str) -> str:
        """Return ``message`` with the options added to each marked command that lacks them."""
        if not self.args or "requorum " not in message:
            return message
        for marked in reversed(wrapping.find_commands(message)):
            if marked.program != "requorum" or wrapping.is_quoted(message, marked.start):
                continue
            text = message[marked.start : marked.end]
            if (call := _parse(_arguments(text))) and (missing := self._missing(call)):
                end = marked.start + wrapping.end_of_options(text)
                message = f"{message[:end]} {shellwords.join(missing)}{message[end:]}"
        return message

    def _complete(self, item: Suggestion) -> Suggestion:
        if (call := _parse(item.args)) is None:
            return item
        return replace(item, purpose=item.purpose or registry.purpose_of(call.name)).with_options(*self._missing(call))

    def _missing(self, call: _Call) -> list[str]:
        if call.name == "init" or call.flags & {"-h", "--from"}:
            return []
        accepted = {flag for param in call.command.params for flag in param.opts} - self._unwanted(call)
        rest, missing = iter(self.args), list[str]()
        for flag in rest:
            option = (flag,) if flag in ("-K", _DROP, auth_options.PROMPT_FLAG, *_PURPOSE) else (flag, next(rest))
            if flag in accepted and option not in call.options and option != ("--cluster", "all"):
                missing += option
        return missing

    def _unwanted(self, call: _Call) -> set[str]:
        """Return the flags that the command accepts, but that would change its meaning."""
        group = call.name.split()[0]
        unwanted = call.flags - {"--identity", "--snapshot"}  # more keys and files only add to what is read
        if group != "fleet":
            unwanted |= _FLEET if "-f" in self.args or call.name in ("shutdown", "startup") else _FLEET - _KUBECTL
        if call.flags & _SELECTORS:
            unwanted |= _HOSTS
        elif (call.takes_run or "--plan" in call.flags) and not self._runs_need_hosts:
            unwanted |= _HOSTS - {"-K"}  # the run's plan has the hosts, but no password
        if call.flags & {*auth_options.NAMES}:
            unwanted |= {*auth_options.NAMES}
        if call.name not in ("survey", "plan", "recover") or "--plan" in call.flags or self._other_cluster(call):
            unwanted |= _EVIDENCE
        if "--plan" in call.flags:  # the plan records it
            unwanted.add(_DROP)
        if call.flags & _PURPOSE:
            unwanted |= _PURPOSE
        if call.name == "backup schedule":
            unwanted.add("--store")
        if call.name in _READ_FILES and call.operands:
            unwanted |= {*_EVIDENCE, *auth_options.NAMES}
            if not any(map(_REMOTE_INPUT.match, call.operands)):
                unwanted |= {*_HOSTS, "--store"} - {"--etcd-dir"}
                unwanted |= {"--kit"} if call.name == "survey" else set()
        return unwanted

    @property
    def _runs_need_hosts(self) -> bool:
        """Whether a run's command repeats the hosts. Without them, a kit would select its own."""
        return self.foreign_runs or "--kit" in self.args

    def _other_cluster(self, call: _Call) -> bool:
        return any(option[0] == "--cluster" and option[1] not in self.args for option in call.options)


def remember(args: Sequence[str]) -> None:
    """Store the options of the current call that suggested commands repeat."""
    _current_args[:] = args


def complete(suggestions: Iterable[Suggestion], *, refused: bool = False) -> tuple[Suggestion, ...]:
    """Apply :meth:`CallOptions.complete` with the remembered options."""
    return CallOptions(_current_args).complete(suggestions, refused=refused)


def add_to_commands(message: str) -> str:
    """Apply :meth:`CallOptions.add_to_commands` with the remembered options."""
    return CallOptions(_current_args).add_to_commands(message)


def again(*more: str, without: Sequence[str] = ()) -> tuple[str, ...]:
    """Return the arguments of the current call, without its confirmation, its output options and the flags ``without``."""
    call = _parse(sys.argv[1:])
    if call is None:
        return ()
    dropped = {*_PRESENTATION, *without} - ({"-o"} if call.name in ("rebuild", "salvage") else set())  # it names a file
    options = [word for option in call.options if option[0] not in dropped for word in option]
    plain = not any(word.startswith("-") for word in call.operands)
    rest = (*call.operands, *options, *more) if plain else (*options, *more, "--", *call.operands)
    return (*call.name.split(), *rest)


def marked_in(hint: str) -> Iterator[Suggestion]:
    """Yield the requorum commands that a hint marks."""
    for marked in wrapping.find_commands(hint):
        text = hint[marked.start : marked.end]
        if marked.program == "requorum" and (args := _arguments(text)):
            blanks = ", ".join(word for word in args if word.rstrip("….") in wrapping.PLACEHOLDERS)
            yield (
                suggest(*args, purpose=f"after you have filled in {blanks}", needs="choice")
                if blanks
                else suggest(*args)
            )


def _arguments(command: str) -> list[str]:
    """Return the words that follow the program, or nothing if the command is cut off inside quotes."""
    try:
        words = shellwords.split(command)
    except ValueError:
        return []
    return words[next(number for number, word in enumerate(words) if word.endswith("requorum")) + 1 :]


def _parse(args: Sequence[str]) -> _Call | None:
    """Sort arguments into a command, options and operands, without converting them. Return None for no command."""
    command: click.Command = registry.cli
    path, options, operands, rest = list[str](), list[_Option](), list[str](), iter(args)
    for word in rest:
        flag, has_value, value = word.partition("=")
        param = next((item for item in command.params if isinstance(item, click.Option) and flag in item.opts), None)
        if param:
            options.append(
                (param.opts[0],) if param.is_flag else (param.opts[0], value if has_value else next(rest, ""))
            )
        elif word in ("-h", "--help"):
            options.append(("-h",))
        elif isinstance(command, click.Group):
            if (inner := command.get_command(click.Context(command), word)) is None:
                return None
            command = inner
            path.append(word)
        else:
            operands += rest if word == "--" else [word]
    return _Call(" ".join(path), command, tuple(options), tuple(operands)) if path else None


def _is_current(call: _Call) -> bool:
    """Return whether a command asks for the same as the current call. A fleet's row names just one of its clusters."""
    current = _parse(sys.argv[1:])
    if current is None or current.name != call.name:
        return False
    repeated = _HOSTS | _FLEET  # these may come from the environment
    ignored = _SAME_REQUEST | (repeated - current.flags)
    if "--confirm" in call.flags:
        ignored -= {"--confirm"}
    asked, suggested = ({option for option in side.options if option[0] not in ignored} for side in (current, call))
    return asked == suggested and (call.name.startswith("fleet ") or current.operands == call.operands)


def _look_again(call: _Call, item: Suggestion) -> Suggestion:
    """Return the read-only command that suggests ``item`` again once the cause of its refusal is gone."""
    off = [word for option in call.options if option[0] == "--powered-off" for word in option]
    args = ("status",) if call.takes_run else ("survey", "--verify", *off)
    return suggest(*args, needs=item.needs or "repair")
