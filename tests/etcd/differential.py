"""Send random requests to every member of a real cluster, and compare each member's keys with the WAL interpreter.

    ./dev run python -m tests.etcd.differential --etcd 3.6.16 --requests 100000

The interpreter may call an outcome uncertain. The member's own revision then decides, and the comparison goes on.
Each cluster gets plain requests first, then requests from users with random permissions, and then alarms too.
"""

import base64
import contextlib
import http.client
import itertools
import json
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from urllib.parse import urlsplit

import click

from lab.tools import etcds
from requorum.etcd.mvcc import dbfile
from requorum.etcd.replay import permissions, requests, simulate
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import cluster
from tests.cli.clusters import Cluster

KEYS = (b"\0", b"a", b"a\0", b"aa", b"b", b"c", b"\xff", b"\xff\xff")
VALUES = (b"", b"\0", b"v", b"vv", b"w")
LEASES = (1, 2, 3, -1, 2**63 - 1, -(2**63))
OPERANDS = ("version", "create_revision", "mod_revision", "value", "lease")
CHECKPOINT = b"checkpoint"
CHECK_EVERY = 50
USERS = ("root", "", "user-1", "user-2", "user-3")
"""The empty name stands for a client that has not logged in."""
REQUESTS_PER_CLUSTER = 10_000
"""Members drift apart with each uncertain outcome, so a long run starts new clusters."""


def b64(data):
    return base64.b64encode(data).decode()


