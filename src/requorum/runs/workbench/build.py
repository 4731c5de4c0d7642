"""Build a snapshot from a recovery source, using a temporary etcd.

The db is restored as a single-member cluster with a random token, so it has new ids and no peers. The entries to replay
are renumbered, appended to the new WAL and marked as committed. Membership entries are replaced with empty ones,
because they change no keys and their members do not exist in this cluster. A real etcd then applies the entries, and
its db becomes the snapshot, which must be at the predicted revision.

The temporary etcd listens on Unix sockets in a private directory. No other etcd can respond in its place, and no other
user on the host can read the cluster's data from it.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import secrets
import signal
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO

from requorum.base.errors import RequorumError
from requorum.base.runtime.polling import attempts
from requorum.etcd import messages, new_cluster, output, server_messages
from requorum.etcd.bolt import bbolt
from requorum.etcd.faults import BadBlocks, EtcdFileError, read_tolerant
from requorum.etcd.messages import Entry, HardState
from requorum.etcd.mvcc import dbfile, emptydb, verify
from requorum.etcd.mvcc.digests import Digests, digests_of
from requorum.etcd.new_cluster import NewCluster
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import requests
from requorum.etcd.wal import waldir, writing
from requorum.hosts.etcd_programs import client
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.parallel import in_background
from requorum.hosts.system import commands, files
from requorum.hosts.timeouts import composite, time_limit
from requorum.runs.workbench import restore, rewind

START_SECONDS = 120.0
STOP_SECONDS = 30.0
MAX_STARTS = 5
_MIN_ENTRIES_PER_SECOND = 2000
MIN_QUOTA = 8 << 30
_PEER_URL = "http://127.0.0.1:1"
_BLOCK = 4 << 20
CLIENT, _PEER = "localhost:1", "localhost:2"
"""The temporary etcd's Unix socket paths. They are relative, because socket paths have a short length limit."""
MEMBER_NAME = "requorum-workbench"
"""The temporary member's name. It remains in the snapshot's member list, which every restore replaces."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WalPart:
    """The entries ``first`` to ``last``, inclusive, of the WAL in ``wal_dir``."""

    wal_dir: str
    first: int
    last: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Recipe:
    """The inputs and the expected result of a snapshot build.

    - ``db``: the path of the base db, or an empty string to start from an empty store.
    - ``parts``: the entries to replay, in order.
    - ``revision``: the expected revision. It is an upper bound unless ``exact`` is set. None skips the check.
    - ``keeps``: a revision that no replayed compaction may remove, or 0.
    - ``bump``: the amount to add to the revision before the replay, or 0.
    - ``lacks_records``: whether to mark the result as a salvage that lost records.
    - ``recorded``: the lowest revision of the result according to the WAL archive, or 0 if ``revision`` is predicted.
    - ``disposable``: whether ``db`` is a scratch copy on the build's file system, which the build may use up.
    """

    db: str
    parts: tuple[WalPart, ...]
    revision: int | None
    exact: bool
    saved_snapshot: bool
    keeps: int = 0
    bump: int = 0
    lacks_records: bool = False
    recorded: int = 0
    disposable: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BuiltSnapshot:
    """A snapshot built from a recovery source.

    If the build skipped full verification, the file has no checksum. In that case, ``sha256`` and ``hash`` are empty
    and ``total_keys`` is 0.
    """

    path: str
    sha256: str
    revision: int
    hash: str
    size: int
    total_keys: int


@time_limit(3600.0)
def build(recipe: Recipe, target: Path, build_dir: Path, binaries: Binaries, *, in_full: bool = True) -> BuiltSnapshot:
    """Build the snapshot ``target`` from the db and WAL entries in ``recipe``, using ``build_dir`` as scratch space.

    ``build_dir`` is removed afterward. Without ``in_full``, no checksum is appended, and the caller must call
    :func:`verify_snapshot`. Raises RequorumError, without creating ``target``, if the input is unusable or the result
    has an unexpected revision.
    """
    try:
        cluster, segment = temporary_cluster(), build_dir / "entries.wal"
        begin(recipe, build_dir, cluster, binaries)
        with segment.open("xb") as file:
            last = write_wal(file, cluster, recipe, _read_entries(recipe.parts))
        # etcd changes few pages, so most of the copy can reach the disk while it runs.
        with in_background(lambda: _sync(build_dir / "data/member/snap/db")) as syncing:
            apply_segment(segment, last, build_dir, cluster, binaries)
        syncing.result()
        return end(recipe, target, build_dir, in_full=in_full)
    finally:
        files.remove_created(build_dir)


@time_limit(3600.0)
def begin(recipe: Recipe, build_dir: Path, cluster: NewCluster, binaries: Binaries) -> None:
    """Replace ``build_dir`` with one that has the working copy of the recipe's db. The caller removes it."""
    files.remove_created(build_dir)
    files.make_dir(build_dir)
    _restore(recipe, build_dir, cluster, binaries)


