"""Add the current host and credential options to every suggested command that lacks them.

For example, after ``-i prod.yaml --cluster events``, a bare ``requorum fence --lift`` would fail or act on the wrong
cluster.
"""

import re
from collections.abc import Iterator, Sequence

from requorum import shellwords
from requorum.cli import auth_options
from requorum.cli.terminal import suggestions, wrapping
from requorum.evidence.stores import BACKUP_ID

_NEED_HOSTS = {
    *("backup", "check", "fence", "harden", "maintain", "member", "on-call"),
    *("plan", "recover", "restore", "shutdown", "startup", "status", "survey"),
}
"""The commands that need host options. Commands with a RUN argument read the hosts from that run's plan instead."""
_NEED_CREDENTIALS = {*_NEED_HOSTS, "cleanup", "resume", "rollback"}
_READ_STORES = {"on-call", "plan", "recover", "restore", "resume", "survey"}
_REMOTE_INPUT = re.compile(rf"[^/ ]+:/|([\w.-]+/)?(latest|{BACKUP_ID})$")
_current_args: list[str] = []


def remember(options: Sequence[str]) -> None:
    """Store the current command's host and credential arguments, for use in suggested commands."""
    _current_args[:] = options


def add_to_commands(message: str) -> str:
    """Return ``message`` with the options saved by :func:`remember` added to each suggested command that needs them."""
    if not _current_args or "requorum " not in message:
        return message
    for suggestion in reversed(suggestions.find(message)):
        if suggestion.program != "requorum" or wrapping.is_quoted(message, suggestion.start):
            continue
        options = message[suggestion.start : suggestion.end].partition(" -- ")[0]
        if missing := _missing_args(options.split()[1:]):
            end = suggestion.start + len(options)
            message = f"{message[:end]} {shellwords.join(missing)}{message[end:]}"
    return message


def _without_credentials(words: Sequence[str]) -> list[str]:
    """Return the options that reach a file on a host or in a store, unless ``words`` has them."""
    unwanted = {*auth_options.NAMES, *(word.partition("=")[0] for word in words)}
    return [word for given in _current_options() if given[0] not in unwanted for word in given]


def _current_options() -> Iterator[list[str]]:
    rest = iter(_current_args)
    for option in rest:
        yield [option] if option in ("-K", auth_options.PROMPT_FLAG) else [option, next(rest)]


def _missing_args(words: Sequence[str]) -> list[str]:
    if words[0] in ("inspect", "rebuild", "salvage") and any(map(_REMOTE_INPUT.match, words)):
        return [] if {"-i", "--hosts", "--store"} & {*words} else _without_credentials(words)
    reads_files = words[0] == "survey" and any(word == "--from" or "/" in word or "DIR" in word for word in words[1:3])
    if words[0] not in _NEED_CREDENTIALS or reads_files or "--help" in words:
        return []
    needs_hosts = words[0] in _NEED_HOSTS and not {"-i", "--hosts"} & {*words}
    needs_credentials = not {*auth_options.NAMES} & {*words}
    reads_backups = words[0] not in ("cleanup", "rollback") or "--undo" in words
    needs = {"--identity": reads_backups, **dict.fromkeys(auth_options.NAMES, needs_credentials)}
    needs["--store"] = words[0] in _READ_STORES or (words[0] == "backup" and "schedule" not in words[:2])
    missing = []
    for given in _current_options():
        if needs.get(given[0], needs_hosts) and given[0] not in words and given != ["--cluster", "all"]:
            missing += given
    return missing
