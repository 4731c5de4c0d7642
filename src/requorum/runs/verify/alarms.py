"""Parse etcd's alarms and explain how to clear them. etcd rejects writes while an alarm is active."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

NOSPACE, CORRUPT = "NOSPACE", "CORRUPT"
_KINDS = {1: NOSPACE, 2: CORRUPT}
LONG_TIMEOUT = "--command-timeout=1h"
"""The etcdctl timeout flag for slow requests. The default of 5 s can expire while etcd is still working."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Alarm:
    """An active alarm. It stays active even if the member that raised it leaves the cluster."""

    kind: str
    member_id: int


def parse(response: Mapping[str, Any]) -> tuple[Alarm, ...]:
    """Parse the JSON output of ``etcdctl alarm list``."""
    return tuple(
        Alarm(
            kind=_KINDS.get(int(alarm.get("alarm", 0)), str(alarm.get("alarm"))),
            member_id=int(alarm.get("memberID", 0)),
        )
        for alarm in response.get("alarms") or ()
    )


def explain(alarms: Sequence[Alarm], names: Mapping[int, str], etcdctl: str, revision: int) -> str:
    """Explain why the cluster rejects writes and how to fix it. Return an empty string if no alarm is active.

    - ``names``: the names of the current members, by ID.
    - ``etcdctl``: the etcdctl command with the flags to connect to a member.
    - ``revision``: the revision to compact to.
    """
    corrupt = [alarm for alarm in alarms if alarm.kind != NOSPACE]
    if corrupt:
        return (
            f"etcd rejects all writes: {_describe(corrupt, names)}. The serving members were compared and have "
            "the same data. requorum never disarms this alarm. Check the data against a backup or another "
            f"disk, then run `{etcdctl} alarm disarm`"
        )
    if alarms:
        slow = f"{etcdctl} {LONG_TIMEOUT}"  # per member: defrag --cluster moves on to the next one after a timeout
        return (
            f"etcd rejects all writes because a db reached its quota: {_describe(alarms, names)}. Run "
            "`requorum maintain` to free space, or run these commands in order: "
            f"`{slow} compact --physical {revision}`, `{slow} defrag --cluster`, `{slow} alarm disarm`. If the "
            "alarm returns, raise quota-backend-bytes, restart the members one at a time, and disarm it again"
        )
    return ""


def _describe(alarms: Sequence[Alarm], names: Mapping[int, str]) -> str:
    """Describe the active alarms and the members that raised them."""
    labels = [
        f"{alarm.kind} (raised by {names.get(alarm.member_id) or f'former member {alarm.member_id:x}'})"
        for alarm in alarms
    ]
    return f"the alarm{'s' if len(labels) > 1 else ''} {', '.join(labels)} {'are' if len(labels) > 1 else 'is'} active"