@time_limit(3600.0)
def apply_segment(segment: Path, last: int, build_dir: Path, cluster: NewCluster, binaries: Binaries) -> None:
    """Let etcd apply a new cluster's first WAL segment, which ends at ``last``, to the working copy."""
    member = build_dir / "data/member"
    if (member / "wal").exists():  # etcd would skip as many entries as the previous segment had
        files.remove_created(member / "wal")
        for snap in member.glob("snap/*.snap"):
            snap.unlink()
        restore.edit_db(member / "snap/db", restore.read_meta_pages(member / "snap/db"), cluster, bump=0)
        restore.write_snap(member / "snap", cluster, binaries.version)
    files.make_dir(member / "wal")
    os.replace(segment, member / "wal" / writing.FIRST_SEGMENT)
    _apply(last, member.parent, build_dir, binaries)


@time_limit(3600.0)
def end(recipe: Recipe, target: Path, build_dir: Path, *, in_full: bool) -> BuiltSnapshot:
    """Check the working copy, and move it to ``target``."""
    db = build_dir / "data/member/snap/db"
    built = finish(recipe, db, target, in_full=in_full)
    os.chmod(db, 0o600)
    os.replace(db, target)
    _sync(target)
    return built


def _sync(path: Path) -> None:
    with path.open("rb") as file:
        os.fsync(file.fileno())
    files.fsync_dir(path.parent)


def temporary_cluster() -> NewCluster:
    """Return a single-member cluster with a new, random identity."""
    return new_cluster.define([(MEMBER_NAME, [_PEER_URL])], f"requorum-bench-{secrets.token_hex(16)}")


@composite
@time_limit(3600.0)
def restore_base(recipe: Recipe, build_dir: Path, cluster: NewCluster, version: str) -> None:
    """Create ``data`` in ``build_dir`` from the recipe's db, without a WAL. Raises EtcdFileError or OSError."""
    db, snap_dir = Path(recipe.db or build_dir / "empty.db"), build_dir / "data/member/snap"
    if not recipe.db:
        files.write_durably(db, emptydb.content())
    restore.write_db(db, snap_dir, cluster, bump=recipe.bump, checksum=recipe.saved_snapshot, move=recipe.disposable)
    restore.write_snap(snap_dir, cluster, version)


def restore_error(recipe: Recipe, build_dir: Path, err: EtcdFileError | OSError) -> RequorumError:
    """Return the error for a failure of :func:`restore_base`."""
    db, hint = recipe.db or "an empty db", "run `requorum plan --source ID` to try another recovery source"
    if isinstance(err, EtcdFileError):
        return RequorumError(f"{db} cannot be restored: {err.why}", hint=hint)
    return RequorumError(
        f"{db} cannot be restored in {build_dir}: {err.strerror or err}",
        hint=f"check the disks and their free space; if the db is unreadable, {hint}",
    )


def _restore(recipe: Recipe, build_dir: Path, cluster: NewCluster, binaries: Binaries) -> None:
    """Restore the recipe's db, even if its unused pages have bad sectors."""
    copy = build_dir / "copy.db"
    try:
        try:
            restore_base(recipe, build_dir, cluster, binaries.version)
        except (EtcdFileError, OSError):
            files.remove_created(build_dir / "data")
            if recipe.saved_snapshot or not _copy_past_bad_sectors(recipe.db, copy):
                raise
            restore_base(replace(recipe, db=str(copy)), build_dir, cluster, binaries.version)
    except (EtcdFileError, OSError) as err:
        raise restore_error(recipe, build_dir, err) from err
    finally:
        files.remove_created(copy)


