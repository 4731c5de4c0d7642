"""Find the stored backup that ``[NAME/]latest`` or ``[NAME/]ID`` names. Every command uses the same rule."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.base.errors import UsageError
from requorum.base.messages import unsigned
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason
from requorum.features.backups.reading import stored
from requorum.features.backups.reading.stored import StoredBackups
from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines import ownership
from requorum.hosts.location import Location
from requorum.runs.state import journal as journals
from requorum.runs.state import own_restores
from requorum.runs.state.journal import Journal
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence import identity
from requorum.survey.evidence.backup_ids import LATEST, matches
from requorum.survey.evidence.bases import skipped_warning
from requorum.survey.evidence.cluster_identity import parse_id
from requorum.survey.evidence.model import SnapshotEvidence, Unknown
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.evidence.stores import cluster_in, id_in
from requorum.survey.kubernetes import cluster_uid
from requorum.survey.snapshots.candidates import BackupReader

_DAMAGE = ("archive-damaged", "archive-truncated", "invalid", "empty")


@dataclass(frozen=True, slots=True)
class Named:
    """A backup's ``NAME/ID``, or "" if none is usable, and what the operator should know about the choice."""

    path: str
    caveats: tuple[Reason, ...] = ()


def resolve(files: DataFiles, search: StoreSearch, text: str) -> Named:
    """Return the backup that ``text`` names, for a command that only reads it. Raises UsageError or Refused.

    If ``search`` has no name, the backups of every cluster are considered.
    """
    name, _, wanted = text.rpartition("/")
    stores = files.stores(search.stores)
    names = [name or search.name] if name or search.name else sorted({*map(cluster_in, stores.all_paths())})
    undone = tuple(own_restores.rolled_back_clusters(journals.every_run()))
    lists = [StoredBackups(replace(search, name=item, rolled_back=undone), files) for item in names]
    if wanted == LATEST:
        results = [_latest_anywhere(files, listed) for listed in lists]
    else:
        results = [Named(path) for listed in lists[:1] for path in by_id(listed, wanted, anywhere=not name)]
    problems = [search.problem] if search.problem else []
    problems += [f"cannot read {store.subject}: {store.text}" for store in stores.failures]
    left_out = [it for listed in lists if wanted == LATEST for it in unsigned.warnings(listed.history.unsigned)]
    found = [result for result in results if result.path]
    if len(found) > 1:
        paths = abridged([result.path for result in found])
        raise UsageError(f"{text} matches {len(found)} backups ({paths})", hint="name one in full")
    if not found:
        problems += [reason.text for reason in left_out]
        problems += [caveat.text for result in results for caveat in result.caveats][:3]
        hint = "run `requorum backup list` to see the backups, or add `--store URL` to look elsewhere"
        if text.isdigit():
            hint += "; a revision is not a source, but `requorum history live` lists the changes by revision"
        raise UsageError("; ".join([f"{text}: no such file on this machine, and no such backup", *problems]), hint=hint)
    unread = (Reason(code="backup-skipped", text=problem) for problem in problems)
    trust = [] if stores.vouches_for(found[0].path) else [unsigned.named(found[0].path)]
    return Named(found[0].path, (*found[0].caveats, *unread, *left_out, *trust))


def _latest_anywhere(files: DataFiles, listed: StoredBackups) -> Named:
    choice = ownership.choose(listed.whole, None)
    choice.require_decided()
    named = latest(files, listed.limited_to(choice.history), choice.history.backups)
    return replace(named, caveats=(*named.caveats, *choice.warnings))


def by_id(listed: StoredBackups, name: str, *, anywhere: bool) -> list[str]:
    """Return the backups whose ID ``name`` matches. With ``anywhere``, try the other clusters' if there is none."""

    def matching(paths: set[str]) -> list[str]:
        return sorted(path for path in paths if matches(id_in(path), name))

    return matching(listed.paths) or (matching(listed.stores.all_paths()) if anywhere else [])


