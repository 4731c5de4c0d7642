"""Lost writes are summarized in Kubernetes terms, within a budget, and from damaged files."""

import random

import pytest

from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile, verify
from requorum.hosts.connection import LocalConnection
from requorum.hosts.rpc import codec, validation
from requorum.runs.losses import reading
from requorum.runs.workbench import rewind
from requorum.survey.readers import lost_keys
from requorum.survey.readers.lost_keys import CustomKinds, Query, Touched
from tests.fixtures import kubernetes


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    kubernetes.unpack(root := tmp_path_factory.mktemp("shop"))
    return min(root.glob("**/snap/db"), key=lambda path: dbfile.read_facts(str(path)).compact_revision)


def test_large_kinds_are_counted_and_odd_keys_are_escaped():
    pods = [(b"/registry/pods/shop/p%03d" % number, "delete", 1) for number in range(300)]
    certain = Touched(writes=303, keys=(*pods, (b"/registry/secrets/shop/tls", "put", 2), (b"\x1b\n\xff`", "put", 1)))
    lost = reading.summarize(certain, Touched(writes=1), 310, exact=False)
    assert lost.text == (
        r"300 Pods (shop/p000, shop/p001, ...; 300 deletions), Secret shop/tls (2 writes), key \x1b\n\xff\x60, "
        "1 request that may have failed, up to 6 not identified"
    )
    assert (len(lost.objects), lost.objects[0].name) == (reading.MAX_OBJECTS, "tls")
    assert reading.summarize(certain, Touched(), -1, exact=False).unreadable is None


def test_budget_limits_what_is_read(db):
    writes = dbfile.read_facts(str(db)).revision - 1
    queries = [Query(db=str(db), wal_dir="", revision=1, budget=budget) for budget in (10, 10_000)]
    few, every = (reading.describe([(LocalConnection(), query)], writes, exact=True) for query in queries)
    assert 0 < few.identified == writes - few.unreadable <= 10
    assert every.identified == writes
    assert ("Secret", "shop") in {(item.kind, item.namespace) for item in every.objects}
    result = lost_keys.read(queries[0])
    assert validation.decode_result(lost_keys.read, codec.encode_result(result)) == result


def test_custom_resources_are_named_by_kind(db):
    lost = reading.describe(
        [(LocalConnection(), Query(db=str(db), wal_dir="", revision=1, budget=9999))], -1, exact=False
    )
    assert "Widget" in {item.kind for item in lost.kinds}

    kinds = CustomKinds()
    definition = b"/registry/apiextensions.k8s.io/customresourcedefinitions/services.knative.dev"
    kinds.learn(definition, b'{"kind": "CustomResourceDefinition", "spec": {"names": {"kind": "Service"}}}')
    for value in (b"{", b"{}", b'{"kind": 1}', b'{"kind": "a b"}', b'{"a":' * 9999, b"{\xff", b"k8s:enc:"):
        kinds.learn(b"/registry/a.io/odds/x", value)
    keys = (b"/registry/knative.dev/services/shop/web", "put", 1), (b"/registry/a.io/odds/x", "put", 1)
    assert list(kinds.found) == ["services.knative.dev"]
    touched = Touched(writes=2, keys=keys, kinds=(*kinds.found.items(), ("odds.a.io", "\x1b")))
    assert reading.summarize(touched, Touched(), 2, exact=True).text == "Service.knative.dev shop/web, odds.a.io x"


def test_records_that_the_snapshot_has_are_not_named(db):
    last = dbfile.read_facts(str(db)).revision - 3
    for budget in (1, 10, 9999):
        kept = lost_keys.read_kept(str(db), lost_keys.Kept(after=1, last=last, salt=b"salt"), budget)
        assert validation.decode_result(lost_keys.read_kept, codec.encode_result(kept)) == kept
        assert lost_keys.read(Query(db=str(db), wal_dir="", revision=kept.after, kept=kept, budget=9999))[0].writes == 3


def test_damage_raises_nothing(db, tmp_path):
    rng = random.Random(1)
    for _ in range(30):
        data = bytearray(db.read_bytes())
        start = rng.randrange(0, len(data), 4096) + rng.randrange(64)
        data[start : start + 64] = rng.randbytes(64)
        (tmp_path / "db").write_bytes(data)
        lost_keys.read(Query(db=str(tmp_path / "db"), wal_dir=str(tmp_path), revision=1, budget=1000))


def test_rewound_db_has_the_records_of_its_revision(db, tmp_path):
    whole = verify.verify_db(str(db))
    for revision in range(2, whole.revision, 17):
        rewind.write_db(str(db), revision, target := tmp_path / str(revision))
        scan = verify.verify_db(str(target))
        assert (scan.sound, scan.revision, target.stat().st_mode & 0o777) == (True, revision, 0o600)
        assert scan.digests.at(revision) == whole.digests.at(revision)
    with pytest.raises(EtcdFileError):
        rewind.write_db(str(db), whole.revision + 1, tmp_path / "future")
