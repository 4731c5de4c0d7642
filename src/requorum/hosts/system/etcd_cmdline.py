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
MAX_CONFIG_BYTES = 1 << 20


def is_etcd(pid: int) -> bool:
    """Return whether a process is an etcd server, judging by its program name."""
    program = os.path.basename(_read_argv(pid)[0])
    return "etcd" in program and not program.startswith(("etcdctl", "etcdutl"))


def _read_argv(pid: int) -> list[str]:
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


def _flag_value(argv: Sequence[str], name: str) -> str:
    last_value = ""
    for position, word in enumerate(argv):
        key, equals, value = word.partition("=")
        if key in (f"-{name}", f"--{name}"):
            last_value = value if equals else (argv[position + 1] if position + 1 < len(argv) else "")
    return last_value


def find_data_dir(pid: int) -> str:
    """Return the absolute path of an etcd process's data dir as the process sees it, or an empty string if unknown.

    etcd ignores flags and environment variables if it is given a configuration file (embed.ConfigFromFile).
    """
    argv, environment = _read_argv(pid), _environment(pid)
    config = _flag_value(argv, "config-file") or environment.get("ETCD_CONFIG_FILE", "")
    if config:
        data_dir = _data_dir_from_file(_path_through_proc(pid, config))
    else:
        name = _flag_value(argv, "name") or environment.get("ETCD_NAME", "") or "default"
        data_dir = _flag_value(argv, "data-dir") or environment.get("ETCD_DATA_DIR", "") or f"{name}.etcd"
    if not data_dir or data_dir.startswith("/"):
        return data_dir
    try:
        return os.path.join(os.readlink(f"/proc/{pid}/cwd"), data_dir)
    except OSError:
        return ""


def _path_through_proc(pid: int, path: str) -> str:
    """Return a path under ``/proc`` to the file that process ``pid`` sees at ``path``.

    That process may have a different root or working directory.
    """
    return f"/proc/{pid}/root{path}" if path.startswith("/") else f"/proc/{pid}/cwd/{path}"


def _data_dir_from_file(path: str) -> str:
    try:
        with open(path, "rb") as file:
            return parse_data_dir(file.read(MAX_CONFIG_BYTES))
    except OSError:
        return ""


def parse_data_dir(raw: bytes) -> str:
    """Return the data dir set by an etcd configuration file, or an empty string if none is found.

    Hosts have no YAML parser, so a value set through an alias or merge key is missed. In that case, callers can still
    match the etcd process to its data dir by its open files.
    """
    text = raw.decode("utf-16" if raw[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8", "replace").lstrip("\ufeff")
    text = "\n".join(line for line in text.splitlines() if line.strip()[:1] not in ("", "#", "%"))
    text = re.split(r"\n(?:---|\.\.\.)(?!\S)", re.sub(r"\A---[ \t]*(?:#.*)?\n?", "", text))[0]
    indent = " " * (len(text) - len(text.lstrip(" ")))
    pattern = _FLOW_ENTRY if text.lstrip().startswith("{") else "^" + indent + _BLOCK_ENTRY.format(indent=indent)
    entries = dict(re.findall(pattern, text, re.IGNORECASE | re.MULTILINE))
    values = {key.lower(): _parse_scalar(value) for key, value in sorted(entries.items()) if _parse_scalar(value)}
    return values.get("data-dir") or (values["name"] + ".etcd" if "name" in values else "")


def _parse_scalar(source: str) -> str:
    if source.startswith("'"):
        return source[1:-1].replace("''", "'")
    if source.startswith('"'):
        return re.sub(r"\\(?:u([0-9a-fA-F]{4})|(.))", lambda match: match[2] or chr(int(match[1], 16)), source[1:-1])
    value = re.split(r"\s#", source)[0].strip()
    return "" if value in ("~", "null", "Null", "NULL") else value


def shares_mount_namespace(pid: int) -> bool:
    """Return whether another process shares this process's mount namespace."""
    try:
        return os.readlink(f"/proc/{pid}/ns/mnt") == os.readlink("/proc/self/ns/mnt")
    except OSError:
        return False


def uses_data_dir(pid: int, directories: Sequence[Path]) -> bool:
    """Return whether an etcd process is configured with one of ``directories`` as its data dir."""
    data_dir = find_data_dir(pid)
    if not data_dir:
        return False
    if shares_mount_namespace(pid):
        return os.path.realpath(data_dir) in {os.path.realpath(path) for path in directories}
    try:
        status = os.stat(_path_through_proc(pid, data_dir))
    except OSError:
        return False
    return any(_is_same_directory(status, path) for path in directories)


def _is_same_directory(info: os.stat_result, directory: Path) -> bool:
    try:
        return os.path.samestat(info, os.stat(directory))
    except OSError:
        return False
