"""Run a real cluster, and record its backups, its disks and the writes that it acknowledged."""

import http.client
import json
import shutil
import subprocess
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64
from tests.cli.process import wait_until
from tests.damage import rawdisk
from tests.limits import scaled_timeout

TOKEN = "replay"


@dataclass(frozen=True)
class Moment:
    """A backup, and a copy of each data dir. Tests must not modify them.

    ``states`` maps each acknowledged revision so far to its keys, as ``{key: (value, mod revision, lease)}``.
    """

    root: Path
    states: dict

    @property
    def backup(self):
        return self.root / "backup.db"

    @property
    def revision(self):
        return max(self.states)

    @property
    def index(self):
        return int.from_bytes(rawdisk.meta_values(self.backup)[b"consistent_index"][1], "big")


class Recorder:
    """A cluster with a single client, which derives the expected keys from etcd's acknowledgments."""

    def __init__(self, root, etcd_dir, members):
        self.root, self.etcd_dir = root, etcd_dir
        self.members = cluster.write_configs(root / "live", members, etcd_dir, TOKEN)
        self.states, self.moments, self.running = {1: {}}, {}, []
        self.headers, self.login = {}, []
        if members == 1:
            with self.members[0].config.open("a") as config:
                config.write("heartbeat-interval: 10\nelection-timeout: 100\nbcrypt-cost: 4\n")

    @property
    def keys(self):
        return self.states[max(self.states)]

    def start(self):
        self.running = cluster.start(self.members, self.etcd_dir)

    def stop(self):
        cluster.kill_at_once(self.running)
        cluster.kill_processes_under(self.root / "live")

    def call(self, path, **body):
        address = self.members[0].client_url.removeprefix("http://")
        with closing(http.client.HTTPConnection(address, timeout=scaled_timeout(30))) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body), self.headers)
            response = connection.getresponse()
            if response.status != 200:
                raise RequestFailed(response.read())
            return json.load(response)

    def _record(self, response, key="", value="", lease=0, deleted=()):
        revision = int(response["header"]["revision"])
        kept = {name: record for name, record in self.keys.items() if name not in deleted}
        self.states[revision] = kept | ({key: (value, revision, lease)} if key else {})

    def put(self, key, value):
        self._record(self.call("kv/put", key=b64(key), value=b64(value)), key, value)

    def txn(self, key, revision, **operation):
        compare = {"key": b64(key), "target": "MOD", "result": "EQUAL", "mod_revision": revision}
        read = {"request_range": {"key": b64(key)}}
        return self.call("kv/txn", compare=[compare], success=[operation], failure=[read])

    def update(self, key, value, lease=0, *, conflict=False):
        """Create or update a key as Kubernetes does. With ``conflict``, try to create an existing key."""
        revision = self.keys[key][1] if key in self.keys and not conflict else 0
        response = self.txn(key, revision, request_put={"key": b64(key), "value": b64(value), "lease": lease})
        assert response.get("succeeded", False) != conflict
        if not conflict:
            self._record(response, key, value, lease)

    def delete(self, key):
        self._record(self.txn(key, self.keys[key][1], request_delete_range={"key": b64(key)}), deleted=[key])

    def revoke(self, lease):
        attached = [key for key, record in self.keys.items() if record[2] == lease]
        self._record(self.call("lease/revoke", ID=lease), deleted=attached)

    def compact(self):
        self.call("kv/compaction", revision=max(self.states), physical=True)

    def puts(self, name, count):
        for number in range(count):
            self.put(f"/{name}/{number}", f"value {number} of {name}".ljust(60))

    def kubernetes(self, name, rounds=6):
        """Create, update and delete objects, with conflicts and with leases that outlive the call."""
        old_leases = {record[2] for record in self.keys.values()} - {0}
        lease = int(self.call("lease/grant", TTL=3600)["ID"])
        for number in range(rounds):
            self.update("/leader", f"{name} {number}")
            self.update(f"/pods/{name}/{number}", "pending")
            self.update(f"/events/{name}/{number}", "scheduled", lease)
            self.update("/leader", "rival", conflict=True)
            if number % 2:
                self.delete(f"/pods/{name}/{number}")
        for old in old_leases:
            self.revoke(old)

    def log_in(self, user):
        self.headers = {"Authorization": self.call("auth/authenticate", name=user, password=user)["token"]}
        self.login = [f"--user={user}:{user}"]

    def _run(self, program, *args):
        argv = [self.etcd_dir / program, *args]
        subprocess.run(argv, check=True, capture_output=True, timeout=scaled_timeout(60), env={"ETCDCTL_API": "3"})

    def save(self, name):
        """Record a moment. The backup makes the first member commit its db, so the copy of that db is current."""
        moment = self.moments[name] = Moment(self.root / name, dict(self.states))
        moment.root.mkdir()
        for member in self.members[1:]:
            with closing(Gateway(member.client_url)) as gateway:
                wait_until(lambda: gateway.revision() == moment.revision, f"{member.name} has every write")
        self._run("etcdctl", "--endpoints", self.members[0].client_url, *self.login, "snapshot", "save", moment.backup)
        for member in self.members:
            shutil.copytree(
                member.data_dir,
                moment.root / member.name,
                ignore=shutil.ignore_patterns("*.tmp"),
                copy_function=_copy_trimmed,
            )

    def restore(self, name, bump=0, token=TOKEN, *, start=True):
        """Restore a one-member cluster from a moment's backup. The default token reuses the IDs."""
        (member,) = self.members
        self.stop()
        shutil.rmtree(member.data_dir)
        self._run(
            *("etcdutl", "snapshot", "restore", self.moments[name].backup, "--data-dir", member.data_dir),
            *("--name", member.name, "--initial-cluster", f"{member.name}={member.peer_url}"),
            *("--initial-advertise-peer-urls", member.peer_url, "--initial-cluster-token", token),
            *(("--bump-revision", str(bump), "--mark-compacted") if bump else ()),
        )
        self.states = dict(self.moments[name].states)
        self.states[max(self.states) + bump] = self.keys
        if start:
            self.start()


def _copy_trimmed(source, target):
    """Copy a file, without most of the preallocated space if it is a WAL segment."""
    if source.endswith(".wal"):
        Path(target).write_bytes(rawdisk.read_trimmed(Path(source)).ljust(1 << 20, b"\0"))
    else:
        shutil.copy(source, target)


@contextmanager
def record(tmp_path_factory, etcd_dir, members=1):
    """Yield the recorder of a new cluster, which is killed and removed afterward."""
    recorder = Recorder(tmp_path_factory.mktemp("history"), etcd_dir, members)
    try:
        recorder.start()
        yield recorder
    finally:
        recorder.stop()
        shutil.rmtree(recorder.root / "live")  # the moments have trimmed copies
