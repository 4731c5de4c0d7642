"""Evaluate the survey of a live cluster for health and recoverability."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from requorum.base.messages.reasons import reasons_of
from requorum.base.messages.suggestion import Suggestion
from requorum.base.messages.warning_codes import WarningCode
from requorum.deployments.values import traits_of
from requorum.etcd import versions
from requorum.inventory.inventory import Accepted
from requorum.operations.health import backup_age, health
from requorum.plans.replace import restart_warning
from requorum.reports.backup_freshness import BackupFreshness
from requorum.reports.ready import State
from requorum.runs.verify.prove import EndpointStatus, Proof
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.model import MemberEvidence, Survey, Unknown
from requorum.verdict.checks import quorum
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding, Level, Verdict

QUOTA_WARNING_RATIO = 0.8
DB_COPIES = 3
"""The number of db copies that a recovery needs space for: a working copy, the snapshot and the restored db."""
_FINDING_CODES: dict[WarningCode, FindingCode] = {
    "member-behind": "member-behind",
    "peer-unreachable": "peer-unreachable",
    "peer-url-changed": "peer-url-changed",
}
"""Maps warning codes from cluster verification to the finding codes that ``requorum check`` reports."""
_HARDEN = "run `requorum harden` to change the setting to 'existing'"
STATE_NEW_WARNING = (
    "initial-cluster-state is 'new': if a member's data dir is wiped or not mounted, etcd may bootstrap an "
    "empty cluster instead of refusing to start; "
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """The report of ``requorum check``.

    - ``accepted``: the warnings that were suppressed because the inventory lists them as accepted.
    - ``ready_at``: when ``check --ready`` last ran on this machine, in UTC, or empty if it never has.
    - ``ready_state``: the result of that readiness check.
    - ``backups``: the newest stored backups, or None if the cluster uses no store.
    - ``next``: the commands that address the findings. The command line fills it in.
    """

    schema: Literal["requorum/Check/v1"] = "requorum/Check/v1"
    cluster: str
    state: State
    summary: str
    rows: tuple[EndpointStatus, ...]
    revision: int
    hash: str
    findings: tuple[Finding, ...]
    accepted: tuple[Accepted, ...] = ()
    ready_at: str = ""
    ready_state: str = ""
    backups: BackupFreshness | None = None
    next: tuple[Suggestion, ...] = ()


def evaluate(
    survey: Survey,
    verdict: Verdict,
    proof: Proof | None,
    fault: str,
    level: Level = "danger",
    accepted: Sequence[Accepted] = (),
    extra_findings: Sequence[Finding] = (),
    differ: bool = False,
    backups: BackupFreshness | None = None,
) -> Check:
    """Combine the survey, the verdict and the comparison of the serving members into a report.

    - ``proof``: the result of the comparison, or None if there is none.
    - ``fault``: why the comparison failed.
    - ``level``: the severity of that failure.
    - ``differ``: whether the comparison failed because the members have different data.
    - ``extra_findings``: findings from outside the survey.
    """
    findings = []
    if fault:
        code: FindingCode = "live-data-differs" if differ else "members-not-compared"
        findings.append(Finding(code=code, level=level, subject="cluster", text=fault))
    if proof and proof.refuses_writes:
        findings.append(Finding(code="alarm-active", level="danger", subject="cluster", text=proof.refuses_writes))
    findings += quorum.quorum_findings(survey, verdict, fault if level == "danger" else "")
    findings += [
        finding
        for finding in verdict.findings
        if finding.code not in ("process-holds-files", "store-not-read")  # a check has its own finding for a store
    ]
    findings += health.not_serving_findings(survey, proof)
    if proof:
        findings += _proof_findings(proof)
    for member in survey.members:
        findings += _member_findings(member, survey)
    findings += _minor_bug_findings(survey)
    # A new image or setting recreates a container, which deletes data that is on no volume.
    lacks_volume = any(finding.name == "no-volume" for finding in findings)
    if lacks_volume:
        caution = ". Move the data to a volume before any upgrade"
        findings = [
            replace(it, text=it.text + caution, fix=it.advice) if it.name == "known-faults" else it for it in findings
        ]
    if (bootstrapping := bootstrapping_members(survey)) and not lacks_volume:
        findings.append(_state_new_finding(bootstrapping, survey))
    findings += [*extra_findings, *health.findings(survey, verdict, backups), *backup_age.findings(backups)]
    findings, silenced = without_accepted(findings, accepted)
    state = state_of(findings)
    return Check(
        cluster=verdict.cluster,
        state=state,
        summary=_healthy_summary(survey, proof) if state == "ok" else _describe_worst(findings, state),
        rows=proof.rows if proof else (),
        revision=proof.revision if proof else 0,
        hash=proof.hash if proof else "",
        findings=tuple(findings),
        accepted=silenced,
        backups=backups,
    )


def _minor_bug_findings(survey: Survey) -> list[Finding]:
    """Return info-level findings for the minor known bugs of each etcd version in use."""
    running = {member.known_live.version for member in survey.members if member.known_live}
    return [
        Finding(
            code="lesser-etcd-bug", level="info", subject="cluster", text=f"etcd {version}: {fault}; fixed in {fixed}"
        )
        for version in sorted({survey.etcd_version, *running})
        for fault, fixed in versions.minor_bugs(version)
    ]


def bootstrapping_members(survey: Survey) -> list[MemberEvidence]:
    """Return the members that would bootstrap a new cluster if their data dir were empty."""
    return [member for member in survey.members if member.known_config and member.known_config.state == "new"]


def without_accepted(
    findings: Sequence[Finding], accepted: Sequence[Accepted]
) -> tuple[list[Finding], tuple[Accepted, ...]]:
    """Filter out the warnings that the inventory lists as accepted. Danger-level findings are never removed.

    Return the remaining findings and the items of ``accepted`` that matched a warning.
    """
    names = {entry.name for entry in accepted if entry.name}
    silenced = [finding for finding in findings if finding.level == "warning" and finding.name in names]
    used = tuple(entry for entry in accepted if any(finding.name == entry.name for finding in silenced))
    return [finding for finding in findings if finding not in silenced], used


def state_of(findings: Sequence[Finding]) -> State:
    """Return the cluster's overall health state, based on the most severe finding."""
    levels = {finding.level for finding in findings}
    return "critical" if "danger" in levels else "warning" if "warning" in levels else "ok"


