"""Read the command of a static pod, or of a container that a unit creates, whose image is not at hand.

Only the command itself is known. Whatever depends on the image's files or variables counts as computed.
"""

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from requorum.base.errors import RequorumError
from requorum.base.shell.expansion import UNKNOWN, State
from requorum.base.shell.words import SHELLS, Opaque
from requorum.deployments import command, settings
from requorum.deployments.wrappers import programs
from requorum.deployments.wrappers.tracing import ETCD, Goal, Start, Tracer


class _UnseenImage:
    """The system of an image whose files cannot be read."""

    def read_text(self, _: None, path: str) -> str:
        raise Opaque(f"the script reads {path.replace(UNKNOWN, 'a computed path')}, which is inside the container")

    def locate(self, _: None, program: str, __: State) -> str:
        return program

    def is_etcd(self, _: None, path: str) -> bool:
        return command.is_etcd_name(path)

    def is_script(self, _: None, __: str) -> bool:
        return False

    def predict_output(self, _: None, __: Sequence[str], ___: State) -> str:
        return UNKNOWN

    def predict_test(self, _: None, words: Sequence[str]) -> bool | None:
        return programs.predict_comparison(words)


def tracer(goal: Goal = ETCD) -> Tracer:
    """Return a reader for a command in an image that is not at hand."""
    return Tracer(None, _UnseenImage(), goal, has_hidden_variables=True)


@dataclass(frozen=True, slots=True)
class Reading:
    """A start of etcd without computed settings, and the other commands that run with it."""

    start: Start
    others: frozenset[tuple[str, ...]]


def read(words: Sequence[str], variables: Mapping[str, str], directory: str, location: str) -> Reading:
    """Return how ``words`` start etcd. ``directory`` is empty if unknown. Raises RequorumError unless that is certain."""
    command.refuse_container(words, location)
    reader = tracer()
    try:
        start = reader.trace(words, variables, directory or UNKNOWN, location)
        command.refuse_proxy(start.argv, location)
        values = settings.from_variables(start.variables) | settings.from_flags(start.argv)
        if computed := [name for name, value in values.items() if UNKNOWN in value]:
            raise Opaque(f"only running it would tell the value of {', '.join(computed)}")
        if UNKNOWN in "".join(start.argv):
            raise Opaque("the script computes etcd's arguments")
        if directory and UNKNOWN in start.directory:
            raise Opaque("the script computes etcd's working directory")
        if start.user:
            raise Opaque("it switches to another user inside the container")
        reader.require_untouched(_own_files(values, start.directory))
    except Opaque as err:
        if words and os.path.basename(words[0]) in SHELLS:
            for word in re.findall(r"[\w./-]+", " ".join(words)):
                command.refuse_container([word], location)
        raise refusal(words, location, str(err)) from err
    return Reading(start, frozenset(reader.others))


def _own_files(values: Mapping[str, str], directory: str) -> Iterable[str]:
    """Return the paths of etcd's data and config file, which a script must leave as a run has written them."""
    data_dir = values.get("data-dir") or f"{values.get('name', 'default')}.etcd"
    paths = filter(None, (data_dir, values.get("wal-dir"), values.get("config-file")))
    return [os.path.normpath(os.path.join(directory, path)) for path in paths]


def refusal(words: Sequence[str], location: str, reason: str) -> RequorumError:
    """Return the error for a start command that requorum cannot rely on."""
    if not words or os.path.basename(words[0]) not in SHELLS:
        return RequorumError(f"{location}: {reason}", hint=command.DIRECT_START_HINT)
    script = next((word for word in words[1:] if not word.startswith("-")), "")
    return script_refusal(words[0], script, location, reason)


def script_refusal(program: str, script: str, location: str, reason: str) -> RequorumError:
    """Return the error for a script that requorum cannot rely on. ``program`` is its shell or its file."""
    return RequorumError(
        f"{location}: cannot interpret the script that starts etcd ({program}), because {reason}: "
        f"{' '.join(script.split())[:120]}",
        hint=command.DIRECT_START_HINT,
    )


def starts_member(words: Sequence[str], variables: Mapping[str, str]) -> bool:
    """Return whether a command leads to an etcd that is given a data dir."""
    try:
        start = tracer().trace(words, variables, UNKNOWN, "")
    except Opaque:
        return False
    return "data-dir" in settings.from_variables(start.variables) | settings.from_flags(start.argv)
