"""Take a lock from a separate process: ``python locker.py MEMBER.json RUN take|take-over [hold]``.

The process prints "held", or the error's class and message. With ``hold``, it then reads the commands ``check`` and
``release`` from standard input until EOF, and prints each outcome in the same way.
"""

import sys
from collections.abc import Callable
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.hosts.connection import LocalConnection
from requorum.plans.model import PlanMember
from requorum.runs.state import lock
from requorum.survey.evidence import codec

LOCAL = LocalConnection()


def outcome_of(action: Callable[[], object]) -> str:
    """Run ``action`` and return "held", or the error's class and message."""
    try:
        action()
    except RequorumError as err:
        return f"{type(err).__name__}: {err}"
    return "held"


if __name__ == "__main__":
    member = codec.decode(Path(sys.argv[1]).read_bytes(), PlanMember)
    run, how = sys.argv[2], sys.argv[3]
    print(outcome_of(lambda: lock.acquire(LOCAL, member, run, 1, take_over=how == "take-over")), flush=True)
    if sys.argv[4:] == ["hold"]:
        for line in sys.stdin:
            action = {"check": lock.check, "release": lock.release}[line.strip()]
            print(outcome_of(lambda action=action: action(LOCAL, member, run)), flush=True)  # type: ignore[misc]
