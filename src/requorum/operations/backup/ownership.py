"""Relate stored backups to the cluster that an inventory describes."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.backups.identity import ClusterIdentity, parse_id
from requorum.backups.manifest import Manifest, timestamp
from requorum.errors import RequorumError
from requorum.evidence import identity
from requorum.evidence.model import Survey
from requorum.hosts.parallel import call_with_timeout
from requorum.operations.backup import describe, members
from requorum.operations.hosts import ClusterAccess
from requorum.operations.survey import survey_hosts
from requorum.procedures.replace import is_serving_voter
from requorum.reports.backup_list import Relation
from requorum.run.state import journal as journals
from requorum.run.state.own_restores import rolled_back_clusters
from requorum.survey.member.endpoint import Endpoint

SURVEY_SECONDS = 8.0
"""How long a command that needs only the stores waits for the hosts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner:
    """The cluster on the hosts. ``revision`` is None unless it serves, and ``has_data`` is false on new hosts.

    ``restored`` is set if a WAL begins with a restore.
    """

    identity: ClusterIdentity
    revision: int | None
    has_data: bool
    restored: bool = False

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
        restored=any(member.wal and member.wal.restored_at for member in survey.members),
    )
    for member in filter(is_serving_voter, survey.members):
        if member.binaries and member.known_config:
            client = Endpoint(
                host=access.connections[member.host], binaries=member.binaries, config=member.known_config
            )
            with contextlib.suppress(RequorumError, OSError):
                revision, uid = describe.catch_up(members.query(client))
                return replace(owner, identity=replace(owner.identity, kubernetes_uid=uid), revision=revision)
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


def relations(manifests: Sequence[Manifest], owner: Owner | None) -> dict[str, Relation]:
    """Return, by ID, the backups that are of another cluster or that have writes which the cluster gave up."""
    runs = journals.every_run() if manifests else []
    marked: dict[str, Relation] = {}
    for manifest in manifests:
        if owner and owner.rejects(manifest):
            marked[manifest.id] = "other-cluster"
        elif (owner and owner.went_back_past(manifest)) or _was_given_up(manifest, manifests, runs):
            marked[manifest.id] = "abandoned"
    return marked


def _was_given_up(manifest: Manifest, others: Sequence[Manifest], runs: Sequence[journals.Journal]) -> bool:
    """Return whether a run on this machine, or a later backup, shows that the cluster went back past a backup."""
    cluster_id = parse_id(manifest.cluster_id)
    if cluster_id in rolled_back_clusters(runs):
        return True
    for run in runs:
        plan = run.plan
        replaced = run.state == journals.FINISHED and plan.cluster_id == cluster_id
        if plan.source and replaced and manifest.revision > plan.source.revision:
            return True
    return any(
        other.reset_time
        and timestamp(manifest.time) < timestamp(other.reset_time)
        and other.revision < manifest.revision
        and other.same_cluster(manifest)
        for other in others
    )
