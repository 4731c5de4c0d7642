"""The type of each etcd setting, Go's syntax for those types, and the values that etcd refuses to start with.

The names are the keys of the config file in etcd 3.4 to 3.7 (``embed.Config``). A flag of the same name has the same type.

In flags and variables, ``1``, ``t`` and ``true`` are true, ``yes`` is invalid, and a leading ``0`` means octal. An
empty variable is ignored.
"""

import re
from typing import Any, Literal

from requorum.deployments import flagnames

_BOOLEANS = {
    **dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True),
    **dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False),
}
_INTEGER = re.compile(r"[-+]?[0-9][0-9a-fA-FoOxX_]{0,200}")
_OCTAL = re.compile(r"[-+]?0[0-9_]+")
_DURATION = re.compile(r"[-+]?(?:0|(?:(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[num\u00b5\u03bc]?s|m|h))+)")
Kind = Literal["string", "urls", "state", "boolean", "integer", "unsigned", "duration", "list", "mapping"]
_NAMES: dict[Kind, str] = {
    "string": (
        "auth-token auto-compaction-mode auto-compaction-retention backend-bbolt-freelist-type cors data-dir discovery "
        "discovery-fallback discovery-proxy discovery-srv discovery-srv-name distributed-tracing-address "
        "distributed-tracing-instance-id distributed-tracing-service-name enable-v2v3 feature-gates host-whitelist "
        "initial-cluster initial-cluster-token log-format log-level log-package-levels log-rotation-config-json logger "
        "metrics name proxy tls-max-version tls-min-version v2-deprecation wal-dir"
    ),
    "urls": (
        "advertise-client-urls initial-advertise-peer-urls listen-client-http-urls listen-client-urls "
        "listen-metrics-urls listen-peer-urls"
    ),
    "state": "initial-cluster-state",
    "boolean": (
        "compact-hash-check-enabled debug enable-distributed-tracing enable-grpc-gateway enable-lease-checkpoint "
        "enable-lease-checkpoint-persist enable-log-rotation enable-pprof enable-v2 force-new-cluster "
        "initial-corrupt-check initial-election-tick-advance memory-mlock next-cluster-version-compatible pre-vote "
        "stop-grpc-service-on-defrag strict-reconfig-check txn-mode-write-with-shared-buffer unsafe-no-fsync"
    ),
    "integer": (
        "backend-batch-limit compaction-batch-limit distributed-tracing-sampling-rate max-learners quota-backend-bytes"
    ),
    "unsigned": (
        "auth-token-ttl bcrypt-cost bootstrap-defrag-threshold-megabytes election-timeout heartbeat-interval "
        "max-concurrent-streams max-request-bytes max-snapshots max-txn-ops max-wals proxy-dial-timeout "
        "proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout self-signed-cert-validity "
        "snapshot-count"
    ),
    "duration": (
        "backend-batch-interval compact-hash-check-time compaction-sleep-interval corrupt-check-time "
        "downgrade-check-time grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout "
        "warning-apply-duration warning-unary-request-duration watch-progress-notify-interval"
    ),
    "list": "cipher-suites log-output log-outputs",
}
KEYS: dict[str, Kind] = {
    prefix + name: kind
    for kind, names in _NAMES.items()
    for name in names.split()
    for prefix in ("", "experimental-")
    if prefix + name in flagnames.KNOWN
}
"""The type of each top-level key in the config file, excluding the TLS sections."""
_RANGES = {"integer": range(-(1 << 63), 1 << 63), "unsigned": range(1 << 64)}
_URL = re.compile(r"https?://[^/\s]*:[0-9]*(?:[?#].*)?|unixs?:.*", re.IGNORECASE)
_EXPECTED: dict[Kind, str] = {
    "string": "a string (put it in quotes)",
    "urls": "comma-separated URLs without a path, such as https://HOST:PORT",
    "state": "'new' or 'existing'",
    "boolean": "true or false",
    "integer": "an integer",
    "unsigned": "a non-negative integer",
    "duration": "a number of nanoseconds",
    "list": "a list of strings",
    "mapping": "a mapping",
}


def expected_in_file(kind: Kind, value: Any) -> str:
    """Validate a value from a config file. Return a description of what etcd expects, or an empty string if valid."""
    match kind:
        case "string":
            valid = isinstance(value, str)
        case "urls":
            valid = isinstance(value, str) and (
                not value or all(_URL.fullmatch(url.strip()) for url in value.split(","))
            )
        case "state":
            valid = value in ("", "new", "existing")
        case "boolean":
            valid = isinstance(value, bool)
        case "list":
            valid = isinstance(value, list) and all(isinstance(item, str | None) for item in value)
        case "mapping":
            valid = isinstance(value, dict)
        case _:
            valid = type(value) is int and value in _RANGES.get(kind, _RANGES["integer"])
    return "" if valid else _EXPECTED[kind]


def expected_in_text(name: str, text: str) -> str:
    """Validate the value of a flag or variable. Return a description of what etcd expects, or an empty string if valid."""
    kind = KEYS.get(name)
    if name in flagnames.BOOLEANS:
        return expected_in_file("boolean", parse_bool(text))
    if kind == "duration":
        return "" if _is_duration(text) else "a duration such as 5s"
    if (kind == "unsigned" and text.startswith(("+", "-"))) or (kind == "state" and not text):
        return _EXPECTED[kind]
    if kind in ("integer", "unsigned"):
        return expected_in_file(kind, parse_int(text))
    return expected_in_file(kind, text) if kind in ("urls", "state") else ""


def parse_bool(text: str) -> bool | None:
    """Return the result of ``strconv.ParseBool``, or None for an error."""
    return _BOOLEANS.get(text)


def parse_int(text: str) -> int | None:
    """Return the result of ``strconv.ParseInt`` with base 0, or None for a syntax error. A leading zero means octal."""
    try:
        return int(text, 8 if _OCTAL.fullmatch(text) else 0) if _INTEGER.fullmatch(text) else None
    except ValueError:
        return None


def _is_duration(text: str) -> bool:
    """Return whether ``text`` has the syntax of ``time.ParseDuration``."""
    return _DURATION.fullmatch(text) is not None
