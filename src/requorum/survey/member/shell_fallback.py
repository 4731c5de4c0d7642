"""A member on a host that has no Python: its log is fetched and read here, of its db only the few pages that tell what it is.
The log is compared with others' as any. The records of the db are compared only once a recovery has announced that it copies
them (:mod:`requorum.survey.member.copies`).

What is fetched lies in a folder of mode 0700 on this machine, and is removed as soon as it is read. The db stays where it
is: ``etcdutl snapshot status`` reads it in full there, once nothing runs on it.
"""

import dataclasses
import errno
import io
import json
import os
import shutil
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from requorum.errors import RequorumError
from requorum.etcdfiles import datadir, ownfiles
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.datadir import Layout
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc import dbfile, users
from requorum.etcdfiles.replay import simulate
from requorum.etcdfiles.wal import waldir
from requorum.evidence.model import (
    DbEvidence,
    DbStatus,
    DiskLayout,
    LogEvidence,
    ReplayResult,
    SnapshotEvidence,
    Unknown,
)
from requorum.hosts.shell import connection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.system import commands, files, mounts
from requorum.survey.readers import causes, disk_layout
from requorum.survey.readers import data_dir as data_dir_reader
from requorum.survey.readers import wal as wal_reader
from requorum.survey.readers.disk_layout import Folder, Obstacle

PAGES = 100
"""At most so often pages of a db are fetched to learn what it is; it takes five to twenty."""
FIRST_PAGE = 16384
TOGETHER = 4
"""So many pages are fetched at a time: one may span several."""
STATUS_SECONDS = 1800.0
LOGS = ("*.wal", "*.wal.broken*")
"""A log's segments, and what they were before etcd repaired them by cutting."""


def read_member(
    host: Shell,
    data_dir: str,
    wal_dir: str,
    *,
    in_full: bool,
    inner: str = "member",
    key: bytes = b"",
    live: bool = False,
) -> tuple[DbEvidence | Unknown, LogEvidence | Unknown, ReplayResult | Unknown]:
    """As :func:`requorum.survey.readers.data_dir.read_member`, but the replay of the tail is a bound, as in a quick survey."""
    there = datadir.layout_of(data_dir, wal_dir, inner)
    work = Path(tempfile.mkdtemp(prefix="requorum-read-"))
    try:
        here = datadir.layout_of(str(work / "data"), str(work / "wal"))
        os.makedirs(here.snap_dir)
        os.makedirs(here.wal_dir)
        failure = _fetch_logs(host, there, here)
        db = _db(host, there.db, Path(here.db), in_full=in_full)
        _, log, _ = data_dir_reader.read_member(here.data_dir, here.wal_dir, in_full=False, key=key, live=live)
        if failure is not None:
            log = failure
        tail = _tail(db, log)
    finally:
        shutil.rmtree(work, ignore_errors=True)
    if isinstance(log, LogEvidence):
        read = log.wal_dir
        log = _renamed(log, {here.wal_dir: there.wal_dir, here.snap_dir: there.snap_dir})
        data_dir_reader.hashes_moved(read, _name(host, log.wal_dir))
    return db, log, tail


def _tail(db: DbEvidence | Unknown, log: LogEvidence | Unknown) -> ReplayResult | Unknown:
    """Return what the fetched log adds to the db, counting every entry that may be a write as one."""
    if not isinstance(db, DbEvidence) or not db.sound or not isinstance(log, LogEvidence):
        return Unknown(code="undetermined", unknown="the db or the log cannot be read")
    start = db.applied_index
    try:
        read = waldir.read_log(log.wal_dir, keep_after=start, live=True)
    except EtcdFileError as err:
        return causes.unknown_of(err)
    entries = [read.entries.get(index) for index in range(start + 1, read.readable_to(start + 1) + 1)]
    whole = [entry for entry in entries if entry is not None]
    if len(whole) < len(entries):
        return Unknown(code="undetermined", unknown="the log does not reach back to the db")
    writes = simulate.count_at_most(whole)
    return ReplayResult(
        from_index=start,
        to_index=start + len(whole),
        to_term=whole[-1].term if whole else db.term,
        revision=db.revision + len(writes),
        writes=wal_reader.runs_of(writes),
        doubts=("counted without reading the whole db: guards, deletes and leases may make it less",) if whole else (),
    )


