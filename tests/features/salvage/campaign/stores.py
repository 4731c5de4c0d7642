"""Let real etcd clusters write the files that the campaign damages."""

import base64
import contextlib
import gzip
import os
import shutil
import signal
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from lab.programs import run
from lab.tools import bbolt, etcds
from requorum.etcd.bolt.layout import Layout
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64
from tests.features.salvage.campaign import contents
from tests.fixtures import kubernetes

VERSIONS = ("3.4.23", etcds.STABLE, "3.6.16", "3.7.3")
TRAITS = ("compacted", "defragmented", "auth", "overflow", "binary", "many leases", "restored", "bumped", "deep")
EXTRA_TRAITS = ("compressed", "encrypted", "purged")
PAGE_SIZES = {"16 KiB pages": 16 << 10, "64 KiB pages": 64 << 10}
LOGIN = "--user=root:secret"
DB, WAL = "member/snap/db", "member/wal"


@dataclass
class Store:
    """The undamaged files of one cluster."""

    version: str
    traits: list[str]
    members: list[Path] = field(default_factory=list)
    backups: list[Path] = field(default_factory=list)
    abandoned: Path | None = None
    """A backup of the timeline that a restore abandoned. It has the same keys and revisions, with other values."""
    earlier: dict[Path, Path] = field(default_factory=dict)
    """An earlier copy of each member's db, which supplies the pages for lost writes."""
    written: contents.Records = field(default_factory=dict)
    """Every record of the timeline, including compacted ones."""


def draw(seed: int, root: Path, versions: Sequence[str]) -> Store:
    """Create the store of a seed. Every fifth seed uses the stored files of a real API server."""
    if seed % 5 == 0 and etcds.STABLE in versions:
        return from_api_server(root)
    rng = Random(seed)
    version = versions[seed % len(versions)]
    traits = [trait for trait in TRAITS if rng.random() < (0.25 if trait == "deep" else 0.5)]
    if "bumped" in traits and ("restored" not in traits or version == etcds.WHEEL):
        traits.remove("bumped")
    if rng.random() < 0.4:
        traits.append("freelist")
    if "defragmented" not in traits and rng.random() < 0.5:  # a defragmented db has the machine's page size
        traits.append(rng.choice([*PAGE_SIZES]))
    traits += [trait for trait in EXTRA_TRAITS if rng.random() < 0.4]
    return create(seed, root, version, traits)


def from_api_server(root: Path) -> Store:
    stored = kubernetes.unpack(root)
    written = contents.buckets(stored.data_dir / DB)["key"]
    return Store(etcds.STABLE, ["API server"], [stored.data_dir, stored.compacted], [stored.snapshot], written=written)


def create(seed: int, root: Path, version: str, traits: list[str]) -> Store:
    """Run a cluster of three, and kill its first member a few writes before the others."""
    store = Store(version, traits)
    writer = _Writer(store, root, seed)
    for trait in PAGE_SIZES.keys() & traits:
        writer.set_page_size(PAGE_SIZES[trait])
    if "restored" in traits:
        with writer.running():
            writer.load("origin", 30)
            origin = writer.back_up("origin")
            writer.load("0", 35)
            writer.load("1", 35)
            store.abandoned = root / "abandoned.db"
            writer.etcdctl("snapshot", "save", store.abandoned)
        writer.restore(origin)
    with writer.running() as processes:
        writer.prepare()
        for phase in range(3):
            writer.load(str(phase), 35)
            revision = contents.revision(contents.buckets(writer.back_up(f"backup-{phase}")))
            if "compacted" in traits and phase:
                writer.call("kv/compaction", revision=revision - writer.rng.choice([0, 5, 20]), physical=True)
            if "purged" in traits and not phase:
                writer.fill_wal_file()
        if "defragmented" in traits:
            writer.etcdctl("defrag", "--cluster")
        writer.load("late", 10)
        for member, process in zip(writer.members, processes, strict=True):
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            store.earlier[member.data_dir / DB] = shutil.copy(member.data_dir / DB, member.directory / "earlier.db")
            process.send_signal(signal.SIGCONT)
        writer.load("last", writer.rng.randint(3, 15))
        if "auth" in traits:
            writer.enable_auth()
        cluster.kill_at_once(processes[:1])
        writer.etcdctl("--command-timeout=1s", "put", "/after", "the first member died", check=False)
        writer.back_up("final")
    store.members = [member.data_dir for member in writer.members]
    for data_dir in store.members:
        store.written |= contents.buckets(data_dir / DB)["key"]
        if "purged" in traits:  # as etcd does once it has more than --max-wals files
            min((data_dir / WAL).glob("*.wal")).unlink()
        if "freelist" in traits:  # etcd stores none, but a tool that opens the db for writing does
            run([bbolt.binary(), "surgery", "freelist", "rebuild", data_dir / DB, "--output", root / "rebuilt.db"])
            (root / "rebuilt.db").replace(data_dir / DB)
    return store


