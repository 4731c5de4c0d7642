"""Refuse to resume a run whose stored backup is gone, and name the run's own copy of its data."""

import contextlib
from dataclasses import replace

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.hosts.connection import LocalConnection
from requorum.hosts.location import Location
from requorum.hosts.system import files
from requorum.runs.engine import hints, registry, staging
from requorum.runs.steps.restore import build_snapshot, stage
from requorum.runs.support.context import Context
from requorum.survey.datafiles.failures import NotUnpacked

_NEXT = "after the previous command"


def require_stored_backup(context: Context) -> None:
    """Raise Refused if the run has yet to read a stored backup that every store has lost."""
    journal, plan, source = context.journal, context.plan, context.plan.source
    if source is None or source.db_origin != "stored-backup":
        return
    if registry.data_moved(journal) or staging.source_is_final(journal):
        return
    try:
        context.files.contents(LocalConnection(), source.db)
    except NotUnpacked as err:
        if err.cause.code not in ("absent", "archive-damaged"):
            return  # the run reports a missing key or a failed store, which the operator can put right
        other_store = suggest("resume", plan.run, "--store", "URL").with_blank("URL")
        raise Refused(
            f"the run cannot continue: {err.message}",
            code="plan-outdated",
            changed=hints.describe_changes(journal),
            hint=Hint(
                "run ",
                suggest("rollback", plan.run),
                ", and then ",
                _without_backup(context),
                ". If another store has the backup, run ",
                other_store,
                " instead",
            ),
        ) from err


def _without_backup(context: Context) -> Hint:
    plan, copy = context.plan, _own_copy(context)
    if not copy:
        return Hint(suggest("backup", "list").when(_NEXT), " to find another backup")
    command = plan.fresh_start.with_options("--snapshot", copy)
    if plan.restore:
        restore = replace(plan.restore, selector=(copy,), replace_keys=False)  # the keys were in the backup too
        command = replace(plan, restore=restore).fresh_start
    return Hint(command.when(_NEXT), " to use the copy that this run has built; a cleanup would delete that copy")


def _own_copy(context: Context) -> str:
    """Return the location of the run's snapshot, or of the db that staging has made of it, or an empty string."""
    journal, builder = context.journal, context.plan.member(context.plan.source_on)
    built = build_snapshot.STEP.result_in(journal, builder.name)
    candidates = [(builder, context.work_dir(builder) / "source.db")] if built else []
    if stage.STEP.result_in(journal, builder.name):
        candidates += [(member, stage.restored_db(context, member)) for member in (builder, *context.plan.started)]
    for member, path in candidates:
        with contextlib.suppress(RequorumError, OSError):
            if member.host not in journal.absent and context.host(member).call(files.check_exists, path):
                return str(Location(member.host, str(path)))
    return ""
