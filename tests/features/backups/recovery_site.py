"""A real cluster with stores, for the tests of recoveries from stored backups."""

import json
import shutil
from dataclasses import dataclass, field

import pyrage
import pytest

from requorum.features.rehearsal import cluster as members
from tests.cli import clusters, history
from tests.cli.process import Requorum


@dataclass
class Site:
    """A cluster, its operator, and the writes that it has acknowledged."""

    cluster: clusters.Cluster
    requorum: Requorum
    keys: set = field(default_factory=set)

    @property
    def hosts(self):
        return "-i", self.cluster.inventory

    @property
    def yes(self):
        return history.confirmation(self.requorum, self.cluster)

    def configure(self, **settings):
        text = self.cluster.inventory.read_text().partition("backups:")[0]
        self.cluster.inventory.write_text(f"{text}backups: {json.dumps(settings, default=str)}\n")

    def write(self, count=5):
        self.keys = self.keys | history.write(self.cluster, f"{self.cluster.root.name}-{len(self.keys)}", count)
        return self.keys

    def back_up(self, *options):
        """Write some keys, take a backup, and return its path and the keys that it must have."""
        keys = self.write()
        manifest = self.json("backup", "create", "--no-verify", *options)["manifest"]
        return f"{manifest['cluster']}/{manifest['id']}", keys

    def json(self, *words, code=(0, 3)):
        return self.requorum.json(*words, *self.hosts, code=code)

    def fails(self, error, *words, code=4):
        return self.requorum.fails(error, *words, *self.hosts, code=code).err

    def served(self):
        return history.served(self.cluster)

    def cut(self):
        members.kill_processes_under(self.cluster.root)

    def wipe(self):
        self.cut()
        for directory in self.cluster.root.glob("m*/data*"):
            shutil.rmtree(directory)


@pytest.fixture
def sites(tmp_path, etcd_dir):
    """``sites()`` returns a cluster on new ports. All clusters share one operator."""
    (tmp_path / "state").mkdir()
    requorum, created = Requorum(tmp_path / "state"), []

    def create(name="prod", *, size=1, start=True):
        root = tmp_path / f"cluster{len(created)}"
        created.append(cluster := clusters.Cluster(root, etcd_dir, members.write_configs(root, size, etcd_dir, name)))
        if start:
            cluster.start()
        return Site(cluster, requorum)

    yield create
    requorum.kill_all()
    for cluster in created:
        cluster.end()


def new_key(path):
    """Return the options that encrypt to a new key, and those that decrypt with it."""
    identity = pyrage.x25519.Identity.generate()
    path.write_text(f"{identity}\n")
    return ("--recipient", str(identity.to_public())), ("--identity", path)


def namespace(uid):
    """Return the kube-system namespace as Kubernetes stores it."""

    def field(number, data):
        return bytes([number << 3 | 2, len(data)]) + data

    kind, metadata = field(1, b"v1") + field(2, b"Namespace"), field(1, b"kube-system") + field(5, uid.encode())
    return b"k8s\0" + field(1, kind) + field(2, field(1, metadata))


def alter(directory):
    """Flip a bit in a backup's snapshot."""
    (file,) = directory.glob("snapshot*")
    raw = bytearray(file.read_bytes())
    raw[len(raw) // 2] ^= 1
    file.write_bytes(raw)
