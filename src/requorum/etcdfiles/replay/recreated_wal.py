"""Detect a WAL that etcd created from scratch next to an existing db.

A member that lost its WAL but kept its db bootstraps the cluster again if its configuration allows. For example, the
first host of a kubeadm cluster is configured as the only initial member, so it bootstraps with its old member and
cluster ids. etcd treats new entries up to the db's consistent index as already applied, and does not respond to their
clients (server.go, applyEntryNormal). Such a WAL therefore says nothing about the cluster's history.
"""

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc.dbfile import DbFacts
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay.writes import WalWrites, fingerprint
from requorum.etcdfiles.wal import waldir
from requorum.etcdfiles.wal.waldir import Log

QUICK_CHECK_RECORDS = 10_000
"""The number of a db's oldest records to compare with the WAL if the db is not read in full."""


def is_recreated_wal(facts: DbFacts, wal: Log, *, in_full: bool) -> bool:
    """Return whether the WAL appears to have been recreated next to an existing db.

    Such a WAL starts at index 1, ends before the db's consistent index, and has no writes in common with the db. A WAL
    that merely lost its tail does not qualify, because its first writes match the db's oldest records.
    """
    end = max([wal.last[1], *(last for _, last in wal.unreadable.ranges)])
    if facts.damage or not wal.runs or wal.runs[0].first != 1 or end >= facts.consistent_index:
        return False
    try:
        puts = WalWrites(waldir.entries_of(wal)).puts
        with Bolt(facts.path) as bolt:
            bucket = bolt.bucket(b"key")
            for count, item in enumerate(bolt.items(bucket) if bucket is not None and puts else ()):
                if count == QUICK_CHECK_RECORDS and not in_full:
                    break
                if fingerprint(messages.decode_key_value(item.value)) in puts:
                    return False
    except (BadPage, WireError, EtcdFileError, OSError):
        return False
    return True
