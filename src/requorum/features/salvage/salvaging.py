"""Salvage the damaged dbs of a survey, and match each result with the WAL that continues it."""

import contextlib
from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from requorum.base.errors import RequorumError, Unreachable
from requorum.etcd import datadir, messages
from requorum.etcd.faults import EtcdFileError
from requorum.features.salvage import combine
from requorum.features.salvage.model import NothingToSalvage, SalvageResult
from requorum.features.salvage.repair.tail import Mode, count_for_etcd
from requorum.hosts import activity
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system.files import measure_free_space
from requorum.survey.compare import base_fit, merge, snapshot_timelines
from requorum.survey.datafiles import workspace
from requorum.survey.datafiles.copies import NO_SPACE_HINT, Unreadable
from requorum.survey.datafiles.failures import CannotUnpack, NotUnpacked
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence import backup_order
from requorum.survey.evidence.bases import Base, Holder, is_damaged, origin_of_db
from requorum.survey.evidence.codes import NO_DATA_CODES
from requorum.survey.evidence.model import (
    BaseFit,
    DbEvidence,
    MergedWal,
    SalvagedDb,
    SnapshotEvidence,
    Survey,
    Unknown,
    wal_of,
)
from requorum.survey.evidence.salvage import KeySample, SalvageSummary
from requorum.survey.evidence.wal_timeline import Disk, list_timelines
from requorum.survey.kubernetes import keys
from requorum.survey.readers import data_dir

_MAX_NAMES = 500


def salvage_all(survey: Survey, holders: Sequence[Holder], files: DataFiles) -> tuple[SalvagedDb, ...]:
    """Salvage the db of each holder. Raises Unreachable; any other failure is reported in the result."""
    salvaged = []
    with files.with_own_copies() as view:
        for holder in holders:
            try:
                salvaged.append(_salvage(holder, survey, view))
                if (summary := salvaged[-1].summary) and summary.root_user_lost:
                    salvaged.append(_salvage(holder, survey, view, disable_auth=True))
            except Unreachable:
                raise
            except (NothingToSalvage, NotUnpacked) as err:
                unread = isinstance(holder.db, Unknown) and holder.db.code not in (*NO_DATA_CODES, "invalid")
                salvaged.append(_failed(holder, Unknown(code="failed" if unread else "empty", unknown=str(err))))
            except Unreadable as err:
                text = (
                    f"{err.message}; copy it to a healthy disk with ddrescue, and pass the copy with `--snapshot FILE`"
                )
                salvaged.append(_failed(holder, Unknown(code="io-error", unknown=text)))
            except (RequorumError, OSError, EtcdFileError, CannotUnpack) as err:
                text = err.with_advice.text if isinstance(err, RequorumError) else str(err)
                salvaged.append(_failed(holder, Unknown(code="failed", unknown=text)))
    return tuple(salvaged)


def _failed(holder: Holder, reason: Unknown) -> SalvagedDb:
    return SalvagedDb(name=holder.name, host=holder.host, db=reason)


def _db_path(holder: Holder) -> str:
    if isinstance(holder, SnapshotEvidence):
        return holder.path
    if holder.readable_db:
        return holder.readable_db.path
    return f"{holder.known_place.snap_dir}/db" if holder.known_place else datadir.layout_of(holder.data_dir).db


def _local_db(holder: Holder, files: DataFiles) -> Path:
    return files.local_path(files.host(holder.host), _db_path(holder))


def _salvage(holder: Holder, survey: Survey, files: DataFiles, *, disable_auth: bool = False) -> SalvagedDb:
    if not _local_db(holder, files).is_file():
        return _failed(holder, Unknown(code="empty", unknown="it is not a regular file"))
    combined, local = _write(holder, survey, files, disable_auth=disable_auth)
    db = data_dir.read_snapshot(local, "", in_full=True).sound_db
    if db is None:
        raise RequorumError("the result fails verification", hint="try `requorum salvage DIR -o FILE` on a copy")
    base = Base(
        name=holder.name, member="", host=holder.host, db=db, wal_dir=holder.wal_dir, data_origin=origin_of_db(holder)
    )
    fit, merged, omitted = _plan_replay(base, combined.result, survey, files)
    if disable_auth and merged:  # without authentication, etcd would apply the writes that it denied
        omitted += merged.tail.to_index - merged.tail.from_index
        merged = None
    if not combined.result.records and not (merged and merged.tail.writes):
        raise NothingToSalvage("no key survives in the file")
    summary, last = _summarize(combined, merged, omitted), merged.tail.to_index if merged else db.consistent_index
    disks: list[Disk] = [*survey.members, *survey.wal_copies]
    if not summary.auth_enabled and any(wal and wal.auth_enabled_at > last for wal in map(wal_of, disks)):
        summary = replace(summary, auth_enabled=None)
    return SalvagedDb(
        name=holder.name,
        host=holder.host,
        db=replace(db, path=_db_path(holder), modified=holder.readable_db.modified if holder.readable_db else ""),
        summary=summary,
        fit=fit,
        merged=merged,
        superseded_by=_find_successor(holder, db, survey, files),
    )


def _find_successor(holder: Holder, salvaged: DbEvidence, survey: Survey, files: DataFiles) -> str:
    if not isinstance(holder, SnapshotEvidence):
        return ""  # a member's db is placed by its WAL
    written = datetime.fromtimestamp(_local_db(holder, files).stat().st_mtime, UTC).isoformat()
    taken = backup_order.taken_at(holder.path, written)
    dated = replace(salvaged, modified=taken.isoformat() if taken else "")
    backup = SnapshotEvidence(path=salvaged.path, host="", db=dated)
    return snapshot_timelines.find_successor(backup, survey.snapshots, files.open)