def _copy_past_bad_sectors(db: str, copy: Path) -> bool:
    """Copy a db, skipping bad sectors in its unused pages. Return whether the copy should be used.

    Return False if the db has no bad sectors, has other damage, or cannot be copied.
    """
    bad = BadBlocks()
    try:
        if verify.verify_db(db).damage:
            return False
        with open(db, "rb") as source, copy.open("wb") as target:
            offset, size = 0, os.fstat(source.fileno()).st_size
            while offset < size and (block := read_tolerant(source.fileno(), min(_BLOCK, size - offset), offset, bad)):
                target.write(block)
                offset += len(block)
    except (OSError, EtcdFileError):
        return False
    return bool(bad.starts)


def write_wal(segment: IO[bytes], cluster: NewCluster, recipe: Recipe, entries: Iterable[Entry]) -> int:
    """Write the temporary etcd's WAL with the entries to replay, and return its last index."""
    return new_cluster.write_wal(segment.write, cluster, MEMBER_NAME, requests_to_replay(recipe, entries))


def requests_to_replay(recipe: Recipe, entries: Iterable[Entry]) -> Iterator[bytes]:
    """Return each entry's request, or empty bytes if the temporary etcd must not apply it."""
    return map(_request_to_replay, rewind.keeping(recipe.keeps, entries))


def _read_entries(parts: tuple[WalPart, ...]) -> Iterator[Entry]:
    """Yield the entries of all parts in order, reading each WAL once. Raises RequorumError if an entry is unreadable."""
    wals: dict[str, waldir.Log] = {}
    for part in parts:
        if part.wal_dir not in wals:
            first = min(other.first for other in parts if other.wal_dir == part.wal_dir)
            try:
                wals[part.wal_dir] = waldir.read_log(part.wal_dir, from_index=first, keep_after=first - 1)
            except EtcdFileError as err:
                raise RequorumError(str(err)) from err
        wal = wals[part.wal_dir]
        for index in range(part.first, part.last + 1):
            entry = wal.planned_entry(index)
            if entry is None:
                raise RequorumError(f"entry {index} in {part.wal_dir} can no longer be read")
            yield entry


def decode(entries: Iterable[bytes]) -> list[Entry]:
    """Decode entries that were fetched from another host's WAL. Raises RequorumError if an entry is malformed."""
    try:
        return [messages.decode_entry(raw) for raw in entries]
    except WireError as err:
        raise RequorumError(f"a WAL entry from another host cannot be decoded: {err}") from err


def write_entries(directory: Path, entries: tuple[bytes, ...]) -> WalPart:
    """Write encoded entries from another host as a new WAL in ``directory``, replacing its contents."""
    files.remove_created(directory)
    decoded = decode(entries)
    writing.write_wal(
        str(directory),
        member_id=0,
        cluster_id=0,
        marks=[],
        entries=decoded,
        state=HardState(new_cluster.TERM, 0, decoded[-1].index),
    )
    return WalPart(wal_dir=str(directory), first=decoded[0].index, last=decoded[-1].index)


def _request_to_replay(entry: Entry) -> bytes:
    """Return an entry's data, or empty bytes for a membership entry."""
    try:
        request = requests.request_of(entry)
    except WireError:
        request = requests.Other("unreadable", False)
    empty = isinstance(request, requests.Other) and request.membership
    return b"" if empty else entry.data


def _socket_dir() -> tempfile.TemporaryDirectory[str]:
    """Create a temporary directory for etcd's Unix sockets, which the data dir's file system may not support."""
    return tempfile.TemporaryDirectory(prefix="requorum-")


def etcd_command(data_dir: Path, db_bytes: int, binaries: Binaries) -> list[str]:
    """Return the command line of the temporary etcd, which creates its sockets in the current directory."""
    quota = max(MIN_QUOTA, 2 * db_bytes)
    return [
        *(binaries.etcd, "--name", MEMBER_NAME, "--data-dir", str(data_dir), "--quota-backend-bytes", str(quota)),
        *("--listen-client-urls", f"unix://{CLIENT}", "--advertise-client-urls", f"unix://{CLIENT}"),
        *("--listen-peer-urls", f"unix://{_PEER}", "--initial-advertise-peer-urls", _PEER_URL),
        *("--initial-cluster", f"{MEMBER_NAME}={_PEER_URL}", "--initial-cluster-state", "existing"),
        # Even a lone member waits for up to one election timeout before it elects itself.
        *("--heartbeat-interval", "10", "--election-timeout", "50", "--unsafe-no-fsync"),
    ]