def _healthy_summary(survey: Survey, proof: Proof | None) -> str:
    count = len(survey.members)
    return f"{count} members are serving with the same revision and hash" if proof and count > 1 else "etcd is serving"


def _describe_worst(findings: Sequence[Finding], state: State) -> str:
    """Describe the first finding that is as severe as ``state``, which must not be "ok"."""
    level = "danger" if state == "critical" else "warning"
    worst = next(finding for finding in findings if finding.level == level)
    return f"{worst.subject}: {worst.text}" + (f" ({worst.advice.text})" if worst.advice else "")


def _proof_findings(proof: Proof) -> list[Finding]:
    return [
        Finding(
            code=_FINDING_CODES.get(warning.code, "members-not-compared"),
            level="warning",
            subject="cluster",
            text=warning.text,
        )
        for warning in reasons_of(proof)
        if warning.code != "member-not-serving"  # reported separately, without the members that were never queried
    ]


def _state_new_finding(members: Sequence[MemberEvidence], survey: Survey) -> Finding:
    """Return the finding for members whose ``initial-cluster-state`` is ``new``."""
    place = advice_for(members[0], survey).settings_in
    if not place and any(traits_of(member.known_deployment).fixed_settings for member in members):
        place = "the script or tool that starts etcd"
    remedy = f"set it to 'existing' in {place}, if that is possible" if place else _HARDEN
    return Finding(
        code="initial-cluster-state-new",
        level="info" if place else "warning",  # several charts and installers cannot change the setting
        subject=", ".join(member.name for member in members),
        text=STATE_NEW_WARNING + remedy,
        name="initial-cluster-state",
    )


def _member_findings(member: MemberEvidence, survey: Survey) -> list[Finding]:
    findings = []

    def warn(code: FindingCode, name: str, text: str) -> None:
        findings.append(Finding(code=code, level="warning", subject=member.name, text=text, name=name))

    if text := restart_warning(member, survey):
        warn("restart-would-fail", "", text)
    config, layout, db = member.known_config, member.known_place, member.readable_db
    if config and db:
        if 0 < QUOTA_WARNING_RATIO * config.quota < db.total_size:
            warn(
                "quota-nearly-full",
                "quota",
                f"the db uses {db.total_size >> 20} MiB of its {config.quota >> 20} MiB quota; run "
                "`requorum maintain` to free space",
            )
        if layout and layout.free < DB_COPIES * db.file_size:
            warn(
                "no-space",
                "room",
                f"the data disk has only {layout.free >> 20} MiB free, but a recovery needs {DB_COPIES * db.file_size >> 20} "
                "MiB",
            )
    if isinstance(member.place, Unknown) and member.reachable:
        warn(
            "layout-unknown",
            "layout",
            f"a recovery would be refused because the directory layout is unknown: {member.place.unknown}",
        )
    if isinstance(member.tools, Unknown) and member.reachable:
        warn(
            "binaries-missing",
            "programs",
            f"a recovery would need etcd binaries from another machine: {member.tools.unknown}",
        )
    if member.known_live:
        version = member.known_live.version
        # Bugs in the survey's own etcd version are reported once for the whole cluster.
        if version != survey.etcd_version and (faults := versions.serious_bugs(version)):
            warn(
                "known-etcd-bugs",
                "known-faults",
                f"etcd {version}: {'; '.join(faults)}; upgrade to {versions.fixed_in(version)} or later",
            )
        if member.known_live.next_at and config:
            warn(
                "config-changed",
                "endpoint-changed",
                f"the member responds at {config.endpoint} but is configured for {member.known_live.next_at}; the "
                "configuration may have changed since etcd started",
            )
        if member.known_live.learner:
            warn(
                "learner",
                "learner",
                f"the member is still a learner; run `etcdctl member promote {member.known_live.member_id:x}` to "
                "promote it",
            )
    return findings
