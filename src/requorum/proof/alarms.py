"""etcd's alarms: while one stands, etcd refuses every write. What each means, and the way out of it. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

NOSPACE, CORRUPT = "NOSPACE", "CORRUPT"
_KINDS = {1: NOSPACE, 2: CORRUPT}
LONG_TIMEOUT = "--command-timeout=1h"
"""For requests whose time grows with the db. By default etcdctl gives up after 5 s, while the member keeps working."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Alarm:
    """An alarm that stands. The member that raised it may have left the cluster since: the alarm stays."""

    kind: str
    member_id: int


def read(answer: Mapping[str, Any]) -> tuple[Alarm, ...]:
    """What ``etcdctl alarm list`` answers."""
    return tuple(
        Alarm(
            kind=_KINDS.get(int(alarm.get("alarm", 0)), str(alarm.get("alarm"))),
            member_id=int(alarm.get("memberID", 0)),
        )
        for alarm in answer.get("alarms") or ()
    )


def way_out(alarms: Sequence[Alarm], names: Mapping[int, str], etcdctl: str, revision: int) -> str:
    """Why the cluster refuses writes, and what to type; empty where no alarm stands.

    ``names`` are the members of now by their ids, ``etcdctl`` is the command line that asks one of them, ``revision`` the
    one to compact to.
    """
    corrupt = [alarm for alarm in alarms if alarm.kind != NOSPACE]
    if corrupt:
        return (
            f"etcd refuses every write: {_raised(corrupt, names)}. The members that serve were compared and hold the same "
            f"data. requorum never disarms this alarm: look whether that data is right (a backup, another disk), then type: "
            f"`{etcdctl} alarm disarm`"
        )
    if alarms:
        slow = f"{etcdctl} {LONG_TIMEOUT}"  # per member: defrag --cluster moves on to the next one after a timeout
        return (
            f"etcd refuses every write: {_raised(alarms, names)}, a db has used up its quota. requorum maintain "
            f"makes room; or type, in this order: "
            f"`{slow} compact --physical {revision}`, `{slow} defrag --cluster`, `{slow} alarm disarm`. If the alarm comes back, "
            f"raise quota-backend-bytes, restart the members one after the other, and disarm it again"
        )
    return ""


def _raised(alarms: Sequence[Alarm], names: Mapping[int, str]) -> str:
    """Which alarms stand, and who raised them."""
    who = [
        f"{alarm.kind} of {names.get(alarm.member_id) or f'{alarm.member_id:x}, which is no member any more'}"
        for alarm in alarms
    ]
    return f"the alarm{'s' if len(who) > 1 else ''} {', '.join(who)} {'stand' if len(who) > 1 else 'stands'}"
