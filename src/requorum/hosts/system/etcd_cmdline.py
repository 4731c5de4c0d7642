"""Which data dir an etcd process was started on: by its command line, its environment and its configuration file."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path

_QUOTED = r""""(?:[^"\\]|\\.)*"|'(?:[^']|'')*'"""
_KEY = r"""["']?(data-dir|name)["']?[ \t]*:"""
_BLOCK_ENTRY = _KEY + r"(?:[ \t]+[&!>|]\S*)*(?:[ \t]*\n{indent})?[ \t]+(" + _QUOTED + r"|[^\s#].*)"
_FLOW_ENTRY = r"[{,]\s*" + _KEY + r"\s*(" + _QUOTED + r"|[^,}\n]+)"
MOST_OF_CONFIG = 1 << 20


def is_etcd(pid: int) -> bool:
    """Whether a process is a server of etcd, by the name of its program."""
    program = os.path.basename(_words(pid)[0])
    return "etcd" in program and not program.startswith(("etcdctl", "etcdutl"))


def _words(pid: int) -> list[str]:
    try:
        raw = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return [""]
    return os.fsdecode(raw).rstrip("\0").split("\0")


def _environment(pid: int) -> dict[str, str]:
    try:
        raw = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes())
    except OSError:
        return {}
    return dict(pair.split("=", 1) for pair in raw.split("\0") if "=" in pair)


def _flag(words: Sequence[str], name: str) -> str:
    found = ""
    for number, word in enumerate(words):
        key, equals, value = word.partition("=")
        if key in (f"-{name}", f"--{name}"):
            found = value if equals else (words[number + 1] if number + 1 < len(words) else "")
    return found


def data_dir_of(pid: int) -> str:
    """The data dir as the process itself names it, made absolute; empty where that cannot be told.

    etcd reads neither flags nor variables where it is given a configuration file (embed.ConfigFromFile).
    """
    words, environment = _words(pid), _environment(pid)
    config = _flag(words, "config-file") or environment.get("ETCD_CONFIG_FILE", "")
    if config:
        folder = _of_config(_as_seen(pid, config))
    else:
        name = _flag(words, "name") or environment.get("ETCD_NAME", "") or "default"
        folder = _flag(words, "data-dir") or environment.get("ETCD_DATA_DIR", "") or f"{name}.etcd"
    if not folder or folder.startswith("/"):
        return folder
    try:
        return os.path.join(os.readlink(f"/proc/{pid}/cwd"), folder)
    except OSError:
        return ""


def _as_seen(pid: int, path: str) -> str:
    """A path of a process, from here: it may have a root of its own."""
    return f"/proc/{pid}/root{path}" if path.startswith("/") else f"/proc/{pid}/cwd/{path}"


def _of_config(path: str) -> str:
    try:
        with open(path, "rb") as file:
            return data_dir_in(file.read(MOST_OF_CONFIG))
    except OSError:
        return ""


def data_dir_in(raw: bytes) -> str:
    """Return the data dir in a config file; empty if it is not found.

    Hosts have no YAML parser, so aliases and merges are not followed. This only supplements the search by open files.
    """
    text = raw.decode("utf-16" if raw[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8", "replace").lstrip("\ufeff")
    text = "\n".join(line for line in text.splitlines() if line.strip()[:1] not in ("", "#", "%"))
    text = re.split(r"\n(?:---|\.\.\.)(?!\S)", re.sub(r"\A---[ \t]*(?:#.*)?\n?", "", text))[0]
    indent = " " * (len(text) - len(text.lstrip(" ")))
    pattern = _FLOW_ENTRY if text.lstrip().startswith("{") else "^" + indent + _BLOCK_ENTRY.format(indent=indent)
    entries = dict(re.findall(pattern, text, re.IGNORECASE | re.MULTILINE))
    values = {key.lower(): _scalar(value) for key, value in sorted(entries.items()) if _scalar(value)}
    return values.get("data-dir") or (values["name"] + ".etcd" if "name" in values else "")


def _scalar(source: str) -> str:
    if source.startswith("'"):
        return source[1:-1].replace("''", "'")
    if source.startswith('"'):
        return re.sub(r"\\(?:u([0-9a-fA-F]{4})|(.))", lambda match: match[2] or chr(int(match[1], 16)), source[1:-1])
    value = re.split(r"\s#", source)[0].strip()
    return "" if value in ("~", "null", "Null", "NULL") else value


def same_paths(pid: int) -> bool:
    """Whether a path means the same to a process as it does here: it is in no container with mounts of its own."""
    try:
        return os.readlink(f"/proc/{pid}/ns/mnt") == os.readlink("/proc/self/ns/mnt")
    except OSError:
        return False


def runs_on(pid: int, folders: Sequence[Path]) -> bool:
    """Whether an etcd was started on one of these folders, whatever it has open now."""
    named = data_dir_of(pid)
    if not named:
        return False
    if same_paths(pid):
        return os.path.realpath(named) in {os.path.realpath(path) for path in folders}
    try:
        status = os.stat(_as_seen(pid, named))
    except OSError:
        return False
    return any(_same(status, path) for path in folders)


def _same(info: os.stat_result, folder: Path) -> bool:
    try:
        return os.path.samestat(info, os.stat(folder))
    except OSError:
        return False
