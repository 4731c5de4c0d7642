"""Released functions that take the operator's choices one by one. ``names`` serves each under its old path."""

import datetime
import math
from collections.abc import Callable, Iterator, Sequence

from requorum.features.power.commands.shutdown import plan_clusters
from requorum.features.restore.restore import Request, plan_request
from requorum.features.restore.restore_backup import Choice, choose_backup
from requorum.operations.fence import lift_fences
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.multi_cluster import recover_clusters
from requorum.operations.operator import Operator
from requorum.operations.plan import find_obstacle, plan_from_survey, survey_as_chosen
from requorum.operations.replace import preview
from requorum.operations.undo import recover_set_aside
from requorum.plans.choices import Choices
from requorum.plans.model import PowerSettings, Purpose
from requorum.reports.plan import PlanReport
from requorum.reports.runs import Fences, Recovery
from requorum.reports.survey import SurveyAndVerdict
from requorum.survey.evidence.store_search import StoreSearch


def survey_for_plan(
    world: ClusterAccess,
    snapshots: Sequence[str],
    powered_off: Sequence[str],
    without: Sequence[str],
    seen_revision: int,
    source: str = "",
    stores: StoreSearch | bool = True,
    *,
    salvage: bool = False,
) -> tuple[SurveyAndVerdict, tuple[str, ...]]:
    """Call :func:`survey_as_chosen`. Return the survey with its verdict, and the members that ``without`` names."""
    choices = Choices(
        snapshots=tuple(snapshots),
        powered_off=tuple(powered_off),
        without=tuple(without),
        seen_revision=seen_revision,
        source=source,
    )
    judged, choices = survey_as_chosen(world, choices, stores=stores, salvage=salvage)
    return judged, choices.without


def plan_from_verdict(
    world: ClusterAccess,
    judged: SurveyAndVerdict,
    *,
    powered_off: Sequence[str],
    without: Sequence[str] = (),
    source: str = "",
    renew_certificates: bool = False,
    change_address: Sequence[str] = (),
    snapshots: Sequence[str] = (),
    drop_leased_keys: bool = False,
    repair_files: bool = False,
) -> PlanReport:
    """Call :func:`plan_from_survey`."""
    choices = Choices(
        snapshots=tuple(snapshots),
        source=source,
        powered_off=tuple(powered_off),
        without=tuple(without),
        renew_certificates=renew_certificates,
        change_address=tuple(change_address),
        drop_leased_keys=drop_leased_keys,
        repair_files=repair_files,
    )
    return plan_from_survey(world, judged, choices)


def recovery_obstacle(world: ClusterAccess, judged: SurveyAndVerdict, powered_off: Sequence[str] = ()) -> str:
    """Call :func:`find_obstacle`."""
    return find_obstacle(world, judged, Choices(powered_off=tuple(powered_off)))


def recover_all(
    worlds: Sequence[ClusterAccess],
    operator: Operator,
    *,
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    tell: Callable[[str], object] = str,
    drop_leased_keys: bool = False,
) -> Iterator[Recovery]:
    """Call :func:`recover_clusters`."""
    choices = Choices(powered_off=tuple(powered_off), without=tuple(without), drop_leased_keys=drop_leased_keys)
    yield from recover_clusters(worlds, operator, choices, tell)


def plan_replacement(world: ClusterAccess, name: str, *, on: str = "", powered_off: Sequence[str] = ()) -> PlanReport:
    """Call :func:`preview`."""
    return preview(world, name, Choices(powered_off=tuple(powered_off)), on=on)


def lift(
    world: ClusterAccess, *, powered_off: Sequence[str] = (), run: str = "", options: Sequence[str] = ()
) -> Fences:
    """Call :func:`lift_fences`."""
    return lift_fences(world, Choices(powered_off=tuple(powered_off)), run=run, options=options)


def undo_rollback(
    run: str, at: HostSelection, operator: Operator, *, powered_off: Sequence[str] = (), again: Sequence[str] = ()
) -> Recovery:
    """Call :func:`recover_set_aside`."""
    return recover_set_aside(run, at, operator, Choices(powered_off=tuple(powered_off)), again=again)


def plan_restore(
    world: ClusterAccess,
    snapshot: str,
    *,
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    seen_revision: int = 0,
    at: int | None = None,
    from_other_cluster: bool = False,
    replace_keys: bool = False,
    at_time: float | None = None,
    drop_leased_keys: bool = False,
    timeline: str = "",
    purpose: Purpose = "",
    with_controllers: bool = False,
) -> PlanReport:
    """Call :func:`plan_request`."""
    choices = Choices(
        powered_off=tuple(powered_off),
        without=tuple(without),
        seen_revision=seen_revision,
        drop_leased_keys=drop_leased_keys,
    )
    request = Request(
        snapshot=snapshot,
        choices=choices,
        at=at,
        at_time=at_time,
        from_other_cluster=from_other_cluster,
        replace_keys=replace_keys,
        timeline=timeline,
        purpose=purpose,
        with_controllers=with_controllers,
    )
    return plan_request(world, request)


def choose(
    world: ClusterAccess, text: str, powered_off: Sequence[str], timeline: str = "", purpose: str = ""
) -> Choice | None:
    """Call :func:`choose_backup`."""
    return choose_backup(world, text, Choices(powered_off=tuple(powered_off)), timeline, purpose)


def plan_shutdown(
    at: HostSelection,
    worlds: Sequence[ClusterAccess],
    wanted: PowerSettings,
    *,
    back_by: datetime.date | None = None,
    powered_off: Sequence[str] = (),
    within: float = math.inf,
    take_over: bool = False,
    gate_name: Callable[[str], object] = str,
) -> list[tuple[ClusterAccess, PlanReport]]:
    """Call :func:`plan_clusters`."""
    choices = Choices(powered_off=tuple(powered_off))
    return plan_clusters(
        at, worlds, wanted, choices, back_by=back_by, within=within, take_over=take_over, gate_name=gate_name
    )
