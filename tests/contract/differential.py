"""Send random requests to every member of a real cluster, and compare each member's keys with the WAL interpreter.

    ./dev run python -m tests.contract.differential --etcd 3.6.16 --requests 100000

The interpreter may call an outcome uncertain. The member's own revision then decides, and the comparison goes on.
"""

import base64
import contextlib
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import click

from lab import etcds
from requorum.etcdfiles.replay import requests, simulate
from requorum.etcdfiles.wal import waldir
from requorum.rehearsal import cluster
from requorum.rehearsal.gateway import Gateway, RequestFailed
from tests.cli.clusters import Cluster

KEYS = (b"\0", b"a", b"a\0", b"aa", b"b", b"c", b"\xff", b"\xff\xff")
VALUES = (b"", b"\0", b"v", b"vv", b"w")
LEASES = (1, 2, 3, -1, 2**63 - 1, -(2**63))
OPERANDS = ("version", "create_revision", "mod_revision", "value", "lease")
CHECKPOINT = b"checkpoint"
CHECK_EVERY = 50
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


def operations_in(request):
    if isinstance(request, requests.Txn):
        for operation in (*request.success, *request.failure):
            yield from operations_in(operation)
    else:
        yield request


def _may_crash_etcd(txn):
    """etcd panics if a put keeps the value or lease of a key that its own transaction has deleted."""
    operations = [*operations_in(txn)]
    kept = [op.key for op in operations if isinstance(op, requests.Put) and (op.ignore_value or op.ignore_lease)]
    return any(op.covers(key) for op in operations if isinstance(op, requests.DeleteRange) for key in kept)


@dataclass
class Settled(simulate.Store):
    """An interpreter that takes each uncertain outcome from ``choices``, which says whether the member applied it."""

    choices: list = field(default_factory=list)
    asked: int = 0

    def assume_applied(self):
        self.asked += 1
        return self.choices.pop(0) if self.choices else False


def _state(store):
    keys = {
        key: (kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease) for key, kv in store.keys.items()
    }
    return store.revision, keys


def _served(gateway):
    reply = gateway.call("/v3/kv/range", {"key": b64(b"\0"), "range_end": b64(b"\0")})
    keys = {
        base64.b64decode(kv["key"]): (
            base64.b64decode(kv.get("value", "")),
            *(int(kv.get(name, 0)) for name in ("create_revision", "mod_revision", "version", "lease")),
        )
        for kv in reply.get("kvs", [])
    }
    return int(reply["header"]["revision"]), keys


def _send(made, count, rng):
    """Return the requests that were sent, and each member's state at each checkpoint."""
    client, sent, states = Client(rng), [], []
    with contextlib.ExitStack() as stack:
        gateways = [stack.enter_context(contextlib.closing(Gateway(one.client_url, 60))) for one in made.members]
        for number in range(count):
            path, body, decoded = client.request()
            sent.append(decoded)
            with contextlib.suppress(RequestFailed):
                client.revision = int(rng.choice(gateways).call(path, body)["header"].get("revision", client.revision))
            dated = any(isinstance(op, requests.Range) and op.revision for op in operations_in(decoded))
            if dated or number % CHECK_EVERY == 0 or number == count - 1:  # at most one uncertain outcome in between
                states.append(_checkpoint(gateways, len(states)))
    return sent, states


def _checkpoint(gateways, number):
    """Write a marker, and return each member's state. If an expired lease has changed it since, return no state."""
    gateways[0].call("/v3/kv/put", {"key": b64(CHECKPOINT), "value": b64(str(number).encode())})
    served = map(_served, gateways)
    return [state if state[0] == state[1][CHECKPOINT][2] else None for state in served]


def _compare(entries, states, tally):
    """Replay one member's WAL. Raises AssertionError at the first checkpoint that no allowed outcome explains."""
    store, pending = Settled(1, 0, {}, set()), []
    for entry in entries:
        pending.append(entry)
        request = requests.request_of(entry)
        if not (isinstance(request, requests.Put) and request.key == CHECKPOINT) or not states[int(request.value)]:
            continue
        for choices in ([False] * 2, [True, False], [False, True], [True] * 2):
            trial = Settled(
                store.revision, store.compact_revision, dict(store.keys), set(store.leases), choices=choices
            )
            trial.apply(pending)
            if _state(trial) == states[int(request.value)]:
                break
        else:
            sent = "\n".join(str(requests.request_of(entry)) for entry in pending)
            raise AssertionError(
                f"from {_state(store)}\n{sent}\npredicted {_state(trial)}\netcd {states[int(request.value)]}"
            )
        assert not trial.doubts
        tally.update(checkpoints=1, uncertain=trial.asked)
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
    try:
        made.start()
        sent, states = _send(made, count, Random(seed))
        made.kill()
        for number, member in enumerate(made.members):
            log = waldir.read_log(str(member.data_dir / "member/wal"))
            entries = [entry for _, entry in sorted(log.entries.items())]
            _compare(entries, [state[number] for state in states], tally)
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
    print(f"etcd {version}: no difference; {dict(tally)}")


if __name__ == "__main__":
    main()
