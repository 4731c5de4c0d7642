"""Report host and member problems that apply to any verdict, such as damaged files and expired certificates."""

from requorum.etcd.versions import fixed_in, serious_bugs
from requorum.evidence.codes import NO_DATA_CODES
from requorum.evidence.majority import could_not_compare, max_unconfirmed_writes
from requorum.evidence.member_state import is_examined, state_of
from requorum.evidence.model import (
    MANUAL_FENCE_PREFIX,
    SHORT_END,
    Fault,
    MemberEvidence,
    Survey,
    Unknown,
)
from requorum.evidence.revision_bumps import may_include_bump
from requorum.messages.phrases import format_count
from requorum.shell import shellwords
from requorum.verdict.checks import endings, failed_start, hidden_data, leftovers, settings, versions
from requorum.verdict.checks.certificates import certificate_findings
from requorum.verdict.checks.clocks import clock_findings, suspected_clock_error
from requorum.verdict.checks.stopped_disk import describe_ignored_db
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding
from requorum.verdict.recovery.start_as_is import disk_start_blocker

NOT_COMPARED_WARNING = (
    "this member's data could not be compared with that of the other members (the WALs no longer overlap); "
    "back up its data before you start or replace it"
)
_NOT_READ: dict[str, FindingCode] = {"WAL": "wal-not-read", "db": "db-not-read"}
_MISSING: dict[str, FindingCode] = {"WAL": "wal-missing", "db": "db-missing"}
_DAMAGED: dict[str, FindingCode] = {"WAL": "wal-damaged", "db": "db-damaged"}


def is_not_located(member: MemberEvidence) -> bool:
    """Return whether a member's disk was not read because no deployment or configuration says where it is."""
    return not member.data_dir and isinstance(member.db, Unknown) and member.db.code not in NO_DATA_CODES


def is_unmanaged(member: MemberEvidence) -> bool:
    """Return whether a member's settings come only from its process, so that requorum cannot stop or start it."""
    return member.known_config is not None and member.known_deployment is None


def data_dirs_to_survey(survey: Survey) -> list[str]:
    """Return the data dirs that a search found, as ``HOST:PATH``, if no member's own is known and no host has several."""
    if any(member.data_dir or member.distribution or len(member.found_data_dirs) > 1 for member in survey.members):
        return []
    return [f"{member.host}:{path}" for member in survey.members for path in member.found_data_dirs]


def is_inaccessible(survey: Survey, member: MemberEvidence) -> bool:
    """Return whether a member's host was unreachable, or its files or settings could not be accessed.

    Such a member must not be treated as empty or as stopped.
    """
    unreachable_hosts = {host.name for host in survey.hosts if host.unreachable}
    denied = isinstance(member.db, Unknown) and member.db.code == "denied"
    config_unknown = member.known_config is None and not member.data_dir and member.known_deployment is not None
    unread = bool(member.distribution) and not member.data_dir
    unread = unread or hidden_data.is_unmounted(survey, member)
    return not member.reachable or member.host in unreachable_hosts or denied or config_unknown or unread


def describe_unusable(part: str, evidence: Unknown) -> str:
    """Return a label such as "no db" or "db unreadable". ``part`` is "db" or "WAL"."""
    if evidence.code in ("invalid", "empty"):
        return f"{part} unusable"
    if evidence.code in ("io-error", "denied", "failed"):
        return f"{part} unreadable"
    return f"no {part}" if evidence.code == "absent" else f"{part} not read"


def _host_findings(survey: Survey) -> list[Finding]:
    findings = [
        Finding(
            code="host-unreachable",
            level="warning",
            subject=host.name,
            text=f"unreachable: {host.unreachable.removeprefix(f'{host.name}: ')}",
        )
        for host in survey.hosts
        if host.unreachable
    ]
    findings += [
        Finding(
            code="host-not-inspected",
            level="warning",
            subject=host.name,
            text=f"cannot list the host's services: {host.fault}",
        )
        for host in survey.hosts
        if host.fault
    ]
    findings += [
        Finding(
            code="no-python",
            level="info",
            subject=host.name,
            text=f"{host.why_bare or 'Python is not installed'}, so the db can be fully checked only during a "
            "recovery; install python3 to check it sooner",
        )
        for host in survey.hosts
        if not host.python
    ]
    return [*findings, *clock_findings(survey)]