@dataclass
class Client:
    """A source of requests. Each method returns the JSON for etcd, and what the decoder must make of it."""

    rng: Random
    revision: int = 1
    compacted: int = 0

    def request(self):
        kind = self.rng.choices(("put", "delete", "txn", "grant", "revoke", "compact"), (20, 6, 60, 6, 4, 2))[0]
        paths = {
            "delete": "kv/deleterange",
            "grant": "lease/grant",
            "revoke": "lease/revoke",
            "compact": "kv/compaction",
        }
        return f"/v3/{paths.get(kind, f'kv/{kind}')}", *getattr(self, kind)()

    def chance(self, probability):
        return self.rng.random() < probability

    def any_revision(self):
        near = (self.revision + self.rng.randint(-3, 2), self.compacted + self.rng.randint(-1, 1))
        return self.rng.choice((*near, *near, -2, -1, 0, 1, 2, 2**63 - 1, -(2**63)))

    def span(self):
        key, end = self.rng.choice(KEYS), self.rng.choice((b"\0", *KEYS)) if self.chance(0.25) else b""
        return {"key": b64(key), "range_end": b64(end)}, key, end

    def put(self):
        key, ignore_value, ignore_lease = self.rng.choice(KEYS), self.chance(0.1), self.chance(0.1)
        value = b"" if ignore_value and self.chance(0.9) else self.rng.choice(VALUES)
        lease = self.rng.choice(LEASES) if self.chance(0.03 if ignore_lease else 0.25) else 0
        body = {"key": b64(key), "value": b64(value), "lease": str(lease), "prev_kv": self.chance(0.5)}
        body |= {"ignore_value": ignore_value, "ignore_lease": ignore_lease}
        return body, requests.Put(key, value, lease, ignore_value, ignore_lease)

    def delete(self):
        body, key, end = self.span()
        return body | {"prev_kv": self.chance(0.5)}, requests.DeleteRange(key, end)

    def read(self):
        (body, key, end), revision = self.span(), self.any_revision() if self.chance(0.3) else 0
        body |= {"revision": str(revision), "limit": self.rng.choice((0, 1, -1))}
        body |= {"sort_order": self.rng.randrange(3), "sort_target": self.rng.randrange(5)}
        body |= {name: self.chance(0.2) for name in ("serializable", "keys_only", "count_only")}
        for name in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
            body |= {name: str(self.any_revision())} if self.chance(0.1) else {}
        return body, requests.Range(revision, key, end)

    def compare(self):
        body, key, end = self.span()
        target, result = (9 if self.chance(0.03) else self.rng.randrange(count) for count in (5, 4))
        operand = self.rng.choice((*OPERANDS, "")) if target == 9 or self.chance(0.15) else OPERANDS[target]
        numbers = {"version": self.rng.randint(-1, 3), "lease": self.rng.choice((0, *LEASES))}
        number, value = numbers.get(operand, self.any_revision()), self.rng.choice(VALUES)
        body |= {"target": target, "result": result}
        body |= {operand: b64(value) if operand == "value" else str(number)} if operand else {}
        used = target != 9 and operand == OPERANDS[target]
        is_value = operand == "value"
        return body, requests.Compare(
            result, target, key, end, number * (used and not is_value), value * (used and is_value)
        )

    def txn(self, depth=0):
        def operation():
            kind = self.rng.choices(("put", "delete", "read", "txn"), (5, 2, 3, 2 * (depth < 3)))[0]
            body, decoded = self.txn(depth + 1) if kind == "txn" else getattr(self, kind)()
            return {f"request_{({'delete': 'delete_range', 'read': 'range'}).get(kind, kind)}": body}, decoded

        makers = {"compare": self.compare, "success": operation, "failure": operation}
        parts = {name: [make() for _ in range(self.rng.randrange(3))] for name, make in makers.items()}
        decoded = requests.Txn(*(tuple(item for _, item in part) for part in parts.values()))
        if _may_crash_etcd(decoded):
            return self.txn(depth)
        return {name: [body for body, _ in part] for name, part in parts.items()}, decoded

    def grant(self):
        lease, limit = self.rng.choice(LEASES), simulate.MAX_LEASE_TTL
        ttl = self.rng.choice((-1, 0, 1, 600, 600, 600, limit, limit + 1))
        return {"ID": str(lease), "TTL": str(ttl)}, requests.Grant(lease, ttl)

    def revoke(self):
        lease = self.rng.choice((0, *LEASES))
        return {"ID": str(lease)}, requests.Revoke(lease)

    def compact(self):
        revision = self.any_revision()
        self.compacted = revision if self.compacted < revision <= self.revision else self.compacted
        return {"revision": str(revision), "physical": False}, requests.Compaction(revision)

    def alarm(self):
        action, member, kind = self.rng.randrange(3), self.rng.choice((0, 1, 2**64 - 1)), self.rng.choice((1, 1, 1, 2))
        decoded = requests.AlarmChange(action == 1, member, ("NOSPACE", "CORRUPT")[kind - 1])
        body = {"action": action, "memberID": str(member), "alarm": kind}
        return "/v3/maintenance/alarm", body, decoded if action else requests.Other("alarm list", False)


def _may_crash_etcd(txn):
    """Return whether a transaction deletes a key and then puts it, which etcd fails to reject for some ranges.

    etcd panics if that put keeps the value or lease. Otherwise, a compaction at that revision removes the put's record,
    and the next read of the key is fatal ("range failed to find revision pair").
    """
    writes = requests.writes_of(txn)
    return any(
        isinstance(first, requests.DeleteRange) and isinstance(later, requests.Put) and first.covers(later.key)
        for first, later in itertools.combinations(writes, 2)
    )


@dataclass
class Settled(simulate.Store):
    """An interpreter that takes each uncertain outcome from ``choices``, which says whether the member applied it."""

    choices: list = field(default_factory=list)
    asked: int = 0

    def assume_applied(self):
        self.asked += 1
        return self.choices.pop(0) if self.choices else False

    def replay(self, entries, policy):
        for entry in entries:
            request = requests.request_of(entry)
            permitted = policy.permits(entry, request, self.keys_of_lease) if policy else True
            if not isinstance(request, requests.Other) and (self.assume_applied() if permitted is None else permitted):
                self.apply([entry])


