"""Work out where a shell command saves etcd snapshots, without running it. Runs on the hosts.

The result only directs a search, and every file that the search finds is then checked. So this reader ignores control
flow, and turns each value that it cannot know into a wildcard.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace

from requorum.base.shell.words import ASSIGNMENT, SHELLS, Opaque, simple_commands, unquote

MAX_SCRIPT_BYTES = 1 << 16
MAX_SCRIPTS = 16
MAX_LINE = 4096
MAX_NESTING = 4
_PATH = ("/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin")
_SHELLS = (*SHELLS, ".", "source")
_KEYWORDS = ("exec", "export", "local", "readonly", "declare", "-r")
_VALUE_FLAGS = ("--endpoints", "--cacert", "--cert", "--key", "--user", "--password", "--write-out", "-w")
_SAVES = re.compile(r"^[^#\n]*\bsnapshot\W{1,6}save\b", re.MULTILINE)
_SUBSTITUTION = re.compile(r"\$\(([^()]*)\)|`([^`]*)`")
_VARIABLE = re.compile(r"\$(\w+)|\$\{(\w+)(?::?[-=]([^${}]*)|[^${}]*)\}")
_ARCHIVE = re.compile(r"\.(t?gz|t?xz|t?zstd?|bz2|zip|tar|age|gpg)$")


def read_text(path: str) -> str:
    """Return the start of a regular text file, or an empty string for anything else."""
    try:
        if not stat.S_ISREG(os.stat(path).st_mode):
            return ""
        with open(path, "rb") as file:
            raw = file.read(MAX_SCRIPT_BYTES)
    except (OSError, ValueError):
        return ""
    return "" if b"\0" in raw else raw.decode(errors="replace")


@dataclass
class Trace:
    """A reader of one job's commands.

    - ``targets``: the globs of the files that the job writes. One that is not absolute could not be worked out.
    - ``scripts``: the files that were read.
    """

    directory: str
    variables: dict[str, str]
    targets: list[str] = field(default_factory=list)
    scripts: list[str] = field(default_factory=list)

    def read(self, text: str, depth: int = 0) -> None:
        """Follow the commands in ``text``, and the scripts that they name."""
        if depth > MAX_NESTING:
            return
        for words in _commands(text):
            self._follow(words, depth)
        if not self.targets and "etcdctl" in text and _SAVES.search(text):
            self.targets.append("*")  # for example, a Python script

    def _follow(self, raw: list[str], depth: int) -> None:
        while raw and (raw[0] in _KEYWORDS or ASSIGNMENT.match(raw[0].strip("\"'"))):
            if assignment := ASSIGNMENT.match(self._expand(raw.pop(0))):
                self.variables[assignment[1]] = assignment[2]
        if not raw or raw[0] in ("echo", "printf", "logger"):
            return
        if "-c" in raw[:-1] and (quoted := raw[raw.index("-c") + 1])[0] in "\"'":
            self.read(quoted[1:-1], depth + 1)
            return
        words = [
            part for word in raw for part in ([self._expand(word)] if word[0] in "\"'" else self._expand(word).split())
        ]
        if words[:1] == ["cd"] and words[1:]:
            self.directory = self._resolve(words[1])
        elif target := _saved_file(words):
            self.targets.append(self._resolve(target))
        elif self.targets:
            self._follow_copy(words)
        else:
            self._follow_scripts(words, depth)

    def _follow_copy(self, words: Sequence[str]) -> None:
        """Add the place that a command moves or packs the snapshot to. Many jobs first save it to a temporary file."""
        programs = {os.path.basename(word) for word in words[:2]}  # the second is for sudo and `docker cp`
        operands = [word for word in words[1:] if word and not word.startswith("-")]
        if programs & {"mv", "cp", "rsync", "install"} and len(operands) > 1 and ":" not in operands[-1]:
            source, target = self._resolve(operands[-2].rpartition(":")[2]), self._resolve(operands[-1])
            if any(source.startswith(known) or known.startswith(source.partition("*")[0]) for known in self.targets):
                into = os.path.isdir(target) and not operands[-2].endswith("/")
                self.targets.append(os.path.join(target, os.path.basename(source)) if into else target)
        elif programs & {"tar", "zip", "gzip", "pigz", "xz", "zstd", "bzip2", "age", "gpg"}:
            self.targets.extend(self._resolve(word) for word in operands if _ARCHIVE.search(word))

    def _follow_scripts(self, words: Sequence[str], depth: int) -> None:
        """Read each word that names a script, since wrappers such as flock, nice and timeout may come first."""
        for position, word in enumerate(words):
            after_shell = any(os.path.basename(before) in _SHELLS for before in words[max(position - 2, 0) : position])
            paths = [self._resolve(word)] if "/" in word or after_shell else []
            paths += [f"{directory}/{word}" for directory in _PATH if "/" not in word and not depth]
            for path in paths:
                if path in self.scripts or len(self.scripts) >= MAX_SCRIPTS or not path.startswith("/"):
                    continue
                text = read_text(path) if after_shell or os.access(path, os.X_OK) else ""
                if text and words[0] in (".", "source"):
                    self.scripts.append(path)
                    self.read(text, depth + 1)
                elif "etcd" in f"{path}{text}".lower() and text and words[0] not in ("test", "[", "[["):
                    self.scripts.append(path)
                    arguments = {str(number): value for number, value in enumerate(words[position + 1 :], 1)}
                    replace(self, variables={**self.variables, **arguments}).read(text, depth + 1)

    def _expand(self, word: str) -> str:
        word = re.sub(r"""["'\\]""", "", word)
        for _ in range(MAX_NESTING):
            word = _VARIABLE.sub(lambda match: self.variables.get(match[1] or match[2]) or match[3] or "*", word)
            word = word[:MAX_LINE]
        return re.sub(r"\*+", "*", word)

    def _resolve(self, path: str) -> str:
        if path.startswith("~/"):
            path = self.variables.get("HOME", "*") + path[1:]
        is_unknown = path == "*" or path.startswith("*/")
        return path if is_unknown else os.path.normpath(os.path.join(self.directory, path))


def _commands(text: str) -> Iterator[list[str]]:
    """Yield the words of each simple command, with their quotes, and any archive that it is redirected to.

    Each line is read by itself, so that one in another language does not hide the rest.
    """
    for line in text.replace("\\\n", " ").splitlines():
        line = line[:MAX_LINE]
        for _ in range(MAX_NESTING):
            line = _SUBSTITUTION.sub(_wildcard, line)
        try:
            commands = [*simple_commands(line)]
        except (Opaque, RecursionError):  # a quote or bracket that spans several lines
            commands = [*simple_commands(re.sub(r"""["'`()]|\$?[{}]""", " ", line))]
        for command in commands:
            yield [*command.words, *(path for path in command.outputs if _ARCHIVE.search(unquote(path)))]


def _wildcard(substitution: re.Match[str]) -> str:
    """Return a glob for a command's output. A date such as ``+%Y/%m`` spans several directories."""
    command = substitution[1] or substitution[2] or ""
    return "*" + "/*" * (command.partition("+")[2].count("/") if "date" in command else 0)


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
