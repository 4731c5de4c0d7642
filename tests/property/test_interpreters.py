"""On a store that lost nothing, every interpreter writes the records that the exact one does."""

from random import Random

from requorum.etcd.messages import Entry, HardState, SnapshotRecord
from requorum.etcd.protowire import bytes_field, int_field
from requorum.etcd.replay import changes, requests, simulate
from requorum.etcd.replay.partial import PartialStore
from requorum.etcd.wal import writing
from requorum.features.salvage.repair.replaying import encoded
from tests.etcd.differential import Client

RAFT_FIELDS = {"Put": 4, "DeleteRange": 5, "Txn": 6, "Compaction": 7, "Grant": 8, "Revoke": 9}
OP_FIELDS = {"Range": 1, "Put": 2, "DeleteRange": 3, "Txn": 4}


def message(fields):
    return b"".join((bytes_field if isinstance(value, bytes) else int_field)(n, value) for n, value in fields)


def encode(request, numbers=RAFT_FIELDS):
    match request:
        case requests.Put(key, value, lease, ignore_value, ignore_lease):
            fields = [(1, key), (2, value), (3, lease), (5, ignore_value), (6, ignore_lease)]
        case requests.DeleteRange(key, end):
            fields = [(1, key), (2, end)]
        case requests.Range(revision, key, end):
            fields = [(1, key), (2, end), (4, revision)]
        case requests.Txn(compares, success, failure):
            fields = [(1, encode_compare(compare)) for compare in compares]
            fields += [(n, encode(op, OP_FIELDS)) for n, branch in ((2, success), (3, failure)) for op in branch]
        case requests.Grant(lease, ttl):
            fields = [(1, ttl), (2, lease)]
        case requests.Revoke(number) | requests.Compaction(number):
            fields = [(1, number)]
    return bytes_field(numbers[type(request).__name__], message(fields))


def encode_compare(compare):
    operand = compare.value if compare.target == requests.BY_VALUE else compare.number
    fields = [(1, compare.result), (2, compare.target), (3, compare.key)]
    return message([*fields, (compare.target + 4, operand), (64, compare.end)])


def orders_values(txn):
    """The history keeps only digests of values, so it cannot tell which of two is greater."""
    ordered = (c.target == requests.BY_VALUE and c.result in (requests.GREATER, requests.LESS) for c in txn.compares)
    return any(ordered) or any(orders_values(op) for op in txn.success + txn.failure if isinstance(op, requests.Txn))


def test_interpreters_agree_on_a_fully_known_store(tmp_path):
    for seed in range(25):
        client, exact, partial = Client(Random(seed)), simulate.Store(1, 0, {}, set()), PartialStore(1, 0, {}, set())
        entries, written, partial.all_named = [], [], True
        while len(entries) < 100:
            *_, request = client.request()
            if isinstance(request, requests.Txn) and (exact.may_fail(request) or orders_values(request)):
                continue
            puts = [op for op in exact.plan([request]) if isinstance(op, requests.Put)]
            if len({put.key for put in puts}) < len(puts) or any(put.lease and put.ignore_lease for put in puts):
                continue  # etcd refuses these before they reach the WAL
            entries.append(Entry(term=2, index=len(entries) + 1, type=0, data=encode(request)))
            records = exact.apply_entry(entries[-1])
            assert partial.run(request) == records, seed
            written += records
            client.revision = exact.revision
        assert partial.has_exact_records
        wal = str(tmp_path / str(seed))
        marks, state = [SnapshotRecord(index=0, term=0, conf_state=None)], HardState(2, 0, len(entries))
        writing.write_wal(wal, member_id=1, cluster_id=1, marks=marks, entries=entries, state=state)
        versions = changes.reconstruct(None, wal).versions.values()
        assert sorted(change.record() for history in versions for change in history) == encoded(written), seed
