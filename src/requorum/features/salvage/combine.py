"""Salvage one db with the help of other dbs, backups and WALs.

:func:`combine` runs the three stages: ``read`` finds what survives, ``repair`` adds what the other inputs prove, and
``write`` builds the snapshot.
"""

import contextlib
import errno
import functools
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.etcd import messages
from requorum.etcd.messages import Entry
from requorum.etcd.wal import waldir
from requorum.features.salvage.model import NothingToSalvage, SalvageResult
from requorum.features.salvage.read.examine import examine
from requorum.features.salvage.read.remains import DbRemains
from requorum.features.salvage.repair import audit, raft_log, tail
from requorum.features.salvage.repair.comparing import compare, is_open_ended, is_same_state, tracks_raft
from requorum.features.salvage.repair.passes import Findings, Repair
from requorum.features.salvage.repair.raft_log import RaftLog
from requorum.features.salvage.write.snapshot import write_snapshot

_PROGRESS_STEP = 1 << 20


class _Progress:
    """Reports the reading and the copying of a file as one pass."""

    def __init__(self, total: int, report: Callable[[int], None] | None) -> None:
        self.total, self._report, self._read, self._reported = total, report, 0, 0

    def advance(self, size: int) -> None:
        self._read += size
        if self._read // 2 - self._reported >= _PROGRESS_STEP:
            self.reach(min(self._read // 2, self.total))

    def reach(self, position: int) -> None:
        if self._report:
            self._report(position - self._reported)
        self._reported = position


@dataclass(frozen=True, kw_only=True)
class Combined:
    """A salvaged snapshot, and the part that each input played."""

    result: SalvageResult
    base: Path
    findings: Findings
    revisions: Mapping[Path, int]
    """The newest surviving revision of each other db."""
    unreadable: Mapping[Path, str]
    wal_dirs: tuple[Path, ...]
    """The WALs of the snapshot's timeline."""
    wal_end_lost: bool
    left_for_etcd: Sequence[Entry]
    """The entries after the snapshot that etcd can replay on it."""
    etcd_version: str
    """The cluster's minor version, such as ``3.5``, or an empty string if the db does not record it."""
    base_proven: bool
    """False if the base has all that survives of the damaged db, but may continue on another timeline."""
    cut_short: tuple[Path, ...]
    """The dbs that may have lost later writes than the snapshot has. It is empty if the caller chose the base."""


@dataclass(frozen=True)
class _Inputs:
    """The files of a salvage, by role. ``others`` are open, and never include ``base``."""

    base: Path
    others: Mapping[Path, DbRemains]
    unreadable: Mapping[Path, str]
    wal: RaftLog
    """The WAL that helped to choose the base. It is empty if none did."""
    base_proven: bool


def combine(
    dbs: Sequence[Path],
    wal_dirs: Sequence[Path],
    target: Path,
    *,
    primary: Path | None = None,
    progress: Callable[[int], None] | None = None,
    with_tail: bool = False,
    tail_mode: tail.Mode = tail.Mode.CERTAIN,
    compact_gaps: bool = False,
    disable_auth: bool = False,
    mark_losses: bool = False,
) -> Combined:
    """Write what survives of ``primary``, or of the best db, to ``target``, with its gaps filled from the other inputs.

    ``with_tail`` also applies the entries after the db's consistent index that ``tail_mode`` selects.
    ``compact_gaps`` marks any lost revisions as compacted. Without that, a restore rejects the snapshot as damaged.
    ``mark_losses`` records in the file that it lacks records, if it does.
    ``progress`` receives byte counts that add up to the db's size. Raises NothingToSalvage or OSError.
    """
    wals = raft_log.read_wals(wal_dirs)
    with contextlib.ExitStack() as stack:
        inputs = _open_inputs(stack, dbs, primary, wal_dirs, wals)
        base, others, wal = inputs.base, inputs.others, inputs.wal
        _refuse_overwrite(base, target)
        meter = _Progress(_size_of(base), progress)
        db = stack.enter_context(
            examine(
                base,
                has_stale_root=_root_check(base, wals),
                # If the newest root is lost and there is no WAL, nothing else can supply the later records.
                keep_newest=with_tail and not wals,
                advance=meter.advance,
                spool_dir=target.parent,
            )
        )
        if not wal.dirs:
            wal = raft_log.log_of(db, base, wals)

        repair = Repair(db, base, {str(path): other for path, other in others.items()}, wal)
        repair.run(tail_mode if with_tail else None)
        cut_short: tuple[Path, ...] = ()
        if not primary:
            _refuse_empty_unlinked_db(db, wal, wals)
            cut_short = tuple(_cut_short(db, {base: db, **others}, wal, dbs))
        if compact_gaps:
            repair.compact_gaps()
        if disable_auth:
            repair.disable_auth()

        findings = repair.findings
        result = write_snapshot(db, target, meter.advance, lacks_records=mark_losses and _lacks_records(db, findings))
        meter.reach(meter.total)

    result = replace(result, auth_enabled=_auth_setting(result, wal, findings))
    rolled_back = _may_lack_last_writes(result, wal, cut_short, base_proven=inputs.base_proven)
    later = [*wal.between(result.consistent_index, wal.last)]
    return Combined(
        result=replace(result, rolled_back=rolled_back),
        base=base,
        left_for_etcd=later[: tail.count_for_etcd(result, later)],
        etcd_version=db.buckets["cluster"].get(b"clusterVersion", b"").decode().rpartition(".")[0],
        base_proven=inputs.base_proven,
        cut_short=cut_short,
        findings=findings,
        revisions={path: other.revision for path, other in others.items()},
        unreadable=inputs.unreadable,
        wal_dirs=tuple(wal.dirs),
        wal_end_lost=wal.end_lost or 0 < wal.last < result.consistent_index,
    )


def _open_inputs(
    stack: contextlib.ExitStack,
    dbs: Sequence[Path],
    primary: Path | None,
    wal_dirs: Sequence[Path],
    wals: Mapping[Path, waldir.Log],
) -> _Inputs:
    """Choose the base, and open the other dbs on ``stack``. Raises NothingToSalvage if there is no db to choose."""
    base = primary
    if base is None and len(dbs) == 1:
        base = dbs[0]

    unreadable = {wal_dir: "no WAL file can be read" for wal_dir in wal_dirs if wal_dir not in wals}
    others: dict[Path, DbRemains] = {}
    for path in dict.fromkeys(dbs):
        if path == base:
            continue
        try:
            others[path] = stack.enter_context(examine(path, has_stale_root=_root_check(path, wals)))
        except (NothingToSalvage, OSError) as err:
            unreadable[path] = str(err)
    if base is not None:
        return _Inputs(base, others, unreadable, RaftLog(), base_proven=True)

    if not others:
        raise NothingToSalvage("; ".join(dict.fromkeys(unreadable[path] for path in dbs)) or "there is no db")
    lead = min(others, key=lambda path: _rank(others[path]))
    wal = raft_log.log_of(others[lead], lead, wals)
    base, proven = _choose_base(lead, others, wal)
    del others[base]
    return _Inputs(base, others, unreadable, wal, base_proven=proven)


def _root_check(path: Path, wals: Mapping[Path, waldir.Log]) -> Callable[[DbRemains], bool]:
    """Return a test for a stale root page in the db at ``path``. A replay from such a root would repeat entries."""
    return functools.partial(audit.has_stale_root, path=path, wals=wals)


def _size_of(path: Path) -> int:
    return path.stat().st_size if os.path.exists(path) else 0


def _refuse_overwrite(base: Path, target: Path) -> None:
    if target.exists() and os.path.exists(base) and target.samefile(base):
        raise OSError(errno.EINVAL, "the output would replace the damaged db", str(target))


def _refuse_empty_unlinked_db(db: DbRemains, wal: RaftLog, wals: Mapping[Path, waldir.Log]) -> None:
    """Raise NothingToSalvage if ``db`` lost every record, and none of the supplied ``wals`` could be linked to it."""
    lost_every_record = db.gaps and not db.last_key
    if lost_every_record and wals and not wal.dirs:
        raise NothingToSalvage("no key survives, so nothing links a db to a WAL")


def _lacks_records(db: DbRemains, findings: Findings) -> bool:
    if db.gaps or findings.applied.incomplete_up_to:
        return True
    return db.file.has_loss_mark  # the input is itself the result of a salvage that lost records


def _is_caught_up(result: SalvageResult, wal: RaftLog) -> bool:
    """Return whether ``result`` reaches the end of a WAL that lost no last entries, and every revision that was seen."""
    if wal.end_lost:
        return False
    return 0 < wal.last == result.consistent_index and result.revision >= result.newest_revision_seen


def _auth_setting(result: SalvageResult, wal: RaftLog, findings: Findings) -> bool | None:
    """Return whether the cluster had authentication enabled, or None if that is unknown."""
    if result.auth_enabled:
        return True
    # An entry that was left out may have turned it on.
    if any(index in findings.omitted_entries for index in wal.events if wal.may_enable_auth(index)):
        return None
    # A lost commit may have turned it on, unless the WAL has supplied every entry. The term must be current too,
    # because etcd 3.4 leaves it stale and can change authentication without saving its index.
    if _is_caught_up(result, wal) and result.term > 1 and result.auth.exact:
        return False
    return result.auth_enabled


def _may_lack_last_writes(result: SalvageResult, wal: RaftLog, cut_short: Sequence[Path], *, base_proven: bool) -> bool:
    # An input that lost its end may have been newer than the result.
    if cut_short or not base_proven:
        return True
    # A db that lost its last transaction is current again once the WAL has supplied the rest.
    return result.rolled_back and not _is_caught_up(result, wal)


def _cut_short(result: DbRemains, dbs: Mapping[Path, DbRemains], wal: RaftLog, named: Sequence[Path]) -> Iterator[Path]:
    """Yield the ``dbs`` whose lost end may have been later than ``result``. ``named`` lists all inputs in order.

    A member's own WAL has everything that its db had. So do the WALs of a majority, for any db.
    """
    members = result.buckets["members"] if result.states["members"].exact else {}
    voters = {int(key, 16) for key, value in members.items() if not _is_learner(value)}
    if 2 * len(voters.intersection(wal.complete.values())) > len(voters):
        return
    separate = wal.complete.keys() - set(map(raft_log.own_wal, named))
    for path, db in dbs.items():
        may_own_separate = not db.file.is_snapshot and (db is result or path == named[0])
        if raft_log.own_wal(path) in wal.complete or (separate and may_own_separate):
            continue
        if db is result:
            if db.basis.rolled_back and wal.dirs:  # without a WAL, the result itself says so
                yield path
        elif (db.basis.rolled_back or is_open_ended(db)) and not 0 < _highest_index(db) <= result.consistent_index:
            yield path


def _is_learner(member: bytes) -> bool:
    data = messages.decode_json(member)
    return isinstance(data, dict) and bool(data.get("isLearner"))


def _highest_index(db: DbRemains) -> int:
    """Return the consistent index of a db's last commit, finished or not, or 0 if it is unknown."""
    if not db.basis.rolled_back:
        return db.consistent_index
    return 0 if db.damage else max(root.index for root in (db.basis.root, *db.orphans.roots))


def _rank(db: DbRemains) -> tuple[bool, bool]:
    """Return a sort key that puts a member's db before a snapshot, and a damaged snapshot before an intact one."""
    return db.file.is_snapshot, db.has_valid_checksum


def _is_whole(db: DbRemains) -> bool:
    return not (db.gaps or db.checksum_mismatch) and all(state.exact for state in db.states.values())


def _choose_base(lead: Path, dbs: Mapping[Path, DbRemains], wal: RaftLog) -> tuple[Path, bool]:
    """Return the best db that continues ``lead``, and whether it provably also has the writes that ``lead`` lost."""
    first = dbs[lead]

    def merit(path: Path) -> tuple[int, ...]:
        db = dbs[path]
        return db.revision, db.consistent_index, _is_whole(db), db.has_valid_checksum, path == lead

    for path in sorted(dbs, key=merit, reverse=True):
        db = dbs[path]
        if path == lead:
            break
        mendable = db.consistent_index and not is_open_ended(db) and db.compact_revision == first.compact_revision
        if db.consistent_index < first.consistent_index or not (_is_whole(db) or mendable):
            continue
        if db.consistent_index == first.consistent_index and not tracks_raft(first):
            continue  # its users and leases may be older
        agreement = compare(first, db)
        if agreement.forked:
            continue
        if wal.wrote(db) or (agreement.revision and is_same_state(first, db)):
            return path, bool(wal.dirs) or not first.basis.rolled_back
        restored = 0 < first.consistent_index < first.revision  # only a restore leaves more revisions than entries
        if is_open_ended(first) and restored:
            continue  # all writes since the restore may be among the lost
        members = first.buckets["members"].keys()
        if agreement.contained and not wal.dirs and (not members or members & db.buckets["members"].keys()):
            # Writes after the lead's last may be those that a restore discarded, or those of a cloned cluster.
            added = db.revision - first.revision
            continues = members and not restored and added <= db.consistent_index - first.consistent_index
            return path, bool(continues or not added) and not is_open_ended(first) and not first.basis.rolled_back
    return lead, True
