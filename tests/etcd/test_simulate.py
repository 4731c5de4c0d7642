"""The simulator's model of how each request changes the revision, the keys and the leases.

Requests are encoded as etcd's clients encode them. The rules follow etcd's apply.go and kvstore_txn.go.
"""

from collections.abc import Sequence

import pytest

from requorum.etcd.messages import Entry, KeyValue
from requorum.etcd.protowire import bytes_field, int_field
from requorum.etcd.replay import requests, simulate
from requorum.etcd.replay.simulate import Outcome, Store
from requorum.etcd.replay.writes import EntryWrites, Revision

EQUAL, GREATER, LESS, NOT_EQUAL = requests.EQUAL, requests.GREATER, requests.LESS, requests.NOT_EQUAL
REVISION = 10
LEASE = 77


def put(
    key: bytes, value: bytes = b"new", *, lease: int = 0, keep_value: bool = False, keep_lease: bool = False
) -> bytes:
    """Encode a PutRequest."""
    encoded = bytes_field(1, key) + bytes_field(2, value) + int_field(3, lease)
    return encoded + int_field(5, int(keep_value)) + int_field(6, int(keep_lease))


def delete(key: bytes, end: bytes = b"") -> bytes:
    """Encode a DeleteRangeRequest."""
    return bytes_field(1, key) + bytes_field(2, end)


def read(revision: int) -> bytes:
    """Encode a RangeRequest at a revision."""
    return bytes_field(1, b"a") + int_field(4, revision)


def condition(target: str, result: int, value: int | bytes, key: bytes = b"a", end: bytes = b"") -> bytes:
    """Encode a Compare, which is a transaction's condition."""
    kinds = {"version": (0, 4), "create": (1, 5), "mod": (2, 6), "value": (3, 7), "lease": (4, 8)}
    kind, number = kinds[target]
    encoded = int_field(1, result) + int_field(2, kind) + bytes_field(3, key)
    encoded += int_field(number, value) if isinstance(value, int) else bytes_field(number, value)
    return encoded + bytes_field(64, end) if end else encoded


class Op:
    """Encoders that wrap each kind of request in a RequestOp."""

    @staticmethod
    def read(body: bytes) -> bytes:
        return bytes_field(1, body)

    @staticmethod
    def put(body: bytes) -> bytes:
        return bytes_field(2, body)

    @staticmethod
    def delete(body: bytes) -> bytes:
        return bytes_field(3, body)

    @staticmethod
    def txn(body: bytes) -> bytes:
        return bytes_field(4, body)


def txn(conditions: Sequence[bytes] = (), success: Sequence[bytes] = (), failure: Sequence[bytes] = ()) -> bytes:
    """Encode a TxnRequest."""
    parts = [(1, conditions), (2, success), (3, failure)]
    return b"".join(bytes_field(number, operation) for number, items in parts for operation in items)


def log(*raft_requests: tuple[int, bytes], first: int = 100) -> list[Entry]:
    """Return one entry for each (field number, body) pair of an InternalRaftRequest."""
    head = bytes_field(100, int_field(1, 5))
    return [Entry(0, 2, first + n, bytes_field(number, body) + head) for n, (number, body) in enumerate(raft_requests)]


PUT, DELETE, TXN, COMPACTION, GRANT, REVOKE, ALARM, CHECKPOINT, AUTH, VERSION = 4, 5, 6, 7, 8, 9, 10, 11, 1000, 1300
MISSING_KEY = b"no such key"


def store() -> Store:
    """Return a store with the keys a, b (leased) and c, at revision 10 and compacted at 5."""
    keys = [
        KeyValue(b"a", 4, 6, 2, b"one", 0),
        KeyValue(b"b", 7, 7, 1, b"two", LEASE),
        KeyValue(b"c", 9, 9, 1, b"three", 0),
    ]
    return Store(REVISION, 5, {pair.key: pair for pair in keys}, {LEASE})


def apply(*raft_requests: tuple[int, bytes]) -> tuple[Store, Outcome]:
    """Apply requests to a new store, and return the store and the outcome."""
    state = store()
    return state, state.apply(log(*raft_requests))


