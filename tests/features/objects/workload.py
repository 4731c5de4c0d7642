"""Run seeded clients against a real etcd, and judge a History by etcd's own watch stream."""

import contextlib
import http.client
import json
import random
import shutil
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from requorum.etcd.messages import HardState
from requorum.etcd.wal import waldir, writing
from requorum.features.objects.history.model import History
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import b64, decode_key_value

DB, WAL = "member/snap/db", "member/wal"


@dataclass
class Recording:
    """``root`` has early.db, and the data dir as it was: ``middle``, ``full``, ``compacted`` and ``defragmented``."""

    root: Path
    events: list = field(default_factory=list)

    def state_at(self, revision):
        latest = {
            kv.key.encode(): 0 if gone else kv.mod_revision for gone, kv in self.events if kv.mod_revision <= revision
        }
        return {key: mod for key, mod in latest.items() if mod}

    def check(self, history: History) -> None:
        """Check every claim of a history."""
        truth = {(kv.key.encode(), kv.mod_revision, deleted): kv for deleted, kv in self.events}
        for version in history.changes():
            if version.origin == "inferred":
                assert version.key not in self.state_at(version.revision)
                continue
            kv = truth.pop((version.key, version.revision, version.deleted))
            assert version.value == kv.value.encode()
            for name in ("create_revision", "version", "lease"):
                assert getattr(version, name) in (None, getattr(kv, name))
        assert not [change for change in truth for first, last in history.known if first <= change[1] <= last]
        edges = [edge for span in history.complete for edge in span]
        for revision in (*edges, *(kv.mod_revision for _, kv in self.events[::37])):
            state, expected = history.state_at(revision), self.state_at(revision)
            found = {key: version.revision for key, version in state.versions.items()}
            assert found == expected if state.complete else found.items() <= expected.items()
        for deletion in history.deletions():
            if deletion.last and not deletion.stale:
                assert self.state_at(deletion.revision - 1)[deletion.key] == deletion.last.revision


def rewrite_wal(source: Path, target: Path, keep, commit=None) -> Path:
    """Copy the entries whose indexes pass ``keep``, as if the others were in purged or lost files."""
    log = waldir.read_log(str(source))
    entries = [entry for entry in log.entries.values() if keep(entry.index)]
    state = HardState(entries[-1].term, 0, commit or entries[-1].index)
    member = log.member_id + bool(commit)  # a sole voter needs no commit index
    writing.write_wal(str(target), member_id=member, cluster_id=log.cluster_id, marks=(), entries=entries, state=state)
    return target


class Client:
    def __init__(self, url, seed):
        self.connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=30)
        self.random, self.token, self.guest = random.Random(seed), "", ""
        self.mods, self.older, self.leases = {}, {}, []

    def call(self, path, token=None, **body):
        token = self.token if token is None else token
        self.connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
        return json.loads(self.connection.getresponse().read())

    def enable_auth(self):
        for name in ("root", "guest"):
            self.call("auth/user/add", name=name, password="x")
            self.call("auth/role/add", name=name)
            self.call("auth/user/grant", user=name, role=name)
        self.call("auth/role/grant", name="guest", perm={"permType": 2, "key": b64("/k/1"), "range_end": b64("/k/2")})
        self.call("auth/enable")
        self.token, self.guest = (
            self.call("auth/authenticate", name=name, password="x")["token"] for name in ("root", "guest")
        )

    def put(self, key, **options):
        return {"key": b64(key), "value": b64(self.random.randbytes(60).hex()), **options}

    def guarded(self, key, *, delete=False, mod=None, token=None, lease=0):
        """Write as an API server does."""
        condition = {"key": b64(key), "target": "MOD", "mod_revision": self.mods.get(key, 0) if mod is None else mod}
        op = {"request_delete_range": {"key": b64(key)}} if delete else {"request_put": self.put(key, lease=lease)}
        reply = self.call(
            "kv/txn", token, compare=[condition], success=[op], failure=[{"request_range": {"key": b64(key)}}]
        )
        if reply.get("succeeded"):
            self.older[key] = self.mods.get(key, 0)
            self.mods[key] = 0 if delete else int(reply["header"]["revision"])

    def turn_leases(self):
        self.leases.append(self.call("lease/grant", TTL=600).get("ID", 7))
        if len(self.leases) > 3:
            self.call("lease/revoke", ID=self.leases.pop(0))

    def kubernetes(self, made_up=False):
        rng = self.random
        roll, key = rng.random(), f"/registry/secrets/shop/s{rng.randrange(40)}"
        if roll < 0.03 or not self.leases:
            self.turn_leases()
        elif roll < 0.4:
            self.guarded(f"/registry/leases/kube-system/l{rng.randrange(4)}")
        elif roll < 0.5:
            self.guarded(f"/registry/events/default/e{rng.getrandbits(40)}", lease=self.leases[-1])
        elif roll < 0.57 and self.guest:
            self.guarded(key, delete=rng.random() < 0.3, token=self.guest)
        else:
            if roll < 0.95:
                self.guarded(key, delete=bool(self.mods.get(key)) and rng.random() < 0.3)
            if roll > 0.85:
                mod = self.mods.get(key, 0)
                stale = rng.choice((0, 1, abs(mod - 1), mod + 1, 10**6)) if made_up else self.older.get(key, 0)
                self.guarded(key, mod=stale, delete=rng.random() < 0.2)

    def operation(self, depth=0):
        rng = self.random
        roll, key = rng.random(), f"/k/{rng.randrange(30)}"
        if roll < 0.5:
            options = [{}, {}, {"value": b64("same")}, {"value": "", "ignore_value": True}, {"ignore_lease": True}]
            return "put", self.put(key, **rng.choice([*options, {"lease": rng.choice([7, *self.leases])}]))
        if roll < 0.7 or depth == 2:
            return "delete_range", {"key": b64(key), "range_end": b64(key + "~") if rng.random() < 0.5 else ""}
        target = rng.choice(
            ({"target": "VERSION", "version": 1}, {"target": "VALUE", "value": b64("same")}, {"target": "CREATE"})
        )
        txn = {"compare": [{"key": b64(key), "result": rng.choice(("EQUAL", "NOT_EQUAL")), **target}]}
        for branch in ("success", "failure"):
            txn[branch] = [
                {f"request_{kind}": body} for kind, body in (self.operation(depth + 1) for _ in range(rng.randrange(3)))
            ]
        return "txn", txn

    def mixed(self):
        if self.random.random() < 0.6:
            self.kubernetes(made_up=True)
        else:
            kind, body = self.operation()
            self.call(f"kv/{kind.replace('_', '')}", self.random.choice((None, None, self.guest)), **body)


