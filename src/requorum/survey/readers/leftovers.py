"""Look around a member's data dir: what lies in it and beside it that etcd would not read, and what is told of elsewhere.

Reads only, follows no link, and is bounded: a folder with a million files costs no more than one with some thousands. What
is left out is named (:class:`Unread`). Runs on the hosts.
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
    FoundFile,
    FoundFolder,
    FoundRun,
    HeldFile,
    Leftovers,
    Unread,
)
from requorum.evidence.model import LogEvidence
from requorum.hosts.system import open_files, processes
from requorum.hosts.timeouts import time_limit
from requorum.survey.readers import old_data_dirs, server_log, wal

MOST_ENTRIES = 5000
MOST_DEPTH = 6
MOST_DBS = 8
MOST_FOLDERS = 8
MOST_SHOWN = 100
MOST_LOG = 1 << 30
"""Bytes of another folder's log that are still read to tell how far it goes."""
BEGINNING = 8
"""Records at the beginning of a log among which is whose it is."""
SECONDS = 20.0
KEPT = ("lost+found", ".requorum")
_SOUNDS = re.compile(r"etcd|snap|backup|\.db$", re.IGNORECASE)
_ONE_WAY = ("", "finished", "rolling back", "rolled back")
"""States of a run, in the order in which they follow each other (:mod:`requorum.run.state.journal`)."""


