"""Advise on members that are down while others are serving.

The usual advice is to replace the stopped member. However, a replacement loses data if that member's disk has the only
copy of acknowledged writes, or if the serving members are not the original cluster.
"""

from requorum.errors import RequorumError
from requorum.evidence.member_state import describe_not_examined, is_examined, may_have_quorum
from requorum.evidence.model import MemberEvidence, Survey
from requorum.procedures import gates
from requorum.procedures.replace import replace_plan
from requorum.shell import shellwords
from requorum.verdict import model
from requorum.verdict.checks.members import is_inaccessible
from requorum.verdict.checks.stopped_disk import describe_ignored_db, reason_to_keep_disk
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.codes import FindingCode
from requorum.verdict.explain.text import describe_serving
from requorum.verdict.model import Finding, Verdict
from requorum.verdict.recovery.start_as_is import disk_start_blocker_text


def quorum_findings(survey: Survey, verdict: Verdict, fault: str) -> tuple[Finding, ...]:
    """Return findings on the cluster's quorum and on each member that is not serving.

    ``fault`` describes a mismatch among the serving members, or is empty.
    """
    serving = [member for member in survey.members if member.status and member.status.leader]
    missing = [member for member in survey.members if member not in serving]
    findings: list[Finding] = []
    if verdict.kind == model.REPLACE_MEMBERS:
        findings.append(
            Finding(
                code="member-not-serving",
                level="danger",
                subject="cluster",
                text=_summary(survey, verdict, serving, missing, fault)
                + ("" if fault else _replacement_hint(survey, verdict, missing)),
            )
        )
    elif (
        verdict.kind == model.START_AS_IS and not serving and (record := shutdown_record.active_record(survey.members))
    ):
        text = (
            "no member is serving, and no startup has run since the shutdown on "
            f"{shutdown_record.format_time(record)}; run `requorum startup` to start the cluster"
        )
        findings.append(Finding(code="shut-down", level="danger", subject="cluster", text=text))
    elif not verdict.all_serving:
        findings.append(_quorum_finding(survey, verdict, serving))
    for member in missing:
        if reason := reason_to_keep_disk(survey, member) or other_cluster_warning(survey, member):
            code: FindingCode = "stopped-disk-ahead" if reason_to_keep_disk(survey, member) else "other-cluster"
            findings.append(Finding(code=code, level="danger", subject=member.name, text=reason))
    newest = max((member.status.revision for member in serving if member.status), default=0)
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


def members_to_replace(survey: Survey, verdict: Verdict) -> list[str]:
    """Return the members to replace in a cluster with quorum: those that cannot start and hold no unique data."""
    return [
        member.name
        for member in (survey.members if verdict.kind == model.REPLACE_MEMBERS else ())
        if (disk_start_blocker_text(member) or describe_ignored_db(survey, member))
        and is_examined(member)
        and not (member.status and member.status.leader)
        and not (
            is_inaccessible(survey, member)
            or reason_to_keep_disk(survey, member)
            or other_cluster_warning(survey, member)
        )
    ]


def repair_command(survey: Survey, verdict: Verdict, name: str, bin_dir: str = "") -> tuple[str, ...]:
    """Return the requorum arguments to suggest for bringing a member back.

    A replacement is suggested only if it would pass its safety checks. ``bin_dir`` is the operator's directory of etcd
    binaries, if any.
    """
    if not gates.members_with_leader(survey):
        recoverable = verdict.kind in (model.START_AS_IS, model.REBUILD)
        return ("recover",) if recoverable else ("survey", "--verify")
    try:
        replace_plan(survey, verdict, name, run="trial", bin_dir=bin_dir)
    except RequorumError:
        return "survey", "--verify"
    return "member", "replace", name


def _replacement_hint(survey: Survey, verdict: Verdict, missing: list[MemberEvidence]) -> str:
    """Return advice to replace the first member in ``missing`` that can be replaced, or an empty string.

    Even a member with an intact disk may need replacing if its etcd keeps failing.
    """
    for member in filter(is_examined, missing):
        arguments = repair_command(survey, verdict, member.name)
        if arguments[0] == "member" and not other_cluster_warning(survey, member):
            condition = f"if {member.name} does not stay up, run" if member.name in verdict.startable else "run"
            return f"; {condition} `{shellwords.requorum(*arguments)}`"
    return ""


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
    serving = [other.status for other in survey.members if other.status and other.status.leader]
    wal = member.wal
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
        "bootstrapped or restored by mistake, so do not wipe any disk. First run `requorum survey DATA-DIR…` to "
        "compare the data dirs. If you created the serving cluster deliberately, add the other members to it "
        "one at a time"
    )
