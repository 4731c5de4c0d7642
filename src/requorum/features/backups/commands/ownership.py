"""Relate stored backups to the cluster that an inventory describes."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.base.errors import RequorumError
from requorum.features.backups.commands import describe, members
from requorum.features.backups.reports.backup_list import Relation
from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines.history import History
from requorum.features.backups.timelines.ownership import Choice, choose, seen_from, with_related
from requorum.hosts.parallel import call_with_timeout
from requorum.operations.hosts import ClusterAccess
from requorum.operations.survey import survey_hosts
from requorum.plans.replace import is_serving_voter
from requorum.reports.backup_manifest import Manifest
from requorum.runs.state import journal as journals
from requorum.survey.evidence import identity
from requorum.survey.evidence.cluster_identity import ClusterIdentity, parse_id
from requorum.survey.evidence.model import Survey
from requorum.survey.member.endpoint import Endpoint

SURVEY_SECONDS = 8.0
"""How long a command that needs only the stores waits for the hosts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner:
    """The cluster on the hosts. ``revision`` and ``serving`` are None unless it serves. ``has_data`` is false on new hosts.

    ``restored`` is set if a WAL begins with a restore.
    """

    identity: ClusterIdentity
    revision: int | None
    has_data: bool
    restored: bool = False
    serving: members.Member | None = None

    def continues(self, manifest: Manifest) -> bool:
        """Return whether a backup is an earlier state of this cluster, as far as its manifest shows.

        A wiped cluster gets its old IDs again, so without Kubernetes only the revision tells.
        """
        same = bool(self.identity.same_cluster(manifest.identity))
        return same and (bool(self.identity.kubernetes_uid) or not self.is_behind(manifest))

    def is_behind(self, manifest: Manifest) -> bool:
        """Return whether the cluster serves a lower revision than a backup has."""
        return self.revision is not None and manifest.revision > self.revision

    def went_back_past(self, manifest: Manifest) -> bool:
        """Return whether a restore left the cluster behind a backup. A wipe or a reverted disk gives nothing up."""
        replaced = self.restored or parse_id(manifest.cluster_id) not in self.identity.cluster_ids
        return self.has_data and replaced and self.is_behind(manifest)

    def rejects(self, manifest: Manifest) -> bool:
        """Return whether a backup is of another cluster. Any backup may be meant for hosts without data."""
        return self.has_data and self.identity.differs_from(manifest.identity)


def owner_in(access: ClusterAccess, survey: Survey) -> Owner:
    """Identify the surveyed cluster. A serving member also supplies the revision and the kube-system UID."""
    owner = Owner(
        identity=identity.of_members(survey.members, survey.members),
        revision=None,
        has_data=identity.has_data(survey.members),
        restored=any(member.known_log and member.known_log.restored_at for member in survey.members),
    )
    for member in filter(is_serving_voter, survey.members):
        if member.known_tools and member.known_config:
            client = Endpoint(
                host=access.connections[member.host], binaries=member.known_tools, config=member.known_config
            )
            with contextlib.suppress(RequorumError, OSError):
                serving = members.query(client)
                revision, uid = describe.catch_up(serving)
                with_uid = replace(owner.identity, kubernetes_uid=uid)
                return replace(owner, identity=with_uid, revision=revision, serving=serving)
    return owner


def find_owner(access: ClusterAccess | None) -> Owner | None:
    """Identify the inventory's cluster. Return None if there is no inventory, or the hosts do not respond in time."""
    if access is None:
        return None
    quiet = replace(access, inventory=replace(access.inventory, snapshots=()))
    try:
        return call_with_timeout(lambda: owner_in(quiet, survey_hosts(quiet, in_full=False)), SURVEY_SECONDS)
    except (RequorumError, OSError):
        return None


def relations(history: History, owner: Owner | None) -> dict[str, Relation]:
    """Return, by ID, the backups that are of another cluster or that have writes which the cluster gave up."""
    runs = journals.every_run() if history.backups else []
    own = {backup.id for backup in own_backups(history, owner)}
    marked: dict[str, Relation] = {}
    branch = seen_from(history, owner.identity if owner else None)
    ours = [history.lineage.accepted(f"{it:x}") for it in (owner.identity.cluster_ids if owner else ())]
    for backup in history.backups:
        # A restore elsewhere has a higher revision too, but this cluster has given up none of its writes.
        timeline = history.lineage.timeline_of(backup)
        is_earlier = branch.backup(backup.id) and not any(history.lineage.outranks(timeline, it) for it in ours)
        went_back = owner and is_earlier and owner.went_back_past(backup.manifest)
        went_back = went_back or _run_went_back(backup.manifest, runs)
        if backup.id not in own:
            marked[backup.id] = "other-cluster"
        elif went_back or history.is_abandoned(backup):
            marked[backup.id] = "abandoned"
    return marked


def choice_for(history: History, owner: Owner | None) -> Choice:
    """Return what ``latest`` means for the inventory's cluster."""
    return choose(history, replace(owner.identity, kubernetes_uid=None) if owner else None)


def own_backups(history: History, owner: Owner | None) -> list[Backup]:
    """Return the backups that are not of another cluster. A cluster that came back empty still owns its old ones."""
    if owner is None or not owner.has_data:
        return history.backups
    own = [backup for backup in history.backups if not owner.rejects(backup.manifest)]
    if all(map(history.is_given_up, own)):
        by_address = replace(owner, identity=replace(owner.identity, kubernetes_uid=None))
        own = [backup for backup in history.backups if not by_address.rejects(backup.manifest)]
    return with_related(history, own)


def _run_went_back(manifest: Manifest, runs: Sequence[journals.Journal]) -> bool:
    """Return whether a run on this machine went back past a backup. The store may have no record of it yet."""
    plans = [run.plan for run in runs if run.state == journals.FINISHED]
    replacing = [plan for plan in plans if plan.cluster_id == parse_id(manifest.cluster_id)]
    return any(plan.source and manifest.revision > plan.source.revision for plan in replacing)
