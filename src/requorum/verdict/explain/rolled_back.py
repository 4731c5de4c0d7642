"""Report writes that ``requorum rollback`` set aside.

These writes are still on disk, but a normal recovery does not restore them, so every loss message must mention them.
"""

from collections.abc import Sequence

from requorum.base.messages.phrases import format_count
from requorum.base.shell.shellwords import quote
from requorum.survey.evidence.leftovers import LeftoverRun
from requorum.survey.evidence.model import Survey
from requorum.verdict.explain.text import loss_text
from requorum.verdict.model import Finding, RolledBackWrites, Source


def writes_by_run(survey: Survey) -> dict[str, int]:
    """Map each rolled-back run to the number of writes that its rollback set aside, or to -1 if that is unknown.

    A run is omitted if the set-aside data was supplied to this survey as a snapshot, or if a finished rebuild restored
    that data.
    """
    return _unrestored_writes(survey, [snapshot.path for snapshot in survey.snapshots if not snapshot.found])


def writes_missing_from(survey: Survey, source: Source | None) -> tuple[RolledBackWrites, ...]:
    """Return the rolled-back writes that a rebuild from ``source`` would not restore.

    These writes are in data that ``requorum rollback`` set aside. ``source`` is None if the cluster is restarted on its
    existing data instead of being rebuilt.
    """
    lacking = _unrestored_writes(survey, [source.db] if source else [])
    for run in records_of(survey, source.db) if source else ():
        # Without its WAL, a db restores only the writes that it had applied.
        if source and run.discarded > 0 and (shortfall := run.least_revision + run.discarded - source.revision) > 0:
            lacking[run.run] = min(shortfall, run.discarded)
    return tuple(RolledBackWrites(run=run, writes=count) for run, count in sorted(lacking.items()))


def records_of(survey: Survey, path: str) -> tuple[LeftoverRun, ...]:
    """Find the run whose rollback set aside the db at ``path``, and return its work directory on each member."""
    return tuple(run for run in _runs(survey) if _is_data_of(run, path))


def _runs(survey: Survey) -> list[LeftoverRun]:
    return [run for member in survey.members if member.known_around for run in member.known_around.runs]


def _is_data_of(run: LeftoverRun, path: str) -> bool:
    """Return whether ``path`` is the db that the rollback of ``run`` set aside.

    The run's other snapshots, such as ``source.db`` and ``proven.db``, predate the rolled-back writes.
    """
    return path.endswith((f"/{run.run}/rolled-back.db", f"/{run.run}/rolled-back/member/snap/db"))


def _unrestored_writes(survey: Survey, dbs: Sequence[str]) -> dict[str, int]:
    runs = _runs(survey)
    used = {*dbs, *(run.source_db for run in runs if run.state == "finished")}
    restored: set[str] = set()
    # Undoing a rollback is a run that can itself be rolled back and undone, so follow the chain of sources.
    while newly_restored := {
        run.run for run in runs if run.run not in restored and (run.undone or any(_is_data_of(run, db) for db in used))
    }:
        restored |= newly_restored
        used |= {run.source_db for run in runs if run.run in newly_restored}
    return {
        run.run: run.discarded
        for run in runs
        if run.discarded and "rolled-back" in run.holds and run.run not in restored
    }


def format_writes(count: int) -> str:
    """Format a number of writes, such as "3 writes". A negative count means that the number is unknown."""
    return "an unknown number of writes" if count < 0 else format_count(count, "write")


def format_caveat(lacking: Sequence[RolledBackWrites]) -> str:
    """Return the clause about rolled-back writes to append to a loss message, or an empty string if there are none."""
    return "".join(
        f", not counting {format_writes(rollback.writes)} set aside by the rollback of run {rollback.run}"
        for rollback in lacking
    )


def full_loss_text(survey: Survey, source: Source) -> str:
    """Describe a source's loss, including any rolled-back writes that the source lacks."""
    return loss_text(source.loss) + format_caveat(writes_missing_from(survey, source))


def findings(survey: Survey) -> list[Finding]:
    """Return a warning for each rollback that set writes aside, with the command that restores them."""
    offered = {run.run for snapshot in survey.snapshots for run in records_of(survey, snapshot.path)}
    return [
        Finding(
            code="writes-rolled-back",
            level="warning",
            subject="cluster",
            text=f"the rollback of run {run} set aside {format_writes(count)}. "
            + ("That data is not in the data dirs" if run in offered else "No recovery source includes that data")
            + f"; to restore it, run `requorum rollback {quote(run)} --undo`, which sets aside every write made "
            "since that rollback",
        )
        for run, count in writes_by_run(survey).items()
    ]
