"""What there is to say of hosts and members whatever the verdict: damage, clocks, certificates, what runs. Pure."""

from dataclasses import replace

from requorum.etcd.versions import mended_in, serious_faults
from requorum.evidence.majority import not_compared, not_found_again
from requorum.evidence.model import (
    BY_HAND,
    SHORT,
    Fault,
    LogEvidence,
    MemberEvidence,
    Survey,
    Unknown,
)
from requorum.evidence.revision_bumps import may_include_bump
from requorum.verdict.checks import clocks, leftovers, settings, versions
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding, Level
from requorum.verdict.recovery.start_as_is import unfit

EXPIRES_SOON_DAYS = 14
KEEP_A_COPY = (
    "no log ties it to the others any more, and its data could not be compared with theirs: keep a copy of it before it starts, "
    "or is replaced"
)
_ASK_CLOCK = ": is the clock right?"
_NOT_READ: dict[str, FindingCode] = {"log": "wal-not-read", "db": "db-not-read"}
_MISSING: dict[str, FindingCode] = {"log": "wal-missing", "db": "db-missing"}
_DAMAGED: dict[str, FindingCode] = {"log": "wal-damaged", "db": "db-damaged"}


def not_seen(survey: Survey, member: MemberEvidence) -> bool:
    """Whether a member's host could not be reached, or its files or settings could not be read: that is no disk without data, and
    no member that is stopped."""
    hosts = {host.name for host in survey.hosts if host.unreachable}
    denied = isinstance(member.db, Unknown) and member.db.code == "denied"
    lost = member.known_config is None and not member.data_dir and member.known_deployment is not None
    return not member.reachable or member.host in hosts or denied or lost


def certificate_faults(member: MemberEvidence) -> tuple[tuple[str, str], ...]:
    """What is wrong with a member's certificates by its host's clock: (level, what)."""
    return tuple((finding.level, finding.text) for finding in certificate_findings(member))


def certificate_findings(member: MemberEvidence, clock_error: float = 0.0) -> list[Finding]:
    """Check a member's TLS certificates against its host's clock, which may be ``clock_error`` seconds ahead.

    If the certificates are in order by the right time, the findings are about the clock.
    """
    findings = _certificates_at(member, member.clock)
    real = _certificates_at(member, member.clock - clock_error)
    if any(finding.level == "danger" for finding in real):
        return findings
    blame = f"; {member.host}'s clock seems to be {clocks.in_words(clock_error)} the right time: correct it first"
    return [
        finding
        if finding.level != "danger" and real
        else replace(finding, text=finding.text.removesuffix(_ASK_CLOCK) + blame, name="clocks")
        for finding in findings
    ]


def _certificates_at(member: MemberEvidence, clock: float) -> list[Finding]:
    out: list[tuple[FindingCode, Level, str]] = []
    for certificate in member.certificates:
        name = certificate.path.rsplit("/", 1)[-1]
        days = (certificate.not_after - clock) / 86400
        if certificate.fault:
            out.append(("certificate-unreadable", "danger", f"certificate {certificate.path}: {certificate.fault}"))
        elif days < 0:
            out.append(
                (
                    "certificate-expired",
                    "danger",
                    f"certificate {name} expired {-days:.1f} days ago: members and clients refuse it",
                )
            )
        elif certificate.not_before > clock:
            hours = (certificate.not_before - clock) / 3600
            out.append(
                (
                    "certificate-not-yet-valid",
                    "danger",
                    f"certificate {name} is not valid for another {hours:.1f} hours{_ASK_CLOCK}",
                )
            )
        elif days < EXPIRES_SOON_DAYS:
            out.append(("certificate-expiring", "warning", f"certificate {name} expires in {days:.0f} days"))
    return [
        Finding(code=code, level=level, subject=member.name, text=text, name="certificates")
        for code, level, text in out
    ]


def _host_findings(survey: Survey) -> list[Finding]:
    """Hosts that cannot be reached, and clocks that are apart."""
    out = [
        Finding(
            code="host-unreachable",
            level="warning",
            subject=host.name,
            text=f"not reached: {host.unreachable.removeprefix(f'{host.name}: ')}",
        )
        for host in survey.hosts
        if host.unreachable
    ]
    out += [
        Finding(
            code="host-not-inspected",
            level="warning",
            subject=host.name,
            text=f"cannot tell what runs there: {host.fault}",
        )
        for host in survey.hosts
        if host.fault
    ]
    out += [
        Finding(
            code="no-python",
            level="info",
            subject=host.name,
            text=f"{host.why_bare or 'it has no Python'}: only a recovery reads its db in full (install python3)",
        )
        for host in survey.hosts
        if not host.python
    ]
    return [*out, *clocks.findings(survey)]


