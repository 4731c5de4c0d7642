"""Repair a damaged db from other dbs and from WAL entries. :meth:`Repair.run` lists the passes.

No pass invents a record. Each one adds only what another input proves that the db held, or marks what it cannot prove.
"""

import contextlib
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from requorum.etcd.faults import EtcdFileError
from requorum.etcd.replay import requests, simulate
from requorum.etcd.replay.matching import Anchor
from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, BucketState, Gap, Record, Remains, main_of, revision_key
from requorum.features.salvage.read.remains import DbRemains, Offer
from requorum.features.salvage.repair import audit, bucket_states, lost_pages, past, raft_log, tail
from requorum.features.salvage.repair.comparing import Agreement, compare, is_open_ended, is_same_state, name_of
from requorum.features.salvage.repair.other_dbs import Freed, Selection, open_gaps
from requorum.features.salvage.repair.raft_log import RaftLog
from requorum.features.salvage.repair.replaying import Replayed, replay

WAL, WAL_TAIL = "wal", "wal-tail"


@dataclass
class Findings:
    """What the repair did, and what it could not do. Keys are etcd keys."""

    corrected: set[bytes] = field(default_factory=set)
    shared: dict[str, int] = field(default_factory=dict)
    """The revision up to which each other db provably has the same history."""
    foreign: set[str] = field(default_factory=set)
    """The other dbs that have writes from another timeline, or that are damaged and share no record."""
    withheld: dict[bytes, str] = field(default_factory=dict)
    """The keys that the db may have lost or deleted, each with an input that has an old version."""
    named_in_gaps: set[bytes] = field(default_factory=set)
    """The keys that another input shows a write to in a gap, after the key's last surviving record."""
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


