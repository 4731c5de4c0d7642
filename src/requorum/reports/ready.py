"""The report that ``requorum check --ready`` prints and saves in the state directory."""

from dataclasses import dataclass

from requorum.inventory.inventory import Accepted
from requorum.proof.check import State
from requorum.run.manual_recovery import Section
from requorum.verdict.model import Finding

__all__ = ["Ready", "ReadyHost"]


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
class Ready:
    """A report on whether this machine could recover the cluster.

    - ``at``, ``by``: when the check ran (UTC), and who ran it
    - ``seconds``: the estimated duration of a recovery, or 0 if unknown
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
