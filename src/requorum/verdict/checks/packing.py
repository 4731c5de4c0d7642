"""Report what happened when backups were unpacked."""

from collections.abc import Collection, Iterator
from typing import Literal

from requorum.base.messages.long_lists import abridged
from requorum.survey.evidence.codes import KEY_CODES, NOT_UNPACKED_CODES
from requorum.survey.evidence.model import Survey, Unknown
from requorum.survey.evidence.packing import Packing
from requorum.verdict.codes import Reason
from requorum.verdict.model import Finding

_CaveatCode = Literal["snapshot-repaired", "archive-several-backups", "archive-entry-skipped"]


def findings(survey: Survey) -> Iterator[Finding]:
    """Yield a finding for each backup that was repaired, has several dbs, or was opened only in part."""
    for snapshot in survey.snapshots:
        for code, text in caveats(snapshot.packing):
            yield Finding(code=code, level="warning", subject=snapshot.path, text=text)


def caveats(packing: Packing | None) -> Iterator[tuple[_CaveatCode, str]]:
    """Yield the code and text of each warning about how one backup was unpacked."""
    if packing is None:
        return
    if packing.repairs:
        text = "the file was altered in transfer; requorum repaired a temporary copy, and a checksum confirms it"
        yield "snapshot-repaired", f"{text}: {', '.join(packing.repairs)}"
    if packing.others:
        others = abridged([f"{path} is {entry}" for path, entry in packing.others])
        text = f"the archive contains several backups, ordered by date: its own path is {packing.entry}, {others}"
        yield "archive-several-backups", text
    if packing.skipped:
        text = f"some entries could not be opened, and may contain newer data: {'; '.join(packing.skipped)}"
        yield "archive-entry-skipped", text


def _unopened(survey: Survey, codes: Collection[str] = NOT_UNPACKED_CODES) -> dict[str, str]:
    """Describe each backup that could not be unpacked in full, and so may still contain data, by its path."""
    backups = {}
    for snapshot in survey.snapshots:
        if isinstance(snapshot.db, Unknown) and snapshot.db.code in codes:
            backups[snapshot.path] = f"{snapshot.path}: {snapshot.db.unknown}"
        elif snapshot.packing and any(code in codes for code in snapshot.packing.skipped_codes):
            backups[snapshot.path] = f"{snapshot.path}: archive entry {'; '.join(snapshot.packing.skipped)}"
    return backups


def describe_openable(survey: Survey) -> list[str]:
    """Describe each backup that was not unpacked for a reason that the operator can fix, such as a missing key."""
    return list(_unopened(survey, {*NOT_UNPACKED_CODES} - {"archive-truncated", "archive-damaged"}).values())


def unread_reason(survey: Survey) -> Reason[Literal["not disks"]] | None:
    """Return why a survey without a source must not conclude that the data is gone, or None."""
    backups = _unopened(survey).values()
    return Reason("not disks", f"cannot open the backup {'; '.join(backups)}") if backups else None


def describe_locked(survey: Survey) -> dict[str, str]:
    """Describe each backup for which no private key was given, by its path."""
    return _unopened(survey, KEY_CODES)


def lacks_key(survey: Survey) -> bool:
    """Return whether a backup was not opened because its private key was not given."""
    return bool(describe_locked(survey))


def used_key(survey: Survey) -> bool:
    """Return whether a backup was decrypted."""
    return any(snapshot.packing and "age" in snapshot.packing.layers for snapshot in survey.snapshots)
