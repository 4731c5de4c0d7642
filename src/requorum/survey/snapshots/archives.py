"""Offer the WAL archive as the WAL of a stored backup, and describe what it held."""

from requorum.base.serialization.times import format_time
from requorum.survey.datafiles.failures import NotUnpacked
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.stores import ArchivedWal, archive_path


def read(files: DataFiles, backup: str, last: int, *, after: int = 0, hole: str = "") -> ArchivedWal:
    """Download the entries from the stored ``backup``, or from ``after``, up to ``last``.

    A failure is reported in the result. ``hole`` describes the missing objects that follow ``last``, if any.
    """
    path = archive_path(backup, last, after)
    try:
        archived = files.contents(files.host(""), path)[path].archived
    except NotUnpacked as err:
        return ArchivedWal(backup=backup, path=path, last=0, problem=str(err.cause), unread=err.cause.code)
    assert archived
    return ArchivedWal(
        backup=backup,
        path=path,
        last=archived.last,
        complete_at=format_time(archived.complete_at) if archived.complete_at else "",
        problem=archived.problem or hole,
        auth_enabled_at=archived.auth_enabled_at,
    )
