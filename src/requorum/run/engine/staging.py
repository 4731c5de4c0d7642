"""Decide what a rebuild repeats when the host that built its source is lost before any data was moved.

If the restored db has reached every member, the run uses it: it may hold writes that only the lost disk had. Otherwise the
remaining disks are surveyed again, and another host builds the source.
"""

from collections.abc import Collection

from requorum.procedures.model import Step
from requorum.run.state.journal import Journal
from requorum.run.steps.restore import build_snapshot, distribute, stage


def builds_on(journal: Journal, hosts: Collection[str]) -> bool:
    """Return whether the plan in force builds its source on one of ``hosts``."""
    plan = journal.plan
    return plan.kind == "rebuild" and plan.member(plan.source_on).host in hosts


def outlives_builder(journal: Journal, hosts: Collection[str]) -> bool:
    """Return whether the source was built on one of ``hosts``, and every other member has the restored db."""
    return builds_on(journal, hosts) and distribute.STEP.of(journal) is not None


def lacks_record(journal: Journal, hosts: Collection[str]) -> bool:
    """Return whether only one of ``hosts`` knows what was built, so that the operator could not be shown it from this machine."""
    return outlives_builder(journal, hosts) and build_snapshot.STEP.of(journal, journal.plan.source_on) is None


def is_stale(journal: Journal, step: Step) -> bool:
    """Return whether a step was done for a source that another host built: the new builder has made only its own WAL so far."""
    if step.kind != "restore beside" or step.member != journal.plan.source_on:
        return False
    restored = stage.STEP.of(journal, step.member)
    return restored is not None and not restored.sha256
