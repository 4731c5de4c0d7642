"""What a shutdown or a startup finds of the runs before it."""

import contextlib
from dataclasses import dataclass
from pathlib import Path

from requorum.errors import UsageError
from requorum.evidence import codec
from requorum.evidence.model import STARTUP, Survey, is_power_run
from requorum.hosts.connection import Connections
from requorum.hosts.system import files
from requorum.procedures import recover, shutdown
from requorum.procedures.model import Plan
from requorum.run.state import journal, lock, takeover
from requorum.verdict.cluster import shutdown_record


@dataclass(frozen=True, slots=True, kw_only=True)
class Earlier:
    """``interrupted``: a shutdown or a startup has left its lock. ``ran`` is what they stopped, as ``HOST: NAME``: of a unit that
    is not enabled, nothing else tells that it is to run."""

    interrupted: bool = False
    ran: frozenset[str] = frozenset()


def look(survey: Survey, connections: Connections, *, take_over: bool) -> Earlier:
    """Raises Locked while another run is at work, or a recovery has not ended."""
    members = [
        recover.planned_member(one, "keep", "", survey, "", "") for one in survey.members if shutdown.understood(one)
    ]
    last = shutdown_record.newest(survey.members)
    interrupted, ran = False, set(last.stopped if last and not last.closed_by.endswith(STARTUP) else ())
    for member in members:
        host = connections[member.host]
        if not (held := lock.read(host, member)):
            continue
        run = held["run"]
        if is_power_run(run) and journal.is_run_name(run) and (take_over or lock.abandoned(host, member, held)):
            interrupted = True
            with contextlib.suppress(OSError, UsageError):
                raw = host.call(files.read_file, Path(member.place.work, run, "plan.json"))
                ran.update(shutdown.stopped_by(codec.decode(raw, Plan)))
        elif not takeover.is_over(connections, members, run):
            raise lock.of_another(host, member, held)
    return Earlier(interrupted=interrupted, ran=frozenset(ran))
