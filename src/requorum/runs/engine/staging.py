"""Decide which steps a rebuild repeats if the host that built the snapshot is lost before any data is moved.

If the restored db has reached every member, the run uses it, because it may contain writes that only the lost disk had.
Otherwise the remaining disks are surveyed again, and another host builds the snapshot.
"""

from collections.abc import Collection

from requorum.plans.model import Step, stages_early, suppliers_of
from requorum.runs.state.journal import Journal
from requorum.runs.steps.restore import build_snapshot, distribute, stage
from requorum.runs.support import staged_early

STOPPING = ("stop services", "fence")


def builds_on(journal: Journal, hosts: Collection[str]) -> bool:
    """Return whether the run builds its recovery snapshot on one of ``hosts``."""
    plan = journal.plan
    return plan.kind == "rebuild" and plan.member(plan.source_on).host in hosts


def outlives_builder(journal: Journal, hosts: Collection[str]) -> bool:
    """Return whether the recovery snapshot was built on one of ``hosts`` and has already reached every member."""
    return builds_on(journal, hosts) and distribute.STEP.result_in(journal) is not None


def source_is_final(journal: Journal) -> bool:
    """Return whether a resumed run keeps the snapshot that it built, without surveying the disks again.

    A restore has no other source to choose, and its original file may be on the machine that started the run. A
    second salvage may have other inputs, and would then describe data that differs from the built snapshot.
    """
    if stages_early(journal.plan):  # only the re-survey counts the discarded writes, and checks the bump
        return journal.decision is not None and not journal.decision.weaker
    if builds_on(journal, journal.left_out):
        return outlives_builder(journal, journal.left_out)
    plan = journal.plan
    if not (plan.restore or (plan.source and plan.source.salvage)):
        return False
    if journal.decision and journal.decision.weaker:  # --yes must not accept a weaker plan
        return False
    return build_snapshot.STEP.result_in(journal, plan.source_on) is not None


def needs_source_on(journal: Journal, hosts: Collection[str]) -> bool:
    """Return whether a run that stages early has yet to read from one of ``hosts``. It has no other source."""
    plan, source = journal.plan, journal.plan.source
    if not stages_early(plan) or source is None or source_is_final(journal):
        return False
    is_built = build_snapshot.STEP.result_in(journal, plan.source_on) is not None
    if is_built and staged_early.reads_serving_db(plan):
        return False  # any member's db gives the count of discarded writes
    return source.host in hosts or any(plan.member(name).host in hosts for name in suppliers_of(source))


def lacks_record(journal: Journal, hosts: Collection[str]) -> bool:
    """Return whether the journal lacks the details of a snapshot that one of ``hosts`` built and distributed.

    Without those details, the confirmation prompt cannot describe the snapshot.
    """
    return outlives_builder(journal, hosts) and build_snapshot.STEP.result_in(journal, journal.plan.source_on) is None


def is_stale(journal: Journal, step: Step) -> bool:
    """Return whether a completed staging step must be repeated.

    Staging creates a restored db only on the host that builds the snapshot. If another host takes over the build after
    completing its own staging step, it must repeat the step to create that db.
    """
    if step.kind != "restore beside" or step.member != journal.plan.source_on:
        return False
    restored = stage.STEP.result_in(journal, step.member)
    return restored is not None and not restored.sha256


def has_stopped(journal: Journal) -> bool:
    """Return whether the journal shows that a run has begun to stop etcd or a service."""
    steps = (step for phase in journal.plan.phases for step in phase.steps if step.id in journal.begun)
    return any(step.kind in STOPPING for step in steps)


def is_before_outage(journal: Journal) -> bool:
    """Return whether a run stages its data early, and has not begun to stop anything."""
    return stages_early(journal.plan) and not journal.absent and not has_stopped(journal)
