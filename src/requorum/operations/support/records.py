"""Summarize runs from their journals, and archive a permanent record of each run when it is cleaned up."""

import datetime
import itertools
import os
from collections.abc import Mapping
from dataclasses import replace

import msgspec

from requorum.base.errors import UsageError
from requorum.base.runtime.state import state_directory
from requorum.base.serialization import decoding
from requorum.hosts.connection import Connections
from requorum.hosts.system import files
from requorum.plans.model import Plan
from requorum.reports.runs import RunRow
from requorum.runs.engine import rollback
from requorum.runs.hooks import journal as hooks_journal
from requorum.runs.state import formats
from requorum.runs.state import journal as journals
from requorum.runs.state.journal import Journal
from requorum.survey.evidence import codec
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import loss_text
from requorum.verdict.model import Loss


def summarize(journal: Journal) -> RunRow:
    """Summarize a run's current state from its journal."""
    plan = journal.plan
    loss = (
        plan.source.loss
        if plan.source
        else Loss(at_most=plan.loss_at_most, exact=False, why=(), unproven=plan.unproven, since=plan.since)
    )
    return RunRow(
        run=plan.run,
        cluster=plan.cluster,
        verdict=plan.kind,
        state=run_state(journal),
        done=len(journal.done),
        undone=len(journal.undone),
        steps=sum(len(phase.steps) for phase in plan.phases),
        last_sign=journal.last_activity,
        left=tuple(member.host for member in rollback.pending_members(journal))
        if is_partially_rolled_back(journal)
        else (),
        by=tuple(name for name in sorted(journal.operators, key=journal.operators.__getitem__) if name),
        began=min(journal.reached.values(), default=plan.made),
        plan_sha256=files.compute_sha256(journal.directory / "plan.json"),
        source=plan.source.id if plan.source else "",
        loss="" if plan.switches else loss_text(loss) + rolled_back.format_caveat(plan.rolled_back_writes),
        predicted_lost_max=plan.loss_at_most if plan.loss_at_most >= 0 else None,
        rolled_back_writes=plan.rolled_back_writes,
        unproven=plan.unproven,
        seconds=_duration(journal),
        set_aside_writes=journal.discarded if journal.undone else 0,
    )


def _duration(journal: Journal) -> float | None:
    ended = journal.reached.get(journals.FINISHED) or journal.reached.get(journals.ROLLED_BACK, "")
    try:
        first, last = map(datetime.datetime.fromisoformat, (min(journal.reached.values()), ended))
        return (last - first).total_seconds()
    except (ValueError, TypeError):
        return None


def is_partially_rolled_back(journal: Journal) -> bool:
    """Return whether a rollback has finished on some hosts but not on others."""
    pending = rollback.pending_members(journal)
    return journal.state == journals.ROLLING_BACK and 0 < len(pending) < len(journal.plan.members)


def run_state(journal: Journal) -> str:
    """Return a run's state as listed by ``requorum runs``."""
    if journal.successor and journal.state == journals.FINISHED:
        return f"taken over by {journal.successor}"
    return journal.state or ("stopped or running" if journal.begun else "not begun")


def archive(journal: Journal) -> None:
    """Archive the plan, journal and summary of a run that has been cleaned up.

    Repeating the cleanup for a host that was down the first time creates a second archive entry.
    """
    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
    row = replace(summarize(journal), cleaned_up=now, cleaned_by=journals.current_operator())
    hooks_journal.remove_output(journal)
    if journal.path.exists():
        os.truncate(journal.path, journal.path.stat().st_size)  # frees the space reserved past the end of the file
    files.write_durably(
        journal.directory / "record.json", msgspec.json.encode({"schema": formats.RECORD, **msgspec.to_builtins(row)})
    )
    directory = state_directory() / "records"
    files.make_dir(directory)
    paths = (directory / (f"{row.run}.{number}" if number else row.run) for number in itertools.count())
    files.rename_durably(journal.directory, next(path for path in paths if not path.exists()))


def archived_plan(run: str) -> Plan | None:
    """Return the plan of a run in this machine's archive, or None if it is missing or unreadable."""
    path = state_directory() / "records" / run / "plan.json"
    try:
        return codec.decode(files.read_file(path), Plan) if journals.is_run_name(run) else None
    except (OSError, UsageError):
        return None


def finished_journal(run: str, connections: Connections, absent: Mapping[str, str]) -> Journal | None:
    """Load a finished run's journal from this machine's archive.

    Return None if the run is not archived, did not finish, or has a member whose host is not in ``connections``.
    ``absent`` maps each host that must not be contacted to the reason.
    """
    plan, directory = archived_plan(run), state_directory() / "records" / run
    if plan is None or not {member.host for member in plan.members} <= set(connections.names()):
        return None
    journal = journals.load_for_plan(plan, connections, absent, directory)
    if journal.state != journals.FINISHED:
        return None
    # The local journal must show on its own that the run finished. A host that missed the end cannot be trusted on
    # that.
    local_journal = journals.load_for_plan(plan, None, dict.fromkeys(connections.names(), "not contacted"), directory)
    return journal if local_journal.state == journals.FINISHED else None


def archived_runs() -> tuple[list[RunRow], list[str]]:
    """Return the records of all archived runs, and an error message for each record that cannot be read."""
    rows, errors = [], []
    for directory in sorted(state_directory().glob("records/*")):
        try:
            stored = decoding.from_json(files.read_file(directory / "record.json"), dict)
            formats.require(stored, formats.RECORD, str(directory / "record.json"))
            rows.append(decoding.from_builtins(stored, RunRow))
        except UsageError as err:
            errors.append(err.message)
        except (OSError, ValueError, msgspec.DecodeError) as err:
            errors.append(f"{directory / 'record.json'} cannot be read: {err}")
    return rows, errors
