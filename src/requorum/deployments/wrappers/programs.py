"""Recognize the programs in a start command, and predict what the common ones do."""

import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path

from requorum.base.shell.expansion import UNKNOWN, State
from requorum.base.shell.words import SHELLS, Opaque
from requorum.deployments import command, hostfile
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files

_USER_SWITCHES = ("gosu", "su-exec", "setuidgid", "runuser", "setpriv")
PREFIXES = (
    *("env", "nice", "ionice", "taskset", "chrt", "numactl", "prlimit", "choom", "cgexec", "stdbuf", "nohup"),
    *("setsid", "flock", "tini", "dumb-init", "systemd-cat", *_USER_SWITCHES),
)
"""The programs that run the rest of their command line on the same file system."""
_SERVER_SYMBOL = "etcdmain.startEtcdOrProxyV2"
"""The function that starts the server in etcd 3.4 to 3.7. Go keeps function names even in stripped binaries."""
_SECONDS = 30.0


def output_of(host: Connection, *argv: str) -> str:
    """Return the output of a standard read-only program, or an empty string if it fails."""
    try:
        return host.call(commands.run, list(argv), seconds=_SECONDS).out
    except commands.ProgramError:
        return ""


def modified_at(host: Connection, paths: Sequence[str]) -> dict[str, float]:
    """Return the modification time of each path that exists, in seconds since the epoch."""
    output = output_of(host, "sh", "-c", 'LC_ALL=C stat -L -c "%.3Y %n" -- "$@"; true', "sh", *paths)
    return {path: float(time) for time, path in re.findall(r"^(\d+\.?\d*) (.*)$", output, re.MULTILINE)}


def is_script(host: Connection, path: str) -> bool:
    """Return whether ``path`` is a readable file that starts with ``#!``."""
    try:
        return path.startswith("/") and host.call(files.read_head, Path(path), 2) == b"#!"
    except OSError:
        return False


def is_etcd(host: Connection, path: str) -> bool:
    """Return whether a program is the etcd server, by its name or its content. The program is not run."""
    if UNKNOWN in path or is_script(host, path):
        return False
    if command.is_etcd_name(path):
        return True
    return path.startswith("/") and bool(output_of(host, "grep", "-laF", "-D", "skip", _SERVER_SYMBOL, path))


def absolute(path: str, state: State) -> str:
    """Resolve a path against the shell's working directory."""
    joined = os.path.join(state.directory, path)
    return UNKNOWN if UNKNOWN in joined else os.path.normpath(joined)


def locate(host: Connection, program: str, state: State) -> str:
    """Return the path of a program as the shell would find it, or its name if it is not found."""
    if "/" in program or UNKNOWN in program:
        return absolute(program, state)
    directories = (state.variables.get("PATH") or (commands.PATH,))[0]
    if UNKNOWN in directories:
        return UNKNOWN
    return str(host.call(commands.find_executable, program, directories.split(":")) or program)


def without_prefix(words: Sequence[str], state: State) -> list[str]:
    """Return the command that one of :data:`PREFIXES` runs, and apply its variables or user to ``state``."""
    program, rest = os.path.basename(words[0]), list(words[1:])
    if program == "env":
        return _without_env(rest, state)
    if program in _USER_SWITCHES:
        pattern = r"(?:-u |--user[ =]|--reuid[ =])([\w.-]+)" if program in ("runuser", "setpriv") else r"^([\w.-]+)"
        if not (user := re.search(pattern, " ".join(rest))) or "--reset-env" in rest:
            raise Opaque(f"these options of {program} are not supported")
        state.user = user[1]
    # Options differ between programs and versions, so look for the first word that can only be a command.
    for position, word in enumerate(rest):
        following = rest[position + 1 :]
        if program == "flock" and not any("/" in earlier for earlier in rest[:position]):
            continue  # the lock file
        if word.startswith(("/", "./")) or word in (*PREFIXES, *SHELLS, *command.ENGINES):
            return rest[position:]
        if command.is_etcd_name(word) and not (following and _is_operand(words[position], following[0])):
            return rest[position:]
    raise Opaque(f"cannot tell which command {program} runs")


