"""Find a running etcd's data dir from its command line, environment and configuration file."""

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
    """Return whether a process is an etcd server, judging by its program name."""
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


def _flag(argv: Sequence[str], name: str) -> str:
    last_value = ""
    for position, word in enumerate(argv):
        key, equals, value = word.partition("=")
        if key in (f"-{name}", f"--{name}"):
            last_value = value if equals else (argv[position + 1] if position + 1 < len(argv) else "")
    return last_value


def data_dir_of(pid: int) -> str:
    """Return the absolute path of an etcd process's data dir as the process sees it, or an empty string if unknown.

    etcd ignores flags and environment variables if it is given a configuration file (embed.ConfigFromFile).
    """
    argv, environment = _words(pid), _environment(pid)
    config = _flag(argv, "config-file") or environment.get("ETCD_CONFIG_FILE", "")
    if config:
        data_dir = _of_config(_as_seen(pid, config))
    else:
        name = _flag(argv, "name") or environment.get("ETCD_NAME", "") or "default"
        data_dir = _flag(argv, "data-dir") or environment.get("ETCD_DATA_DIR", "") or f"{name}.etcd"
    if not data_dir or data_dir.startswith("/"):
        return data_dir
    try:
        return os.path.join(os.readlink(f"/proc/{pid}/cwd"), data_dir)
    except OSError:
        return ""


def _as_seen(pid: int, path: str) -> str:
    """Translate a path used by another process, which may have a different root, into a path that this process can
    open.
    """
    return f"/proc/{pid}/root{path}" if path.startswith("/") else f"/proc/{pid}/cwd/{path}"


def _of_config(path: str) -> str:
    try:
        with open(path, "rb") as file:
            return data_dir_in(file.read(MOST_OF_CONFIG))
    except OSError:
        return ""


def data_dir_in(raw: bytes) -> str:
    """Return the data dir set by an etcd configuration file, or an empty string if none is found.

    Hosts have no YAML parser, so aliases and merge keys are not resolved. That is acceptable because etcd processes are
    also detected by their open files.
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
    """Return whether another process shares this process's mount namespace."""
    try:
        return os.readlink(f"/proc/{pid}/ns/mnt") == os.readlink("/proc/self/ns/mnt")
    except OSError:
        return False


def runs_on(pid: int, folders: Sequence[Path]) -> bool:
    """Return whether an etcd process is configured with one of ``directories`` as its data dir, regardless of its open
    files.
    """
    data_dir = data_dir_of(pid)
    if not data_dir:
        return False
    if same_paths(pid):
        return os.path.realpath(data_dir) in {os.path.realpath(path) for path in folders}
    try:
        status = os.stat(_as_seen(pid, data_dir))
    except OSError:
        return False
    return any(_same(status, path) for path in folders)


def _same(info: os.stat_result, directory: Path) -> bool:
    try:
        return os.path.samestat(info, os.stat(directory))
    except OSError:
        return False