def test_a_put_adds_a_revision() -> None:
    """A new key starts at version 1. An existing key keeps its create revision, and its version goes up."""
    state, outcome = apply((PUT, put(b"z")), (PUT, put(b"a")))
    assert outcome == Outcome(12, (100, 101), ())
    assert outcome.exact
    assert state.keys[b"z"] == KeyValue(b"z", 11, 11, 1, b"new", 0)
    assert state.keys[b"a"] == KeyValue(b"a", 4, 12, 3, b"new", 0)


def test_a_put_of_the_same_value_adds_a_revision_too() -> None:
    """etcd does not compare values."""
    assert apply((PUT, put(b"a", b"one")))[1].revision == 11


def test_a_put_with_an_unknown_lease_fails() -> None:
    state, outcome = apply((PUT, put(b"z", lease=5)), (PUT, put(b"y", lease=LEASE)))
    assert outcome.writes == (101,)
    assert b"z" not in state.keys
    _, granted = apply((GRANT, int_field(1, 60) + int_field(2, 5)), (PUT, put(b"z", lease=5)))
    assert granted.writes == (101,)
    _, revoked = apply((REVOKE, int_field(1, LEASE)), (PUT, put(b"z", lease=LEASE)))
    assert revoked.writes == (100,)


def test_grant_with_an_excessive_ttl_creates_no_lease() -> None:
    """etcd refuses a TTL above 9 000 000 000 s (lessor.go, MaxLeaseTTL)."""
    state, outcome = apply((GRANT, int_field(1, 9_000_000_001) + int_field(2, 5)), (PUT, put(b"z", lease=5)))
    assert outcome.writes == ()
    assert state.leases == {LEASE}
    assert apply((GRANT, int_field(1, 9_000_000_000) + int_field(2, 5)))[0].leases == {LEASE, 5}


def test_ignore_value_and_ignore_lease_require_an_existing_key() -> None:
    state, outcome = apply(
        (PUT, put(b"z", keep_value=True)),
        (PUT, put(b"z", keep_lease=True)),
        (PUT, put(b"b", b"", keep_value=True)),
    )
    assert outcome.writes == (102,)
    assert state.keys[b"b"] == KeyValue(b"b", 7, 11, 2, b"two", 0)
    state, outcome = apply((PUT, put(b"b", keep_lease=True)))
    assert state.keys[b"b"] == KeyValue(b"b", 7, 11, 2, b"new", LEASE)


def test_delete_adds_one_revision_if_it_removes_any_keys() -> None:
    state, outcome = apply(
        (DELETE, delete(b"nothing")),
        (DELETE, delete(b"a")),
        (DELETE, delete(b"a")),
        (PUT, put(b"a")),
        (DELETE, delete(b"b", b"d")),
    )
    assert outcome == Outcome(13, (101, 103, 104), ())
    assert state.keys == {b"a": KeyValue(b"a", 12, 12, 1, b"new", 0)}


@pytest.mark.parametrize(
    ("key", "end", "left"),
    [
        (b"a", b"c", [b"c"]),
        (b"b", b"\0", [b"a"]),
        (b"\0", b"\0", []),
        (b"c", b"a", [b"a", b"b", b"c"]),
        (b"b", b"b", [b"a", b"b", b"c"]),
        (b"aa", b"b\0", [b"a", b"c"]),
    ],
)
def test_ranges_are_half_open_and_a_zero_byte_means_no_end(key: bytes, end: bytes, left: list[bytes]) -> None:
    state, outcome = apply((DELETE, delete(key, end)))
    assert sorted(state.keys) == left
    assert outcome.revision == (10 if len(left) == 3 else 11)


TRUE_CONDITIONS = [
    ("version", EQUAL, 2),
    ("version", GREATER, 1),
    ("version", LESS, 3),
    ("version", NOT_EQUAL, 1),
    ("create", EQUAL, 4),
    ("mod", EQUAL, 6),
    ("mod", LESS, 7),
    ("value", EQUAL, b"one"),
    ("value", NOT_EQUAL, b"two"),
    ("value", GREATER, b"on"),
    ("value", LESS, b"onf"),
    ("lease", EQUAL, 0),
]
FALSE_CONDITIONS = [
    ("version", EQUAL, 1),
    ("version", GREATER, 2),
    ("version", LESS, 2),
    ("version", NOT_EQUAL, 2),
    ("create", EQUAL, 6),
    ("mod", EQUAL, 4),
    ("value", EQUAL, b""),
    ("value", LESS, b"one"),
    ("lease", NOT_EQUAL, 0),
]