class _Look:
    """One look around, and what is left of its bounds."""

    def __init__(self, layout: datadir.Layout, others: Sequence[str]) -> None:
        self.layout = layout
        self.data_dir = os.path.realpath(layout.data_dir)
        self.others = {os.path.realpath(path) for path in others} | {self.data_dir}
        if os.path.realpath(layout.wal_dir) != os.path.join(self.data_dir, "member", "wal"):
            self.others.add(os.path.realpath(layout.wal_dir))
        self.files: list[FoundFile] = []
        self.folders: dict[str, FoundFolder] = {}
        self.strangers: set[str] = set()
        self.unread: list[Unread] = []
        self.left = MOST_ENTRIES
        self.deadline = time.monotonic() + SECONDS

    def skip(self, path: str, why: str) -> None:
        if len(self.unread) < MOST_SHOWN and path not in {unread.path for unread in self.unread}:
            self.unread.append(Unread(path=path, why=why))

    def entries(self, folder: str) -> Iterator[os.DirEntry[str]]:
        """What is in a folder, as far as the bounds go."""
        try:
            with os.scandir(folder) as found:
                listed = sorted(found, key=lambda entry: entry.name)
        except (FileNotFoundError, NotADirectoryError):
            return
        except OSError as err:
            self.skip(folder, err.strerror or str(err))
            return
        for entry in listed:
            if self.left <= 0 or time.monotonic() > self.deadline:
                self.skip(folder, "too much lies there to look at all of it")
                return
            self.left -= 1
            yield entry

    def add(self, entry: os.DirEntry[str], kind: str, *, inside: bool, name: str = "") -> None:
        try:
            info = entry.stat(follow_symlinks=False)
        except OSError:
            return
        if len(self.files) < MOST_SHOWN * 5:
            path = name or entry.path
            size = info.st_size if stat.S_ISREG(info.st_mode) else 0
            self.files.append(FoundFile(path=path, kind=kind, inside=inside, size=size, modified=_when(info)))

    def inside(self, folder: str, relative: str = "", depth: int = 0, *, foreign: bool = False) -> None:
        """The data dir; a foreign folder in it is shown as one, but dbs in it each."""
        for entry in self.entries(folder):
            path = f"{relative}{entry.name}"
            if entry.name in KEPT or os.path.realpath(entry.path) in self.others - {self.data_dir}:
                continue
            if entry.is_dir(follow_symlinks=False):
                own = ownfiles.is_own_folder(path) and not foreign
                if not own and datadir.holds_member(entry.path):
                    self.folders[entry.path] = FoundFolder(path=entry.path, inside=True)
                    continue
                if not own and not foreign:
                    self.add(entry, FOREIGN, inside=True, name=f"{entry.path}/")
                if depth < MOST_DEPTH:
                    self.inside(entry.path, f"{path}/", depth + 1, foreign=foreign or not own)
                else:
                    self.skip(entry.path, "it lies too deep")
                continue
            self.file(entry, path, foreign=foreign)

    def file(self, entry: os.DirEntry[str], path: str, *, foreign: bool) -> None:
        if entry.is_symlink():
            if not (foreign or ownfiles.is_own(path) or ownfiles.is_own_folder(path)):
                self.add(entry, FOREIGN, inside=True)
            return
        if foreign or not ownfiles.is_own(path):
            kind = DB if self.is_db(entry) else FOREIGN
            if kind == DB or not foreign:
                self.add(entry, kind, inside=True)
            return
        self.own_file(entry)

    def own_file(self, entry: os.DirEntry[str]) -> None:
        """A file that etcd made: only those that it sets aside, or left half written, are shown."""
        if entry.name.endswith(".wal.broken"):
            self.add(entry, CUT_OFF_LOG, inside=True)
        elif entry.name.endswith(".snap.db"):
            self.add(entry, RECEIVED_DB, inside=True)
        elif entry.name.startswith(("db.tmp", "tmp")):
            self.add(entry, TEMPORARY, inside=True)

    def elsewhere(self, named: str, usual: str) -> None:
        """A folder of etcd's that lies outside the data dir, by a setting or by links."""
        folder = os.path.realpath(named)
        if folder == os.path.join(self.data_dir, usual):
            return
        for entry in self.entries(folder):
            if entry.is_dir(follow_symlinks=False) or entry.name in KEPT:
                continue
            if ownfiles.is_own(f"{usual}/{entry.name}"):
                self.own_file(entry)
            else:
                self.add(entry, DB if self.is_db(entry) else FOREIGN, inside=True)

    def beside(self, *, empty: bool) -> None:
        """The folder that the data dir lies in: snapshots, and other folders that hold a member."""
        parent, own = os.path.split(self.data_dir)
        strangers: list[str] = []
        for entry in self.entries(parent):
            if os.path.realpath(entry.path) in self.others or entry.name == f"{own}.requorum" or entry.is_symlink():
                continue
            if not entry.is_dir(follow_symlinks=False):
                if self.is_db(entry, beside=True):
                    self.add(entry, DB, inside=False)
            elif empty or own in entry.name or entry.name in own:
                self.folder(entry.path)
            else:
                strangers.append(entry.path)
        if empty and parent != "/var/lib" and self.data_dir.startswith("/var/lib/"):
            for entry in self.entries("/var/lib"):
                if entry.name.startswith("etcd") and not self.data_dir.startswith(f"{entry.path}/"):
                    self.folder(entry.path)
        before = set(self.folders)
        for path in strangers:
            self.folder(path, deep=False)
        self.strangers = set(self.folders) - before

    def folder(self, path: str, named_in: str = "", *, deep: bool = True) -> None:
        """Another folder, if it holds a member: as a data dir, as the inside of one, or one folder further down."""
        within_it = (
            [f"{path}/{name}" for name in _names(path) if name not in KEPT] if deep and os.path.isdir(path) else []
        )
        for place in (path, *within_it):
            real = os.path.realpath(place)
            data_dir = os.path.dirname(real) if real.endswith("/member") else real
            surveyed = {real, data_dir} & self.others
            known = {real, f"{real}/member", data_dir} & {*self.folders}
            if surveyed or real.startswith(f"{self.data_dir}.requorum/") or known:
                continue
            if datadir.holds_member(real) or datadir.holds_member(f"{real}/member"):
                self.folders[real] = FoundFolder(
                    path=real, named_in=named_in, inside=real.startswith(f"{self.data_dir}/")
                )
                return

    def is_db(self, entry: os.DirEntry[str], *, beside: bool = False) -> bool:
        """Whether a file begins as a bbolt file does. One ``beside`` the data dir is missed only if its name says so."""
        try:
            if not stat.S_ISREG(entry.stat(follow_symlinks=False).st_mode):
                return False
            with open(entry.path, "rb", opener=open_regular) as file:
                head = file.read(20)
        except OSError as err:
            if not beside or _SOUNDS.search(entry.name):
                self.skip(entry.path, err.strerror or str(err))
            return False
        return int.from_bytes(head[16:20], "little") == bbolt.MAGIC


