"""Decide whether a WAL can be replayed onto a db that was not read together with it, such as a backup."""

import contextlib
import itertools
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.phrases import format_count
from requorum.etcd import messages
from requorum.etcd.replay import simulate
from requorum.etcd.replay.alignment import CONCLUSIVE_MATCHES, MIN_MATCHES
from requorum.etcd.replay.overlap import Overlap, References
from requorum.etcd.wal import first_start
from requorum.hosts.system import commands, files, net
from requorum.survey.compare import merge, pairwise
from requorum.survey.compare.merge import OpenPath
from requorum.survey.compare.pairwise import DbFile
from requorum.survey.datafiles.copies import Mirror
from requorum.survey.evidence.backup_order import parse_time
from requorum.survey.evidence.bases import Base, KnownRestore
from requorum.survey.evidence.leftovers import RECEIVED_DB
from requorum.survey.evidence.model import BaseFit, Comparison, DbEvidence, MemberEvidence, Unknown, WalCopy
from requorum.survey.evidence.wal_timeline import Timeline
from requorum.survey.readers import bases, originals

WINDOWS = (5000, 200, 16)
"""How many entries to compare on each side of a db's index. The first size that fits ``MAX_WINDOW_BYTES`` is used."""
WINDOW_WRITES = 200
"""How many writes to compare before a db's index. The window grows backward until it has that many."""
MAX_WINDOW_BYTES = 64 << 20
MAX_DISTANCE = 50_000
"""How many entries a db's index can be past the nearest readable entry for the two to be compared."""


def check(
    base: Base,
    timeline: Timeline,
    members: Sequence[MemberEvidence],
    compared: Sequence[Comparison],
    open_path: OpenPath,
    *,
    restores: Sequence[KnownRestore] = (),
) -> BaseFit:
    """Compare a db's members, term, revision and records with a timeline's WAL.

    ``restores`` are the records of the snapshots that clusters were restored from.

    A run's record outlives ``cleanup``. It makes the fit likely if the WAL began during that run, and supplies the
    bump.
    """
    index = base.db.applied_index
    fit = BaseFit(
        base=base.name, follows=timeline.head.name, kind="mismatch", index=index, why=check_header(base.db, timeline)
    )
    if not fit.why:
        find_origin = partial(_describe_origin, base, timeline, members, compared, open_path)
        fit = _compare_data(fit, base, timeline, open_path, find_origin)
        if fit.kind == "mismatch" and index:
            # etcd can save the index of an entry before it saves that entry's write (etcd#13766).
            earlier = _compare_data(replace(fit, index=index - 1), base, timeline, open_path)
            fit = earlier if earlier.kind == "proven" else fit
    if not fit.confirmed and timeline.restored_at and timeline.restored_at != index:
        # If the cluster was restored from this snapshot, the whole WAL follows it, whatever its header says.
        guess = replace(fit, index=timeline.restored_at, contested=False)
        if record := next((item for item in restores if item.created(timeline.wal) and item.used(base)), None):
            guess = replace(guess, stated=True, bump=record.bump)
        restored = _compare_data(guess, base, timeline, open_path, (lambda: record.why) if record else None)
        fit = restored if restored.kind != "mismatch" else fit
    has_other_index = not fit.confirmed and _has_index_of_other_wal(base, timeline, members)
    if has_other_index and (located := _locate_by_records(base, timeline, open_path)):
        moved = _compare_data(replace(fit, index=located), base, timeline, open_path)
        fit = moved if moved.kind == "proven" else fit
    return fit


