"""Fill a damaged db's gaps and buckets from other dbs and from WAL entries, and correct its altered values."""

import contextlib
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.replay import requests, simulate
from requorum.etcdfiles.replay.matching import Anchor
from requorum.salvage import ranges
from requorum.salvage.model import END, BucketState, Filler, Gap, Record, Remains, main_of, revision_key
from requorum.salvage.read import keytree
from requorum.salvage.read.remains import DbRemains
from requorum.salvage.repair import audit, bucket_states, ends, lost_pages, originals, past, raft_log, tail
from requorum.salvage.repair.comparing import Agreement, compare, is_open_ended, name_of, tracks_raft
from requorum.salvage.repair.freed import Freed
from requorum.salvage.repair.raft_log import RaftLog
from requorum.salvage.repair.records import RecordFiller
from requorum.salvage.repair.replaying import Replayed, replay

WAL, WAL_TAIL = "wal", "wal-tail"


@dataclass
class Findings:
    """What the filling did, and what it could not do. Keys are etcd keys."""

    corrected: set[bytes] = field(default_factory=set)
    shared: dict[str, int] = field(default_factory=dict)
    """The revision up to which each other db provably has the same history."""
    foreign: set[str] = field(default_factory=set)
    """The other dbs that have writes from another timeline, or that are damaged and share no record."""
    withheld: dict[bytes, str] = field(default_factory=dict)
    """The keys that the db may have lost or deleted, each with an input that has an old version."""
    omitted_entries: Sequence[int] = ()
    """The entries after the db that were not applied."""
    unreadable_entries: Sequence[int] = ()
    """The omitted entries that no WAL has intact. The keys that they changed are unknown."""
    omitted_writes: int = 0
    """An upper bound on the revisions that those entries add."""
    omitted_keys: set[bytes] = field(default_factory=set)
    omitted_auth: bool = False
    applied: tail.Tail = field(default_factory=lambda: tail.Tail(0))
    marked_compacted: int = 0
    auth_disabled: bool = False


def is_sealed(db: DbRemains) -> bool:
    """Return whether a db is a snapshot whose checksum is correct."""
    return db.file.is_snapshot and not (db.damage or db.gaps or db.checksum_mismatch)


def is_same_state(db: Remains, other: Remains) -> bool:
    """Return whether two dbs with a common history are at the same entry of the same cluster."""
    same_members = db.buckets["members"].keys() == other.buckets["members"].keys() or not db.states["members"].exact
    same_revision = db.revision == other.revision or is_open_ended(min(db, other, key=lambda one: one.revision))
    return (
        same_members and same_revision and 0 < db.consistent_index == other.consistent_index and db.term == other.term
    )


