"""The report of ``requorum backup schedule``."""

from dataclasses import dataclass
from typing import Literal

from requorum.base.messages.reasons import HasWarnings, Reason

__all__ = ["BackupSchedule", "Change", "Outcome", "ScheduleFile", "State", "Timer"]

State = Literal["active", "inactive", "absent", "unknown"]
Change = Literal["none", "installed", "updated", "removed"]
Outcome = Literal["none", "running", "succeeded", "warnings", "failed"]


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleFile:
    """A file of a schedule. ``text`` is empty if only root may read the file."""

    path: str
    text: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Timer:
    """The schedule on one machine.

    - ``change``: what the command did or, in a dry run, would do
    - ``next_run``, ``last_run``: times as systemd prints them, in UTC. A run takes a backup only if one is due.
    - ``outcome``: the result of the last run
    - ``message``: what that run said that it did, if it is known
    - ``copied_program``: the path of the requorum that the command copies to the node, if it does
    - ``variables``: the names of the variables that the command puts in the environment file
    - ``archiver``: the state of the service or Deployment that ships the WAL archive
    """

    machine: str
    unit: str
    state: State
    change: Change = "none"
    user: str = ""
    calendar: str = ""
    next_run: str = ""
    last_run: str = ""
    outcome: Outcome = "none"
    files: tuple[ScheduleFile, ...] = ()
    variables: tuple[str, ...] = ()
    message: str = ""
    copied_program: str = ""
    archiver: State = "absent"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSchedule(HasWarnings):
    """The timers of a cluster. ``every`` is the inventory's period in seconds, and ``at`` its time of day."""

    schema: str = "requorum/BackupSchedule/v1"
    cluster: str
    every: float
    at: str = ""
    dry_run: bool = False
    timers: tuple[Timer, ...]
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()
