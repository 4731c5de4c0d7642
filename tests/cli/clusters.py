"""Create, copy and damage crashed clusters for tests."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from requorum.etcd import datadir
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import scan, waldir
from requorum.features.rehearsal import cluster, wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import Gateway
from requorum.features.rehearsal.load import Load, Operation
from tests.fixtures.killing import db_revisions, kill_when
from tests.limits import scaled_timeout

MB = 1 << 20


@dataclass
class Cluster:
    """A set of members with config files, data dirs and an inventory.

    ``confirm`` is the cluster name that requorum's confirmation prompt expects.
    """

    root: Path
    etcd_dir: Path
    members: list[Member]
    confirm: str = ""
    mounts: list[Path] = field(default_factory=list)
    running: list["subprocess.Popen[bytes]"] = field(default_factory=list)
    operations: tuple[Operation, ...] = ()

    @property
    def inventory(self) -> Path:
        """The inventory file."""
        return self.root / "inventory.yaml"

    @property
    def first(self) -> Member:
        """The first member."""
        return self.members[0]

    @property
    def data(self) -> Path:
        """The data dir of the first member."""
        return self.first.data_dir

    @property
    def db(self) -> Path:
        """The db of the first member."""
        return self.data / "member" / "snap" / "db"

    @property
    def wal(self) -> Path:
        """The WAL file of the first member."""
        return sorted((self.data / "member" / "wal").glob("*.wal"))[-1]

    @property
    def snap(self) -> Path:
        """The newest .snap file of the first member."""
        return sorted((self.data / "member" / "snap").glob("*.snap"))[-1]

    @property
    def saved(self) -> Path:
        """A snapshot that was taken halfway through the load."""
        return self.root / "saved.db"

    @property
    def yes(self) -> tuple[str, str, str]:
        """The options that confirm a command without a prompt."""
        return "--yes", "--confirm", self.confirm

    def disks(self) -> dict[str, wreck.Fingerprint]:
        """Return the fingerprint of each member's data dir."""
        return {member.name: wreck.fingerprint(member.data_dir) for member in self.members}

    def configs(self) -> dict[str, tuple[str, int]]:
        """Return the content and mode of each member's config file."""
        return {member.name: (member.config.read_text(), member.config.stat().st_mode) for member in self.members}

    def set(self, member: Member, **settings: str) -> None:
        """Add settings to a member's config file; ``_`` stands for ``-``."""
        with member.config.open("a") as file:
            for key, value in settings.items():
                file.write(f"{key.replace('_', '-')}: {value}\n")

    def replace_in_config(self, member: Member, old: str, new: str) -> None:
        """Change a member's config file."""
        text = member.config.read_text()
        assert old in text
        member.config.write_text(text.replace(old, new))

    def start(self) -> None:
        """Start every member."""
        self.running += cluster.start(self.members, self.etcd_dir)

    def launch(self, member: Member) -> subprocess.Popen[bytes]:
        """Start one member, and do not wait for it."""
        with (member.directory / "etcd.log").open("ab") as log:
            command = [self.etcd_dir / "etcd", "--config-file", member.config]
            self.running.append(subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True))
        return self.running[-1]

    def kill(self) -> None:
        """Kill the processes in ``running``."""
        cluster.kill_at_once(self.running)
        self.running.clear()

    def save_snapshot(self) -> None:
        """Save a snapshot of the first member to ``saved``."""
        self.save_snapshot_as(self.saved)

    def save_snapshot_as(self, path: Path) -> None:
        """Save a snapshot of the first member to ``path`` with etcdctl."""
        argv: list[str | Path] = [
            self.etcd_dir / "etcdctl",
            f"--endpoints={self.first.client_url}",
            "snapshot",
            "save",
            path,
        ]
        subprocess.run(argv, check=True, capture_output=True, timeout=30, env={"ETCDCTL_API": "3"})

    def revision(self) -> int:
        """Return the first member's current revision."""
        gateway = Gateway(self.first.client_url)
        try:
            return gateway.revision()
        finally:
            gateway.close()

    def call(self, path: str, **body: object) -> None:
        """Send a request to the first member."""
        gateway = Gateway(self.first.client_url)
        try:
            gateway.call(path, body)
        finally:
            gateway.close()

    def mount_tmpfs(self, at: Path, options: str) -> None:
        """Mount a tmpfs until the end of the test."""
        at.mkdir(parents=True, exist_ok=True)
        result = subprocess.run(
            ["mount", "-t", "tmpfs", "-o", options, "tmpfs", at],
            capture_output=True,
            text=True,
            timeout=10,
            check=False,
        )
        assert result.returncode == 0, f"these tests must be allowed to mount: {result.stderr}"
        self.mounts.append(at)

    def end(self) -> None:
        """Kill the cluster's processes, unmount its file systems, and delete its files."""
        for process in self.running:
            process.kill()
            process.wait(10)
        cluster.kill_processes_under(self.root)
        points = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        for point in reversed([point for point in points if point.startswith(f"{self.root}/")]):
            subprocess.run(["umount", "-l", point], timeout=10, check=True)
        shutil.rmtree(self.root, ignore_errors=True)


