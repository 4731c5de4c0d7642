"""Inspect the state that earlier runs left behind, before a shutdown or startup."""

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
class PreviousRuns:
    """The state left by earlier shutdowns and startups.

    - ``interrupted``: whether one of them left its lock behind.
    - ``stopped``: the services that they stopped, as ``HOST: NAME``. For a unit that is not enabled, this is the only
      record that it should be running.
    """

    interrupted: bool = False
    stopped: frozenset[str] = frozenset()


def read(survey: Survey, connections: Connections, *, take_over: bool) -> PreviousRuns:
    """Return the state left by earlier runs. Raises Locked if another run is active or a recovery is unfinished."""
    members = [
        recover.planned_member(member, "keep", "", survey, "", "")
        for member in survey.members
        if shutdown.is_manageable(member)
    ]
    last_record = shutdown_record.latest_record(survey.members)
    interrupted, stopped = (
        False,
        set(last_record.stopped if last_record and not last_record.closed_by.endswith(STARTUP) else ()),
    )
    for member in members:
        host = connections[member.host]
        if not (lock_record := lock.read(host, member)):
            continue
        run = lock_record["run"]
        if (
            is_power_run(run)
            and journal.is_run_name(run)
            and (take_over or lock.claim_if_abandoned(host, member, lock_record))
        ):
            interrupted = True
            with contextlib.suppress(OSError, UsageError):
                raw = host.call(files.read_file, Path(member.place.work, run, "plan.json"))
                stopped.update(shutdown.services_stopped_by(codec.decode(raw, Plan)))
        elif not takeover.has_ended(connections, members, run):
            raise lock.locked_error(host, member, lock_record)
    return PreviousRuns(interrupted=interrupted, stopped=frozenset(stopped))
