"""Simulated clusters and machines, which write to stores by the product's own rules.

The world knows which raft log each backup and shipment came from. The product sees only the stores.
"""

import contextlib
import datetime
from dataclasses import dataclass, field, replace

from requorum.base.serialization.times import format_time
from requorum.features.backups import prune_plan, replication, unfinished
from requorum.features.backups.archive import layout, resuming, shipments
from requorum.features.backups.timelines import continuity, ownership, recording
from requorum.features.backups.timelines.history import read_history
from requorum.features.backups.timelines.records import Fork, Record
from requorum.inventory.backups import Retention
from requorum.survey.evidence.cluster_identity import ClusterIdentity
from tests.features.backups import stored

from .memory import MemoryStore

NAME = "demo"
TEMPLATE = stored.manifest(0)
SKEWS = (0, 0, 5, -5, 600, -600, 86400, -86400, 3e7, -3e7)


@dataclass(eq=False)
class Cluster:
    """One raft log. Each entry is a write, and is known by its request ID. ``stored`` has each store's last index.

    ``born`` tells apart the clusters whose data began with different bootstraps.
    """

    id: str
    uid: str
    first_revision: int
    site: int = 0
    born: int = 0
    log: list = field(default_factory=list)
    stored: dict = field(default_factory=dict)


def recent(listing):
    """Return a listing with only the backups that a command in a hurry reads."""
    return replace(listing, loaded={entry.id: listing.loaded[entry.id] for entry in listing.likely_latest()})


