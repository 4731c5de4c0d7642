"""Report a cluster's quorum, and the members that are down while others are serving.

A stopped member's disk may have the only copy of acknowledged writes, and the serving members may not be the original
cluster. A replacement would lose data in both cases.
"""

from requorum.survey.evidence.member_state import describe_not_examined, may_have_quorum
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.verdict import model
from requorum.verdict.checks.stopped_disk import reason_to_keep_disk
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.codes import FindingCode
from requorum.verdict.explain.text import describe_serving
from requorum.verdict.model import Finding, Verdict


def quorum_findings(survey: Survey, verdict: Verdict, fault: str) -> tuple[Finding, ...]:
    """Return findings on the cluster's quorum and on each member that is not serving.

    ``fault`` describes a mismatch among the serving members, or is empty.
    """
    serving = [member for member in survey.members if member.known_live and member.known_live.leader]
    missing = [member for member in survey.members if member not in serving]
    findings: list[Finding] = []
    if verdict.kind == model.REPLACE_MEMBERS:
        findings.append(
            Finding(
                code="member-not-serving",
                level="danger",
                subject="cluster",
                text=_summary(survey, verdict, serving, missing, fault),
            )
        )
    elif (
        verdict.kind == model.START_AS_IS and not serving and (record := shutdown_record.active_record(survey.members))
    ):
        text = (
            f"no member is serving, and no startup has run since the shutdown on {shutdown_record.format_time(record)}"
        )
        findings.append(Finding(code="shut-down", level="danger", subject="cluster", text=text))
    elif not verdict.all_serving:
        findings.append(_quorum_finding(survey, verdict, serving))
    for member in missing:
        if reason := reason_to_keep_disk(survey, member) or other_cluster_warning(survey, member):
            code: FindingCode = "stopped-disk-ahead" if reason_to_keep_disk(survey, member) else "other-cluster"
            findings.append(Finding(code=code, level="danger", subject=member.name, text=reason))
    newest = max((member.known_live.revision for member in serving if member.known_live), default=0)
    if serving and newest < survey.seen_revision:
        text = (
            f"writes are missing: the cluster once served revision {survey.seen_revision} but is now at "
            f"revision {newest}; do not modify any disk"
        )
        findings.append(Finding(code="revision-ahead", level="danger", subject="cluster", text=text))
    return tuple(findings)


def _quorum_finding(survey: Survey, verdict: Verdict, serving: list[MemberEvidence]) -> Finding:
    """Describe a cluster without a confirmed quorum. Quorum is lost only if enough members were shown to be down."""
    code: FindingCode
    if serving and verdict.rule != "F":
        code, text = "quorum-in-doubt", verdict.summary
    elif may_have_quorum(survey, count_unlisted=True):
        code = "quorum-unknown"
        text = f"cannot determine whether the cluster has quorum: {describe_not_examined(survey)}"
    else:
        code, text = "quorum-lost", f"quorum is lost: {verdict.summary}"
    if serving:
        text += f" ({describe_serving([member.name for member in serving])})"
    return Finding(code=code, level="danger", subject="cluster", text=text)


def _summary(
    survey: Survey, verdict: Verdict, serving: list[MemberEvidence], missing: list[MemberEvidence], fault: str
) -> str:
    """Return the verdict's summary, or a more cautious one if replacing a member could lose data."""
    to_keep = [
        member.name
        for member in missing
        if reason_to_keep_disk(survey, member) or other_cluster_warning(survey, member)
    ]
    if not fault and not to_keep:
        return verdict.summary
    names = ", ".join(member.name for member in missing)
    overview = f"{len(serving)} members are serving and have a leader (not serving: {names or 'none'})"
    return f"{overview}; " + (
        "the serving members disagree with each other"
        if fault
        else f"inspect the data on {', '.join(to_keep)} before replacing any member"
    )


def other_cluster_warning(survey: Survey, member: MemberEvidence) -> str:
    """Return a warning if a single-member cluster is serving and this member's disk is from another, larger cluster.

    Otherwise, return an empty string.
    """
    serving = [other.known_live for other in survey.members if other.known_live and other.known_live.leader]
    wal = member.known_log
    if (
        wal is None
        or not wal.voter_sets
        or not wal.cluster_id
        or any(status.cluster_id == wal.cluster_id for status in serving)
    ):
        return ""
    voters = wal.voter_sets[-1].voters
    if len(voters) < 2 or any(len(status.members) != 1 for status in serving) or not serving:
        return ""
    return (
        f"the disk belongs to a cluster of {len(voters)} voters (ID {wal.cluster_id:x}), but a different "
        f"single-member cluster is serving (ID {serving[0].cluster_id:x}). The serving cluster may have been "
        "bootstrapped or restored by mistake, so do not wipe any disk"
    )
