"""Find deletions that etcd may have applied without checking permissions.

In etcd 3.4 and up to 3.5.35, a member that applies a NOSPACE alarm stops checking permissions (``Alarm`` in
etcdserver/apply.go). The checks return when the alarm is disarmed or the member restarts (``restoreAlarms`` in
server.go). The WAL records neither restarts nor the patch release, so a replay may not repeat what a client saw.
"""

import contextlib
from typing import Iterable, Optional

from requorum.etcd.messages import Entry
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import permissions, requests, simulate


def first_deletion(entries: Iterable[Entry], facts: Optional[DbFacts] = None) -> int:
    """Return the index of the first such deletion in the entries that follow a db or an empty store, or 0.

    Only a db from etcd 3.6 or later is exempt.
    """
    if facts and facts.storage_version:  # only etcd 3.6 and later store one
        return 0
    enabled = bool(facts and facts.auth_enabled)
    full = {alarm.member_id for alarm in (facts.alarms if facts else ()) if alarm.kind == "NOSPACE"}
    policy = permissions.read_policy(facts) if facts and enabled else None
    for entry in entries:
        with contextlib.suppress(WireError):
            request = requests.request_of(entry)
            if isinstance(request, requests.AlarmChange):
                if request.kind == "NOSPACE":
                    (full.add if request.raised else full.discard)(request.member_id)
            elif requests.may_reject_writes(request) and not permissions.is_query(entry):
                enabled, policy = enabled or requests.auth_field(entry) == requests.AUTH_ENABLE, None
            elif full and enabled and _depends_on_check(entry, request, policy):
                return entry.index
    return 0


def _depends_on_check(entry: Entry, request: requests.Request, policy: Optional[permissions.Policy]) -> bool:
    """Return whether a request is a write that the alarm allows, but that a permission check may deny."""
    outermost = (*request.success, *request.failure) if isinstance(request, requests.Txn) else (request,)
    if not simulate.possible_writes([entry]) or any(isinstance(op, requests.Put) for op in outermost):
        return False
    if policy is None:
        return permissions.sender(entry)[0] != b"root"
    return not policy.permits(entry, request, lambda _: [b""])  # the empty key stands for a lease's unknown keys
