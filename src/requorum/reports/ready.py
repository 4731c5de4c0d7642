"""The report that ``requorum check --ready`` prints and saves in the state directory."""

from dataclasses import dataclass
from typing import Literal

from requorum.inventory.inventory import Accepted
from requorum.reports.backup_freshness import RestoreWork
from requorum.runs.manual_recovery import Section
from requorum.verdict.model import Finding

__all__ = ["Ready", "ReadyHost", "RestoreEstimate"]

State = Literal["ok", "warning", "critical"]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadyHost:
    """The readiness of one host.

    - ``passed``: the names of the checks that passed
    - ``facts``: configuration details by label, for reference when the host is down
    """

    name: str
    passed: tuple[str, ...]
    facts: dict[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreEstimate:
    """The estimated ``seconds`` of a recovery from ``store``, which assume a replay at ``entries_per_second``."""

    seconds: int
    store: str
    work: RestoreWork
    entries_per_second: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Ready:
    """A report on whether this machine could recover the cluster.

    - ``at``, ``by``: when the check ran (UTC), and who ran it
    - ``seconds``: the estimated duration of a recovery from the members' disks, or 0 if unknown
    - ``restore``: the estimate for a recovery from a store, or None if no usable backup was found
    - ``losses``: the data that would be lost if each kind of disaster happened now
    - ``runbook``: instructions for recovering without requorum; empty if any member's setup is unknown
    """

    schema: str = "requorum/Ready/v1"
    cluster: str
    at: str
    by: str
    state: State
    hosts: tuple[ReadyHost, ...]
    findings: tuple[Finding, ...]
    accepted: tuple[Accepted, ...]
    seconds: int
    losses: dict[str, str]
    runbook: tuple[Section, ...]
    restore: RestoreEstimate | None = None
