"""Turn a source into a proper snapshot, in a throwaway etcd.

The db is restored as a cluster of one under a random token, so the copy has a cluster id and a member id that nobody
else knows, and no peer to talk to. A member's own log is then written anew behind it: each entry above the db's index
follows under the next index of the new log, committed in full by one hard state. Entries that speak of members become
empty ones (they change no key, and the members they name do not exist here). A real etcd applies them, and its snapshot
is taken at once, at the revision that was predicted.

It listens on sockets in a private folder, not on ports: no other etcd can answer in its place, and nobody else on the
host can read there what is a cluster's whole state.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import secrets
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TypedDict

from requorum.errors import RequorumError
from requorum.etcd import client, output
from requorum.etcd.binaries import Binaries
from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.faults import BadBlocks, EtcdFileError, read_past
from requorum.etcdfiles.messages import Entry, HardState, SnapshotMark
from requorum.etcdfiles.mvcc import dbfile, emptydb, verify
from requorum.etcdfiles.mvcc.digests import Digests, digests_of
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import requests
from requorum.etcdfiles.wal import waldir, writing
from requorum.hosts.system import commands, files
from requorum.hosts.timeouts import seconds_for, time_limit

START_SECONDS = 120.0
STOP_SECONDS = 30.0
STARTS = 5
LEAST_QUOTA = 8 << 30
_TERM = 1
_BLOCK = 4 << 20
CLIENT, _PEER = "localhost:1", "localhost:2"
"""Sockets in the folder that etcd and etcdctl run in: a whole path can be too long for one."""
BENCH = "requorum-workbench"
"""The name of the throwaway member: it stays in the snapshot's members, which every restore replaces."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """Entries ``first`` to ``last``, both included, of the log in a folder."""

    wal_dir: str
    first: int
    last: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Recipe:
    """What to build: a db (an empty one where none is named), and the entries to replay onto it, in order.

    ``revision`` must come out, exactly when ``exact``, at most so otherwise.
    """

    db: str
    parts: tuple[Part, ...]
    revision: int
    exact: bool
    saved_snapshot: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Built:
    """The db that came out. One that was not read in full is no sealed snapshot either: hashes are empty, the count is 0."""

    path: str
    sha256: str
    revision: int
    hash: str
    size: int
    total_keys: int


@time_limit(3600.0)
def build(recipe: Recipe, target: Path, bench: Path, binaries: Binaries, *, in_full: bool = True) -> Built:
    """Build ``target`` from a recipe in the folder ``bench``, which is made and removed again.

    Raises RequorumError when the source cannot be opened, or is not what was predicted; then there is no ``target``.
    Without ``in_full`` it is left to the caller to :func:`read` it, and it has no sha256 behind its pages.
    """
    files.remove_made(bench)
    files.make_dir(bench)
    part = target.with_name(f".{target.name}.part")
    files.remove_made(part)
    try:
        data_dir = _restore(recipe, bench, binaries)
        last = _append_log(recipe, data_dir)
        _apply(last, data_dir, bench, binaries)
        os.replace(data_dir / "member" / "snap" / "db", part)
        built = _check(recipe, part, target, in_full=in_full)
        os.chmod(part, 0o600)
        os.replace(part, target)
        _sync(target)
        return built
    finally:
        files.remove_made(bench)
        files.remove_made(part)


def _sync(path: Path) -> None:
    with path.open("rb") as file:
        os.fsync(file.fileno())
    files.fsync_dir(path.parent)


def restore_command(recipe: Recipe, db: str | Path, bench: Path, binaries: Binaries) -> list[str | Path]:
    """Return the command that restores a db as a cluster of one with an identity of its own."""
    peer = "http://127.0.0.1:1"
    return [
        *(binaries.etcdutl, "snapshot", "restore", db, "--data-dir", bench / "data", "--name", BENCH),
        *("--initial-cluster", f"{BENCH}={peer}", "--initial-advertise-peer-urls", peer),
        *("--initial-cluster-token", f"requorum-bench-{secrets.token_hex(16)}"),
        *(() if recipe.saved_snapshot else ("--skip-hash-check",)),
    ]


def not_restored(db: str, err: commands.ProgramError) -> RequorumError:
    """Return the error for a db that etcdutl refuses."""
    return RequorumError(
        f"{db} cannot be restored: {err}", hint="another source may still do: requorum plan --source ID"
    )


