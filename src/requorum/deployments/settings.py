"""etcd's settings as flags, variables and config files say them, under the names of the flags."""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from requorum.deployments import configfile, gosyntax
from requorum.deployments.config import MemberConfig
from requorum.deployments.flagnames import KNOWN, WITHOUT_VALUE
from requorum.errors import RequorumError
from requorum.hosts.system.peer_transfer import PeerTls

DEFAULT_QUOTA = 2 << 30
CERTIFICATES = ("trusted-ca-file", "cert-file", "peer-trusted-ca-file", "peer-cert-file")


def variable_of(flag: str) -> str:
    """``ETCD_DATA_DIR`` of ``data-dir``."""
    return "ETCD_" + flag.upper().replace("-", "_")


def flag_of(variable: str) -> str:
    """Return ``data-dir`` for ``ETCD_DATA_DIR``; empty for a name that etcd never looks up, such as ``ETCD_data_dir``."""
    match = re.fullmatch(r"ETCD_([A-Z0-9_]+)", variable)
    return match[1].lower().replace("_", "-") if match else ""


def from_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the settings in ETCD_* variables. etcd ignores an empty variable."""
    return {flag: value for name, value in environment.items() if value and (flag := flag_of(name))}


def from_flags(argv: Sequence[str]) -> dict[str, str]:
    """Settings out of a command line; of a flag that stands there twice, the last."""
    return {flag.name: flag.value for flag in flags_of(argv)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Flag:
    """A flag: the word in which it stands, and how many words it takes. ``incomplete``: its value is missing."""

    name: str
    value: str
    at: int
    count: int
    incomplete: bool = False


def flags_of(argv: Sequence[str]) -> list[Flag]:
    """The flags of a command line in their order, as Go's flag package reads them: ``--name=value``, ``--name value``, one
    dash or two, and a boolean one alone, which never takes the next word. A flag that is not etcd's takes the next word
    unless that is a flag itself."""
    flags: list[Flag] = []
    position = 1
    while position < len(argv):
        word = argv[position]
        if word == "--":
            break
        if not word.startswith("-") or word == "-" or word.startswith("---"):
            position += 1
            continue
        name, equals, value = word.lstrip("-").partition("=")
        takes = not equals and name not in WITHOUT_VALUE and position + 1 < len(argv)
        if takes and (name in KNOWN or not argv[position + 1].startswith("-")):
            flags.append(Flag(name=name, value=argv[position + 1], at=position, count=2))
            position += 2
            continue
        incomplete = not equals and name in KNOWN and name not in WITHOUT_VALUE
        flags.append(Flag(name=name, value=value if equals else "true", at=position, count=1, incomplete=incomplete))
        position += 1
    return flags


def stray_word(argv: Sequence[str]) -> str:
    """The first word of etcd's command line that is no flag and no flag's value: etcd does not start with it."""
    taken = {number for flag in flags_of(argv) for number in range(flag.at, flag.at + flag.count)}
    left = [word for number, word in enumerate(argv) if number and number not in taken]
    return "" if not left or left == ["--"] else left[0] or '""'


def with_flags(argv: Sequence[str], changes: Mapping[str, str]) -> list[str]:
    """A command line with the values of some of its flags changed."""
    out = list(argv)
    for flag in reversed(flags_of(argv)):
        if flag.name in changes:
            out[flag.at : flag.at + flag.count] = [f"--{flag.name}={changes[flag.name]}"]
    return out


_FOLDERS = ("data-dir", "wal-dir")
PATHS = (
    *_FOLDERS,
    *(f"{whose}{name}" for whose in ("", "peer-") for name in ("trusted-ca-file", "cert-file", "key-file")),
)
"""The settings that name a file or a folder."""


def in_folder(values: Mapping[str, Any], folder: str, path: str) -> dict[str, Any]:
    """Settings with whole paths for etcd's dirs, and with its own default (``NAME.etcd``) where none is named, in the folder
    that etcd is started in; raises RequorumError where that is not known (``folder`` is empty, or ``~``)."""
    made = dict(values)
    if not made.get("data-dir"):
        made["data-dir"] = f"{made.get('name', 'default')}.etcd"
    for name in _FOLDERS:
        value = made.get(name)
        if isinstance(value, str) and value and not value.startswith("/"):
            if not folder.startswith("/"):
                raise RequorumError(
                    f"{path}: {name} is {value!r}, and where etcd is started is not known",
                    hint=f"write the whole path: {name}: /path/to/{value}",
                )
            made[name] = os.path.normpath(os.path.join(folder, value))
    return made


def from_yaml(raw: bytes, path: str) -> dict[str, Any]:
    """Return a config file's settings under the flags' names; raises RequorumError if the data dir cannot be told.

    Any other value that etcd rejects is reported as a hazard, so that the member's disk is still surveyed.
    """
    values = {}
    for entry in configfile.entries(raw, path):
        if entry.expected and entry.name in _FOLDERS:
            raise RequorumError(f"{path}:{entry.line}: etcd rejects this file: {entry.key} must be {entry.expected}")
        if not entry.expected or isinstance(entry.value, str):
            values[entry.name] = entry.value
        elif isinstance(entry.value, list):
            values[entry.name] = ",".join(map(str, entry.value))
        else:
            values[entry.name] = entry.source
    return values


def member_config(data: Mapping[str, Any], path: str, client: Mapping[str, str] | None = None) -> MemberConfig:
    """A member's configuration out of its settings; raises RequorumError when it lacks what is needed.

    ``path`` is where they come from. ``client`` holds the certificate files of etcdctl where those are named apart.
    """
    name, data_dir = data.get("name", "default"), data.get("data-dir")
    if not isinstance(data_dir, str) or not data_dir or "\0" in data_dir:
        raise RequorumError(f"{path}: it names no data-dir", hint="add data-dir: /path/to/it")
    for url in [*_list(data.get("advertise-client-urls")), *_list(data.get("listen-client-urls"))]:
        _check_url(url, path)
    endpoint = _first(data.get("advertise-client-urls")) or _first(data.get("listen-client-urls"))
    wal_dir = data.get("wal-dir") or os.path.join(data_dir, "member", "wal")
    own = {"ca": "trusted-ca-file", "cert": "cert-file", "key": "key-file"}
    files = {key: str(data.get(flag, "")) for key, flag in own.items()} if not client else dict(client)
    for value in (str(name), data_dir, str(wal_dir), endpoint, *files.values()):
        if not value.isprintable():
            raise RequorumError(f"{path}: {value!r} holds characters that cannot be seen", hint="what put them there?")
    return MemberConfig(
        name=str(name),
        data_dir=data_dir,
        wal_dir=str(wal_dir),
        peer_urls=tuple(_list(data.get("initial-advertise-peer-urls") or "http://localhost:2380")),
        endpoint=endpoint or "http://localhost:2379",
        initial_cluster=str(data.get("initial-cluster", "")),
        token=str(data.get("initial-cluster-token", "etcd-cluster")),
        state=str(data.get("initial-cluster-state") or "new"),
        quota=_quota(data.get("quota-backend-bytes")),
        ca=files["ca"],
        cert=files["cert"],
        key=files["key"],
        peer=_peer(data),
        listen_peer_urls=tuple(_list(data.get("listen-peer-urls"))),
        corrupt_check=_true(data.get("experimental-initial-corrupt-check")) or _gated(data.get("feature-gates")),
        certificates=tuple(str(data[flag]) for flag in CERTIFICATES if data.get(flag)),
    )


def _peer(data: Mapping[str, Any]) -> PeerTls | None:
    named = [str(data.get(f"peer-{name}") or "") for name in ("trusted-ca-file", "cert-file", "key-file")]
    return PeerTls(ca=named[0], cert=named[1], key=named[2]) if all(named) else None


def _true(value: Any) -> bool:
    return bool(gosyntax.boolean(str(value)))


def _gated(value: Any) -> bool:
    """Return whether etcd 3.6's feature gates switch the initial corruption check on."""
    gates = {name.strip(): state.strip() for name, _, state in (gate.partition("=") for gate in _list(value))}
    return _true(gates.get("InitialCorruptCheck", gates.get("AllAlpha")))


def _check_url(url: str, path: str) -> None:
    try:
        good = bool(urlsplit(url).port or urlsplit(url).hostname)
    except ValueError:
        good = False
    if not good:
        raise RequorumError(f"{path}: {url!r} is no URL that a client could use")


def _quota(value: Any) -> int:
    return gosyntax.integer(str(value)) or DEFAULT_QUOTA


def _list(value: object) -> list[str]:
    return [word.strip() for word in str(value).split(",") if word.strip()] if value else []


def _first(value: object) -> str:
    values = _list(value)
    return values[0] if values else ""
