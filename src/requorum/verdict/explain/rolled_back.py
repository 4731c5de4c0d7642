"""Report writes that a rollback took out of service. They are on disk, but in no source, so a loss must not hide them. Pure."""

from collections.abc import Sequence

from requorum.evidence.leftovers import FoundRun
from requorum.evidence.model import Survey
from requorum.shellwords import quote
from requorum.verdict.explain.text import loss_text
from requorum.verdict.model import Finding, RolledBackWrites, Source


def writes(survey: Survey) -> dict[str, int]:
    """Return the number of such writes by run, or -1 if unknown.

    A run is left out once its data is a snapshot of this survey, or was brought back by a finished rebuild.
    """
    return _lacking(survey, [snapshot.path for snapshot in survey.snapshots if not snapshot.found])


def not_in(survey: Survey, source: Source | None) -> tuple[RolledBackWrites, ...]:
    """Return the writes that stay out of service after a rebuild from ``source``, or after a start as is for None."""
    lacking = _lacking(survey, [source.db] if source else [])
    for run in records_of(survey, source.db) if source else ():
        # A db without its WAL brings back only the writes that it had applied.
        if source and run.discarded > 0 and (short := run.least_revision + run.discarded - source.revision) > 0:
            lacking[run.run] = min(short, run.discarded)
    return tuple(RolledBackWrites(run=run, writes=count) for run, count in sorted(lacking.items()))


def records_of(survey: Survey, path: str) -> tuple[FoundRun, ...]:
    """Return the members' records of the run whose rolled-back data the db at ``path`` is; none for any other db."""
    return tuple(run for run in _runs(survey) if _is_data_of(run, path))


def _runs(survey: Survey) -> list[FoundRun]:
    return [run for member in survey.members if member.leftovers for run in member.leftovers.runs]


def _is_data_of(run: FoundRun, path: str) -> bool:
    """The run's other snapshots, such as ``source.db`` and ``proven.db``, are from before the writes."""
    return path.endswith((f"/{run.run}/rolled-back.db", f"/{run.run}/rolled-back/member/snap/db"))


def _lacking(survey: Survey, dbs: Sequence[str]) -> dict[str, int]:
    runs = _runs(survey)
    used = {*dbs, *(run.source_db for run in runs if run.state == "finished")}
    back: set[str] = set()
    # An undo can itself be rolled back and undone: the data that comes back then includes that undo's source.
    while found := {
        run.run for run in runs if run.run not in back and (run.undone or any(_is_data_of(run, db) for db in used))
    }:
        back |= found
        used |= {run.source_db for run in runs if run.run in found}
    return {
        run.run: run.discarded for run in runs if run.discarded and "rolled-back" in run.holds and run.run not in back
    }


def counted(count: int) -> str:
    """Return a number of writes in words."""
    return "an unknown number of writes" if count < 0 else f"{count} write{'s' * (count != 1)}"


def exception(lacking: Sequence[RolledBackWrites]) -> str:
    """Return the clause that a statement of loss needs, if any."""
    return "".join(
        f", apart from {counted(aside.writes)} that the rollback of run {aside.run} set aside" for aside in lacking
    )


def full_loss_text(survey: Survey, source: Source) -> str:
    """Return a source's loss in words, with the rolled-back writes that it lacks."""
    return loss_text(source.loss) + exception(not_in(survey, source))


def findings(survey: Survey) -> list[Finding]:
    """Return a warning for each run, with the command that brings its writes back."""
    return [
        Finding(
            code="writes-rolled-back",
            level="warning",
            subject="cluster",
            text=f"the rollback of run {run} took {counted(count)} out of service, and no source includes them; to bring them "
            f"back, run: requorum rollback {quote(run)} --undo",
        )
        for run, count in writes(survey).items()
    ]
