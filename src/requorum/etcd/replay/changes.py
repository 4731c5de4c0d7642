"""Work out the records that a WAL's entries wrote, both after a db's consistent index and in its compacted past.

A WAL holds requests, without their results or revisions. docs/design/history.md explains how both are deduced.
"""

import contextlib
import itertools
import os
from dataclasses import dataclass, field, replace
from typing import Callable, Dict, Iterable, List, Optional, Sequence, Set

from requorum.etcd import spans
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.replay import alignment
from requorum.etcd.replay.past import bases, settling, solving, steps
from requorum.etcd.replay.past.evidence import Contradiction, StepEvidence
from requorum.etcd.replay.past.stored import Reader, Stored
from requorum.etcd.replay.past.sweep import Sweep
from requorum.etcd.replay.past.versions import BACKUP, DB, Change, changed_error
from requorum.etcd.replay.permissions import Policy
from requorum.etcd.replay.requests import Revoke
from requorum.etcd.wal import waldir

__all__ = ["Change", "Progress", "Reconstruction", "reconstruct"]

Progress = Callable[[int, int], None]
"""A function that receives the bytes read so far, and the total."""


@dataclass
class Reconstruction:
    """The changes that etcd is known to have applied.

    - ``versions``: each key's changes, oldest first, unless it is ``settled``.
    - ``cluster_id``: the cluster that wrote the WAL, or 0.
    - ``backups``: the revision of each backup that was used, by path.
    - ``known``: the revisions of which ``versions`` has every change.
    - ``states``: the intact dbs, each of which shows every key at its revision.
    - ``indexes``: the WAL entry that wrote each revision, where known.
    - ``expiries``: the revisions that lease revocations wrote.
    - ``undecided``: the number of entries that may have made changes that ``versions`` lacks.
    - ``uncommitted``: the number of writes at the end of the WAL that are not known to be committed.
    - ``bump``: the revision that the db's last ``--bump-revision`` skipped to, or 0.
    - ``contradicted``: whether the db and the WAL contradict each other.
    """

    versions: Dict[bytes, List[Change]] = field(default_factory=dict)
    revision: int = 1
    compact_revision: int = 0
    known: List[spans.Span] = field(default_factory=list)
    states: List[Stored] = field(default_factory=list)
    indexes: Dict[int, int] = field(default_factory=dict)
    expiries: Set[int] = field(default_factory=set)
    undecided: int = 0
    uncommitted: int = 0
    notes: List[str] = field(default_factory=list)
    bump: int = 0
    settled: settling.Settled = field(default_factory=settling.Settled)
    backups: Dict[str, int] = field(default_factory=dict)
    cluster_id: int = 0
    contradicted: bool = False


def reconstruct(
    db: Optional[str],
    wal_dir: Optional[str],
    backups: Sequence[str] = (),
    *,
    committed: int = 0,
    past: bool = True,
    progress: Optional[Progress] = None,
    settle: bool = False,
) -> Reconstruction:
    """Read one member's db and WAL, and older backups. Raises EtcdFileError if neither the db nor the WAL is readable.

    Entries up to index ``committed`` count as committed. Without ``past``, an intact db is only brought up to date.
    With ``settle``, the keys that have nothing but one put are not decoded, and a db that changes is an error.
    """
    job = _Job(Reader(_counter([db or "", *backups], wal_dir, progress)), committed)
    errors, wal = [], None
    try:
        job.db = job.reader.read(db, DB, freed=past, decode=not settle) if db else Stored()
        if db and not job.db.intact:
            job.notes.append("the db is damaged, so keys and versions may be missing, and values may be altered")
        elif job.db.facts and job.db.facts.damage and not wal_dir:
            job.notes.append("one of the db's meta pages is damaged, so its last writes may be missing")
    except EtcdFileError as err:
        errors.append(err)
    try:
        if wal_dir:
            wal = waldir.read_log(wal_dir, keep_after=spans.ENDLESS)
            job.read_wal(wal, 0 if past or not job.db.intact else job.db.index)
    except EtcdFileError as err:
        errors.append(err)
    if errors and len(errors) == bool(db) + bool(wal_dir):
        raise errors[0]
    job.notes += [f"cannot read {error}" for error in errors]
    unchecked = job.read_backups(backups, decode=not settle)
    if settle:
        job.settle([*unchecked.values()])
    for path, backup in unchecked.items():
        job.add_backup(path, backup)
    result = job.result(job.replay(wal) if wal and job.wal.steps else None)
    result.cluster_id = wal.cluster_id if wal else 0
    result.contradicted = job.contradicted
    return result


def _counter(paths: List[str], wal_dir: Optional[str], progress: Optional[Progress]) -> Callable[[int], None]:
    total = done = 0
    with contextlib.suppress(EtcdFileError):
        paths += [segment.path for segment in waldir.segments_of(wal_dir)] if wal_dir else []
    for path in paths:
        with contextlib.suppress(OSError):
            total += os.path.getsize(path)

    def advance(size: int) -> None:
        nonlocal done
        done += size
        if progress and done >> 20 != (done - size) >> 20:
            progress(min(done, total), total)

    return advance


