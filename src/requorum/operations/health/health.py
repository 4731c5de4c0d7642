"""Report a live cluster's failure tolerance, membership problems, last shutdown and last backup."""

import datetime
from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.base.messages.reasons import reasons_of
from requorum.base.shell import shellwords
from requorum.operations.health import backup_age
from requorum.plans import names
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import Situation
from requorum.plans.replace import is_serving_voter
from requorum.reports.backup_freshness import BackupFreshness
from requorum.runs.verify.prove import Proof
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.member_state import is_examined
from requorum.survey.evidence.model import MemberEvidence, Peer, Survey
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.identity import listed_members, stale_members
from requorum.verdict.cluster.wal_checks import is_running, majority
from requorum.verdict.codes import FindingCode
from requorum.verdict.decide import decide
from requorum.verdict.explain.summary import format_ago
from requorum.verdict.model import Finding, Level, Verdict

MAX_BACKUP_AGE = datetime.timedelta(seconds=backup_age.DEFAULT_MAX_AGE)


def findings(
    survey: Survey, verdict: Verdict | None = None, stored: BackupFreshness | None = None
) -> Iterator[Finding]:
    """Yield the health findings for a live cluster, or nothing if no serving member returned a member list."""
    if not (listed := _member_list(survey)):
        return
    for peer in _not_in_inventory(survey, listed):
        text = (
            "the member was not checked because it is not in the inventory; add its host (peer URL "
            f"{', '.join(peer.peer_urls)})"
        )
        yield Finding(code="member-not-surveyed", level="warning", subject=peer.name, text=text)
    yield _tolerance_finding(listed, _serving_ids(survey), {peer.id for peer in _not_checked(survey, listed)})
    for peer in (peer for peer in listed if not peer.name):
        role = "a learner" if peer.learner else "a voter, so etcd counts it when calculating the quorum size"
        hint = _unstarted_hint(survey, verdict or decide(survey), peer)
        text = (
            f"member {peer.id:x} ({', '.join(peer.peer_urls)}) was added but has never started (it is {role}); {hint}"
        )
        yield _cluster_finding("member-unstarted", "warning", "unstarted", text)
    for member in survey.members:
        if text := _membership_mismatch(member, listed):
            yield Finding(code="unlisted-member", level="warning", subject=member.name, text=text, name="strangers")
    yield from _shutdown_findings(survey)
    listed_file = _backup_finding(survey, {peer.id for peer in listed})
    if stored is None or (listed_file.level == "warning" and not stored.is_recent(stored.verified)):
        yield listed_file


def not_serving_findings(survey: Survey, proof: Proof | None) -> Iterator[Finding]:
    """Yield a finding that lists the members that are not serving. Unchecked members are ignored."""
    if proof is None:
        return
    warnings = [reason for reason in reasons_of(proof) if reason.code == "member-not-serving"]
    listed = _member_list(survey)
    if warnings and listed:  # the proof also lacks a serving member whose host has no etcdctl
        unchecked = _not_checked(survey, listed)
        serving_ids = {
            member.known_live.member_id for member in survey.members if member.known_live and member.known_live.leader
        }
        down = sorted(
            peer.name or f"{peer.id:x}" for peer in listed if peer.id not in serving_ids and peer not in unchecked
        )
        warnings = [replace(warnings[0], text=f"members that are not serving: {', '.join(down)}")] if down else []
    for reason in warnings:
        yield _cluster_finding("member-not-serving", "warning", "", reason.text)


def _unstarted_hint(survey: Survey, verdict: Verdict, peer: Peer) -> str:
    """Return advice on how to start, replace or remove a member that was added but never started."""
    host = next((node.host for node in names.from_survey(survey).nodes if peer.id in node.ids), "")
    member = next((member for member in survey.members if member.host == host), None)
    if not host or (member is not None and is_serving_voter(member)):
        return (
            "no host in the inventory is configured to run this member; start the member manually, or run "
            f"`etcdctl member remove {peer.id:x}` to remove it"
        )
    if member is None or not member.reachable:
        return f"when {host} is back, run `{shellwords.requorum('member', 'replace', host)}`"
    return f"run `{next_step.for_member(Situation(survey=survey, verdict=verdict), member.name).command}`"


def _member_list(survey: Survey) -> tuple[Peer, ...]:
    return max((listed_members(member) for member in survey.members if is_serving_voter(member)), key=len, default=())


def _serving_ids(survey: Survey) -> set[int]:
    return {member.known_live.member_id for member in survey.members if is_serving_voter(member) and member.known_live}


def _not_checked(survey: Survey, listed: Sequence[Peer]) -> list[Peer]:
    """Return the cluster members that have no host in the inventory, or were not examined."""
    hosts = {member.host for member in survey.members if not is_examined(member)}
    ids = {peer_id for node in names.from_survey(survey).nodes if node.host in hosts for peer_id in node.ids}
    return [*_not_in_inventory(survey, listed), *(peer for peer in listed if peer.id in ids)]


def _not_in_inventory(survey: Survey, listed: Sequence[Peer]) -> list[Peer]:
    """Return the cluster members that have no host in the inventory, except members that have never started."""
    return [peer for peer in names.peers_without_host(survey, listed) if peer.name]


def _cluster_finding(code: FindingCode, level: Level, name: str, text: str) -> Finding:
    return Finding(code=code, level=level, subject="cluster", text=text, name=name)