def record(root: Path, etcd_dir: Path, seed: int, style: str, *, guarded=False, restored=False, bump=0) -> Recording:
    """Run a workload. ``guarded`` adds authentication and an alarm; ``restored`` restores early.db on the way."""
    (member,) = cluster.write_configs(root, 1, etcd_dir, "history")
    member.config.write_text(
        member.config.read_text() + "heartbeat-interval: 10\nelection-timeout: 100\nbcrypt-cost: 4\n"
    )
    result, client = Recording(root), Client(member.client_url, seed)

    def work(count):
        for _ in range(count):
            getattr(client, style)()

    def copy(name):
        assert "hash" in client.call("maintenance/hash")  # commits the db
        shutil.copytree(member.data_dir, root / name, ignore=shutil.ignore_patterns("wal"))
        (root / name / WAL).mkdir()
        for segment in (member.data_dir / WAL).glob("*.wal"):
            with segment.open("rb") as file:
                (root / name / WAL / segment.name).write_bytes(file.read(1 << 20))

    def watch(first):
        """Record the events so far, and return the revision."""
        last = int(client.call("kv/range", key="Lw==")["header"]["revision"])
        request = {"create_request": {"key": "AA==", "range_end": "AA==", "start_revision": first}}
        headers = {"Authorization": client.token} if client.token else {}
        with contextlib.closing(client.connection) as connection:
            connection.request("POST", "/v3/watch", json.dumps(request), headers)
            stream = connection.getresponse()
            while not result.events or result.events[-1][1].mod_revision < last:
                events = json.loads(stream.readline())["result"].get("events", [])
                result.events += [(event.get("type") == "DELETE", decode_key_value(event["kv"])) for event in events]
        return last

    running = cluster.start([member], etcd_dir)
    try:
        client.guarded("/registry/namespaces/default")
        client.guarded("/registry/secrets/shop/old")
        work(100)
        save = [etcd_dir / "etcdctl", "--endpoints", member.client_url, "snapshot", "save", root / "early.db"]
        subprocess.run(save, check=True, capture_output=True)
        watched = watch(2) + bump
        if restored:
            cluster.kill_at_once(running)
            shutil.rmtree(member.data_dir)
            flags = [f"--data-dir={member.data_dir}", "--name=m1", f"--initial-cluster=m1={member.peer_url}"]
            flags.append(f"--initial-advertise-peer-urls={member.peer_url}")
            flags += [f"--bump-revision={bump}", "--mark-compacted"] if bump else []
            subprocess.run(
                [etcd_dir / "etcdutl", "snapshot", "restore", root / "early.db", *flags],
                check=True,
                capture_output=True,
            )
            running = cluster.start([member], etcd_dir)
        work(60)
        if guarded:
            client.enable_auth()
        work(150)
        copy("middle")
        for action in ("ACTIVATE", "DEACTIVATE") if guarded else ():
            assert client.call("maintenance/alarm", action=action, memberID=1, alarm="NOSPACE")["alarms"]
            work(20)
        work(100)
        for key in [key for key, mod in client.mods.items() if mod and "/shop/" in key]:
            client.guarded(key, delete=True)
        work(40)
        if guarded == "for a while":
            client.call("auth/disable")
            client.token = ""
        copy("full")
        client.call("kv/compaction", revision=watch(watched + 1) - 10, physical=True)
        copy("compacted")
        client.call("maintenance/defragment")
        copy("defragmented")
    finally:
        client.connection.close()
        cluster.kill_at_once(running)
    return result
