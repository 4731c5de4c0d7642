"""Decide what to delete from a store, or refuse, without I/O."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from requorum.base.errors import Refused
from requorum.base.messages import rival_timelines, unsigned
from requorum.base.messages.long_lists import abridged
from requorum.features.backups import retention, selection, unfinished
from requorum.features.backups.archive import layout, upkeep
from requorum.features.backups.archive.layout import Period, Series, Span
from requorum.features.backups.archive.upkeep import Expiry
from requorum.features.backups.catalog import Entry, StoredBackup
from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines import ownership, records
from requorum.features.backups.timelines.history import History
from requorum.inventory.backups import Retention
from requorum.reports.backup_manifest import Manifest
from requorum.reports.backup_prune import PruneReason
from requorum.survey.evidence.backup_ids import id_time
from requorum.survey.evidence.cluster_identity import ClusterIdentity

CLUSTER_HINT = "name any backup of the cluster to prune with `--cluster-of ID`; `requorum backup list` shows the IDs"

_DUE = ("expired", "abandoned")


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """What to prune.

    - ``is_ours``: whether a backup may be of the cluster to prune.
    - ``hosts``: that cluster, if it is known. Another branch of it is not pruned.
    - ``uploaded``: the ID of the backup that the caller has just uploaded, if any.
    - ``failed_store``: a selected store that this machine's last upload did not reach, if any.
    - ``keep_archive``: how far back in seconds the WAL archive stays restorable. With 0, no backup is kept for it.
    """

    cluster: str
    keep: Retention
    is_ours: Callable[[Manifest], bool]
    hosts: ClusterIdentity | None = None
    uploaded: str = ""
    failed_store: str = ""
    ignore_failed_upload: bool = False
    keep_archive: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class PrunePlan:
    """The reasons for each ID, the backups to delete in order, and the backup that must be intact first."""

    reasons: dict[str, tuple[PruneReason, ...]]
    due: tuple[StoredBackup, ...]
    anchor: Backup | None
    archive: Expiry = field(default_factory=Expiry)


def plan(copies: Sequence[StoredBackup], request: Request, now: float, spans: Sequence[Span] = ()) -> PrunePlan:
    """Plan without timeline records. This is the released form of :func:`plan_for`."""
    return plan_for(History(copies, spans, (), now), request, now)


def plan_for(history: History, request: Request, now: float, diverged: Sequence[Series] = ()) -> PrunePlan:
    """Plan the pruning of one cluster's directory in one store. Raises Refused.

    ``diverged`` is described in :meth:`History.before_wipes`.
    """
    copies, readable, spans = history.copies, history.backups, history.spans
    _require_readable_records(history)
    ours = _own_backups(history, request)
    decision = retention.decide(ours, request.keep, now)
    reasons: dict[str, tuple[PruneReason, ...]] = {}
    for backup in readable:
        reasons[backup.id] = ("other-cluster",)
    for backup in ours:
        reasons[backup.id] = decision.kept.get(backup.id, ("expired",))
    for name in upkeep.needed_bases(history.periods(ours), request.keep_archive, now) if request.keep_archive else ():
        reasons[name] = (*decision.kept.get(name, ()), "archive")
    latest, before_wipes = [backup for backup in ours if backup.usable][:1], history.before_wipes(diverged)
    # The policy goes by dates. After a rollback, or with a wrong clock, the latest backup does not have the last one.
    _keep(reasons, latest, "last")
    _keep(reasons, before_wipes, "before-reset")
    for copy in copies:
        if copy.entry.complete:
            reasons.setdefault(copy.entry.id, ("unsigned" if copy.entry.unsigned else "unreadable",))
    incomplete = [copy.entry for copy in copies if not copy.entry.complete and unfinished.own_files(copy.entry)]
    _require_good_upload(incomplete, ours, decision.newest, request, now)
    shared = len(ours) < len(readable)  # nothing tells whose upload it was
    for entry in incomplete:
        abandoned = decision.newest and not shared and unfinished.is_abandoned(entry, decision.newest, now)
        reasons[entry.id] = ("abandoned" if abandoned else "incomplete",)
    for entry in (copy.entry for copy in copies if copy.entry.pinned and copy.entry.id in reasons):
        marks: dict[PruneReason, bool] = {"pinned": entry.has_own_pin, "held": bool(entry.held_by)}
        reasons[entry.id] = (*filter(marks.get, marks), *(reason for reason in reasons[entry.id] if reason not in _DUE))
    due = tuple(copy for copy in reversed(copies) if reasons.get(copy.entry.id, ("",))[0] in _DUE)
    if due and not decision.anchor:
        raise Refused("every recent backup is damaged", code="prune-unsafe", hint="run `requorum backup create`")
    kept = [backup for backup in ours if reasons[backup.id][0] not in _DUE]
    if any(reason in (("unreadable",), ("unsigned",)) for reason in reasons.values()):
        spans = ()  # that backup may be the base of any entries
    needed = (*latest, *before_wipes, *(backup for backup in ours if "held" in reasons[backup.id]))
    always = [Period(span, (backup,)) for backup in needed for span in history.spans_with(backup)]
    others = [backup for backup in readable if backup not in ours]
    archive = upkeep.plan_expiry(spans, history.periods(kept), always, others, request.keep_archive, now)
    return PrunePlan(reasons=reasons, due=due, anchor=decision.anchor, archive=archive)


def _keep(reasons: dict[str, tuple[PruneReason, ...]], backups: Sequence[Backup], reason: PruneReason) -> None:
    reasons.update({backup.id: (reason,) for backup in backups if reasons[backup.id] == ("expired",)})


def _require_readable_records(history: History) -> None:
    # A genuine record or shipment that has lost its signature may be the only reason to keep a backup.
    if keys := [key for key in history.unsigned if key.split("/")[1] in (layout.DIRECTORY, records.DIRECTORY)]:
        raise Refused(
            f"objects in {abridged(unsigned.directories(keys))} have no valid signature, so any backup may be needed",
            code="prune-unsafe",
            hint=unsigned.ADVICE,
        )
    if history.problems:
        raise Refused(
            f"a timeline record cannot be read, so any backup may be the last one before a wipe: {history.problems[0]}",
            code="prune-unsafe",
            hint="put back a copy of that file; or pin the backups that you need with `requorum backup pin ID`, and "
            "move the file out of the store",
        )


def _own_backups(history: History, request: Request) -> list[Backup]:
    branch = ownership.seen_from(history, request.hosts)
    if branch is history:
        choice = ownership.choose(history, request.hosts)
        if choice.undecided:
            raise Refused(rival_timelines.describe(choice.rivals), code="prune-unsafe", hint=CLUSTER_HINT)
        branch = choice.history
    backups = branch.backups
    ours = [backup for backup in backups if request.is_ours(backup.manifest)]
    if backups and not ours:
        raise Refused(
            f"the backups named {request.cluster} are of another cluster", code="prune-unsafe", hint=CLUSTER_HINT
        )

    def belongs(backup: Backup) -> bool:
        if not history.same_cluster(backup, ours[0]):
            return backup in ours and not (ours[0].replaces(backup) or history.outranks(ours[0], backup))
        return backup in ours or history.outranks(ours[0], backup) or history.outranks(backup, ours[0])

    ours = [*filter(belongs, backups)] if ours else []
    if other := next((backup for backup in ours if not history.same_cluster(backup, ours[0])), None):
        raise Refused(
            f"{ours[0].id} and {other.id} are of different clusters that are both named {request.cluster}",
            code="prune-unsafe",
            hint=CLUSTER_HINT,
        )
    return ours


def _require_good_upload(
    incomplete: Sequence[Entry], ours: Sequence[Backup], newest: Backup | None, request: Request, now: float
) -> None:
    if request.ignore_failed_upload:
        return
    failed = [entry.id for entry in incomplete if newest and unfinished.is_upload_after(entry, newest)]
    if request.uploaded:  # an upload that is dated in the future did not follow this one
        failed = [name for name in failed if id_time(name) <= now + selection.SKEW]
        if not any(backup.id == request.uploaded and backup.usable for backup in ours):
            failed = [request.uploaded]
    if failed or request.failed_store:
        raise Refused(
            f"the upload of {failed[0]} failed or is still running"
            if failed
            else f"not pruned, because this machine's last upload failed, to the store {request.failed_store}",
            code="prune-unsafe",
            hint="run `requorum backup create` first; if the store is full, prune with `--ignore-failed-upload`",
        )
