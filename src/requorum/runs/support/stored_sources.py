"""Hold the stored backups that a run reads, until it ends. A store that fails never stops the run."""

from requorum.base import interfaces
from requorum.base.shell import shellwords
from requorum.hosts.location import origin_of, parse_archive_path
from requorum.plans.model import Plan
from requorum.runs.support.context import Context


def backups_of(plan: Plan) -> set[str]:
    """Return, as ``NAME/ID``, the backups with the plan's data or keys, and those that its archived entries follow."""
    paths = [file.backup for file in plan.key_files]
    if source := plan.source:
        paths += [source.db, *(part.wal_dir for part in source.slices)]
    archived = {parse_archive_path(path)[0] for path in paths if origin_of(path) == "archive"}
    return archived | {path for path in paths if origin_of(path) == "stored-backup"}


def hold(context: Context) -> None:
    """Hold the backups of the current plan in every store that has them. A drill writes nothing to a store."""
    paths = sorted(backups_of(context.plan))
    if not paths or context.journal.agreed.is_drill:
        return
    for url, problem in interfaces.backups.hold(context, paths).items():
        context.tell(f"note: a prune of {url} could delete this run's backup, which cannot be held there: {problem}")


def release(context: Context) -> None:
    """Release every hold of the run, including those for a source that the re-survey has replaced."""
    agreed = context.journal.agreed
    paths = sorted(backups_of(agreed) | backups_of(context.plan))
    if not paths or agreed.is_drill:
        return
    for url, problem in interfaces.backups.release(context, paths).items():
        command = shellwords.requorum("backup", "unpin", paths[0].partition("/")[2])
        context.tell(f"note: this run may still hold a backup in {url}: {problem}; if a prune says so, run `{command}`")
