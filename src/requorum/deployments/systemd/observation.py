"""Find the settings that a unit's etcd really had, for a unit whose text does not show them.

The sources are the running process, etcd's start-up messages in the journal, and the membership in the data dir. All
describe an earlier start, so the caller must check that they still apply.
"""

import contextlib
import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import msgspec

from requorum.base.serialization import decoding
from requorum.base.shell.expansion import UNKNOWN
from requorum.deployments import flagnames, hostfile, settings
from requorum.deployments.systemd.values import Observation
from requorum.deployments.wrappers import programs
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files, net, systemd
from requorum.hosts.system.systemd import Unit

_SECRETS = ("auth-token", "discovery-password", "discovery-token", "discovery-user", "discovery", "discovery-proxy")
_MAX_PROCESSES = 32
_RECORD = "requorum-observed.json"
_MAX_LINES = 600
_START_LINES = (
    "recognized and used environment variable|Running: |starting an etcd server|oad(ing|ed) server configuration"
    "|(peer|[Cc]lient) ?TLS|embed: (name|data dir|dedicated WAL dir|.*advertise .* URLs) = |embed: force new cluster"
    "|etcdserver: starting member|membership: added member"
)
_PLAIN_NAMES = {
    "name": "name",
    "data dir": "data-dir",
    "dedicated WAL dir": "wal-dir",
    "advertise client URLs": "advertise-client-urls",
    "initial advertise peer URLs": "initial-advertise-peer-urls",
}
"""The labels in etcd 3.4's default log format."""
_JSON_NAMES = (*_PLAIN_NAMES.values(), "initial-cluster-state", "quota-backend-bytes", "force-new-cluster")
_CLIENT_TLS = ("cert-file", "key-file", "trusted-ca-file")


def observe(host: Connection, unit: Unit) -> Observation | None:
    """Return the settings of the unit's latest start, or None if nothing shows them."""
    if running := from_process(host, unit.main_pid):
        return running
    for directory in systemd.fence_dirs(unit.name) if unit.fenced_by else ():
        with contextlib.suppress(OSError, msgspec.DecodeError):
            return decoding.from_json(hostfile.read(host, directory / _RECORD), Observation)
    script = 'journalctl "_SYSTEMD_UNIT=$1" --reverse --all --no-pager -o json | grep -E -m "$2" "$3"'
    return from_journal(
        host, programs.output_of(host, "sh", "-c", script, "sh", unit.name, f"{_MAX_LINES}", _START_LINES)
    )


def keep(host: Connection, unit: str, observed: Observation) -> None:
    """Store an observation beside the fence, because fencing ends the process and a reboot may empty the journal."""
    directory = host.call(systemd.choose_fence_dir, unit)
    host.call(files.make_dir, directory, 0o755)
    host.call(files.write_durably, directory / _RECORD, msgspec.json.encode(observed))


def discard(host: Connection, unit: str) -> None:
    """Remove the file that :func:`keep` wrote."""
    directory = host.call(systemd.choose_fence_dir, unit)
    host.call(files.remove_created, directory / _RECORD)
    host.call(files.remove_if_empty, directory)


