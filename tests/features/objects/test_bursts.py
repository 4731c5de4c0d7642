"""Deletions are grouped as an operator would group them."""

import pytest

from requorum.features.objects import bursts
from requorum.features.objects.catalog import Catalog
from requorum.features.objects.history import reading
from requorum.features.objects.history.model import History, Version
from tests.features.objects.workload import DB, WAL, rewrite_wal
from tests.fixtures import kubernetes


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    return kubernetes.unpack(tmp_path_factory.mktemp("stored"))


@pytest.mark.parametrize("purged", [0, 40])
def test_a_namespaces_burst_begins_before_it_is_marked(stored, tmp_path, purged):
    wal = rewrite_wal(stored.compacted / WAL, tmp_path / "wal", lambda index: index > purged)
    history = reading.read(stored.compacted / DB, wal)
    (burst,) = bursts.find(Catalog(history))
    assert (burst.before, burst.exact, burst.routine) == (stored.revisions["changed"], True, False)
    before = stored.values["changed"]
    assert {gone.key for gone in burst.deletions} >= before.keys() - stored.values["deleted"].keys()
    assert {key: version.value for key, version in history.state_at(burst.before).versions.items()} == before


def test_a_backup_alone_shows_deletions_without_their_revisions(stored):
    history = reading.read(stored.compacted / DB, backups=[stored.snapshot])
    (burst,) = (burst for burst in bursts.find(Catalog(history)) if not burst.routine)
    assert not burst.exact
    assert all(gone.stale for gone in burst.deletions)


def test_renewals_and_events_neither_split_nor_join_bursts():
    noise = [*(f"+leases/nodes/n{node}" for node in range(50)), "-events/default/e"]
    writes = ["-secrets/a/one", *noise, "-secrets/a/two", *noise * bursts.MAX_RENEWALS, "-secrets/a/three"]
    versions = {}
    for revision, write in enumerate(writes, 2):
        key = f"/registry/{write[1:]}".encode()
        versions.setdefault(key, []).append(Version(key, revision, 0, write[0] == "-", "db"))
    history = History(versions, revision, 0, (), ((2, revision),), {}, frozenset(), 0, 0, ())
    found = [(burst.before, len(burst.deletions)) for burst in bursts.find(Catalog(history)) if not burst.routine]
    assert found == [(1, 2), (revision - 1, 1)]