@time_limit(120.0)
def look(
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
    """Look around one member. ``configs`` are its files of configuration; with ``units`` the host's own units and manifests
    count as such, too. ``others`` are folders that are surveyed anyhow; ``pids`` are the processes that run on it.

    A folder beside its own that has neither a name like it, nor its ``member_id``, nor its peer URLs is somebody else's."""
    layout = datadir.layout_of(data_dir, wal_dir, inner)
    found = _Look(layout, others)
    if inner == "member":
        found.inside(found.data_dir)
        found.elsewhere(layout.snap_dir, "member/snap")
        found.elsewhere(layout.wal_dir, "member/wal")
        for path, file in old_data_dirs.named(configs, units).items():
            found.folder(path, file)
        empty = not os.path.exists(layout.db) and not _names(layout.wal_dir)
        found.beside(empty=empty)
    else:
        for folder in (layout.snap_dir, layout.wal_dir):
            for entry in found.entries(folder):
                found.own_file(entry)
    keys = v2keys.read(layout.snap_dir, layout.wal_dir)
    if keys.unread:
        found.skip(layout.wal_dir, f"looked through for v2 keys in part only: {keys.unread}")
    return Leftovers(
        files=tuple(_with_facts(found)),
        folders=tuple(_folders(found, member_id, _urls_of(layout.db, member_id))),
        runs=tuple(_runs(found)),
        held=_held(layout, pids),
        v2_keys=keys.count,
        v2_some=keys.some,
        unread=tuple(found.unread),
        written=server_log.read(log_of),
    )


def _names(folder: str) -> list[str]:
    try:
        return sorted(os.listdir(folder))[:MOST_ENTRIES]
    except OSError:
        return []


def _when(info: os.stat_result) -> str:
    written = datetime.datetime.fromtimestamp(info.st_mtime, datetime.timezone.utc)
    return written.strftime("%Y-%m-%d %H:%M:%S UTC")


def _facts_of(path: str) -> dict[str, Any]:
    """What a db says of itself, as fields of what was found; ``note`` where it cannot be read."""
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


def _with_facts(found: _Look) -> Iterator[FoundFile]:
    """The files, the newest dbs among them with what they hold."""
    dbs = sorted((file for file in found.files if file.kind in (DB, RECEIVED_DB)), key=lambda file: file.modified)
    newest = {file.path for file in dbs[-MOST_DBS:]}
    for file in found.files:
        if file.path not in newest:
            if file.kind in (DB, RECEIVED_DB):
                found.skip(file.path, f"only the {MOST_DBS} newest dbs are looked at")
            yield file
            continue
        fields = {
            "path": file.path,
            "kind": file.kind,
            "inside": file.inside,
            "size": file.size,
            "modified": file.modified,
        }
        yield FoundFile(**fields, **_facts_of(file.path))  # type: ignore[arg-type]


def _folders(found: _Look, member_id: int, urls: set[str]) -> Iterator[FoundFolder]:
    """The folders with what they hold, those of others left out: of another member, and of one with none of these peer URLs."""
    for number, folder in enumerate(found.folders.values()):
        if number >= MOST_FOLDERS:
            if folder.path not in found.strangers:
                found.skip(folder.path, f"only {MOST_FOLDERS} folders are looked into")
            continue
        if folder.path not in found.strangers or _is_kin(folder.path, member_id, urls):
            yield _told(folder, found)
        elif not os.path.exists(_layout(folder.path).db) and urls & set((told := _told(folder, found)).urls):
            yield told


def _is_kin(path: str, member_id: int, urls: set[str]) -> bool:
    """Whether a folder is this member's, by its id, or by its peer URLs: the data of before a restore."""
    whose = _whose(path)
    return (whose == member_id and whose > 0) or bool(urls & _urls_of(_layout(path).db, whose))


def _layout(path: str) -> datadir.Layout:
    return datadir.layout_of(path, None, "" if datadir.holds_member(path) else "member")


def _urls_of(db: str, member_id: int) -> set[str]:
    """The peer URLs of a member, as a db knows them."""
    try:
        return {url for member in dbfile.read_facts(db).members if member.id == member_id for url in member.peer_urls}
    except EtcdFileError:
        return set()


def _whose(path: str) -> int:
    """The member whose log lies in a folder, by what its first file begins with; 0 where that does not tell."""
    try:
        for record in itertools.islice(waldir.records_of(_layout(path).wal_dir), BEGINNING):
            if record.type == chain.METADATA and record.sound:
                return messages.decode_wal_metadata(record.data)[0]
    except (EtcdFileError, OSError, WireError):
        pass
    return 0


def _told(folder: FoundFolder, found: _Look) -> FoundFolder:
    """A folder with what its db and its log say."""
    layout = _layout(folder.path)
    fields: dict[str, Any] = {"path": folder.path, "inside": folder.inside, "named_in": folder.named_in}
    facts = None
    if os.path.exists(layout.db):
        fields.update(db=layout.db, modified=_when(os.stat(layout.db)), **_facts_of(layout.db))
        try:
            facts = dbfile.read_facts(layout.db)
        except EtcdFileError:
            facts = None
    try:
        size = sum(os.stat(segment.path).st_size for segment in waldir.segments_of(layout.wal_dir))
        if size > MOST_LOG or time.monotonic() > found.deadline:
            found.skip(layout.wal_dir, "its log is too large to be read in passing")
            return FoundFolder(**fields)
        _, log = wal.read(layout, facts, in_full=False)
    except (EtcdFileError, OSError) as err:
        fields["note"] = fields.get("note") or str(err)
        return FoundFolder(**fields)
    if isinstance(log, LogEvidence):
        fields.update(
            cluster_id=log.cluster_id, member_id=log.member_id, last_term=log.last_term, last_index=log.last_index
        )
        fields.setdefault("urls", tuple(url for peer in log.peers for url in peer.peer_urls))
    else:
        fields["note"] = fields.get("note") or log.unknown
    return FoundFolder(**fields)


def _runs(found: _Look) -> Iterator[FoundRun]:
    """What runs of requorum's own keep beside the data dir."""
    for work in (f"{found.data_dir}.requorum", f"{found.data_dir}/.requorum"):
        for entry in found.entries(work):
            plan = f"{entry.path}/plan.json"
            if not os.path.isfile(plan):
                continue
            document = _json(plan)
            if document is None:
                found.skip(plan, "it is no plan of a run")
                continue
            lines = _journal(f"{entry.path}/journal.jsonl")
            events = [line.get("event") for line in lines]
            state = max((event for event in _ONE_WAY if event in events), key=_ONE_WAY.index, default="")
            cluster_id, revision, db = _rebuilt(lines)
            least_revision, bumped_from = _start(lines)
            counts = [line.get("writes") for line in lines if line.get("event") == "discarding"]
            holds = [
                one
                for one in ("old", "old-wal", "copy", "copy-wal", "rolled-back", "rolled-back-wal")
                if _names(f"{entry.path}/{one}")
            ]
            yield FoundRun(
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
                undone=_undone(lines, entry.name),
                least_revision=least_revision,
                bumped_from=bumped_from,
            )


def _json(path: str) -> dict[str, Any] | None:
    try:
        with open(path, "rb", opener=open_regular) as file:
            document = json.loads(file.read(64 << 20))
    except (OSError, ValueError, RecursionError):
        return None
    return document if isinstance(document, dict) else None


def _journal(path: str) -> list[dict[str, Any]]:
    """Return the lines of a journal that can be read."""
    lines = []
    with contextlib.suppress(OSError), open(path, "rb", opener=open_regular) as file:
        for line in file.read(64 << 20).splitlines():
            with contextlib.suppress(ValueError, RecursionError):
                lines.append(json.loads(line))
    return [line for line in lines if isinstance(line, dict)]


def _results(lines: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return the last result of each step, by its id without the number."""
    return {str(line.get("step")).partition("-")[2]: line.get("result") for line in lines if line.get("result")}


def _undone(lines: Sequence[dict[str, Any]], run: str) -> bool:
    """Return whether a later run recorded at its cleanup that it was rebuilt from this run's rolled-back data."""
    later = [line.get("facts") for line in lines if line.get("event") == "superseded"]
    return any(isinstance(facts, dict) and facts.get("restores") == run for facts in later)


def _start(lines: Sequence[dict[str, Any]]) -> tuple[int, int]:
    """Return the lowest revision at which a run's members start, and the highest that they had before a bump, or 0."""
    try:
        decision = _results(lines)["look-again"]["decision"]
        least, before = int(decision["least_revision"]), int(decision["source"]["revision"]) if decision["bump"] else 0
        return (least, before if 0 < before < least else 0) if 0 < least < 1 << 63 else (0, 0)
    except (KeyError, TypeError, ValueError, OverflowError):
        return 0, 0


def _rebuilt(lines: Sequence[dict[str, Any]]) -> tuple[int, int, str]:
    """Return the cluster id that a rebuild proved, and the exact revision and the db of its source; zeros for other runs."""
    results = _results(lines)
    try:
        source, proof = results["look-again"]["decision"]["source"], results["prove"]
        revision = int(source["revision"]) if source["revision_exact"] is True else 0
        return int(proof["cluster_id"], 16), revision, str(source["db"])
    except (KeyError, TypeError, ValueError, OverflowError):
        return 0, 0, ""


def _held(layout: datadir.Layout, pids: Sequence[int]) -> tuple[HeldFile, ...]:
    """What the processes hold under no name in the data dir."""
    if not any(pids):
        return ()
    inodes = processes.inodes_of([Path(layout.data_dir), Path(layout.wal_dir)])
    return tuple(
        HeldFile(pid=pid, fd=file.fd, path=file.path, deleted=file.deleted)
        for pid in pids
        if pid
        for file in open_files.out_of_place(pid, inodes)
    )
