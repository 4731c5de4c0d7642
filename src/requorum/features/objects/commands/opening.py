"""Read the history of whatever the operator names as a source. Nothing is written to it."""

import contextlib
import difflib
import math
import os
import re
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.phrases import format_count
from requorum.base.messages.reasons import Reason
from requorum.base.user_input import times_and_names
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.replay.past import versions
from requorum.features.backups.timelines.points import Mark
from requorum.features.objects.catalog import Catalog
from requorum.features.objects.commands import cluster_sources, dating, stored_sources
from requorum.features.objects.commands.stored_sources import NEWEST, Reach
from requorum.features.objects.history import reading
from requorum.features.objects.history.archive.entries import Entries
from requorum.features.objects.history.model import Deletion, History
from requorum.features.objects.history.reading import Files
from requorum.features.objects.times import Clock
from requorum.hosts.connection import Connection
from requorum.hosts.location import Location
from requorum.operations.hosts import HostSelection
from requorum.operations.support import kept
from requorum.operations.support.inputs import NamedInputs, exists, is_remote
from requorum.operations.support.inputs import reading as input_errors
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence import source_ids
from requorum.survey.kubernetes import encryption

__all__ = ["LIVE", "Inputs", "Opened", "Opener", "opener"]

LIVE = "live"
_AT_TIME = re.compile(r"((?:[\w.-]+/)?latest)@(.*)")
_FORMS = "a data dir, db, snapshot, HOST:/PATH, backup ID, `latest`, member name, survey source ID, or `live`"


@dataclass(frozen=True, kw_only=True)
class Inputs:
    """Where to look for sources, and what to read with them.

    - ``snapshots``: older backups that supply missing values or, for a survey source, the backups to survey
    - ``survey_dirs``: the data dirs to survey instead of the hosts
    - ``wal_dir``: a WAL to read with the source's db
    """

    where: HostSelection
    snapshots: tuple[str, ...] = ()
    survey_dirs: tuple[Path, ...] = ()
    wal_dir: str = ""
    encryption_config: Path | None = None


@dataclass(frozen=True)
class Opened:
    """A source's history, whose values are readable until its opener closes. ``read_at`` is set for ``live``."""

    label: str
    history: History
    live: bool
    has_wal: bool
    db: Path | None = None
    read_at: float = math.inf
    shipped: tuple[tuple[int, float, float], ...] = ()
    note: str = ""
    wal_dir: Path | None = None
    marks: tuple[Mark, ...] = ()
    entries: Entries | None = None


@contextlib.contextmanager
def opener(inputs: Inputs) -> Iterator["Opener"]:
    """Yield an opener, and remove its copies afterward. File errors in the block become RequorumErrors."""
    with DataFiles(inputs.where.identities) as files, contextlib.ExitStack() as cleanup:
        result = Opener(inputs, files, cleanup)
        try:
            yield result
        except UsageError as err:  # damage may be the reason that nothing matches
            err.message = "; ".join([err.message, *(warning.text for warning in result.warnings)])
            raise
        except EtcdFileError as err:
            raise RequorumError(files.as_given(str(err))) from err
        result._report_unused()


