"""What to do about a member that does not serve while others do. Pure.

"Replace it" is right for most; it is the step that loses everything where the stopped disk is the last that holds what was
acknowledged, or where those that serve are not what they seem.
"""

from requorum import shellwords
from requorum.errors import RequorumError
from requorum.evidence.model import MemberEvidence, Survey
from requorum.procedures import ahead, gates
from requorum.procedures.replace import replace_plan
from requorum.verdict import model
from requorum.verdict.checks.members import not_seen
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.wal_checks import majority
from requorum.verdict.codes import FindingCode
from requorum.verdict.explain.text import who_leads
from requorum.verdict.model import Finding, Verdict
from requorum.verdict.recovery.start_as_is import why_not


def about_quorum(survey: Survey, verdict: Verdict, fault: str) -> tuple[Finding, ...]:
    """Whether quorum holds, and what to do about each member that does not serve; ``fault`` is what sets those apart that
    do."""
    serving = [member for member in survey.members if member.status and member.status.leader]
    missing = [member for member in survey.members if member not in serving]
    out: list[Finding] = []
    if verdict.kind == model.REPLACE_MEMBERS:
        out.append(
            Finding(
                code="member-not-serving",
                level="danger",
                subject="cluster",
                text=_summary(survey, verdict, serving, missing, fault)
                + ("" if fault else _replacing(survey, verdict, missing)),
            )
        )
    elif verdict.kind == model.START_AS_IS and not serving and (last := shutdown_record.in_force(survey.members)):
        text = f"no member serves, and no startup has followed the shutdown of {shutdown_record.when(last)}: requorum startup"
        out.append(Finding(code="shut-down", level="danger", subject="cluster", text=text))
    elif verdict.kind != model.HEALTHY:
        lives = f" ({who_leads([member.name for member in serving])})" if serving else ""
        lost = "" if serving and verdict.rule != "F" else "quorum is lost: "
        code: FindingCode = "quorum-lost" if lost else "quorum-in-doubt"
        hidden = [member for member in missing if member.reachable and not_seen(survey, member)]
        if lost and len(serving) + len(hidden) >= majority(len(survey.members)):
            code, lost = "quorum-unknown", "whether quorum holds cannot be told: "
        out.append(Finding(code=code, level="danger", subject="cluster", text=f"{lost}{verdict.summary}{lives}"))
    for member in missing:
        if why := ahead.why(survey, member) or of_another_cluster(survey, member):
            code = "stopped-disk-ahead" if ahead.why(survey, member) else "other-cluster"
            out.append(Finding(code=code, level="danger", subject=member.name, text=why))
    newest = max((member.status.revision for member in serving if member.status), default=0)
    if serving and newest < survey.seen_revision:
        text = (
            f"revision {survey.seen_revision} was served once, and the cluster is at revision {newest}: it lacks what came "
            f"in between; keep every disk as it is"
        )
        out.append(Finding(code="revision-ahead", level="danger", subject="cluster", text=text))
    return tuple(out)


def to_replace(survey: Survey, verdict: Verdict) -> list[str]:
    """The members that cannot start on their disks while quorum holds, and hold nothing that the others lack."""
    return [
        member.name
        for member in (survey.members if verdict.kind == model.REPLACE_MEMBERS else ())
        if why_not(member)
        and not (member.status and member.status.leader)
        and not (not_seen(survey, member) or ahead.why(survey, member) or of_another_cluster(survey, member))
    ]


def way_back(survey: Survey, verdict: Verdict, name: str, tools: str = "") -> tuple[str, ...]:
    """Return the words of the command that brings back a member: a replacement only if that would not be refused.

    ``tools`` is the folder with etcd's programs that the operator named, if any.
    """
    if not gates.living(survey):
        recoverable = verdict.kind in (model.START_AS_IS, model.REBUILD)
        return ("recover",) if recoverable else ("survey", "--verify")
    try:
        replace_plan(survey, verdict, name, run="trial", tools=tools)
    except RequorumError:
        return "survey", "--verify"
    return "member", "replace", name


def _replacing(survey: Survey, verdict: Verdict, missing: list[MemberEvidence]) -> str:
    """Name the first replacement that would begin. A member with a sound disk may need one too, if its etcd keeps failing."""
    for member in missing:
        words = way_back(survey, verdict, member.name)
        if words[0] == "member" and not of_another_cluster(survey, member):
            condition = f"if {member.name} does not stay up, run" if member.name in verdict.startable else "run"
            return f"; {condition}: {shellwords.requorum(*words)}"
    return ""


def _summary(
    survey: Survey, verdict: Verdict, serving: list[MemberEvidence], missing: list[MemberEvidence], fault: str
) -> str:
    """The verdict's own words, unless they say to replace a member that must be kept as it is."""
    kept = [member.name for member in missing if ahead.why(survey, member) or of_another_cluster(survey, member)]
    if not fault and not kept:
        return verdict.summary
    names = ", ".join(member.name for member in missing)
    first = f"{len(serving)} members serve and have a leader, {names or 'none'} does not"
    return f"{first}; " + (
        "those that serve differ" if fault else f"what {', '.join(kept)} holds must be looked at first"
    )


def of_another_cluster(survey: Survey, member: MemberEvidence) -> str:
    """What to ask where a cluster of one serves beside a disk that is of another cluster, with more voters; else empty.

    It may have been rebuilt on one node on purpose, or founded or restored beside the others by mistake: nobody but the
    operator knows which.
    """
    serving = [other.status for other in survey.members if other.status and other.status.leader]
    log = member.wal if member.wal else None
    if (
        log is None
        or not log.voter_sets
        or not log.cluster_id
        or any(live.cluster_id == log.cluster_id for live in serving)
    ):
        return ""
    voters = log.voter_sets[-1].voters
    if len(voters) < 2 or any(len(live.members) != 1 for live in serving) or not serving:
        return ""
    return (
        f"its disk is of a cluster of {len(voters)} voters (id {log.cluster_id:x}), and what serves is another cluster, with "
        f"one member (id {serving[0].cluster_id:x}): was that rebuilt on purpose (then the others "
        f"join it anew, one by one), or founded or restored beside them? Compare the data dirs first: requorum survey "
        f"DATA-DIR…; keep every disk until you know"
    )
