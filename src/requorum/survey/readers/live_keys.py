"""What a member that runs still serves of an earlier time. Runs on its host.

It is asked for few keys at a time: for a key alone etcd reads its value as well, and all of them together might cost a member
that serves its memory.
"""

from __future__ import annotations

import base64
import os
import time
from collections.abc import Sequence
from typing import Tuple

from requorum.etcd import client
from requorum.etcd.binaries import Binaries
from requorum.etcdfiles.mvcc.surviving_keys import of_keys
from requorum.hosts.credentials import Credentials
from requorum.hosts.system import commands
from requorum.hosts.timeouts import time_limit

SECONDS = 30.0
"""What has not come by then is not compared."""
PAGE_SECONDS = 10.0
PAGE = 1000
MOST_KEYS = 50_000
"""So many are compared, those that were created last."""
_Key = Tuple[int, int, bytes]
"""The revisions of its creation and of its last change, and its name."""


@time_limit(2 * (SECONDS + PAGE_SECONDS + client.LOGIN_SECONDS + 2) + 10)
def remnants(
    binaries: Binaries, flags: Sequence[str], revision: int, key: str, login: Credentials | None = None
) -> tuple[bytes, bool]:
    """What a member that runs still serves of the time up to a revision, by its keys alone, and whether that is all that lived
    then: it is asked for that time, unless it was compacted since. As in :mod:`requorum.etcdfiles.mvcc.surviving_keys`."""
    try:
        rows, whole = _keys(binaries, flags, [f"--rev={revision}"], login)
    except commands.ProgramError:
        rows, whole = _keys(binaries, flags, [], login)[0], False
    rows = sorted(row for row in rows if row[0] <= revision)
    return of_keys(rows[-MOST_KEYS:], revision, key), whole and len(rows) <= MOST_KEYS


def _keys(
    binaries: Binaries, flags: Sequence[str], more: Sequence[str], login: Credentials | None
) -> tuple[list[_Key], bool]:
    """The keys in their order, and whether they are all."""
    rows: list[_Key] = []
    last, deadline = b"", time.monotonic() + SECONDS
    while True:
        words = ["get", "--from-key", "--keys-only", f"--limit={PAGE}", *more, "--", os.fsdecode(last)]
        page = client.ctl_json(binaries, list(flags), words, seconds=PAGE_SECONDS, login=login).get("kvs") or []
        found = [(int(kv["create_revision"]), int(kv["mod_revision"]), base64.b64decode(kv["key"])) for kv in page]
        rows += [row for row in found if row[2] != last]  # a page begins with the key that the one before ended with
        if len(page) < PAGE:
            return rows, True
        last = found[-1][2]
        if time.monotonic() > deadline or b"\0" in last:  # no argument can hold that
            return rows, False