class _Job:
    """The inputs that are still trusted."""

    def __init__(self, reader: Reader, committed: int) -> None:
        self.reader, self.committed = reader, committed
        self.db, self.wal = Stored(), steps.Steps()
        self.backups: Dict[str, Stored] = {}
        self.notes: List[str] = []
        self.settled = settling.Settled()
        self.contradicted = False

    def read_wal(self, wal: waldir.Log, after: int) -> None:
        self.wal = steps.read(wal, self.db, self.reader, after=after, committed=self.committed)
        holes = [(step.entry, step.action.entries) for step in self.wal.steps if isinstance(step.action, steps.Hole)]
        # A snapshot from the leader leaves a hole in a healthy WAL. That only limits how far back the history reaches.
        skipped = self.wal.skipped_to if self.db.intact else ()
        missing = sum(
            size for end, size in holes if size < spans.ENDLESS and not (end in skipped and end <= self.db.index)
        )
        if missing:
            self.notes.append(f"the WAL lacks {missing:,} of its entries")
        elif wal.damage:
            self.notes.append("the WAL is damaged, so writes may be missing")

    def read_backups(self, paths: Sequence[str], *, decode: bool) -> Dict[str, Stored]:
        backups = {}
        for path in paths:
            try:
                backups[path] = self.reader.read(path, BACKUP, freed=False, decode=decode)
            except EtcdFileError as err:
                self.notes.append(f"backup {path} is not used: {err.why}")
        return backups

    def settle(self, backups: Sequence[Stored]) -> None:
        intact = [backup for backup in backups if backup.intact]  # the others are not used
        if self.db.intact:
            self.settled = settling.find(self.db, intact, self.wal.steps)
        for db in (self.db, *intact):
            db.decode_all_but(self.settled.positions)
        if self.db.facts and dbfile.read_facts(self.db.facts.path).txid != self.db.facts.txid:
            raise changed_error(self.db.facts.path)

    def add_backup(self, path: str, backup: Stored) -> None:
        why = bases.objection(backup, self.db, in_wal=bases.place(backup, self.wal) is not None)
        pairs = (sorted((backup, other), key=lambda db: db.revision) for other in self.backups.values())
        if not why and any(bases.objection(older, newer, in_wal=True) for older, newer in pairs):
            why = "it contradicts another backup"
        if why:
            self.notes.append(f"backup {path} is not used: {why}")
        else:
            self.backups[path] = backup

    def replay(self, wal: waldir.Log) -> Optional[Sweep]:
        """Solve the WAL, giving up the least reliable evidence for as long as there is a contradiction.

        The order is: clues, freed pages, backups, a few damaged db records, the WAL before the db's index, and the
        whole WAL.
        """
        sweep = self._solve_from_origin() or self._solve(self.db, self.backups.values())
        if not sweep and self.db.freed:
            sweep = self._solve(replace(self.db, freed=[]), self.backups.values())
            if sweep:
                self.notes.append("the db's freed pages are not used: they contradict the WAL")
        if not sweep and self.backups:
            sweep, candidates, self.backups = self._solve(self.db, ()), self.backups, {}
            for path, backup in candidates.items():
                better = sweep and self._solve(self.db, [*self.backups.values(), backup])
                if better:
                    sweep, self.backups[path] = better, backup
                else:
                    self.notes.append(f"backup {path} is not used: it does not fit the db and the WAL")
        if sweep:
            self.db = sweep.evidence.db
        self.contradicted = not sweep
        return sweep or self._solve_without_records() or self._solve_tail(wal)

    def _solve(self, db: Stored, backups: Iterable[Stored], origin: Optional[Stored] = None) -> Optional[Sweep]:
        states, backups = {}, list(backups)
        for backup in backups:
            position = bases.place(backup, self.wal)
            if position:
                states[position] = backup
        if db.index:
            states[bases.position_of(db.index, self.wal)] = db
        origin = Stored(intact=True, leases=set(), policy=Policy(1, {})) if self.wal.restored_at == 0 else origin
        if origin and states.setdefault(0, origin).revision != origin.revision:
            return None
        records = _by_key(db.records, *(backup.records for backup in backups), db.freed)
        try:
            evidence = StepEvidence(self.wal.steps, states, db, records)
            return solving.solve(evidence, self.reader.values, restored=bool(self.wal.restored_at))
        except Contradiction:
            return None

    def _solve_from_origin(self) -> Optional[Sweep]:
        """Find the backup that the WAL was restored from. Replaying it must give exactly the db."""
        has_holes = any(isinstance(step.action, steps.Hole) for step in self.wal.steps[1:])
        if not self.wal.restored_at or not self.db.intact or has_holes:
            return None
        for backup in self.backups.values():
            for origin in bases.as_origin(backup, self.db):
                sweep = self._solve(self.db, self.backups.values(), origin)
                if sweep:
                    return sweep
        return None

    def _solve_without_records(self) -> Optional[Sweep]:
        """Allow for a few silently damaged records in the db. Unlike the db, the WAL has checksums."""
        sweep = self._solve(replace(self.db, intact=False, records=[], freed=[], known=[]), ())
        if not sweep:
            return None
        written = {(change.key, change.revision, change.digest) for change in sweep.changes}
        shared = [record for record in self.db.records if record.revision in sweep.whole]
        wrong = {record for record in shared if (record.key, record.revision, record.digest) not in written}
        if len(wrong) * 10 >= len(shared):
            return None
        self.notes.append("the db and the WAL disagree in places; the WAL is preferred, and the db may be damaged")
        self.db = replace(self.db, intact=False, freed=[], records=[r for r in self.db.records if r not in wrong])
        return sweep

    def _solve_tail(self, wal: waldir.Log) -> Optional[Sweep]:
        """Use only the entries after the db, if the entries just before them wrote the db's last records."""
        db, sweep = self.db, None
        if db.facts and db.intact:
            near = max(db.index - 4 * alignment.CONCLUSIVE_MATCHES, 0)
            aligned = alignment.align_with_wal(db.facts, waldir.read_log(wal.wal_dir, from_index=near, keep_after=near))
            if aligned and aligned.kind == alignment.RECORDS:
                self.wal = steps.read(wal, db, self.reader, after=db.index, committed=self.committed)
                sweep = self._solve(db, ())
        self.notes.append(f"the WAL{f' up to entry {db.index}' if sweep else ''} is not used: it contradicts the db")
        return sweep

    def result(self, sweep: Optional[Sweep]) -> Reconstruction:
        dbs = [self.db, *self.backups.values()]
        result = Reconstruction(compact_revision=self.db.compact_revision, notes=self.notes, bump=self.db.bump)
        result.settled, result.backups = self.settled, {path: db.revision for path, db in self.backups.items()}
        whole = ((revision, revision) for revision in sweep.whole) if sweep else ()
        result.known = spans.merged(itertools.chain(whole, *(db.known for db in dbs)))
        result.versions = _by_key(sweep.changes if sweep else (), *(db.records for db in dbs), self.db.freed)
        for versions in result.versions.values():
            _link(versions, result.known)
        result.revision = max([self.db.revision, *(versions[-1].revision for versions in result.versions.values())])
        if sweep:
            dbs += sweep.evidence.states.values()
            result.uncommitted = self.wal.uncommitted
            _count_steps(result, sweep)
        placed = [state.records for state in sweep.evidence.states.values()] if sweep else []
        for path, backup in self.backups.items():
            if not spans.span_at(self.db.known, backup.revision) and all(backup.records is not own for own in placed):
                self.notes.append(
                    f"backup {path} agrees with the db, but no WAL entries connect them; "
                    "it may hold writes that a restore discarded"
                )
        result.states = list({db.revision: db for db in reversed(dbs) if db.intact}.values())
        return result


