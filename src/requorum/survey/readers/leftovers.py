"""Scan for files that etcd would not read: in a member's data dir, next to it, and at paths in its configuration.

The scan is read-only and does not follow symlinks. It is bounded, so only a few thousand files are examined, however
large a directory is. Skipped paths are reported. Runs on the hosts.
"""

from __future__ import annotations

import contextlib
import datetime
import itertools
import json
import os
import re
import stat
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from requorum.etcdfiles import datadir, messages, ownfiles
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.faults import EtcdFileError, open_regular
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import v2keys
from requorum.etcdfiles.wal import chain, waldir
from requorum.evidence.leftovers import (
    CUT_OFF_LOG,
    DB,
    FOREIGN,
    RECEIVED_DB,
    TEMPORARY,
    DisplacedFile,
    LeftoverDir,
    LeftoverFile,
    LeftoverRun,
    Leftovers,
    UnreadPath,
)
from requorum.evidence.model import LogEvidence
from requorum.hosts.system import open_files, processes
from requorum.hosts.timeouts import time_limit
from requorum.survey.readers import old_data_dirs, server_log
from requorum.survey.readers import wal as wal_reader

MAX_ENTRIES = 5000
MAX_DEPTH = 6
MAX_DBS = 8
MAX_DIRECTORIES = 8
MAX_REPORTED = 100
MAX_WAL_BYTES = 1 << 30
"""The size limit, in bytes, for reading a leftover WAL to find its last entry."""
HEADER_RECORDS = 8
"""The number of records at the start of a WAL to search for the member id."""
SCAN_SECONDS = 20.0
IGNORED_NAMES = ("lost+found", ".requorum")
_ETCD_LIKE_NAME = re.compile(r"etcd|snap|backup|\.db$", re.IGNORECASE)
_RUN_STATES = ("", "finished", "rolling back", "rolled back")
"""The states of a run in the order in which they can occur (see :mod:`requorum.run.state.journal`)."""


