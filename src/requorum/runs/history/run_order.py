"""Determine which runs came after a given run, and how much of the cluster's data each one preserved."""

import contextlib
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import reasons_of
from requorum.base.serialization import decoding
from requorum.deployments.run_names import is_power_run
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files
from requorum.plans.model import Plan, PlanMember
from requorum.runs.history import data_extent, writes
from requorum.runs.state import journal as journals
from requorum.runs.state import takeover
from requorum.runs.state.formats import SHUTDOWN_SNAPSHOT
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import verify
from requorum.runs.steps.restore import stage
from requorum.survey.evidence import codec

REPLAYED_SNAPSHOT = "rolled-back.db"
"""The snapshot that ``rollback --undo`` builds in the directory of the run that was rolled back."""
_OTHER_TIMELINE = ("divergent-writes-lost", "source-chosen-undecided")


@dataclass(frozen=True, slots=True, kw_only=True)
class LaterRun:
    """A summary of a finished run, used to decide whether earlier runs can safely be rolled back or cleaned up.

    The fields keep their defaults if the run's plan or journal is lost.

    - ``before``: the cluster ID before the run.
    - ``after``: the cluster ID after the run.
    - ``kept``: the revision up to which the run preserved the data that it started from.
    - ``restores``: the ID of the run whose rollback this run undid, if any.
    - ``hosts``: the hosts that took part, or empty if unknown.
    - ``reversible``: whether the run can still be rolled back.
    """

    run: str
    before: int = 0
    after: int = 0
    kept: int = 0
    restores: str = ""
    hosts: tuple[str, ...] = ()
    reversible: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class _OtherRun:
    run: str
    plan: Plan | None
    finished: bool


def is_later(plan: Plan, other: Plan) -> bool:
    """Return whether ``plan`` came after ``other``.

    Clocks can be wrong after a power cut, so timestamps are used only if neither plan lists the other as an earlier
    run. Plans from 0.2.0 have no such list.
    """
    if other.run in plan.earlier_runs or plan.run in other.earlier_runs:
        return other.run in plan.earlier_runs
    return plan.made > other.made


def newest_first(plans: Sequence[Plan]) -> list[Plan]:
    """Return the plans from newest to oldest, as ordered by :func:`is_later`."""
    return sorted(plans, key=lambda plan: sum(is_later(plan, other) for other in plans), reverse=True)


def later_runs(journal: Journal) -> list[LaterRun]:
    """Return the finished recoveries and replacements that came after this run, newest first.

    Runs whose plans are no longer available are listed last.
    """
    own_plan = journal.plan
    finished = [other for other in _other_runs(journal) if other.finished and not is_power_run(other.run)]
    plans = newest_first([other.plan for other in finished if other.plan and is_later(other.plan, own_plan)])
    # A run without a plan can be ordered only by the timestamp in its name.
    lost = [other.run for other in finished if not other.plan and other.run not in own_plan.earlier_runs]
    later = [
        *(_read_summary(journal, plan) for plan in plans),
        *(LaterRun(run=run) for run in lost if run > own_plan.run),
    ]
    known = {run.run for run in later}
    return [*later, *(_decode_summary(run, facts) for run, facts in journal.superseded.items() if run not in known)]


def mark_earlier_runs(journal: Journal) -> None:
    """Append a summary of this run to the journals of earlier runs.

    The summary shows that those runs were superseded, even after a cleanup has deleted this run's own journal.
    """
    facts = msgspec.to_builtins(replace(_summary(journal), reversible=False))
    for other in _other_runs(journal):
        if other.plan and is_later(journal.plan, other.plan):
            journal.supersede(other.plan, facts)


def _summary(journal: Journal) -> LaterRun:
    plan, source = journal.plan, journal.plan.source
    restores = _restored_run(source.db) if source and source.from_snapshot else ""
    same_timeline = (
        plan.loss_at_most >= 0
        and not (source and source.last_resort)
        and not stage.audit_of(journal).differ
        and not any(reason.code in _OTHER_TIMELINE for reason in reasons_of(plan))
    )
    proof = verify.STEP.result_in(journal)
    revision = proof.revision if proof and source is None else writes.source_revision(journal)
    if plan.restore and not restores:
        revision = min(revision, plan.restore.lineage.shared)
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
    """Return the run ID in the path ``snapshot`` if it points to data that a rollback set aside, or an empty string."""
    for end in (f"/{REPLAYED_SNAPSHOT}", f"/{data_extent.ROLLED_BACK}/member/snap/db"):
        if snapshot.endswith(end):
            return Path(snapshot.removesuffix(end)).name
    return ""


def _read_summary(journal: Journal, plan: Plan) -> LaterRun:
    """Read the journal of the run that ``plan`` describes, and return a summary of that run.

    ``plan`` came from a host and is untrusted, so only work directories that also appear in ``journal.plan`` are read.
    """
    own_directories = {(member.host, member.place.work) for member in journal.plan.members}
    foreign = {
        member.host: "not ours" for member in plan.members if (member.host, member.place.work) not in own_directories
    }
    try:
        return _summary(journals.load_for_plan(plan, journal.connections, journal.absent | foreign))
    except (RequorumError, OSError, ValueError):
        return LaterRun(run=plan.run)


def _decode_summary(run: str, facts: object) -> LaterRun:
    try:
        return decoding.from_builtins(facts, LaterRun)
    except msgspec.ValidationError:
        return LaterRun(run=run)


def _other_runs(journal: Journal) -> list[_OtherRun]:
    """Return all runs stored on the members' hosts, except the run of ``journal``.

    A run is marked as finished if at least half of the reachable copies of its journal say so.
    """
    reached = [(host, member) for member in journal.plan.members if (host := journal.connection_to(member))]
    host_runs = [
        run for runs in parallel_map(lambda target: _runs_on(*target, journal.plan.run), reached) for run in runs
    ]
    copy_counts = Counter(copy.run for copy in host_runs)
    finished = Counter(copy.run for copy in host_runs if copy.finished)
    plans = {copy.run: copy.plan for copy in host_runs if copy.plan}
    return [
        _OtherRun(run=run, plan=plans.get(run) or _local_plan(run), finished=2 * finished[run] >= copies)
        for run, copies in sorted(copy_counts.items(), reverse=True)
    ]


def _local_plan(run: str) -> Plan | None:
    try:
        return journals.load_plan(run)
    except RequorumError:
        return None


def _runs_on(host: Connection, member: PlanMember, excluded_run: str) -> list[_OtherRun]:
    """Return the runs in a member's work directory, except ``excluded_run``.

    A startup or shutdown is included only if its directory contains a snapshot.
    """
    runs, work = [], Path(member.place.work)
    try:
        names = [
            name for name in host.call(files.list_dir, work) if name != excluded_run and journals.is_run_name(name)
        ]
        names = [
            name
            for name in names
            if not is_power_run(name) or host.call(files.check_exists, work / name / SHUTDOWN_SNAPSHOT)
        ]
    except (RequorumError, OSError):
        return []  # a rollback must not depend on a failed disk
    for name in names:
        plan = None
        with contextlib.suppress(RequorumError, OSError):
            plan = codec.decode(host.call(files.read_file, work / name / "plan.json"), Plan)
        plan = plan if plan and plan.run == name else None
        state = takeover.state_on(host, work / name)
        if plan or state:
            runs.append(_OtherRun(run=name, plan=plan, finished=state == journals.FINISHED))
    return runs
