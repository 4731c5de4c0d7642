"""Tell which runs came after another, and what each of them kept of the cluster's data."""

import contextlib
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from requorum import decoding
from requorum.deployments.run_names import is_power_run
from requorum.errors import RequorumError
from requorum.evidence import codec
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files
from requorum.procedures.model import Plan, PlanMember
from requorum.reasons import reasons_of
from requorum.run.history import data_extent, writes
from requorum.run.state import journal as journals
from requorum.run.state import takeover
from requorum.run.state.journal import Journal
from requorum.run.steps.common import verify
from requorum.run.steps.power import back_up
from requorum.run.steps.restore import stage

REPLAYED = "rolled-back.db"
"""The snapshot that ``rollback --undo`` builds in the directory of the run that was rolled back."""
_OTHER_TIMELINE = ("divergent-writes-lost", "source-chosen-undecided")


@dataclass(frozen=True, slots=True, kw_only=True)
class LaterRun:
    """A finished run, as earlier runs need to know it. The defaults stand for a run whose plan or journal is lost.

    It turned the cluster ``before`` into ``after`` (cluster ids) on ``hosts`` (empty: unknown), and kept its timeline up to
    revision ``kept``. If ``restores`` names a run, ``kept`` refers to the data that this run's rollback had set aside instead.
    ``reversible``: it can still be rolled back.
    """

    run: str
    before: int = 0
    after: int = 0
    kept: int = 0
    restores: str = ""
    hosts: tuple[str, ...] = ()
    reversible: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class _Found:
    run: str
    plan: Plan | None
    finished: bool


def is_later(plan: Plan, other: Plan) -> bool:
    """Return whether ``plan`` came after ``other``. Clocks can be wrong after a power cut, so they only decide when neither
    plan lists the other, as with plans of 0.2.0."""
    if other.run in plan.earlier_runs or plan.run in other.earlier_runs:
        return other.run in plan.earlier_runs
    return plan.made > other.made


def newest_first(plans: Sequence[Plan]) -> list[Plan]:
    """Sort plans by :func:`is_later`."""
    return sorted(plans, key=lambda plan: sum(is_later(plan, other) for other in plans), reverse=True)


def later_runs(journal: Journal) -> list[LaterRun]:
    """Return the finished recoveries and replacements after this run: newest first, then those whose plans are gone."""
    own = journal.plan
    finished = [found for found in _others(journal) if found.finished and not is_power_run(found.run)]
    plans = newest_first([found.plan for found in finished if found.plan and is_later(found.plan, own)])
    # Without a plan, only the time in a run's name is left to order it.
    lost = [found.run for found in finished if not found.plan and found.run not in own.earlier_runs]
    later = [*(_read(journal, plan) for plan in plans), *(LaterRun(run=run) for run in lost if run > own.run)]
    known = {run.run for run in later}
    return [*later, *(_recorded(run, facts) for run, facts in journal.superseded.items() if run not in known)]


def mark_earlier_runs(journal: Journal) -> None:
    """Record this run in the journals of earlier runs, before its own journal is cleaned up."""
    facts = msgspec.to_builtins(replace(_summary(journal), reversible=False))
    for found in _others(journal):
        if found.plan and is_later(journal.plan, found.plan):
            journal.supersede(found.plan, facts)


def _summary(journal: Journal) -> LaterRun:
    plan, source = journal.plan, journal.plan.source
    restores = _restored_run(source.db) if source and source.kind == "snapshot" else ""
    same_timeline = (
        plan.loss_at_most >= 0
        and not (source and source.last_resort)
        and not stage.audit_of(journal).differ
        and not any(reason.code in _OTHER_TIMELINE for reason in reasons_of(plan))
    )
    proof = verify.STEP.of(journal)
    revision = proof.revision if proof and source is None else writes.source_revision(journal)
    return LaterRun(
        run=plan.run,
        before=plan.cluster_id,
        after=writes.cluster_id_after(journal),
        kept=revision if restores or same_timeline else 0,
        restores=restores,
        hosts=tuple(member.host for member in plan.members if member.role != "left out"),
        reversible=plan.kind != "replace member",
    )


def _restored_run(snapshot: str) -> str:
    """Return the run whose rolled-back data a snapshot is, or an empty string."""
    for end in (f"/{REPLAYED}", f"/{data_extent.ROLLED_BACK}/member/snap/db"):
        if snapshot.endswith(end):
            return Path(snapshot.removesuffix(end)).name
    return ""


def _read(journal: Journal, plan: Plan) -> LaterRun:
    """Read another run's journal. Its plan came from a host, so only the directories of our own members are read."""
    ours = {(member.host, member.place.work) for member in journal.plan.members}
    foreign = {member.host: "not ours" for member in plan.members if (member.host, member.place.work) not in ours}
    try:
        return _summary(journals.of_plan(plan, journal.connections, journal.absent | foreign))
    except (RequorumError, OSError, ValueError):
        return LaterRun(run=plan.run)


def _recorded(run: str, facts: object) -> LaterRun:
    try:
        return decoding.from_builtins(facts, LaterRun)
    except msgspec.ValidationError:
        return LaterRun(run=run)


def _others(journal: Journal) -> list[_Found]:
    """Return the other runs on the hosts. One has finished if at least half of the hosts that answer and know it say so."""
    reached = [(host, member) for member in journal.plan.members if (host := journal.host_of(member))]
    found = [run for runs in parallel_map(lambda at: _runs_on(*at, journal.plan.run), reached) for run in runs]
    known = Counter(copy.run for copy in found)
    finished = Counter(copy.run for copy in found if copy.finished)
    plans = {copy.run: copy.plan for copy in found if copy.plan}
    return [
        _Found(run=run, plan=plans.get(run) or _local_plan(run), finished=2 * finished[run] >= copies)
        for run, copies in sorted(known.items(), reverse=True)
    ]


def _local_plan(run: str) -> Plan | None:
    try:
        return journals.load_plan(run)
    except RequorumError:
        return None


def _runs_on(host: Connection, member: PlanMember, but: str) -> list[_Found]:
    """Return the other runs that keep data beside a member. Of the shutdowns, only those with a snapshot do."""
    runs, work = [], Path(member.place.work)
    try:
        names = [name for name in host.call(files.names_in, work) if name != but and journals.is_run_name(name)]
        names = [name for name in names if not is_power_run(name) or host.call(files.there, work / name / back_up.NAME)]
    except (RequorumError, OSError):
        return []  # a rollback must not depend on a failed disk
    for name in names:
        plan = None
        with contextlib.suppress(RequorumError, OSError):
            plan = codec.decode(host.call(files.read_file, work / name / "plan.json"), Plan)
        plan = plan if plan and plan.run == name else None
        state = takeover.state_on(host, work / name)
        if plan or state:
            runs.append(_Found(run=name, plan=plan, finished=state == journals.FINISHED))
    return runs