@contextlib.contextmanager
def _run_etcd(data_dir: Path, build_dir: Path, sockets: str, binaries: Binaries) -> Iterator[subprocess.Popen[bytes]]:
    """Run the temporary etcd, logging to the build directory, and kill it on exit if it is still running."""
    argv = etcd_command(data_dir, (data_dir / "member" / "snap" / "db").stat().st_size, binaries)
    with (build_dir / "etcd.log").open("wb") as log:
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
        # If memory runs out, the kernel must kill this etcd and not a member that serves on the same host.
        with contextlib.suppress(OSError):
            Path(f"/proc/{process.pid}/oom_score_adj").write_text("1000")
        yield process
    finally:
        process.kill()
        process.wait()


def _apply(last: int, data_dir: Path, build_dir: Path, binaries: Binaries) -> None:
    """Run the temporary etcd until it has applied every entry, then stop it cleanly with SIGTERM.

    etcd starts responding shortly before it installs its signal handler, so SIGTERM can kill it before it flushes the
    db. If that happens, etcd is restarted and reapplies the entries from the WAL.
    """
    for _ in range(MAX_STARTS):
        with _socket_dir() as sockets, _run_etcd(data_dir, build_dir, sockets, binaries) as process:
            _wait_applied(last, binaries, build_dir, sockets)
            _stop(process)
        if output.SHUTTING_DOWN in (build_dir / "etcd.log").read_text(errors="replace"):
            return
    raise unclean_exit_error()


def unclean_exit_error() -> RequorumError:
    """Return the error to raise when every attempt to shut down the temporary etcd cleanly has failed."""
    return RequorumError(
        f"the temporary etcd did not shut down cleanly in any of {MAX_STARTS} attempts", hint="try again"
    )


def _wait_applied(last: int, binaries: Binaries, build_dir: Path, sockets: str) -> None:
    last_state: object = ""
    seconds = START_SECONDS + last // _MIN_ENTRIES_PER_SECOND
    for _ in attempts(seconds, 0.02):
        if not Path(sockets, CLIENT).exists():  # etcdctl would wait a second before its second try
            last_state = "etcd is not listening yet"
            _fail_if_fatal(build_dir)
            continue
        try:
            response = client.ctl_json(
                binaries, [f"--endpoints=unix://{CLIENT}"], ["endpoint", "status"], seconds=5, cwd=sockets
            )
            status = response[0]["Status"]
            if int(status.get("raftAppliedIndex", 0)) >= last and status.get("leader"):
                return
            last_state = f"{status.get('raftAppliedIndex', 0)} of {last} entries are applied"
        except commands.Killed as err:  # as after Ctrl-C, when another attempt would keep the run from stopping
            raise RequorumError(f"the temporary etcd could not be queried: {err}") from err
        except commands.ProgramError as err:
            last_state = err
            if output.denial(err.detail) and _serves_reads(binaries, sockets):
                return
        except (KeyError, IndexError, TypeError, ValueError) as err:
            last_state = f"the status response cannot be parsed: {err!r}"
        _fail_if_fatal(build_dir)
    raise RequorumError(f"the temporary etcd did not become ready within {seconds:.0f} s: {last_state}")


def _serves_reads(binaries: Binaries, sockets: str) -> bool:
    """Return whether the temporary etcd serves a linearizable read, which shows that all its entries are applied."""
    try:
        client.ctl(binaries, [f"--endpoints=unix://{CLIENT}"], ["get", "health"], seconds=5, cwd=sockets)
    except commands.ProgramError as err:
        return bool(output.denial(err.detail))  # etcd checks credentials only after applying all committed entries
    return True


def _fail_if_fatal(build_dir: Path) -> None:
    fail_if_fatal((build_dir / "etcd.log").read_text(errors="replace"))


def fail_if_fatal(log: str) -> None:
    """Check the temporary etcd's server log. Raises RequorumError if it contains a panic or a fatal error."""
    if output.is_fatal(log):
        raise RequorumError(
            f"the temporary etcd failed to start from the recovery source: {server_messages.cause_of_exit(log)}",
            hint="run `requorum plan --source ID` to try another recovery source",
        )


def _stop(process: subprocess.Popen[bytes]) -> None:
    """Stop etcd gracefully, so that it commits the applied entries to its db."""
    process.send_signal(signal.SIGTERM)
    try:
        process.wait(STOP_SECONDS)
    except subprocess.TimeoutExpired:
        raise RequorumError(f"the temporary etcd did not exit within {STOP_SECONDS:.0f} s") from None