class _Writer:
    """A cluster and its workload."""

    def __init__(self, store: Store, root: Path, seed: int) -> None:
        self.store, self.root, self.seed, self.rng = store, root, seed, Random(f"values {seed}")
        self.tools = etcds.directory_for(store.version)
        self.members = cluster.write_configs(root, 3, self.tools, "salvage")
        self.gateway = Gateway(self.members[1].client_url)
        self.login: list[str] = []
        for member in self.members:
            timeout = 150 if member is self.members[1] else 1000  # so that the leader survives
            with member.config.open("a") as config:
                config.write(f"heartbeat-interval: 25\nelection-timeout: {timeout}\nbcrypt-cost: 4\n")
                config.write(f"backend-batch-limit: {self.rng.choice([3, 10, 40])}\n")

    def set_page_size(self, size: int) -> None:
        """Give each new member an empty db, whose page size etcd keeps."""
        layout = Layout(size)
        empty = layout.finish({}) + b"".join(layout.tail)
        for member in self.members:
            (member.data_dir / DB).parent.mkdir(parents=True)
            (member.data_dir / DB).write_bytes(empty)

    @contextlib.contextmanager
    def running(self) -> Iterator[list]:
        processes = []
        try:
            processes = cluster.start(self.members, self.tools)
            yield processes
        finally:
            self.gateway.close()
            cluster.kill_at_once(processes)
            cluster.kill_processes_under(self.root)

    def call(self, path: str, **body: object) -> None:
        """Send a request. Some are meant to fail, and the files show which ones were applied."""
        with contextlib.suppress(RequestFailed):
            self.gateway.call(f"/v3/{path}", body)

    def etcdctl(self, *args: str | Path, check: bool = True) -> None:
        run([self.tools / "etcdctl", "--endpoints", self.members[1].client_url, *self.login, *args], check=check)

    def back_up(self, name: str) -> Path:
        path = self.root / f"{name}.db"
        self.etcdctl("snapshot", "save", path)
        self.store.backups.append(path)
        self.store.written |= contents.buckets(path)["key"]
        return path

    def restore(self, backup: Path) -> None:
        peers = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        flags = [f"--initial-cluster={peers}", "--initial-cluster-token=salvage"]
        flags += ["--bump-revision=1000", "--mark-compacted"] if "bumped" in self.store.traits else []
        for member in self.members:
            shutil.rmtree(member.data_dir)
            own = [f"--name={member.name}", f"--initial-advertise-peer-urls={member.peer_url}"]
            run([self.tools / "etcdutl", "snapshot", "restore", backup, "--data-dir", member.data_dir, *own, *flags])
        self.store.written |= contents.buckets(self.members[0].data_dir / DB)["key"]

    def prepare(self) -> None:
        """Write enough for the lease and user buckets to get pages, and for two levels of branches."""
        for lease in range(100, 150) if "many leases" in self.store.traits else ():
            self.call("lease/grant", ID=lease, TTL=9000)
        if "auth" in self.store.traits:
            for name in ["root", *(f"user-{n}" for n in range(self.rng.choice([1, 14])))]:
                self.call("auth/user/add", name=name, password="secret")
            self.call("auth/role/add", name="root")
            self.call("auth/user/grant", user="root", role="root")
        for batch in range(30) if "deep" in self.store.traits else ():
            self.call("kv/txn", success=[{"request_put": self._put(f"/deep/{batch}/{n}", 1300)} for n in range(10)])

    def fill_wal_file(self) -> None:
        """Send large transactions that write nothing, until every member has begun its second WAL file."""
        put = {"key": b64("/unused"), "value": b64("x" * (1 << 20))}
        while any(len([*(member.data_dir / WAL).glob("*.wal")]) < 2 for member in self.members):
            self.gateway.call("/v3/kv/txn", {"failure": [{"request_put": put}]})
            self.gateway.call("/v3/kv/range", {"key": put["key"]})

    def enable_auth(self) -> None:
        self.gateway.call("/v3/auth/enable", {})
        self.login = [LOGIN]
        self.call("kv/put", **self._put("/denied", 40))
        for n in range(self.rng.choice([0, 4])):
            self.etcdctl("put", f"/auth/{n}", self.rng.randbytes(40).hex())

    def _put(self, key: str, size: int) -> dict:
        binary = "binary" in self.store.traits and size % 2
        value = self.rng.randbytes(size) if binary else self.rng.randbytes(size // 2).hex().encode()
        if "compressed" in self.store.traits and size % 3 == 0:
            value = gzip.compress(value, mtime=0)  # it ends with zeros, as a torn write does
        elif "encrypted" in self.store.traits and size % 3 == 1:
            value = b"k8s:enc:aescbc:v1:key1:" + self.rng.randbytes(size - size % 16)
        return {"key": b64(key), "value": base64.b64encode(value).decode()}

    def load(self, phase: str, requests: int) -> None:
        """Send random requests. Repeating a phase repeats its requests with new values."""
        rng = Random(f"{self.seed} {phase}")
        for _ in range(requests):
            group, lease, roll = f"/keys/{rng.randrange(8)}", rng.randint(1, 3), rng.random()
            large = "overflow" in self.store.traits and rng.random() < 0.12
            put = self._put(f"{group}/{rng.randrange(8)}", rng.randint(*(4000, 14000) if large else (32, 900)))
            if roll < 0.55:
                self.call("kv/put", **put)
            elif roll < 0.67:
                self.call("lease/grant", ID=lease, TTL=9000)
                self.call("kv/put", **put, lease=lease)
            elif roll < 0.71:
                self.call("lease/revoke", ID=lease)
            elif roll < 0.83:
                self.call("kv/deleterange", key=put["key"])
            elif roll < 0.87:
                self.call("kv/deleterange", key=b64(f"{group}/"), range_end=b64(f"{group}0"))
            else:
                puts = [{"request_put": self._put(f"{group}/{n}", 600)} for n in range(rng.randint(2, 8))]
                self.call("kv/txn", compare=[{"key": put["key"], "target": "VERSION", "version": 0}], success=puts)