class _Scanner:
    """The results of a scan in progress, and its remaining budget of files and time."""

    def __init__(self, layout: datadir.Layout, others: Sequence[str]) -> None:
        self.layout = layout
        self.data_dir = os.path.realpath(layout.data_dir)
        self.others = {os.path.realpath(path) for path in others} | {self.data_dir}
        if os.path.realpath(layout.wal_dir) != os.path.join(self.data_dir, "member", "wal"):
            self.others.add(os.path.realpath(layout.wal_dir))
        self.others |= _distribution_files(self.data_dir, layout.db)
        self.files: list[LeftoverFile] = []
        self.directories: dict[str, LeftoverDir] = {}
        self.unrelated: set[str] = set()
        self.unread: list[UnreadPath] = []
        self.remaining = MAX_ENTRIES
        self.deadline = time.monotonic() + SCAN_SECONDS

    def skip(self, path: str, why: str) -> None:
        if len(self.unread) < MAX_REPORTED and path not in {unread.path for unread in self.unread}:
            self.unread.append(UnreadPath(path=path, why=why))

    def entries(self, directory: str) -> Iterator[os.DirEntry[str]]:
        """Yield a directory's entries in name order until the scan's file or time limit is reached."""
        try:
            with os.scandir(directory) as listing:
                listed = sorted(listing, key=lambda entry: entry.name)
        except (FileNotFoundError, NotADirectoryError):
            return
        except OSError as err:
            self.skip(directory, err.strerror or str(err))
            return
        for entry in listed:
            if self.remaining <= 0 or time.monotonic() > self.deadline:
                self.skip(
                    directory,
                    f"the scan for leftover files reached its limit of {MAX_ENTRIES} files or {SCAN_SECONDS:.0f} s",
                )
                return
            self.remaining -= 1
            yield entry

    def add(self, entry: os.DirEntry[str], kind: str, *, inside: bool, name: str = "") -> None:
        try:
            info = entry.stat(follow_symlinks=False)
        except OSError:
            return
        if len(self.files) < MAX_REPORTED * 5:
            path = name or entry.path
            size = info.st_size if stat.S_ISREG(info.st_mode) else 0
            self.files.append(
                LeftoverFile(path=path, kind=kind, inside=inside, size=size, modified=_modified_time(info))
            )

    def scan_data_dir(self, directory: str, relative: str = "", depth: int = 0, *, foreign: bool = False) -> None:
        """Scan the data dir recursively for leftover files.

        A subdirectory that does not belong to etcd is reported as one item, and any dbs inside it are reported too.
        """
        for entry in self.entries(directory):
            path = f"{relative}{entry.name}"
            if entry.name in IGNORED_NAMES or os.path.realpath(entry.path) in self.others - {self.data_dir}:
                continue
            if entry.is_dir(follow_symlinks=False):
                is_etcd_dir = ownfiles.is_etcd_directory(path) and not foreign
                if not is_etcd_dir and datadir.is_member_dir(entry.path):
                    self.directories[entry.path] = LeftoverDir(path=entry.path, inside=True)
                    continue
                if not is_etcd_dir and not foreign:
                    self.add(entry, FOREIGN, inside=True, name=f"{entry.path}/")
                if depth < MAX_DEPTH:
                    self.scan_data_dir(entry.path, f"{path}/", depth + 1, foreign=foreign or not is_etcd_dir)
                else:
                    self.skip(entry.path, f"the directory is more than {MAX_DEPTH} levels deep")
                continue
            self.check_file(entry, path, foreign=foreign)

    def check_file(self, entry: os.DirEntry[str], path: str, *, foreign: bool) -> None:
        if entry.is_symlink():
            if not (foreign or ownfiles.is_etcd_file(path) or ownfiles.is_etcd_directory(path)):
                self.add(entry, FOREIGN, inside=True)
            return
        if foreign or not ownfiles.is_etcd_file(path):
            kind = DB if self.is_db(entry) else FOREIGN
            if kind == DB or not foreign:
                self.add(entry, kind, inside=True)
            return
        self.check_etcd_file(entry)

    def check_etcd_file(self, entry: os.DirEntry[str]) -> None:
        """Report a file as a leftover if it is a ``.wal.broken`` copy, a received snapshot or a temporary file."""
        if entry.name.endswith(".wal.broken"):
            self.add(entry, CUT_OFF_LOG, inside=True)
        elif entry.name.endswith(".snap.db"):
            self.add(entry, RECEIVED_DB, inside=True)
        elif entry.name.startswith(("db.tmp", "tmp")):
            self.add(entry, TEMPORARY, inside=True)

    def scan_relocated(self, path: str, usual: str) -> None:
        """Scan a snap or WAL directory if a setting or a symlink has moved it from its usual place in the data dir."""
        directory = os.path.realpath(path)
        if directory == os.path.join(self.data_dir, usual):
            return
        for entry in self.entries(directory):
            if entry.is_dir(follow_symlinks=False) or entry.name in IGNORED_NAMES:
                continue
            if ownfiles.is_etcd_file(f"{usual}/{entry.name}"):
                self.check_etcd_file(entry)
            else:
                self.add(entry, DB if self.is_db(entry) else FOREIGN, inside=True)

    def scan_parent(self, *, empty: bool) -> None:
        """Scan the data dir's parent for snapshots and for other directories with member data."""
        parent, data_dir_name = os.path.split(self.data_dir)
        unrelated: list[str] = []
        for entry in self.entries(parent):
            if (
                os.path.realpath(entry.path) in self.others
                or entry.name == f"{data_dir_name}.requorum"
                or entry.is_symlink()
            ):
                continue
            if not entry.is_dir(follow_symlinks=False):
                if self.is_db(entry, beside=True):
                    self.add(entry, DB, inside=False)
            elif empty or data_dir_name in entry.name or entry.name in data_dir_name:
                self.check_directory(entry.path)
            else:
                unrelated.append(entry.path)
        if empty and parent != "/var/lib" and self.data_dir.startswith("/var/lib/"):
            for entry in self.entries("/var/lib"):
                if entry.name.startswith("etcd") and not self.data_dir.startswith(f"{entry.path}/"):
                    self.check_directory(entry.path)
        before = set(self.directories)
        for path in unrelated:
            self.check_directory(path, deep=False)
        self.unrelated = set(self.directories) - before

    def check_directory(self, path: str, named_in: str = "", *, deep: bool = True) -> None:
        """Record ``path`` if it is a data dir or a ``member`` directory. With ``deep``, also look one level down."""
        children = (
            [f"{path}/{name}" for name in _list_names(path) if name not in IGNORED_NAMES]
            if deep and os.path.isdir(path)
            else []
        )
        for candidate in (path, *children):
            real = os.path.realpath(candidate)
            data_dir = os.path.dirname(real) if real.endswith("/member") else real
            surveyed = {real, data_dir} & self.others
            known = {real, f"{real}/member", data_dir} & {*self.directories}
            if surveyed or real.startswith(f"{self.data_dir}.requorum/") or known:
                continue
            if datadir.is_member_dir(real) or datadir.is_member_dir(f"{real}/member"):
                self.directories[real] = LeftoverDir(
                    path=real, named_in=named_in, inside=real.startswith(f"{self.data_dir}/")
                )
                return

    def is_db(self, entry: os.DirEntry[str], *, beside: bool = False) -> bool:
        """Return whether a file has a bbolt header. Set ``beside`` if the file is outside the data dir.

        An unreadable file is reported as skipped if it is in the data dir or its name suggests etcd data.
        """
        try:
            if not stat.S_ISREG(entry.stat(follow_symlinks=False).st_mode):
                return False
            with open(entry.path, "rb", opener=open_regular) as file:
                head = file.read(20)
        except OSError as err:
            if not beside or _ETCD_LIKE_NAME.search(entry.name):
                self.skip(entry.path, err.strerror or str(err))
            return False
        return int.from_bytes(head[16:20], "little") == bbolt.MAGIC


