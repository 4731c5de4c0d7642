"""Weaken a verdict by what the manifests in the backup stores show, even if no backup could be opened."""

from collections.abc import Iterator, Sequence
from typing import Literal

from requorum.base.messages import rival_timelines, unsigned
from requorum.base.messages.long_lists import abridged
from requorum.base.shell import shellwords
from requorum.survey.evidence import source_ids
from requorum.survey.evidence.model import Survey, Unknown
from requorum.survey.evidence.stores import (
    ArchivedWal,
    BackupElsewhere,
    MissedBackup,
    StoreProblem,
    archive_path,
    id_in,
)
from requorum.verdict.codes import Reason
from requorum.verdict.model import Finding, Source, Verdict
from requorum.verdict.recovery.candidates import Candidate

ACCEPT = "if this is a new cluster on purpose, run `requorum backup create --new-cluster` while it serves"
_GapCode = Literal[
    "store-not-read",
    "backup-skipped",
    "backup-other-cluster",
    "wal-archive-gap",
    "wal-archive-not-read",
    "objects-unsigned",
]


def findings(survey: Survey, known: Sequence[Finding]) -> Iterator[Finding]:
    """Yield the findings about the stores. ``known`` has those about the snapshots that were read."""
    for code, subject, text in gaps(survey):
        yield Finding(code=code, level="warning", subject=subject, text=text)
    if rivals := survey.stores.timelines:
        text, fix = rival_timelines.describe(rivals), rival_timelines.SETTLE
        yield Finding(code="timelines-undecided", level="warning", subject="cluster", text=text, fix=fix)
    if (latest := survey.stores.elsewhere) and latest.moved:
        text = f"{describe_elsewhere(latest)}; to move it back, stop it there and run `requorum restore latest --move`"
        yield Finding(code="cluster-moved", level="danger", subject="cluster", text=text)
    if backup := missed(survey, known):
        command = shellwords.requorum("restore", *backup.restore_args)
        accept = f"; {ACCEPT}" if backup.undecided else ""
        yield Finding(
            code="backup-not-on-disks",
            level="danger" if backup.is_danger else "warning",
            subject="cluster",
            text=f"{describe(backup)}; to go back to it, run `{command}`{accept}",
        )


def gaps(survey: Survey) -> Iterator[tuple[_GapCode, str, str]]:
    """Yield the code, subject and text of each reason why the stores may have better data than the survey read."""
    for store in survey.stores.failures:
        yield "store-not-read", store.subject, f"cannot read the backup store, which may have newer data: {store.text}"
    for backup in _skipped(survey):
        yield "backup-skipped", backup.subject, f"the backup was skipped: {backup.text}"
    if survey.stores.unsigned:
        yield "objects-unsigned", "cluster", unsigned.describe(survey.stores.unsigned)
    for archive in survey.stores.archives:
        if archive.unread:
            yield "wal-archive-not-read", archive.backup, f"cannot open the WAL archive after it: {archive.problem}"
        elif archive.problem:
            yield "wal-archive-gap", archive.backup, describe_gap(archive)
    if survey.stores.others:
        yield "backup-other-cluster", "cluster", _describe_others(survey)


def _describe_others(survey: Survey) -> str:
    """Say which backups were not matched to the cluster. A restore needs the data dir of every member."""
    others = abridged(survey.stores.others)
    unknown = [it.name for it in survey.members if it.reachable and not (it.absent or it.data_dir)]
    if unknown:
        return (
            f"backups that could not be matched to this cluster are not used ({others}); no backup can be restored "
            f"while the data dir of {abridged(unknown)} is unknown, so fix that and run `requorum survey --verify`"
        )
    command = shellwords.requorum("restore", *other_backup(survey))
    text = f"backups with another name or other peer URLs are not used ({others})"
    return f"{text}; if they are this cluster's, run `{command}`"


def describe_gap(archive: ArchivedWal) -> str:
    """Say why the replay of the WAL archive ends early."""
    return f"the replay of the WAL archive ends at entry {archive.last}: {archive.problem}"


def kept_until(survey: Survey, candidate: Candidate) -> str:
    """Return the time before which a candidate has every acknowledged write, if it reaches the WAL archive's end."""
    for archive in sorted(survey.stores.archives, key=lambda it: -it.last) if not candidate.last_resort else ():
        is_base = candidate.base is not None and archive.path == archive_path(candidate.base.db.path, archive.last)
        reached = max(candidate.end.to_index, candidate.base.db.consistent_index if candidate.base else 0)
        # Entries from a member's WAL count only if the archive has the same ones.
        same = {
            archive.path,
            *(name for copy in survey.wal_copies if copy.path == archive.path for name in copy.agrees_with),
        }
        origins = {piece.member for piece in candidate.pieces if piece.proven}
        continues = origins & same if candidate.pieces else is_base and not candidate.salvage
        if continues and all(piece.proven for piece in candidate.pieces) and reached >= archive.last:
            return archive.complete_at
    return ""


def other_backup(survey: Survey) -> tuple[str, ...]:
    """Return how a restore names the backup with another name or other peer URLs. There must be one."""
    others = survey.stores.others
    # The full NAME/ID would skip the check that protects hosts with data of their own.
    return survey.stores.other_selector or (id_in(others[0]) if len(others) == 1 else "NAME/latest",)


def describe_elsewhere(latest: BackupElsewhere) -> str:
    """Say why the latest backup is not one of those from these hosts."""
    hosts = abridged(latest.hosts)
    if latest.moved:
        return f"the cluster has moved to {hosts}, and its latest backup there is {latest.path}"
    return f"these hosts had only a copy of the cluster on {hosts}, whose latest backup is {latest.path}"


