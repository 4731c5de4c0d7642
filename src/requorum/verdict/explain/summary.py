"""Summarize a verdict: the action, the loss, the confidence and the age of the data."""

import datetime
from dataclasses import dataclass
from typing import Literal

from requorum.evidence.model import Survey
from requorum.verdict import model
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import describe_source, loss_text
from requorum.verdict.loss.quorum_proof import start_loss
from requorum.verdict.model import Loss, Source, Verdict
from requorum.verdict.rules import why_of

Sureness = Literal["proven", "probable", "unproven", "undecided", "seen"]
_QUICK = "based on a quick survey; add --verify to read every file in full"


@dataclass(frozen=True, slots=True, kw_only=True)
class Brief:
    """The headline of a verdict. Fields that do not apply are empty.

    - ``description``: the recommended action, or the problem if there is no recommendation.
    - ``confidence``: how certain the verdict is. "seen" means that the state was observed directly.
    - ``reason``: the explanation for ``confidence``.
    """

    what: str
    loss: str = ""
    sure: Sureness
    because: str
    age: str = ""


def brief(survey: Survey, verdict: Verdict, named: Source | None = None) -> Brief:
    """Summarize a verdict. If the operator has chosen a source, summarize the rebuild from that source instead."""
    if source := named or (verdict.source if verdict.kind == model.REBUILD else None):
        description = f"rebuild from {describe_source(source)}" + (f' (you chose "{source.id}")' if named else "")
        return _of_recovery(survey, verdict, description, source, source.modified)
    if verdict.start is not None:
        started, excluded = verdict.start.members, ", ".join(member.member for member in verdict.start.left_behind)
        description = f"no restore is needed: start {', '.join(started)}" + (excluded and f", but not {excluded}")
        times = [
            member.readable_db.modified for member in survey.members if member.name in started and member.readable_db
        ]
        return _of_recovery(survey, verdict, description, None, max(times, default=""))
    if verdict.kind == model.UNDECIDED:
        loss = "not known yet; do not change any disk"
        return Brief(what=verdict.summary, loss=loss, sure="undecided", because=why_of(verdict.rule_code))
    no_source = verdict.kind == model.NOTHING
    return Brief(
        what=verdict.summary if no_source else f"the cluster is running: {verdict.summary}",
        loss="all writes since your latest backup" if no_source else "",
        sure="probable" if verdict.probable else "seen",
        because=_QUICK if verdict.probable else why_of(verdict.rule_code),
    )


def _of_recovery(survey: Survey, verdict: Verdict, what: str, source: Source | None, modified: str) -> Brief:
    loss = source.loss if source else start_loss(verdict.basis)
    confidence, reason = _sure(verdict, loss)
    text = loss_text(loss) + rolled_back.exception(rolled_back.not_in(survey, source))
    return Brief(what=what, loss=text, sure=confidence, because=reason, age=_age(modified, survey.at))


def _sure(verdict: Verdict, loss: Loss) -> tuple[Sureness, str]:
    proof = verdict.basis
    if loss.unproven or not loss.known or proof is None:
        return "unproven", loss.unproven or "the cluster's last revision is unknown"
    if verdict.kind == model.UNDECIDED:
        return "undecided", why_of(verdict.rule_code)
    if verdict.probable:
        return "probable", _QUICK
    return "proven", f"{proof.read} of {proof.voters} voters' WALs were read to the end ({proof.assumption})"


def _age(modified: str, now: str) -> str:
    """Describe the age of the data, using the db file's modification time because etcd stores no timestamps."""
    if not modified:
        return "unknown (WAL entries have no timestamps)"
    elapsed = ago(modified, now)
    return f"db file last modified {modified}{elapsed and f' ({elapsed})'}; copying it or a failed start also updates this time"


def ago(then: str, now: str) -> str:
    """Format the time from ``then`` to ``now``, such as "3 h ago".

    Return an empty string if either timestamp is invalid, or if ``then`` is a minute or more in the future.
    """
    try:
        first, second = (datetime.datetime.fromisoformat(text.replace(" UTC", "Z")) for text in (then, now))
        seconds = (second - first).total_seconds()
    except (ValueError, TypeError):
        return ""
    return f"{duration(max(seconds, 0))} ago" if seconds > -60 else ""


def duration(seconds: float) -> str:
    """Format a duration in the largest unit that gives a value of at least 2, such as "90 min" or "3 days"."""
    unit, size = next(
        (pair for pair in (("days", 86400), ("h", 3600), ("min", 60)) if seconds >= 2 * pair[1]), ("s", 1)
    )
    return f"{seconds / size:.0f} {unit}"
