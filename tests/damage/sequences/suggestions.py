"""Read the commands that a message suggests, as an operator would. Pure."""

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
    """The commands in a message, in its order, but for those that call a host gone which is not ``down``.

    An option that stands alone extends the command that was ``typed``; in brackets, the command before it.
    """
    found: list[Command] = []
    for match in _SUGGESTION.finditer(message):
        if match["command"] and not match["unusable"]:
            found.append(_words(match["command"], down))
        elif match["options"]:
            base = found[-1] if match["bracket"] and found else typed
            options = _words(match["options"], down)
            if " ".join(options) not in " ".join(base):
                found.append(base + options)
        elif match["again"]:
            found.append(typed)
    return [command for command in dict.fromkeys(found) if command and set(called_gone(command)) <= set(down)]


def called_gone(command: Command) -> list[str]:
    """The hosts that a command declares to be gone; a member stands for its host, and an id for no host in particular."""
    names = [name for option, name in pairwise(command) if option in ("--without", "--powered-off")]
    return [host_of(name) for name in names if not re.fullmatch(r"[0-9a-f]{12,16}", name)]


def host_of(name: str) -> str:
    """The lab's host of a member or host name."""
    return name.replace("etcd", "node")


def _words(text: str, down: Collection[str]) -> Command:
    text = re.sub(r" -i \S+", "", text)
    return tuple(re.sub(r"\b(?:HOST|NAME)\b", next(iter(down), "HOST"), text).split())