def _fetch_logs(host: Shell, there: Layout, here: Layout) -> Unknown | None:
    """Fetch the WAL and the .snap files. Return the reason if that fails."""
    try:
        _fetch_files(host, there.wal_dir, here.wal_dir, *LOGS)
    except EtcdFileError as err:
        return causes.unknown_of(err)
    try:
        _fetch_files(host, there.snap_dir, here.snap_dir, "*.snap", "*.snap")
    except EtcdFileError as err:
        # The WAL does not depend on the snap directory: without one it is read as a WAL that has no .snap file.
        return None if err.cause == "absent" else causes.unknown_of(err)
    return None


def _name(host: Shell, wal_dir: str) -> str:
    """What a log on a host is called where logs of this machine go by their folder."""
    return f"{host.name}:{wal_dir}"


def sums(host: Shell, wal_dir: str, ranges: tuple[tuple[int, int], ...]) -> tuple[int | None, ...]:
    """As :func:`requorum.survey.readers.data_dir.sums`, of what was fetched."""
    return data_dir_reader.sums(_name(host, wal_dir), ranges)


def _fetch_files(host: Shell, source: str, target: str, pattern: str, other: str) -> None:
    """Fetch the files in ``source`` whose names match one of two patterns. Raises EtcdFileError."""
    script = connection.MUST_BE_READABLE + (
        'cd "$1" || exit 1; exec find . -maxdepth 1 \\( -name "$2" -o -name "$3" \\) -type f -print0 | '
        "tar --null -T - -S -cf -"
    )
    status, raw, err = host.sh(script, source, pattern, other, seconds=600)
    if status == connection.MISSING:
        raise EtcdFileError(source, os.strerror(errno.ENOENT), "absent")
    if status == connection.DENIED:
        raise EtcdFileError(source, os.strerror(errno.EACCES), "denied")
    if status:
        why = err.splitlines()[-1] if err else "it cannot be read"
        raise EtcdFileError(source, why, "denied" if commands.reports_denied(err) else "io-error")
    _unpack(raw, target)


def _unpack(raw: bytes, target: str) -> None:
    """Write the regular files of an archive into ``target``, by their base names: the host chooses no other path.

    tarfile's own filter is missing before Python 3.11.4, and Debian 12 has 3.11.2.
    """
    with tarfile.open(fileobj=io.BytesIO(raw)) as packed:
        for entry in packed:
            name = os.path.basename(entry.name)
            if entry.isreg() and name not in ("", ".", ".."):
                path = os.path.join(target, name)
                packed.makefile(entry, path)
                packed.utime(entry, path)