def _restore(recipe: Recipe, bench: Path, binaries: Binaries) -> Path:
    """Restore the db, and return its data dir."""
    db = recipe.db
    if not db:
        db = str(bench / "empty.db")
        Path(db).write_bytes(emptydb.content())
    copy, limit = bench / "copy.db", seconds_for(files.size_of(str(db)))
    try:
        try:
            commands.run(restore_command(recipe, db, bench, binaries), seconds=limit, cwd=str(bench))
        except commands.ProgramError:
            if recipe.saved_snapshot or not _copied_past_bad_sectors(db, copy):
                raise
            files.remove_made(bench / "data")
            commands.run(restore_command(recipe, copy, bench, binaries), seconds=limit, cwd=str(bench))
    except commands.ProgramError as err:
        raise not_restored(db, err) from err
    finally:
        files.remove_made(copy)
    return bench / "data"


def _copied_past_bad_sectors(db: str, copy: Path) -> bool:
    """Copy a db whose bad sectors lie where its tree has nothing: etcdutl reads such pages, too, and gives up. ``False`` where
    that is not what is wrong with it."""
    bad = BadBlocks()
    try:
        if verify.verify_db(db).damage:
            return False
        with open(db, "rb") as source, copy.open("wb") as out:
            at, size = 0, os.fstat(source.fileno()).st_size
            while at < size and (block := read_past(source.fileno(), min(_BLOCK, size - at), at, bad)):
                out.write(block)
                at += len(block)
    except (OSError, EtcdFileError):
        return False
    return bool(bad.starts)


def _append_log(recipe: Recipe, data_dir: Path) -> int:
    """Write the log anew with the entries to replay; returns its last index."""
    wal_dir = data_dir / "member" / "wal"
    fresh = own_log(wal_dir)
    if not recipe.parts:
        return fresh.last[1]
    log = extended(fresh, _wanted(recipe.parts))
    files.remove_made(wal_dir)
    writing.write_wal(str(wal_dir), **log)
    return log["entries"][-1].index


def own_log(wal_dir: Path) -> waldir.Log:
    """Read the log that the restore has begun; raises RequorumError."""
    try:
        return waldir.read_log(str(wal_dir))
    except EtcdFileError as err:
        raise RequorumError(f"the workbench's own log cannot be read: {err}") from err


class NewLog(TypedDict):
    """The arguments for :func:`requorum.etcdfiles.wal.writing.write_wal`."""

    member_id: int
    cluster_id: int
    marks: list[SnapshotMark]
    entries: list[Entry]
    state: HardState


def extended(fresh: waldir.Log, replayed: Iterable[Entry]) -> NewLog:
    """Return the workbench's log followed by the entries to replay, all committed."""
    entries = [fresh.entries[index] for index in sorted(fresh.entries)]
    entries += [_neutral(entry, index) for index, entry in enumerate(replayed, fresh.last[1] + 1)]
    return NewLog(
        member_id=fresh.member_id,
        cluster_id=fresh.cluster_id,
        marks=[SnapshotMark(0, 0, None), *(mark for mark in fresh.marks if mark.index)],
        entries=entries,
        state=HardState(_TERM, fresh.member_id, entries[-1].index),
    )


def _wanted(parts: tuple[Part, ...]) -> Iterator[Entry]:
    """The entries of all parts in order, each log read once; raises RequorumError where one cannot be read any more."""
    read: dict[str, waldir.Log] = {}
    for part in parts:
        if part.wal_dir not in read:
            first = min(other.first for other in parts if other.wal_dir == part.wal_dir)
            try:
                read[part.wal_dir] = waldir.read_log(part.wal_dir, from_index=first, keep_after=first - 1)
            except EtcdFileError as err:
                raise RequorumError(str(err)) from err
        log = read[part.wal_dir]
        for index in range(part.first, part.last + 1):
            if index not in log.entries:
                raise RequorumError(f"entry {index} of {part.wal_dir} cannot be read any more")
            yield log.entries[index]


def decode(entries: Iterable[bytes]) -> list[Entry]:
    """Decode entries that were brought from another host's log; raises RequorumError."""
    try:
        return [messages.decode_entry(raw) for raw in entries]
    except WireError as err:
        raise RequorumError(f"an entry that was brought cannot be read: {err}") from err


def bring(folder: Path, entries: tuple[bytes, ...]) -> Part:
    """Write entries of another host's log, encoded, into a folder made for them."""
    files.remove_made(folder)
    decoded = decode(entries)
    writing.write_wal(
        str(folder), member_id=0, cluster_id=0, marks=[], entries=decoded, state=HardState(_TERM, 0, decoded[-1].index)
    )
    return Part(wal_dir=str(folder), first=decoded[0].index, last=decoded[-1].index)


