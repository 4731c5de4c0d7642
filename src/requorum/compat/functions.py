"""Released functions that requorum itself no longer calls. ``names`` serves each under its old path."""

import datetime
from collections.abc import Sequence

from requorum.base.messages.reasons import Reason
from requorum.deployments.config import MemberConfig
from requorum.deployments.values import Deployment
from requorum.features.backups.commands.admission import admit, observe
from requorum.features.backups.commands.members import Member
from requorum.features.backups.stores.base import Store
from requorum.features.power.commands.shutdown_checks import check_cluster, check_workers
from requorum.hosts.connection import Connection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.inventory.inventory import Host
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.plans.guidance.actions import Situation
from requorum.plans.guidance.next_step import next_action
from requorum.plans.model import PowerSettings
from requorum.reports.backup_manifest import Manifest
from requorum.reports.rebuild import DistributionRestore
from requorum.survey.evidence.model import Survey
from requorum.survey.member import locating
from requorum.verdict.model import Verdict


def require_own(
    store: Store, ours: Manifest, source: Member, *, running: bool = True, new_cluster: bool = False
) -> str:
    """Return the ``reset_time`` for a new backup. This is the released form of :func:`admit`."""
    return admit(store, observe(ours, source, running=running), None, new_cluster=new_cluster).reset_time


def find_member(connection: Connection, host: Host) -> tuple[Deployment, MemberConfig] | None:
    """Return the deployment and configuration of a host's member, or None."""
    member = locating.locate(connection, host)
    return (member.deployment, member.config) if member and member.deployment else None


def check_workers_as_text(at: HostSelection, wanted: PowerSettings, back_by: datetime.date | None) -> list[str]:
    """Return the reasons not to shut down the workers (see :func:`check_workers`) as plain strings."""
    return [reason.text for reason in check_workers(at, wanted, back_by)]


def check_cluster_as_text(
    world: ClusterAccess, survey: Survey, wanted: PowerSettings, back_by: datetime.date | None
) -> tuple[list[str], list[str], bool]:
    """Return the result of :func:`check_cluster` as text."""
    objections, warnings, kubernetes = check_cluster(world, survey, wanted, back_by)
    return [reason.text for reason in objections], [reason.text for reason in warnings], kubernetes


def on_hosts(survey: Survey, verdict: Verdict, where: Sequence[str] = ()) -> str:
    """Return the next action's command as a shell line with the options ``where``."""
    command = next_action(Situation(survey=survey, verdict=verdict)).command
    return (command if command.host else command.with_options(*where)).line


def distribution_warnings(restore: DistributionRestore | None, binaries: Binaries) -> tuple[Reason, ...]:
    """Return no warnings, because every snapshot gets its bump."""
    return ()