def _count_steps(result: Reconstruction, sweep: Sweep) -> None:
    bounds = sweep.bounds
    result.revision = max(result.revision, bounds.low[-1])
    for position, step in enumerate(sweep.evidence.steps):
        if bounds.most[position] and not isinstance(step.action, steps.Hole):
            result.undecided += not spans.covers(result.known, *bounds.window(position))
            if bounds.is_settled(position):
                result.indexes[bounds.low[position]] = step.entry
                if isinstance(step.action, Revoke):
                    result.expiries.add(bounds.low[position])


def _by_key(*groups: Iterable[Change]) -> Dict[bytes, List[Change]]:
    """Sort changes by key and revision. Of several copies, keep the first."""
    result: Dict[bytes, List[Change]] = {}
    for change in itertools.chain(*groups):
        result.setdefault(change.key, []).append(change)
    for versions in result.values():
        if len(versions) > 1:
            unique: Dict["tuple[int, bool]", Change] = {}
            for change in versions:
                unique.setdefault((change.revision, change.deleted), change)
            versions[:] = sorted(unique.values(), key=lambda c: (c.revision, spans.ENDLESS if c.sub is None else c.sub))
    return result


def _link(versions: List[Change], known: Sequence[spans.Span]) -> None:
    """Fill in the unknown fields of a key's changes from their direct neighbors."""
    for at in range(1, len(versions)):
        old, new = versions[at - 1], versions[at]
        is_next = old.version and (new.create_revision, new.version) == (old.create_revision, old.version + 1)
        if new.previous is None and (is_next or spans.covers(known, old.revision + 1, new.revision - 1)):
            new = new._replace(previous=0 if old.deleted else old.revision)
        if not new.deleted and new.version is None:
            if new.previous == 0:
                new = new._replace(create_revision=new.revision, version=1)
            elif new.previous == old.revision and old.version:
                new = new._replace(create_revision=old.create_revision, version=old.version + 1)
        versions[at] = new
    for at in range(len(versions) - 1, 0, -1):
        old, new = versions[at - 1], versions[at]
        if old.version is None and new.version and new.previous == old.revision:
            previous = {2: 0, 3: new.create_revision}.get(new.version, old.previous)
            versions[at - 1] = old._replace(
                create_revision=new.create_revision, version=new.version - 1, previous=previous
            )
