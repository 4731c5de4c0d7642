"""Extract the commands that a message suggests."""

import re
from collections.abc import Collection
from itertools import pairwise

Command = tuple[str, ...]

RUN = r"\d{8}-\d{6}-[\w-]+"
_NAME = r"(?:node\d|etcd\d|[0-9a-f]{12,16})\b"
_OPTION = rf"--(?:without|powered-off) (?:{_NAME}|HOST\b|NAME\b)|--discard-writes \d+|--take-over\b"
_FLAG = rf"{_OPTION}|--run {RUN}|--(?:lift|force|hold|verify)\b"
_VERB = rf"(?:resume|rollback|cleanup) {RUN}|member replace {_NAME}|recover|startup|shutdown|fence|check|survey|status"
_SUGGESTION = re.compile(
    rf"\brequorum (?P<command>(?:{_VERB})\b(?: -i [^\s`]+)?(?: (?:{_FLAG}))*)(?P<unusable> --(?:with|cluster|ready|undo)\b)?"
    rf"|(?P<bracket>\(add `)?(?P<options>(?:{_OPTION})(?: (?:{_OPTION}))*)"
    r"|(?P<again>[Rr]erun (?:this|the) command)"
)


def suggestions(message: str, typed: Command, down: Collection[str]) -> list[Command]:
    """Return the commands in a message in order, except those that exclude a host that is not ``down``.

    A standalone option extends the ``typed`` command. In parentheses, it extends the preceding suggestion instead.
    """
    commands: list[Command] = []
    for match in _SUGGESTION.finditer(message):
        if match["command"] and not match["unusable"]:
            commands.append(_words(match["command"], down))
        elif match["options"]:
            base = commands[-1] if match["bracket"] and commands else typed
            options = _words(match["options"], down)
            if " ".join(options) not in " ".join(base):
                commands.append(base + options)
        elif match["again"]:
            commands.append(typed)
    return [command for command in dict.fromkeys(commands) if command and set(excluded_hosts(command)) <= set(down)]


def excluded_hosts(command: Command) -> list[str]:
    """Return the hosts that a command excludes. Member names map to their hosts, and member IDs are ignored."""
    names = [name for option, name in pairwise(command) if option in ("--without", "--powered-off")]
    return [host_of(name) for name in names if not re.fullmatch(r"[0-9a-f]{12,16}", name)]


def host_of(name: str) -> str:
    """Return the lab host for a member or host name."""
    return name.replace("etcd", "node")


def _words(text: str, down: Collection[str]) -> Command:
    text = re.sub(r" -i \S+", "", text)
    return tuple(re.sub(r"\b(?:HOST|NAME)\b", next(iter(down), "HOST"), text).split())
