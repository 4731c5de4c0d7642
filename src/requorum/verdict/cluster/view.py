"""Which of the surveyed disks belong to the cluster, and who votes in it.

The voter set comes from the log (its .snap and its configuration changes); the db's members are a cross-check, and the
only witness where no log is left. What living members answer goes before both. Not counted: another cluster id, a
one-member impostor, a removed member, a disk that is another's, a log that tells another history.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from requorum.evidence.majority import held_alone, outvoted
from requorum.evidence.model import (
    Comparison,
    LogEvidence,
    MemberEvidence,
    Survey,
    VoterSet,
)
from requorum.evidence.timelines import agrees, heads
from requorum.verdict.cluster.cluster_id import Ambiguity, chosen_cluster, cluster_of
from requorum.verdict.cluster.db_checks import DbChecks, check
from requorum.verdict.cluster.identity import Identities, identities, member_id, recorded
from requorum.verdict.cluster.voters import not_over, voter_sets
from requorum.verdict.cluster.wal_checks import WalChecks, read_to_end, witnesses
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.model import Finding


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterView:
    """The cluster as its disks tell it, along one history: that which the log of ``head`` ends.

    ``counted`` are the members whose disks belong to it, ``rivals`` those whose logs tell another history. ``voter_sets``
    are all that were in force from the lowest known commit on, the last one last; empty when nothing tells: whoever starts
    may still go by any of them. ``standing`` are those of them that no change has replaced which is known to be committed:
    what was acknowledged lies with them. The data of
    ``diverged`` members differs from what a majority holds: their logs count, their dbs do not. ``apart`` says which of those
    that differ made something else of the same log, if any: they may have acknowledged what the others do not hold.
    ``alone`` hold what the others do not, although no log tells that.
    ``ambiguous`` says why it is not known which cluster is meant.
    ``gone`` tell this history, and are no members any more.
    """

    cluster_id: int
    counted: tuple[MemberEvidence, ...]
    voter_sets: tuple[VoterSet, ...]
    standing: tuple[VoterSet, ...]
    unsurveyed: tuple[str, ...]
    findings: tuple[Finding, ...]
    ambiguous: Ambiguity | None
    diverged: tuple[str, ...] = ()
    apart: Doubt | None = None
    alone: tuple[str, ...] = ()
    differences: tuple[Comparison, ...] = ()
    tie: str = ""
    head: MemberEvidence | None = None
    rivals: tuple[MemberEvidence, ...] = ()
    gone: tuple[MemberEvidence, ...] = ()
    identities: Identities
    db_checks: DbChecks
    wal_checks: WalChecks

    @property
    def head_wal(self) -> LogEvidence | None:
        """The most up-to-date WAL of this timeline, or None if no WAL is left."""
        return self.head.wal if self.head else None

    @property
    def removed(self) -> tuple[MemberEvidence, ...]:
        """Those of the ``gone`` whose db is what the log beside it wrote, record by record: it speaks for or against another's,
        and a log can be replayed onto it."""
        return tuple(_of_their_logs(self.gone))

    @property
    def voters(self) -> tuple[int, ...]:
        """Who votes now."""
        return self.voter_sets[-1].voters if self.voter_sets else ()

    def read(self, voters: Sequence[int]) -> set[int]:
        """The voters whose logs were read to their end, and count in the proof."""
        return {
            member_id(member)
            for member in self.counted
            if member.name not in self.wal_checks.excluded and member_id(member) in voters and read_to_end(member)
        }


def cluster_views(survey: Survey) -> tuple[ClusterView, ...]:
    """The cluster along each history that its logs tell, the one with the highest log first: one, unless logs contradict
    each other. Where the disks belong to several clusters, and nothing tells which is meant, those of all, and why."""
    who = identities(survey)
    members = [member for member in survey.members if member.name not in who.twice]
    findings: list[Finding] = [*who.findings]
    chosen, ambiguous, others = chosen_cluster(survey, members, findings)
    out = []
    for cluster in (chosen, *others):
        own = [member for member in members if cluster_of(member) in (0, cluster) or not cluster]
        ends = own
        while tops := heads(ends, survey.forks):
            along = [_along(survey, own, head, who, cluster, ambiguous, findings) for head in tops]
            # A removed member's log ends no history of the cluster's; one that ends with its removal may be as high as any.
            removed = [electorate.head for electorate in along if electorate.head not in electorate.counted]
            if not removed:
                break
            ends = [member for member in ends if member not in removed]
        else:
            along = [_along(survey, own, None, who, cluster, ambiguous, findings)]
        out += along
    return tuple(out)


def _along(
    survey: Survey,
    own: Sequence[MemberEvidence],
    head: MemberEvidence | None,
    who: Identities,
    cluster_id: int,
    ambiguous: Ambiguity | None,
    before: Sequence[Finding],
) -> ClusterView:
    """Sort the members into those that count along one history and those that do not."""
    findings = list(before)
    counted = [member for member in own if head is None or agrees(member, head, survey.forks)]
    rivals = [member for member in own if member not in counted]
    seen = witnesses(counted, head, (), who, {})
    agreeing = counted
    counted, sets = voter_sets(counted, head, seen, findings)
    over = _gone_over(survey, own, sets[-1].voters if sets else ())
    seen = witnesses(counted, head, sets, who, over)
    gone = tuple(member for member in agreeing if member not in counted)
    claims = check(counted, survey.compared, [member.name for member in _of_their_logs(gone)])
    findings += [*seen.findings, *claims.findings()]
    names = {member.name for member in counted} - set(claims.refuted)
    if not _of_their_logs(counted):
        names |= {member.name for member in _of_their_logs(gone)}
    among = _among(survey.compared, names)
    out, tie = outvoted(among)
    if tie and claims.altered:
        among = _among(survey.compared, names - set(claims.altered))
        out, tie = outvoted(among)
    findings += [
        Finding(code="data-diverged", level="danger", subject=name, text=f"diverged, and outvoted: {why}")
        for name, why in out.items()
    ]
    alone = tuple(member.name for member in counted if held_alone(member, survey.untied))
    return ClusterView(
        cluster_id=cluster_id,
        counted=tuple(counted),
        voter_sets=sets,
        standing=tuple(not_over(sets, agreeing)),
        unsurveyed=_unsurveyed(survey, counted, sets),
        findings=tuple(findings),
        ambiguous=ambiguous,
        diverged=tuple(dict.fromkeys((*out, *claims.refuted))),
        apart=_set_back(alone) or _apart(among, [*out], counted) or claims.apart,
        alone=alone,
        differences=tuple(comparison for comparison in among if len(comparison.stands) > 1 and not comparison.agreed),
        tie=tie,
        head=head,
        rivals=tuple(rivals),
        gone=gone,
        identities=who,
        db_checks=claims,
        wal_checks=seen,
    )


def _gone_over(survey: Survey, own: Sequence[MemberEvidence], voters: Collection[int]) -> dict[int, str]:
    """Members of this cluster whose disks hold another one's log now (a snapshot was restored there by hand): their ids here,
    and their names. A disk's configuration tells by its peer URLs whose it was; one that comes without may have been that of
    any member whose disk is not there."""
    known = recorded(own)
    clusters = {cluster_of(member) for member in own}
    out, nameless = {}, []
    for member in survey.members:
        if member.wal is None or cluster_of(member) in clusters:
            continue
        if member.known_config is None:
            nameless.append(member.name)
            continue
        urls = {*member.known_config.peer_urls, *member.still_at}
        out.update({number: member.name for number, peer in known.items() if urls & set(peer.peer_urls)})
    missing = sorted({*voters} - {member_id(member) for member in own} - {*out})
    return out | dict(zip(missing, nameless, strict=False))


def _among(compared: Sequence[Comparison], names: Collection[str]) -> list[Comparison]:
    """The comparisons as these members alone make them."""
    return [
        replace(comparison, stands=tuple(stand for stand in comparison.stands if stand.member in names))
        for comparison in compared
    ]


def _of_their_logs(members: Sequence[MemberEvidence]) -> list[MemberEvidence]:
    """The members whose dbs are known to be what the logs wrote, record by record: asked where they differ from others."""
    return [
        member
        for member in members
        if member.readable_db and member.readable_db.sound and member.readable_db.of_its_log
    ]


def _set_back(alone: Sequence[str]) -> Doubt | None:
    """That some disks hold what the others do not, although they count as members that lag."""
    if not alone:
        return None
    return Reason(
        "quorum-rolled-back",
        f"{' and '.join(alone)} {'holds' if len(alone) == 1 else 'hold'} writes that the others lack, who went on without them: "
        f"they were set back, or restored, and nobody knows what else was acknowledged before",
    )


def _apart(compared: Sequence[Comparison], out: Sequence[str], counted: Sequence[MemberEvidence]) -> Doubt | None:
    """The members whose dbs are of their logs, and came to something else all the same (etcd#13766, etcd#17780): a db that was
    damaged is not."""
    own = {member.name for member in counted if member.readable_db and member.readable_db.of_its_log}
    for comparison in compared:
        values = {stand.member: stand.value for stand in comparison.stands}
        if len(set(values.values())) < 2:
            continue
        names = [name for name in values if name in out] or [*values]
        names = [name for name in names if name in own or not comparison.of_records]
        if names:
            return Reason(
                "data-diverged",
                f"{' and '.join(names)} made something else of the same log (what differs: {comparison.what}), and may have "
                f"acknowledged what the others do not hold",
            )
    return None


def _unsurveyed(survey: Survey, counted: Sequence[MemberEvidence], sets: tuple[VoterSet, ...]) -> tuple[str, ...]:
    """Voters that no surveyed host accounts for, by name where a db knows it.

    A host whose disk does not count (an impostor's, say) is accounted for: it is fenced like the others. So is a founder's that
    was removed since and is empty now: its URLs and the token give the id.
    """
    if not sets:
        return ()
    seen = {member_id(member) for member in survey.members}
    configs = [member.known_config for member in survey.members if member.known_config]
    # Only where neither the disk nor a db tells: a founder may have moved, and another member have its old URL.
    founders = {
        member.known_config.founder_id for member in survey.members if member.known_config and not member_id(member)
    }
    told = [peer for member in counted if member.wal for peer in member.wal.peers]
    told += [peer for member in counted if member.readable_db for peer in member.readable_db.peers]
    peers = {peer.id: peer for peer in sorted(told, key=lambda peer: bool(peer.name))}
    hosts = {member.name for member in survey.members}
    urls = {url for config in configs for url in config.peer_urls}
    out = []
    for voter in sorted({voter for voter_set in sets for voter in voter_set.voters}):
        peer = peers.get(voter)
        here = bool(urls & set(peer.peer_urls)) or peer.name in hosts if peer else voter in founders
        if voter in seen or here:
            continue
        out.append(peer.name if peer and peer.name else f"{voter:x}")
    return tuple(sorted(out))