def member_findings(survey: Survey, cluster: ClusterView) -> list[Finding]:
    """Return the findings about all hosts and members, including their settings, versions and leftover files."""
    findings = [*_host_findings(survey), *leftovers.findings(survey), *shutdown_record.findings(survey)]
    findings += [*settings.findings(survey), *versions.upgrade_findings(survey, cluster.counted)]
    findings += [*failed_start.findings(survey), *endings.findings(survey)]
    if faults := serious_bugs(survey.etcd_version):
        version = survey.etcd_version
        text = (
            f"etcd {version} has known bugs: {'; '.join(faults)}. Upgrade to {fixed_in(version)} or later "
            "while the cluster is healthy"
        )
        findings.append(
            Finding(code="known-etcd-bugs", level="warning", subject="cluster", text=text, name="known-faults")
        )
    statuses = [member.status for member in survey.members if member.status]
    if denied := next((status.denied for status in statuses if status.denied), ""):
        findings.append(
            Finding(
                code="auth-enabled",
                level="info",
                subject="cluster",
                text=f"the members' data hashes were not compared: {denied}",
            )
        )
    for member in survey.members:
        findings += certificate_findings(member, suspected_clock_error(survey, member.host))
        # a copied data dir is never moved, so its layout is irrelevant
        deployed = member.known_deployment is not None
        if deployed and member.layout and member.layout.obstacle:
            text = f"the disk layout prevents recovery: {member.layout.obstacle}; {member.layout.remedy}"
            files_missing = member.readable_db is None or member.wal is None
            findings.append(
                Finding(
                    code="layout-obstacle",
                    level="danger" if files_missing else "warning",
                    subject=member.name,
                    text=text,
                    name="layout",
                )
            )
        if member.known_deployment and member.known_deployment.fenced_by.startswith(MANUAL_FENCE_PREFIX):
            text = (
                "etcd is fenced and cannot start; a recovery works with the fence in place, so run "
                "`requorum fence --lift` only if you want to continue without a recovery"
            )
            findings.append(Finding(code="fenced", level="warning", subject=member.name, text=text))
        findings += _unmanaged_findings(member)
        if member.hindrance:
            findings.append(
                Finding(
                    code="start-blocked",
                    level="warning",
                    subject=member.name,
                    text=f"etcd is not running: {member.hindrance}",
                )
            )
        if text := describe_ignored_db(survey, member):
            findings.append(Finding(code="db-revision-untrusted", level="warning", subject=member.name, text=text))
        if could_not_compare(member, survey.untied):
            findings.append(
                Finding(code="data-not-compared", level="warning", subject=member.name, text=NOT_COMPARED_WARNING)
            )
        if member in cluster.counted and (count := max_unconfirmed_writes(member, survey.untied)):
            last_writes = "last writes" if may_include_bump(count) else f"last {format_count(count, 'write')}"
            text = (
                f"this member's WAL is too old to overlap the other members' WALs, and its {last_writes} were "
                "not found in their dbs. Either the affected keys were later changed or deleted, or the other "
                "disks were reverted to an older state. Back up this member's data before you start it"
            )
            findings.append(Finding(code="writes-not-confirmed", level="info", subject=member.name, text=text))
        if member.reachable or not any(host.unreachable for host in survey.hosts if host.name == member.host):
            findings += _file_findings(member, unseen=is_inaccessible(survey, member) or is_not_located(member))
        if member in cluster.counted and member.wal and member.readable_db:
            reason = disk_start_blocker(member)
            if reason and not (member.wal.faults and reason.code == "wal-damaged"):
                skips_entries = reason.code == "db-ahead-of-wal"
                text = f"must not be started as is: {reason}"
                findings.append(
                    Finding(
                        code="db-ahead-of-wal" if skips_entries else "must-not-start",
                        level="danger" if skips_entries else "warning",
                        subject=member.name,
                        text=text,
                    )
                )
        if member.known_config and not is_examined(member) and not is_inaccessible(survey, member):
            text = f"not examined, and may be serving: {state_of(member).reason}"
            findings.append(Finding(code="member-not-examined", level="warning", subject=member.name, text=text))
        if member.status is None and member.known_process and member.known_process.running:
            pids = ", ".join(str(pid) if pid else "in another container" for pid in member.known_process.pids)
            ports = ", ".join(str(port) for port in member.known_process.ports)
            text = f"a process has the data files open (pid {pids}" + (f", ports {ports})" if ports else ")")
            findings.append(
                Finding(
                    code="process-holds-files",
                    level="warning",
                    subject=member.name,
                    text=f"{text}, so the files may change during the survey",
                )
            )
    alarms = sorted({alarm for member in survey.members if member.readable_db for alarm in member.readable_db.alarms})
    findings += [
        Finding(code="alarm-active", level="warning", subject="cluster", text=f"active alarm: {alarm}")
        for alarm in alarms
    ]
    return findings