class Members:
    """A connection to each member, and each user's token."""

    def __init__(self, made, rng):
        self.connections = [http.client.HTTPConnection(urlsplit(m.client_url).netloc, timeout=60) for m in made.members]
        self.rng, self.tokens, self.logs = rng, {}, [*made.root.glob("m*/*.log")]

    def close(self):
        for connection in self.connections:
            connection.close()

    def call(self, path, body, user="root", member=0):
        """Return a member's reply, or None if it reports an error."""
        headers = {"Authorization": self.tokens[user]} if user in self.tokens else {}
        try:
            self.connections[member].request("POST", path, json.dumps(body), headers)
            response = self.connections[member].getresponse()
        except ConnectionError as err:
            logs = "\n".join(path.read_text()[-3000:] for path in self.logs)
            raise AssertionError(f"member {member} is gone, at {path} {body}\n{logs}") from err
        reply = json.loads(response.read())
        return reply if response.status == 200 else None

    def require(self, path, **body):
        reply = self.call(f"/v3/{path}", body)
        assert reply is not None, (path, body)
        return reply

    def enable_auth(self):
        """Give each user but root a role with random permissions, and log them in."""
        for name in filter(None, USERS):
            self.require("auth/user/add", name=name, password=name)
            self.require("auth/role/add", name=name)
            self.require("auth/user/grant", user=name, role=name)
            for _ in range(0 if name == "root" else self.rng.randint(1, 5)):
                key, end = self.rng.choice(KEYS), self.rng.choice((b"", b"\0", *KEYS))
                permission = {"permType": self.rng.choice((0, 1, 2, 2)), "key": b64(key), "range_end": b64(end)}
                self.call("/v3/auth/role/grant", {"name": name, "perm": permission})
        self.require("auth/enable")
        for name in filter(None, USERS):
            self.tokens[name] = self.require("auth/authenticate", name=name, password=name)["token"]


def _state(store):
    keys = {
        key: (kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease) for key, kv in store.keys.items()
    }
    return store.revision, keys


def _served(members, member):
    reply = members.call("/v3/kv/range", {"key": b64(b"\0"), "range_end": b64(b"\0")}, member=member)
    keys = {
        base64.b64decode(kv["key"]): (
            base64.b64decode(kv.get("value", "")),
            *(int(kv.get(name, 0)) for name in ("create_revision", "mod_revision", "version", "lease")),
        )
        for kv in reply.get("kvs", [])
    }
    return int(reply["header"]["revision"]), keys


def _send(members, count, rng):
    """Return the requests that were sent, and each member's state at each checkpoint."""
    client, sent, states = Client(rng), [], []
    with_users, with_alarms = count - count // 10, count - count // 50

    def send(path, body, decoded, user):
        sent.append(decoded)
        if reply := members.call(path, body, user, rng.randrange(3)):
            client.revision = int(reply.get("header", {}).get("revision", client.revision))

    for number in range(with_alarms):
        if number == with_users:
            members.enable_auth()
        send(*client.request(), rng.choice(USERS))
        dated = any(isinstance(op, requests.Range) and op.revision for op in requests.operations_in(sent[-1]))
        if dated or number % CHECK_EVERY == 0 or number >= with_users - 1:  # few uncertain outcomes in between
            states.append(_checkpoint(members, len(states)))
    for number in range(with_alarms, count):
        send(*(client.alarm() if client.chance(0.3) or number == with_alarms else client.request()), "root")
    for alarm in members.require("maintenance/alarm", action=0).get("alarms", []):
        sent.append(requests.AlarmChange(False, int(alarm.get("memberID", 0)), alarm["alarm"]))
        members.require("maintenance/alarm", action=2, **alarm)
    states.append(_checkpoint(members, len(states)))
    return sent, states


def _checkpoint(members, number):
    """Write a marker, and return each member's state. If an expired lease has changed it since, return no state."""
    members.require("kv/put", key=b64(CHECKPOINT), value=b64(str(number).encode()))
    served = (_served(members, member) for member in range(3))
    return [state if state[0] == state[1][CHECKPOINT][2] else None for state in served]


