"""A verdict at a glance: what will be lost, how sure that is, and how old the data is. Pure."""

import datetime
from dataclasses import dataclass
from typing import Literal

from requorum.evidence.model import Survey
from requorum.verdict import model
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import loss_text
from requorum.verdict.loss.quorum_proof import start_loss
from requorum.verdict.model import Loss, Source, Verdict
from requorum.verdict.rules import why_of

Sureness = Literal["proven", "probable", "unproven", "undecided", "seen"]
_QUICK = "this was a quick look; --verify reads everything"


@dataclass(frozen=True, slots=True, kw_only=True)
class Brief:
    """``what`` is done, or is the matter; ``sure`` is one word and ``because`` its reason. What does not apply is empty."""

    what: str
    loss: str = ""
    sure: Sureness
    because: str
    age: str = ""


def brief(survey: Survey, verdict: Verdict, named: Source | None = None) -> Brief:
    """It says nothing that the verdict does not. Where the operator has ``named`` a source, all of it is about that one."""
    if source := named or (verdict.source if verdict.kind == model.REBUILD else None):
        what = f"rebuild from {source.id}" + (", as you chose" if named else "")
        return _of_recovery(survey, verdict, what, source, source.modified)
    if verdict.start is not None:
        started, left = verdict.start.members, ", ".join(one.member for one in verdict.start.left_behind)
        what = f"no restore is needed: start {', '.join(started)}" + (left and f", but not {left}")
        times = [one.readable_db.modified for one in survey.members if one.name in started and one.readable_db]
        return _of_recovery(survey, verdict, what, None, max(times, default=""))
    if verdict.kind == model.UNDECIDED:
        loss = "not known yet; keep every disk as it is"
        return Brief(what=verdict.summary, loss=loss, sure="undecided", because=why_of(verdict.rule_code))
    nothing = verdict.kind == model.NOTHING
    return Brief(
        what=verdict.summary if nothing else f"the cluster runs: {verdict.summary}",
        loss="all that was written since your newest backup" if nothing else "",
        sure="probable" if verdict.probable else "seen",
        because=_QUICK if verdict.probable else why_of(verdict.rule_code),
    )


def _of_recovery(survey: Survey, verdict: Verdict, what: str, source: Source | None, written: str) -> Brief:
    loss = source.loss if source else start_loss(verdict.basis)
    sure, because = _sure(verdict, loss)
    text = loss_text(loss) + rolled_back.exception(rolled_back.not_in(survey, source))
    return Brief(what=what, loss=text, sure=sure, because=because, age=_age(written, survey.at))


def _sure(verdict: Verdict, loss: Loss) -> tuple[Sureness, str]:
    basis = verdict.basis
    if loss.unproven or not loss.known or basis is None:
        return "unproven", loss.unproven or "nothing shows how far the cluster had come"
    if verdict.kind == model.UNDECIDED:
        return "undecided", why_of(verdict.rule_code)
    if verdict.probable:
        return "probable", _QUICK
    return "proven", f"{basis.read} of {basis.voters} voters' logs were read to their end ({basis.assumption})"


def _age(written: str, now: str) -> str:
    """etcd keeps no times. A file's own is all there is, and a copy or a failed start renews it."""
    if not written:
        return "not known: a log holds no times"
    before = ago(written, now)
    return f"the db file was last changed {written}{before and f' ({before})'}; a copy or a failed start changes it too"


def ago(then: str, now: str) -> str:
    """How long one time is before another, in words; empty where either cannot be read, or it is not before."""
    try:
        first, second = (datetime.datetime.fromisoformat(text.replace(" UTC", "Z")) for text in (then, now))
        seconds = (second - first).total_seconds()
    except (ValueError, TypeError):
        return ""
    return f"{duration(max(seconds, 0))} ago" if seconds > -60 else ""


def duration(seconds: float) -> str:
    """A span of time in its largest unit that fits twice."""
    unit, size = next(
        (pair for pair in (("days", 86400), ("h", 3600), ("min", 60)) if seconds >= 2 * pair[1]), ("s", 1)
    )
    return f"{seconds / size:.0f} {unit}"