def _db(host: Shell, path: str, here: Path, *, in_full: bool) -> DbEvidence | Unknown:
    """What a db is: its pages are fetched as they are asked for, into a file that is otherwise empty."""
    try:
        size = int(host.do(connection.MUST_BE_READABLE + 'stat -L -c %s -- "$1"', path))
    except OSError as err:
        return Unknown(code=causes.code_of(err), unknown=f"{path}: {err.strerror}")
    with here.open("wb") as file:
        file.truncate(size)
    fetched: set[int] = set()
    if not _fetch(host, path, here, 0, 2 * FIRST_PAGE) and size:
        return Unknown(code="io-error", unknown=f"{path}: cannot be read at byte 0")
    for _ in range(PAGES):
        try:
            with bbolt.Bolt(str(here)) as bolt:
                page = bolt.meta.page_size
            facts = dbfile.read_facts(str(here))
        except EtcdFileError as err:
            return Unknown(code=err.cause, unknown=str(err).replace(str(here), path))
        wanted = {damage.offset // page for damage in facts.damage} - fetched
        if not wanted:
            break
        for number in wanted:
            _fetch(host, path, here, number * page, TOGETHER * page)
        fetched |= wanted
    if _overtaken(host, path, here, facts):
        here.unlink()  # the WAL must not be aligned with it either
        return Unknown(
            code="changed", unknown=f"{path}: a running etcd changes it faster than it can be read without Python"
        )
    db = data_dir_reader.db_evidence(facts, None, facts.consistent_index)
    faults = tuple(dataclasses.replace(fault, path=path) for fault in db.faults)
    db = dataclasses.replace(db, path=path, faults=faults)
    return _checked(host, db) if in_full else db


def read_user(host: Shell, path: str, name: str) -> users.User | None:
    """Read a user as :func:`requorum.etcdfiles.mvcc.users.read_user` does, fetching only the pages that lead to it."""
    with tempfile.TemporaryDirectory(prefix="requorum-read-") as work:
        copy = Path(work, "db")
        if isinstance(db := _db(host, path, copy, in_full=False), Unknown):
            raise EtcdFileError(path, db.unknown, "failed")
        with bbolt.Bolt(str(copy)) as bolt:
            page = bolt.meta.page_size
        for _ in range(PAGES):
            try:
                return users.read_user(str(copy), name)
            except EtcdFileError as err:
                if not isinstance(err.__cause__, bbolt.BadPage):
                    break
                _fetch(host, path, copy, err.__cause__.pgid * page, TOGETHER * page)
    raise EtcdFileError(path, "its users cannot be read", "failed")


def _overtaken(host: Shell, path: str, here: Path, facts: dbfile.DbFacts) -> bool:
    """Return whether etcd may have reused pages while they were fetched, by the rule of :func:`dbfile.read_facts`."""
    metas = here.with_name("metas")
    with metas.open("wb") as file:
        file.truncate(here.stat().st_size)
    _fetch(host, path, metas, 0, 2 * FIRST_PAGE)
    try:
        with bbolt.Bolt(str(metas)) as bolt:
            return bolt.meta.txid >= facts.txid + (1 if facts.damage else 2)
    except EtcdFileError:
        return True
    finally:
        metas.unlink()


def _fetch(host: Shell, path: str, here: Path, offset: int, size: int) -> bool:
    """Copy ``size`` bytes at ``offset`` into the local file. Return whether any arrived."""
    status, raw, _ = host.sh('tail -c "+$2" -- "$1" | head -c "$3"', path, offset + 1, size)
    if status == 0 and raw:
        with here.open("r+b") as file:
            file.seek(offset)
            file.write(raw)
    return status == 0 and bool(raw)


def _checked(host: Shell, db: DbEvidence) -> DbEvidence:
    """The full reading by ``etcdutl snapshot status``: page structure, hash, counts."""
    try:
        status = _status(host, db.path)
    except (RequorumError, commands.ProgramError, ValueError, KeyError) as err:
        return dataclasses.replace(db, checked=Unknown(code="failed", unknown=f"etcdutl could not read it: {err}"))
    checked = DbStatus(
        hash=f"{int(status['hash']):x}",
        revision=int(status["revision"]),
        total_keys=int(status["totalKey"]),
        live_keys=0,
        total_size=int(status["totalSize"]),
        trailer=False,
        gaps=(),
    )
    return dataclasses.replace(db, checked=checked)


def _status(host: Shell, path: str) -> Any:
    etcdutl = host.call(commands.which, "etcdutl", commands.PATH.split(":"))
    if etcdutl is None:
        raise RequorumError("there is no etcdutl")
    argv = [str(etcdutl), "snapshot", "status", path, "-w", "json"]
    return json.loads(host.call(commands.run, argv, seconds=STATUS_SECONDS).out)


def _renamed(log: LogEvidence, names: dict[str, str]) -> LogEvidence:
    """Evidence with the paths of the host in place of those here."""

    def real(path: str) -> str:
        for here, there in names.items():
            path = path.replace(here, there)
        return path

    faults = tuple(dataclasses.replace(fault, path=real(fault.path)) for fault in log.faults)
    cut = dataclasses.replace(log.cut_off, path=real(log.cut_off.path)) if log.cut_off is not None else None
    return dataclasses.replace(log, wal_dir=real(log.wal_dir), faults=faults, cut_off=cut)


_PLACE = (
    'for d in "$1" "$2" "$3" "$4"; do r=$(readlink -m -- "$d"); n=$r; while [ ! -e "$n" ]; do n=${n%/*}; n=${n:-/}; done; '
    'm=$(df --output=target -- "$n" | tail -n 1); v=$(stat -c %d -- "$n"); '
    '[ "$n" = "$r" ] && { [ "$m" = "$r" ] || [ "$v" != "$(stat -c %d -- "${r%/*}/")" ]; } && root=yes || root=no; '
    'odd=; [ ! -L "$d" ] || [ -d "$d" ] || odd=nowhere; [ -d "$r" ] && [ ! -w "$r" ] && odd=read-only; '
    '[ -L "$d" ] && link=yes || link=no; printf "%s\\n" "$r" "$v $m" "$root" "$link" "$odd"; done; '
    'find "$3/" "$4/" -maxdepth 1 -type f -printf "%b\\n" 2>/dev/null | { u=0; while read -r b; do u=$((u+b)); done; echo $u; }; '
    'find "$3/" "$4/" -maxdepth 1 -type l -regextype posix-extended -regex ".*/$5" 2>/dev/null | head -n 1'
)
_FSTAB_IF_EMPTY = (
    '[ -z "$(find "$1/" -maxdepth 1 -type f 2>/dev/null | head -n 1)" ] && cat /etc/fstab 2>/dev/null || :'
)


def read_place(host: Shell, layout: Layout) -> DiskLayout | Unknown:
    """As :func:`requorum.survey.readers.disk_layout.read_place`."""
    named = [layout.data_dir, os.path.dirname(layout.snap_dir), layout.snap_dir, layout.wal_dir]
    try:
        lines = host.do(_PLACE, *named, f"({ownfiles.SNAP}|{ownfiles.WAL})").splitlines()
        rows = [lines[offset : offset + 5] for offset in range(0, 20, 5)]
        data, member, snap, wal = (
            Folder(path=path, volume=volume, root=root == "yes", linked=linked == "yes")
            for path, volume, root, linked, _ in rows
        )
        free, wal_free = (host.call(files.free_bytes, Path(folder.path)) for folder in (snap, wal))
        used, links = int(lines[20]) * 512, lines[21:]
    except (OSError, ValueError, IndexError) as err:
        return Unknown(code=causes.code_of(err), unknown=f"{layout.data_dir}: {err}")
    obstacle = next(filter(None, (_not_mounted(host, folder) for folder in (snap, wal))), Obstacle())
    for path, (real, _, _, _, odd) in zip(named, rows, strict=True):
        if odd and not obstacle.why:
            obstacle = disk_layout.leads_nowhere(path, real) if odd == "nowhere" else disk_layout.read_only(path)
    if links and not obstacle.why:
        obstacle = disk_layout.is_link(links[0], host.do('readlink -m -- "$1"', links[0]).strip())
    return disk_layout.place_of(data, member, snap, wal, used=used, free=free, wal_free=wal_free, obstacle=obstacle)


def _not_mounted(host: Shell, folder: Folder) -> Obstacle | None:
    """That a folder is empty because its disk is not mounted."""
    return disk_layout.not_mounted([folder], mounts.mount_points(host.do(_FSTAB_IF_EMPTY, folder.path)))


def read_snapshot(host: Shell, path: str, name: str, *, in_full: bool) -> SnapshotEvidence:
    """A snapshot file on such a host."""
    work = Path(tempfile.mkdtemp(prefix="requorum-read-"))
    try:
        return SnapshotEvidence(path=path, host=name, db=_db(host, path, work / "db", in_full=in_full))
    finally:
        shutil.rmtree(work, ignore_errors=True)


def entries(host: Shell, wal_dir: str, first: int, last: int, at_most: int) -> tuple[bytes, ...]:
    """As :func:`requorum.survey.readers.wal.entries`, but all at once: the log is fetched for it."""
    work = Path(tempfile.mkdtemp(prefix="requorum-read-"))
    folder, name = os.path.split(wal_dir) if waldir.is_broken_copy(wal_dir) else (wal_dir, "")
    try:
        _fetch_files(host, folder, str(work), *LOGS)
        return wal_reader.entries(str(work / name), first, last, 1 << 62)
    finally:
        shutil.rmtree(work, ignore_errors=True)


def register() -> None:
    """Tell the plain shell how a survey is done over it."""
    ours: dict[Callable[..., Any], Callable[..., Any]] = {
        data_dir_reader.read_member: read_member,
        disk_layout.read_place: read_place,
        data_dir_reader.read_snapshot: read_snapshot,
        dbfile.read_facts: _facts,
        users.read_user: read_user,
        wal_reader.entries: entries,
        data_dir_reader.sums: sums,
    }
    connection.SHELL_FALLBACKS.update(ours)


def _facts(host: Shell, path: str) -> dbfile.DbFacts:
    raise EtcdFileError(path, "there is no Python on its host to read it with", "no-python")
