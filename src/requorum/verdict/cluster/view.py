"""Determine, for each timeline, which surveyed disks belong to the cluster and which members vote.

The member list of a running member takes precedence. Otherwise the voters come from the WAL's .snap file and
configuration changes. The db's member list is a cross-check, and the fallback if no WAL is left.

A disk is excluded if it belongs to another cluster (including an accidental one-member cluster), to a removed member or
to another timeline, or if it is the same disk as another member's.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.majority import find_outvoted, max_unique_writes
from requorum.survey.evidence.model import Comparison, LogEvidence, MemberEvidence, Peer, Survey, VoterSet
from requorum.survey.evidence.timelines import is_on_timeline, timeline_heads
from requorum.verdict.cluster.cluster_id import Ambiguity, choose_cluster, cluster_id_of
from requorum.verdict.cluster.db_checks import DbChecks, check_dbs
from requorum.verdict.cluster.identity import Identities, identify_members, member_id, recorded_peers
from requorum.verdict.cluster.voters import drop_replaced_sets, resolve_membership
from requorum.verdict.cluster.wal_checks import WalChecks, check_wals, majority, was_read_to_end
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.model import Finding


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterView:
    """The cluster as seen along one timeline.

    - ``counted``: the members whose disks belong to this cluster and timeline.
    - ``voter_sets``: every voter set from the lowest known commit index on, oldest first, or empty if unknown. A member
      that starts may still use any of them.
    - ``active_voter_sets``: the voter sets not known to be replaced by a committed change. These voters have the
      acknowledged writes.
    - ``unsurveyed``: the voters that match no surveyed host.
    - ``ambiguous``: why it is unclear which cluster to recover.
    - ``diverged``: the members whose db differs from the majority's or is untrusted. Their WALs may still be used.
    - ``unbounded``: why a member may have acknowledged an unknown number of writes that the others lack.
    - ``with_unique_writes``: the members with writes that the others lack, although no WAL shows a fork.
    - ``head``: the member with the most up-to-date WAL of this timeline.
    - ``rivals``: the members on other timelines.
    - ``former_members``: the members on this timeline that were removed from the cluster.
    """

    cluster_id: int
    counted: tuple[MemberEvidence, ...]
    voter_sets: tuple[VoterSet, ...]
    active_voter_sets: tuple[VoterSet, ...]
    unsurveyed: tuple[str, ...]
    findings: tuple[Finding, ...]
    ambiguous: Ambiguity | None
    diverged: tuple[str, ...] = ()
    unbounded: Doubt | None = None
    with_unique_writes: tuple[str, ...] = ()
    differences: tuple[Comparison, ...] = ()
    tie: str = ""
    head: MemberEvidence | None = None
    rivals: tuple[MemberEvidence, ...] = ()
    former_members: tuple[MemberEvidence, ...] = ()
    identities: Identities
    db_checks: DbChecks
    wal_checks: WalChecks

    @property
    def head_wal(self) -> LogEvidence | None:
        """The most up-to-date WAL of this timeline, or None if no WAL is left."""
        return self.head.known_log if self.head else None

    @property
    def verified_former_members(self) -> tuple[MemberEvidence, ...]:
        """The removed members whose dbs were verified against the WAL, record by record.

        Such a db can confirm or contradict another db, and a WAL can be replayed onto it.
        """
        return tuple(_with_verified_dbs(self.former_members))

    @property
    def voters(self) -> tuple[int, ...]:
        """The IDs of the current voters."""
        return self.voter_sets[-1].voters if self.voter_sets else ()

    def fully_read_voters(self, voters: Sequence[int]) -> set[int]:
        """Return the IDs of the ``voters`` whose WALs were read to the end and are trusted for the quorum proof."""
        return {
            member_id(member)
            for member in self.counted
            if member.name not in self.wal_checks.excluded and member_id(member) in voters and was_read_to_end(member)
        }


def cluster_views(survey: Survey) -> tuple[ClusterView, ...]:
    """Return one view of the cluster per timeline, starting with the one that has the most up-to-date WAL.

    There is a single view unless the WALs contradict each other. If it is unclear which of several clusters to recover,
    the views of all candidates are returned, each marked as ambiguous.
    """
    member_identities = identify_members(survey)
    members = [member for member in survey.members if member.name not in member_identities.same_disk]
    findings: list[Finding] = [*member_identities.findings]
    chosen, ambiguous, others = choose_cluster(survey, members, findings)
    views = []
    for cluster in (chosen, *others):
        cluster_members = [member for member in members if cluster_id_of(member) in (0, cluster) or not cluster]
        candidates = cluster_members
        while head_members := timeline_heads(candidates, survey.forks):
            timelines = [
                _build_view(survey, cluster_members, head, member_identities, cluster, ambiguous, findings)
                for head in head_members
            ]
            # A WAL that ends with its member's removal can be the most up to date, but must not define a timeline.
            removed = [view.head for view in timelines if view.head not in view.counted]
            if not removed:
                break
            candidates = [member for member in candidates if member not in removed]
        else:
            timelines = [_build_view(survey, cluster_members, None, member_identities, cluster, ambiguous, findings)]
        views += timelines
    return tuple(views)


def _build_view(
    survey: Survey,
    cluster_members: Sequence[MemberEvidence],
    head: MemberEvidence | None,
    member_identities: Identities,
    cluster_id: int,
    ambiguous: Ambiguity | None,
    earlier_findings: Sequence[Finding],
) -> ClusterView:
    """Build a :class:`ClusterView` that treats the WAL of member ``head`` as the cluster's history."""
    findings = list(earlier_findings)
    counted = [member for member in cluster_members if head is None or is_on_timeline(member, head, survey.forks)]
    rivals = [member for member in cluster_members if member not in counted]
    wal_checks = check_wals(counted, head, (), member_identities, {})
    agreeing = counted
    counted, sets = resolve_membership(counted, head, wal_checks, findings)
    in_other_cluster = _members_in_other_clusters(survey, cluster_members, sets[-1].voters if sets else ())
    wal_checks = check_wals(counted, head, sets, member_identities, in_other_cluster)
    former_members = tuple(member for member in agreeing if member not in counted)
    verified = [member.name for member in _with_verified_dbs(former_members)]
    db_checks = check_dbs(counted, survey.compared, verified, survey.merged)
    findings += [*wal_checks.findings, *db_checks.findings()]
    names = {member.name for member in counted} - set(db_checks.rejected)
    if not _with_verified_dbs(counted):
        names |= {member.name for member in _with_verified_dbs(former_members)}
    comparisons = _restrict_comparisons(survey.compared, names)
    minority, tie = find_outvoted(comparisons)
    if tie and db_checks.altered:
        comparisons = _restrict_comparisons(survey.compared, names - set(db_checks.altered))
        minority, tie = find_outvoted(comparisons)
    findings += [
        Finding(
            code="data-diverged",
            level="danger",
            subject=name,
            text=f"this member's data differs from that of the majority in {difference}",
        )
        for name, difference in minority.items()
    ]
    with_unique_writes = tuple(member.name for member in counted if max_unique_writes(member, survey.untied))
    return ClusterView(
        cluster_id=cluster_id,
        counted=tuple(counted),
        voter_sets=sets,
        active_voter_sets=tuple(drop_replaced_sets(sets, agreeing)),
        unsurveyed=_unsurveyed_voters(survey, counted, sets),
        findings=tuple(findings),
        ambiguous=ambiguous,
        diverged=tuple(dict.fromkeys((*minority, *db_checks.rejected))),
        unbounded=_rolled_back_doubt(with_unique_writes)
        or _divergence_doubt(comparisons, [*minority], counted)
        or db_checks.unbounded,
        with_unique_writes=with_unique_writes,
        differences=tuple(
            comparison for comparison in comparisons if len(comparison.stands) > 1 and not comparison.agreed
        ),
        tie=tie,
        head=head,
        rivals=tuple(rivals),
        former_members=former_members,
        identities=member_identities,
        db_checks=db_checks,
        wal_checks=wal_checks,
    )