class Repair:
    """The repair of one db. ``take`` applies a filler to it."""

    def __init__(
        self, db: DbRemains, take: Callable[[Filler], None], log: RaftLog, findings: Findings, mode: tail.Mode
    ) -> None:
        self._mode, self._uncompacted, self._changed = mode, False, False
        self.db, self.log, self.findings, self._take = db, log, findings, take
        self._audited: set[str] = set()
        self._uncounted: list[Record] = []
        """The puts from the WAL that are known except for their version and creation revision."""
        self._withheld: dict[bytes, tuple[bytes, str]] = {}
        self._bases: list[Remains] = [Replayed()] if log.starts_empty else []
        """The dbs whose consistent index refers to the same raft log as this db's."""

    def run(self, path: Path, donors: Mapping[str, DbRemains], *, with_tail: bool) -> None:
        """Repair the db at ``path`` with every donor and the log. ``with_tail`` also applies the entries after the db."""
        db = self.db
        self._uncompacted = raft_log.own_wal(path) in self.log.dirs and self.log.never_compacted()
        if not is_sealed(db):
            db.mark_undecodable()
            self._check_values()
            self._audit(db)
        # A checksummed donor comes last, so that it also checks what the others supplied.
        for name, donor in sorted(donors.items(), key=lambda item: is_sealed(item[1])):
            self._use_donor(name, donor)
        self._fill_buckets()
        if not is_sealed(db):
            self._check_changes()
            for base in self._bases:
                if not base.gaps and (db.gaps or isinstance(base, Replayed)):
                    self._use_replay(base, Anchor(base.revision, base.consistent_index))
            self._replay_gaps()
            self._deduce_gaps(path)
            for name, donor in donors.items():
                if donor.compact_revision > db.compact_revision or donor.newest_seen > donor.revision:
                    self._use_freed(name, donor)
                unproven = self.findings.shared[name] < min(db.revision, donor.revision)
                if db.gaps and (unproven or self._has_withheld(name)):
                    self._use_donor(name, donor)  # the records added since may prove more, or settle what it withheld
            if self._check_changes():
                self._replay_gaps()
            if db.keep_suspects():
                self._check_values()  # the WAL may confirm or correct them
        self._fill_buckets()
        if db.checksum_unconfirmed and not (db.gaps or db.basis.rolled_back):
            db.checksum_unconfirmed = not any(map(db.matches_trailer, lost_pages.guesses(db)))
        self._confirm_auth_off()
        related = [donor for name, donor in donors.items() if self.findings.shared[name]]
        sound = [donor for donor in related if not audit.has_stale_leases(donor, self.log)]
        disputed = [] if is_sealed(db) else [name for donor in sound for name in bucket_states.disputed(db, donor)]
        if not (with_tail and db.consistent_index and self._mode is tail.Mode.PREFER_ETCD and tail.is_replayable(db)):
            if with_tail or not db.consistent_index:  # without an index, no later replay can apply the entries
                self._apply_tail()
            disputed += bucket_states.awaiting_replay(db, self.log)
        self._add_leases(related)
        for name in disputed:
            self._set_bucket(name, db.buckets[name], BucketState.STALE)
        self._keep_uncounted()
        self._name_withheld()

    def compact_gaps(self) -> None:
        """Schedule a compaction past the last gap, so that etcd serves no history that lacks revisions."""
        db, newest = self.db, self.db.revision - 1
        last = max((min(gap.last or newest, newest) for gap in db.gaps if gap.first <= newest), default=0)
        last = max(last, min(self.findings.applied.incomplete_up_to, newest))
        if last > db.compact_revision:
            self._set_bucket("meta", {**db.buckets["meta"], b"scheduledCompactRev": revision_key(last)})
            self.findings.marked_compacted = last

    def disable_auth(self) -> None:
        """Turn authentication off, and keep the users and roles."""
        if self.db.buckets["auth"].get(b"authEnabled") == b"\x01":
            self._set_bucket("auth", {**self.db.buckets["auth"], b"authEnabled": b"\0"})
            self.findings.auth_disabled = True

    def _fill(self, name: str, donor: Remains, proven: int, *, final: bool = False) -> None:
        db = self.db
        if db.gaps and proven:
            filler = RecordFiller(name, db, donor, proven, final=final, uncompacted=self._uncompacted)
            self._take(filler)
            self._changed = True
            self._withheld |= {key: (withheld, name) for key, withheld in filler.withheld.items()}
            db.revision = max(db.revision, main_of(db.tree.pieces.last))

    def _fill_from(self, name: str, source: Remains, donor: Remains, proven: int, *, final: bool = False) -> None:
        """Fill from ``donor``, which has records of the db ``source``, and carry over the doubts about them."""
        db, doubtful = self.db, set[bytes]()
        if isinstance(source, DbRemains):
            doubtful = {key for key in source.tree.unverified if ranges.contains(db.gaps, key)}
            if source.checksum_mismatch:
                doubtful = {record.key for gap in db.gaps for record in donor.records(gap.low, gap.high)}
        self._fill(name, donor, proven, final=final)
        db.tree.unverified |= doubtful

    def _correct(self, name: str, originals: Sequence[Record]) -> None:
        """Replace records that the db has."""
        db, held, gaps = self.db, self.db.tree.pieces, self.db.gaps
        for record in originals:
            place = Gap(record.key[:17], ranges.after(record.key))
            db.tree.unverified.discard(record.key)
            if record in db.records(place.low, place.high):
                continue
            for leaf in list(held.between(place.low, place.high)):
                held.remove(leaf.first, ranges.after(leaf.first))
                for piece in keytree.split(db.file, leaf):
                    held.add(piece)
            db.gaps = [place]
            self._take(RecordFiller(name, Replayed(), Replayed(written=[record]), main_of(record.key)))
            self.findings.corrected.add(name_of(record))
        db.gaps = gaps

    def _check_values(self) -> None:
        checked = dict(originals.check(self.db, self.log, self.db.tree.unverified))
        self.db.tree.unverified |= checked.keys()
        self._correct(WAL, [record for record in checked.values() if record])

    def _check_changes(self) -> bool:
        """Check the db again if it has gained records or doubts, and return whether it had."""
        changed, self._changed = self._changed, False
        if changed:
            self._check_values()
            self._audit(self.db)
        return changed

    def _audit(self, db: DbRemains) -> None:
        """Mark the parts of this db or a donor that the log shows to be stale."""
        if lacking := audit.first_lacking(db, self.log):
            db.open_end(lacking)
        if audit.has_stale_leases(db, self.log):
            db.states = {**db.states, "lease": BucketState.STALE}

    def _settle(self, name: str, donor: Remains, agreement: Agreement, proven: int, *, trusted: bool) -> None:
        """Take the donor's version of disputed records if a checksum covers it, or else mark them as unverified."""
        db = self.db
        if is_sealed(db):
            return
        db.tree.unverified |= {record.key for record in agreement.disputed} | set(agreement.renumbered)
        self._changed |= bool(agreement.disputed)
        if trusted:
            keys = sorted(key for key in db.tree.unverified if main_of(key) <= proven)
            held = [key for key in keys if any(db.records(key, ranges.after(key)))]
            self._correct(name, [record for key in held for record in donor.records(key, ranges.after(key))])

    def _use_donor(self, name: str, donor: DbRemains) -> None:
        db, agreement = self.db, compare(self.db, donor)
        proven, final = agreement.revision, False
        comparable = proven and not (agreement.forked or donor.checksum_mismatch or is_sealed(db))
        if comparable and ends.ends_early(db, donor, self.log):
            db.open_end(revision_key(main_of(db.tree.pieces.last) + 1))
        if comparable and (start := ends.lacking_start(db, donor)):
            db.gaps = ranges.union([start, *db.gaps])
        needed = db.gaps or not all(state.exact for state in db.states.values())
        if needed and name not in self._audited and not is_sealed(donor) and self.log.wrote(donor):
            self._audited.add(name)
            self._audit(donor)
        twin = bool(proven) and is_same_state(db, donor)
        continues = not agreement.forked and donor.consistent_index and (twin or self.log.wrote(donor))
        if continues and not twin and (foreign := self.log.first_foreign(donor)):
            later = donor.consistent_index > db.consistent_index > 0
            proven = max(proven, min(db.revision, foreign - 1) if later else foreign - 1)
        elif continues:
            self._bases += [] if donor.checksum_mismatch or donor in self._bases else [donor]
            later = donor.consistent_index > db.consistent_index > 0
            proven = min(db.revision, donor.revision) if later else donor.revision
            final = donor.consistent_index == db.consistent_index
        self.findings.shared[name] = proven = max(proven, min(self.findings.shared.get(name, 0), donor.revision))
        if agreement.forked or (donor.gaps and not proven):
            self.findings.foreign.add(name)
        self._settle(name, donor, agreement, proven, trusted=is_sealed(donor))
        self._fill_from(name, donor, donor, proven, final=final)
        # Each change to a user or role raises authRevision.
        same_cluster = db.buckets["members"].keys() == donor.buckets["members"].keys()
        same_auth = db.states["auth"].exact and db.buckets["auth"] == donor.buckets["auth"]
        if proven and not agreement.forked and same_cluster and same_auth and not donor.checksum_mismatch:
            for bucket in ("authRoles", "authUsers"):
                if donor.states[bucket].exact and not db.states[bucket].exact:
                    self._set_bucket(bucket, donor.buckets[bucket], BucketState.FILLED)

    def _use_freed(self, name: str, donor: DbRemains) -> None:
        db, freed, shared = self.db, Freed(donor, self.db), self.findings.shared[name]
        agreement = compare(db, freed)
        proven = agreement.revision if agreement.forked else max(agreement.revision, shared)
        if proven > shared and not compare(db, donor).forked:
            self.findings.foreign.discard(name)
            self.findings.shared[name] = shared = proven
            self._fill_from(name, donor, donor, min(proven, donor.revision))
        if proven := min(proven, shared):
            self._settle(name, freed, agreement, proven, trusted=False)
            if db.gaps:
                self._withheld |= {key: (dead, name) for key, dead in freed.withhold_dead(db, proven).items()}
                self._fill_from(name, donor, freed, proven)
                if self._has_withheld(name):  # the records just added may make those harmless
                    self._fill_from(name, donor, freed, proven)

    def _has_withheld(self, name: str) -> bool:
        return any(holder == name for _, holder in self._withheld.values())

    def _use_replay(self, base: Remains, start: Anchor) -> None:
        db, last = self.db, self.db.consistent_index or self.log.last
        if start.entry > last:
            return
        replayed = replay(base, start, last, self.log, db)
        agreement = compare(db, replayed, start.revision)
        proven, final = agreement.revision, False
        if not agreement.forked and (is_open_ended(db) or replayed.certain.revision <= db.revision):
            proven = max(proven, replayed.certain.revision)
            final = replayed.certain.entry == last and proven >= db.revision
        elif agreement.forked and proven < replayed.certain.revision and self._forks_later(replayed):
            proven = replayed.certain.revision
        self._settle(WAL, replayed, agreement, proven, trusted=isinstance(base, Replayed))
        if base is db:
            replayed.base, replayed.gaps = None, [Gap(b"", revision_key(start.revision + 1))]
        self._fill_from(WAL, base, replayed, proven, final=final)
        if final and not db.consistent_index:
            self._set_index(last)
            stale = {name: BucketState.STALE for name, state in db.states.items() if state.exact and name != "meta"}
            db.states = {**db.states, **stale, **({} if db.gaps else {"meta": BucketState.FILLED})}

    def _forks_later(self, replayed: Replayed) -> bool:
        """Return whether a replay contradicts the db only after its certain part, as it does after a denied write."""
        revision, entry = replayed.certain
        later = next((anchor for anchor in self.log.anchors(self.db) if anchor.revision > revision), None)
        if not later or later.revision - revision > later.entry - entry:
            return False
        written = [record for record in replayed.written if main_of(record.key) <= revision]
        return not compare(self.db, replace(replayed, written=written, revision=revision), replayed.start).forked

    def _replay_gaps(self) -> None:
        """Replay from the db's own state before each uncompacted gap, for as long as that closes the gap."""
        db, tried = self.db, None
        while (gap := next((gap for gap in db.gaps if gap.first > db.compact_revision), None)) and gap != tried:
            tried = gap
            before = [anchor for anchor in self.log.anchors(db) if db.compact_revision <= anchor.revision <= gap.first]
            before = [anchor for anchor in before if revision_key(anchor.revision + 1) <= gap.low]
            if before:
                self._use_replay(db, before[-1])

    def _deduce_gaps(self, path: Path) -> None:
        db = self.db
        anchors = self.log.anchors(db) if db.gaps and db.states["meta"].exact else []
        if anchors and any(gap.last and gap.last >= anchors[0].revision - 1 for gap in db.gaps):
            with contextlib.suppress(EtcdFileError):
                exact, self._uncounted = past.deduce(db, path, self.log)
                self._fill(WAL, exact, db.revision)
            self._replay_gaps()

    def _keep_uncounted(self) -> None:
        """Add each uncounted put that is still in a gap, and newer than every record of its key. The gaps stay open."""
        db, gaps = self.db, self.db.gaps
        puts = {name_of(put): put for put in self._uncounted if ranges.contains(gaps, put.key)}
        taken = {put.key for put in puts.values() if any(db.records(put.key, ranges.after(put.key)))}
        for record in db.records() if puts else ():
            if (put := puts.get(name := name_of(record))) and record.key >= put.key:
                del puts[name]
        for name, put in puts.items():
            if put.key not in taken:
                db.gaps = [Gap(put.key, ranges.after(put.key))]
                self._take(RecordFiller(WAL, Replayed(), Replayed(written=[put]), main_of(put.key)))
                self.findings.applied.uncounted_keys.add(name)
        db.gaps = gaps

    def _set_bucket(self, name: str, items: Mapping[bytes, bytes], state: BucketState | None = None) -> None:
        self.db.buckets = {**self.db.buckets, name: items}
        self.db.states = {**self.db.states, name: state or self.db.states[name]}

    def _set_index(self, index: int) -> None:
        db = self.db
        meta = {**db.buckets["meta"], b"consistent_index": index.to_bytes(8, "big")}
        db.consistent_index = index
        if b"term" in meta and index in self.log.entries:
            db.term = self.log.entries[index].term
            meta[b"term"] = db.term.to_bytes(8, "big")
        self._set_bucket("meta", meta)

    def _fill_buckets(self) -> None:
        db = self.db
        for base in reversed(self._bases) if db.consistent_index else ():
            for name in [name for name, state in db.states.items() if not state.exact and name != "meta"]:
                if (items := bucket_states.at(base, name, db.consistent_index, self.log)) is not None:
                    current = tracks_raft(db) or bucket_states.is_settled(name, db.consistent_index, self.log)
                    if name == "lease" and bucket_states.may_have_revoked_after(base, db.consistent_index, self.log):
                        current = False
                    if current or not db.buckets[name]:
                        self._set_bucket(name, items, BucketState.FILLED if current else BucketState.STALE)

    def _confirm_auth_off(self) -> None:
        db, log = self.db, self.log
        if db.states["auth"].exact or not db.consistent_index or not (anchors := log.anchors(db)):
            return
        later = range(anchors[-1].entry + 1, max(db.consistent_index, log.last) + 1)
        if log.is_anonymous(anchors[-1].entry) and all(
            at in log.entries and not log.may_enable_auth(at) for at in later
        ):
            settings = {key: value for key, value in db.buckets["auth"].items() if key != b"authEnabled"}
            self._set_bucket("auth", settings, BucketState.FILLED)

    def _add_leases(self, donors: Sequence[Remains]) -> None:
        """Add every lease that may exist to an incomplete bucket. One that had ended has no keys, and only expires."""
        db = self.db
        if not db.states["lease"].exact:
            known = {key: value for donor in donors for key, value in donor.buckets["lease"].items()}
            events = [event for at, event in self.log.events.items() if at <= (db.consistent_index or self.log.last)]
            leases = {**bucket_states.with_lease_events(known, events), **db.buckets["lease"]}
            if leases != db.buckets["lease"]:
                self._set_bucket("lease", leases, BucketState.STALE)

    def _apply_tail(self) -> None:
        db, log, after = self.db, self.log, self.db.consistent_index
        if not after or is_open_ended(db):
            after = max((anchor.entry for anchor in log.anchors(db)), default=after or min(log.entries, default=1) - 1)
        elif after < log.last:
            peers = [base for base in self._bases if base.consistent_index > after]
            named = {key: name for key, (name, _) in self._withheld.items()}
            self.findings.applied = applied = tail.compute(db, log, peers, named, guess=self._mode is tail.Mode.GUESS)
            if applied.written:
                gaps, db.gaps = db.gaps, [Gap(revision_key(db.revision + 1), END)]
                self._fill(WAL_TAIL, Replayed(written=applied.written), main_of(applied.written[-1].key))
                db.gaps = gaps
            events = [
                event
                for index, event in log.events.items()
                if after < index <= applied.last
                if not (isinstance(event, requests.Revoke) and event.lease in applied.kept_leases)
            ]
            self._set_bucket("lease", bucket_states.with_lease_events(db.buckets["lease"], events))
            self._set_index(after := applied.last)
        findings, skipped = self.findings, self.findings.applied.skipped
        readable = [entry for index, entry in log.entries.items() if index > after]
        rest = range(after + 1, log.last + 1)
        findings.omitted_entries = omitted = [*skipped, *rest] if skipped else rest
        findings.unreadable_entries = [index for index in rest if index not in log.entries]
        findings.omitted_writes = len(omitted) - len(readable) + len(simulate.possible_writes(readable))
        findings.omitted_auth = any(log.events.get(entry.index) == requests.AUTH for entry in readable)
        findings.omitted_keys = {
            write.key for entry in readable for write in requests.writes_of(requests.request_or_undecodable(entry))
        }
        findings.omitted_keys |= findings.applied.skipped_keys

    def _name_withheld(self) -> None:
        """Name the keys that an input shows in a remaining gap, and that the db has neither kept nor deleted since."""
        db, log = self.db, self.log
        names = dict(named for key, named in self._withheld.items() if ranges.contains(db.gaps, key))
        anchors = log.anchors(db) if db.gaps else []
        for gap in db.gaps:
            low, high = (bisect_left(anchors, (main,)) for main in (gap.first, (gap.last or db.revision) + 1))
            if low and high < len(anchors):
                for entry in log.between(anchors[low - 1].entry, anchors[high].entry):
                    names |= {put.key: WAL for put in requests.puts_of(requests.request_or_undecodable(entry))}
        versions = {name: key for key, (name, _) in sorted(self._withheld.items())}
        newest = {name: record.key for record in (db.records() if names else ()) if (name := name_of(record)) in names}
        self.findings.withheld = {
            name: holder
            for name, holder in names.items()
            if name not in newest or (newest[name].endswith(b"t", 17) and newest[name] < versions.get(name, b""))
        }