class World:
    """``accepted`` has the clusters that the operator has wanted and not rolled back, oldest first.

    ``sites`` has the peer URLs of each site's hosts.
    """

    def __init__(self, rng):
        self.rng, self.now, self.requests = rng, 1.7e9, 0
        self.stores = [MemoryStore(f"store{number}", self.tick) for number in range(rng.choice([1, 1, 2]))]
        self.offsite = MemoryStore("offsite", self.tick)
        self.skews = [0] * rng.randint(1, 3)
        self.recipients, self.runs, self.undo, self.hidden = ("age1first",), [], [], None
        self.origins, self.protected, self.unrecorded = {}, set(), {store: set() for store in self.stores}
        self.sites = [[f"https://10.{site}.0.{host}:2380" for host in range(3)] for site in range(3)]
        self.live = Cluster("a0", rng.choice(["", "uid0"]), 1)
        self.accepted = [self.live]
        self.write()
        self.back_up()

    def tick(self):
        self.now += 0.3
        return self.now

    @property
    def present(self):
        return [store for store in self.stores if not store.away]

    @property
    def diverged(self):
        return self.live is not self.accepted[-1]

    def hosts(self, site):
        """Return what empty hosts show of themselves."""
        return ClusterIdentity(peer_urls=frozenset(self.sites[site]))

    def latest_in(self, listings):
        """Return the latest backup of the live site's own branch."""
        return ownership.seen_from(read_history(listings), self.hosts(self.live.site)).latest

    def clock(self):
        """Return the time on one of the machines."""
        return self.tick() + self.rng.choice(self.skews)

    def write(self, count=0):
        for _ in range(count or self.rng.choice([1, 3, 20, 90])):
            self.requests += 1
            self.live.log.append(f"{self.requests:x}")

    def observe(self):
        cluster, now = self.live, self.clock()
        state = replace(
            TEMPLATE,
            id=f"{datetime.datetime.fromtimestamp(now, datetime.UTC):%Y%m%dT%H%M%SZ}-{self.rng.getrandbits(24):06x}",
            time=format_time(now),
            cluster_id=cluster.id,
            kubernetes_uid=cluster.uid,
            members=tuple(replace(TEMPLATE.members[0], peer_urls=(url,)) for url in self.sites[cluster.site]),
            revision=cluster.first_revision + len(cluster.log),
            index=len(cluster.log),
            request_id=cluster.log[-1],
            recipients=self.recipients,
        )
        return continuity.Live(state=state, refresh=lambda: state, has_request=self.has_request, runs=self.runs)

    def has_request(self, index, request_id):
        return self.live.log[index - 1 : index] == [request_id]

    def admit(self, store, live, **options):
        """Return the cluster's place, or None if it was refused, as a diverged one must be."""
        listing = recent(store.listing())
        self.unrecorded[store].clear()
        try:
            place = recording.admit(store, listing, live, **options)
        except recording.Diverged as err:
            refusal = err
        else:
            assert not self.diverged, f"{store.url} adopted a diverged cluster"
            return place
        assert self.diverged, f"{store.url} refused the right cluster: {refusal}"
        if self.hidden is None:
            self.protected.add((store, self.latest_in([listing]).id))
        return None

    def back_up(self, stores=None, by_run=False, **options):
        live = self.observe()
        for store in self.present if stores is None else stores:
            if place := self.admit(store, live, **options):
                manifest = replace(live.state, timeline=place.timeline, reset_time=place.reset_time, by_run=by_run)
                stored.upload(store, manifest)
                self.origins[manifest.id], self.live.stored[store] = self.live, manifest.index
        return live.state

    def ship(self):
        """Let the archivers read a store at the same moment, and then ship in turn."""
        for store in self.present:
            found = recording.position_in(read_history([recent(store.listing())]), self.live.id)
            header = found.span and resuming.last_header(store, found.span)
            continues = header and self.has_request(header.anchor.index, header.anchor.request_id)
            if (found.needs_admission or not continues) and not self.admit(store, self.observe()):
                continue
            assert not self.diverged, f"{store.url} archived a diverged cluster"
            for _ in range(self.rng.randint(1, len(self.skews))):
                if continues:
                    self._put(store, found.span.series, header.last + 1)
                else:
                    base = found.base.manifest if found.base and self.rng.random() < 0.5 else self.back_up([store])
                    self._put(store, layout.Series(base.id, base.cluster_id, NAME), max(base.index - layout.OVERLAP, 1))
                self.write(1)

    def _put(self, store, series, first):
        cluster, now, last = self.live, self.clock(), len(self.live.log)
        header = shipments.Header(
            timeline=series.base,
            etcd_minor="3.5",
            first=first,
            last=last,
            complete_at=now,
            read_at=now,
            revision=cluster.first_revision + last,
            anchor=shipments.Anchor(index=last, term=2, request_id=cluster.log[-1]),
            recipients=self.recipients,
        )
        store.put(shipments.piece_of(series, header).key, [shipments.Shipment(header, b"").encode()])
        assert self.origins[series.base] is cluster, "a series mixes two raft logs"
        cluster.stored[store] = last

    def restore(self, site=None):
        """Restore any backup of the live cluster. On another ``site``, that is a move."""
        history = read_history([store.listing() for store in self.present])
        if not (backups := [backup for backup in history.backups if self.may_restore(self.origins[backup.id])]):
            return
        source = self.rng.choice([backups[0], self.rng.choice(backups)]).manifest
        disks_lost = site is not None or self.rng.random() < 0.5
        built, run = self.build(source, self.live.site if site is None else site, "" if disks_lost else self.live.id)
        record = replace(run.record, after_loss=disks_lost or self.diverged, moved=site is not None)
        if site is not None and (
            left := ownership.current_elsewhere(history, self.hosts(site), history.backup(source.id))
        ):
            record = replace(record, follows=(history.lineage.timeline_of(left),))
        for store in self.stores if self.diverged else ():
            if not (store.away or self.unrecorded[store]):
                self.protected.add((store, self.latest_in([store.listing()]).id))
        self.runs.append(replace(run, record=record))
        self.undo = [] if disks_lost else [*self.undo, self.live]
        self.live, self.hidden = built, None
        self.accepted.append(built)
        self.write(1)
        if self.rng.random() < 0.8:
            self.back_up(by_run=True)

    def may_restore(self, cluster):
        return True

    def build(self, source, site, parent=""):
        """Return the cluster that a restore builds, and its run."""
        revision = source.revision + self.rng.choice([0, 10**9])
        built = Cluster(
            f"{self.rng.getrandbits(60):x}", source.kubernetes_uid, revision, site, self.origins[source.id].born
        )
        record = Record(
            timeline=built.id,
            cause="restore",
            parent=parent,
            fork=Fork(revision=source.revision, index=source.index, backup=source.id),
            time=format_time(self.clock()),
            run=built.id,
            first_revision=revision,
            peer_urls=tuple(self.sites[site]),
        )
        urls = frozenset(() if site == self.live.site else self.sites[self.live.site])
        return built, continuity.Run(record=record, source_urls=urls)

    def roll_back(self):
        if not self.undo or self.diverged:
            return
        undone, self.live = self.accepted.pop(), self.undo.pop()
        self.runs = [replace(run, rolled_back=True) if run.record.timeline == undone.id else run for run in self.runs]
        for store in self.stores:
            if store.away:
                self.unrecorded[store].add(int(undone.id, 16))
            else:
                recording.record_runs(store, NAME, self.runs)

    def wipe(self):
        """Start an empty cluster, with the first token, the last one or a new one. The old data may only be hidden."""
        if self.diverged or any(store not in self.live.stored for store in self.stores):
            return  # a store cannot tell that a cluster has lost data if it never had any of it
        self.hidden, self.undo = self.rng.choice([self.live, None, None]), []
        cluster_id = self.rng.choice([self.live.id, self.live.id, "a0", f"{self.rng.getrandbits(60):x}"])
        passes = len(self.live.log) + 10
        self.live = Cluster(cluster_id, self.live.uid and f"uid{self.requests}", 1, self.live.site, self.requests)
        self.write(self.rng.choice([1, passes]))

    def decide(self):
        if self.diverged and self.hidden:
            self.live, self.hidden = self.hidden, None
        elif self.diverged and self.present == self.stores:
            self.accepted.append(self.live)
            self.undo = []
            self.back_up(new_cluster=True)

    def prune(self):
        keep = self.rng.choice([Retention(last=1), Retention(last=2, daily=2), Retention(within=600)])
        seconds = self.rng.choice([0, 1, 3600])
        request = prune_plan.Request(cluster=NAME, keep=keep, is_ours=bool, keep_archive=seconds)
        request = replace(request, hosts=self.hosts(self.live.site))
        for store in self.present:
            now = self.clock()
            with contextlib.suppress(prune_plan.Refused):
                plan = prune_plan.plan_for(read_history([store.listing()], self.unrecorded[store], now), request, now)
                for copy in plan.due:
                    assert (store, copy.entry.id) not in self.protected, "the last backup before a wipe was pruned"
                    list(unfinished.delete_files(copy))
                for piece in plan.archive.due:
                    store.delete(piece.key)
            # What a restore has replaced may expire, so a rollback finds only what is left of it.
            history = read_history([store.listing()])
            for cluster in [cluster for cluster in self.accepted if store in cluster.stored][:-1]:
                left = [it.manifest.index for it in history.backups if self.origins[it.id] is cluster]
                cluster.stored.pop(store)
                cluster.stored |= {store: max(left)} if left else {}

    def copy(self):
        source = self.stores[0]
        if source.away or self.unrecorded[source]:
            return
        listing, there = source.listing(), self.offsite.listing()
        history = read_history([listing])
        replication.copy_records({source: listing}, there, self.offsite)
        for backup in reversed(history.backups):
            if backup.id not in there.loaded:
                replication.copy_files(backup.copies[0], self.offsite, pinned=False)
        assert replication.copy_archive([source], history, history.backups, self.offsite)[1] == []
        for cluster in (cluster for cluster in self.accepted if source in cluster.stored):
            cluster.stored[self.offsite] = cluster.stored[source]
        self.unrecorded[self.offsite] = set()

    def change_key(self):
        self.recipients = (f"age1key{self.requests}",)
        self.back_up()

    def move_store(self):
        store = self.rng.choice(self.stores)
        store.away = not store.away and self.rng.random() < 0.6

    def set_clock(self):
        self.skews[self.rng.randrange(len(self.skews))] = self.rng.choice(SKEWS)