def crash(
    root: Path,
    members: int,
    etcd_dir: Path,
    name: str,
    writes: int,
    *,
    seed: int = 1,
    ports: Sequence[int] = (),
    **settings: str,
) -> Cluster:
    """Start a cluster, and kill all members at the same time under write load."""
    crashed = Cluster(root, etcd_dir, cluster.write_configs(root, members, etcd_dir, name, ports=ports))
    for member in crashed.members:
        crashed.set(member, **settings)
    load = Load([member.client_url for member in crashed.members], writers=4, seed=seed)
    try:
        crashed.start()
        load.start()
        load.wait_for(writes // 2, seconds=scaled_timeout(60))
        crashed.save_snapshot()
        load.wait_for(writes, seconds=scaled_timeout(60))
        kill_when(
            crashed.running, lambda: min(db_revisions(crashed.members)) > writes // 2, "every db holds half the load"
        )
        crashed.running.clear()
    finally:
        load.stop()
        cluster.kill_processes_under(root)
    crashed.operations = tuple(load.operations)
    finalize(crashed, name)
    return crashed


def finalize(crashed: Cluster, name: str) -> None:
    """Set a killed cluster's confirmation name, and trim the preallocated WAL space to make copies cheap."""
    for spare in crashed.root.glob("m*/data/member/wal/*.tmp"):
        spare.unlink()
    for segment in crashed.root.glob("m*/data/member/wal/*.wal"):
        os.truncate(segment, len(segment.read_bytes().rstrip(b"\0")) // MB * MB + 2 * MB)
    crashed.confirm = confirmation(crashed.first, name)


def confirmation(member: Member, name: str) -> str:
    """Return the cluster name that requorum's confirmation prompt expects."""
    return f"{name}-{waldir.read_log(str(member.data_dir / 'member' / 'wal')).cluster_id:016x}"[: len(name) + 9]


def from_fixture(killed, name: str) -> Cluster:
    """Wrap a killed cluster from :mod:`tests.fixtures`; ``name`` is the one in its inventory."""
    confirm = confirmation(killed.members[0], name)
    return Cluster(killed.root, killed.etcd_dir, [*killed.members], confirm, operations=killed.operations)


def copy(source: Cluster, root: Path) -> Cluster:
    """Copy a cluster, and give it new client ports. The peer URLs cannot change because they are stored in the data."""
    subprocess.run(["cp", "-a", "--sparse=always", source.root, root], check=True, timeout=60)
    ports = cluster.free_ports(len(source.members))
    members = [
        replace(member, directory=root / member.name, client_url=f"http://127.0.0.1:{port}")
        for member, port in zip(source.members, ports, strict=True)
    ]
    for old, new in zip(source.members, members, strict=True):
        text = new.config.read_text().replace(str(source.root), str(root)).replace(old.client_url, new.client_url)
        new.config.write_text(text)
    inventory = root / "inventory.yaml"
    inventory.write_text(inventory.read_text().replace(str(source.root), str(root)))
    return Cluster(root, source.etcd_dir, members, source.confirm, operations=source.operations)


def most_lagging(crashed: Cluster) -> Member:
    """Return the member with the least up-to-date WAL. The other members can start without it and lose nothing."""

    def end(member: Member) -> tuple[int, int]:
        term, index = waldir.read_log(datadir.layout_of(str(member.data_dir)).wal_dir).last
        return term, index

    return min(crashed.members, key=end)


def truncate_wal_before_db(member: Member) -> None:
    """Truncate a WAL at a record boundary before the db's consistent index.

    The WAL looks intact, but etcd would skip new writes as already applied.
    """
    layout = datadir.layout_of(str(member.data_dir))
    index = dbfile.read_facts(layout.db).consistent_index - 20
    (record,) = (
        record
        for record in waldir.records_of(layout.wal_dir)
        if record.type == scan.ENTRY and waldir.entry_index(record.data) == index
    )
    with Path(record.path).open("r+b") as file:
        size = file.seek(0, 2)
        file.truncate(record.end)
        file.truncate(size)


def corrupt_wal(member: Member) -> None:
    """Corrupt a WAL entry that the db has already applied. etcd then fails to start, but no data is lost."""
    layout = datadir.layout_of(str(member.data_dir))
    (record,) = (
        record
        for record in waldir.records_of(layout.wal_dir)
        if record.type == scan.ENTRY
        and waldir.entry_index(record.data) == dbfile.read_facts(layout.db).consistent_index - 5
    )
    with Path(record.path).open("r+b") as file:
        file.seek(record.end - len(record.data) // 2 - 8)
        byte = file.read(1)[0]
        file.seek(-1, 1)
        file.write(bytes([byte ^ 0x10]))


def db_revision(member: Member) -> int:
    """Return the revision of a live db file, or 0 if a concurrent write makes it unreadable."""
    try:
        return dbfile.read_facts(str(member.data_dir / "member/snap/db")).revision
    except EtcdFileError:
        return 0