class Opener:
    """A reader of sources. It loads the inventory only if a source needs it."""

    def __init__(self, inputs: Inputs, fetcher: DataFiles, cleanup: contextlib.ExitStack) -> None:
        self._inputs, self._files = inputs, fetcher
        self._names = NamedInputs(inputs.where, fetcher, cleanup)
        self._used_snapshots = self._used_dirs = False
        self.warnings: list[Reason] = []

    def open(self, source: str, *, past: bool = True, reach: Reach = NEWEST) -> Opened:
        """Read a source. Without ``past``, only its newest state is needed. ``reach`` applies to the WAL archive."""
        if (match := _AT_TIME.fullmatch(source)) and not os.path.lexists(source):
            try:
                source, reach = match[1], Reach(time=times_and_names.parse_time(match[2]), required=True)
            except ValueError as err:
                raise UsageError(f"{source}: {err}") from err
        surveyed = source_ids.is_source_id(source) and not os.path.lexists(source)
        self._used_snapshots |= bool(past or surveyed)
        backups = []
        for name in self._inputs.snapshots if past and not surveyed else ():
            with input_errors(name, _FORMS):
                backups.append(self._locate(name, past=False))
        with input_errors(source, _FORMS):
            found, expected = self._surveyed(source) if surveyed else (self._locate(source, past=past, reach=reach), 0)
            if self._inputs.wal_dir:
                wal_dir = reading.fetch_wal(self._files, *self._place(self._inputs.wal_dir))
                found = replace(found, wal_dir=wal_dir, committed=0, entries=None, spool=None)
                if not found.wal_dir:
                    raise UsageError(f"--wal-dir: {self._inputs.wal_dir} has no WAL files")
        read_at = time.time() if source == LIVE else math.inf
        for path in kept.snapshots(self._names.require_cluster(LIVE).inventory) if source == LIVE and past else ():
            self._inputs.where.tell(f"note: also reading the kept snapshot {path}")
            backups.append(Files(str(path), path))
        history = reading.read_files(found, [backup.db for backup in backups if backup.db], past=past)
        problems = [*found.problems, *(problem for backup in backups for problem in backup.problems), *history.notes]
        if found.needs_wal and not found.wal_dir:
            problems.append("its WAL was not found, so writes may be missing")
        if history.uncommitted and source != LIVE:
            count = format_count(history.uncommitted, "write")
            problems.append(f"left out {count} at the end of the WAL, which may not have been committed")
        if history.complete_from is None:
            problems.append("the newest state is incomplete, so keys may be missing or out of date")
        if expected and expected != history.revision:
            problems.append(f"the data ends at revision {history.revision}, but the survey expects {expected}")
        self.warnings += (
            Reason(code="history-incomplete", subject=source, text=f"{found.label}: {self._files.as_given(problem)}")
            for problem in problems
        )
        if found.note:
            self._inputs.where.tell(f"note: {found.note}")
        shipped = dating.samples(history, [mark for mark in found.marks if mark.shipped])
        return Opened(
            found.label,
            history,
            source == LIVE,
            bool(found.wal_dir or found.entries),
            found.db,
            read_at,
            shipped,
            found.note,
            found.wal_dir,
            found.marks,
            found.entries,
        )

    def preserve(self, opened: Opened, deletions: Iterable[Deletion]) -> tuple[str, tuple[str, ...]]:
        """Keep the snapshot of ``live`` if only its db has deleted values. Return the file, and what to tell the user."""
        if not (opened.live and opened.db):
            return "", ()
        past, inventory = opened.history, self._names.require_cluster(LIVE).inventory
        values = [item.last for item in deletions if item.last and item.last.origin == versions.DB]
        # Compaction only removes, so an earlier snapshot of the same timeline has these too.
        covered = max((past.backups.get(str(path), 0) for path in kept.snapshots(inventory)), default=0)
        at_risk = {value.key for value in values if value.revision not in past.indexes and value.revision > covered}
        if not at_risk:
            return "", ()
        danger = (
            f"only the cluster's db has the values of {format_count(len(at_risk), 'deleted key')}. Kubernetes compacts "
            "it every 5 minutes, which removes them 5 to 10 minutes after the deletion"
        )
        try:
            path = kept.keep(inventory, opened.db, dbfile.read_facts(str(opened.db)).revision)
        except OSError as err:
            text = f"{danger}. No snapshot could be kept ({err.strerror}), so run `requorum backup create` now"
            self.warnings.append(Reason(code="history-incomplete", subject=LIVE, text=text))
            return "", ()
        advice = "It holds every Secret, so delete it when you are done"
        return str(path), (f"{danger}. A snapshot is kept in {path}, and is read with `live` from now on. {advice}",)

    def backup_times(self, opened: Opened) -> list[tuple[int, float]]:
        """Return the revision and the time of each stored backup of a source's timeline, if there is an inventory."""
        return [(mark.revision, mark.began) for mark in self._stored_marks(opened, None)]

    def clock(self, opened: Opened, catalog: Catalog, around: float | None = None) -> Clock:
        """Return the times of a source's revisions. They use everything that the stores show ``around`` a Unix time."""
        history = opened.history
        marks = [*opened.marks, *(() if around is None else self._stored_marks(opened, around))]
        return Clock(
            catalog,
            opened.read_at,
            lambda: dating.samples(history, self._stored_marks(opened, None) if around is None else ()),
            dating.samples(history, [mark for mark in marks if mark.shipped]),
            dating.samples(history, [mark for mark in marks if not mark.shipped]),
        )

    def _stored_marks(self, opened: Opened, around: float | None) -> list[Mark]:
        """Return the stores' marks of a source's timeline. The WAL is checked only if a time depends on them."""
        cluster = self._names.cluster if opened.history.cluster_id and self._names.used_hosts else None
        if not (cluster and opened.db and opened.history.complete_from):
            return []
        self._names.used_stores = True
        marks = stored_sources.marks_of(opened.history.cluster_id, self._inputs.where, cluster, self._files, around)
        wal = None if around is None else opened.entries or opened.wal_dir
        return dating.on_timeline(marks, dbfile.read_facts(str(opened.db)), wal)

    def _report_unused(self) -> None:
        """Name the options that no source needed."""
        self._names.report_unused_options()
        tell = self._inputs.where.tell
        if self._inputs.snapshots and not self._used_snapshots:
            tell("note: --snapshot is not used, because only the newest state of each source is needed")
        if self._inputs.survey_dirs and not self._used_dirs:
            tell("note: --survey-dir is not used, because no source is the ID of a survey's source")

    def _surveyed(self, source: str) -> tuple[Files, int]:
        from requorum.features.objects.commands import survey_sources
        from requorum.operations import survey  # these are slow to import

        dirs, snapshots, cluster = list(self._inputs.survey_dirs), list(self._inputs.snapshots), None
        if dirs:
            dirs, snapshots = survey.locate_inputs(self._names, dirs, snapshots)
            self._used_dirs = True
        else:
            cluster = self._names.require_cluster(source, ", or `--survey-dir DIR` for each copied data dir")
            self._names.used_stores = True
        return survey_sources.fetch(source, cluster, dirs, snapshots, self._files)

    def _place(self, text: str) -> tuple[Connection, Path]:
        location = self._names.locate(text) if is_remote(text) else Location("", text)
        return self._files.host(location.host), Path(location.path).absolute()

    def _locate(self, source: str, *, past: bool, reach: Reach = NEWEST) -> Files:
        if source == LIVE:
            return cluster_sources.live(self._names.require_cluster(source), self._files, with_wal=past)
        if is_remote(source) or exists(source):
            return reading.files_of_path(self._files, *self._place(source))
        names: list[str] = []
        if "/" not in source and not stored_sources.UNMISTAKABLE.fullmatch(source) and self._names.cluster:
            found, names = cluster_sources.member(self._names.cluster, source, self._files)
            if found:
                return found
        if stored_sources.NAME.fullmatch(source):
            self._names.used_stores = True
            config = self._inputs.encryption_config
            keyring = encryption.load(config) if config else None
            return stored_sources.fetch(source, self._inputs.where, self._names.cluster, self._files, reach, keyring)
        close = difflib.get_close_matches(source, [LIVE, "latest", *names], n=3)
        hint = (
            f"did you mean {' or '.join(close)}?"
            if close
            else f"the source comes first: {_FORMS}; a member needs `-i INVENTORY`"
        )
        raise UsageError(f"{source}: no such file on this machine, and no such source", hint=hint)