def latest(files: DataFiles, listed: StoredBackups, ours: Sequence[Backup]) -> Named:
    """Return the newest of ``ours`` that is not damaged, or a newer snapshot of that cluster without a manifest.

    A backup that only needs a key or a working store is never skipped. This machine's run records show which backups
    only repeat the data that a run restored.
    """
    reader, runs = BackupReader(files=files, in_full=True), journals.every_run()
    newest = stored.path_of(ours[0]) if ours else ""
    warnings = _given_up(listed, ours, runs)
    for path in listed.bare_snapshots(newest):
        snapshot = reader.read_one(Location("", path))
        if _is_damaged(snapshot):
            warnings.append(skipped_warning(snapshot))
        elif ours and _is_of_other_cluster(files, snapshot, ours[0]):
            warnings.append(Reason(code="latest-uncertain", text=f"{path} is newer, but is of another cluster"))
        else:
            text = f"{path} has no readable manifest, so only the checksums in its snapshot were verified"
            return Named(path, (*warnings, Reason(code="backup-incomplete", subject=path, text=text)))
        reader.release(Location("", path))
    chosen, doubts = "", []
    for position, backup in enumerate(ours):
        snapshot = reader.read_one(Location("", stored.path_of(backup)))
        if not _is_damaged(snapshot):
            chosen = snapshot.path
            doubts = listed.history.doubts(ours[position:]) or _passed_over(
                [it for it in ours[position:] if not listed.history.is_given_up(it)], runs
            )
            if not listed.history.same_cluster(listed.backups[0], backup):
                doubts.append(f"{stored.path_of(listed.backups[0])} is newer, but is of another cluster")
            break
        warnings.append(skipped_warning(snapshot))
        reader.release(Location("", snapshot.path))
    warnings += [
        Reason(code="backup-skipped", subject=item.subject, text=f"{item.subject} was skipped: {item.text}")
        for item in listed.without_manifest(chosen)
        if all(item.subject != warning.subject for warning in warnings)
    ]
    return Named(chosen, (*warnings, *(Reason(code="latest-uncertain", text=text) for text in doubts)))


def _given_up(listed: StoredBackups, ours: Sequence[Backup], runs: Sequence[Journal]) -> list[Reason]:
    """Warn if the backup with the last date is skipped, because of a rollback or a wipe."""
    history, newest = listed.history, max(ours, key=lambda backup: backup.date, default=None)
    if newest is None or not history.is_given_up(newest) or history.is_given_up(ours[0]):
        return []
    event = history.lineage.rolled_back.get(history.lineage.timeline_of(newest))
    run = own_restores.rolled_back_clusters(runs).get(parse_id(newest.manifest.cluster_id), event and event.record.run)
    cause = f"the rollback of run {run} set aside" if run else "a rollback set aside"
    if not run and (not event or event.record.timeline != newest.manifest.cluster_id):
        cause = "a wipe had emptied"
    path = stored.path_of(newest)
    return [
        Reason(
            code="backup-skipped", subject=path, text=f"{path} was skipped: {cause} the cluster that it was taken from"
        )
    ]


def _passed_over(backups: Sequence[Backup], runs: Sequence[Journal]) -> list[str]:
    """Warn if the first backup is the only one since a run, and the run went back past the second."""
    if len(backups) < 2 or backups[0].manifest.cluster_id == backups[1].manifest.cluster_id:
        return []
    first, earlier = backups[:2]
    return [
        f"latest is {first.id}, the backup after run {plan.run}, which went back to revision {plan.source.revision}; "
        f"the newest backup from before that run is {earlier.id} (revision {earlier.manifest.revision})"
        for plan in (run.plan for run in runs)
        if plan.source and plan.source.revision < earlier.manifest.revision
        if own_restores.built_cluster_id(plan) == parse_id(first.manifest.cluster_id)
    ]


def _is_damaged(snapshot: SnapshotEvidence) -> bool:
    """Return whether a backup is known to be unusable, rather than lacking a key or a working store."""
    return snapshot.db.code in _DAMAGE if isinstance(snapshot.db, Unknown) else not snapshot.db.sound


def _is_of_other_cluster(files: DataFiles, snapshot: SnapshotEvidence, known: Backup) -> bool:
    if not snapshot.sound_db:
        return False
    uid = cluster_uid.read(files.local_path(files.host(""), snapshot.path))
    return known.manifest.identity.differs_from(replace(identity.of_db(snapshot.sound_db), kubernetes_uid=uid))
