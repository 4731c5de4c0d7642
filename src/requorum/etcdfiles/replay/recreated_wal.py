"""Whether a log was begun when the db beside it had gone on further already.

A host that has lost its log and kept its db founds its cluster once more, where its configuration lets it. The first host of a
kubeadm cluster does: it was configured with itself alone, so that even the ids are the old ones. What such a log holds etcd
takes for applied until it comes to the db's index: it carries nothing out and answers no client (server.go,
applyEntryNormal). So the log says nothing of the cluster's history.
"""

from typing import Set

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc.dbfile import DbFacts
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import provenance, requests
from requorum.etcdfiles.wal import waldir
from requorum.etcdfiles.wal.waldir import Log

FEW = 10_000
"""So many of a db's oldest records are looked at in a quick look."""


def begun_anew(facts: DbFacts, log: Log, *, in_full: bool) -> bool:
    """Whether a log begins with its cluster, ends before the db's index, and none of its writes is in the db. One that has only
    lost its end is seen by its first writes: the oldest records of the db are theirs."""
    end = max([log.last[1], *(last for _, last in log.unreadable.runs)])
    if facts.damage or not log.runs or log.runs[0].first != 1 or end >= facts.consistent_index:
        return False
    try:
        puts: Set[int] = set()
        for entry in waldir.entries_of(log):
            puts.update(
                hash((put.key, put.value, put.lease)) for put, _ in provenance.puts_of(requests.request_of(entry))
            )
        with Bolt(facts.path) as bolt:
            bucket = bolt.bucket(b"key")
            for count, item in enumerate(bolt.items(bucket) if bucket is not None and puts else ()):
                if count == FEW and not in_full:
                    break
                kv = messages.decode_key_value(item.value)
                if hash((kv.key, kv.value, kv.lease)) in puts:
                    return False
    except (BadPage, WireError, EtcdFileError, OSError):
        return False
    return True
