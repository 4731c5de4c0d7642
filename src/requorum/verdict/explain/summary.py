"""Summarize a verdict: the action, the loss, the confidence and the age of the data."""

import datetime
from dataclasses import dataclass, replace
from typing import Literal

from requorum.base.messages.phrases import format_duration, join_names
from requorum.survey.evidence.model import Survey
from requorum.verdict import model
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import describe_source, loss_text
from requorum.verdict.loss.quorum_proof import start_loss
from requorum.verdict.model import Loss, Source, Verdict
from requorum.verdict.rules import rule_reason

Confidence = Literal["proven", "probable", "unproven", "undecided", "seen"]
_QUICK_SURVEY = "based on a quick survey"


@dataclass(frozen=True, slots=True, kw_only=True)
class Headline:
    """The headline of a verdict. Fields that do not apply are empty.

    - ``description``: the recommended action, or the problem if there is no recommendation.
    - ``confidence``: how certain the verdict is. "seen" means that the state was observed directly.
    - ``reason``: the explanation for ``confidence``.
    - ``brief_age``: ``age`` without its caveats.
    """

    description: str
    loss: str = ""
    confidence: Confidence
    reason: str
    age: str = ""
    brief_age: str = ""


def summarize(survey: Survey, verdict: Verdict, named: Source | None = None) -> Headline:
    """Summarize a verdict.

    If the operator chose a recovery source, pass it as ``named`` to summarize a rebuild from that source instead.
    """
    if source := named or (verdict.source if verdict.kind == model.REBUILD else None):
        description = f"rebuild from {describe_source(source)}"
        if named and verdict.options != [named]:
            description += f' (you chose "{source.id}")'
        return _summarize_recovery(survey, verdict, description, source, source.modified)
    if verdict.start is not None:
        started, excluded = verdict.start.members, ", ".join(member.member for member in verdict.start.left_behind)
        description = f"no restore is needed: start {', '.join(started)}" + (excluded and f", but not {excluded}")
        times = [
            member.readable_db.modified for member in survey.members if member.name in started and member.readable_db
        ]
        return _summarize_recovery(survey, verdict, description, None, max(times, default=""))
    if verdict.kind == model.UNDECIDED and not verdict.all_serving:
        loss = "not known yet; do not change any disk"
        if verdict.rule_code == "only-empty-data" and all(source.loss.empty for source in verdict.sources):
            loss = "everything, unless a backup or another copy has it"
        return Headline(
            description=verdict.summary, loss=loss, confidence="undecided", reason=rule_reason(verdict.rule_code)
        )
    no_source = verdict.kind == model.NOTHING
    return Headline(
        description=verdict.summary if no_source else f"the cluster is running: {verdict.summary}",
        loss="all writes since your latest backup" if no_source else "",
        confidence="probable" if verdict.probable else "seen",
        reason=_QUICK_SURVEY if verdict.probable else rule_reason(verdict.rule_code),
    )


def describe_tie(survey: Survey, verdict: Verdict) -> str:
    """Return a note that lists the members whose data ties with the recommended source, or an empty string.

    Two sources tie if they have the same revision and the same predicted loss. Equal upper bounds are not enough,
    because the actual losses may differ.
    """
    best = verdict.source
    if verdict.kind != model.REBUILD or best is None or not (best.loss.exact or best.loss.at_most == 0):
        return ""
    tied = {
        source.member
        for source in verdict.sources
        if source.kind != model.SNAPSHOT
        and source.member not in ("", best.member)
        and source.loss.known
        and not source.last_resort
        and source.revision == best.revision
        and rolled_back.full_loss_text(survey, source) == rolled_back.full_loss_text(survey, best)
    }
    return f"recovering from the data on {join_names(sorted(tied))} has the same predicted loss" if tied else ""


def _summarize_recovery(
    survey: Survey, verdict: Verdict, description: str, source: Source | None, modified: str
) -> Headline:
    loss = source.loss if source else replace(start_loss(verdict.basis), since=verdict.since)
    confidence, reason = _assess_confidence(verdict, loss)
    age = _describe_age(modified, survey.at)
    brief_ages = [f"db file last modified {format_ago(modified, survey.at) or modified}"] if modified else []
    if source and source.from_snapshot and modified:
        age = f"snapshot file last modified {_with_age(modified, survey.at)}"
        age += "; the WAL adds later writes" if source.pieces else ""
        brief_ages = [age]
    if loss.since and loss.since.started_about:  # shown here so that the loss fits on one line
        age += f"; cluster first started about {loss.since.started_about}"
        # A recent first start may be the only sign that the cluster was wiped.
        started = format_ago(loss.since.started_about, survey.at) or loss.since.started_about
        brief_ages.append(f"cluster first started about {started}")
    text = loss_text(loss, with_time=False) + rolled_back.format_caveat(rolled_back.writes_missing_from(survey, source))
    return Headline(
        description=description,
        loss=text,
        confidence=confidence,
        reason=reason,
        age=age,
        brief_age="; ".join(brief_ages),
    )


def _assess_confidence(verdict: Verdict, loss: Loss) -> tuple[Confidence, str]:
    proof = verdict.basis
    if loss.unproven or not loss.known or proof is None:
        return "unproven", loss.unproven or "the cluster's last revision is unknown"
    if verdict.kind == model.UNDECIDED:
        return "undecided", rule_reason(verdict.rule_code)
    if verdict.probable:
        return "probable", _QUICK_SURVEY
    return "proven", f"{proof.read} of {proof.voters} voters' WALs were read to the end ({proof.assumption})"


def _describe_age(modified: str, now: str) -> str:
    """Describe the age of the data, using the db file's modification time because etcd stores no timestamps."""
    if not modified:
        return "unknown (WAL entries have no timestamps)"
    return f"db file last modified {_with_age(modified, now)}; a file copy or failed start also updates this time"


def _with_age(time: str, now: str) -> str:
    elapsed = format_ago(time, now)
    return f"{time} ({elapsed})" if elapsed else time


def format_ago(then: str, now: str) -> str:
    """Format the time from ``then`` to ``now``, such as "3 h ago".

    Return an empty string if either timestamp is invalid, or if ``then`` is a minute or more in the future.
    """
    try:
        first, second = (datetime.datetime.fromisoformat(text.replace(" UTC", "Z")) for text in (then, now))
        seconds = (second - first).total_seconds()
    except (ValueError, TypeError):
        return ""
    return f"{format_duration(max(seconds, 0))} ago" if seconds > -60 else ""