def must_restore_elsewhere(survey: Survey, sources: Sequence[Source]) -> bool:
    """Return whether a recovery from these hosts' own data could pass over the cluster's data at other addresses.

    Unless a move is recorded, the disks are as good as any other branch. Only their backups are not.
    """
    evidence = survey.stores
    from_backup = not sources or (sources[0].db_origin == "stored-backup" and not sources[0].loss.known)
    if evidence.elsewhere and evidence.elsewhere.moved:
        return True
    return from_backup and bool(evidence.undecided or evidence.elsewhere)


def _skipped(survey: Survey) -> list[StoreProblem]:
    """Return the backups without a readable manifest, except those whose snapshot was read anyway."""
    read = {snapshot.path for snapshot in survey.snapshots if snapshot.readable_db}
    return [backup for backup in survey.stores.damaged if backup.subject not in read]


def unread(survey: Survey) -> list[str]:
    """Describe each store, and each backup without a manifest, that was neither read nor found to be unusable."""
    tried = {snapshot.path for snapshot in survey.snapshots}
    not_downloaded = any(isinstance(item.db, Unknown) and item.db.code == "store-failed" for item in survey.snapshots)
    problems = [store for store in survey.stores.failures if not_downloaded or not store.listed]
    problems += [backup for backup in survey.stores.damaged if backup.subject not in tried]
    archives = [
        f"the WAL archive after {item.backup}: {item.problem}" for item in survey.stores.archives if item.unread
    ]
    return [*(f"{problem.subject}: {problem.text}" for problem in problems), *archives]


def may_have_restarted_empty(survey: Survey, verdict: Verdict) -> bool:
    """Return whether the disks begin with a bootstrap, and a store that was not read may show an earlier cluster."""
    return verdict.since is not None and verdict.since.kind == "created" and bool(unread(survey))


def missed(survey: Survey, known: Sequence[Finding]) -> MissedBackup | None:
    """Return the backup with writes that the disks lack, unless its records turned out to be in a member's WAL."""
    if (backup := survey.stores.missed) is None:
        return None
    if backup.archived and not backup.wiped:
        return backup
    members = {member.name for member in survey.members}  # a fit with the archive or a copy says nothing of the disks
    fits = [fit for fit in survey.fits if fit.base == source_ids.of_snapshot(backup.path) and fit.follows in members]
    in_wal = any(fit.kind == "proven" for fit in fits)
    return None if in_wal and not _continues_disks(backup, known) else backup


def _continues_disks(backup: MissedBackup, known: Sequence[Finding]) -> bool:
    return any((item.code, item.subject) == ("snapshot-ahead", backup.path) for item in known)


def describe(backup: MissedBackup) -> str:
    """Say why the disks lack a backup's writes."""
    name = f"{'the WAL archive of ' if backup.archived else ''}backup {backup.path} (revision {backup.revision})"
    if backup.undecided and not backup.wiped:
        return f"the cluster was found to have diverged from {name}"
    return f"the cluster was bootstrapped empty after {name}" if backup.wiped else f"{name} is ahead of every disk"


def doubt(backup: MissedBackup) -> Reason[Literal["snapshot-ahead"]]:
    """Return the reason why the disks cannot bound the loss."""
    return Reason("snapshot-ahead", describe(backup))


def question(survey: Survey, known: Sequence[Finding], sources: Sequence[Source]) -> str:
    """Return why the operator must choose between a stored backup and other data, or an empty string."""
    if not sources:
        return ""
    if must_restore_elsewhere(survey, sources):
        latest = survey.stores.elsewhere
        return describe_elsewhere(latest) if latest else rival_timelines.describe(survey.stores.timelines)
    best, backup = sources[0], missed(survey, known)
    if backup and backup.is_danger and (text := _ask_about_missed(survey, backup, known, best)):
        return text
    if survey.stores.rivals and best.db_origin == "stored-backup" and not best.loss.known:
        return f"the stores have backups of different Kubernetes clusters: {abridged(survey.stores.rivals)}"
    return ""


def _ask_about_missed(survey: Survey, backup: MissedBackup, known: Sequence[Finding], best: Source) -> str:
    """Return why the operator must choose between a missed backup and the best source, or an empty string."""
    db = next((snapshot.db for snapshot in survey.snapshots if snapshot.path == backup.path), None)
    if backup.archive_is_ahead:
        if best.loss.kept_until:
            return ""
        problems = [db.unknown] if isinstance(db, Unknown) else unread(survey)
        return "; ".join([describe(backup), *problems])
    if isinstance(db, Unknown):
        if db.code == "archive-damaged" and best.from_snapshot:
            return ""
        return f"{describe(backup)}, but cannot be opened: {db.unknown}"
    has_writes = any(member.known_log and not member.known_log.blank for member in survey.members)
    new_writes = (backup.wiped or backup.undecided) and has_writes
    if new_writes or not _continues_disks(backup, known):
        return describe(backup)
    return ""


def unread_reason(survey: Survey) -> Reason[Literal["not disks"]] | None:
    """Return why a survey without a source must not conclude that the data is gone, or None."""
    if survey.stores.skipped:
        return Reason(
            "not disks",
            "no usable data was found on the disks, but the backup stores may have some; run `requorum survey` to "
            "search them, or `requorum restore latest --dry-run` to preview a restore",
        )
    texts = [text if subject == "cluster" else f"{subject}: {text}" for _, subject, text in gaps(survey)]
    texts += [describe_elsewhere(latest) for latest in filter(None, [survey.stores.elsewhere])]
    return Reason("not disks", f"no usable data was found so far; {'; '.join(texts[:3])}") if texts else None
