"""Report what happened when backups were unpacked."""

from collections.abc import Collection, Iterator
from typing import Literal

from requorum.abridge import abridged
from requorum.evidence.codes import NOT_UNPACKED_CODES
from requorum.evidence.model import Survey, Unknown
from requorum.verdict.codes import Reason
from requorum.verdict.model import Finding


def findings(survey: Survey) -> Iterator[Finding]:
    """Yield a finding for each backup that was repaired, has several dbs, or was opened only in part."""
    for snapshot in survey.snapshots:
        if not (packing := snapshot.packing):
            continue
        if packing.repairs:
            text = (
                "the file was altered in transfer; requorum repaired a temporary copy, and a checksum confirms it: "
                f"{', '.join(packing.repairs)}"
            )
            yield Finding(code="snapshot-repaired", level="warning", subject=snapshot.path, text=text)
        if packing.others:
            others = abridged([f"{path} is {entry}" for path, entry in packing.others])
            text = f"the archive contains several backups, ordered by date: its own path is {packing.entry}, {others}"
            yield Finding(code="archive-several-backups", level="warning", subject=snapshot.path, text=text)
        if packing.skipped:
            text = f"some entries could not be opened, and may contain newer data: {'; '.join(packing.skipped)}"
            yield Finding(code="archive-entry-skipped", level="warning", subject=snapshot.path, text=text)


def _unopened(survey: Survey, codes: Collection[str] = NOT_UNPACKED_CODES) -> list[str]:
    """Describe each backup that could not be unpacked, and so may still contain data."""
    return [
        f"{snapshot.path}: {snapshot.db.unknown}"
        for snapshot in survey.snapshots
        if isinstance(snapshot.db, Unknown) and snapshot.db.code in codes
    ]


def describe_openable(survey: Survey) -> list[str]:
    """Describe each backup that was not unpacked for a reason that the operator can fix, such as a missing key."""
    return _unopened(survey, {*NOT_UNPACKED_CODES} - {"archive-truncated", "archive-damaged"})


def unread_reason(survey: Survey) -> Reason[Literal["not disks"]] | None:
    """Return why a survey without a source must not conclude that the data is gone, or None."""
    backups = _unopened(survey)
    return Reason("not disks", f"cannot open the backup {'; '.join(backups)}") if backups else None
