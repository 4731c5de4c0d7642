"""etcd 3.4 grants and revokes leases without saving the consistent index, so equal indexes do not mean equal leases."""

from dataclasses import replace

import pytest

from requorum.etcd.protowire import bytes_field, int_field
from requorum.etcd.wal import waldir, writing
from requorum.features.salvage import combine
from requorum.features.salvage.repair import tail
from requorum.features.salvage.repair.bucket_states import lease_key
from tests.features.salvage.test_fill import destroy, items
from tests.features.salvage.test_fill_end import index_of, oldest_first, rewritten

GRANT, REVOKE = 8, 9
"""Field numbers of InternalRaftRequest."""


def leases(*ids):
    return {lease_key(lease): int_field(1, lease) + int_field(2, 60) for lease in ids}


def inputs(root, minor, request, ours, theirs):
    """Return a db that lost a page of leases, a peer at the same index, and a WAL with ``request`` as the next entry."""
    (source, wal), *_ = oldest_first(root, minor)
    shared = items(source, b"lease") | leases(*range(1000, 1200))
    db, peer = (rewritten(source, root / name, lease=shared | own) for name, own in (("db", ours), ("peer", theirs)))
    destroy(db, lease_key(1000) + shared[lease_key(1000)])
    log, index = waldir.read_log(str(wal)), index_of(source)
    entries = [log.entries[at] for at in range(index - 20, index + 1)]
    entries.append(replace(entries[-1], index=index + 1, data=request + bytes_field(100, int_field(1, 1))))
    state = replace(log.hard_state, commit=index + 1)
    writing.write_wal(str(root / "wal"), member_id=1, cluster_id=1, marks=[], entries=entries, state=state)
    return [db, peer], [root / "wal"], root / "out"


@pytest.mark.parametrize(
    ("minor", "options", "lossless", "granted"),
    [
        ("3.4", {}, False, False),
        ("3.4", {"with_tail": True}, True, True),
        ("3.4", {"with_tail": True, "tail_mode": tail.Mode.PREFER_ETCD}, True, False),
        ("3.6", {}, True, False),
    ],
)
def test_filled_leases_are_exact_only_if_a_later_grant_is_replayed(tmp_path, minor, options, lossless, granted):
    grant = bytes_field(GRANT, int_field(1, 60) + int_field(2, 7))
    dbs, wals, out = inputs(tmp_path, minor, grant, leases(7) if minor == "3.4" else {}, {})
    assert combine.combine(dbs, wals, out, primary=dbs[0], **options).result.lossless == lossless
    assert items(out, b"lease") == items(dbs[1], b"lease") | (leases(7) if granted else {})


@pytest.mark.parametrize("revoked", [False, True])
def test_leases_of_a_member_that_applied_a_later_revocation_are_not_exact(tmp_path, revoked):
    dbs, wals, out = inputs(
        tmp_path, "3.4", bytes_field(REVOKE, int_field(1, 7)), leases(7), {} if revoked else leases(7)
    )
    result = combine.combine(dbs, wals, out, primary=dbs[0], with_tail=True, tail_mode=tail.Mode.PREFER_ETCD).result
    assert result.leases.exact != revoked
