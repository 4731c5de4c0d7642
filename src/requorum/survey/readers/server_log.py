"""Read the highest committed index and revision that etcd has logged since its last start. Runs on the hosts.

If the member's data ends before either value, the data was truncated or reverted to an older state. The data dir alone
cannot reveal this. Log lines before the last start are ignored, because they may predate a restore or a rollback.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from pathlib import Path

from requorum.etcd import output
from requorum.hosts.system import commands, files, pod_logs, systemd
from requorum.survey.evidence.leftovers import ServerLogMarks

MAX_LINES = 5000
MAX_BYTES = 4 << 20  # ample: an idle member logs a few lines every five minutes
"""The maximum number of bytes to read from the end of a server log."""
_START = re.compile(
    r"newRaft ([0-9a-f]{1,16}) \[.*commit: (\d{1,18}), applied: \d+, lastindex: (\d+), lastterm: \d+\]$"
)
_PLAIN = re.compile(
    r"^(?:\d\S* \d\S* )?I \| (?:etcdserver: (?:saved snapshot at index |start to snapshot \(applied: )(?P<index>\d{1,18})\b"
    r"|mvcc: finished scheduled compaction at (?P<revision>\d{1,18})\b)"
)
"""The pattern for snapshot and compaction lines in the plain-text log format of etcd 3.4."""
_PLAIN_START = re.compile(r"^(?:raft\d\S* \d\S* )?INFO: (newRaft .*)")
_FIELDS = ("snapshot-index", "local-member-applied-index", "commit-index", "compact-revision")
_RELEVANT_LINE = re.compile("|".join((*_FIELDS, "newRaft")))
_MESSAGES = (
    "finished scheduled compaction",
    "restarting local member",
    "saved snapshot",
    "saved snapshot to disk",
    "triggering snapshot",
)


def read(source: Sequence[str]) -> ServerLogMarks:
    """Return the highest commit index and revision in etcd's server log. Both are 0 if there is no log.

    ``source`` is ``("unit", name)``, ``("pod", namespace, name, container)``, ``("container", engine, name)`` or
    ``("file", path)``.
    """
    if not source:
        return ServerLogMarks()
    kind, *names = source
    if kind == "unit":
        try:
            journal = systemd.read_log(names[0], MAX_LINES)
        except commands.ProgramError as err:
            return ServerLogMarks(unread=f"{systemd.NO_JOURNAL}: {err}")
        return parse(journal.splitlines(), f"the systemd journal of {names[0]}")
    if kind == "container":
        try:
            logged = commands.run([names[0], "logs", f"--tail={MAX_LINES}", names[1]], seconds=30.0)
        except commands.ProgramError as err:
            return ServerLogMarks(unread=f"cannot read the log of container {names[1]}: {err}")
        return parse(f"{logged.out}\n{logged.err}".splitlines(), f"the log of container {names[1]}")
    path = pod_logs.find_newest_log(*names) if kind == "pod" else Path(names[0])
    try:
        end = files.read_tail(path, MAX_BYTES) if path is not None else b""
    except FileNotFoundError:
        end = b""
    except OSError as err:
        return ServerLogMarks(unread=f"{path} cannot be read: {err.strerror}")
    lines = end.decode(errors="replace").splitlines()
    return parse([line.split(" ", 3)[-1] for line in lines] if kind == "pod" else lines, str(path))


def parse(lines: Iterable[str], origin: str) -> ServerLogMarks:
    """Return the highest commit index and revision logged since etcd's last start. Both are 0 if no start is logged."""
    index = revision = member_id = 0
    began_again = False
    for line in lines:
        if line.startswith("{"):
            start, line_index, line_revision = _parse_json_line(line) if _RELEVANT_LINE.search(line) else ("", 0, 0)
        else:
            start, line_index, line_revision = _parse_plain_line(line)
        if match := _START.search(start):
            began_again = began_again or (member_id != 0 and match.group(3) == "0")
            member_id, index, revision = int(match.group(1), 16), int(match.group(2)), 0
        index, revision = max(index, line_index), max(revision, line_revision)
    return (
        ServerLogMarks(member_id=member_id, index=index, revision=revision, where=origin, began_again=began_again)
        if member_id
        else ServerLogMarks()
    )


def _parse_json_line(line: str) -> tuple[str, int, int]:
    """Parse a JSON log line into (raft startup message, index, revision), using only fields that clients cannot forge."""
    try:
        record = json.loads(line)
    except (ValueError, RecursionError):
        return "", 0, 0
    message = record.get("msg")
    if not isinstance(message, str):
        return "", 0, 0
    if message.startswith(output.RAFT_STARTED):
        return message, 0, 0
    if message not in _MESSAGES:
        return "", 0, 0
    numbers = [record.get(name) for name in _FIELDS]
    index, applied, commit, revision = [
        number if isinstance(number, int) and 0 < number < 1 << 63 else 0 for number in numbers
    ]
    return "", max(index, applied, commit), revision


def _parse_plain_line(line: str) -> tuple[str, int, int]:
    if match := _PLAIN_START.match(line):
        return match.group(1), 0, 0
    if match := _PLAIN.match(line):
        return "", int(match.group("index") or 0), int(match.group("revision") or 0)
    return "", 0, 0
