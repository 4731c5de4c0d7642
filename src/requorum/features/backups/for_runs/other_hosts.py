"""Find out whether a restore goes onto other hosts, ask whether that is a move or a drill, and report a drill."""

from dataclasses import dataclass, replace

from requorum.base.messages.long_lists import abridged
from requorum.features.backups.reading.stored import StoredBackups
from requorum.features.backups.timelines import ownership
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.plans import purposes, restore
from requorum.plans.model import Plan
from requorum.reports.contents import Kept
from requorum.reports.plan import PlanReport
from requorum.reports.runs import DrillResult, Recovery
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.engine import runbook
from requorum.survey.datafiles.files import files_of
from requorum.survey.evidence import identity
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.evidence.stores import id_in
from requorum.survey.snapshots.disks import Disks


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """Where the data to restore is from.

    - ``urls``: the peer URLs of its cluster, unless that is the one on these hosts.
    - ``timeline``: that cluster's latest timeline in the stores, if it is known. It reaches ``revision``.
    - ``may_replace``: whether the hosts' data has other peer URLs, but is only a drill, a copy or another state of it.
    - ``is_on_hosts``: whether the hosts have a timeline of that cluster which may be alive, whatever the ``urls``.
    """

    urls: tuple[str, ...] = ()
    timeline: str = ""
    revision: int = 0
    may_replace: bool = False
    is_on_hosts: bool = False


def find_origin(access: ClusterAccess, judged: SurveyAndVerdict, location: str, search: StoreSearch | None) -> Origin:
    """Relate the snapshot at ``location`` to the hosts. ``search`` is given for a stored backup. Raises RequorumError."""
    if not location:
        return Origin()
    disks, is_drill = Disks.of(judged.survey.members), purposes.holds_drill(judged.survey)
    history = StoredBackups(search, files_of(access.connections)).seen_from(disks).whole if search else None
    if history and (backup := history.backup(id_in(location))):
        current = ownership.current_elsewhere(history, disks.identity, backup)
        own = [it for it in history.backups if disks.identity.same_cluster(it.manifest.identity)]
        is_related = any(history.same_cluster(backup, it) for it in own)
        is_superseded = ownership.is_superseded(history, disks.identity)
        is_spare = is_related and (current is None or is_superseded)
        urls = sorted(current.manifest.identity.peer_urls) if current else []
        is_at_stake = identity.has_data(judged.survey.members) and disks.identity.differs_from(backup.manifest.identity)
        timeline = history.lineage.timeline_of(current) if current else ""
        return Origin(
            urls=(*urls,),
            timeline=timeline,
            revision=history.revision_of(timeline) if timeline else 0,
            may_replace=is_at_stake and (is_drill or is_spare),
            is_on_hosts=is_related and not is_superseded,
        )
    db = restore.usable_snapshot(judged.survey, judged.verdict, location).readable_db
    assert db is not None
    theirs = identity.of_db(db)
    urls = sorted(theirs.peer_urls) if disks.identity.differs_from(theirs) else []
    return Origin(urls=(*urls,), may_replace=is_drill and bool(urls))


def ask_for_purpose(access: ClusterAccess, planned: PlanReport, operator: Operator) -> PlanReport:
    """Return the plan as a move or a drill, if it goes onto other hosts and somebody can say which it is."""
    chosen = planned.plan.restore
    if not (chosen and chosen.other_hosts) or chosen.purpose:
        return planned
    if operator.yes or not (operator.attended and operator.ask_yes_no):
        return planned
    access.where.tell(
        f"The data is from the cluster at {abridged(chosen.other_hosts)}. In a move, these hosts replace that cluster. "
        "A drill only tests the restore."
    )
    is_move = operator.ask_yes_no("Is this a move? Answer no for a drill.")
    plan = purposes.declare(planned.plan, planned.survey, chosen.other_hosts, "move" if is_move else "drill")
    stores = [store.url for store in access.inventory.backups.stores]
    others = [note for note in planned.notes if note not in purposes.backup_notes(planned.plan, stores)]
    return replace(planned, plan=runbook.with_commands(plan), notes=(*purposes.backup_notes(plan, stores), *others))


def drill_result(report: Recovery, plan: Plan, seconds: float, kept: Kept | None = None) -> DrillResult:
    """Say what a drill has restored, and how long that took."""
    assert plan.source
    revision = report.restore.at.revision if report.restore and report.restore.at else plan.source.revision
    return DrillResult(revision=revision, kept=kept, seconds=round(seconds, 1), stopped=purposes.held_programs(plan))
