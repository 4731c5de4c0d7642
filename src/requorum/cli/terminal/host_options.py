"""Repeat the options that named the hosts and the etcd credentials in every suggested command that lacks them.

Otherwise ``requorum fence --lift`` in a message about ``-i prod.yaml --cluster events`` would fail, or act on another cluster.
"""

from collections.abc import Sequence

from requorum import shellwords
from requorum.cli import auth_options
from requorum.cli.terminal import suggestions, wrapping

_NEED_HOSTS = {
    *("check", "fence", "harden", "maintain", "member", "on-call"),
    *("plan", "recover", "shutdown", "startup", "status", "survey"),
}
"""The commands that name a run are not among these: its plan says where the hosts are."""
_NEED_CREDENTIALS = {*_NEED_HOSTS, "cleanup", "resume", "rollback"}
_typed: list[str] = []


def remember(options: Sequence[str]) -> None:
    """Set the options of the command that is running, as :func:`requorum.cli.options.again` returns them."""
    _typed[:] = options


def added_to(message: str) -> str:
    """Return one line of a message with the options after each command that needs them."""
    if not _typed or "requorum " not in message:
        return message
    for found in reversed(suggestions.find(message)):
        if found.program != "requorum" or wrapping.is_quoted(message, found.start):
            continue
        options = message[found.start : found.end].partition(" -- ")[0]
        if missing := _missing(options.split()[1:]):
            end = found.start + len(options)
            message = f"{message[:end]} {shellwords.join(missing)}{message[end:]}"
    return message


def _missing(words: Sequence[str]) -> list[str]:
    reads_files = words[0] == "survey" and any(word == "--from" or "/" in word or "DIR" in word for word in words[1:3])
    if words[0] not in _NEED_CREDENTIALS or reads_files or "--help" in words:
        return []
    needs_hosts = words[0] in _NEED_HOSTS and not {"-i", "--hosts"} & {*words}
    needs_credentials = not {*auth_options.NAMES} & {*words}
    missing, rest = [], iter(_typed)
    for option in rest:
        given = [option] if option in ("-K", auth_options.ASK) else [option, next(rest)]
        needed = needs_credentials if option in auth_options.NAMES else needs_hosts
        if needed and option not in words and given != ["--cluster", "all"]:
            missing += given
    return missing
