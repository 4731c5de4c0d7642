"""Count what a recovery keeps. The db is read where it is, and nothing is changed."""

import contextlib
from dataclasses import replace

from requorum.base.serialization.times import format_time
from requorum.etcd.mvcc.verify import NO_KEYS
from requorum.operations.hosts import ClusterAccess
from requorum.reports.contents import Kept
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.losses import source_states
from requorum.survey.compare import merge
from requorum.survey.datafiles.files import DataFiles, files_of
from requorum.survey.evidence.backup_ids import id_time
from requorum.survey.evidence.model import Survey
from requorum.survey.evidence.stores import id_in
from requorum.survey.readers import key_counts
from requorum.survey.readers.key_counts import KeyCounts
from requorum.survey.readers.source_state import State
from requorum.verdict.model import Source
from requorum.verdict.recovery.candidates import as_started

MAX_ENTRIES = 100_000
"""The maximum number of WAL entries to simulate. A WAL archive can have millions, and the cluster is down meanwhile."""


def count_kept(access: ClusterAccess, judged: SurveyAndVerdict, source: Source | None) -> Kept | None:
    """Return what the cluster will have after a rebuild from ``source``, or after a start as is if that is None.

    Return None if the data cannot be read. Never raises an Exception.
    """
    with contextlib.suppress(Exception):  # a description must never stop a recovery
        source = source or _started_data(judged)
        kept = _count(source, judged.survey, files_of(access.connections)) if source else None
        if source and kept:
            return replace(_dated_by_stores(kept, source, judged.survey), surveyed_at=judged.survey.at)
    return None


def _started_data(judged: SurveyAndVerdict) -> Source | None:
    """Return the db and the whole WAL of the most up-to-date member, whose data a start as is gives to the others."""
    start = judged.verdict.start
    if start is None or judged.verdict.source is None:
        return None
    started = [member for member in judged.survey.members if member.name in start.first]
    member = max(started, key=lambda member: member.known_log.last if member.known_log else (0, 0))
    return as_started(member, judged.verdict.source.loss)


def _count(source: Source, survey: Survey, files: DataFiles) -> Kept | None:
    counts = None
    if source.to_index - source.from_index <= MAX_ENTRIES:
        counts = source_states.read(source, survey, files, key_counts.read, _count_here)
    if counts is None:
        return _count_surveyed_db(source, survey)
    if not 0 <= counts.objects <= counts.objects + counts.internal <= counts.keys:
        return None
    is_predicted = counts.revision == source.revision or not source.revision_exact
    kept = Kept(keys=counts.keys, precision="exact" if counts.exact and is_predicted else "about")
    if counts.objects:
        kept = replace(kept, objects=counts.objects, other_keys=counts.keys - counts.objects - counts.internal)
    if counts.written_at:
        time = format_time(counts.written_at)
        kept = replace(kept, time=time, time_of="last-write" if counts.dates_last_write else "recent-write")
    return kept


def _count_here(state: State, entries: merge.Refetched) -> KeyCounts:
    if not entries.slices:
        return key_counts.replay(state, (), NO_KEYS)
    return key_counts.replay(state, entries, entries.required_keys())


def _count_surveyed_db(source: Source, survey: Survey) -> Kept | None:
    """Return the survey's count of the db alone. It includes the marker of a revision bump, if the db has one."""
    db = None if source.salvage else source_states.surveyed_db(survey, source.host, source.db)
    if db is None or db.known_checked is None:
        return None
    keys = db.known_checked.live_keys
    if source.revision > db.revision:
        return Kept(keys=keys, precision="before-replay") if keys else None
    return Kept(keys=keys, precision="about" if keys else "exact")


def _dated_by_stores(kept: Kept, source: Source, survey: Survey) -> Kept:
    """Add the time of the source's stored backup or WAL archive, if the data has no timestamps of its own."""
    if kept.time:
        return kept
    if not source.slices and source.db_origin == "stored-backup" and (taken := id_time(id_in(source.db))):
        return replace(kept, time=format_time(taken), time_of="backup")
    last = source.slices[-1] if source.slices else None
    for archive in survey.stores.archives:
        if last and archive.complete_at and (archive.path, archive.last) == (last.wal_dir, last.last):
            return replace(kept, time=archive.complete_at, time_of="archive")
    return kept
