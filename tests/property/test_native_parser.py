"""The native parser gives the pure parser's result, or fails where that does, for any bytes."""

import os
from collections import Counter
from random import Random

import pytest

from requorum.etcd import messages, protowire
from requorum.etcd.messages import Entry
from requorum.etcd.replay import requests, simulate
from requorum.etcd.wal import scan, writing
from requorum.survey.datafiles import native
from tests.etcd.differential import Client
from tests.property.test_interpreters import encode, message

SEED = int(os.environ.get("REQUORUM_SEED", "0"))
HEADER = message([(100, message([(1, 1 << 62), (2, b"root"), (3, 7)]))])


def outcome(raw, decode_entry, request_of):
    try:
        entry = decode_entry(raw)
        return entry, request_of(entry)
    except protowire.WireError:
        return None


def agreed(raw):
    result = outcome(raw, native.decode_entry, native.request_of)
    assert result == outcome(raw, messages.decode_entry, requests.request_of), raw.hex()
    if update := native.update_in(raw):
        txn = result[1]
        assert requests.expected_revision(requests.guard_of(txn)) == update.expected, raw.hex()
        assert txn.success == (requests.Put(update.key, update.value, update.lease, False, False),)
        assert not any(read.revision for read in txn.failure)
    return result and result[1]


def entry_of(data):
    return messages.encode_entry(Entry(0, 2, 9, data + HEADER))


def update(key, expected, value, lease=0):
    """Encode a request as the API server's arrive in the WAL."""
    compare, put = message([(2, requests.BY_MOD), (3, key), (6, expected)]), message([(1, key), (2, value), (3, lease)])
    return message([(6, message([(1, compare), (2, message([(2, put)])), (3, message([(1, message([(1, key)]))]))]))])


def with_other_field(rng, data):
    """Repeat, drop, renumber or retype one field at any depth, and keep the lengths valid."""
    try:
        fields = [(number, value) for number, _, value in protowire.fields(data)] or [(1, 0)]
    except protowire.WireError:
        return b""
    (at,) = rng.choices(range(len(fields)), [len(message([field])) for field in fields])
    number, value = fields[at]
    if isinstance(value, bytes) and rng.random() < 0.8:
        fields[at] = number, with_other_field(rng, value)
    else:
        other = rng.choice((number, rng.randrange(1, 12), 1000)), rng.choice((value, 0, 2, -1, 1 << 32, b"", b"PUT"))
        fields[at : at + 1] = rng.choice(([], [other], [other, fields[at]], [fields[at], other]))
    return message(fields)


@pytest.mark.slow
def test_valid_and_damaged_entries_decode_alike():
    rng = Random(SEED)
    client = Client(rng)
    for number in range(600):
        if number % 2:
            raw = entry_of(encode(client.request()[-1]))
        else:
            raw = entry_of(update(b"/key", number, b"value", rng.randrange(-1, 2)))
            assert native.update_in(raw)
        assert agreed(raw)
        for _ in range(4):
            at = rng.randrange(len(raw))
            agreed(raw[:at] + rng.randbytes(1) + raw[at + 1 :])
            agreed(with_other_field(rng, raw))
        agreed(raw[:at])


def test_the_limit_on_nesting_is_the_same():
    request = requests.DeleteRange(b"k", b"")
    for depth in range(70):
        assert agreed(entry_of(encode(request))) == (request if depth <= requests.MAX_NESTING else None)
        request = requests.Txn((), (request,), ())


def test_a_batch_shows_the_keys_and_leased_puts_of_its_entries():
    client = Client(Random(SEED))
    for size in (0, 1, 2, 5, 40) * 20:
        batch = [entry_of(encode(client.request()[-1])) for _ in range(size)]
        entries = [*map(messages.decode_entry, batch)]
        assert native.required_keys([batch]).covers(simulate.required_keys(entries))
        puts = [put for entry in entries for put in requests.puts_of(requests.request_of(entry)) if put.lease]
        assert Counter(native.leased_puts(batch)) == Counter(puts)
        assert native.positions(batch) == ([2] * size, [9] * size)


def test_many_requests_are_framed_like_single_records():
    rng = Random(SEED)
    for start in (1, (1 << 14) - 50, (1 << 28) - 50):
        bodies = [rng.randbytes(rng.choice((rng.randrange(140), rng.randrange(16300, 16400)))) for _ in range(300)]
        together, singly = bytearray(), bytearray()
        assert writing.RecordWriter(together.extend).write_requests(3, start, [b"", *bodies]) == start + 301
        writer = writing.RecordWriter(singly.extend)
        for index, body in enumerate([b"", *bodies], start + 1):
            writer.write_record(scan.ENTRY, messages.encode_entry(Entry(0, 3, index, body)))
        assert together == singly
