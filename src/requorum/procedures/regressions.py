"""What a plan promises less than the one that the operator agreed to. Pure.

Whatever is named here was not agreed to: it is asked about again, or, where nobody can be asked, refused.
"""

from collections import Counter

from requorum.procedures.model import Plan
from requorum.reasons import reasons_of
from requorum.verdict.explain.rolled_back import counted
from requorum.verdict.explain.text import loss_text
from requorum.verdict.model import Finding
from requorum.warning_codes import WarningCode

_RANK = {"start as is": 0, "rebuild": 1}
_COMPARED_ELSEWHERE: tuple[WarningCode, ...] = ("loss-unproven", "member-stays-fenced")
"""Warnings that only repeat a field of the plan, which is compared by itself."""


def weaker(agreed: Plan, now: Plan) -> tuple[str, ...]:
    """Each point in which ``now`` is less than what was ``agreed``; empty when it is as good in all of them."""
    return (
        *_kind(agreed, now),
        *_source(agreed, now),
        *_loss(agreed, now),
        *_rolled_back(agreed, now),
        *_proof(agreed, now),
        *_bump(agreed, now),
        *_members(agreed, now),
        *_warnings(agreed, now),
        *_dangers(agreed, now),
    )


def _kind(agreed: Plan, now: Plan) -> tuple[str, ...]:
    if _RANK.get(now.kind, 2) <= _RANK.get(agreed.kind, 2):
        return ()
    return (f"it was to be {agreed.kind!r}, and is {now.kind!r} now: {now.summary}",)


def _source(agreed: Plan, now: Plan) -> tuple[str, ...]:
    before, after = agreed.source, now.source
    if before is None or after is None:
        return ()
    if before.member in {member.name for member in agreed.members if member.role == "left out"}:
        return ()  # it went with its host; what the other one loses is compared by itself
    if after.id != before.id:
        fewer = now.loss_at_most >= 0 and (now.loss_at_most < agreed.loss_at_most or agreed.loss_at_most < 0)
        return () if fewer else (f"the source {before.id} is not the one any more; it is {after.id} now",)
    if after.db != before.db:
        return (f"the source {after.id} is another file now: {after.db}, it was {before.db}",)
    out = []
    if after.to_index < before.to_index:
        out.append(f"the source {after.id} goes to entry {after.to_index} only, it went to {before.to_index}")
    if before.revision_exact and after.revision < before.revision:  # else it was a bound
        out.append(f"the source {after.id} comes to revision {after.revision} only, it was to be {before.revision}")
    if before.revision_exact and not after.revision_exact:
        out.append(f"the revision that {after.id} comes to is not known exactly any more")
    return tuple(out)


def _loss(agreed: Plan, now: Plan) -> tuple[str, ...]:
    known = now.loss_at_most >= 0
    if agreed.loss_at_most < 0 or (known and now.loss_at_most <= agreed.loss_at_most):
        return ()
    bound = f"at most {now.loss_at_most} writes lost" if known else "the loss cannot be known"
    loss = loss_text(now.source.loss) if now.source else bound
    before = loss_text(agreed.source.loss) if agreed.source else "no write lost"
    return (f"more may be lost: {loss}; it was: {before}",)


def _rolled_back(agreed: Plan, now: Plan) -> tuple[str, ...]:
    known = {aside.run for aside in agreed.rolled_back_writes}
    return tuple(
        f"the result lacks {counted(aside.writes)} that the rollback of run {aside.run} set aside"
        for aside in now.rolled_back_writes
        if aside.run not in known
    )


def _proof(agreed: Plan, now: Plan) -> tuple[str, ...]:
    before = agreed.unproven or (agreed.source.loss.unproven if agreed.source else "")
    return () if before or not now.unproven else (f"the proof that nothing else was lost is gone: {now.unproven}",)


def _bump(agreed: Plan, now: Plan) -> tuple[str, ...]:
    if agreed.bump or not now.bump:
        return ()
    return (f"the revision must be raised by {now.bump} now: clients must not be given one a second time",)


def _members(agreed: Plan, now: Plan) -> tuple[str, ...]:
    started = {member.name for member in agreed.started}
    out = [
        f"{member.name} would stay fenced now" + (f": {member.why}" if member.why else "")
        for member in now.members
        if member.role == "leave fenced" and member.name in started
    ]
    names = {member.name for member in now.members}
    return (*out, *(f"{name} would be no member any more" for name in sorted(started - names)))


def _warnings(agreed: Plan, now: Plan) -> tuple[str, ...]:
    """Return the warnings that were not agreed to. One without a code is always new."""
    before, after = (Counter(reason.key for reason in reasons_of(plan)) for plan in (agreed, now))
    return tuple(
        reason.text
        for reason in reasons_of(now)
        if reason.code not in _COMPARED_ELSEWHERE
        and (reason.code == "unspecified" or after[reason.key] > before[reason.key])
    )


def _dangers(agreed: Plan, now: Plan) -> tuple[str, ...]:
    """Return the dangers that were not agreed to, except on disks that neither plan uses.

    Plans of 0.1.0 did not record dangers, so none counts as new there.
    """
    if agreed.dangers is None:
        return ()
    before, after = (Counter(map(_key, plan.danger_findings)) for plan in (agreed, now))
    fenced = {member.name for member in agreed.members if member.role == "leave fenced"}
    unused = {member.name for member in now.members if member.role == "leave fenced"} & fenced
    return tuple(
        f"danger: {danger.subject}: {danger.text}"
        for danger in now.danger_findings
        if danger.subject not in unused and (not danger.code or after[_key(danger)] > before[_key(danger)])
    )


def _key(danger: Finding) -> tuple[str, str, str]:
    """Return what identifies a danger when its numbers, paths or wording change. Settings share a code and differ by name."""
    return danger.code, danger.subject, danger.name if danger.code == "hazardous-setting" else ""
