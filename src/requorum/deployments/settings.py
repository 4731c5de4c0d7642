"""Read etcd's settings from flags, environment variables and config files. All settings are keyed by flag name."""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from requorum.base.errors import RequorumError
from requorum.deployments import configfile, valuetypes
from requorum.deployments.config import SECURE, MemberConfig
from requorum.deployments.flagnames import KNOWN, WITHOUT_VALUE
from requorum.hosts.system.peer_transfer import PeerTls

DEFAULT_QUOTA = 2 << 30
DEFAULT_CLIENT_URL = "http://localhost:2379"
DEFAULT_PEER_URL = "http://localhost:2380"
CERTIFICATES = ("trusted-ca-file", "cert-file", "peer-trusted-ca-file", "peer-cert-file")
_LISTENERS = {
    "listen-peer-urls": DEFAULT_PEER_URL,
    "listen-client-urls": DEFAULT_CLIENT_URL,
    "listen-client-http-urls": "",
    "listen-metrics-urls": "",
}
"""The settings with URLs that etcd binds at its start, and their defaults."""


EDITED = ("initial-cluster", "initial-cluster-state", "initial-cluster-token", "quota-backend-bytes")
"""The settings that runs change."""


def variable_name(flag: str) -> str:
    """Return the environment variable for a flag, such as ``ETCD_DATA_DIR`` for ``data-dir``."""
    return "ETCD_" + flag.upper().replace("-", "_")


def flag_name(variable: str) -> str:
    """Return the flag for an environment variable, such as ``data-dir`` for ``ETCD_DATA_DIR``.

    Return an empty string for a name that etcd never reads, such as ``ETCD_data_dir``.
    """
    match = re.fullmatch(r"ETCD_([A-Z0-9_]+)", variable)
    return match[1].lower().replace("_", "-") if match else ""


