"""How far a db's data really goes: to its index, or, where an etcd wrote that first, to an entry before it (etcd#13766)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.bolt.bbolt import BadPage
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.mvcc.dbfile import DbFacts
from requorum.etcdfiles.mvcc.verify import Verified
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import alignment, permissions, requests, simulate
from requorum.etcdfiles.wal.waldir import Log
from requorum.survey.readers import cache


def applied_index(facts: DbFacts, log: Log, verified: Verified | None, tied: alignment.WalAlignment | None) -> int:
    """The entry up to which the db's data goes.

    The last revision's records are looked for among the entries around the consistent index. When they are found at
    an earlier entry, and an entry between the two would have written something, the data lags the index (etcd#13766, or a bit
    of it was flipped).
    """
    consistent, revision = facts.consistent_index, facts.last_revision
    if revision < 2 or facts.damage or facts.revision != revision:
        return consistent
    try:
        with bbolt.Bolt(facts.path) as bolt:
            records = dbfile.records_at(bolt, revision)
    except (BadPage, WireError, EtcdFileError):
        return consistent
    stored = {(tombstone, kv.key, b"" if tombstone else kv.value) for tombstone, kv in records}
    for index in range(consistent, 0, -1):
        entry = log.entries.get(index)
        if entry is None:
            break
        try:
            request = requests.request_of(entry)
        except WireError:
            return consistent
        if any(set(outcome) == stored for outcome in simulate.written_by(request)):
            return _first_missing(facts, log.entries, verified, index)
        if simulate.count_at_most([entry]) and not simulate.written_by(request):
            break
    if (
        tied is not None
        and tied.kind == alignment.RECORDS
        and all(index in log.entries for index in range(tied.index + 1, consistent + 1))
    ):
        return _first_missing(facts, log.entries, verified, tied.index)
    return consistent


def _first_missing(facts: DbFacts, entries: Mapping[int, Entry], verified: Verified | None, found: int) -> int:
    """The index before the first entry above ``found`` whose write the db lacks; the consistent index if none does. Nothing was
    written since, so the db shows the state that decided; but what was granted in between was not there yet."""
    between = [entries[index] for index in range(found + 1, facts.consistent_index + 1)]
    if not simulate.count_at_most(between) or verified is None:
        return facts.consistent_index
    store = store_of(facts, verified)
    store.leases -= {request.lease for request in map(_request_of, between) if isinstance(request, requests.Grant)}
    outcome = store.apply([entry for entry in between if not _may_be_denied(entry, store)])
    return outcome.writes[0] - 1 if outcome.writes and outcome.exact else facts.consistent_index


def _may_be_denied(entry: Entry, store: simulate.Store) -> bool:
    """Such an entry proves nothing, and must not hide that another entry's write is missing."""
    try:
        return (
            store.policy is not None and store.policy.permits(entry, requests.request_of(entry), store.attached) is None
        )
    except WireError:
        return False


def _request_of(entry: Entry) -> requests.Request | None:
    try:
        return requests.request_of(entry)
    except WireError:
        return None


def store_of(facts: DbFacts, verified: Verified) -> simulate.Store:
    policy = permissions.read_policy(facts) if facts.auth_enabled else None
    doubts = [simulate.AUTH_DOUBT] if facts.auth_enabled and policy is None else []
    return simulate.Store(
        facts.revision, facts.compact_revision, dict(verified.live), set(verified.leases), doubts, policy
    )


def tied_to(facts: DbFacts, entries: Sequence[Entry], *, begins_empty: bool) -> alignment.WalAlignment | None:
    """What ties a db to the entries of another member's log (:func:`requorum.etcdfiles.replay.alignment.footing_on`);
    its data may
    end before its index."""
    tied, held = (
        alignment.footing_on(facts, entries, begins_empty=begins_empty),
        {entry.index: entry for entry in entries},
    )
    if tied is None or tied.kind != alignment.RECORDS or facts.consistent_index not in held:
        return tied
    between = [held[index] for index in range(tied.index + 1, facts.consistent_index + 1)]
    try:
        verified = cache.read(facts.path, simulate.keys_wanted(between)) if between else None
    except EtcdFileError:
        return tied
    ends = _first_missing(facts, held, verified, tied.index)
    if ends == facts.consistent_index:
        return tied
    return alignment.WalAlignment(alignment.MOVED, ends, why=f"entry {ends + 1} wrote what the db lacks")
