"""Tell whether a finished run has kept any of the members' old data."""

from requorum.errors import RequorumError
from requorum.run.state import journal as journals
from requorum.run.steps.common import set_aside


def found_none(run: str) -> bool:
    """Return whether this machine's journal shows that every data dir that the run replaced was empty."""
    try:
        journal = journals.load(run)
        steps = [step for phase in journal.plan.phases for step in phase.steps if step.kind == set_aside.STEP.kind]
        results = [set_aside.STEP.result_in(journal, step.member) for step in steps]
    except (RequorumError, OSError):
        return False  # the run has succeeded, and its report must still be printed
    # A start as is has no such steps, and keeps copies instead.
    return bool(results) and all(result and not result.moved and not result.files for result in results)