def from_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the settings in ETCD_* variables. etcd ignores an empty variable."""
    return {flag: value for name, value in environment.items() if value and (flag := flag_name(name))}


def from_flags(argv: Sequence[str]) -> dict[str, str]:
    """Return the settings on a command line. If a flag is repeated, the last value wins."""
    return {flag.name: flag.value for flag in parse_flags(argv)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Flag:
    """A parsed command-line flag.

    - ``position``: its index in argv
    - ``count``: the number of arguments that it occupies
    - ``incomplete``: whether its required value is missing
    """

    name: str
    value: str
    position: int
    count: int
    incomplete: bool = False


def parse_flags(argv: Sequence[str]) -> list[Flag]:
    """Parse a command line as Go's flag package does, and return the flags in order.

    Both ``--name=value`` and ``--name value`` are accepted, with one or two dashes. A boolean flag never consumes the
    next argument. An unknown flag takes the next argument as its value, unless that argument looks like a flag.
    """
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
        takes_value = not equals and name not in WITHOUT_VALUE and position + 1 < len(argv)
        if takes_value and (name in KNOWN or not argv[position + 1].startswith("-")):
            flags.append(Flag(name=name, value=argv[position + 1], position=position, count=2))
            position += 2
            continue
        incomplete = not equals and name in KNOWN and name not in WITHOUT_VALUE
        flags.append(
            Flag(name=name, value=value if equals else "true", position=position, count=1, incomplete=incomplete)
        )
        position += 1
    return flags


def stray_argument(argv: Sequence[str]) -> str:
    """Return the first positional argument, which etcd would reject, or an empty string if there is none."""
    consumed = {number for flag in parse_flags(argv) for number in range(flag.position, flag.position + flag.count)}
    positional = [word for number, word in enumerate(argv) if number and number not in consumed]
    return "" if not positional or positional == ["--"] else positional[0] or '""'


def with_flags(argv: Sequence[str], changes: Mapping[str, str]) -> list[str]:
    """Return a copy of ``argv`` with new values for the flags in ``changes``. Missing flags are not added."""
    result = list(argv)
    for flag in reversed(parse_flags(argv)):
        if flag.name in changes:
            result[flag.position : flag.position + flag.count] = [f"--{flag.name}={changes[flag.name]}"]
    return result


_DIRECTORY_SETTINGS = ("data-dir", "wal-dir")
PATH_SETTINGS = (
    *_DIRECTORY_SETTINGS,
    *(f"{prefix}{name}" for prefix in ("", "peer-") for name in ("trusted-ca-file", "cert-file", "key-file")),
)
"""The etcd settings whose values are paths."""


def resolve_directories(values: Mapping[str, Any], working_dir: str, path: str) -> dict[str, Any]:
    """Return the settings with ``data-dir`` and ``wal-dir`` resolved against etcd's working directory.

    ``data-dir`` defaults to ``NAME.etcd``, as in etcd. Raises RequorumError if either path is relative and the working
    directory is unknown. An unknown ``working_dir`` is passed as an empty string or ``~``.
    """
    resolved = dict(values)
    if not resolved.get("data-dir"):
        resolved["data-dir"] = f"{resolved.get('name', 'default')}.etcd"
    for name in _DIRECTORY_SETTINGS:
        value = resolved.get(name)
        if isinstance(value, str) and value and not value.startswith("/"):
            if not working_dir.startswith("/"):
                raise RequorumError(
                    f"{path}: {name} is the relative path {value!r}, and etcd's working directory is unknown",
                    hint=f"set {name} to an absolute path, such as /path/to/{value}",
                )
            resolved[name] = os.path.normpath(os.path.join(working_dir, value))
    return resolved


def from_yaml(raw: bytes, path: str) -> dict[str, Any]:
    """Return a config file's settings by flag name. Raises RequorumError if ``data-dir`` or ``wal-dir`` is invalid.

    Other invalid values are reported later, so that they do not prevent a survey of the member's disk.
    """
    values = {}
    for entry in configfile.parse_entries(raw, path):
        if entry.expected and entry.name in _DIRECTORY_SETTINGS:
            raise RequorumError(f"{path}:{entry.line}: etcd rejects this file: {entry.key} must be {entry.expected}")
        if not entry.expected or isinstance(entry.value, str):
            values[entry.name] = entry.value
        elif isinstance(entry.value, list):
            values[entry.name] = ",".join(map(str, entry.value))
        else:
            values[entry.name] = entry.source
    return values


def member_config(data: Mapping[str, Any], path: str, client: Mapping[str, str] | None = None) -> MemberConfig:
    """Build a member's configuration from its settings. Raises RequorumError if a required one is missing or invalid.

    ``path`` identifies the settings' source in error messages. ``client`` holds etcdctl's TLS files, if they are
    configured separately.
    """
    name, data_dir = data.get("name", "default"), data.get("data-dir")
    if not isinstance(data_dir, str) or not data_dir or "\0" in data_dir:
        raise RequorumError(
            f"{path}: data-dir is not set to a valid path", hint="add `data-dir: /path/to/data` to the configuration"
        )
    for flag in ("advertise-client-urls", "listen-client-urls"):
        for url in _split_list(data.get(flag)):
            _check_url(url, path)
    endpoint = _first_item(data.get("advertise-client-urls")) or _first_item(data.get("listen-client-urls"))
    wal_dir = data.get("wal-dir") or os.path.join(data_dir, "member", "wal")
    tls_flags = {"ca": "trusted-ca-file", "cert": "cert-file", "key": "key-file"}
    files = client or {key: str(data.get(flag, "")) for key, flag in tls_flags.items()}
    for value in (str(name), data_dir, str(wal_dir), endpoint, *files.values()):
        _check_printable(value, path)
    return MemberConfig(
        name=str(name),
        data_dir=data_dir,
        wal_dir=str(wal_dir),
        peer_urls=tuple(_split_list(data.get("initial-advertise-peer-urls") or DEFAULT_PEER_URL)),
        endpoint=endpoint or DEFAULT_CLIENT_URL,
        initial_cluster=str(data.get("initial-cluster", "")),
        token=str(data.get("initial-cluster-token", "etcd-cluster")),
        state=str(data.get("initial-cluster-state") or "new"),
        quota=_quota(data.get("quota-backend-bytes")),
        ca=files["ca"],
        cert=files["cert"],
        key=files["key"],
        peer=_peer_tls(data),
        listen_peer_urls=tuple(_split_list(data.get("listen-peer-urls"))),
        listen_client_urls=tuple(_split_list(data.get("listen-client-urls"))),
        listen_urls=listen_urls(data),
        discovery=next((name for name in ("discovery", "discovery-endpoints") if data.get(name)), ""),
        server_certificate=str(data.get("cert-file") or ""),
        server_key=str(data.get("key-file") or ""),
        corrupt_check=_has_corrupt_check(data),
        certificates=tuple(str(data[flag]) for flag in CERTIFICATES if data.get(flag)),
        private_keys=tuple(str(data[flag]) for flag in ("key-file", "peer-key-file") if data.get(flag)),
        client_files=_tls_files(data, "") if _serves_clients_with_tls(data) else (),
        peer_files=_tls_files(data, "peer-"),
    )


def _serves_clients_with_tls(data: Mapping[str, Any]) -> bool:
    urls = (url for flag in _LISTENERS if flag != "listen-peer-urls" for url in _split_list(data.get(flag)))
    return any(url.lower().startswith(SECURE) for url in urls)


def _tls_files(data: Mapping[str, Any], prefix: str) -> tuple[str, ...]:
    paths = (data.get(f"{prefix}{name}") for name in ("trusted-ca-file", "cert-file", "key-file"))
    return tuple(str(path) for path in paths if path)


def listen_urls(data: Mapping[str, Any]) -> tuple[str, ...]:
    """Return every URL that etcd binds with these settings."""
    return tuple(url for flag, default in _LISTENERS.items() for url in _split_list(data.get(flag) or default))


def _peer_tls(data: Mapping[str, Any]) -> PeerTls | None:
    paths = [str(data.get(f"peer-{name}") or "") for name in ("trusted-ca-file", "cert-file", "key-file")]
    return PeerTls(ca=paths[0], cert=paths[1], key=paths[2]) if all(paths) else None


def _is_true(value: Any) -> bool:
    return bool(valuetypes.parse_bool(str(value)))


def _has_corrupt_check(data: Mapping[str, Any]) -> bool:
    by_flag = _is_true(data.get("experimental-initial-corrupt-check"))
    return by_flag or _gates_enable_corrupt_check(data.get("feature-gates"))


def _gates_enable_corrupt_check(value: Any) -> bool:
    """Return whether the feature gates (etcd 3.6 and later) enable the initial corruption check."""
    gates = {name.strip(): state.strip() for name, _, state in (gate.partition("=") for gate in _split_list(value))}
    return _is_true(gates.get("InitialCorruptCheck", gates.get("AllAlpha")))


def _check_url(url: str, path: str) -> None:
    try:
        valid = bool(urlsplit(url).port or urlsplit(url).hostname)
    except ValueError:
        valid = False
    if not valid:
        raise RequorumError(f"{path}: {url!r} is not a valid client URL")


def _check_printable(value: str, path: str) -> None:
    if not value.isprintable():
        raise RequorumError(
            f"{path}: {value!r} contains non-printable characters",
            hint="check the configuration for corruption or copy-and-paste errors",
        )


def _quota(value: Any) -> int:
    return valuetypes.parse_int(str(value)) or DEFAULT_QUOTA


def _split_list(value: object) -> list[str]:
    return [word.strip() for word in str(value).split(",") if word.strip()] if value else []


def _first_item(value: object) -> str:
    values = _split_list(value)
    return values[0] if values else ""