def _distribution_files(data_dir: str, db: str) -> set[str]:
    """Return the paths that k3s and RKE2 keep in and next to a data dir, which are not leftovers.

    ``etcd-tmp`` is the copy that they make at every start. It matters only if the member's own db is unusable.
    """
    own = {f"{data_dir}/name", f"{data_dir}/config"}
    if not data_dir.endswith("/server/db/etcd") and not all(map(os.path.isfile, own)):
        return set()
    return own if _db_fields(db)["note"] else {*own, f"{data_dir}-tmp"}


@time_limit(120.0)
def scan(
    data_dir: str,
    wal_dir: str,
    inner: str = "member",
    *,
    configs: Sequence[str] = (),
    units: bool = False,
    others: Sequence[str] = (),
    pids: Sequence[int] = (),
    member_id: int = 0,
    log_of: Sequence[str] = (),
) -> Leftovers:
    """Scan for one member's leftover files and directories.

    - ``configs``: the member's configuration files, which are searched for earlier data dirs.
    - ``units``: also search the host's etcd units and manifests.
    - ``others``: directories to skip because they are surveyed separately.
    - ``pids``: the processes that use the member's files.

    A sibling directory is ignored unless it has a similar name, the same ``member_id`` or one of the member's peer
    URLs.
    """
    layout = datadir.layout_of(data_dir, wal_dir, inner)
    scanner = _Scanner(layout, others)
    if inner == "member":
        scanner.scan_data_dir(scanner.data_dir)
        scanner.scan_relocated(layout.snap_dir, "member/snap")
        scanner.scan_relocated(layout.wal_dir, "member/wal")
        for path, file in old_data_dirs.find(configs, units).items():
            scanner.check_directory(path, file)
        empty = not os.path.exists(layout.db) and not _list_names(layout.wal_dir)
        scanner.scan_parent(empty=empty)
    else:
        for directory in (layout.snap_dir, layout.wal_dir):
            for entry in scanner.entries(directory):
                scanner.check_etcd_file(entry)
    keys = v2keys.read(layout.snap_dir, layout.wal_dir)
    if keys.read_error:
        scanner.skip(layout.wal_dir, f"the search for v2 keys is incomplete: {keys.read_error}")
    return Leftovers(
        files=tuple(_describe_files(scanner)),
        folders=tuple(_describe_directories(scanner, member_id, _urls_of(layout.db, member_id))),
        runs=tuple(_find_runs(scanner)),
        held=find_displaced_files(layout, pids),
        v2_keys=keys.count,
        v2_some=keys.examples,
        unread=tuple(scanner.unread),
        written=server_log.read(log_of),
    )


def _list_names(directory: str) -> list[str]:
    try:
        return sorted(os.listdir(directory))[:MAX_ENTRIES]
    except OSError:
        return []


def _modified_time(info: os.stat_result) -> str:
    written = datetime.datetime.fromtimestamp(info.st_mtime, datetime.timezone.utc)
    return written.strftime("%Y-%m-%d %H:%M:%S UTC")


def _db_fields(path: str) -> dict[str, Any]:
    """Read a leftover db's metadata and return it as a dict. The ``note`` key describes any read error or damage."""
    try:
        facts = dbfile.read_facts(path)
    except EtcdFileError as err:
        return {"note": err.why}
    return {
        "revision": facts.revision,
        "consistent_index": facts.consistent_index,
        "ids": tuple(member.id for member in facts.members),
        "urls": tuple(url for member in facts.members for url in member.peer_urls),
        "note": facts.damage[0].detail if facts.damage else "",
    }


def _describe_files(scanner: _Scanner) -> Iterator[LeftoverFile]:
    """Yield the leftover files. Read db metadata only for the ``MAX_DBS`` most recently modified dbs."""
    dbs = sorted((file for file in scanner.files if file.kind in (DB, RECEIVED_DB)), key=lambda file: file.modified)
    newest = {file.path for file in dbs[-MAX_DBS:]}
    for file in scanner.files:
        if file.path not in newest:
            if file.kind in (DB, RECEIVED_DB):
                scanner.skip(file.path, f"only the {MAX_DBS} newest leftover dbs are inspected")
            yield file
            continue
        fields = {
            "path": file.path,
            "kind": file.kind,
            "inside": file.inside,
            "size": file.size,
            "modified": file.modified,
        }
        yield LeftoverFile(**fields, **_db_fields(file.path))  # type: ignore[arg-type]