def _members_in_other_clusters(
    survey: Survey, cluster_members: Sequence[MemberEvidence], voters: Collection[int]
) -> dict[int, str]:
    """Find the members whose disks now have another cluster's WAL, and return their names by original member ID.

    This happens after a manual snapshot restore. The original ID is looked up by peer URL. If a member's configuration
    is unknown, the member is assumed to be one of the voters whose disks are missing.
    """
    peers = recorded_peers(cluster_members)
    clusters = {cluster_id_of(member) for member in cluster_members}
    names, unconfigured = {}, []
    for member in survey.members:
        if member.known_log is None or cluster_id_of(member) in clusters:
            continue
        if member.known_config is None:
            unconfigured.append(member.name)
            continue
        urls = {*member.known_config.peer_urls, *member.still_at}
        names.update({peer_id: member.name for peer_id, peer in peers.items() if urls & set(peer.peer_urls)})
    missing = sorted({*voters} - {member_id(member) for member in cluster_members} - {*names})
    return names | dict(zip(missing, unconfigured, strict=False))


def _restrict_comparisons(compared: Sequence[Comparison], names: Collection[str]) -> list[Comparison]:
    return [
        replace(comparison, stands=tuple(result for result in comparison.stands if result.member in names))
        for comparison in compared
    ]