def _neutral(entry: Entry, index: int) -> Entry:
    """An entry under a new index; one that speaks of members becomes empty."""
    try:
        request = requests.request_of(entry)
    except WireError:
        request = requests.Other("unreadable", False)
    empty = isinstance(request, requests.Other) and request.membership
    return Entry(messages.ENTRY_NORMAL, _TERM, index, b"" if empty else entry.data)


def _sockets() -> tempfile.TemporaryDirectory[str]:
    """A folder for the sockets: not every filesystem that can hold a db can hold one."""
    return tempfile.TemporaryDirectory(prefix="requorum-")


def etcd_command(data_dir: Path, db_bytes: int, binaries: Binaries) -> list[str]:
    """Return the command of the throwaway etcd, which makes its sockets in the current directory."""
    quota = max(LEAST_QUOTA, 2 * db_bytes)
    return [
        *(binaries.etcd, "--name", BENCH, "--data-dir", str(data_dir), "--quota-backend-bytes", str(quota)),
        *("--listen-client-urls", f"unix://{CLIENT}", "--advertise-client-urls", f"unix://{CLIENT}"),
        *("--listen-peer-urls", f"unix://{_PEER}", "--initial-advertise-peer-urls", "http://127.0.0.1:1"),
        *("--initial-cluster", f"{BENCH}=http://127.0.0.1:1", "--initial-cluster-state", "existing"),
        *("--heartbeat-interval", "50", "--election-timeout", "250", "--unsafe-no-fsync"),
    ]


