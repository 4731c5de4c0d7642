"""Find the commands that a message suggests, so that each can be printed in one piece.

A command ends at a closing backtick, quote or parenthesis, at punctuation, at two spaces, at a comment, or at a word of
prose. After ``requorum``, a plain lowercase word counts as prose unless the command expects a value at that position.
To avoid ambiguity, put commands in backticks or at the end of the message.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import click

from requorum.cli.registry import cli

_PROGRAMS = (
    "ansible-inventory|ansible-playbook|chattr|chmod|chown|cp|crictl|ctr|docker|etcd|etcdctl|etcdutl|journalctl|kill|"
    "kubeadm|kubectl|ln|mkdir|mount|mv|nerdctl|nohup|podman|requorum|rm|scp|setsid|ssh|ssh-add|ssh-keygen|sudo|systemctl|umount"
)
_START = re.compile(rf"(?<![^\s(`'])(?:[A-Z_0-9]+=\S+ )*(?:/[\w./-]*/)?({_PROGRAMS})(?= \S)")
_WORD = re.compile(r"""(?:'[^']*'|"[^"]*"|\$\([^()]*\)|\\.|[^\s'"`()])+""")
_PLAIN = re.compile(r"[a-z]+")
_PUNCTUATION = ",;:.?"
_PROSE_WORDS = """
accepts adds after again all also an and are as asks at be because before begins brings but by can cannot clears continues
could deletes did does ends exits failed fences finishes first for from gives goes had has have here if in instead into is it
its later leads leaves lets lifts lists looks makes may must names needs no not now of off on once only or otherwise prints puts
rebuilds removes reruns restores runs saves says sets should shows so starts still stops switches takes tells than that the them
then there these they this to too tries uncordons undoes unless until wants was were when where which while will with without
would
"""
PROSE = frozenset(_PROSE_WORDS.split())
"""English words that mark the end of a command inside a sentence."""
_VALUES = {"--cluster": {"all"}}
_TOOL_VERBS = {
    "crictl": "images ps pull rm rmi rmp stop",
    "ctr": "images tasks",
    "docker": "exec logs ps rm run start stop update",
    "etcdctl": "alarm auth compact defrag del endpoint get ls member move-leader put snapshot",
    "etcdutl": "check defrag hashkv snapshot",
    "kubeadm": "certs init join reset token upgrade",
    "kubectl": "apply cordon delete describe drain get rollout uncordon",
    "nerdctl": "exec logs ps rm run start stop update",
    "podman": "exec logs ps rm run start stop update",
    "systemctl": "cat daemon-reload disable enable kill mask poweroff reboot reset-failed restart show start status stop unmask",
}


@dataclass(frozen=True, slots=True)
class Suggestion:
    """A command at ``message[start:end]``."""

    program: str
    start: int
    end: int


@dataclass(frozen=True, slots=True)
class _Word:
    text: str
    end: int
    last: bool
    """Whether this word is followed by punctuation or anything else that ends a command."""


def find(message: str) -> list[Suggestion]:
    """Return the commands in one line of a message, in order."""
    commands: list[Suggestion] = []
    for match in _START.finditer(message):
        if commands and match.start() < commands[-1].end:
            continue
        quoted = message[: match.start()].endswith("'")
        words = list(_clause(message, match.end(), quoted=quoted))
        count = _requorum_words(words) if match[1] == "requorum" else _other_words(match[1], words)
        if count and words[count - 1].end < words[-1].end and _enclosed(message, match.start(), words[-1].end):
            count = len(words)
        if count:
            commands.append(Suggestion(match[1], match.start(), words[count - 1].end))
    return commands


def _enclosed(message: str, start: int, end: int) -> bool:
    return message[start - 1 : start] == message[end : end + 1] == "`"


def _clause(message: str, position: int, *, quoted: bool) -> Iterator[_Word]:
    """Yield the shell words of ``message`` from ``position`` until a delimiter ends the command."""
    limit = message.find("'", position) if quoted else -1
    message = message if limit < 0 else message[:limit]
    while message[position : position + 1] == " " and (match := _WORD.match(message, position + 1)):
        word = match[0]
        if word.startswith("#") or re.fullmatch(r"\[[a-z-]+\]", word):  # a comment, or the name of a warning
            return
        bare = word if word in (";", ".") or word.endswith(("...", "/.")) else word.rstrip(_PUNCTUATION)
        position = match.start() + len(bare)
        if bare:
            yield _Word(bare, position, last=not re.match(r" [^ #]", message[position : position + 2]))


def _other_words(program: str, words: Sequence[_Word]) -> int:
    """Return how many of ``words`` are arguments to ``program``, or 0 if the text merely mentions the program."""
    if not words or not _begins_command(program, words):
        return 0
    for count, word in enumerate(words):
        before = words[count - 1].text if count else ""
        # "kubeadm certs renew all" and "--name a" end with a word that is prose elsewhere.
        if word.text in PROSE and not (word.last and (word.text == "all" or before.startswith("--"))):
            return count
    return len(words)


def _begins_command(program: str, words: Sequence[_Word]) -> bool:
    first = words[0].text
    if program in ("nohup", "setsid", "sudo") and _START.match(f"{first} x"):
        return True
    if program in ("kill", "ssh") and not _PLAIN.fullmatch(first):
        return True
    return first.startswith(("-", "/", "'")) or first in _TOOL_VERBS.get(program, "").split()


def _requorum_words(words: Sequence[_Word]) -> int:
    """Return how many words belong to a requorum command, or 0 if the text only mentions requorum."""
    command: click.Command = cli
    count = positionals = 0
    while count < len(words):
        word = words[count]
        if word.text == "--":  # the next word is a name that begins with a dash
            return min(count + 2, len(words))
        if word.text.startswith("-"):
            value = words[count + 1].text if count + 1 < len(words) else "-"
            is_value = not value.startswith("--") and (value not in PROSE or value in _VALUES.get(word.text, ()))
            count += 2 if value != "-" and is_value and _takes_value(command, word.text) else 1
            continue
        if isinstance(command, click.Group):
            inner = command.get_command(click.Context(command), word.text)
            if inner is None:
                break
            command = inner
        elif _is_argument(command, positionals, word):
            positionals += 1
        else:
            break
        count += 1
    return count


def _takes_value(command: click.Command, option: str) -> bool:
    options = (param for param in command.params if isinstance(param, click.Option))
    return any(option in param.opts and not param.is_flag and not param.count for param in options)


def _is_argument(command: click.Command, position: int, word: _Word) -> bool:
    if not _PLAIN.fullmatch(word.text):
        return word.text not in ("&&", "||", "|", ">", ";")
    arguments = [param for param in command.params if isinstance(param, click.Argument)]
    if word.text in PROSE or position >= len(arguments):
        return False
    return arguments[position].required or word.last