def _tolerance_finding(listed: Sequence[Peer], serving: set[int], not_checked: set[int]) -> Finding:
    voters = {peer.id for peer in listed if not peer.learner}
    margin = len(voters & serving) - majority(len(voters))
    tolerated = f"{margin if margin > 0 else 'no'} failure{'' if margin == 1 else 's'}"
    text = f"{len(voters & serving)} of {len(voters)} voters confirmed serving; the cluster can tolerate {tolerated}"
    if margin > 0 or len(voters) == 1:
        return _cluster_finding("quorum-margin", "info", "quorum-margin", text)
    if voters & not_checked:
        text = (
            f"{len(voters & serving)} of {len(voters)} voters confirmed serving; {len(voters & not_checked)} not "
            "checked"
        )
        return _cluster_finding("quorum-margin", "info", "quorum-margin", text)
    if voters - serving:  # the next action brings them back
        return _cluster_finding("quorum-margin", "warning", "quorum-margin", text)
    hint = (
        "promote the learner"
        if len(listed) > len(voters)
        else "run `requorum member replace NAME` to add a third member, where NAME is the member to add"
    )
    return _cluster_finding("quorum-margin", "warning", "quorum-margin", f"{text}; {hint}")


def _membership_mismatch(member: MemberEvidence, listed: Sequence[Peer]) -> str:
    """Describe a mismatch between the member's IDs and the cluster's member list, or return an empty string."""
    return _wrong_process(member, listed) or _wrong_name(member, listed) or _removed_in_db(member, listed)


def _wrong_process(member: MemberEvidence, listed: Sequence[Peer]) -> str:
    """Describe a different etcd that responds at the member's endpoint, or a removed member that still runs."""
    status, disk_id = member.known_live, member.known_log.member_id if member.known_log else 0
    if status and disk_id and status.member_id != disk_id:
        return (
            f"the data on disk belongs to member {disk_id:x}, but a different member ({status.member_id:x}) "
            "responds at this endpoint; run `ss -tlnp` on the host to see which process is listening"
        )
    if disk_id and all(peer.id != disk_id for peer in listed) and is_running(member):
        return (
            f"etcd is running as member {disk_id:x}, which is not in the cluster's member list; run "
            "`requorum survey` to see whether to replace it"
        )
    return ""


def _wrong_name(member: MemberEvidence, listed: Sequence[Peer]) -> str:
    """Describe a member that is listed under another member's name."""
    status = member.known_live
    own = next((peer for peer in listed if status and status.leader and peer.id == status.member_id), None)
    if own and own.name != member.name and [peer.name for peer in listed].count(own.name) > 1:
        return (
            f"the cluster lists this member as {own.name}, whose etcd has probably started on a copy of its data dir; "
            f"restart {member.name} while all other members serve"
        )
    return ""


def _removed_in_db(member: MemberEvidence, listed: Sequence[Peer]) -> str:
    """Describe the removed members that a serving member's db still lists."""
    status, ids = member.known_live, {peer.id for peer in listed}
    in_db = member.readable_db.peers if member.readable_db and not stale_members(member) else ()
    removed = [f"{peer.name} ({peer.id:x})" for peer in in_db if peer.id not in ids]
    if status and status.leader and removed:
        return (
            f"the db still lists the removed member{'s' * (len(removed) > 1)} {', '.join(removed)}, which would reappear "
            "after an upgrade to etcd 3.6; upgrade to the latest 3.5 release first, then rerun `requorum check`"
        )
    return ""


def _shutdown_findings(survey: Survey) -> Iterator[Finding]:
    if not all(advice_for(member, survey).has_host for member in survey.members):
        return
    if text := shutdown_record.uncordon_hint(survey):
        yield _cluster_finding("nodes-cordoned", "warning", "cordoned", text)
    record = shutdown_record.latest_record(survey.members)
    text = "no shutdown record; run `requorum shutdown` before a planned outage"
    if record:
        text = (
            f"last shutdown record: {format_ago(record.at, survey.at) or shutdown_record.format_time(record)}, at revision "
            f"{record.revision}"
        )
    yield _cluster_finding("last-shutdown", "info", "power-off", text)


def _backup_finding(survey: Survey, ids: set[int]) -> Finding:
    # Several members can share a host. The data dir of one is then found next to that of another.
    neighbors = {
        directory.db
        for member in survey.members
        if member.known_around and member.known_log
        for directory in member.known_around.folders
        if directory.member_id in ids - {member.known_log.member_id}
    }
    snapshots = [snapshot for snapshot in survey.snapshots if not (snapshot.found and snapshot.path in neighbors)]
    dbs = [(snapshot.sound_db, snapshot.found) for snapshot in snapshots if snapshot.sound_db]
    backups = [(db, discovered) for db, discovered in dbs if ids & {peer.id for peer in db.peers}]
    if not backups:
        return _cluster_finding(
            "last-backup",
            "info",
            "backup",
            "the inventory lists no backup of this cluster; run `requorum backup create` to take one",
        )
    db, discovered = max(backups, key=lambda pair: pair[0].modified)
    text = f"last backup: {format_ago(db.modified, survey.at) or db.modified}, at revision {db.revision} ({db.path})"
    if discovered or db.modified[:10] >= str((datetime.datetime.fromisoformat(survey.at) - MAX_BACKUP_AGE).date()):
        return _cluster_finding("last-backup", "info", "backup", text)
    return _cluster_finding(
        "last-backup", "warning", "backup", f"{text}; run `requorum backup create` to take a new one"
    )