@pytest.mark.parametrize(("target", "result", "value"), TRUE_CONDITIONS)
def test_true_condition_runs_the_success_branch(target: str, result: int, value: int | bytes) -> None:
    state, outcome = apply((TXN, txn([condition(target, result, value)], [Op.put(put(b"s"))], [Op.put(put(b"f"))])))
    assert outcome.writes == (100,)
    assert b"s" in state.keys
    assert b"f" not in state.keys


@pytest.mark.parametrize(("target", "result", "value"), FALSE_CONDITIONS)
def test_false_condition_runs_the_failure_branch(target: str, result: int, value: int | bytes) -> None:
    """A read-only failure branch, which Kubernetes uses, adds no revision."""
    state, outcome = apply((TXN, txn([condition(target, result, value)], [Op.put(put(b"s"))], [Op.put(put(b"f"))])))
    assert outcome.writes == (100,)
    assert b"f" in state.keys
    assert b"s" not in state.keys
    reads = txn([condition(target, result, value)], [Op.put(put(b"s"))], [Op.read(read(0))])
    assert apply((TXN, reads))[1] == Outcome(10, (), ())


def test_all_conditions_must_be_true() -> None:
    good, bad = condition("version", EQUAL, 2), condition("mod", EQUAL, 1)
    assert apply((TXN, txn([good, bad], [Op.put(put(b"s"))])))[1].revision == 10
    assert apply((TXN, txn([good, good], [Op.put(put(b"s"))])))[1].revision == 11
    assert apply((TXN, txn([], [Op.put(put(b"s"))])))[1].revision == 11


@pytest.mark.parametrize(
    ("target", "result", "value", "holds"),
    [
        ("version", EQUAL, 0, True),
        ("create", EQUAL, 0, True),
        ("mod", EQUAL, 0, True),
        ("mod", GREATER, 0, False),
        ("lease", EQUAL, 0, True),
        ("value", EQUAL, b"", False),
        ("value", NOT_EQUAL, b"x", False),
        ("value", LESS, b"x", False),
    ],
)
def test_missing_key_compares_as_zero_and_fails_value_conditions(
    target: str, result: int, value: int | bytes, holds: bool
) -> None:
    for end in (b"", MISSING_KEY + b"\xff"):
        body = txn([condition(target, result, value, MISSING_KEY, end)], [Op.put(put(b"s"))])
        assert apply((TXN, body))[1].revision == (11 if holds else 10)


def test_range_condition_must_hold_for_every_key() -> None:
    for result, number, holds in ((GREATER, 0, True), (EQUAL, 1, False), (LESS, 3, True)):
        body = txn([condition("version", result, number, b"a", b"\0")], [Op.put(put(b"s"))])
        assert apply((TXN, body))[1].revision == (11 if holds else 10)
    assert apply((TXN, txn([condition("version", EQUAL, 1, b"b", b"d")], [Op.put(put(b"s"))])))[1].revision == 11


def test_conditions_see_the_effects_of_earlier_entries() -> None:
    create = txn([condition("mod", EQUAL, 0, b"n")], [Op.put(put(b"n"))], [Op.read(read(0))])
    _, outcome = apply((TXN, create), (TXN, create), (DELETE, delete(b"n")), (TXN, create))
    assert outcome.writes == (100, 102, 103)


def test_transaction_with_many_changes_adds_one_revision() -> None:
    operations = [Op.put(put(b"x")), Op.put(put(b"y")), Op.delete(delete(b"a", b"c")), Op.read(read(0))]
    state, outcome = apply((TXN, txn([], operations)))
    assert outcome == Outcome(11, (100,), ())
    assert sorted(state.keys) == [b"c", b"x", b"y"]
    assert {state.keys[key].mod_revision for key in (b"x", b"y")} == {11}


def test_transaction_without_changes_adds_no_revision() -> None:
    assert apply((TXN, txn([], [Op.delete(delete(b"nothing")), Op.read(read(0))])))[1].writes == ()
    assert apply((TXN, txn()))[1].writes == ()


