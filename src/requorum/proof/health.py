"""How a cluster that serves stands: its margin, who is listed and who answers, its last shutdown and its last backup. Pure."""

import datetime
from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum import shellwords
from requorum.evidence.model import LiveEvidence, MemberEvidence, Peer, Survey
from requorum.procedures import names
from requorum.procedures.replace import serves
from requorum.proof import advice
from requorum.proof.prove import Proof
from requorum.reasons import reasons_of
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.wal_checks import majority, runs_now
from requorum.verdict.codes import FindingCode
from requorum.verdict.decide import decide
from requorum.verdict.explain.summary import ago
from requorum.verdict.model import Finding, Level, Verdict

OLD_BACKUP = datetime.timedelta(days=7)


def findings(survey: Survey, verdict: Verdict | None = None) -> Iterator[Finding]:
    """Nothing where no member lists the others."""
    if not (listed := _listed(survey)):
        return
    strangers = _not_in_inventory(survey, listed)
    for peer in strangers:
        text = f"not in the inventory, so it was not checked: add its host (peer URL {', '.join(peer.peer_urls)})"
        yield Finding(code="member-not-surveyed", level="warning", subject=peer.name, text=text)
    yield _margin(listed, _serving(survey), {peer.id for peer in strangers})
    for peer in (peer for peer in listed if not peer.name):
        role = "a learner" if peer.learner else "a voter, and counts against the quorum"
        way = _way_for_unstarted(survey, verdict or decide(survey), peer)
        text = f"{peer.id:x} ({', '.join(peer.peer_urls)}) was added and has never started; it is {role}; {way}"
        yield _of_cluster("member-unstarted", "warning", "unstarted", text)
    for member in survey.members:
        if text := _stranger(member, listed):
            yield Finding(code="unlisted-member", level="warning", subject=member.name, text=text, name="strangers")
    yield from _shutdown(survey)
    yield _backup(survey, {peer.id for peer in listed})


def not_serving(survey: Survey, proof: Proof | None) -> Iterator[Finding]:
    """Report the listed members that the proof misses, except those that were not asked because the inventory lacks them."""
    missed = [reason for reason in (reasons_of(proof) if proof else ()) if reason.code == "member-not-serving"]
    listed = _listed(survey)
    if missed and (strangers := _not_in_inventory(survey, listed)):
        answering = {member.status.member_id for member in survey.members if member.status and member.status.leader}
        down = sorted(
            peer.name or f"{peer.id:x}" for peer in listed if peer.id not in answering and peer not in strangers
        )
        missed = [replace(missed[0], text=f"members that do not serve: {', '.join(down)}")] if down else []
    for reason in missed:
        yield _of_cluster("member-not-serving", "warning", "", reason.text)


def _way_for_unstarted(survey: Survey, verdict: Verdict, peer: Peer) -> str:
    """Advise as ``status`` does if the member has a host. requorum has no command for one that has none."""
    host = next((node.host for node in names.of_survey(survey).nodes if peer.id in node.ids), "")
    member = next((member for member in survey.members if member.host == host), None)
    if not host or (member is not None and serves(member)):
        return f"no host of the inventory is set up for it: start it, or run: etcdctl member remove {peer.id:x}"
    if member is None or not member.reachable:
        return f"when {host} is back, run: {shellwords.requorum('member', 'replace', host)}"
    return f"run: {shellwords.requorum(*advice.way_back(survey, verdict, member.name))}"


def _listed(survey: Survey) -> tuple[Peer, ...]:
    answers = [member.status for member in survey.members if serves(member) and member.status]
    return max((live.members for live in answers), key=len, default=())


def _serving(survey: Survey) -> set[int]:
    return {member.status.member_id for member in survey.members if serves(member) and member.status}


def _not_in_inventory(survey: Survey, listed: Sequence[Peer]) -> list[Peer]:
    """Return the members that have started and have no host. An etcd host that was not read may be any member's."""
    nodes = names.of_survey(survey).nodes
    etcd_hosts = {*(member.host for member in survey.members), *(host.name for host in survey.powered_off)}
    if any(node.host in etcd_hosts and not node.peer_urls for node in nodes):
        return []
    hosted = {number for node in nodes if node.host in etcd_hosts for number in node.ids}
    return [peer for peer in listed if peer.name and peer.id not in hosted]


