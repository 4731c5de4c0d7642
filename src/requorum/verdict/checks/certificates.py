"""Check the dates of TLS certificates against their hosts' clocks."""

from dataclasses import replace

from requorum.evidence.model import MemberEvidence
from requorum.verdict.checks.clocks import format_skew
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding, Level

EXPIRES_SOON_DAYS = 14
_CHECK_CLOCK_HINT = "; check the host's clock"


def certificate_faults(member: MemberEvidence) -> tuple[tuple[str, str], ...]:
    """Check a member's certificates against its host's clock, and return the severity and message of each problem."""
    return tuple((finding.level, finding.text) for finding in certificate_findings(member))


def certificate_findings(member: MemberEvidence, clock_error: float = 0.0) -> list[Finding]:
    """Check a member's TLS certificates against its host's clock, which may be ``clock_error`` seconds fast.

    If correcting the clock would make the certificates valid, the findings name the clock as the cause.
    """
    findings = _check_certificates_at(member, member.clock)
    at_actual_time = _check_certificates_at(member, member.clock - clock_error)
    if any(finding.level == "danger" for finding in at_actual_time):
        return findings
    clock_hint = f"; correct {member.host}'s clock first: it appears to be {format_skew(clock_error)} the actual time"
    return [
        finding
        if finding.level != "danger" and at_actual_time
        else replace(finding, text=finding.text.removesuffix(_CHECK_CLOCK_HINT) + clock_hint, name="clocks")
        for finding in findings
    ]


def _check_certificates_at(member: MemberEvidence, clock: float) -> list[Finding]:
    findings: list[tuple[FindingCode, Level, str]] = []
    for certificate in member.certificates:
        name = certificate.path.rsplit("/", 1)[-1]
        days = (certificate.not_after - clock) / 86400
        if certificate.fault:
            findings.append(
                ("certificate-unreadable", "danger", f"certificate {certificate.path}: {certificate.fault}")
            )
        elif days < 0:
            findings.append(
                (
                    "certificate-expired",
                    "danger",
                    f"certificate {name} expired {-days:.1f} days ago, so peers and clients reject it",
                )
            )
        elif certificate.not_before > clock:
            hours = (certificate.not_before - clock) / 3600
            findings.append(
                (
                    "certificate-not-yet-valid",
                    "danger",
                    (f"certificate {name} is not valid yet and becomes valid in {hours:.1f} hours{_CHECK_CLOCK_HINT}"),
                )
            )
        elif days < EXPIRES_SOON_DAYS:
            findings.append(("certificate-expiring", "warning", f"certificate {name} expires in {days:.0f} days"))
    return [
        Finding(code=code, level=level, subject=member.name, text=text, name="certificates")
        for code, level, text in findings
    ]