def test_put_then_delete_in_one_transaction_adds_a_revision() -> None:
    state, outcome = apply((TXN, txn([], [Op.put(put(b"z")), Op.delete(delete(b"z"))])))
    assert outcome.revision == 11
    assert b"z" not in state.keys


def test_delete_then_put_in_one_transaction_recreates_the_key() -> None:
    state, outcome = apply((TXN, txn([], [Op.delete(delete(b"a")), Op.put(put(b"a"))])))
    assert outcome.revision == 11
    assert state.keys[b"a"] == KeyValue(b"a", 11, 11, 1, b"new", 0)


@pytest.mark.parametrize(
    "bad",
    [
        Op.put(put(b"z", lease=5)),
        Op.put(put(b"z", keep_value=True)),
        Op.put(put(b"z", keep_lease=True)),
        Op.txn(txn([], [Op.read(read(4))])),
        Op.txn(txn([], [Op.read(read(-1))])),
        Op.txn(txn([], [Op.put(put(b"z", lease=5))])),
        Op.txn(txn([condition("version", EQUAL, 1)], [], [Op.read(read(99))])),
    ],
)
def test_one_invalid_operation_fails_the_whole_transaction(bad: bytes) -> None:
    """The cases are an unknown lease, a missing key, and a nested read at a future or compacted revision."""
    state, outcome = apply((TXN, txn([], [Op.put(put(b"s")), bad])))
    assert outcome == Outcome(10, (), ())
    assert b"s" not in state.keys
    assert apply((TXN, txn([], [Op.put(put(b"s"))], [bad])))[1].revision == 11, "the other branch is not validated"


@pytest.mark.parametrize("revision", [11, 4, -1])
def test_invalid_read_at_the_top_level_leaves_the_outcome_in_doubt(revision: int) -> None:
    _, outcome = apply((TXN, txn([], [Op.put(put(b"s")), Op.read(read(revision))])))
    assert outcome == Outcome(11, (100,), (simulate.READ_DOUBT,))


@pytest.mark.parametrize("revision", [0, 5, 10])
def test_compact_and_current_revisions_are_readable(revision: int) -> None:
    assert apply((TXN, txn([], [Op.put(put(b"s")), Op.read(read(revision))])))[1].revision == 11


def test_nested_conditions_see_the_state_before_the_transaction() -> None:
    """etcd evaluates all conditions before it runs any operation."""
    inner = txn([condition("version", EQUAL, 0, b"z")], [Op.put(put(b"then"))], [Op.put(put(b"else"))])
    state, outcome = apply((TXN, txn([], [Op.put(put(b"z")), Op.txn(inner)])))
    assert outcome.revision == 11
    assert b"then" in state.keys
    assert b"else" not in state.keys


def test_write_in_a_nested_transaction_adds_a_revision() -> None:
    deep = txn([condition("version", EQUAL, 9)], [], [Op.txn(txn([], [Op.delete(delete(b"c"))]))])
    state, outcome = apply((TXN, txn([], [Op.txn(deep)])))
    assert outcome.revision == 11
    assert b"c" not in state.keys


def test_revoking_a_lease_deletes_its_keys() -> None:
    """A revocation adds a revision only if keys were attached."""
    state, outcome = apply(
        (GRANT, int_field(1, 60) + int_field(2, 5)),
        (REVOKE, int_field(1, 5)),
        (PUT, put(b"d", lease=LEASE)),
        (REVOKE, int_field(1, LEASE)),
        (REVOKE, int_field(1, LEASE)),
    )
    assert outcome == Outcome(12, (102, 103), ())
    assert sorted(state.keys) == [b"a", b"c"]
    assert state.leases == set()


def test_put_without_a_lease_detaches_the_key() -> None:
    state, outcome = apply((PUT, put(b"b")), (REVOKE, int_field(1, LEASE)))
    assert outcome.writes == (100,)
    assert b"b" in state.keys


def test_revoking_an_unknown_lease_changes_nothing() -> None:
    """etcd returns "requested lease not found" even if a record still refers to the lease."""
    state = store()
    state.leases.clear()
    assert state.apply(log((REVOKE, int_field(1, LEASE)))) == Outcome(10, (), ())
    assert b"b" in state.keys