def member_findings(survey: Survey, cluster: ClusterView) -> list[Finding]:
    out = [*_host_findings(survey), *leftovers.findings(survey), *shutdown_record.findings(survey)]
    out += [*settings.findings(survey), *versions.upgrades(survey, cluster.counted)]
    if faults := serious_faults(survey.etcd_version):
        version = survey.etcd_version
        text = (
            f"etcd {version} has known faults: {'; '.join(faults)}. Upgrade to {mended_in(version)} or newer once the "
            f"cluster is back"
        )
        out.append(Finding(code="known-etcd-bugs", level="warning", subject="cluster", text=text, name="known-faults"))
    answers = [member.status for member in survey.members if member.status]
    if denied := next((answer.denied for answer in answers if answer.denied), ""):
        out.append(
            Finding(code="auth-enabled", level="info", subject="cluster", text=f"no hashes were compared: {denied}")
        )
    for member in survey.members:
        out += certificate_findings(member, clocks.suspected_error(survey, member.host))
        supervised = member.known_deployment is not None  # a copied data dir is only read
        if supervised and member.layout and member.layout.obstacle:
            text = f"it cannot be recovered as it lies: {member.layout.obstacle}: {member.layout.remedy}"
            lost = member.readable_db is None or member.wal is None
            out.append(
                Finding(
                    code="layout-obstacle",
                    level="danger" if lost else "warning",
                    subject=member.name,
                    text=text,
                    name="layout",
                )
            )
        if member.known_deployment and member.known_deployment.fenced_by.startswith(BY_HAND):
            text = "it is fenced, and cannot start: requorum fence --lift ends that, requorum recover takes it over"
            out.append(Finding(code="fenced", level="warning", subject=member.name, text=text))
        if member.hindrance:
            out.append(
                Finding(
                    code="start-blocked", level="warning", subject=member.name, text=f"does not run: {member.hindrance}"
                )
            )
        if not_compared(member, survey.untied):
            out.append(Finding(code="data-not-compared", level="warning", subject=member.name, text=KEEP_A_COPY))
        if member in cluster.counted and (count := not_found_again(member, survey.untied)):
            last = "last writes" if may_include_bump(count) else f"last {count} writes"
            text = (
                f"it lags so far that no log ties it to the others; of its {last} they show no trace: changed or "
                f"deleted since, unless they were set back. Keep a copy of its data before it starts"
            )
            out.append(Finding(code="writes-not-confirmed", level="info", subject=member.name, text=text))
        if member.reachable or not any(host.unreachable for host in survey.hosts if host.name == member.host):
            out += _faults(member, unseen=not_seen(survey, member))
        if member in cluster.counted and member.wal and member.readable_db:
            reason = unfit(member)
            if reason and not (member.wal.faults and reason.code == "wal-damaged"):
                swallow = reason.code == "db-ahead-of-wal"
                text = f"must not start as it is: {reason}"
                out.append(
                    Finding(
                        code="db-ahead-of-wal" if swallow else "must-not-start",
                        level="danger" if swallow else "warning",
                        subject=member.name,
                        text=text,
                    )
                )
        if member.status is None and member.known_process and member.known_process.running:
            pids = ", ".join(str(pid) if pid else "another container's" for pid in member.known_process.pids)
            ports = ", ".join(str(port) for port in member.known_process.ports)
            text = f"a live process holds these files (pid {pids}" + (f", ports {ports})" if ports else ")")
            out.append(
                Finding(
                    code="process-holds-files",
                    level="warning",
                    subject=member.name,
                    text=f"{text}; they may change while they are read",
                )
            )
    alarms = sorted({alarm for member in survey.members if member.readable_db for alarm in member.readable_db.alarms})
    out += [
        Finding(code="alarm-active", level="warning", subject="cluster", text=f"alarm raised: {alarm}")
        for alarm in alarms
    ]
    return out


def _faults(member: MemberEvidence, *, unseen: bool) -> list[Finding]:
    out: list[Finding] = []
    if isinstance(member.log, LogEvidence) and member.log.end == SHORT:
        text = (
            f"its log was cut behind entry {member.log.last_index}: the last file ends there, and etcd reserves 64 MB for each. "
            f"What came behind is unknown"
        )
        out.append(Finding(code="wal-truncated", level="warning", subject=member.name, text=text))
    failing: list[Fault] = []
    for part, what in (("log", member.log), ("db", member.db)):
        if isinstance(what, Unknown):
            if what.unknown and not (part == "log" and isinstance(member.db, Unknown)):
                unread = unseen or what.code == "changed"
                text = f"{f'{part} not read' if unread else f'no {part}'}: {what.unknown}"
                out.append(
                    Finding(
                        code=_NOT_READ[part] if unread else _MISSING[part],
                        level="warning",
                        subject=member.name,
                        text=text,
                    )
                )
            continue
        for fault in what.faults[:3]:
            name = fault.path.rsplit("/", 1)[-1]
            where = f", entry {fault.index}" if fault.index else ""
            text = f"{part} damaged: {name} at byte {fault.offset}{where}: {fault.detail}"
            out.append(Finding(code=_DAMAGED[part], level="warning", subject=member.name, text=text))
        if len(what.faults) > 3:
            text = f"{part}: {len(what.faults) - 3} more damaged places"
            out.append(Finding(code=_DAMAGED[part], level="warning", subject=member.name, text=text))
        failing += [fault for fault in what.faults if fault.kind == "unreadable"]
    if failing:
        text = "its disk reports errors (see dmesg and SMART): do not trust it with data until you know why"
        out.append(Finding(code="disk-io-errors", level="danger", subject=member.name, text=text))
    return out