def _compare(entries, states, final_policy, tally):
    """Replay one member's WAL. Raises AssertionError at the first checkpoint that no allowed outcome explains."""
    store, pending, policy = Settled(1, 0, {}, set()), [], None
    for entry in entries:
        request = requests.request_of(entry)
        if not policy and permissions.sender(entry)[1] == final_policy.revision and permissions.sender(entry)[0]:
            policy = final_policy
        pending.append(entry)
        if not (isinstance(request, requests.Put) and request.key == CHECKPOINT) or not states[int(request.value)]:
            continue
        served = states[int(request.value)]
        for choices in itertools.product((False, True), repeat=5):
            trial = Settled(
                store.revision, store.compact_revision, dict(store.keys), set(store.leases), choices=[*choices]
            )
            trial.replay(pending, policy)
            if _state(trial) == served or (trial.doubts and trial.revision >= served[0]):
                break
        else:
            sent = "\n".join(f"{permissions.sender(entry)} {requests.request_of(entry)}" for entry in pending)
            raise AssertionError(f"from {_state(store)}\n{policy}\n{sent}\npredicted {_state(trial)}\netcd {served}")
        assert not trial.doubts or int(request.value) == len(states) - 1, "only an alarm leaves just an upper bound"
        tally.update(checkpoints=1, uncertain=trial.asked, with_users=bool(policy), upper_bounds=bool(trial.doubts))
        store, pending = trial, []


def _compare_decoded(entries, sent, tally):
    """Check that each request in the WAL is one that was sent, in order. etcd itself revokes expired leases."""
    rest = iter(sent)
    for request in map(requests.request_of, entries):
        if not isinstance(request, requests.Other | requests.Revoke) and getattr(request, "key", b"") != CHECKPOINT:
            assert request in rest, f"no such request was sent: {request}"
            tally.update(decoded=1)


def run(root: Path, etcd_dir: Path, count: int, seed: int) -> Counter:
    """Test ``count`` requests on a new cluster of three, and return what was compared. Raises AssertionError."""
    made, tally = Cluster(root, etcd_dir, cluster.write_configs(root, 3, etcd_dir, "differential")), Counter(sent=count)
    for member in made.members:
        made.set(member, unsafe_no_fsync="true", snapshot_count="1000000", log_level="error", election_timeout="3000")
        made.set(member, bcrypt_cost="4")
    try:
        made.start()
        with contextlib.closing(Members(made, Random(f"users {seed}"))) as members:
            sent, states = _send(members, count, Random(seed))
        made.kill()
        for number, member in enumerate(made.members):
            log = waldir.read_log(str(member.data_dir / "member/wal"))
            entries = [entry for _, entry in sorted(log.entries.items())]
            policy = permissions.read_policy(dbfile.read_facts(str(member.data_dir / "member/snap/db")))
            _compare(entries, [state[number] for state in states], policy, tally)
        _compare_decoded(entries, sent, tally)
    finally:
        made.end()
    return tally


@click.command(help=__doc__)
@click.option("--etcd", "version", default=etcds.STABLE, show_default=True)
@click.option("--requests", "count", default=REQUESTS_PER_CLUSTER, show_default=True)
@click.option("--seed", default=1, show_default=True)
def main(version, count, seed):
    tally = Counter()
    for number, done in enumerate(range(0, count, REQUESTS_PER_CLUSTER)):
        with tempfile.TemporaryDirectory(prefix="requorum-differential-") as root:
            size = min(REQUESTS_PER_CLUSTER, count - done)
            tally += run(Path(root, "cluster"), etcds.directory_for(version), size, seed + number)
        click.echo(f"seed {seed + number} passed", err=True)
    print(f"etcd {version}: no difference; {dict(tally)}")


if __name__ == "__main__":
    main()