def _of_cluster(code: FindingCode, level: Level, name: str, text: str) -> Finding:
    return Finding(code=code, level=level, subject="cluster", text=text, name=name)


def _margin(listed: Sequence[Peer], serving: set[int], not_checked: set[int]) -> Finding:
    voters = {peer.id for peer in listed if not peer.learner}
    margin = len(voters & serving) - majority(len(voters))
    text = (
        f"{len(voters & serving)} of {len(voters)} voters seen to serve: {margin if margin > 0 else 'no'} more may fail"
    )
    if margin > 0 or len(voters) == 1:
        return _of_cluster("quorum-margin", "info", "quorum-margin", text)
    if voters & not_checked:
        text = f"{len(voters & serving)} of {len(voters)} voters seen to serve, {len(voters & not_checked)} not checked"
        return _of_cluster("quorum-margin", "info", "quorum-margin", text)
    way = (
        "requorum survey says how to bring the others back"
        if voters - serving
        else "promote the learner"
        if len(listed) > len(voters)
        else "requorum member replace NAME adds a third"
    )
    return _of_cluster("quorum-margin", "warning", "quorum-margin", f"{text}; {way}")


def _stranger(member: MemberEvidence, listed: Sequence[Peer]) -> str:
    """An impostor answers in a member's place; a zombie was removed, and runs on or lives on in a db."""
    ids = {peer.id for peer in listed}
    live, own = member.live, member.wal.member_id if member.wal else 0
    if isinstance(live, LiveEvidence) and own and live.member_id != own:
        return (
            f"an impostor answers at its endpoint, as {live.member_id:x}; its disk is {own:x}'s: ss -tlnp "
            f"shows who listens there"
        )
    if own and own not in ids and runs_now(member):
        return (
            f"a zombie: it runs as {own:x}, which the cluster does not list; requorum survey says whether to replace it"
        )
    if isinstance(live, LiveEvidence) and live.leader and member.readable_db:
        for peer in (peer for peer in member.readable_db.peers if peer.id not in ids):
            return (
                f"its db still lists {peer.name} ({peer.id:x}), a zombie that an upgrade to etcd 3.6 "
                f"would bring back: upgrade to "
                f"the newest 3.5 first, and type requorum check again"
            )
    return ""


def _shutdown(survey: Survey) -> Iterator[Finding]:
    if text := shutdown_record.left_cordoned(survey):
        yield _of_cluster("nodes-cordoned", "warning", "cordoned", text)
    last = shutdown_record.newest(survey.members)
    text = "no power-off certificate: before an outage, type requorum shutdown"
    if last:
        text = f"last power-off certificate: {ago(last.at, survey.at) or shutdown_record.when(last)}, at revision {last.revision}"
    yield _of_cluster("last-shutdown", "info", "power-off", text)


def _backup(survey: Survey, ids: set[int]) -> Finding:
    dbs = [(one.readable_db, one.found) for one in survey.snapshots if one.readable_db and one.readable_db.sound]
    ours = [(db, found) for db, found in dbs if ids & {peer.id for peer in db.peers}]
    if not ours:
        return _of_cluster(
            "last-backup",
            "info",
            "backup",
            "the inventory names no backup of this cluster: etcdctl snapshot save FILE takes one",
        )
    db, found = max(ours, key=lambda pair: pair[0].modified)
    text = f"last backup: {ago(db.modified, survey.at) or db.modified}, at revision {db.revision} ({db.path})"
    if found or db.modified[:10] >= str((datetime.datetime.fromisoformat(survey.at) - OLD_BACKUP).date()):
        return _of_cluster("last-backup", "info", "backup", text)
    return _of_cluster("last-backup", "warning", "backup", f"{text}: etcdctl snapshot save FILE takes a new one")
