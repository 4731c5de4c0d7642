"""Save a snapshot to a file on its member's host, and bring it to this machine.

etcd never waits for anything but that host's disk. While a snapshot is open, the db grows and can block writes.
"""

import contextlib
from collections.abc import Callable, Generator, Iterator, Sequence
from pathlib import Path
from typing import IO, Generic, TypeVar

from requorum.base.errors import Refused, RequorumError
from requorum.etcd import datadir
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.features.backups import spool
from requorum.features.backups.commands.members import Member, asking
from requorum.features.backups.stores.base import CHUNK_BYTES
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.parallel import Task, parallel_map
from requorum.hosts.system import commands, files
from requorum.hosts.timeouts import timeout_for_size
from requorum.operations.hosts import ClusterAccess

T = TypeVar("T")

HOST_DIRECTORY = Path("/var/tmp")  # noqa: S108 - the parent of a private directory
HOST_DIRECTORIES = (Path("/var/lib"), HOST_DIRECTORY)
"""Where a test restore may run on a host."""
_NAME = "snapshot"
_POLL_SECONDS = 0.005


class Capture(Generic[T]):
    """A snapshot that is being saved. ``examine`` is called as early as possible, and raises to reject it.

    ``path`` is the file on this machine, and ``host_path`` the one on the member's host.
    """

    def __init__(self, member: Member, path: Path, host_path: Path, examine: Callable[[DbFacts], T]) -> None:
        self.path, self.host_path = path, host_path
        self._member, self._host, self._examine = member, member.client.host, examine
        self.saving = Task(self._save, daemon=True)
        self._examining = self._start_examining(self._host, host_path) if self._host.has_python else None

    def blocks(self) -> Generator[bytes, None, None]:
        """Yield the snapshot. The iteration ends normally only if it was saved in full and accepted."""
        yield from self._follow() if self._host.local else self._download()
        self.result()

    def result(self) -> tuple[DbFacts, T]:
        """Return the snapshot's metadata and the result of ``examine``, once all blocks have been read."""
        self._examining = self._examining or self._start_examining(LocalConnection(), self.path)
        return self._examining.result()

    def _save(self) -> None:
        with asking(self._member.client, "save a snapshot"):
            self._member.client.text(["snapshot", "save", str(self.host_path)], timeout_for_size(self._member.size))

    def _start_examining(self, host: Connection, path: Path) -> Task[tuple[DbFacts, T]]:
        def examine() -> tuple[DbFacts, T]:
            self.saving.result()
            try:
                facts = host.call(dbfile.read_facts, str(path))
            except (EtcdFileError, OSError) as err:
                raise RequorumError(f"{self._member.name}: cannot read its snapshot: {err}") from err
            if facts.damage:
                raise RequorumError(f"{self._member.name}: its snapshot is damaged at byte {facts.damage[0].offset}")
            return facts, self._examine(facts)

        return Task(examine, daemon=True)

    def _follow(self) -> Iterator[bytes]:
        """Read the file while etcdctl writes it."""
        with self._open_growing() as file:
            while not self.saving.wait(0):
                if block := file.read(CHUNK_BYTES):
                    yield block
                if len(block) < CHUNK_BYTES:
                    self.saving.wait(_POLL_SECONDS)
            self.saving.result()
            yield from iter(lambda: file.read(CHUNK_BYTES), b"")

    def _open_growing(self) -> IO[bytes]:
        part = Path(f"{self.path}.part")
        while not self.saving.wait(_POLL_SECONDS):
            with contextlib.suppress(FileNotFoundError):
                if part.stat().st_size:  # a request that is denied removes its empty file
                    return part.open("rb", buffering=0)
        self.saving.result()
        return self.path.open("rb", buffering=0)

    def _download(self) -> Iterator[bytes]:
        self.saving.result()
        with LocalConnection().append_to(str(self.path)) as file:
            for block in self._read_host():
                spool.require_space(self.path.parent, len(block))
                file.write(block)
                yield block

    def _read_host(self) -> Iterator[bytes]:
        try:
            with self._host.read_from(str(self.host_path), 0) as stream:
                yield from iter(lambda: stream.read(CHUNK_BYTES), b"")
        except OSError as err:
            raise RequorumError(f"{self._host.name}: cannot download the snapshot: {err}") from err


