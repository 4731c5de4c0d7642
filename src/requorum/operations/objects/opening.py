"""Read the history of whatever the operator names as a source. Nothing is written to it."""

import contextlib
import difflib
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

from requorum.errors import RequorumError, UsageError
from requorum.etcdfiles.faults import EtcdFileError
from requorum.grammar import format_count
from requorum.history import reading
from requorum.history.fetching import Fetcher, Files
from requorum.history.model import History
from requorum.hosts import activity
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.location import parse_location
from requorum.hosts.system.commands import ProgramError
from requorum.inventory.find import DEFAULT_FILES
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.objects import cluster_sources, stored_sources
from requorum.reasons import Reason
from requorum.survey.unpacking import scope
from requorum.survey.unpacking.failures import CannotUnpack
from requorum.survey.unpacking.names import without_suffix

__all__ = ["LIVE", "Inputs", "Opened", "Opener", "opener"]

LIVE = "live"
_SOURCE_ID = re.compile(r"snapshot |merged log |.*: ")
_REMOTE = re.compile(r"[^/ ]+:/")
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
    """A source's history, whose values are readable until its opener closes."""

    label: str
    history: History
    live: bool
    has_wal: bool


@contextlib.contextmanager
def opener(inputs: Inputs) -> Iterator["Opener"]:
    """Yield an opener, and remove its copies afterward. File errors in the block become RequorumErrors."""
    with scope.keeping_backups(inputs.where.identities), contextlib.ExitStack() as cleanup:
        fetcher = cleanup.enter_context(contextlib.closing(Fetcher()))
        sources = Opener(inputs, fetcher, cleanup)
        try:
            yield sources
        except UsageError as err:  # damage may be the reason that nothing matches
            err.message = "; ".join([err.message, *(warning.text for warning in sources.warnings)])
            raise
        except EtcdFileError as err:
            raise RequorumError(fetcher.as_given(str(err))) from err


class Opener:
    """A reader of sources. It loads the inventory only if a source needs it."""

    def __init__(self, inputs: Inputs, fetcher: Fetcher, cleanup: contextlib.ExitStack) -> None:
        self._inputs, self._fetcher, self._cleanup = inputs, fetcher, cleanup
        self.warnings: list[Reason] = []

    def open(self, source: str, *, past: bool = True) -> Opened:
        """Read a source. Without ``past``, only its newest state is needed."""
        surveyed = _SOURCE_ID.match(source) and not os.path.lexists(source)
        backups = []
        for name in self._inputs.snapshots if past and not surveyed else ():
            with _fetching(name):
                backups.append(self._locate(name, past=False))
        with _fetching(source):
            found, expected = self._surveyed(source) if surveyed else (self._locate(source, past=past), 0)
            if self._inputs.wal_dir:
                found = replace(found, wal_dir=self._fetcher.wal(*self._place(self._inputs.wal_dir)), committed=0)
                if not found.wal_dir:
                    raise UsageError(f"--wal-dir: {self._inputs.wal_dir} has no WAL files")
        history = _read(found, backups, past=past)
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
            Reason(code="history-incomplete", subject=source, text=f"{found.label}: {self._fetcher.as_given(problem)}")
            for problem in problems
        )
        return Opened(found.label, history, source == LIVE, bool(found.wal_dir))

    @cached_property
    def _cluster(self) -> ClusterAccess | None:
        where = self._inputs.where
        if not where.given and not any(map(os.path.isfile, DEFAULT_FILES)):
            return None
        return self._cleanup.enter_context(hosts.open_cluster(where))

    def _require_cluster(self, source: str, alternative: str = "") -> ClusterAccess:
        if not self._cluster:
            hint = f"add `-i INVENTORY` or `--hosts A,B,C`{alternative}"
            raise UsageError(f"{source!r} needs the cluster's hosts", hint=hint)
        return self._cluster

    def _surveyed(self, source: str) -> tuple[Files, int]:
        from requorum.operations.objects import survey_sources  # slow to import

        dirs = self._inputs.survey_dirs
        cluster = None if dirs else self._require_cluster(source, ", or `--survey-dir DIR` for each copied data dir")
        return survey_sources.fetch(source, cluster, dirs, self._inputs.snapshots, self._fetcher)

    def _place(self, text: str) -> tuple[Connection, Path]:
        if os.path.lexists(text) or not _REMOTE.match(text):
            return LocalConnection(), Path(text).absolute()
        connections = self._require_cluster(text).connections
        location = parse_location(text, connections.names())
        if not location.host:
            raise UsageError(f"{text}: unknown host", hint=f"known hosts: {', '.join(connections.names())}")
        return connections[location.host], Path(location.path)

    def _locate(self, source: str, *, past: bool) -> Files:
        if source == LIVE:
            return cluster_sources.live(self._require_cluster(source), self._fetcher, with_wal=past)
        if _REMOTE.match(source) or _exists(source) or _exists(without_suffix(source)):
            return self._fetcher.path(*self._place(source))
        names: list[str] = []
        if "/" not in source and not stored_sources.UNMISTAKABLE.fullmatch(source) and self._cluster:
            found, names = cluster_sources.member(self._cluster, source, self._fetcher)
            if found:
                return found
        if stored_sources.NAME.fullmatch(source):
            return stored_sources.fetch(source, self._inputs.where, self._cluster, self._fetcher)
        close = difflib.get_close_matches(source, [LIVE, "latest", *names], n=3)
        hint = (
            f"did you mean {' or '.join(close)}?"
            if close
            else f"the source comes first: {_FORMS}; a member needs `-i INVENTORY`"
        )
        raise UsageError(f"{source}: no such file on this machine, and no such source", hint=hint)


def _exists(path: str) -> bool:
    """Return whether a path exists. Raises OSError if permissions hide the answer."""
    try:
        os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


@contextlib.contextmanager
def _fetching(source: str) -> Iterator[None]:
    try:
        yield
    except CannotUnpack as err:
        raise RequorumError(f"cannot copy {source}: {err.problem}", hint=err.advice) from err
    except FileNotFoundError as err:
        raise UsageError(f"cannot read {source}: {err.filename or 'it'} does not exist", hint=f"name {_FORMS}") from err
    except (OSError, ProgramError) as err:
        raise RequorumError(f"cannot read {source}: {err}") from err


def _read(found: Files, backups: list[Files], *, past: bool) -> History:
    with contextlib.ExitStack() as bar:
        advance, shown = None, 0

        def progress(done: int, total: int) -> None:
            nonlocal advance, shown
            advance = advance or bar.enter_context(activity.transferring("read the history", total))
            advance(done - shown)
            shown = done

        dbs = [backup.db for backup in backups if backup.db]
        return reading.read(
            found.db, found.wal_dir, backups=dbs, committed=found.committed, past=past, progress=progress
        )
