"""Check the dates of TLS certificates against their hosts' clocks."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime

from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import Reason
from requorum.survey.evidence.model import Certificate, HostEvidence, MemberEvidence, Survey, traits_of
from requorum.verdict.checks import node
from requorum.verdict.checks.clocks import SET_CLOCK, format_skew
from requorum.verdict.codes import FindingCode
from requorum.verdict.explain import renewal
from requorum.verdict.model import Finding, Level

EXPIRES_SOON_DAYS = 14
_KUBELET_FILES = ("kubelet.conf", "kubelet-client-current.pem")
_REJECTED = ", so peers and clients reject it"
_CHECK_CLOCK_HINT = "; check the host's clock"


def certificate_faults(member: MemberEvidence) -> tuple[tuple[str, str], ...]:
    """Check a member's certificates against its host's clock, and return the severity and message of each problem."""
    return tuple((finding.level, finding.text) for finding in certificate_findings(member))


def certificate_findings(member: MemberEvidence, clock_error: float = 0.0, *, has_peers: bool = True) -> list[Finding]:
    """Check a member's TLS certificates against its host's clock, which may be ``clock_error`` seconds fast.

    If correcting the clock would make the certificates valid, the findings name the clock as the cause.
    """
    findings = _check_certificates_at(member, member.clock, has_peers=has_peers)
    at_actual_time = _check_certificates_at(member, member.clock - clock_error, has_peers=has_peers)
    if any(finding.level == "danger" for finding in at_actual_time):
        return findings
    clock_hint = f"; correct {member.host}'s clock first: it appears to be {format_skew(clock_error)} the actual time"
    fix = f"on {member.host}, {SET_CLOCK}"
    return [
        finding
        if finding.level != "danger" and at_actual_time
        else replace(finding, text=finding.text.removesuffix(_CHECK_CLOCK_HINT) + clock_hint, name="clocks", fix=fix)
        for finding in findings
    ]


def of_member(survey: Survey, member: MemberEvidence, clock_error: float) -> list[Finding]:
    """Return the findings about a member's certificates, with the fix that the rest of the survey shows."""
    findings = certificate_findings(member, clock_error, has_peers=not is_alone(survey))
    damaged = {fault.name for fault in node.damaged_files(survey).get(member.host, ())}
    if damaged.isdisjoint(certificate.path for certificate in member.certificates):
        return findings
    return [replace(it, fix=node.REGENERATE) if it.code == "certificate-unreadable" else it for it in findings]


def is_alone(survey: Survey) -> bool:
    """Return whether the cluster has one member, so that no peer ever sees its certificate."""
    listed = {peer.id for member in survey.members if member.known_log for peer in member.known_log.peers}
    return len(survey.members) == 1 and len(listed) <= 1 and not survey.powered_off


def _check_certificates_at(member: MemberEvidence, clock: float, *, has_peers: bool) -> list[Finding]:
    found = (_check(certificate, member, clock, has_peers=has_peers) for certificate in member.certificates)
    return [*filter(None, found)]


def _check(certificate: Certificate, member: MemberEvidence, clock: float, *, has_peers: bool) -> Finding | None:
    """Judge a certificate by what etcd does with it. A fault in one that is not used stops nothing."""
    config, path = member.known_config, certificate.path
    is_used = config is None or (
        config.loads(path) if certificate.fault else config.verifies(path, has_peers=has_peers)
    )

    def finding(code: FindingCode, level: Level, text: str, fix: str | Hint) -> Finding:
        dates = "" if certificate.fault else _describe_dates(certificate)
        if not is_used:
            level, text = "warning", f"{text.removesuffix(_REJECTED)}; etcd does not need it now"
        return Finding(
            code=code, level=level, subject=member.name, text=text, name="certificates", evidence=dates, fix=fix
        )

    name, days = renewal.file_name(certificate.path), (certificate.not_after - clock) / 86400
    if certificate.fault:
        text = f"certificate {certificate.path}: {certificate.fault}"
        return finding("certificate-unreadable", "danger", text, renewal.MISSING)
    if days < 0:
        text = f"certificate {name} expired {-days:.1f} days ago{_REJECTED}"
        return finding("certificate-expired", "danger", text, renewal.etcd_advice(certificate, member))
    if certificate.not_before > clock:
        hours = (certificate.not_before - clock) / 3600
        text = f"certificate {name} is not valid yet and becomes valid in {hours:.1f} hours{_CHECK_CLOCK_HINT}"
        return finding("certificate-not-yet-valid", "danger", text, f"on {member.host}, {SET_CLOCK}")
    if days < EXPIRES_SOON_DAYS:
        text = f"certificate {name} expires in {days:.0f} days"
        return finding("certificate-expiring", "warning", text, renewal.etcd_advice(certificate, member))
    return None