@contextlib.contextmanager
def capture(
    member: Member, directory: Path, preferred: Path | None, examine: Callable[[DbFacts], T]
) -> Iterator[Capture[T]]:
    """Start a snapshot for the spool ``directory``. A remote host uses the directory ``preferred`` if it has it."""
    _require_db_in_place(member)
    with contextlib.ExitStack() as cleanup:
        host_directory = directory
        # etcdctl cannot be stopped when space runs low, so leave room for the snapshots of concurrent backups.
        spool.require_space(directory, member.size * (spool.count_spools(directory) if member.client.host.local else 1))
        if not member.client.host.local:
            host_directory = _make_host_directory(member, preferred, cleanup)
        snapshot = Capture(member, directory / _NAME, host_directory / _NAME, examine)
        try:
            yield snapshot
        except RequorumError:
            snapshot.saving.wait()
            raise
        snapshot.saving.wait()


def _require_db_in_place(member: Member) -> None:
    """Raise Refused if the member's db was deleted or moved. etcd opens it again by name, so a snapshot would hang."""
    host, config = member.client.host, member.client.config
    layout = datadir.layout_of(config.data_dir, config.wal_dir)
    with contextlib.suppress(OSError):  # an account that only takes backups may be unable to look
        if host.has_python and not host.call(files.check_exists, Path(layout.db)):
            from requorum.survey.readers import leftovers  # slow to import

            if host.call(leftovers.has_displaced_files, layout):
                raise Refused(
                    f"{member.name}: etcd's db was deleted or moved, and can be lost when etcd stops",
                    code="open-files-displaced",
                    hint="do not stop etcd; run `requorum survey` now to see how to save its open files",
                )


def clear_hosts(access: ClusterAccess, running: Sequence[Member], preferred: Path | None) -> None:
    """Remove the db copies that a power cut during a backup or a test restore left on any member's host."""
    from requorum.runs.workbench import trial  # slow to import

    parents = {*HOST_DIRECTORIES, *filter(None, [preferred])}
    parents |= {Path(member.client.config.data_dir).parent for member in running}
    hosts = [access.connections[host.name] for host in access.inventory.hosts if "etcd" in host.roles]
    machines = {"" if host.local else host.name: host for host in hosts}
    parallel_map(lambda host: trial.clear_abandoned(host, parents), machines.values(), abandon=True)


def _make_host_directory(member: Member, preferred: Path | None, cleanup: contextlib.ExitStack) -> Path:
    from requorum.runs.workbench import trial  # slow to import

    host, problems = member.client.host, []
    parents = [preferred] if preferred and host.call(files.check_exists, preferred) else []
    for parent in dict.fromkeys([*parents, HOST_DIRECTORY, Path(member.client.config.data_dir).parent]):
        with contextlib.ExitStack() as attempt:
            try:
                directory = attempt.enter_context(trial.scratch_directory(host, parent))
                prefix = directory.name.rsplit("-", 2)[0]
                size = member.size * sum(name.startswith(prefix) for name in host.call(files.list_dir, parent))
                free = host.call(files.measure_free_space, directory)
            except (commands.ProgramError, OSError) as err:
                problems.append(f"{parent}: {err}")
                continue
            if free >= size + spool.RESERVE_BYTES:
                cleanup.enter_context(attempt.pop_all())
                return directory
            problems.append(f"{parent}: {spool.describe_shortage(free, size)}")
    raise RequorumError(
        f"{host.name}: no room for the snapshot ({'; '.join(problems)})",
        code="no-space",
        hint="free some space, or create a directory on another disk of the host and name it with `--spool-dir`",
    )
