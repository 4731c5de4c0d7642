"""Build a snapshot on a host without Python, by driving the steps of :mod:`requorum.runs.workbench.build` from this machine.

This machine writes the WAL and checks the result. etcd and etcdctl run only on the host, so they are not needed
locally. The recovery source stays on the host, so the run can be resumed from any machine.
"""

from collections.abc import Iterable
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell import shell_scripts
from requorum.etcd import output
from requorum.etcd.bolt import bbolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import writing
from requorum.hosts.connection import Connection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import commands, files
from requorum.hosts.timeouts import timeout_for_size
from requorum.runs.workbench import build as workbench_build
from requorum.runs.workbench.build import BuiltSnapshot, Recipe
from requorum.survey.datafiles.copies import Mirror

_META_BYTES = 2 * 65536
"""The maximum size of the two meta pages at the start of a db."""
_LOG_BYTES = 1 << 20
_TRUNCATE_SECONDS = 60.0


def build(
    mirror: Mirror, recipe: Recipe, entries: Iterable[Entry], target: Path, build_dir: Path, binaries: Binaries
) -> BuiltSnapshot:
    """Build the snapshot ``target`` on ``mirror.host`` by replaying ``entries`` onto ``recipe.db``.

    The caller must verify the result by reading it in full. Raises RequorumError or OSError if the build fails.
    """
    host = mirror.host
    db = build_dir / "data/member/snap/db"
    host.call(files.remove_created, target)
    host.call(files.remove_created, build_dir)
    host.call(files.make_dir, build_dir)
    try:
        _restore(host, recipe, list(entries), build_dir, binaries)
        _apply(host, db, build_dir, binaries)
        size = _truncate(mirror, db)
        host.call(files.replace_durably, db, target)
        host.call(commands.run, ["sync", "--", target], seconds=timeout_for_size(size))
        revision = dbfile.read_facts(str(mirror.copy_file(target))).revision
        workbench_build.check_revision(recipe, revision)
    except EtcdFileError as err:
        raise RequorumError(f"the temporary etcd's files cannot be read: {err}") from err
    except commands.ProgramError as err:
        raise RequorumError(f"{host.name}: {err}", hint=f"the command was: {err.command}") from err
    finally:
        host.call(files.remove_created, build_dir)
    return BuiltSnapshot(path=str(target), sha256="", revision=revision, hash="", size=size, total_keys=0)


def _restore(host: Connection, recipe: Recipe, entries: list[Entry], build_dir: Path, binaries: Binaries) -> None:
    """Create the temporary etcd's data dir on the host. Its WAL is streamed from memory."""
    cluster, wal_dir = workbench_build.temporary_cluster(), build_dir / "data/member/wal"
    try:
        host.call(workbench_build.restore_base, recipe, build_dir, cluster, binaries.version)
    except (EtcdFileError, OSError) as err:
        raise workbench_build.restore_error(recipe, build_dir, err) from err
    host.call(files.make_dir, wal_dir)
    with host.append_to(str(wal_dir / writing.FIRST_SEGMENT)) as stream:
        workbench_build.write_wal(stream, cluster, recipe, entries)


def _apply(host: Connection, db: Path, build_dir: Path, binaries: Binaries) -> None:
    """Run etcd until it has applied every entry. Retry if SIGTERM killed it before it could close its db."""
    etcd = workbench_build.etcd_command(build_dir / "data", host.call(files.read_size, str(db)), binaries)
    args = [str(build_dir / "etcd.log"), binaries.etcdctl, workbench_build.CLIENT, output.NO_USER, *etcd]
    argv = ["sh", "-c", shell_scripts.load("runs/workbench/scripts/apply_wal.sh"), "sh", *args]
    for _ in range(workbench_build.MAX_STARTS):
        try:
            host.call(
                commands.run,
                argv,
                seconds=workbench_build.START_SECONDS + workbench_build.STOP_SECONDS,
                env={"ETCDCTL_API": "3"},
            )
        except commands.ProgramError as err:
            log = _read_server_log(host, build_dir)
            workbench_build.fail_if_fatal(log)
            raise RequorumError(
                f"{host.name}: the temporary etcd {err.outcome}: {commands.last_line(log or err.detail)}"
            ) from err
        if output.SHUTTING_DOWN in _read_server_log(host, build_dir):
            return
    raise workbench_build.unclean_exit_error()


def _read_server_log(host: Connection, build_dir: Path) -> str:
    if not host.call(files.check_exists, build_dir / "etcd.log"):
        return ""
    return host.call(files.read_tail, build_dir / "etcd.log", _LOG_BYTES).decode(errors="replace")


def _truncate(mirror: Mirror, db: Path) -> int:
    """Truncate a db file after its last page, and return its new size in bytes."""
    with mirror.unnamed_file() as (file, path):
        file.write(mirror.host.call(files.read_head, db, _META_BYTES))
        file.truncate(mirror.host.call(files.read_size, str(db)))
        file.flush()
        with bbolt.Bolt(path) as bolt:
            size = bolt.meta.size
    mirror.host.call(commands.run, ["truncate", "-s", str(size), "--", db], seconds=_TRUNCATE_SECONDS)
    return size
