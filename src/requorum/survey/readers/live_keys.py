"""List the keys that a running member still has from an earlier revision. Runs on the member's host.

Keys are requested in pages. etcd loads the values even for a keys-only request, so one large request could exhaust the
memory of a live member.
"""

from __future__ import annotations

import base64
import contextlib
import os
import time
from collections.abc import Callable, Sequence
from typing import Tuple

from requorum.etcd.messages import KeyValue
from requorum.etcd.mvcc.surviving_keys import hash_content, hash_live_keys
from requorum.hosts.credentials import Credentials
from requorum.hosts.etcd_programs import client
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import commands
from requorum.hosts.timeouts import time_limit

LIST_SECONDS = 30.0
"""The time limit for listing a running member's keys. Any remaining keys are left out of the db comparison."""
PAGE_SECONDS = 10.0
PAGE_SIZE = 1000
VALUE_SECONDS = 10.0
"""The time limit for reading values. Any remaining keys are compared by name and revision."""
VALUE_PAGE_SIZE = 100
MAX_KEYS = 50_000
"""The maximum number of a running member's keys to compare with a stopped member's db. The newest are chosen."""
_Key = Tuple[int, int, bytes]
"""A key's create revision, mod revision and name."""


@time_limit(3 * (LIST_SECONDS + PAGE_SECONDS + client.LOGIN_SECONDS + 2) + 10)
def surviving_hashes(
    binaries: Binaries,
    flags: Sequence[str],
    revision: int,
    key: str,
    login: Credentials | None = None,
    *,
    compacted: int = 0,
    with_values: bool = False,
) -> tuple[bytes, bool]:
    """Return hashes of the etcd keys that a running member had at ``revision``, and whether the list is complete.

    If the revision has been compacted, fall back to the keys at the revision ``compacted``, which are those that the db
    file has, or else to the current keys. Those created after ``revision`` are omitted. ``key`` is the secret for the
    hash function (see :mod:`requorum.etcd.mvcc.surviving_keys`).
    """
    rows: list[_Key] = []
    contents: dict[bytes, bytes] = {}

    def add_key(record: KeyValue) -> None:
        if record.create_revision <= revision:
            rows.append((record.create_revision, record.mod_revision, record.key))

    def add_value(record: KeyValue) -> None:
        if record.mod_revision <= revision:
            contents[record.key] = hash_content(record, key)

    listed_at = max(revision, compacted)
    try:
        complete = _visit(binaries, flags, login, listed_at, add_key) and listed_at == revision
    except commands.ProgramError:
        rows.clear()
        listed_at, complete = 0, False
        _visit(binaries, flags, login, listed_at, add_key)
    if with_values:
        with contextlib.suppress(commands.ProgramError):  # the names can still be compared
            _visit(binaries, flags, login, listed_at, add_value, with_values=True)
    return hash_live_keys(sorted(rows)[-MAX_KEYS:], revision, key, contents), complete and len(rows) <= MAX_KEYS


def _visit(
    binaries: Binaries,
    flags: Sequence[str],
    login: Credentials | None,
    revision: int,
    add: Callable[[KeyValue], None],
    *,
    with_values: bool = False,
) -> bool:
    """Pass each record at ``revision``, or each current one if that is 0, to ``add``. Return whether all were read."""
    size, seconds = (VALUE_PAGE_SIZE, VALUE_SECONDS) if with_values else (PAGE_SIZE, LIST_SECONDS)
    get = ["get", "--from-key", f"--limit={size}", f"--rev={revision}", *([] if with_values else ["--keys-only"])]
    last, deadline = b"", time.monotonic() + seconds
    while True:
        args = [*get, "--", os.fsdecode(last)]
        page = client.ctl_json(binaries, list(flags), args, seconds=PAGE_SECONDS, login=login).get("kvs") or []
        for kv in page:
            name, value = base64.b64decode(kv["key"]), base64.b64decode(kv.get("value", ""))
            if name != last:  # each page repeats the last key of the previous page
                created, changed = int(kv["create_revision"]), int(kv["mod_revision"])
                add(KeyValue(name, created, changed, int(kv.get("version", 0)), value, int(kv.get("lease", 0))))
            last = name
        if len(page) < size:
            return True
        if time.monotonic() > deadline or b"\0" in last:  # a command argument cannot contain NUL
            return False