@contextlib.contextmanager
def _etcd(data_dir: Path, bench: Path, sockets: str, binaries: Binaries) -> Iterator[subprocess.Popen[bytes]]:
    """A throwaway etcd; killed at the end if it still runs, its log kept on the bench until then."""
    argv = etcd_command(data_dir, (data_dir / "member" / "snap" / "db").stat().st_size, binaries)
    with (bench / "etcd.log").open("wb") as log:
        process = subprocess.Popen(
            commands.tied_command(argv),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env={"PATH": commands.PATH},
            cwd=sockets,
            start_new_session=True,
            preexec_fn=commands.die_with_parent,
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def _apply(last: int, data_dir: Path, bench: Path, binaries: Binaries) -> None:
    """Let etcd apply every entry and close its db.

    etcd answers a moment before it begins to heed SIGTERM: one that comes in that moment kills it, and what it had applied is not
    committed in its db. Its log still has all of it, so etcd is started again then.
    """
    for _ in range(STARTS):
        with _sockets() as sockets, _etcd(data_dir, bench, sockets, binaries) as process:
            _wait_applied(last, binaries, bench, sockets)
            _end(process)
        if output.SHUTTING_DOWN in (bench / "etcd.log").read_text(errors="replace"):
            return
    raise not_closed()


def not_closed() -> RequorumError:
    """Return the error for an etcd that never came to close its db."""
    return RequorumError(f"the throwaway etcd was ended {STARTS} times before it could close its db", hint="try again")


def _wait_applied(last: int, binaries: Binaries, bench: Path, sockets: str) -> None:
    """Wait until every entry is applied."""
    deadline = time.monotonic() + START_SECONDS
    answer: object = ""
    while time.monotonic() < deadline:
        if not Path(sockets, CLIENT).exists():  # etcdctl would wait a second before its second try
            answer = "it does not listen yet"
            _fail_if_fatal(bench)
            time.sleep(0.01)
            continue
        try:
            answers = client.ctl_json(
                binaries, [f"--endpoints=unix://{CLIENT}"], ["endpoint", "status"], seconds=5, cwd=sockets
            )
            status = answers[0]["Status"]
            if int(status.get("raftAppliedIndex", 0)) >= last and status.get("leader"):
                return
            answer = f"entry {status.get('raftAppliedIndex', 0)} of {last} is applied"
        except commands.ProgramError as err:
            answer = err
            if output.denial(err.detail) and _serves_reads(binaries, sockets):
                return
        except (KeyError, IndexError, TypeError, ValueError) as err:
            answer = f"an answer that cannot be read: {err!r}"
        _fail_if_fatal(bench)
        time.sleep(0.03)
    raise RequorumError(f"the throwaway etcd did not get ready within {START_SECONDS:.0f} s: {answer}")


def _serves_reads(binaries: Binaries, sockets: str) -> bool:
    """Return whether a linearizable read ends. etcd applies every committed entry first, even if it then denies the read."""
    try:
        client.ctl(binaries, [f"--endpoints=unix://{CLIENT}"], ["get", "health"], seconds=5, cwd=sockets)
    except commands.ProgramError as err:
        return bool(output.denial(err.detail))
    return True


def _fail_if_fatal(bench: Path) -> None:
    fail_if_fatal((bench / "etcd.log").read_text(errors="replace"))


def fail_if_fatal(log: str) -> None:
    """Raise RequorumError if the throwaway etcd's log says that it cannot start."""
    if output.is_fatal(log):
        raise RequorumError(
            f"the throwaway etcd does not start from this source: {_reason(log)}",
            hint="another source may still do: requorum plan --source ID",
        )


def _reason(log: str) -> str:
    for line in log.splitlines():
        if output.is_fatal(line):
            return line.strip()[:400]
    return commands.last_line(log)


def _end(process: subprocess.Popen[bytes]) -> None:
    """Let etcd close its db: what it had applied is committed in it then."""
    process.send_signal(signal.SIGTERM)
    try:
        process.wait(STOP_SECONDS)
    except subprocess.TimeoutExpired:
        raise RequorumError(f"the throwaway etcd does not end within {STOP_SECONDS:.0f} s") from None


def _cut(path: Path) -> None:
    """Leave no more of a db file than its pages: bbolt lets it grow in steps."""
    with bbolt.Bolt(str(path)) as bolt:
        size = bolt.meta.size
    os.truncate(path, size)


def _sealed(path: Path) -> str:
    """Put the sha256 of a db's pages behind them, as ``etcdctl snapshot save`` does; returns that of the whole file."""
    digest = hashlib.sha256()
    with path.open("r+b", buffering=0) as file:
        while block := file.read(_BLOCK):
            digest.update(block)
        whole = digest.copy()
        file.write(digest.digest())
        whole.update(digest.digest())
        os.fsync(file.fileno())
    return whole.hexdigest()


@time_limit(1800.0)
def read(path: Path) -> tuple[str, int]:
    """Read a snapshot of the workbench in full; its hash, and the items of all its buckets. Raises RequorumError when
    anything is wrong with it."""
    try:
        verified = verify.verify_db(str(path), trailer=False)
    except EtcdFileError as err:
        raise RequorumError(f"the workbench's snapshot cannot be read: {err}") from err
    if not verified.sound:
        what = verified.damage[0].detail if verified.damage else f"revisions {verified.gaps[:1]} are missing"
        raise RequorumError(f"the workbench's snapshot is not sound: {what}")
    return f"{verified.hash:x}", verified.total_keys


@time_limit(1800.0)
def digests(db: str, key: str, marks: tuple[int, ...]) -> Digests:
    """What the records of a db come to at some revisions (:mod:`requorum.etcdfiles.mvcc.digests`); raises RequorumError."""
    try:
        return digests_of(db, key, marks)
    except EtcdFileError as err:
        raise RequorumError(str(err)) from err


def check_revision(recipe: Recipe, revision: int) -> None:
    """Raise RequorumError unless a built db has the revision that was predicted."""
    if revision != recipe.revision and (recipe.exact or revision > recipe.revision):
        how = "" if recipe.exact else "at most "
        raise RequorumError(
            f"the source came to revision {revision} in a real etcd, but {how}{recipe.revision} was predicted",
            hint="something about these files is not understood: keep them, and try another source (--source ID)",
        )


def _check(recipe: Recipe, part: Path, target: Path, *, in_full: bool) -> Built:
    """Compare the db's revision with the prediction; seal it and read it in full, where that is wanted."""
    sha256, digest, total_keys = "", "", 0
    try:
        _cut(part)
        if in_full:
            with ThreadPoolExecutor(max_workers=1) as pool:
                sealing = pool.submit(_sealed, part)
                digest, total_keys = read(part)
                sha256 = sealing.result()
        revision = dbfile.read_facts(str(part)).revision
    except EtcdFileError as err:
        raise RequorumError(f"the workbench's snapshot cannot be read: {err}") from err
    check_revision(recipe, revision)
    return Built(
        path=str(target),
        sha256=sha256,
        revision=revision,
        hash=digest,
        size=part.stat().st_size,
        total_keys=total_keys,
    )
