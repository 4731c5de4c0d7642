"""Summarize the runs that left files in a member's work directory. Runs on the hosts."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterator, Sequence
from typing import Any

from requorum.etcd.faults import open_regular
from requorum.survey.evidence.leftovers import LeftoverRun
from requorum.survey.readers.leftover_scanner import Scanner, list_names

_RUN_STATES = ("", "finished", "rolling back", "rolled back")
"""The states of a run in the order in which they can occur (see :mod:`requorum.runs.state.journal`)."""


def find(scanner: Scanner) -> Iterator[LeftoverRun]:
    """Yield the requorum runs that have files in the member's work directory."""
    for work in (f"{scanner.data_dir}.requorum", f"{scanner.data_dir}/.requorum"):
        for entry in scanner.entries(work):
            plan = f"{entry.path}/plan.json"
            if not os.path.isfile(plan):
                continue
            document = _read_json(plan)
            if document is None:
                scanner.skip(plan, "the run's plan file is unreadable or invalid")
                continue
            lines = _read_journal(f"{entry.path}/journal.jsonl")
            events = [line.get("event") for line in lines]
            state = max((event for event in _RUN_STATES if event in events), key=_RUN_STATES.index, default="")
            cluster_id, revision, db = _rebuild_result(lines)
            least_revision, bumped_from = _start_revisions(lines)
            counts = [line.get("writes") for line in lines if line.get("event") == "discarding"]
            holds = [
                name
                for name in ("old", "old-wal", "copy", "copy-wal", "rolled-back", "rolled-back-wal")
                if list_names(f"{entry.path}/{name}")
            ]
            yield LeftoverRun(
                run=entry.name,
                path=entry.path,
                cluster=str(document.get("cluster", "")),
                state=state or ("stopped or running" if "begin" in events else "not begun"),
                holds=tuple(holds),
                rebuilt_cluster_id=cluster_id,
                source_revision=revision,
                source_db=db,
                discarded=next(
                    (count for count in reversed(counts) if isinstance(count, int) and abs(count) < 1 << 63), 0
                ),
                undone=_rollback_was_undone(lines, entry.name),
                least_revision=least_revision,
                bumped_from=bumped_from,
            )


def _read_json(path: str) -> dict[str, Any] | None:
    try:
        with open(path, "rb", opener=open_regular) as file:
            document = json.loads(file.read(64 << 20))
    except (OSError, ValueError, RecursionError):
        return None
    return document if isinstance(document, dict) else None


def _read_journal(path: str) -> list[dict[str, Any]]:
    """Return a journal's records, skipping unreadable lines."""
    lines = []
    with contextlib.suppress(OSError), open(path, "rb", opener=open_regular) as file:
        for line in file.read(64 << 20).splitlines():
            with contextlib.suppress(ValueError, RecursionError):
                lines.append(json.loads(line))
    return [line for line in lines if isinstance(line, dict)]


def _step_results(lines: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return the last result of each step, keyed by the step id without its numeric prefix."""
    return {str(line.get("step")).partition("-")[2]: line.get("result") for line in lines if line.get("result")}


def _rollback_was_undone(lines: Sequence[dict[str, Any]], run: str) -> bool:
    """Return whether a later run restored the data that was set aside when ``run`` was rolled back."""
    later = [line.get("facts") for line in lines if line.get("event") == "superseded"]
    return any(isinstance(facts, dict) and facts.get("restores") == run for facts in later)


def _start_revisions(lines: Sequence[dict[str, Any]]) -> tuple[int, int]:
    """Return two revisions from a run's journal. Each is 0 if it is unknown or does not apply.

    The first is the minimum revision of the recovered cluster. The second is the recovery source's revision before
    ``--bump-revision`` was applied.
    """
    try:
        decision = _step_results(lines)["look-again"]["decision"]
        least, before = int(decision["least_revision"]), int(decision["source"]["revision"]) if decision["bump"] else 0
        return (least, before if 0 < before < least else 0) if 0 < least < 1 << 63 else (0, 0)
    except (KeyError, TypeError, ValueError, OverflowError):
        return 0, 0


def _rebuild_result(lines: Sequence[dict[str, Any]]) -> tuple[int, int, str]:
    """Return ``(new cluster ID, source revision, source db path)`` from the journal of a cluster rebuild.

    The revision is 0 if it is not known exactly. Return ``(0, 0, "")`` if the journal shows no verified rebuild.
    """
    results = _step_results(lines)
    try:
        source, proof = results["look-again"]["decision"]["source"], results["prove"]
        revision = int(source["revision"]) if source["revision_exact"] is True else 0
        return int(proof["cluster_id"], 16), revision, str(source["db"])
    except (KeyError, TypeError, ValueError, OverflowError):
        return 0, 0, ""