def _describe_directories(scanner: _Scanner, member_id: int, urls: set[str]) -> Iterator[LeftoverDir]:
    """Yield the leftover directories with their metadata.

    A directory next to the data dir may have an unrelated name. Such a directory is included only if its files match
    ``member_id`` or ``urls``.
    """
    for number, directory in enumerate(scanner.directories.values()):
        if number >= MAX_DIRECTORIES:
            if directory.path not in scanner.unrelated:
                scanner.skip(directory.path, f"only the first {MAX_DIRECTORIES} leftover directories are inspected")
            continue
        if directory.path not in scanner.unrelated or _belongs_to_member(directory.path, member_id, urls):
            yield _describe_directory(directory, scanner)
        elif not os.path.exists(_layout(directory.path).db) and urls & set(
            (described := _describe_directory(directory, scanner)).urls
        ):
            yield described


def _belongs_to_member(path: str, member_id: int, urls: set[str]) -> bool:
    """Return whether a directory holds this member's data.

    Either the member ID or a peer URL must match. Peer URLs are checked because a restore can change the member ID.
    """
    owner_id = _wal_member_id(path)
    return (owner_id == member_id and owner_id > 0) or bool(urls & _urls_of(_layout(path).db, owner_id))


def _layout(path: str) -> datadir.Layout:
    return datadir.layout_of(path, None, "" if datadir.is_member_dir(path) else "member")


def _urls_of(db: str, member_id: int) -> set[str]:
    """Return a member's peer URLs as recorded in a db."""
    try:
        return {url for member in dbfile.read_facts(db).members if member.id == member_id for url in member.peer_urls}
    except EtcdFileError:
        return set()


def _wal_member_id(path: str) -> int:
    """Return the member id at the start of a directory's WAL, or 0 if it cannot be read."""
    try:
        for record in itertools.islice(waldir.records_of(_layout(path).wal_dir), HEADER_RECORDS):
            if record.type == chain.METADATA and record.sound:
                return messages.decode_wal_metadata(record.data)[0]
    except (EtcdFileError, OSError, WireError):
        pass
    return 0


def _describe_directory(directory: LeftoverDir, scanner: _Scanner) -> LeftoverDir:
    layout = _layout(directory.path)
    fields: dict[str, Any] = {"path": directory.path, "inside": directory.inside, "named_in": directory.named_in}
    facts = None
    if os.path.exists(layout.db):
        fields.update(db=layout.db, modified=_modified_time(os.stat(layout.db)), **_db_fields(layout.db))
        try:
            facts = dbfile.read_facts(layout.db)
        except EtcdFileError:
            facts = None
    try:
        size = sum(os.stat(segment.path).st_size for segment in waldir.segments_of(layout.wal_dir))
        if size > MAX_WAL_BYTES or time.monotonic() > scanner.deadline:
            scanner.skip(
                layout.wal_dir,
                f"the WAL is larger than {MAX_WAL_BYTES >> 30} GiB, or the scan for leftover files timed out",
            )
            return LeftoverDir(**fields)
        _, wal = wal_reader.read(layout, facts, in_full=False)
    except (EtcdFileError, OSError) as err:
        fields["note"] = fields.get("note") or str(err)
        return LeftoverDir(**fields)
    if isinstance(wal, LogEvidence):
        fields.update(
            cluster_id=wal.cluster_id, member_id=wal.member_id, last_term=wal.last_term, last_index=wal.last_index
        )
        fields.setdefault("urls", tuple(url for peer in wal.peers for url in peer.peer_urls))
    else:
        fields["note"] = fields.get("note") or wal.unknown
    return LeftoverDir(**fields)


def _find_runs(scanner: _Scanner) -> Iterator[LeftoverRun]:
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
                if _list_names(f"{entry.path}/{name}")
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


def find_displaced_files(layout: datadir.Layout, pids: Sequence[int]) -> tuple[DisplacedFile, ...]:
    """Return the etcd files that the processes still have open but that were deleted or moved out of the data dir."""
    if not any(pids):
        return ()
    inodes = processes.list_inodes([Path(layout.data_dir), Path(layout.wal_dir)])
    return tuple(
        DisplacedFile(pid=pid, fd=file.fd, path=file.path, deleted=file.deleted)
        for pid in pids
        if pid
        for file in open_files.find_displaced(pid, inodes)
    )