class Repair:
    """The repair of the db at ``path``. ``other_dbs`` are by name, and ``log`` is the WAL of the db's timeline."""

    def __init__(self, db: DbRemains, path: Path, other_dbs: Mapping[str, DbRemains], wal: RaftLog) -> None:
        self.db, self.path, self.other_dbs, self.wal, self.findings = db, path, other_dbs, wal, Findings()
        self._uncompacted = raft_log.own_wal(path) in wal.dirs and wal.never_compacted()
        self._unchecked = False
        """Whether the db has gained records or doubts since it was last checked against the WAL."""
        self._audited: set[str] = set()
        self._uncounted: list[Record] = []
        """The puts from the WAL that are known except for their version and creation revision."""
        self._withheld: dict[bytes, tuple[bytes, str]] = {}
        """The etcd key and the input of each put that the db may have deleted, by revision key."""
        self._bases: list[Remains] = [Replayed()] if wal.starts_empty else []
        """The dbs whose consistent index refers to the same raft log as this db's."""

    def run(self, mode: tail.Mode | None) -> None:
        """Repair the db. With a ``mode``, also apply the entries after it.

        The passes go from exact evidence to estimates, so that an estimate only fills what nothing else could.
        """
        if not self.db.has_valid_checksum:
            self._check_against_wal()
        self._take_from_other_dbs()
        self._fill_buckets()  # a replay needs the leases, alarms and users
        if not self.db.has_valid_checksum:
            self._check_again()
            self._replay_from_other_dbs()
            self._replay_gaps()
            self._deduce_gaps()
            self._revisit_other_dbs()  # the records added since may prove more, or settle what was withheld
            if self._check_again():
                self._replay_gaps()  # a corrected record can be an anchor, and the check can open a gap
            if self.db.keep_suspects():
                self._check_values()  # the WAL may confirm or correct them
        self._fill_buckets()  # a replay may have established the index that they must match
        self._confirm_checksum()
        self._confirm_auth_off()
        disputed = self._disputed_buckets()  # before the tail, which moves the db past the others
        disputed += self._finish_wal(mode)
        self._add_leases()
        for name in disputed:
            self.db.set_state(name, BucketState.STALE)
        self._keep_uncounted()
        self._name_withheld()

    def compact_gaps(self) -> None:
        """Schedule a compaction past the last gap, so that etcd serves no history that lacks revisions."""
        db, newest = self.db, self.db.revision - 1
        last = max((min(gap.last or newest, newest) for gap in db.gaps if gap.first <= newest), default=0)
        last = max(last, min(self.findings.applied.incomplete_up_to, newest))
        if last > db.compact_revision:
            db.set_bucket("meta", {**db.buckets["meta"], b"scheduledCompactRev": revision_key(last)})
            self.findings.marked_compacted = last

    def disable_auth(self) -> None:
        """Turn authentication off, and keep the users and roles."""
        if self.db.buckets["auth"].get(b"authEnabled") == b"\x01":
            self.db.set_bucket("auth", {**self.db.buckets["auth"], b"authEnabled": b"\0"})
            self.findings.auth_disabled = True

    # Checks

    def _check_against_wal(self) -> None:
        self._check_values()
        audit.mark_stale_parts(self.db, self.wal)

    def _check_again(self) -> bool:
        """Check the db again if it has gained records or doubts, and return whether it had."""
        unchecked, self._unchecked = self._unchecked, False
        if unchecked:
            self._check_against_wal()
        return unchecked

    def _check_values(self) -> None:
        checked = dict(past.check_originals(self.db, self.wal, self.db.unverified))
        self.db.mark_unverified(checked)
        self._correct(WAL, filter(None, checked.values()))

    def _correct(self, origin: str, records: Iterable[Record]) -> None:
        for record in records:
            if self.db.verify_record(origin, record):
                self.findings.corrected.add(name_of(record))

    def _confirm_checksum(self) -> None:
        db = self.db
        if db.checksum_unconfirmed and not (db.gaps or db.basis.rolled_back):
            db.confirm_checksum(lost_pages.guesses(db))

    # Records from any source

    def _fill(self, name: str, source: Remains, proven: int, *, final: bool = False) -> None:
        """Fill the gaps from ``source``, which has the db's history up to revision ``proven``."""
        if self.db.gaps and proven:
            selection = Selection(self.db, source, proven, final=final, uncompacted=self._uncompacted)
            self.db.add_records(name, map(selection.offer, self.db.gaps))
            self._unchecked = True
            self._withheld |= {key: (withheld, name) for key, withheld in selection.withheld.items()}

    def _fill_from(self, name: str, owner: Remains, source: Remains, proven: int, *, final: bool = False) -> None:
        """Fill from ``source``, which has records of the db ``owner``, and carry over the doubts about them."""
        db, doubtful = self.db, set[bytes]()
        if isinstance(owner, DbRemains):
            doubtful = {key for key in owner.unverified if ranges.contains(db.gaps, key)}
            if owner.checksum_mismatch:
                doubtful = {record.key for gap in db.gaps for record in source.records(gap.low, gap.high)}
        self._fill(name, source, proven, final=final)
        db.mark_unverified(doubtful)

    def _settle(self, name: str, source: Remains, agreement: Agreement, proven: int, *, trusted: bool) -> None:
        """Take the source's version of disputed records if a checksum covers it, or else mark them as unverified."""
        db = self.db
        if db.has_valid_checksum:
            return
        db.mark_unverified([*(record.key for record in agreement.disputed), *agreement.renumbered])
        self._unchecked |= bool(agreement.disputed)
        if trusted:
            held = [key for key in sorted(db.unverified) if main_of(key) <= proven and db.has_record(key)]
            self._correct(name, [record for key in held for record in source.records(key, ranges.after(key))])

    # Other dbs

    def _take_from_other_dbs(self) -> None:
        # A db with a checksum comes last, so that it also checks what the others supplied.
        for name in sorted(self.other_dbs, key=lambda name: self.other_dbs[name].has_valid_checksum):
            self._use_other_db(name)

    def _revisit_other_dbs(self) -> None:
        db = self.db
        for name, other_db in self.other_dbs.items():
            if other_db.compact_revision > db.compact_revision or other_db.newest_seen > other_db.revision:
                self._use_freed_pages(name)
            unproven = self.findings.shared[name] < min(db.revision, other_db.revision)
            if db.gaps and (unproven or self._has_withheld(name)):
                self._use_other_db(name)

    def _use_other_db(self, name: str) -> None:
        db, other_db = self.db, self.other_dbs[name]
        agreement = compare(db, other_db)
        shares_history = agreement.revision > 0 and not agreement.forked
        if shares_history and not other_db.checksum_mismatch and not db.has_valid_checksum:
            open_gaps(db, other_db, self.wal)
        is_needed = db.gaps or not all(state.exact for state in db.states.values())
        may_be_stale = name not in self._audited and not other_db.has_valid_checksum
        if is_needed and may_be_stale and self.wal.wrote(other_db):
            self._audited.add(name)
            audit.mark_stale_parts(other_db, self.wal)
        proven, final = self._prove_history(other_db, agreement)
        proven = max(proven, min(self.findings.shared.get(name, 0), other_db.revision))
        self.findings.shared[name] = proven
        if agreement.forked or (other_db.gaps and not proven):
            self.findings.foreign.add(name)
        self._settle(name, other_db, agreement, proven, trusted=other_db.has_valid_checksum)
        self._fill_from(name, other_db, other_db, proven, final=final)
        if proven and not agreement.forked and not other_db.checksum_mismatch:
            self._take_users(other_db)

    def _prove_history(self, other_db: DbRemains, agreement: Agreement) -> tuple[int, bool]:
        """Return the revision up to which another db has this db's history, and whether this db has no later one.

        Identical records prove only the history before them. The same raft position, or the WAL, proves the rest.
        """
        db = self.db
        is_twin = agreement.revision > 0 and is_same_state(db, other_db)
        if agreement.forked or not other_db.consistent_index or not (is_twin or self.wal.wrote(other_db)):
            return agreement.revision, False
        limit = db.revision if other_db.consistent_index > db.consistent_index > 0 else None
        if not is_twin and (foreign := self.wal.first_foreign(other_db)):
            return max(agreement.revision, min(foreign - 1, limit or foreign)), False
        if not other_db.checksum_mismatch and other_db not in self._bases:
            self._bases.append(other_db)
        return min(other_db.revision, limit or other_db.revision), other_db.consistent_index == db.consistent_index

    def _take_users(self, other_db: DbRemains) -> None:
        db = self.db
        same_cluster = db.buckets["members"].keys() == other_db.buckets["members"].keys()
        # Each change to a user or role raises authRevision.
        same_auth = db.states["auth"].exact and db.buckets["auth"] == other_db.buckets["auth"]
        for name in ("authRoles", "authUsers") if same_cluster and same_auth else ():
            if other_db.states[name].exact and not db.states[name].exact:
                db.set_bucket(name, other_db.buckets[name], BucketState.FILLED)

    def _use_freed_pages(self, name: str) -> None:
        db, other_db, shared = self.db, self.other_dbs[name], self.findings.shared[name]
        freed = Freed(other_db, db)
        agreement = compare(db, freed)
        proven = agreement.revision if agreement.forked else max(agreement.revision, shared)
        if proven > shared and not compare(db, other_db).forked:
            self.findings.foreign.discard(name)
            self.findings.shared[name] = shared = proven
            self._fill_from(name, other_db, other_db, min(proven, other_db.revision))
        if proven := min(proven, shared):
            self._settle(name, freed, agreement, proven, trusted=False)
            if db.gaps:
                self._withheld |= {key: (dead, name) for key, dead in freed.withhold_dead(db, proven).items()}
                self._fill_from(name, other_db, freed, proven)
                if self._has_withheld(name):  # the records just added may make those harmless
                    self._fill_from(name, other_db, freed, proven)

    def _has_withheld(self, name: str) -> bool:
        return any(holder == name for _, holder in self._withheld.values())

    # Entries that the db had applied

    def _replay_from_other_dbs(self) -> None:
        """Replay from each db without gaps. A replay from the empty store also checks a db that seems complete."""
        for base in self._bases:
            if not base.gaps and (self.db.gaps or isinstance(base, Replayed)):
                self._use_replay(base, Anchor(base.revision, base.consistent_index))

    def _use_replay(self, base: Remains, start: Anchor) -> None:
        db, last = self.db, self.db.consistent_index or self.wal.last
        if start.entry > last:
            return
        replayed = replay(base, start, last, self.wal, db)
        agreement = compare(db, replayed, start.revision)
        proven, final = agreement.revision, False
        if not agreement.forked and (is_open_ended(db) or replayed.certain.revision <= db.revision):
            proven = max(proven, replayed.certain.revision)
            final = replayed.certain.entry == last and proven >= db.revision
        elif agreement.forked and proven < replayed.certain.revision and self._forks_later(replayed):
            proven = replayed.certain.revision
        self._settle(WAL, replayed, agreement, proven, trusted=isinstance(base, Replayed))
        if base is db:
            replayed = replace(replayed, base=None, gaps=[Gap(b"", revision_key(start.revision + 1))])
        self._fill_from(WAL, base, replayed, proven, final=final)
        if final and not db.consistent_index:
            self._set_index(last)
            for name, state in db.states.items():
                if state.exact and name != "meta":
                    db.set_state(name, BucketState.STALE)
            if not db.gaps:
                db.set_state("meta", BucketState.FILLED)

    def _forks_later(self, replayed: Replayed) -> bool:
        """Return whether a replay contradicts the db only after its certain part, as it does after a denied write."""
        revision, entry = replayed.certain
        later = next((anchor for anchor in self.wal.anchors(self.db) if anchor.revision > revision), None)
        if not later or later.revision - revision > later.entry - entry:
            return False
        written = [record for record in replayed.written if main_of(record.key) <= revision]
        return not compare(self.db, replace(replayed, written=written, revision=revision), replayed.start).forked

    def _replay_gaps(self) -> None:
        """Replay from the db's own state before each uncompacted gap, for as long as that closes the gap."""
        db, tried = self.db, None
        while (gap := next((gap for gap in db.gaps if gap.first > db.compact_revision), None)) and gap != tried:
            tried = gap
            before = [anchor for anchor in self.wal.anchors(db) if db.compact_revision <= anchor.revision <= gap.first]
            before = [anchor for anchor in before if revision_key(anchor.revision + 1) <= gap.low]
            if before:
                self._use_replay(db, before[-1])

    def _deduce_gaps(self) -> None:
        db = self.db
        anchors = self.wal.anchors(db) if db.gaps else []
        if anchors and not db.states["meta"].exact:
            with contextlib.suppress(EtcdFileError):
                self._uncounted = past.last_puts(db, self.path, self.wal, anchors[-1].revision, anchors[-1].entry)
        elif anchors and any(gap.last and gap.last >= anchors[0].revision - 1 for gap in db.gaps):
            with contextlib.suppress(EtcdFileError):
                exact, self._uncounted = past.deduce(db, self.path, self.wal)
                self._fill(WAL, exact, db.revision)
            self._replay_gaps()  # a gap that has closed makes the state before the next one known

    def _keep_uncounted(self) -> None:
        """Add each uncounted put that is still in a gap, and newer than every record of its key. The gaps stay open."""
        db = self.db
        puts = {name_of(put): put for put in self._uncounted if ranges.contains(db.gaps, put.key)}
        puts = {name: put for name, put in puts.items() if not db.has_record(put.key)}
        for record in db.records() if puts else ():
            if (put := puts.get(name := name_of(record))) and record.key >= put.key:
                del puts[name]
        if puts:
            db.add_records(WAL, [Offer(ranges.of_key(put.key), [put]) for put in puts.values()])
            self.findings.applied.uncounted_keys.update(puts)

    def _set_index(self, index: int) -> None:
        entry = self.wal.entries.get(index)
        self.db.set_index(index, entry.term if entry else None)

    # Buckets

    def _fill_buckets(self) -> None:
        for base in reversed(self._bases) if self.db.consistent_index else ():
            bucket_states.fill(self.db, base, self.wal)

    def _confirm_auth_off(self) -> None:
        """Record that authentication was off, if etcd accepted an anonymous write and no later entry turned it on."""
        db, wal = self.db, self.wal
        if db.states["auth"].exact or not db.consistent_index or not (anchors := wal.anchors(db)):
            return
        later = range(anchors[-1].entry + 1, max(db.consistent_index, wal.last) + 1)
        stayed_off = all(at in wal.entries and not wal.may_enable_auth(at) for at in later)
        if wal.is_anonymous(anchors[-1].entry) and stayed_off:
            settings = {key: value for key, value in db.buckets["auth"].items() if key != b"authEnabled"}
            db.set_bucket("auth", settings, BucketState.FILLED)

    def _related_dbs(self) -> list[DbRemains]:
        return [other_db for name, other_db in self.other_dbs.items() if self.findings.shared[name]]

    def _disputed_buckets(self) -> list[str]:
        if self.db.has_valid_checksum:
            return []
        sound = [other_db for other_db in self._related_dbs() if not audit.has_stale_leases(other_db, self.wal)]
        return [name for other_db in sound for name in bucket_states.disputed(self.db, other_db)]

    def _add_leases(self) -> None:
        """Add every lease that may exist to an incomplete bucket. One that had ended has no keys, and only expires."""
        db = self.db
        if not db.states["lease"].exact:
            known = {key: value for other in self._related_dbs() for key, value in other.buckets["lease"].items()}
            events = [event for at, event in self.wal.events.items() if at <= (db.consistent_index or self.wal.last)]
            leases = {**bucket_states.with_lease_events(known, events), **db.buckets["lease"]}
            if leases != db.buckets["lease"]:
                db.set_bucket("lease", leases, BucketState.STALE)

    # Entries after the db

    def _finish_wal(self, mode: tail.Mode | None) -> list[str]:
        """Apply the entries after the db, unless etcd will. Return the buckets that depend on entries that remain."""
        db = self.db
        if mode is tail.Mode.PREFER_ETCD and db.consistent_index and tail.is_replayable(db):
            return []
        if db.consistent_index and not is_open_ended(db):
            if mode:
                self._apply_tail(guess=mode is tail.Mode.GUESS)
                self._count_omitted(db.consistent_index)
        elif mode or not db.consistent_index:  # without an index, no later replay can apply the entries
            before_wal = min(self.wal.entries, default=1) - 1
            anchored = (anchor.entry for anchor in self.wal.anchors(db))
            self._count_omitted(max(anchored, default=db.consistent_index or before_wal))
        return bucket_states.awaiting_replay(db, self.wal)

    def _apply_tail(self, *, guess: bool) -> None:
        db, wal, after = self.db, self.wal, self.db.consistent_index
        if after >= wal.last:
            return
        peers = [base for base in self._bases if base.consistent_index > after]
        named = {key: name for key, (name, _) in self._withheld.items()}
        applied = tail.compute(db, wal, peers, named, {}, guess=guess)
        if (applied.undecided or applied.guessed_keys) and (deduced := past.later_revisions(db, self.path, wal)):
            applied = tail.compute(db, wal, peers, named, deduced, guess=guess)
        self.findings.applied = applied
        if applied.written:
            db.add_records(WAL_TAIL, [Offer(Gap(revision_key(db.revision + 1), END), applied.written)])
        events = [
            event
            for index, event in wal.events.items()
            if after < index <= applied.last
            if not (isinstance(event, requests.Revoke) and event.lease in applied.kept_leases)
        ]
        db.set_bucket("lease", bucket_states.with_lease_events(db.buckets["lease"], events))
        self._set_index(applied.last)

    def _count_omitted(self, after: int) -> None:
        """Record the entries after index ``after``, and those that the tail skipped, as not applied."""
        wal, findings, skipped = self.wal, self.findings, self.findings.applied.skipped
        readable = [entry for index, entry in wal.entries.items() if index > after]
        rest = range(after + 1, wal.last + 1)
        findings.omitted_entries = omitted = [*skipped, *rest] if skipped else rest
        findings.unreadable_entries = [index for index in rest if index not in wal.entries]
        findings.omitted_writes = len(omitted) - len(readable) + len(simulate.possible_writes(readable))
        findings.omitted_auth = any(wal.events.get(entry.index) == requests.AUTH for entry in readable)
        decoded = map(requests.request_or_undecodable, readable)
        findings.omitted_keys = {write.key for request in decoded for write in requests.writes_of(request)}
        findings.omitted_keys |= findings.applied.skipped_keys

    def _name_withheld(self) -> None:
        """Name the keys that an input shows in a remaining gap, and that the db has neither kept nor deleted since."""
        db, wal = self.db, self.wal
        names = dict(named for key, named in self._withheld.items() if ranges.contains(db.gaps, key))
        last_write = {name: key for key, (name, _) in sorted(self._withheld.items()) if ranges.contains(db.gaps, key)}
        anchors = wal.anchors(db) if db.gaps else []
        for gap in db.gaps:
            low, high = (bisect_left(anchors, (main,)) for main in (gap.first, (gap.last or db.revision) + 1))
            if low and high < len(anchors):
                for entry in wal.between(anchors[low - 1].entry, anchors[high].entry):
                    request = requests.request_or_undecodable(entry)
                    names |= {put.key: WAL for put in requests.puts_of(request)}
                    last_write |= {
                        write.key: revision_key(anchors[low - 1].revision + 1) for write in requests.writes_of(request)
                    }
        versions = {name: key for key, (name, _) in sorted(self._withheld.items())}
        wanted = names.keys() | last_write.keys()
        newest = {
            name: record.key for record in (db.records() if wanted else ()) if (name := name_of(record)) in wanted
        }
        self.findings.named_in_gaps = {name for name, key in last_write.items() if newest.get(name, b"") < key}
        self.findings.withheld = {
            name: holder
            for name, holder in names.items()
            if name not in newest or (newest[name].endswith(b"t", 17) and newest[name] < versions.get(name, b""))
        }
