"""Walk a data dir and its surroundings within a budget of files and time. Runs on the hosts."""

from __future__ import annotations

import datetime
import os
import re
import stat
import time
from collections.abc import Iterator, Sequence

from requorum.etcd import datadir
from requorum.etcd.bolt import bbolt
from requorum.etcd.faults import EtcdFileError, open_regular
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import waldir
from requorum.survey.evidence.leftovers import (
    CUT_OFF_LOG,
    DB,
    FOREIGN,
    RECEIVED_DB,
    STRAY_WAL,
    TEMPORARY,
    LeftoverDir,
    LeftoverFile,
    UnreadPath,
)

MAX_ENTRIES = 5000
MAX_DEPTH = 6
MAX_REPORTED = 100
SCAN_SECONDS = 20.0
IGNORED_NAMES = ("lost+found", ".requorum")
_ETCD_LIKE_NAME = re.compile(r"etcd|snap|backup|\.db$", re.IGNORECASE)


class Scanner:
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
        self._stray_wals: dict[str, set[str]] = {}
        self.remaining = MAX_ENTRIES
        self.deadline = time.monotonic() + SCAN_SECONDS

    def skip(self, path: str, why: str) -> None:
        """Record a path that was not read."""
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
        """Record a leftover file, under ``name`` if that is given."""
        try:
            info = entry.stat(follow_symlinks=False)
        except OSError:
            return
        if len(self.files) < MAX_REPORTED * 5:
            path = name or entry.path
            size = info.st_size if stat.S_ISREG(info.st_mode) else 0
            self.files.append(
                LeftoverFile(path=path, kind=kind, inside=inside, size=size, modified=modified_time(info))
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
                is_etcd_dir = datadir.is_etcd_directory(path) and not foreign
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
        """Record a file in the data dir, unless etcd reads it. ``path`` is relative to the data dir."""
        if entry.is_symlink():
            if not (foreign or datadir.is_etcd_file(path) or datadir.is_etcd_directory(path)):
                self.add(entry, FOREIGN, inside=True)
            return
        if not datadir.is_etcd_file(path) and self.begins_stray_wal(entry):
            self.add(entry, STRAY_WAL, inside=True)
            return
        if foreign or not datadir.is_etcd_file(path):
            kind = DB if self.is_db(entry) else FOREIGN
            if kind == DB or not foreign:
                self.add(entry, kind, inside=True)
            return
        self.check_etcd_file(entry)

    def check_etcd_file(self, entry: os.DirEntry[str]) -> None:
        """Report a file as a leftover if it is a ``.wal.broken`` copy, a received snapshot, temporary or stray."""
        if entry.name.endswith(".wal.broken"):
            self.add(entry, CUT_OFF_LOG, inside=True)
        elif entry.name.endswith(".snap.db"):
            self.add(entry, RECEIVED_DB, inside=True)
        elif entry.name.startswith(("db.tmp", "tmp")):
            self.add(entry, TEMPORARY, inside=True)
        elif self.begins_stray_wal(entry):
            self.add(entry, STRAY_WAL, inside=True)

    def begins_stray_wal(self, entry: os.DirEntry[str]) -> bool:
        """Return whether a file is the first segment of a WAL that someone copied to its directory."""
        if not waldir.SEGMENT_NAME.match(entry.name):
            return False
        directory = os.path.dirname(entry.path)
        if directory not in self._stray_wals:
            try:
                wals = waldir.separate_wals(waldir.segments_of(directory))
            except EtcdFileError as err:
                self.skip(directory, err.why)
                wals = []
            # The member's WAL directory, or a renamed one such as wal.bak, is read as a whole.
            in_use = os.path.realpath(directory) == os.path.realpath(self.layout.wal_dir)
            renamed = "wal" in os.path.basename(directory) and any(file.path == f"{directory}/" for file in self.files)
            strays = wals[1:] if in_use or renamed else wals
            self._stray_wals[directory] = {wal[0].path for wal in strays if wal}
        return entry.path in self._stray_wals[directory]

    def scan_relocated(self, path: str, usual: str) -> None:
        """Scan a snap or WAL directory if a setting or a symlink has moved it from its usual place in the data dir."""
        directory = os.path.realpath(path)
        if directory == os.path.join(self.data_dir, usual):
            return
        for entry in self.entries(directory):
            if entry.is_dir(follow_symlinks=False) or entry.name in IGNORED_NAMES:
                continue
            if datadir.is_etcd_file(f"{usual}/{entry.name}"):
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
            [f"{path}/{name}" for name in list_names(path) if name not in IGNORED_NAMES]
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


def list_names(directory: str) -> list[str]:
    """Return the first names in a directory, or none if it cannot be read."""
    try:
        return sorted(os.listdir(directory))[:MAX_ENTRIES]
    except OSError:
        return []


def modified_time(info: os.stat_result) -> str:
    """Format a file's modification time."""
    written = datetime.datetime.fromtimestamp(info.st_mtime, datetime.timezone.utc)
    return written.strftime("%Y-%m-%d %H:%M:%S UTC")


def _distribution_files(data_dir: str, db: str) -> set[str]:
    """Return the paths that k3s and RKE2 keep in and next to a data dir, which are not leftovers.

    ``etcd-tmp`` is the copy that they make at every start. It matters only if the member's own db is unusable.
    """
    own = {f"{data_dir}/name", f"{data_dir}/config"}
    if not data_dir.endswith("/server/db/etcd") and not all(map(os.path.isfile, own)):
        return set()
    try:
        return own if dbfile.read_facts(db).damage else {*own, f"{data_dir}-tmp"}
    except EtcdFileError:
        return own
