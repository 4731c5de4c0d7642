"""What ``requorum check --ready`` answers, and keeps in the state folder."""

from dataclasses import dataclass

from requorum.inventory.inventory import Accepted
from requorum.proof.check import State
from requorum.run.manual_recovery import Section
from requorum.verdict.model import Finding


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadyHost:
    """A host: what was tried there and ``passed``, and ``facts`` for the day when it cannot be asked, by what each is called."""

    name: str
    passed: tuple[str, ...]
    facts: dict[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Ready:
    """Whether a recovery could be carried out from this machine, ``at`` a time (UTC).

    ``seconds`` is an estimate of it, 0 where there is none; ``losses`` say what each kind of disaster would cost now.
    ``runbook`` is the recovery without requorum; empty unless every member is known well enough.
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
