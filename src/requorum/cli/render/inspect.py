"""Print the report of ``requorum inspect``."""

from pathlib import Path
from typing import Any

import msgspec

from requorum.base.messages import display_names
from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.survey.evidence.model import DbEvidence, ReplayResult, Unknown
from requorum.survey.evidence.packing import Packing

MAX_SHOWN = 10
"""The maximum number of faults or term ranges to print. JSON output includes all of them."""


def print_inspection(report: dict[str, Any], *, verify: bool) -> None:
    """Print the properties of the inspected file or directory, followed by any damage."""
    screen = console.console()
    rows = render.new_table("", "")
    rows.show_header = False
    for name, value in _rows(report):
        rows.add_row(name, value)
    screen.print(f"{report['path']}: {_title(report)}", style="bold")
    screen.print(rows)
    for fault in report["damage"][:MAX_SHOWN]:
        entry = f" (entry {fault.index})" if fault.index else ""
        screen.print(f"damage: {Path(fault.path).name} at byte {fault.offset}{entry}: {fault.detail}", style="yellow")
    if len(report["damage"]) > MAX_SHOWN:
        screen.print(
            f"damage: {len(report['damage']) - MAX_SHOWN} more locations; use `-o json` to list them all",
            style="yellow",
        )
    if not report["damage"]:
        fully_read = verify or "db" not in report
        screen.print(
            "no damage found"
            + ("" if fully_read else " in the pages that were read; use `--verify` to read every page of the db"),
            style="green",
        )


def _title(report: dict[str, Any]) -> str:
    db = report.get("db")
    if report["kind"] == "db" and isinstance(db, DbEvidence):
        return "saved snapshot (with a sha256 trailer)" if db.saved_snapshot else "db (no sha256 trailer)"
    kind = str(report["kind"])
    return {"wal": "WAL file", "wal dir": "WAL", "snap": ".snap file"}.get(kind, kind)


def _rows(report: dict[str, Any]) -> list[tuple[str, str]]:
    rows = _packing_rows(report.get("packing", Packing()))
    db, wal, replay, snap = (report.get(name) for name in ("db", "log", "tail", "snap"))
    if isinstance(db, DbEvidence):
        rows += _db_rows(db)
    elif isinstance(db, Unknown):
        rows.append(("db", db.unknown))
    if isinstance(wal, Unknown):
        rows.append(("WAL", wal.unknown))
    elif wal is not None:
        rows += _wal_rows(msgspec.to_builtins(wal))
    if isinstance(replay, ReplayResult):
        qualifier = "exactly" if not replay.doubts else "at most"
        rows.append(
            (
                "unapplied WAL entries",
                (
                    f"entries {replay.from_index + 1} to {replay.to_index}; the revision after replay is "
                    f"{qualifier} {replay.revision}"
                )
                if replay.to_index > replay.from_index
                else "none",
            )
        )
    if snap is not None:
        rows.append(("index, term", f"{snap['index']}, {snap['term']}"))
        rows.append(("voters", ", ".join(f"{voter:x}" for voter in snap["voters"]) or "none"))
        if snap["learners"]:
            rows.append(("learners", ", ".join(f"{learner:x}" for learner in snap["learners"])))
    process = report.get("process")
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


def _packing_rows(packing: Packing) -> list[tuple[str, str]]:
    repairs = ", ".join(packing.repairs)
    rows = [
        ("unpacked from", ", then ".join(packing.layers)),
        ("archive entry", packing.entry),
        ("altered in transfer", repairs and f"{repairs}; a checksum confirms the repair"),
        *(("also contains", f"{entry}, as {path}") for path, entry in packing.others),
    ]
    return [row for row in rows if row[1]]


def _db_rows(db: DbEvidence) -> list[tuple[str, str]]:
    rows = [
        ("revision", f"{db.revision} (compacted up to {db.compact_revision})"),
        ("consistent index, term", f"{db.consistent_index}, {db.term}"),
        ("size", f"{render.format_size(db.total_size)} (file size: {db.file_size} bytes)"),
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
        rows.append(("authentication", "enabled"))
    if db.known_checked:
        rows.append(("hash", db.known_checked.hash))
        rows.append(
            (
                "keys",
                f"{db.known_checked.live_keys} live ({db.known_checked.total_keys} records in total across all buckets)",
            )
        )
    return rows


def _wal_rows(wal: dict[str, Any]) -> list[tuple[str, str]]:
    rows = [
        ("member ID, cluster ID", f"{wal['member_id']:x}, {wal['cluster_id']:x}"),
        ("last term, index", f"{wal['last_term']}, {wal['last_index']} (commit index on disk: {wal['commit']})"),
        (
            "entries",
            ", ".join(f"{span['first']}-{span['last']} (term {span['term']})" for span in wal["runs"][-MAX_SHOWN:])
            or "none",
        ),
        ("end of WAL", display_names.label(display_names.WAL_ENDS, wal["end"])),
    ]
    for reason in wal.get("refusals", ()):
        rows.append(("unsafe to start etcd", reason))
    return rows