def _with_verified_dbs(members: Sequence[MemberEvidence]) -> list[MemberEvidence]:
    """Return the members whose dbs were verified against a WAL, record by record."""
    return [member for member in members if member.sound_db and member.sound_db.of_its_log]


def _rolled_back_doubt(names: Sequence[str]) -> Doubt | None:
    """Return a Doubt stating that the members in ``names`` have writes that the other members lack.

    In that case, more acknowledged writes may be missing. Return None if ``names`` is empty.
    """
    if not names:
        return None
    return Reason(
        "quorum-rolled-back",
        f"{join_names(names)} {'has' if len(names) == 1 else 'have'} writes that the other members lack; the "
        "others kept running after their disks were reverted or restored, so more acknowledged writes may be "
        "missing",
    )


def _divergence_doubt(
    compared: Sequence[Comparison], minority: Sequence[str], counted: Sequence[MemberEvidence]
) -> Doubt | None:
    """Check whether members applied the same WAL but got different results (see etcd#13766 and etcd#17780).

    If so, the loss cannot be determined, and the reason is returned. Otherwise, the result is None. Differences caused
    only by later damage to a db are ignored.
    """
    verified = {member.name for member in counted if member.readable_db and member.readable_db.of_its_log}
    for comparison in compared:
        values = {result.member: result.value for result in comparison.stands}
        if len(set(values.values())) < 2:
            continue
        names = [name for name in values if name in minority] or [*values]
        names = [name for name in names if name in verified or not comparison.of_records]
        if names:
            return Reason(
                "data-diverged",
                f"{join_names(names)} may have acknowledged writes that the other members lack: the members "
                f"applied the same WAL but disagree on {comparison.what}",
            )
    return None


def _unsurveyed_voters(
    survey: Survey, counted: Sequence[MemberEvidence], sets: tuple[VoterSet, ...]
) -> tuple[str, ...]:
    """Return the voters that match no surveyed host, by name if it is known and otherwise by hexadecimal ID.

    A voter counts as surveyed even if its disk is unusable, because knowing the host is enough to fence etcd. If an
    initial member's disk was wiped, its ID is derived from the host's peer URLs and the cluster token.
    """
    # After --force-new-cluster, only the disk of a removed member may still have the other voters' URLs.
    clusters = {cluster_id_of(member) for member in counted}
    peers = _listed_peers([it for it in survey.members if cluster_id_of(it) in clusters]) | _listed_peers(counted)
    unsurveyed = {voter for voter in _all_voters(sets) if not _is_surveyed(survey, voter, peers.get(voter))}
    # The host of a member whose removal was committed is needed only if it could be part of a second live cluster.
    if not _removed_voters_may_serve(unsurveyed, sets):
        unsurveyed &= _all_voters(drop_replaced_sets(sets, counted))
    names = {peer.id: peer.name for peer in peers.values() if peer.name}
    return tuple(sorted(names.get(voter, f"{voter:x}") for voter in unsurveyed))


def _all_voters(sets: Sequence[VoterSet]) -> set[int]:
    return {voter for voter_set in sets for voter in voter_set.voters}


def _listed_peers(counted: Sequence[MemberEvidence]) -> dict[int, Peer]:
    """Return the members that the disks list, by ID. Prefer a record that has a name, and then one from a db."""
    # The records that are read with the WAL still name a voter if every db is damaged.
    listed = [peer for member in counted if member.known_log for peer in member.known_log.peers]
    listed += [peer for member in counted if member.readable_db for peer in member.readable_db.peers]
    return {peer.id: peer for peer in sorted(listed, key=lambda peer: bool(peer.name))}


def _is_surveyed(survey: Survey, voter: int, peer: Peer | None) -> bool:
    """Return whether a surveyed member is the voter with ID ``voter``. ``peer`` is the disks' record of that voter."""
    for member in survey.members:
        if member_id(member) == voter:
            return True
        config = member.known_config
        if peer is not None:
            # A wiped disk has no member ID, but its host still has the voter's name or peer URL.
            if member.name == peer.name:
                return True
            if config and set(config.peer_urls) & set(peer.peer_urls):
                return True
        # Derive the ID only as a fallback: an initial member may have moved, and another may now have its old URL.
        elif config and not member_id(member) and config.founder_id == voter:
            return True
    return False


def _removed_voters_may_serve(unsurveyed: set[int], sets: Sequence[VoterSet]) -> bool:
    """Return whether ``unsurveyed`` voters could form a cluster even if the disks record their removal."""
    for voter_set in sets:
        # A single voter may have removed the others with --force-new-cluster.
        if len(voter_set.voters) == 1:
            return True
        # Members that never learned of their removal could form an old quorum.
        if len(unsurveyed.intersection(voter_set.voters)) >= majority(len(voter_set.voters)):
            return True
    return False
