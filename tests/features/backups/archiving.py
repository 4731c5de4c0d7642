"""A real cluster with a WAL archive, and a record of the writes that it acknowledged. Commands run in this process."""

import contextlib
import re
import shutil
import subprocess
import time
from dataclasses import dataclass, field, replace
from pathlib import Path

import pyrage

from requorum.features.backups.commands import create
from requorum.features.backups.commands.archive import run
from requorum.features.rehearsal import cluster, scenarios
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64
from requorum.hosts.connection import LocalConnection
from requorum.hosts.etcd_programs import binaries
from requorum.operations import hosts
from requorum.runs.workbench import stages
from requorum.runs.workbench.recipes import recipe_of
from requorum.survey.compare import merge
from requorum.survey.datafiles.files import files_of

UNCOMMITTED = "never-committed"
_KEY = re.compile(rb"/acked/[0-9]{6}/")


@dataclass(frozen=True)
class Write:
    key: str
    revision: int
    acknowledged: float


@dataclass
class Archived:
    """``writes`` are those of the current timeline. ``shipped`` has how many there were at each archived index."""

    root: Path
    etcd_dir: Path
    members: list
    running: list = field(default_factory=list)
    writes: list = field(default_factory=list)
    shipped: dict = field(default_factory=dict)
    count: int = 0

    @classmethod
    def start(cls, root, etcd_dir, size, **settings):
        site = cls.configure(root, etcd_dir, size, **settings)
        site.running = cluster.start(site.members, etcd_dir)
        return site

    @classmethod
    def configure(cls, root, etcd_dir, size, **settings):
        site = cls(root, etcd_dir, cluster.write_configs(root, size, etcd_dir, "prod"))
        settings = {"unsafe-no-fsync": "true", "heartbeat-interval": 50, "election-timeout": 500, **settings}
        for member in site.members:
            with member.config.open("a") as config:
                config.writelines(f"{name}: {value}\n" for name, value in settings.items())
        identity = pyrage.x25519.Identity.generate()
        site.key.write_text(f"{identity}\n")
        with site.inventory.open("a") as inventory:
            inventory.write(f"backups:\n  stores: [{site.store}]\n  recipients: [{identity.to_public()}]\n")
        return site

    inventory = property(lambda self: self.root / "inventory.yaml")
    store = property(lambda self: self.root / "store")
    key = property(lambda self: self.root / "key")
    where = property(lambda self: hosts.HostSelection(inventory_path=self.inventory, identities=(self.key,)))

    def objects(self):
        return sorted(self.store.glob("*/wal/*/*.wal"))

    def call(self, path, **body):
        """Send a request to the leader."""
        leader = self.members[scenarios.wait_for_leader(self.members)]
        with contextlib.closing(Gateway(leader.client_url, timeout=30)) as gateway:
            return gateway.call(f"/v3/{path}", body)

    def write(self, count, size=20):
        leader = self.members[scenarios.wait_for_leader(self.members)]
        with contextlib.closing(Gateway(leader.client_url, timeout=30)) as gateway:
            for _ in range(count):
                self.count += 1
                key = f"/acked/{self.count:06}/"
                header = gateway.call("/v3/kv/put", {"key": b64(key), "value": b64("v" * size)})["header"]
                self.writes.append(Write(key, int(header["revision"]), time.time()))

    def keys(self, count=None):
        return {write.key for write in self.writes[:count]}

    def ship(self):
        (report,) = run.archive(self.where)
        assert not report.stores[0].error, report
        self.shipped[report.stores[0].last] = len(self.writes)
        return report

    def back_up(self, **options):
        with hosts.open_cluster(self.where) as access:
            return create.create(access, create.CreateOptions(verify=False, **options)).manifest

    @contextlib.contextmanager
    def leader_cut_off(self):
        """Leave an entry in the leader's WAL that the next leader replaces. It has no quorum during the block."""
        leader = scenarios.wait_for_leader(self.members)
        others = [number for number in range(len(self.members)) if number != leader]
        cluster.kill_at_once([self.running[number] for number in others])
        gateway = Gateway(self.members[leader].client_url, timeout=0.2)
        with contextlib.closing(gateway), contextlib.suppress(RequestFailed):
            gateway.call("/v3/kv/put", {"key": b64(UNCOMMITTED), "value": b64(UNCOMMITTED)})
        yield
        cluster.kill_at_once([self.running[leader]])
        for number, process in zip(
            others, cluster.start([self.members[n] for n in others], self.etcd_dir), strict=True
        ):
            self.running[number] = process
        (self.running[leader],) = cluster.start([self.members[leader]], self.etcd_dir)

    def kill(self):
        cluster.kill_at_once(self.running)
        cluster.kill_processes_under(self.root)

    def wipe(self):
        self.kill()
        for directory in self.root.glob("m*/data*"):
            shutil.rmtree(directory)

    def restore_by_hand(self, snapshot):
        """Restore with the old token, so that the cluster keeps its ID."""
        self.wipe()
        peers = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        for member in self.members:
            flags = [f"--name={member.name}", f"--data-dir={member.data_dir}", f"--initial-cluster={peers}"]
            flags += [f"--initial-advertise-peer-urls={member.peer_url}", "--initial-cluster-token=prod"]
            program = binaries.find([self.etcd_dir]).etcdutl
            subprocess.run([program, "snapshot", "restore", snapshot, *flags], check=True, capture_output=True)
        self.running = cluster.start(self.members, self.etcd_dir)

    def save_snapshot(self, path):
        words = [self.etcd_dir / "etcdctl", f"--endpoints={self.members[0].client_url}", "snapshot", "save", path]
        subprocess.run(words, check=True, capture_output=True)

    def build(self, access, source):
        """Replay a source in a temporary etcd, as a run would, and return the snapshot."""
        files, work = files_of(access.connections), self.root / "built"
        shutil.rmtree(work, ignore_errors=True)
        work.mkdir()
        wals = {member.name: str(member.data_dir / "member/wal") for member in self.members}

        def batches():
            for part in source.slices:
                path = part.wal_dir or wals[part.member]
                yield from merge.fetch_batches([part], lambda _, path=path: (files.open("", path), path))

        recipe = replace(recipe_of(source), db=source.db and str(files.local_path(files.host(""), source.db)))
        built = stages.build_in_stages(
            LocalConnection(), recipe, batches(), 1, work / "db", access.programs, in_full=True
        )
        return Path(built.path)


def keys_in(snapshot):
    """Return the keys that a db has, without parsing it. No test deletes one."""
    raw = snapshot.read_bytes()
    assert UNCOMMITTED.encode() not in raw
    return {key.decode() for key in _KEY.findall(raw)}


def flip(path, position=0.5):
    raw = bytearray(path.read_bytes())
    raw[int(len(raw) * position)] ^= 1
    path.write_bytes(raw)


def range_of(path):
    """Return the first and the last entry in an object's name."""
    return tuple(map(int, path.name.split("-")[:2]))
