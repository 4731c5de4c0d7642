"""List the keys that a running member still has from an earlier revision. Runs on the member's host.

Keys are requested in pages. etcd loads the values even for a keys-only request, so one large request could exhaust the
memory of a live member.
"""

from __future__ import annotations

import base64
import os
import time
from collections.abc import Sequence
from typing import Tuple

from requorum.etcd import client
from requorum.etcd.binaries import Binaries
from requorum.etcdfiles.mvcc.surviving_keys import hash_live_keys
from requorum.hosts.credentials import Credentials
from requorum.hosts.system import commands
from requorum.hosts.timeouts import time_limit

LIST_SECONDS = 30.0
"""The time limit for listing a running member's keys. Any remaining keys are left out of the db comparison."""
PAGE_SECONDS = 10.0
PAGE_SIZE = 1000
MAX_KEYS = 50_000
"""The maximum number of a running member's keys to compare with a stopped member's db. The newest are chosen."""
_Key = Tuple[int, int, bytes]
"""A key's create revision, mod revision and name."""


@time_limit(2 * (LIST_SECONDS + PAGE_SECONDS + client.LOGIN_SECONDS + 2) + 10)
def surviving_hashes(
    binaries: Binaries, flags: Sequence[str], revision: int, key: str, login: Credentials | None = None
) -> tuple[bytes, bool]:
    """Return hashes of the etcd keys that a running member had at ``revision``, and whether the list is complete.

    If the revision has been compacted, fall back to the current keys, omitting those created after ``revision``. Values
    are not hashed. ``key`` is the secret for the hash function (see :mod:`requorum.etcdfiles.mvcc.surviving_keys`).
    """
    try:
        rows, complete = _list_keys(binaries, flags, [f"--rev={revision}"], login)
    except commands.ProgramError:
        rows, complete = _list_keys(binaries, flags, [], login)[0], False
    rows = sorted(row for row in rows if row[0] <= revision)
    return hash_live_keys(rows[-MAX_KEYS:], revision, key), complete and len(rows) <= MAX_KEYS


def _list_keys(
    binaries: Binaries, flags: Sequence[str], extra_args: Sequence[str], login: Credentials | None
) -> tuple[list[_Key], bool]:
    """List a running member's etcd keys page by page. Return them in order, and whether the list is complete."""
    rows: list[_Key] = []
    last, deadline = b"", time.monotonic() + LIST_SECONDS
    while True:
        args = ["get", "--from-key", "--keys-only", f"--limit={PAGE_SIZE}", *extra_args, "--", os.fsdecode(last)]
        page = client.ctl_json(binaries, list(flags), args, seconds=PAGE_SECONDS, login=login).get("kvs") or []
        page_rows = [(int(kv["create_revision"]), int(kv["mod_revision"]), base64.b64decode(kv["key"])) for kv in page]
        rows += [row for row in page_rows if row[2] != last]  # each page repeats the last key of the previous page
        if len(page) < PAGE_SIZE:
            return rows, True
        last = page_rows[-1][2]
        if time.monotonic() > deadline or b"\0" in last:  # a command argument cannot contain NUL
            return rows, False