def _write(holder: Holder, survey: Survey, files: DataFiles, *, disable_auth: bool) -> tuple[combine.Combined, str]:
    """Salvage a db with the help of every other file. Return the outcome and the path of the result."""
    primary, dbs, wals = _local_db(holder, files), [], []
    others: list[Holder] = [*survey.members, *survey.snapshots]
    for other in others:
        with contextlib.suppress(Unreadable, NotUnpacked):
            dbs += [_local_db(other, files)] if other.readable_db or is_damaged(other) else []
    disks: list[Disk] = [*survey.members, *survey.wal_copies]
    for disk in disks:
        with contextlib.suppress(Unreadable, NotUnpacked):
            if wal := wal_of(disk):
                wals.append(files.local_path(files.host(disk.host), wal.wal_dir, wal=True))
    size, target = primary.stat().st_size, files.workspace().root / "salvaged.db"
    if measure_free_space(target.parent) < (needed := 2 * size + workspace.RESERVE_BYTES):
        raise RequorumError(f"{needed >> 20} MiB must be free in {workspace.directory()}", hint=NO_SPACE_HINT)
    with activity.transferring(f"salvage {holder.name}", size) as advance:
        combined = combine.combine(
            dbs,
            wals,
            target,
            primary=primary,
            progress=advance,
            with_tail=True,
            tail_mode=Mode.PREFER_ETCD,
            compact_gaps=True,
            disable_auth=disable_auth,
        )
    return combined, files.keep_salvaged(target, combined.result.sha256)


def _plan_replay(
    base: Base, result: SalvageResult, survey: Survey, files: DataFiles
) -> tuple[BaseFit | None, MergedWal | None, int]:
    """Return a salvaged db's fit with a WAL, the entries to replay, and the number of later entries left out."""

    def open_path(host: str, path: str) -> Connection:
        if path == base.db.path:
            return LocalConnection()
        try:
            return files.local_reader(files.host(host), path, wal=True)
        except Unreadable:
            return files.host(host)  # the host reads around bad sectors

    timelines = list_timelines(survey.members, survey.forks, survey.wal_copies)
    timelines.sort(key=lambda line: (any(disk.name == base.name for disk in line.disks), line.wal.last), reverse=True)
    for timeline in timelines if result.consistent_index else ():
        fit = base_fit.check(base, timeline=timeline, members=survey.members, compared=(), open_path=open_path)
        if not fit.confirmed:
            continue
        slices, locate = timeline.slices_after(fit.index), merge.locator([*timeline.disks, *timeline.rivals], open_path)
        raw = [entry for batch in merge.fetch_batches(slices, locate) for entry in batch]
        # A later leader may have replaced an unproven entry.
        proven = next((s.first - fit.index - 1 for s in slices if not s.proven), len(raw))
        safe = count_for_etcd(result, map(messages.decode_entry, raw[:proven]))
        if not safe:
            return fit, None, len(raw)
        tail = data_dir.replay(base.db.path, "", (), tuple(raw[:safe]), fit.index)
        if isinstance(tail, Unknown):
            raise RequorumError(tail.unknown)
        pieces = tuple(replace(s, last=min(s.last, tail.to_index)) for s in slices if s.first <= tail.to_index)
        return fit, MergedWal(follows=fit.follows, base=base.name, pieces=pieces, tail=tail), len(raw) - safe
    later = timelines[0].slices_after(result.consistent_index) if timelines and result.consistent_index else []
    return None, None, sum(wal_slice.last - wal_slice.first + 1 for wal_slice in later)


def _summarize(combined: combine.Combined, merged: MergedWal | None, omitted: int) -> SalvageSummary:
    result = combined.result
    gaps: list[tuple[int, int]] = []
    for gap in result.gaps:
        first = gaps.pop()[0] if gaps and gap.first <= gaps[-1][1] + 1 else gap.first
        gaps.append((first, max(gap.first, gap.last or result.newest_revision_seen)))
    gaps += [(first, last) for first, last in combined.findings.applied.skipped_revisions if last <= result.revision]
    caught_up = merged is not None and not omitted and merged.tail.revision >= result.newest_revision_seen
    return SalvageSummary(
        sha256=result.sha256,
        size=result.size,
        records=sum(result.records.values()),
        live_keys=result.live_keys,
        gaps=tuple(gaps),
        missing=_sample({*result.missing_keys, *combined.findings.withheld}),
        stale=_sample({*result.stale_keys, *result.resurrected_keys}),
        unverified=_sample(result.unverified_keys),
        bad_checksum=result.checksum_mismatch,
        end_unknown=result.revision_may_be_lower and not caught_up,
        buckets=tuple(name for name, state in result.buckets.items() if name in ("lease", "meta") and not state.exact),
        lost_leases=len(result.lost_leases),
        auth_enabled=result.auth_enabled,
        users_uncertain=not result.auth.exact or bool(result.auth_enabled and result.rolled_back and not caught_up),
        root_user_lost=result.root_user_lost,
        omitted_entries=omitted + len(combined.findings.applied.skipped),
        omitted=_sample(combined.findings.omitted_keys if omitted else combined.findings.applied.skipped_keys),
        recounted=_sample(combined.findings.applied.uncounted_keys),
        auth_disabled=combined.findings.auth_disabled,
    )


def _sample(affected: Collection[bytes]) -> KeySample:
    names = (name.title if (name := keys.parse(key)) else repr(key)[2:-1] for key in sorted(affected)[:_MAX_NAMES])
    return KeySample(count=len(affected), names=tuple(name[:300] for name in names))
