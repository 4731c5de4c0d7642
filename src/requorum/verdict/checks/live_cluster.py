"""Determine which members are serving, and whether their data can be trusted.

Having quorum does not prove that the data is complete. If disks were wiped, truncated or reverted to an older state,
the members can elect a leader even though acknowledged writes are missing. Members can also report that they are
healthy while serving different data.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.member_state import is_examined, may_have_quorum
from requorum.survey.evidence.model import LiveEvidence, MemberEvidence, Survey, Unknown
from requorum.verdict.checks import hidden_data
from requorum.verdict.checks.members import is_inaccessible
from requorum.verdict.checks.stopped_disk import MAX_IN_FLIGHT, ahead_of_live
from requorum.verdict.cluster.cluster_id import EACH_SIDE, has_split_off
from requorum.verdict.cluster.db_checks import describe_separate_restore
from requorum.verdict.cluster.force_new_cluster import describe_forced_live_member
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import is_running, majority, original_of_cut_wal
from requorum.verdict.codes import FindingCode, Reason
from requorum.verdict.model import Finding, Source
from requorum.verdict.recovery import stores
from requorum.verdict.recovery.start_as_is import start_blocker
from requorum.verdict.rules import Conflict, Liveness

_DATA_CONFLICTS = ("db contradicts wal", "bad page", "different data", "two clusters")


@dataclass(frozen=True, slots=True, kw_only=True)
class LiveState:
    """The state of the running members.

    - ``serving``: the members that report a leader.
    - ``alive``: how many members are serving. "led" means some, but fewer than a quorum.
    - ``conflict``: why the served data may be wrong or incomplete, or "none".
    - ``text``: a description of the conflict.
    - ``outliers``: the serving members without which the others agree, have quorum and lack none of their writes.
    - ``db_untrusted``: whether the only sign of missing writes is a db that may be wrong.
    """

    serving: tuple[MemberEvidence, ...]
    alive: Liveness
    conflict: Conflict
    text: str
    outliers: tuple[str, ...] = ()
    db_untrusted: bool = False

    @property
    def findings(self) -> tuple[Finding, ...]:
        """A finding that explains why the served data cannot be trusted. Empty if no problem was found."""
        if self.conflict == "none":
            return ()
        code: FindingCode = "live-data-differs" if self.conflict in _DATA_CONFLICTS else "false-quorum"
        if self.db_untrusted:
            code = "db-revision-untrusted"
        return (Finding(code=code, level="danger", subject="cluster", text=self.text),)


def check_live_cluster(survey: Survey, cluster: ClusterView, snapshots: Sequence[Source]) -> LiveState:
    """Determine which members are serving, and check their data against the stopped members and ``snapshots``."""
    disk_owners = cluster.identities.same_disk
    responding = {member.name for member in survey.members if _has_leader(member)}
    # If two members share a disk and both respond, they are one etcd listed twice. If only one responds, keep it.
    members = [
        member
        for member in survey.members
        if member.name not in disk_owners or (member.name in responding and disk_owners[member.name] not in responding)
    ]
    serving = [member for member in members if _has_leader(member) and _belongs_to(member, cluster)]
    foreign = [member for member in members if _has_leader(member) and member not in serving]
    if not serving and not foreign:
        return LiveState(serving=(), alive="unknown" if may_be_serving(survey) else "none", conflict="none", text="")
    if not serving:
        return LiveState(
            serving=tuple(foreign),
            alive="led",
            conflict="other cluster",
            text=_describe_other_cluster(foreign, cluster),
        )
    ids = {_status_of(member).member_id for member in serving if not _status_of(member).learner}
    voters = cluster.voters or tuple(range(len(members)))
    quorum = len(ids & set(cluster.voters) if cluster.voters else ids) >= majority(len(voters))
    alive: Liveness = "led" if not quorum else "all" if len(serving) == len(survey.members) else "quorum"
    live = LiveState(serving=tuple(serving), alive=alive, conflict="none", text="")
    stopped = [member for member in members if member not in (*serving, *foreign)]
    if conflict := _find_data_conflict(serving):
        suspects = [] if foreign else _find_outlier(survey, serving, len(voters))
        outliers = _confirm_outliers(survey, live, suspects, stopped, snapshots)
        return replace(live, conflict=conflict.code, text=conflict.text, outliers=outliers)
    if foreign:
        suspects = foreign if quorum and _is_stray_cluster(survey, serving, foreign) else []
        outliers = _confirm_outliers(survey, live, suspects, stopped, snapshots)
        text = _describe_other_cluster(foreign, cluster) + _describe_rebuild(survey, foreign)
        if not outliers:
            names = join_names(member.name for member in foreign)
            text += f"; {EACH_SIDE}, so do not replace {names} yet"
        return replace(live, conflict="two clusters", text=text, outliers=outliers)
    if borrower := next((member.name for member in serving if member.name in disk_owners), ""):
        owner = disk_owners[borrower]
        text = (
            f"{borrower} is running on {owner}'s disk with {owner}'s identity. A change to either member "
            f"affects both, and {owner} cannot open its data dir while {borrower} runs"
        )
        return replace(live, conflict="shared disk", text=text)
    return _check_missing_writes(survey, live, stopped, snapshots)


def may_be_serving(survey: Survey) -> bool:
    """Return whether members on reachable hosts were not examined, and may be part of a serving quorum.

    Unreachable and unlisted hosts alone do not count here. The operator needs a verdict on the other disks to decide
    whether to wait for them, and no run starts until they are examined or declared powered off.
    """
    unasked = [member for member in survey.members if member.reachable and not is_examined(member)]
    # `survey DIR` judges only files, and cannot stop anything.
    on_hosts = [member for member in unasked if member.known_config or not member.data_dir]
    return bool(on_hosts) and may_have_quorum(survey, count_unlisted=False)


def startable_members(live: LiveState, survey: Survey, cluster: ClusterView) -> tuple[str, ...]:
    """Return the names of the stopped members whose disks are intact, so that they only need to be started."""
    return tuple(member.name for member in _intact_down_members(live, survey, cluster) if not is_running(member))


def _intact_down_members(live: LiveState, survey: Survey, cluster: ClusterView) -> list[MemberEvidence]:
    down = [member for member in survey.members if member not in live.serving and is_examined(member)]
    unharmed = [member for member in down if not crashed_on_unread_files(member)]
    return [member for member in unharmed if member in cluster.counted and not start_blocker(member, cluster)]


def crashed_on_unread_files(member: MemberEvidence) -> bool:
    """Return whether etcd last crashed on a damaged file, and the survey did not read enough to contradict that."""
    read_in_full = member.readable_db is not None and member.readable_db.known_checked is not None
    return member.ending is not None and member.ending.disaster in ("torn-db", "corrupt-wal") and not read_in_full


def describe_conflict(live: LiveState, survey: Survey) -> str:
    """Describe what is wrong with the served data, and how much of the cluster that affects."""
    agreement = f"without {join_names(live.outliers)}, the members agree and have quorum" if live.outliers else ""
    return "; ".join(filter(None, [live.text, agreement, hidden_data.describe(survey)]))


def describe_down_members(live: LiveState, survey: Survey, cluster: ClusterView) -> str:
    """Describe each member that is down in a cluster that has quorum."""
    down = [member for member in survey.members if member not in live.serving]
    sound = {member.name for member in _intact_down_members(live, survey, cluster)}
    inaccessible = [member.name for member in down if is_inaccessible(survey, member) or not is_examined(member)]
    removed = [member.name for member in down if member in cluster.former_members]
    running = [member.name for member in down if member.name in sound and is_running(member)]
    broken = [member.name for member in down if member.name not in (*sound, *inaccessible, *removed)]
    clauses = [
        f"{len(live.serving)} of {len(cluster.voters) or len(survey.members)} members are serving and have a leader"
    ]
    clauses += [f"{name} is stopped, but its disk is intact" for name in startable_members(live, survey, cluster)]
    clauses += [f"{name} is running but has no leader (it may be cut off from its peers)" for name in running]
    clauses += [f"{name} was removed from the cluster" for name in removed]
    if broken:
        clauses.append(f"{', '.join(broken)} cannot rejoin as is (never restore a single member from a snapshot)")
    clauses += [f"{', '.join(inaccessible)} could not be inspected"] if inaccessible else []
    clauses += filter(None, [hidden_data.describe(survey)])
    return "; ".join(clauses)


def _describe_other_cluster(foreign: Sequence[MemberEvidence], cluster: ClusterView) -> str:
    """Describe running members whose cluster ID differs from the one on most disks."""
    names = [member.name for member in foreign]
    size = max(1, *(len(_status_of(member).members) for member in foreign))
    return (
        f"{join_names(names)} {'is' if len(names) == 1 else 'are'} serving cluster "
        f"{_status_of(foreign[0]).cluster_id:x} ({size} {'member' if size == 1 else 'members'}), but other disks "
        f"belong to cluster {cluster.cluster_id:x}; the serving cluster was restored or bootstrapped separately"
    )


def _is_stray_cluster(survey: Survey, most: Sequence[MemberEvidence], others: Sequence[MemberEvidence]) -> bool:
    """Return whether nothing speaks for the cluster of ``others``. ``most`` serve the one that most disks belong to.

    The number of members says nothing about the data: pods on new volumes outnumber the one that survived. Revisions
    of two clusters prove nothing either, so a higher one only ever protects the smaller cluster. A member that
    was restored on purpose, and has had writes since, is one side of a fork.
    """
    if any(map(has_split_off, others)):
        return False
    revision, other_revision = (max(_status_of(member).revision for member in group) for group in (most, others))
    return other_revision <= revision and not _rebuilding_run(survey, others)


def _rebuilding_run(survey: Survey, serving: Sequence[MemberEvidence]) -> str:
    """Return the last run that rebuilt the cluster, if ``serving`` serve its result. Otherwise, return ""."""
    runs = [run for member in survey.members if member.known_around for run in member.known_around.runs]
    rebuilds = [run for run in runs if run.rebuilt_cluster_id and run.state != "rolled back"]
    last = max(rebuilds, key=lambda run: run.run, default=None)
    ids = {_status_of(member).cluster_id for member in serving}
    return last.run if last and last.rebuilt_cluster_id in ids else ""


def _describe_rebuild(survey: Survey, serving: Sequence[MemberEvidence]) -> str:
    run = _rebuilding_run(survey, serving)
    return run and f" by run {run}"


def _confirm_outliers(
    survey: Survey,
    live: LiveState,
    suspects: Sequence[MemberEvidence],
    stopped: Sequence[MemberEvidence],
    snapshots: Sequence[Source],
) -> tuple[str, ...]:
    """Return the names of ``suspects``, unless something shows that the remaining members lack writes too."""
    if not suspects or hidden_data.affected(survey):  # with a wrong mount, a replacement may discard intact data
        return ()
    remaining = replace(live, serving=tuple(member for member in live.serving if member not in suspects))
    if _check_missing_writes(survey, remaining, stopped, snapshots).conflict != "none":
        return ()
    return tuple(member.name for member in suspects)


def _has_leader(member: MemberEvidence) -> bool:
    return member.known_live is not None and bool(member.known_live.leader)


def _belongs_to(member: MemberEvidence, cluster: ClusterView) -> bool:
    """Return whether a running member reports the ID of ``cluster``. Return True if either cluster ID is unknown."""
    return (
        0 in (cluster.cluster_id, _status_of(member).cluster_id) or _status_of(member).cluster_id == cluster.cluster_id
    )


def _status_of(member: MemberEvidence) -> LiveEvidence:
    assert member.known_live
    return member.known_live


def _find_outlier(survey: Survey, serving: Sequence[MemberEvidence], voters: int) -> list[MemberEvidence]:
    """Return the one serving member without which the others agree and have quorum, or an empty list.

    A member that may have writes that the others lack is not an outlier: the majority may be the ones that lost data.
    """
    outliers = []
    for member in serving:
        others = [other for other in serving if other is not member]
        if sum(not _status_of(other).learner for other in others) >= majority(voters) and not _find_data_conflict(
            others
        ):
            outliers.append(member)
    if len(outliers) != 1:
        return []
    stopped = replace(outliers[0], live=Unknown(code="not-running", unknown="assumed to be stopped"))
    members = tuple(stopped if member is outliers[0] else member for member in survey.members)
    return [] if ahead_of_live(replace(survey, members=members), stopped) else outliers


def own_disk_conflict(member: MemberEvidence) -> Reason[Conflict] | None:
    """Describe what is wrong with a serving member's own files, or return None.

    Its leader proves nothing about them. The only member of a cluster elects itself, whatever it has lost.
    """
    if member.bad_page:
        return Reason("bad page", f"{member.name} {member.bad_page}")
    db, wal = member.readable_db, member.known_log
    if isinstance(member.log, Unknown) and member.log.code == "invalid" and db:
        return Reason("db contradicts wal", f"{member.name} is serving without a usable WAL: {member.log.unknown}")
    if not (wal and db and db.known_footing):
        return None
    skips_writes = Reason[Conflict](
        "db contradicts wal",
        f"{member.name} is skipping new writes because it considers them already applied: its db is at index "
        f"{db.consistent_index}, but its WAL ends at {wal.last_index}",
    )
    if original_of_cut_wal(member):
        return skips_writes
    if db.known_footing.kind in ("moved", "unclear", "refuted"):
        text = f"{member.name} is serving from a db that is inconsistent with its WAL: {db.known_footing.why}"
        return Reason("db contradicts wal", text)
    return skips_writes if wal.last_index < db.consistent_index - MAX_IN_FLIGHT else None


def _find_data_conflict(serving: Sequence[MemberEvidence]) -> Reason[Conflict] | None:
    """Describe an inconsistency among the serving members, or between one of them and its own disk.

    Return None if no inconsistency is found.
    """
    for member in serving:
        if conflict := own_disk_conflict(member):
            return conflict
    member_lists = {member.name: {peer.id for peer in _status_of(member).members} for member in serving}
    for name, other in itertools.combinations([name for name, ids in member_lists.items() if ids], 2):
        # --force-new-cluster keeps the cluster ID, so compare the member lists.
        if not member_lists[name] & member_lists[other]:
            return Reason("two clusters", f"{name} and {other} are serving separate clusters with no member in common")
    by_progress = sorted(serving, key=lambda member: (_status_of(member).applied_index, _status_of(member).revision))
    for before, after in itertools.pairwise(by_progress):
        first, second = _status_of(before), _status_of(after)
        entries, revisions = second.applied_index - first.applied_index, second.revision - first.revision
        # If only one of the two was restored, a difference at the same index is real and not caused by in-flight
        # writes.
        restored = describe_separate_restore(before.log, [after.log]) or describe_separate_restore(
            after.log, [before.log]
        )
        slack = 0 if restored and not entries else MAX_IN_FLIGHT
        if first.applied_index and not -slack <= revisions <= entries + slack:
            return Reason(
                "different data",
                f"members are serving different data: {before.name} is at revision {first.revision} after entry "
                f"{first.applied_index}, but {after.name} is at revision {second.revision} after entry "
                f"{second.applied_index}",
            )
    hashes = {member.name: _status_of(member).hash.partition(" ") for member in serving if _status_of(member).hash}
    for name, (digest, _, scope) in hashes.items():
        for other, (other_digest, _, other_scope) in hashes.items():
            if scope == other_scope and digest != other_digest:
                return Reason(
                    "different data",
                    f"members are serving different data: up to {scope}, {name} has hash {digest} and {other} "
                    f"has hash {other_digest}",
                )
    return None


def _check_missing_writes(
    survey: Survey, live: LiveState, stopped: Sequence[MemberEvidence], snapshots: Sequence[Source]
) -> LiveState:
    """Return ``live``, updated with any evidence that the running cluster is missing writes.

    The evidence can come from a stopped member, a snapshot or ``--seen-revision``.
    """
    disks_ahead = [ahead for member in stopped if (ahead := ahead_of_live(survey, member))]
    for ahead in disks_ahead:
        if ahead.code == "disk ahead":
            return replace(live, conflict=ahead.code, text=ahead.text)
    if text := describe_forced_live_member(stopped, live.serving):
        return replace(live, conflict="forced", text=text)
    for ahead in sorted(disks_ahead, key=lambda ahead: ahead.db_untrusted):
        return replace(live, conflict=ahead.code, text=ahead.text, db_untrusted=ahead.db_untrusted)
    if any(member in live.serving for member in hidden_data.affected(survey)):
        return live  # a backup is ahead of the wrong data, which is no reason to restore it
    served = max(_status_of(member).revision for member in live.serving)
    names = ", ".join(member.name for member in live.serving)
    for snapshot in snapshots:
        if snapshot.revision > served + MAX_IN_FLIGHT:
            text = (
                f"{snapshot.db} is at revision {snapshot.revision}, but the live cluster ({names}) is only at "
                f"revision {served} (if you restored older data on purpose, move this newer snapshot elsewhere)"
            )
            return replace(live, conflict="snapshot ahead", text=text)
    if (missed := survey.stores.missed) and (missed.revision > served or missed.undecided) and live.alive != "led":
        return replace(
            live, conflict="snapshot ahead", text=f"it is at revision {served}, and {stores.describe(missed)}"
        )
    if survey.seen_revision > served and live.alive != "led":  # a minority may merely lag
        text = f"clients have seen revision {survey.seen_revision}, but the live cluster is only at revision {served}"
        return replace(live, conflict="revision ahead", text=text)
    return live