def _truncate(path: Path) -> None:
    """Truncate a db file after its last page, removing the space that bbolt preallocated."""
    with bbolt.Bolt(str(path)) as bolt:
        size = bolt.meta.size
    os.truncate(path, size)


def _append_checksum(path: Path) -> str:
    """Append a SHA-256 checksum to a db, as ``etcdctl snapshot save`` does. Return the SHA-256 of the whole file."""
    digest = hashlib.sha256()
    with path.open("r+b", buffering=0) as file:
        while block := file.read(_BLOCK):
            digest.update(block)
        file_digest = digest.copy()
        file.write(digest.digest())
        file_digest.update(digest.digest())
        os.fsync(file.fileno())
    return file_digest.hexdigest()


@time_limit(1800.0)
def verify_snapshot(path: Path, compacted: int | None = None) -> tuple[str, int]:
    """Read a built snapshot in full, and return its hash and the number of keys in all buckets.

    After a bump, which marks everything as compacted, pass the earlier compact revision as ``compacted``.
    Raises RequorumError if the file is unreadable or damaged.
    """
    try:
        verified = verify.verify_db(str(path), trailer=False, compacted=compacted)
    except EtcdFileError as err:
        raise RequorumError(f"the built snapshot cannot be read: {err}") from err
    if not verified.sound:
        problem = verified.damage[0].detail if verified.damage else f"revisions {verified.gaps[:1]} are missing"
        raise RequorumError(f"the newly built snapshot is damaged: {problem}")
    return f"{verified.hash:x}", verified.total_keys


@time_limit(1800.0)
def digests(db: str, key: str, marks: tuple[int, ...]) -> Digests:
    """Return the digests of a db's records at the revisions in ``marks``. Raises RequorumError if the db is unreadable."""
    try:
        return digests_of(db, key, marks)
    except EtcdFileError as err:
        raise RequorumError(str(err)) from err


def describe_mismatch(recipe: Recipe, revision: int) -> str:
    """Return how a built db's revision contradicts the recipe's prediction, or an empty string."""
    if recipe.revision and recipe.recorded and not recipe.recorded <= revision <= recipe.revision:
        bounds = recipe.revision if recipe.recorded == recipe.revision else f"{recipe.recorded} to {recipe.revision}"
        return f"the temporary etcd reached revision {revision}, but the WAL archive recorded revision {bounds}"
    if recipe.revision is None or revision == recipe.revision or (revision < recipe.revision and not recipe.exact):
        return ""
    return (
        f"the temporary etcd reached revision {revision} from the recovery source, but the predicted "
        f"revision was {'' if recipe.exact else 'at most '}{recipe.revision}"
    )


def check_revision(recipe: Recipe, revision: int) -> None:
    """Check a built db's revision. Raises RequorumError if it does not match the recipe's prediction."""
    mismatch = describe_mismatch(recipe, revision)
    if mismatch and recipe.recorded:
        raise RequorumError(
            mismatch,
            hint="the backup and the archive may be from members whose data differed; to use etcd's result anyway, "
            "roll the run back, and repeat your command with `--ignore-check recorded-revision`",
        )
    if mismatch:
        raise RequorumError(
            mismatch,
            hint="keep the recovery source's files; use `--source ID` to try another source, or build a snapshot of "
            "etcd's result with `requorum rebuild DIR -o FILE` and restore that",
        )


def finish(recipe: Recipe, partial_file: Path, target: Path, *, in_full: bool) -> BuiltSnapshot:
    """Check that a built db has the expected revision. With ``in_full``, also verify it and append a checksum."""
    sha256, digest, total_keys = "", "", 0
    try:
        _truncate(partial_file)
        if recipe.lacks_records:
            with partial_file.open("r+b") as file:
                os.pwrite(file.fileno(), dbfile.LOSS_MARK, dbfile.LOSS_MARK_OFFSET)
        if in_full:
            with in_background(lambda: _append_checksum(partial_file)) as checksum:
                digest, total_keys = verify_snapshot(partial_file)
                sha256 = checksum.result()
        revision = dbfile.read_facts(str(partial_file)).revision
    except EtcdFileError as err:
        raise RequorumError(f"the built snapshot cannot be read: {err}") from err
    check_revision(recipe, revision)
    return BuiltSnapshot(
        path=str(target),
        sha256=sha256,
        revision=revision,
        hash=digest,
        size=partial_file.stat().st_size,
        total_keys=total_keys,
    )
