"""The steps that take a simulated cluster to other sites: moves, failbacks, drills, and copies made by scripts."""

import contextlib
from dataclasses import dataclass, replace

import pytest

from requorum.features.backups.timelines import recording
from requorum.features.backups.timelines.history import read_history
from tests.features.backups import stored

from .world import Cluster, World, recent


@dataclass(eq=False)
class Copy:
    """A cluster that a script has restored from ``source`` without saying why.

    ``written`` has the stores that got writes from it: its own, or those of a source that the store lacks.
    """

    cluster: Cluster
    source: object
    written: set


class Sites(World):
    """``copies`` has every copy so far, and ``running`` the one that serves on each spare site."""

    def __init__(self, rng):
        self.copies, self.running, self.left_behind, self.settled = [], {}, [], []
        super().__init__(rng)

    # -- what the checks need to know

    def viewpoints(self):
        """Return the sites from which to ask for ``latest``. None is an operator without hosts."""
        sites = {cluster.site for cluster in (*self.accepted, *(copy.cluster for copy in self.copies))}
        return [None, *sorted(sites)] if len(sites) > 1 else [None]

    def may_be_undecided(self, stores):
        """Return whether a copy has stored writes, or the stores have only rivals and nothing of the live cluster."""
        if (len(self.copies) > 1 or self.settled) and not any(store in self.accepted[-1].stored for store in stores):
            return True
        return any(store in copy.written or store is self.offsite for copy in self.copies for store in stores)

    def may_name_copy(self, cluster, site, stores):
        """Return whether ``latest`` may name ``cluster``, although it is a copy.

        On its own site, it must have every stored write of the live cluster, or be of data that the live one never had.
        Elsewhere, a prune must have left the stores nothing of the live cluster.
        """
        copy = next((copy for copy in self.copies if copy.cluster is cluster), None)
        if copy is None:
            return False
        last = next(it for it in reversed(self.accepted) if any(store in it.stored for store in stores))
        original = self.origins[copy.source.id]
        if last is not self.accepted[-1] and original not in self.accepted[: self.accepted.index(last) + 1]:
            return True
        has_all = original is last and copy.source.index >= max(last.stored.get(store, 0) for store in stores)
        return cluster.site == site and (has_all or cluster.born != last.born)

    def may_restore(self, cluster):
        return all(copy.cluster is not cluster for copy in self.copies)

    # -- steps

    def move(self):
        """Move to another site, which may be one that the cluster has left."""
        before, site = self.live, self._spare_site()
        # A store that misses two moves cannot tell that the cluster is still its own, and refuses it.
        missed_one = any(
            all(it.site != before.site for it in self.accepted if store in it.stored) for store in self.stores
        )
        if not (self.diverged or missed_one):
            self.restore(site)
        if self.live is not before:
            self.running.pop(site, None)
            self.left_behind = [*(it for it in self.left_behind if it.site != site), before]

    def start_old_site(self):
        """A cluster that has moved away must be refused by each store that has its backups, and one from after the move."""
        for cluster in self.left_behind[-1:]:
            later = self.accepted[self.accepted.index(cluster) + 1 :]
            with self._as(cluster):
                for store in self.present:
                    if store in cluster.stored and any(store in it.stored for it in later):
                        with pytest.raises(recording.Diverged):
                            recording.admit(store, recent(store.listing()), self.observe())

    def drill(self):
        if not (source := self._source()):
            return
        site = self._spare_site()
        built, run = self.build(source, site)
        self._clear(site)
        self.runs.append(replace(run, is_drill=True))  # one machine runs everything
        with self._as(built):
            self.write()
            for store in self.present:
                before = store.objects()
                with pytest.raises(recording.IsDrill):
                    recording.admit(store, recent(store.listing()), self.observe())
                assert store.objects() == before, "a drill wrote to the store"

    def copy_by_script(self):
        if not (source := self._source()):
            return
        site = self._spare_site()
        built, run = self.build(source, site)
        self._clear(site)
        self.running[site] = Copy(built, source, set())
        self.copies.append(self.running[site])
        self.runs.append(run)
        self._back_up_copy(self.running[site], by_run=True)

    def use_copy(self):
        for copy in self.running.values():
            self._back_up_copy(copy, by_run=False)

    def settle(self):
        if not self.diverged:
            self.back_up(make_current=True)
            for copy in self.copies:
                copy.written -= set(self.present)
            self.settled.append((self.live, [*self.copies]))

    def roll_back(self):
        """The choice among the timelines is undone with the cluster that made it."""
        super().roll_back()
        for cluster, copies in self.settled:
            for copy in copies if cluster not in self.accepted else ():
                copy.written |= set(self.stores)

    def replace_host(self):
        """Give one member a new address. An operator takes a backup before the next one."""
        if not self.diverged and self.present == self.stores:
            self.sites[self.live.site] = [*self.sites[self.live.site][1:], f"https://host{self.requests}:2380"]
            self.undo = []
            self.back_up()

    # -- helpers

    def _spare_site(self):
        return self.rng.choice([site for site in range(len(self.sites)) if site != self.live.site])

    def _clear(self, site):
        self.running.pop(site, None)
        self.left_behind = [cluster for cluster in self.left_behind if cluster.site != site]

    def _source(self):
        backups = read_history([store.listing() for store in self.present]).backups
        own = [backup.manifest for backup in backups if self.origins[backup.id] is self.live]
        return self.rng.choice([own[0], self.rng.choice(own)]) if own else None

    @contextlib.contextmanager
    def _as(self, cluster):
        live, self.live = self.live, cluster
        try:
            yield
        finally:
            self.live = live

    def _back_up_copy(self, copy, *, by_run):
        """A copy may be refused. Only the original's backups must always work."""
        with self._as(copy.cluster):
            self.write(1)
            live = self.observe()
            for store in self.present:
                with contextlib.suppress(recording.Diverged):
                    place = recording.admit(store, recent(store.listing()), live)
                    manifest = replace(live.state, timeline=place.timeline, reset_time=place.reset_time, by_run=by_run)
                    stored.upload(store, manifest)
                    self.origins[manifest.id] = copy.cluster
                    is_news = not by_run or copy.source.id not in store.listing().loaded
                    copy.written |= {store} if is_news else set()
