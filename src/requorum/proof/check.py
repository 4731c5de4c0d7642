"""Could this cluster be recovered right now, and is it well? What a survey of a live cluster says, judged. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from requorum.etcd import versions
from requorum.evidence.model import Binaries, DiskLayout, MemberConfig, MemberEvidence, Survey, Unknown
from requorum.inventory.inventory import Accepted
from requorum.procedures import shutdown
from requorum.proof import advice, health, renewal
from requorum.proof.prove import Proof, Row
from requorum.reasons import reasons_of
from requorum.verdict.checks.members import certificate_findings
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding, Level, Verdict
from requorum.warning_codes import WarningCode

State = Literal["ok", "warning", "critical"]
QUOTA_WARNING = 0.8
COPIES = 3
"""A recovery needs room for so many copies of the db: the bench's, the snapshot, the restored one."""
SET_CLOCK = " (chronyc tracking tells why, chronyc makestep sets it)"
_OF_PROOF: dict[WarningCode, FindingCode] = {
    "member-behind": "member-behind",
    "peer-url-changed": "peer-url-changed",
}
"""The code of the finding for each warning that a comparison of running members can give."""
NEW = (
    "initial-cluster-state is new: a member whose data dir is ever wiped, or not mounted, may found an empty cluster instead "
    "of refusing to start; requorum harden sets it to existing"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """What was found. ``state``: ok, warning or critical. ``accepted`` are the warnings that the inventory silences;
    ``ready_at`` is when ``check --ready`` was last done on this machine (UTC, empty: never), ``ready_state`` how it came out."""

    schema: Literal["requorum/Check/v1"] = "requorum/Check/v1"
    cluster: str
    state: State
    summary: str
    rows: tuple[Row, ...]
    revision: int
    hash: str
    findings: tuple[Finding, ...]
    accepted: tuple[Accepted, ...] = ()
    ready_at: str = ""
    ready_state: str = ""


def judge(
    survey: Survey,
    verdict: Verdict,
    proof: Proof | None,
    fault: str,
    level: Level = "danger",
    accepted: Sequence[Accepted] = (),
    more: Sequence[Finding] = (),
    differ: bool = False,
) -> Check:
    """``proof`` is the comparison of the members that serve, ``fault`` why there is none, and ``level`` how bad that is. ``more``
    is what no survey tells. ``differ``: the fault is that the members hold different data."""
    findings = [
        replace(finding, text=finding.text + _remedy(finding, survey))
        for finding in verdict.findings
        if finding.code != "process-holds-files"
    ]
    wrong: list[tuple[FindingCode, Level, str]] = [
        ("live-data-differs" if differ else "members-not-compared", level, fault),
        ("alarm-active", "danger", proof.refuses_writes if proof else ""),
    ]
    first = [Finding(code=code, level=how, subject="cluster", text=text) for code, how, text in wrong if text]
    findings = [*first, *advice.about_quorum(survey, verdict, fault if level == "danger" else ""), *findings]
    findings += health.not_serving(survey, proof)
    for warning in reasons_of(proof) if proof else ():
        if (
            warning.code == "member-not-serving"
        ):  # the proof cannot tell a member that is down from one that was not asked
            continue
        findings.append(
            Finding(
                code=_OF_PROOF.get(warning.code, "members-not-compared"),
                level="warning",
                subject="cluster",
                text=warning.text,
            )
        )
    for member in survey.members:
        findings += _member(member, survey)
    findings += _lesser_faults(survey)
    if new := founding(survey):
        findings.append(
            Finding(
                code="initial-cluster-state-new",
                level="warning",
                subject=", ".join(member.name for member in new),
                text=NEW,
                name="initial-cluster-state",
            )
        )
    findings, silenced = without_accepted([*findings, *more, *health.findings(survey, verdict)], accepted)
    state = state_of(findings)
    worst = next(
        (finding for finding in findings if finding.level == ("danger" if state == "critical" else "warning")), None
    )
    summary = f"{worst.subject}: {worst.text}" if worst and state != "ok" else _well(survey, proof)
    return Check(
        cluster=verdict.cluster,
        state=state,
        summary=summary,
        rows=proof.rows if proof else (),
        revision=proof.revision if proof else 0,
        hash=proof.hash if proof else "",
        findings=tuple(findings),
        accepted=silenced,
    )


def _remedy(finding: Finding, survey: Survey) -> str:
    if finding.name == "clocks" or finding.code == "certificate-not-yet-valid":
        return SET_CLOCK
    for member in survey.members if finding.name == "certificates" else ():
        for certificate in member.certificates:
            if finding in certificate_findings(replace(member, certificates=(certificate,))):
                return f" ({renewal.for_etcd(certificate.path, member)})"
    return ""


def _lesser_faults(survey: Survey) -> list[Finding]:
    """Mention the etcd bugs that do not justify a warning, once for each version in use."""
    running = {member.status.version for member in survey.members if member.status}
    return [
        Finding(
            code="lesser-etcd-bug", level="info", subject="cluster", text=f"etcd {version}: {fault}; fixed in {fixed}"
        )
        for version in sorted({survey.etcd_version, *running})
        for fault, fixed in versions.lesser_faults(version)
    ]


def founding(survey: Survey) -> list[MemberEvidence]:
    """The members that would found a cluster on an empty data dir."""
    return [member for member in survey.members if member.known_config and member.known_config.state == "new"]


def without_accepted(
    findings: Sequence[Finding], accepted: Sequence[Accepted]
) -> tuple[list[Finding], tuple[Accepted, ...]]:
    """The findings that are left, and the entries that silenced the others. A danger is never silenced."""
    names = {one.name for one in accepted if one.name}
    silenced = [finding for finding in findings if finding.level == "warning" and finding.name in names]
    used = tuple(one for one in accepted if any(finding.name == one.name for finding in silenced))
    return [finding for finding in findings if finding not in silenced], used


def state_of(findings: Sequence[Finding]) -> State:
    """The worst that was found."""
    levels = {finding.level for finding in findings}
    return "critical" if "danger" in levels else "warning" if "warning" in levels else "ok"


def _well(survey: Survey, proof: Proof | None) -> str:
    count = len(survey.members)
    what = f"{count} members serve one revision with one hash" if proof and count > 1 else "it serves"
    return f"{what}, and could be recovered"


def _member(member: MemberEvidence, survey: Survey) -> list[Finding]:
    out = []

    def say(code: FindingCode, name: str, text: str) -> None:
        out.append(Finding(code=code, level="warning", subject=member.name, text=text, name=name))

    if text := shutdown.restart_fails(member, survey):
        say("restart-would-fail", "", text)
    config, place = member.config, member.place
    if isinstance(config, MemberConfig):
        db = getattr(member.db, "file_size", 0)
        if 0 < QUOTA_WARNING * config.quota < (counted := getattr(member.db, "total_size", 0)):
            say(
                "quota-nearly-full",
                "quota",
                f"its db is {counted >> 20} MiB of a quota of {config.quota >> 20} MiB: requorum maintain",
            )
        if isinstance(place, DiskLayout) and place.free < COPIES * db:
            say(
                "no-space",
                "room",
                f"{place.free >> 20} MiB free beside the data: a recovery needs {COPIES * db >> 20} MiB",
            )
    if isinstance(place, Unknown) and member.reachable:
        say("layout-unknown", "layout", f"it could not be recovered as it lies: {place.unknown}")
    if isinstance(member.tools, Unknown) and member.reachable:
        say("binaries-missing", "programs", f"etcd's programs would have to be brought along: {member.tools.unknown}")
    if member.status:
        version = member.status.version
        if version != survey.etcd_version and (faults := versions.serious_faults(version)):  # that one is told of all
            say(
                "known-etcd-bugs",
                "known-faults",
                f"etcd {version}: {'; '.join(faults)}: upgrade to {versions.mended_in(version)} or newer",
            )
        if member.status.next_at and isinstance(config, MemberConfig):
            say(
                "config-changed",
                "endpoint-changed",
                f"it answers at {config.endpoint}, and its configuration says {member.status.next_at}: changed since its start?",
            )
        if member.status.learner:
            say(
                "learner",
                "learner",
                f"it is a learner still: promote it (etcdctl member promote {member.status.member_id:x})",
            )
    if isinstance(member.tools, Binaries) and not member.tools.can_bump:
        say(
            "no-revision-bump",
            "no-revision-bump",
            f"a restore does not raise the revision with etcd {member.tools.version} (from 3.5.10 on it does)",
        )
    return out
