"""Restore a snapshot in a temporary etcd, and ask that etcd what it contains. The host does not need Python.

The etcd is isolated as in :mod:`requorum.runs.workbench.build`. Leases start to expire as soon as it runs, so it is queried
at the snapshot's revision.
"""

import contextlib
import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell import shell_scripts
from requorum.etcd import output
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.protowire import bytes_field, int_field
from requorum.hosts import batching
from requorum.hosts.connection import Connection, SshConnection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import commands, files
from requorum.hosts.timeouts import timeout_for_size
from requorum.runs.workbench import build, restore

_AUTH_DISABLE = bytes_field(100, int_field(1, 1) + bytes_field(2, b"root")) + bytes_field(1011, b"")
"""An InternalRaftRequest in which root disables authentication (etcd's raft_internal.proto)."""
_READ_BYTES = 1 << 18


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """What etcd reports for a restored snapshot. ``hash`` is None if etcd could not hash the snapshot's revision."""

    keys: int
    hash: int | None
    compact_revision: int


class Crashed(RequorumError):
    """etcd crashed, and did not report an error from the operating system."""


@contextlib.contextmanager
def scratch_directory(host: Connection, parent: Path) -> Iterator[Path]:
    """Yield a private directory in ``parent``. The host removes it by itself if this process or its connection dies."""
    owner = str(host.shell_pid) if isinstance(host, SshConnection) and not host.has_python else ""
    directory = (
        parent
        / Path(_run_script(host, "runs/workbench/scripts/make_scratch.sh", [str(parent), owner], 600).strip()).name
    )
    if not directory.name.startswith(".requorum-trial-"):
        raise RequorumError(f"cannot create a directory in {parent}")
    try:
        yield directory
    finally:
        with contextlib.suppress(RequorumError, OSError):
            host.call(files.remove_created, directory)


def clear_abandoned(host: Connection, parents: Iterable[Path]) -> None:
    """Remove the scratch directories that a power cut left in ``parents``, if the host responds."""
    with contextlib.suppress(RequorumError, commands.ProgramError, OSError):
        _run_script(host, "runs/workbench/scripts/clear_scratch.sh", sorted(map(str, parents)), 60)


def restore_and_query(host: Connection, binaries: Binaries, snapshot: Path, facts: DbFacts, scratch: Path) -> Contents:
    """Restore a snapshot that is on ``host``. Raises Crashed if its data may be at fault, or else RequorumError."""
    # Authentication is turned off in the copy, so that no password is needed.
    _restore(host, binaries, str(snapshot), scratch, (_AUTH_DISABLE,) if facts.auth_enabled else ())
    try:
        return _query(host, binaries, facts.revision, facts.compact_revision, facts.file_size, scratch)
    except commands.ProgramError as err:
        log = err.detail
        if host.call(files.check_exists, scratch / "etcd.log"):
            log += "\n" + host.call(files.read_tail, scratch / "etcd.log", _READ_BYTES).decode(errors="replace")
        fatal = "\n".join(line for line in log.splitlines() if output.is_fatal(line))
        if fatal and not output.system_error(fatal) and _works_when_empty(host, binaries, scratch):
            # The log is not quoted, because it can contain keys and values.
            raise Crashed(f"etcd {binaries.version} crashes on the snapshot's data") from err
        detail = output.system_error(fatal) or commands.last_line(err.detail)
        raise RequorumError(f"the test restore {err.outcome}" + (f": {detail}" if detail else "")) from err


def _works_when_empty(host: Connection, binaries: Binaries, scratch: Path) -> bool:
    host.call(files.remove_created, scratch / "data")
    _restore(host, binaries, "", scratch, ())
    try:
        _query(host, binaries, 1, 0, 0, scratch)
    except commands.ProgramError:
        return False
    return True


def _restore(host: Connection, binaries: Binaries, snapshot: str, scratch: Path, requests: tuple[bytes, ...]) -> None:
    """Create a data dir from a saved snapshot, or an empty one if ``snapshot`` is empty."""
    recipe = build.Recipe(db=snapshot, parts=(), revision=0, exact=False, saved_snapshot=bool(snapshot))
    cluster = build.temporary_cluster()

    def write_files() -> None:
        batching.later(host, build.restore_base, recipe, scratch, cluster, binaries.version)
        host.call(restore.write_wal, scratch / "data/member/wal", cluster, build.MEMBER_NAME, requests)

    try:
        batching.pipelined(host, write_files)
    except (EtcdFileError, OSError) as err:
        raise RequorumError(f"the test restore failed: {err}") from err


def _query(host: Connection, binaries: Binaries, revision: int, compacted: int, size: int, scratch: Path) -> Contents:
    hash_revision = 0 if revision == compacted else revision  # older versions hash a compact revision only as "latest"
    args = [str(scratch / "etcd.log"), binaries.etcdctl, build.CLIENT, str(revision), str(hash_revision)]
    args += build.etcd_command(scratch / "data", size, binaries)
    lines = _run_script(
        host, "runs/workbench/scripts/query_restored.sh", args, build.START_SECONDS + timeout_for_size(size)
    ).splitlines()
    try:
        counted, hashed = json.loads(lines[0]), json.loads(lines[1])[0]["HashKV"]
        return Contents(
            keys=int(counted.get("count", 0)),
            hash=int(hashed.get("hash", 0)) if hash_revision or hashed["header"]["revision"] == revision else None,
            compact_revision=max(int(hashed.get("compact_revision", 0)), 0),
        )
    except (ValueError, LookupError, TypeError, AttributeError) as err:
        raise RequorumError("the temporary etcd's response cannot be parsed") from err


def _run_script(host: Connection, path: str, args: list[str], seconds: float) -> str:
    script = shell_scripts.load(path)
    return host.call(commands.run, ["sh", "-c", script, "sh", *args], seconds=seconds).out
