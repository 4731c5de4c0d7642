"""Fetch the db and the WAL entries that a recovery from a survey source would use."""

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from requorum.etcd.messages import Entry, HardState
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import writing
from requorum.features.objects.history import reading
from requorum.features.objects.history.archive.entries import Entries
from requorum.features.objects.history.reading import Files
from requorum.hosts.connection import Connection
from requorum.runs.workbench import build
from requorum.survey.compare import merge
from requorum.survey.datafiles import copies
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.model import Survey
from requorum.verdict import model
from requorum.verdict.explain import salvage
from requorum.verdict.model import Source


def files_of_source(source: Source, survey: Survey, fetcher: DataFiles) -> Files:
    """Fetch the files of one of a survey's sources. Raises RequorumError, EtcdFileError or OSError."""
    members = {member.name: member for member in survey.members}

    def locate(name: str) -> tuple[Connection, str]:
        if name in members:
            return fetcher.host(members[name].host), members[name].wal_dir
        return merge.locator(survey.wal_copies, fetcher.open)(name)

    db = wal_dir = archived = None
    if source.salvage:
        db = Path(fetcher.salvaged(source.salvage.sha256))
    elif source.db:
        db = reading.files_of_backup(fetcher, fetcher.host(source.host), source.db).db
    own = members[source.member].known_log if source.kind == model.OWN_LOG else None
    committed = 0
    if own and own.last_index == source.to_index:  # the whole WAL also shows the compacted past
        wal_dir, committed = (
            reading.fetch_wal(fetcher, fetcher.host(source.host), Path(source.wal_dir)),
            source.to_index,
        )
    elif source.slices:
        # After a restore, the WAL's indexes do not continue those of the backup.
        shift = (dbfile.read_facts(str(db)).consistent_index if db else 0) - source.from_index
        if db and not shift and merge.has_archived(source.slices):
            archived = Entries(
                slices=source.slices, locate_wal=locate, after=source.from_index, workspace=fetcher.workspace
            )
        else:
            entries = (entry for batch in merge.fetch_batches(source.slices, locate) for entry in build.decode(batch))
            renumbered = (replace(entry, index=entry.index + shift) for entry in entries)
            wal_dir = _write_wal(renumbered, HardState(source.to_term, 0, source.to_index + shift), fetcher)
    problems = tuple(warning.text for warning in salvage.warnings(source.salvage))
    return Files(source.id, db, wal_dir, committed, problems=problems, entries=archived)


def _write_wal(entries: Iterable[Entry], state: HardState, fetcher: DataFiles) -> Path:
    work = fetcher.workspace()
    file = work.new_file()
    writing.write_segment(file, member_id=0, cluster_id=0, marks=(), entries=entries, state=state)
    file.flush()
    (work.root / writing.FIRST_SEGMENT).symlink_to(copies.path_of(file))
    return work.root