def _describe_dates(certificate: Certificate) -> str:
    try:
        first, last = (datetime.fromtimestamp(it, UTC) for it in (certificate.not_before, certificate.not_after))
    except (OverflowError, OSError, ValueError):  # only in a saved survey that was edited
        return ""
    return f"{certificate.path} is valid from {first:%Y-%m-%d %H:%M} to {last:%Y-%m-%d %H:%M} UTC"


def kubernetes_findings(survey: Survey) -> Iterator[Finding]:
    """Yield findings for the expired certificates of kubelet and the control plane."""
    try:
        taken_at = datetime.fromisoformat(survey.at).timestamp()
    except (OverflowError, ValueError):
        return
    for host in survey.hosts:
        member = next((member for member in survey.members if member.host == host.name), None)
        expired = [it for it in host.certificates if not it.fault and it.not_after < taken_at + host.clock_ahead]
        kubelet = _kubelet_certificate(host)
        if kubelet is not None and kubelet in expired:
            yield _kubelet_finding(host, member, kubelet)
        if others := [it for it in expired if renewal.file_name(it.path) not in _KUBELET_FILES]:
            names = ", ".join(renewal.file_name(it.path) for it in others)
            advice = [renewal.kubernetes_advice(it.path) for it in others]
            can_repair = member is not None and member.start.kubeadm and renewal.AUTHORITY not in advice
            yield Finding(
                code="kubernetes-certificate-expired",
                level="warning",  # etcd starts without them
                subject=member.name if member else host.name,
                text=f"Kubernetes will not work, because these certificates have expired: {names}",
                name="certificates",
                evidence=_describe_dates(others[0]),
                fix=renewal.REPAIR if can_repair else f"on {host.name}, {'; '.join(dict.fromkeys(advice))}",
            )


def _kubelet_certificate(host: HostEvidence) -> Certificate | None:
    """Return the certificate that kubelet checks when it starts: the one in its kubeconfig, or the one it links to."""
    by_name = {renewal.file_name(certificate.path): certificate for certificate in host.certificates}
    return next((by_name[name] for name in _KUBELET_FILES if name in by_name), None)


def _kubelet_finding(host: HostEvidence, member: MemberEvidence | None, certificate: Certificate) -> Finding:
    runs_etcd = member is not None and traits_of(member.known_deployment).needs_kubelet
    exits = member is not None and member.start.kubeadm and not member.start.kubelet_can_bootstrap
    return Finding(
        code="kubelet-certificate-expired",
        level="danger" if runs_etcd and exits else "warning",
        subject=member.name if member else host.name,
        text="kubelet's client certificate has expired, so kubelet "
        + ("exits, and starts no pod" if exits else "cannot reach the API server"),
        name="certificates",
        evidence=_describe_dates(certificate),
        fix=renewal.REPAIR if member and member.start.kubeadm else f"on {host.name}, {renewal.KUBELET}",
    )


def default_expiry_cutoff(now: float) -> float:
    """Return the Unix time that certificate expiry dates are checked against when no outage length is given."""
    return now + EXPIRES_SOON_DAYS * 86400


def expiry_warnings(certificates: Mapping[str, Sequence[Certificate]], before: float) -> Iterator[Reason]:
    """Yield warnings for each host's certificates that are unreadable or expire before the Unix time ``before``."""
    for host, host_certificates in certificates.items():
        for unread in (certificate for certificate in host_certificates if certificate.fault):
            text = f"{host}: cannot determine when the certificates in {unread.path} expire: {unread.fault}"
            yield Reason(code="certificate-expiring", subject=host, text=text)
        if expiries := sorted(
            (certificate.not_after, certificate.path)
            for certificate in host_certificates
            if not certificate.fault and certificate.not_after < before
        ):
            day = datetime.fromtimestamp(expiries[0][0], UTC).date()
            more = f" and {len(expiries) - 1} more" if expiries[1:] else ""
            yield Reason(
                code="certificate-expiring",
                subject=host,
                text=f"{host}: certificate {expiries[0][1]} is valid only until {day}; renew it{more}",
            )
