"""Is this cluster well, and could it be recovered right now? Changes nothing."""

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from requorum.errors import RequorumError
from requorum.evidence.model import (
    Certificate,
    Survey,
    is_power_run,
)
from requorum.hosts.parallel import parallel_map
from requorum.operations import cron, ready, ups
from requorum.operations import survey as surveys
from requorum.operations.blockers import Blockers
from requorum.operations.hosts import ClusterAccess
from requorum.procedures import authentication, shutdown
from requorum.procedures.replace import serves
from requorum.proof import access, renewal, samples, trends
from requorum.proof import check as checks
from requorum.proof.check import Check
from requorum.proof.prove import Asked, Different, Proof, compare
from requorum.reports.survey import SurveyAndVerdict
from requorum.survey.member.endpoint import Denied
from requorum.verdict.model import Finding, Level


@dataclass(frozen=True, slots=True, kw_only=True)
class Checked:
    """The report, what the members answered (None where they could not be compared), and the survey behind both."""

    report: Check
    proof: Proof | None
    judged: SurveyAndVerdict


def check(world: ClusterAccess, *, powered_off: Sequence[str] = (), seen_revision: int = 0) -> Checked:
    """The members' status and hashes, certificates, clocks, alarms, quota, versions, room for a recovery."""
    judged = surveys.judged(surveys.survey_hosts(world, (), powered_off, in_full=False), seen_revision)
    proof, fault, level, differ = comparison(world, judged.survey)
    report = checks.judge(
        judged.survey,
        judged.verdict,
        proof,
        fault,
        level,
        world.inventory.accepted,
        [
            *_blocked(world, judged),
            *ups.findings(world, judged),
            *cron.findings(),
            *_over_time(world, judged.survey, proof),
            *_kubernetes_certificates(world, judged.survey),
        ],
        differ,
    )
    if last := ready.last(world.inventory):
        report = replace(report, ready_at=last.at, ready_state=last.state)
    return Checked(report=report, proof=proof, judged=judged)


def compared(world: ClusterAccess, survey: Survey) -> tuple[Proof | None, str, Level]:
    """Return the result of :func:`comparison` without its last part."""
    return comparison(world, survey)[:3]


def comparison(world: ClusterAccess, survey: Survey) -> tuple[Proof | None, str, Level, bool]:
    """Compare the serving members. Return the proof, why there is none, how bad that is, and whether their data differs."""
    asked = serving(world, survey)
    if not asked:
        return None, "", "info", False
    learners = [one.status.member_id for one in survey.members if one.status and one.status.learner]
    try:
        return compare(asked, later=learners), "", "info", False
    except Denied as err:
        return None, f"{err.message}; {err.hint}", "warning", False
    except RequorumError as err:
        return None, f"{err.message}; {err.hint}" if err.hint else err.message, "danger", isinstance(err, Different)


def serving(world: ClusterAccess, survey: Survey) -> list[Asked]:
    """The voters that serve, and how each is asked."""
    return [
        Asked(host=world.connections[member.host], tools=member.binaries, config=member.known_config)
        for member in survey.members
        if serves(member) and member.binaries and member.known_config
    ]


def require_root(world: ClusterAccess, survey: Survey) -> None:
    """Raise Refused if authentication is enabled and the serving members deny root access."""
    if authentication.user_store(survey).enabled:
        access.require_root(serving(world, survey))


def certificates_of(world: ClusterAccess, survey: Survey, *, etcd: bool = True) -> dict[str, list[Certificate]]:
    """Kubernetes' certificates by their host, with those of ``etcd``."""
    found = {member.host: [*member.certificates] for member in survey.members if etcd}
    if names := [host.name for host in survey.hosts if host.services or host.pods]:
        from requorum.survey.member.tls import of_kubernetes  # takes longer to load than all the rest

        for name, own in zip(
            names, parallel_map(lambda name: of_kubernetes(world.connections[name]), names), strict=True
        ):
            found.setdefault(name, []).extend(own)
    return found


def _blocked(world: ClusterAccess, judged: SurveyAndVerdict) -> Iterator[Finding]:
    """Report unfinished runs, fences and locks. etcd can be healthy while kubelet stays fenced, or after half a shutdown."""
    items = Blockers(world, judged).items()
    known = any(finding.code == "run-unfinished" for finding in judged.verdict.findings)
    explained = {item.run for item in items if item.kind == "unfinished-run"}
    fenced = {(item.host, item.run) for item in items if item.kind == "fence"}
    for item in items:
        advice = f"run: {item.command}" if item.command else "let it end"
        if item.kind == "unfinished-run" and is_power_run(item.run):
            text = f"run {item.run} {item.what}; {advice}"
            yield Finding(code="power-run-unfinished", level="warning", subject="cluster", text=text, name="unfinished")
        elif item.kind == "unfinished-run" and not known:
            level: Level = "warning" if item.live else "danger"
            yield Finding(
                code="run-unfinished", level=level, subject="cluster", text=f"run {item.run} {item.what}; {advice}"
            )
        elif item.kind == "fence" and not item.live:
            yield Finding(
                code="fence-left", level="danger", subject=item.host, text=f"{item.run}: {item.what}; {advice}"
            )
        elif item.kind == "lock" and item.run not in explained and (item.host, item.run) not in fenced:
            text = f"{item.run}: {item.what}; {advice}".removeprefix(": ")
            yield Finding(code="lock-left", level="warning", subject=item.host, text=text)


def _over_time(world: ClusterAccess, survey: Survey, proof: Proof | None) -> Iterator[Finding]:
    """What has happened since earlier checks, and what is coming."""
    used = {row.member: row.db_in_use for row in proof.rows} if proof else {}
    histories = parallel_map(
        lambda one: samples.of(world.connections[one.host], one, used.get(one.name, 0)), survey.members
    )
    for member, past in zip(survey.members, histories, strict=True):
        if past.fault:
            yield _not_checked(member.name, "suspensions and db growth", past.fault)
        yield from trends.sleep(member.name, past)
        if member.known_config:
            yield from trends.growth(member.name, past.samples, member.known_config.quota)


def _kubernetes_certificates(world: ClusterAccess, survey: Survey) -> Iterator[Finding]:
    """Report the certificates that expire soon, grouped by host and by the way they are renewed."""
    try:
        by_host = certificates_of(world, survey, etcd=False)
    except (RequorumError, OSError) as err:
        yield _not_checked("cluster", "Kubernetes' certificates", str(err))
        return
    groups: dict[tuple[str, str], list[Certificate]] = {}
    for host, certificates in by_host.items():
        for certificate in certificates:
            if certificate.fault:
                yield _not_checked(host, "Kubernetes' certificates", certificate.fault)
            else:
                groups.setdefault((host, renewal.for_kubernetes(certificate.path)), []).append(certificate)
    for (host, advice), group in groups.items():
        for reason in shutdown.expiring({host: group}, shutdown.soon(time.time())):
            text = f"{reason.text} ({advice})"
            yield Finding(
                code="certificate-expiring", level="warning", subject="cluster", text=text, name="certificates"
            )


def _not_checked(subject: str, what: str, why: str) -> Finding:
    text = f"{what} could not be checked: {why}"
    return Finding(code="probe-failed", level="warning", subject=subject, text=text, name="probe")