def assume_restored(base: Base, timeline: Timeline, open_path: OpenPath) -> BaseFit:
    """Compare a db with a WAL that begins with a restore, on the assumption that the restore used this db.

    The result is never confirmed. Plain puts fit any snapshot, and an inferred bump can hide the difference between
    two snapshots.

    The bump is inferred from the WAL's conditions on revisions. Those conditions rule the db out in these cases:

    - The failing ones outnumber twice the holding ones by at least three.
    - With a bump, one expects a later version of a key than the replay has.
    - After a gap in the WAL, at least three expect revisions that the db has used for other writes.

    The fit is contested, and so not preferred, if at least three conditions fail and they are a third of all. So is one
    whose bump falls just short of a round number, which suggests that the restore used an earlier snapshot.
    """
    assert timeline.restored_at
    index, bump, far_bump, reused = timeline.restored_at, 0, 0, 0
    with contextlib.suppress(RequorumError, OSError):  # the comparison reports the problem
        if (host := open_path(base.host, base.db.path)).has_python:
            bump = host.call(bases.infer_bump, base.db.path, _fetch_window(timeline, index, open_path))
            if beyond_gaps := _fetch_beyond_gaps(timeline, index, open_path):
                reused = host.call(bases.count_reused_revisions, base.db.path, beyond_gaps)
                far_bump = host.call(bases.infer_bump, base.db.path, beyond_gaps)  # too high by any missing writes
    guess = BaseFit(
        base=base.name, follows=timeline.head.name, kind="unconfirmed", index=index, why="", stated=True, bump=bump
    )
    if reused >= MIN_MATCHES:
        return replace(guess, kind="mismatch", why=f"the WAL wrote {reused} revisions that the snapshot already has")
    fit = _compare_data(guess, base, timeline, open_path, lambda: "")
    if fit.kind == "mismatch" or fit.contested:
        return fit
    if round_bump := _just_missed(bump or far_bump):
        why = f"the cluster was probably restored from an earlier snapshot than this one, with a revision bump of {round_bump}"
        return replace(fit, kind="unconfirmed", why=why, contested=True)
    with_bump = f", with a revision bump of {bump}" if bump else ""
    why = f"the WAL begins with a restore, but nothing shows that it restored this snapshot{with_bump}"
    return replace(fit, kind="unconfirmed", why=why)