def _is_operand(previous: str, following: str) -> bool:
    """Return whether the word ``etcd`` between these two names a user, group or log tag instead of the program."""
    return previous in ("-u", "-g", "-t", "--user", "--group", "--reuid", "--regid") or not following.startswith("-")


def _without_env(words: list[str], state: State) -> list[str]:
    while words and (words[0].startswith("-") or "=" in words[0]):
        word = words.pop(0)
        name, _, value = word.partition("=")
        if word in ("-", "-i", "--ignore-environment"):
            state.exported = frozenset()
        elif name in ("-u", "--unset") and words:
            state.exported -= {value or words.pop(0)}
        elif name.isidentifier():
            state.assign(name, value, export=True)
        elif word != "--":
            raise Opaque("these arguments of env are not supported")
    return words


def predict_output(host: Connection, words: Sequence[str], state: State) -> str:
    """Return what a command in a command substitution would print, or :data:`UNKNOWN`."""
    if UNKNOWN in "".join([*words, state.directory]):
        return UNKNOWN
    match [os.path.basename(words[0]), *(word for word in words[1:] if word != "--")]:
        case ["hostname"] | ["hostname", "-s" | "--short" | "-f" | "--fqdn"]:
            return output_of(host, "hostname", *words[1:]) or UNKNOWN
        case ["pwd"]:
            return f"{state.directory}\n"
        case ["dirname", path]:
            return f"{Path(path).parent}\n"
        case ["readlink", "-f", path] | ["realpath", path]:
            return f"{host.call(files.resolve, Path(absolute(path, state)))}\n"
        case ["which", program] | ["command", "-v", program]:
            return f"{locate(host, program, state)}\n"
    return UNKNOWN


def predict_comparison(words: Sequence[str]) -> bool | None:
    """Return the result of ``test`` if it only compares its arguments, and otherwise None."""
    if UNKNOWN in "".join(words):
        return None
    match list(words):
        case ["!", *rest]:
            result = predict_comparison(rest)
            return None if result is None else not result
        case ["-n" | "-z" as operator, text]:
            return bool(text) == (operator == "-n")
        case [left, "=" | "==" | "!=" as operator, right] if not set(right) & set("*?["):
            return (left == right) == (operator != "!=")
        case [left, "-eq" | "-ne" | "-lt" | "-le" | "-gt" | "-ge" as operator, right]:
            if all(re.fullmatch("0|[1-9][0-9]{0,17}", number) for number in (left, right)):
                a, b = int(left), int(right)
                return {"-eq": a == b, "-ne": a != b, "-lt": a < b, "-le": a <= b, "-gt": a > b, "-ge": a >= b}[
                    operator
                ]
    return None


def predict_test(host: Connection, words: Sequence[str]) -> bool | None:
    """Return the result of ``test`` with these arguments, or None if it is unknown."""
    if UNKNOWN in "".join(words):
        return None
    match list(words):
        case ["!", *rest]:
            result = predict_test(host, rest)
            return None if result is None else not result
        # A run moves the member's files, so a test for them may have another result at the next start.
        case ["-e" | "-f" | "-r" | "-s" as operator, path] if path.startswith("/") and "/member" not in path:
            if not host.call(files.check_exists, Path(path)):
                return None if path.startswith(("/run/", "/var/run/")) else False
            with contextlib.suppress(OSError):
                return bool(host.call(files.read_head, Path(path), 1)) or operator != "-s"
    return predict_comparison(words)


def read_text(host: Connection, path: str) -> str:
    """Return the text of a script, or of a file that a script reads. Raises Opaque if it cannot be read."""
    if UNKNOWN in path:
        raise Opaque("the script reads a file whose name is computed")
    try:
        return hostfile.decode(hostfile.read(host, path))
    except OSError as err:
        raise Opaque(f"cannot read {path}: {err.strerror}") from err