def _public(values: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Return the settings that may be stored in plans and reports."""
    return tuple(
        (name, value)
        for name, value in values.items()
        if name in flagnames.KNOWN and name not in _SECRETS and value.isprintable()
    )


def from_process(host: Connection, main_pid: int) -> Observation | None:
    """Return the settings of the etcd that is the process ``main_pid``, or one of its descendants."""
    pids = [str(main_pid)] if main_pid else []
    for pid in pids:
        with contextlib.suppress(OSError, ValueError, IndexError):  # the process may exit at any time
            program = str(host.call(files.resolve, Path(f"/proc/{pid}/exe"))).removesuffix(" (deleted)")
            if programs.is_etcd(host, program):
                return _read_process(host, int(pid), program)
        children = programs.output_of(host, "sh", "-c", 'grep -ls "^PPid:.$1$" /proc/[0-9]*/status; true', "sh", pid)
        pids.extend(re.findall(r"\d+", children)[: _MAX_PROCESSES - len(pids)])
    return None


def _read_process(host: Connection, pid: int, program: str) -> Observation | None:
    def read(path: str) -> str:
        return hostfile.decode(hostfile.read(host, path))

    process = f"/proc/{pid}"
    argv = read(f"{process}/cmdline").removesuffix("\0").split("\0")
    entries = programs.output_of(host, "grep", "-az", "^ETCD_", f"{process}/environ")  # the rest stays on the host
    variables = dict(entry.partition("=")[::2] for entry in entries.split("\0"))
    values = settings.from_variables(variables) | settings.from_flags(argv)
    ticks = int(read(f"{process}/stat").rpartition(")")[2].split()[19])
    booted = int(read("/proc/stat").partition("\nbtime ")[2].split()[0]) + 1  # btime is rounded down
    directory = str(host.call(files.resolve, Path(f"{process}/cwd")))
    user = read(f"{process}/status").partition("\nUid:")[2].split()[0]
    if settings.stray_argument(argv) or not read(f"{process}/cmdline"):  # a proxy, or it has exited meanwhile
        return None
    return Observation(
        source="process",
        values=_public(values),
        program=program,
        directory=directory,
        user=user,
        pid=pid,
        started=booted + ticks / 100,
    )


def is_host_path(host: Connection, observed: Observation, path: str) -> bool:
    """Return whether etcd's ``path`` appears to be the same on the host. An opaque wrapper may change the root."""
    path = os.path.join(observed.directory, path)
    if not os.path.isabs(path):
        return False
    identify = ("stat", "-Lc", "%d:%i")
    if observed.pid and (inode := programs.output_of(host, *identify, f"/proc/{observed.pid}/root{path}")):
        return inode == programs.output_of(host, *identify, path)
    parent = Path(path).parent  # the data dir itself may have been deleted
    return host.call(files.check_exists, parent if parent.name else Path(path))


def from_journal(host: Connection, output: str) -> Observation | None:
    """Return the settings of the latest start in the output of ``journalctl --reverse -o json``."""
    starts: dict[str, list[dict[str, Any]]] = {}
    for entry in filter(None, map(_json_object, output.splitlines())):
        start = entry.get("_SYSTEMD_INVOCATION_ID") or (entry.get("_BOOT_ID"), entry.get("_PID"))
        starts.setdefault(str(start), []).insert(0, entry)
    logged = [(entries, *_logged_settings(entries)) for entries in starts.values()]
    # A start that is in progress, or whose first lines were rotated away, shows only some of its settings.
    complete = [(entries, values, program) for entries, values, program in logged if values]
    if not complete:
        return None
    entries, values, program = complete[0]
    if not program:  # etcd 3.4 logs its client certificate only once it has opened its data
        earlier = next((other for _, other, _ in complete if "cert-file" in other), {})
        values = {name: earlier[name] for name in _CLIENT_TLS if name in earlier} | values
    candidates = [program, str(entries[-1].get("_EXE", ""))]
    binary = next((path for path in candidates if path.startswith("/") and programs.is_etcd(host, path)), "")
    if not binary:
        binary = str(host.call(commands.find_executable, "etcd", commands.PATH.split(":")) or "")
    microseconds = str(entries[0].get("__REALTIME_TIMESTAMP"))
    return Observation(
        source="journal",
        values=_public(values),
        program=binary if programs.is_etcd(host, binary) else "",
        user=str(entries[-1].get("_UID", "")),
        started=int(microseconds) / 1e6 if microseconds.isdecimal() else 0.0,
    )


def _json_object(text: str) -> dict[str, Any]:
    try:
        value = json.loads(text)
    except (ValueError, RecursionError):
        return {}
    return value if isinstance(value, dict) else {}


def _logged_settings(entries: Sequence[Mapping[str, Any]]) -> tuple[dict[str, str], str]:
    """Return the settings that one start logged, and its program. Return no settings if the log is incomplete.

    etcd 3.5 and later log their variables and arguments. etcd 3.4 logs its variables and the main resulting values.
    """
    variables: dict[str, str] = {}
    resulting: dict[str, str] = {}
    argv: list[str] = []
    member_id = ""
    for entry in entries:
        line = str(entry.get("MESSAGE"))
        fields = _json_object(line[max(line.find("{"), 0) :])
        if "variable-name" in fields:
            variables[str(fields["variable-name"])] = str(fields.get("variable-value", ""))
        elif match := re.search(r"used environment variable (\w+)=(.*)", line):
            variables[match[1]] = match[2]
        elif match := re.search(r"etcdserver: starting member (\w+)", line):
            member_id = match[1]  # at its very first start, 3.4 logs its peer URLs only as part of the membership
        elif match := re.search(rf"added member {member_id} \[(.*)\]", line):
            resulting["initial-advertise-peer-urls"] = match[1].replace(" ", ",")
        elif isinstance(fields.get("args"), list):
            argv = [str(word) for word in fields["args"]]
        else:
            resulting.update(_resulting_values(line, fields))
    given, program = settings.from_variables(variables) | settings.from_flags(argv), "".join(argv[:1])
    if config := resulting.get("config-file") or given.get("config-file"):
        return {"config-file": config}, program
    if not (argv or "advertise-client-urls" in resulting):
        return {}, program
    if argv:
        resulting = {name: value for name, value in resulting.items() if name in _PLAIN_NAMES.values()}
    else:  # journald records the command line without quotes, and may record that of the wrapper
        recorded = settings.from_flags(str(entries[-1].get("_CMDLINE", "")).split())
        given = recorded | given if recorded.get("data-dir") == resulting.get("data-dir") else given
    return {name: value for name, value in resulting.items() if value} | given, program


def _resulting_values(line: str, fields: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    if "starting an etcd server" in line:
        for name in _JSON_NAMES:
            value = fields.get(name) or ""
            yield name, ",".join(map(str, value)) if isinstance(value, list) else str(value)
    elif "server configuration" in line:
        yield "config-file", str(fields.get("path") or line.partition(' from "')[2].partition('"')[0])
    elif match := re.search(r"cert = ([^,]*), key = ([^,]*), trusted-ca = ([^,]*),", line):
        prefix = "peer-" if re.search("peer ?TLS", line) else ""
        yield from zip((prefix + name for name in _CLIENT_TLS), match.groups(), strict=True)
    elif (match := re.search(r"embed: ([\w ]+) = (.*)", line)) and match[1] in _PLAIN_NAMES:
        yield _PLAIN_NAMES[match[1]], match[2]
    elif "embed: force new cluster" in line:
        yield "force-new-cluster", "true"


def fits(written: str, value: str) -> bool:
    """Return whether a partly computed value can result in ``value``."""
    first, *rest = written.split(UNKNOWN)
    return value.startswith(first) and value.endswith(rest[-1]) if rest else value == written


def from_membership(host: Connection, written: Mapping[str, str]) -> Observation | None:
    """Return the member's name and URLs from the member records in its db and WAL.

    The records are searched as text, so that damaged files and hosts without Python also work. That finds outdated
    records too, so exactly one identity must have an address of this host and fit the ``written`` settings.
    """
    data_dir = written.get("data-dir", "")
    wal_dir = written.get("wal-dir") or f"{data_dir}/member/wal"
    if UNKNOWN in data_dir + wal_dir or not (os.path.isabs(data_dir) and os.path.isabs(wal_dir)):
        return None
    script = 'LC_ALL=C grep -ahos "$1" "$2"/member/snap/db "$3"/*.wal | sort -u | head -n 200'
    output = programs.output_of(host, "sh", "-c", script, "sh", '{"id":[0-9]*,"peerURLs":[^}]*}', data_dir, wal_dir)
    found = set()
    for url, name in set(re.findall(r'"peerURLs":\["([^"]+)"\][^\n]*?"name":"([^"]+)"', output)):
        if fits(written.get("name", "default"), name) and fits(written.get("initial-advertise-peer-urls", ""), url):
            with contextlib.suppress(ValueError):
                if host.call(net.find_local_names, [urlsplit(url).hostname or ""]):
                    found.add((name, url))
    if len(found) != 1:
        return None
    ((name, url),) = found
    values = {"name": name, "initial-advertise-peer-urls": url}
    # A WAL's records have no client URLs. Scripts nearly always compute one address, and use it for both.
    address = urlsplit(url).netloc.rpartition(":")[0]
    recorded = set(re.findall(rf'"{re.escape(url)}"\][^\n]*?"clientURLs":\["([^"]+)"', output))
    assumed = re.sub(f"//{UNKNOWN}+:", lambda _: f"//{address}:", written.get("advertise-client-urls", ""))
    values["advertise-client-urls"] = recorded.pop() if len(recorded) == 1 else assumed
    return Observation(source="membership", values=_public(values))
