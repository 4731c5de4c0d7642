"""What a file of etcd's holds, for people."""

from pathlib import Path
from typing import Any

import msgspec

from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.evidence.model import DbEvidence, ReplayResult, Unknown

SHOWN = 10
"""So many damaged places are printed one by one; JSON has them all."""


def inspection(answer: dict[str, Any], *, verify: bool) -> None:
    """The facts, then the damage."""
    out = console.console()
    rows = render.table("", "")
    rows.show_header = False
    for name, value in _rows(answer):
        rows.add_row(name, value)
    out.print(f"{answer['path']}: {_title(answer)}", style="bold")
    out.print(rows)
    for fault in answer["damage"][:SHOWN]:
        where = f" (entry {fault.index})" if fault.index else ""
        out.print(f"damage: {Path(fault.path).name} at byte {fault.offset}{where}: {fault.detail}", style="yellow")
    if len(answer["damage"]) > SHOWN:
        out.print(f"damage: {len(answer['damage']) - SHOWN} more places (-o json lists all)", style="yellow")
    if not answer["damage"]:
        whole = verify or "db" not in answer
        out.print("no damage found" + ("" if whole else " in the pages read; --verify reads all"), style="green")


def _title(answer: dict[str, Any]) -> str:
    db = answer.get("db")
    if answer["kind"] == "db" and isinstance(db, DbEvidence):
        return "saved snapshot (sha256 at its end)" if db.saved_snapshot else "db (no sha256 at its end)"
    kind = str(answer["kind"])
    return {"wal": "WAL file", "wal dir": "WAL", "snap": ".snap file"}.get(kind, kind)


def _rows(answer: dict[str, Any]) -> list[tuple[str, str]]:
    rows: list[tuple[str, str]] = []
    db, log, tail, snap = (answer.get(name) for name in ("db", "log", "tail", "snap"))
    if isinstance(db, DbEvidence):
        rows += _db_rows(db)
    elif isinstance(db, Unknown):
        rows.append(("db", db.unknown))
    if isinstance(log, Unknown):
        rows.append(("log", log.unknown))
    elif log is not None:
        rows += _log_rows(msgspec.to_builtins(log))
    if isinstance(tail, ReplayResult):
        exact = "exactly" if not tail.doubts else "at most"
        rows.append(
            (
                "log beyond the db",
                f"entries {tail.from_index + 1} to {tail.to_index}, {exact} to revision {tail.revision}"
                if tail.to_index > tail.from_index
                else "nothing",
            )
        )
    if snap is not None:
        rows.append(("index, term", f"{snap['index']}, {snap['term']}"))
        rows.append(("voters", ", ".join(f"{voter:x}" for voter in snap["voters"]) or "none"))
        if snap["learners"]:
            rows.append(("learners", ", ".join(f"{learner:x}" for learner in snap["learners"])))
    process = answer.get("process")
    if process is not None and process.running:
        rows.append(
            (
                "in use by",
                "; ".join(
                    f"{command} (pid {pid})" for pid, command in zip(process.pids, process.commands, strict=True)
                ),
            )
        )
    return rows


def _db_rows(db: DbEvidence) -> list[tuple[str, str]]:
    rows = [
        ("revision", f"{db.revision} (compacted up to {db.compact_revision})"),
        ("consistent index, term", f"{db.consistent_index}, {db.term}"),
        ("size", f"{render.size(db.total_size)} ({db.file_size} bytes in the file)"),
        ("cluster version", db.cluster_version or "not set"),
        (
            "members",
            ", ".join(f"{peer.name or '?'} ({peer.id:x}{', learner' if peer.learner else ''})" for peer in db.peers)
            or "none",
        ),
    ]
    if db.removed:
        rows.append(("removed members", ", ".join(f"{member_id:x}" for member_id in db.removed)))
    if db.alarms:
        rows.append(("alarms", ", ".join(db.alarms)))
    if db.auth_enabled:
        rows.append(("users and roles", "in force"))
    if db.status:
        rows.append(("hash", db.status.hash))
        rows.append(("keys", f"{db.status.live_keys} live, {db.status.total_keys} records in all buckets"))
    return rows


def _log_rows(log: dict[str, Any]) -> list[tuple[str, str]]:
    rows = [
        ("member, cluster", f"{log['member_id']:x}, {log['cluster_id']:x}"),
        ("last term, index", f"{log['last_term']}, {log['last_index']} (commit on disk {log['commit']})"),
        (
            "entries",
            ", ".join(f"{run['first']}-{run['last']} (term {run['term']})" for run in log["runs"][-SHOWN:]) or "none",
        ),
        ("end", log["end"]),
    ]
    for reason in log.get("refusals", ()):
        rows.append(("etcd must not start", reason))
    return rows