def _just_missed(bump: int) -> int:
    """Return the round number that an inferred bump falls just short of, or 0. People choose 1000000000, or 999999999."""
    unit = 10 ** (len(str(bump)) - 1)
    above = (bump // unit + 1) * unit
    return above if 1 < above - bump <= above // 1000 else 0


def _fetch_beyond_gaps(timeline: Timeline, index: int, open_path: OpenPath) -> tuple[bytes, ...]:
    """Return the readable entries after ``index`` if a gap would end their replay early, and otherwise nothing."""
    slices = timeline.proven_slices(index + 1, index + WINDOWS[0])
    if all(later.first == earlier.last + 1 for earlier, later in itertools.pairwise(slices)):
        return ()
    locate_wal = merge.locator([*timeline.disks, *timeline.rivals], open_path)
    return merge.fetch_entries(slices, locate_wal, MAX_WINDOW_BYTES) or ()


def _has_index_of_other_wal(base: Base, timeline: Timeline, members: Sequence[MemberEvidence]) -> bool:
    """Return whether a db may have only this timeline's keys, although its index and its members are no longer of it."""
    db, head = base.db, timeline.head
    if timeline.never_started:
        return False
    owner = next((member for member in members if member.name == base.member), None)
    # --force-new-cluster adds entries of its own, which change no key.
    if owner and timeline.was_left_by(owner):
        return True
    # The operator restored a snapshot by hand and started etcd, but the WAL files that follow it are still there.
    if owner and owner.known_log and owner.known_log.unused_since_restore and isinstance(head, WalCopy):
        runs = tuple(f"{run.path}/" for member in members if member.known_around for run in member.known_around.runs)
        if head.data_origin != "archive" and not head.path.startswith(runs):
            return True
    # A restore resets the index to the number of members.
    is_own_wal = not isinstance(head, WalCopy) and any(peer.id == timeline.wal.member_id for peer in db.peers)
    return db.applied_index == len(db.peers) and not is_own_wal


def _locate_by_records(base: Base, timeline: Timeline, open_path: OpenPath) -> int:
    """Return the entry that wrote a db's last records, or 0."""
    db = base.db
    first = timeline.wal.last_index + 1
    for wal_slice in reversed(timeline.proven_slices(first - MAX_DISTANCE, first)):
        first = wal_slice.first if wal_slice.last == first - 1 else first
    slices = timeline.proven_slices(first, timeline.wal.last_index)
    try:
        host, locate_wal = open_path(base.host, db.path), merge.locator([*timeline.disks, *timeline.rivals], open_path)
        entries = merge.fetch_entries(slices, locate_wal, MAX_WINDOW_BYTES) if host.has_python else None
        return host.call(bases.find_last_write, db.path, entries, begins_empty=timeline.begins_empty) if entries else 0
    except (RequorumError, OSError):
        return 0


def check_header(db: DbEvidence, timeline: Timeline) -> str:
    """Describe how a db's members, term or revision contradict a timeline's WAL, or return an empty string."""
    index, wal = db.applied_index, timeline.wal
    listed = {peer.id for peer in db.peers}
    sets = [(voter_set.index, {*voter_set.voters, *voter_set.learners}) for voter_set in wal.voter_sets]
    # A db's member list can be slightly ahead of its index, so only members that were never removed must be in it.
    required = next((ids & sets[-1][1] for start, ids in reversed(sets) if start <= index), set())
    ever_members = {*wal.founders}.union(*(ids for _, ids in sets))
    if (ever_members and not listed & ever_members) or (index <= wal.last_index and not required <= listed):
        return "the snapshot and the WAL list different member IDs"
    lowest, highest = timeline.term_bounds(index)
    if db.term and index == db.consistent_index and not lowest <= db.term <= highest:
        return f"the snapshot does not match this WAL: entry {index} cannot have term {db.term}"
    if timeline.begins_empty and db.revision > index + 1:
        return f"the WAL starts with an empty store, so it cannot reach revision {db.revision} by entry {index}"
    return ""


def _compare_data(
    fit: BaseFit, base: Base, timeline: Timeline, open_path: OpenPath, find_origin: Callable[[], str] | None = None
) -> BaseFit:
    """Return ``fit`` with the result of comparing the db's records with the entries around ``fit.index``.

    ``find_origin`` returns other evidence for a shared timeline. It is called only if the records are inconclusive.
    Omit it if ``fit.index`` is a guess, which is rejected unless the data supports it.

    The fit is likely if the later transactions expect exactly the revisions that a replay produces. Every Kubernetes
    update has such a condition, so this also identifies the snapshot of a restore without a bump. If only most
    conditions agree, or a db without a checksum has an altered record, the fit is unconfirmed.
    """
    inconclusive = replace(fit, kind="unconfirmed" if find_origin else "mismatch")
    try:
        host = open_path(base.host, base.db.path)
        if not host.has_python:
            raise RequorumError(f"{base.host} has no Python; copy the file to this machine and pass it to --snapshot")
        entries = _fetch_window(timeline, fit.index, open_path)

        def compare() -> tuple[Overlap, References] | Unknown:
            return host.call(
                bases.compare_with_entries,
                base.db.path,
                fit.index,
                entries,
                begins_empty=timeline.begins_empty,
                bump=fit.bump,
            )

        slices = timeline.proven_slices(0, timeline.wal.last_index)
        archive = merge.own_archive(base.db.path, slices, merge.locator(timeline.disks, open_path))
        result = archive.log.once(("fit", fit.index, fit.bump), compare) if archive else compare()
        if isinstance(result, Unknown):
            raise RequorumError(result.unknown)
        unchecked = not base.has_checksum and fit.index == base.db.consistent_index
        altered = host.call(originals.compare_with_wals, base.db.path, "", entries) if unchecked else ""
    except (RequorumError, OSError) as err:
        return replace(inconclusive, why=f"the snapshot could not be compared with the WAL ({err})")
    overlap, references = result
    if overlap.contradiction:
        return replace(fit, kind="mismatch", why=overlap.contradiction)
    if altered:
        return replace(fit, kind="unconfirmed", why=altered, contested=True)
    if references.to_future >= MIN_MATCHES and not references.to_replay:
        why = "the WAL's transactions refer to revisions that a replay onto the snapshot does not reach"
        return replace(fit, kind="unconfirmed" if overlap.matched else "mismatch", why=why, contested=True)
    incomplete = overlap.unmatched >= CONCLUSIVE_MATCHES
    shared = f"the snapshot and the WAL share {format_count(overlap.matched, 'distinct write')}"
    if overlap.matched >= MIN_MATCHES and not incomplete:
        return replace(fit, kind="proven", why=f"{shared}, in the same order")
    # One busy key can fall into step with a wrong base. A client's cache from before a restore causes errors too.
    errors = references.misplaced + references.to_future
    in_step = references.to_db and references.to_replay >= MIN_MATCHES + errors
    if in_step and not errors:
        why = "the WAL's transactions refer to the revisions that a replay onto the snapshot produces"
        return replace(fit, kind="likely", why=why)
    if incomplete:
        why = f"{overlap.unmatched} consecutive writes in the WAL match no record in the snapshot"
        return replace(fit, kind="unconfirmed" if overlap.matched else "mismatch", why=why, contested=True)
    if find_origin and (origin := find_origin()):
        return replace(fit, kind="likely", why=origin)
    if fit.bump and references.newer:
        why = "the WAL cannot be replayed onto this snapshot: writes that later transactions depend on would fail"
        return replace(fit, kind="mismatch", why=why)
    # On the right base, a client that loses a race reads the key again, and its next condition holds.
    met = references.to_db + references.to_replay
    if fit.stated and references.unmet >= MIN_MATCHES:
        why = (
            f"{references.unmet} of the WAL's conditions on revisions would fail on the snapshot, and {met} would hold"
        )
        if references.unmet >= MIN_MATCHES + 2 * met:
            return replace(fit, kind="mismatch", why=why)
        if 2 * references.unmet >= met:
            return replace(fit, kind="unconfirmed", why=why, contested=True)
    if in_step:
        why = "some of the WAL's transactions refer to revisions that a replay onto the snapshot does not produce"
        return replace(fit, kind="unconfirmed", why=why)
    why = f"{shared}, which is too few to show that they have the same history"
    return replace(inconclusive, why=why if overlap.matched else "no write was found in both the snapshot and the WAL")


def _fetch_window(timeline: Timeline, index: int, open_path: OpenPath) -> tuple[bytes, ...]:
    """Return the encoded entries before and after ``index``. Raises RequorumError if they cannot be read."""
    nearby = timeline.proven_slices(index - MAX_DISTANCE, index)
    last = nearby[-1].last if nearby else index
    locate_wal = merge.locator([*timeline.disks, *timeline.rivals], open_path)
    for size in WINDOWS:
        end = index
        for wal_slice in timeline.proven_slices(index + 1, index + size):
            if wal_slice.first == end + 1:
                end = wal_slice.last
        slices = timeline.proven_slices(last - size + 1, end)
        entries = merge.fetch_entries(slices, locate_wal, MAX_WINDOW_BYTES)
        if entries is not None:
            return _with_earlier_writes(entries, last - size, timeline, locate_wal) if size == WINDOWS[0] else entries
    raise RequorumError(f"the WAL entries to compare with the db exceed the limit of {MAX_WINDOW_BYTES >> 20} MB")


def _with_earlier_writes(
    window: tuple[bytes, ...], before: int, timeline: Timeline, locate_wal: merge.WalLocator
) -> tuple[bytes, ...]:
    """Extend a window backward from entry ``before`` until the entries up to the db's index have enough writes.

    Health probes add entries without writes, so an idle cluster's last writes can be far from its last entry.
    """
    last, size = before + WINDOWS[0], sum(map(len, window))
    writes, uncounted = 0, window
    while slices := timeline.proven_slices(before - MAX_DISTANCE + 1, before):
        writes += _count_writes(uncounted, last)
        if writes >= WINDOW_WRITES or not (earlier := merge.fetch_entries(slices, locate_wal, MAX_WINDOW_BYTES - size)):
            break
        window, size, before = earlier + window, size + sum(map(len, earlier)), before - MAX_DISTANCE
        uncounted = earlier
    return window


def _count_writes(encoded: Sequence[bytes], last: int) -> int:
    """Count the entries up to index ``last`` that may be writes."""
    return len(
        simulate.possible_writes([entry for entry in map(messages.decode_entry, encoded) if entry.index <= last])
    )


def _describe_origin(
    base: Base,
    timeline: Timeline,
    members: Sequence[MemberEvidence],
    compared: Sequence[Comparison],
    open_path: OpenPath,
) -> str:
    """Return evidence from outside the WAL that a db belongs to a timeline, or an empty string.

    The db may be from the WAL's data dir, its leader or the run that created the cluster, or may continue a member's
    db. A manifest needs the WAL's cluster ID and, because a restore can reuse that, the ID of the request at the db's
    index. A health probe will do, so this works for an idle cluster whose earlier WAL files were purged. Without a
    request ID, the manifest's time decides, which needs the first WAL file and Python on the host.
    """
    for disk in timeline.disks:
        if disk.name == base.name or (
            isinstance(disk, WalCopy) and (disk.host, disk.path) == (base.host, base.wal_dir)
        ):
            if base.data_origin == "stored-backup":
                return "the WAL archive continues the backup's last entry"
            return "the db and the WAL are from the same data dir"
        if isinstance(disk, WalCopy):
            continue
        received = (
            [file.path for file in disk.known_around.files if file.kind == RECEIVED_DB] if disk.known_around else []
        )
        if base.db.path in received and base.host in ("", disk.host):
            return f"{disk.name} received the snapshot from its leader"
        if _continues_db(base, disk, compared, open_path):
            return f"the snapshot continues {disk.name}'s db"
    if all(peer.id != timeline.wal.member_id for peer in base.db.peers):
        return ""  # a run also keeps the dbs of the cluster that it replaced
    for run in (run for member in members if member.known_around for run in member.known_around.runs):
        if base.db.path.startswith(f"{run.path}/") and run.rebuilt_cluster_id == timeline.wal.cluster_id:
            return f"the snapshot was saved by run {run.run}, which created this cluster"
    if not base.packing or base.packing.cluster_id != f"{timeline.wal.cluster_id:x}":
        return ""
    if base.packing.request_id and (logged := _read_request_id(timeline, base.db.consistent_index, open_path)):
        same = logged == base.packing.request_id
        return "the WAL has the request that the backup's manifest records as its last" if same else ""
    if _was_in_use(timeline, base.packing.taken, open_path):
        return "the backup's manifest has the WAL's cluster ID, and a time at which the WAL was in use"
    return ""


def _read_request_id(timeline: Timeline, index: int, open_path: OpenPath) -> str:
    """Return the ID of the request in a timeline's entry, or an empty string if it has none or cannot be read."""
    locate_wal = merge.locator([*timeline.disks, *timeline.rivals], open_path)
    try:
        entries = merge.fetch_entries(timeline.proven_slices(index, index), locate_wal, MAX_WINDOW_BYTES)
    except (RequorumError, OSError):
        return ""
    return first_start.request_id_of(entries[0]) if entries else ""


def _was_in_use(timeline: Timeline, moment: int, open_path: OpenPath) -> bool:
    """Return whether the members' WAL began before the Unix time ``moment``, and was still written to afterward.

    A restore or bootstrap with the same token reuses the cluster ID, so only time tells such incarnations apart.
    """
    if isinstance(timeline.head, WalCopy):
        return False  # its files may be dated by the copy
    members = [disk for disk in timeline.disks if isinstance(disk, MemberEvidence)]
    starts = [
        start.timestamp() for disk in members if disk.known_log and (start := parse_time(disk.known_log.first_start))
    ]
    # A data dir that was put in place later may be a copy from an earlier incarnation.
    placed = [disk.known_around.created for disk in members if disk.known_around and disk.known_around.created]
    if not (starts and placed):
        return False
    try:
        lag = max(time.time() - open_path(disk.host, disk.wal_dir).call(net.read_clock) for disk in members)
        written = _last_written(timeline.head, open_path)
    except (RequorumError, OSError):
        return False
    # A slow clock on a host would make a later restore look earlier.
    return max(*starts, min(placed)) + max(lag, 0) < moment <= written


def _last_written(member: MemberEvidence, open_path: OpenPath) -> float:
    """Return the Unix time at which a member's newest WAL file was modified, or 0 if it is unknown."""
    reader = open_path(member.host, member.wal_dir)
    host, directory = reader.host if isinstance(reader, Mirror) else reader, Path(member.wal_dir)
    names = [name for name in host.call(files.list_dir, directory) if name.endswith(".wal")]
    stamp = host.call(commands.read_file_stamp, directory / max(names)) if names and host.has_python else None
    return stamp[2] / 1e9 if stamp else 0.0


def _continues_db(base: Base, member: MemberEvidence, compared: Sequence[Comparison], open_path: OpenPath) -> bool:
    """Return whether a snapshot has all of a member's records, and a revision that its later index can explain."""
    db = member.sound_db
    if db is None or (db.known_footing and db.known_footing.kind not in ("records", "beyond")):
        return False
    if member.known_log and member.known_log.restored_at and db.known_footing is None:
        return False  # a db without writes since its restore also matches backups of the abandoned timeline
    if not 0 <= base.db.revision - db.revision <= base.db.applied_index - db.applied_index:
        return False
    results = [result for result in compared if {value.member for value in result.stands} == {base.name, member.name}]
    if not results:  # a quick survey has compared no records
        older = DbFile(member.name, open_path(member.host, db.path), db)
        newer = DbFile(base.name, open_path(base.host, base.db.path), base.db)
        results += pairwise.compare(older, newer, db.revision, "surviving-keys")
    return any(result.agreed and result.records_up_to == db.revision > 1 for result in results)