@pytest.mark.parametrize(
    ("number", "body"),
    [
        (COMPACTION, int_field(1, 8)),
        (GRANT, int_field(1, 60) + int_field(2, 5)),
        (CHECKPOINT, b""),
        (VERSION, bytes_field(1, b"3.5.0")),
        (3, read(0)),
    ],
)
def test_requests_that_change_no_key_add_no_revision(number: int, body: bytes) -> None:
    assert apply((number, body))[1] == Outcome(10, (), ())


def test_empty_entries_conf_changes_and_v2_requests_add_no_revision() -> None:
    v2 = int_field(1, 4) + bytes_field(2, b"PUT") + bytes_field(3, b"/0/members") + bytes_field(4, b"{}")
    entries = [Entry(0, 2, 100, b""), Entry(1, 2, 101, b"\x08\x01\x10\x01"), Entry(0, 2, 102, v2)]
    assert store().apply(entries) == Outcome(10, (), ())
    assert simulate.possible_writes(entries) == ()
    assert simulate.has_only_plain_puts(entries)


def test_read_below_a_compaction_fails_its_transaction() -> None:
    """A later compaction at an older revision changes nothing."""
    body = txn([], [Op.put(put(b"s")), Op.txn(txn([], [Op.read(read(7))]))])
    _, outcome = apply(
        (TXN, body), (COMPACTION, int_field(1, 8)), (TXN, body), (COMPACTION, int_field(1, 6)), (TXN, body)
    )
    assert outcome.writes == (100,)


def test_compaction_at_a_future_revision_is_rejected() -> None:
    """etcd returns "required revision is a future revision" and compacts nothing."""
    body = txn([], [Op.put(put(b"s")), Op.read(read(10))])
    assert apply((COMPACTION, int_field(1, 1000)), (TXN, body))[1].writes == (101,)


@pytest.mark.parametrize(
    ("number", "body"),
    [(ALARM, int_field(1, 1) + int_field(3, 1)), (ALARM, int_field(1, 2) + int_field(3, 1)), (AUTH, b"")],
    ids=["raised", "disarmed", "auth"],
)
def test_alarm_and_auth_changes_make_the_revision_inexact(number: int, body: bytes) -> None:
    """Both can make etcd reject writes. Each reason is reported only once."""
    _, outcome = apply((number, body), (number, body), (PUT, put(b"z")))
    assert outcome.revision == 11
    assert len(outcome.doubts) == 1
    assert not outcome.exact
    assert not simulate.has_only_plain_puts(log((number, body)))


def test_listing_alarms_keeps_the_revision_exact() -> None:
    """``etcdctl endpoint health`` adds such a request to the WAL."""
    assert apply((ALARM, b""), (PUT, put(b"z")))[1] == Outcome(11, (101,), ())


def test_undecodable_entry_counts_as_a_possible_write() -> None:
    entries = [Entry(0, 2, 100, b"\x22\xff"), *log((PUT, put(b"z")), first=101)]
    outcome = store().apply(entries)
    assert (outcome.revision, outcome.writes) == (12, (100, 101))
    assert not outcome.exact
    assert simulate.possible_writes(entries) == (100, 101)
    assert not simulate.has_only_plain_puts(entries)


def test_required_keys_cover_all_branches_and_nested_transactions() -> None:
    inner = txn([condition("mod", EQUAL, 1, b"g2")], [Op.delete(delete(b"d2"))], [Op.put(put(b"p2"))])
    body = txn(
        [condition("mod", EQUAL, 1, b"g1"), condition("mod", EQUAL, 1, b"h", b"i")],
        [Op.txn(inner)],
        [Op.put(put(b"p1"))],
    )
    entries = log(
        (TXN, body),
        (DELETE, delete(b"r", b"\0")),
        (DELETE, delete(b"d1")),
        (REVOKE, int_field(1, LEASE)),
        (PUT, put(b"p3", lease=9)),
    )
    required = simulate.required_keys([*entries, Entry(0, 2, 200, b"\x22\xff")])
    assert required.keys == {b"g1", b"g2", b"d1", b"d2", b"p1", b"p2", b"p3"}
    assert required.ranges == ((b"h", b"i"), (b"r", b"\0"))
    assert required.leases == {LEASE}
    assert required.matches(b"zzz", 0)
    assert required.matches(b"a", LEASE)
    assert not required.matches(b"i", 0)
    assert not required.matches(b"a", 9)


