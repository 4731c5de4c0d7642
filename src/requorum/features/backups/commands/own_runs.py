"""Turn the journals of runs into timeline records. They outlast a store's absence, so no record is lost to one.

The imports are late, because they are slow and most machines that take backups have no run.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from requorum.base.errors import RequorumError
from requorum.base.runtime.state import state_directory
from requorum.features.backups.commands.members import Member
from requorum.features.backups.timelines.continuity import Run
from requorum.features.backups.timelines.records import Fork, Record
from requorum.hosts.system import files
from requorum.survey.evidence.stores import id_in

if TYPE_CHECKING:
    from requorum.runs.state.journal import Journal


def rolled_back() -> list[int]:
    """Return the IDs of the clusters that this machine has rolled back."""
    if not (local := _on_this_machine()):
        return []
    from requorum.runs.state.own_restores import rolled_back_clusters

    return [*rolled_back_clusters(local)]


def known_to(source: Member) -> list[Run]:
    """Return the runs that built a cluster, from this machine and from a member's host, oldest first."""
    found = [journal for journal in (*_on_this_machine(), *_on_host(source)) if journal.plan.source]
    runs = [(journal.plan.made, run_of(journal)) for journal in found]
    # A run only moves forward, so the copy of its journal that has got furthest is right.
    runs.sort(key=lambda pair: (pair[0], pair[1].rolled_back, pair[1].finished))
    return [*{run.record.run: run for _, run in runs}.values()]


def run_of(journal: "Journal") -> Run:
    """Describe a run that has a source."""
    from requorum.runs.state import journal as journals
    from requorum.runs.state.own_restores import built_cluster_id

    plan, source = journal.plan, journal.plan.source
    assert source
    backup = id_in(source.db) if source.db_origin == "stored-backup" else ""
    move = plan.restore if plan.restore and plan.restore.purpose == "move" else None
    record = Record(
        timeline=f"{built_cluster_id(plan):x}",
        cause="restore" if plan.restore else "rebuild",
        parent=f"{plan.cluster_id:x}" if plan.cluster_id else "",
        fork=Fork(revision=source.recorded_revision or source.revision, index=source.to_index, backup=backup),
        time=journal.last_activity,
        run=plan.run,
        first_revision=plan.least_revision,
        after_loss=plan.restore.lineage.shared < source.revision if plan.restore else source.from_snapshot,
        moved=move is not None,
        follows=(move.other_timeline,) if move and move.other_timeline else (),
        peer_urls=tuple(sorted(url for member in plan.members for url in member.config.peer_urls)),
    )
    return Run(
        record=record,
        deliberate=bool(plan.restore or plan.named or source.from_snapshot or (plan.stores and not plan.missed_backup)),
        finished=journals.FINISHED in journal.reached,
        rolled_back=journal.state in (journals.ROLLING_BACK, journals.ROLLED_BACK),
        is_drill=plan.is_drill,
        source_urls=frozenset(plan.restore.other_hosts if plan.restore else ()),
    )


def _on_this_machine() -> list["Journal"]:
    with contextlib.suppress(OSError, RuntimeError):  # an account may have no home directory
        if any((state_directory() / name).is_dir() for name in ("runs", "records")):
            from requorum.runs.state import journal as journals

            return journals.every_run()
    return []


def _on_host(source: Member) -> Iterator["Journal"]:
    host, data_dir = source.client.host, source.client.config.data_dir.rstrip("/")
    for directory in (Path(f"{data_dir}{separator}.requorum") for separator in ("", "/")):
        with contextlib.suppress(RequorumError, OSError):
            for run in host.call(files.list_dir, directory):
                from requorum.runs.state import journal as journals

                with contextlib.suppress(RequorumError, OSError):
                    yield journals.load_copy(host, directory / run)