def _unmanaged_findings(member: MemberEvidence) -> list[Finding]:
    if member.distribution:  # its refusal says more
        return []
    if is_unmanaged(member) and isinstance(member.deployment, Unknown):
        text = f"requorum cannot stop, start or recover this member in place: {member.deployment.unknown}"
        return [Finding(code="member-unmanaged", level="warning", subject=member.name, text=text)]
    if member.found_data_dirs:
        text = f"etcd's data may be in {' or '.join(member.found_data_dirs)}, which was not read"
        command = shellwords.requorum("survey", "--verify", f"{member.host}:{member.found_data_dirs[0]}")
        fix = f"run `{command}` to read it; requorum can recover this member once a systemd unit starts it"
        return [Finding(code="data-dir-found", level="warning", subject=member.name, text=text, fix=fix)]
    return []


def _file_findings(member: MemberEvidence, *, unseen: bool) -> list[Finding]:
    findings: list[Finding] = []
    if member.wal and member.wal.end == SHORT_END:
        text = (
            f"the WAL was truncated after entry {member.wal.last_index} (its last file is smaller than the 64 "
            "MB that etcd preallocates), so later entries may be missing"
        )
        findings.append(Finding(code="wal-truncated", level="warning", subject=member.name, text=text))
    io_errors: list[Fault] = []
    for part, evidence in (("WAL", member.log), ("db", member.db)):
        if isinstance(evidence, Unknown):
            if evidence.unknown and (part == "db" or member.readable_db):
                unread = unseen or evidence.code == "changed"
                text = f"{f'{part} not read' if unread else describe_unusable(part, evidence)}: {evidence.unknown}"
                findings.append(
                    Finding(
                        code=_NOT_READ[part] if unread else _MISSING[part],
                        level="warning",
                        subject=member.name,
                        text=text,
                    )
                )
            continue
        for fault in evidence.faults[:3]:
            name = fault.path.rsplit("/", 1)[-1]
            entry = f", entry {fault.index}" if fault.index else ""
            text = f"{part} damaged: {name} at byte {fault.offset}{entry}: {fault.detail}"
            findings.append(Finding(code=_DAMAGED[part], level="warning", subject=member.name, text=text))
        if len(evidence.faults) > 3:
            text = f"{part} damaged in {format_count(len(evidence.faults) - 3, 'more place')}"
            findings.append(Finding(code=_DAMAGED[part], level="warning", subject=member.name, text=text))
        io_errors += [fault for fault in evidence.faults if fault.kind == "unreadable"]
    if io_errors:
        text = (
            "the disk returns I/O errors; do not store data on it until you have found the cause (check dmesg and "
            "SMART)"
        )
        findings.append(Finding(code="disk-io-errors", level="danger", subject=member.name, text=text))
    return findings