def test_possible_writes_include_every_request_that_may_write() -> None:
    entries = log(
        (PUT, put(b"z", lease=5)),
        (DELETE, delete(b"nothing")),
        (REVOKE, int_field(1, 5)),
        (TXN, txn([], [Op.read(read(0))])),
        (TXN, txn([], [], [Op.txn(txn([], [Op.put(put(b"z"))]))])),
        (GRANT, int_field(2, 5)),
        (COMPACTION, int_field(1, 8)),
    )
    assert simulate.possible_writes(entries) == (100, 101, 102, 104)
    assert set(store().apply(entries).writes) <= set(simulate.possible_writes(entries))


def test_only_plain_puts_make_the_bound_exact() -> None:
    """A put can fail if it has a lease, ``ignore_value`` or ``ignore_lease``."""
    harmless = [(TXN, txn([], [Op.read(read(0))])), (GRANT, int_field(2, 5)), (COMPACTION, int_field(1, 8))]
    assert simulate.has_only_plain_puts(log((PUT, put(b"z")), *harmless))
    for other in (
        (PUT, put(b"z", lease=LEASE)),
        (PUT, put(b"z", keep_value=True)),
        (PUT, put(b"z", keep_lease=True)),
        (DELETE, delete(b"a")),
        (REVOKE, int_field(1, 5)),
        (TXN, txn([], [], [Op.put(put(b"z"))])),
    ):
        assert not simulate.has_only_plain_puts(log((PUT, put(b"y")), other))


def test_a_request_can_have_written_only_what_one_branch_states() -> None:
    def fits(number: int, body: bytes, changes: dict[bytes, bytes | None], *, whole: bool = True) -> str:
        (entry,) = log((number, body))
        hashes = frozenset((key, None if value is None else hash(value)) for key, value in changes.items())
        writes, revision = EntryWrites(requests.request_of(entry)), Revision(5, hashes, whole)
        return "named" if writes.names(revision) else "possible" if writes.could_write(revision) else "no"

    assert [fits(PUT, put(b"k", b"v"), {b"k": value}) for value in (b"v", b"w", None)] == ["named", "no", "no"]
    assert fits(PUT, put(b"k", keep_value=True), {b"k": b"v"}) == "possible"
    assert fits(DELETE, delete(b"k"), {b"k": None}) == "named"
    assert [fits(DELETE, delete(b"k", b"l"), {key: None}) for key in (b"kk", b"l")] == ["possible", "no"]
    assert [fits(REVOKE, int_field(1, 5), {b"k": value}) for value in (None, b"v")] == ["possible", "no"]
    assert fits(GRANT, int_field(2, 5), {}) == "no"
    body = txn([], [Op.put(put(b"k", b"v")), Op.put(put(b"l", b"v")), Op.delete(delete(b"d"))], [Op.put(put(b"o"))])
    assert fits(TXN, body, {b"k": b"v", b"l": b"v"}) == fits(TXN, body, {b"k": b"v", b"l": b"v", b"d": None}) == "named"
    assert [fits(TXN, body, {b"k": b"v"}, whole=whole) for whole in (True, False)] == ["no", "named"]
    assert fits(TXN, body, {b"k": b"v", b"l": b"v", b"o": b"v"}) == "no"


def test_only_unanswered_conditions_put_a_prediction_in_doubt() -> None:
    def is_exact(*expected: tuple[bytes, int]) -> bool:
        """Put the keys 2 to 19 at those revisions, and then compare."""
        puts = [(PUT, put(b"%d" % revision)) for revision in range(2, 20)]
        reads = [(TXN, txn([condition("mod", EQUAL, revision, key)], [])) for key, revision in expected]
        return Store(1, 0, {}, set()).predict(log(*puts, *reads)).exact

    earlier = [(b"%d" % revision, revision - 1) for revision in range(10, 16)]
    assert [is_exact((b"5", 5)), is_exact((b"5", 6)), is_exact((b"5", 6), (b"7", 7))] == [True, False, True]
    assert [is_exact(*earlier[:5]), is_exact(*earlier), is_exact(*earlier, (b"16", 16))] == [True, False, True]
    assert is_exact((b"5", 1000), (b"other", 6))
