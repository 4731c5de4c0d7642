"""Report host and member problems that apply to any verdict, such as damaged files and expired certificates."""

from collections.abc import Sequence

from requorum.base.messages.phrases import format_count
from requorum.base.shell import shellwords
from requorum.etcd.versions import fixed_in, serious_bugs
from requorum.survey.evidence.codes import NO_DATA_CODES
from requorum.survey.evidence.majority import could_not_compare, max_unconfirmed_writes
from requorum.survey.evidence.member_state import is_examined, state_of
from requorum.survey.evidence.model import MANUAL_FENCE_PREFIX, SHORT_END, Fault, MemberEvidence, Survey, Unknown
from requorum.survey.evidence.revision_bumps import may_include_bump
from requorum.verdict.checks import certificates, endings, failed_start, hidden_data, leftovers, settings, versions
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
_MAX_LISTED_FAULTS = 3
_NOT_READ: dict[str, FindingCode] = {"WAL": "wal-not-read", "db": "db-not-read"}
_MISSING: dict[str, FindingCode] = {"WAL": "wal-missing", "db": "db-missing"}
_DAMAGED: dict[str, FindingCode] = {"WAL": "wal-damaged", "db": "db-damaged"}


def is_not_located(member: MemberEvidence) -> bool:
    """Return whether a member's disk was not read because no deployment or configuration says where it is."""
    return not member.data_dir and isinstance(member.db, Unknown) and member.db.code not in NO_DATA_CODES


def has_only_unread_wal(member: MemberEvidence) -> bool:
    """Return whether a member's db is missing or invalid, and its WAL could not be read. That WAL may have every write."""
    no_db = isinstance(member.db, Unknown) and member.db.code in (*NO_DATA_CODES, "invalid")
    return no_db and isinstance(member.log, Unknown) and member.log.code in ("denied", "io-error", "changed", "failed")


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
    findings = [
        *_host_findings(survey),
        *leftovers.findings(survey),
        *shutdown_record.findings(survey),
        *settings.findings(survey),
        *versions.upgrade_findings(survey, cluster.counted),
        *failed_start.findings(survey),
        *endings.findings(survey),
        *_known_bug_findings(survey),
        *_auth_findings(survey),
    ]
    for member in survey.members:
        clock_error = suspected_clock_error(survey, member.host)
        findings += certificates.of_member(survey, member, clock_error)
        findings += _layout_findings(member)
        findings += _fence_findings(member)
        findings += _unmanaged_findings(member)
        findings += _supervisor_findings(member)
        findings += _comparison_findings(survey, cluster, member)
        findings += _file_findings(survey, member)
        findings += _unsafe_start_findings(cluster, member)
        findings += _not_examined_findings(survey, member)
        findings += _open_file_findings(member)
    return findings + _alarm_findings(survey)


def _known_bug_findings(survey: Survey) -> list[Finding]:
    version = survey.etcd_version
    bugs = serious_bugs(version)
    if not bugs:
        return []
    text = (
        f"etcd {version} has known bugs: {'; '.join(bugs)}. Upgrade to {fixed_in(version)} or later "
        "while the cluster is healthy"
    )
    return [Finding(code="known-etcd-bugs", level="warning", subject="cluster", text=text, name="known-faults")]


def _auth_findings(survey: Survey) -> list[Finding]:
    for member in survey.members:
        if member.known_live and member.known_live.denied:
            text = f"the members' data hashes were not compared: {member.known_live.denied}"
            return [Finding(code="auth-enabled", level="info", subject="cluster", text=text)]
    return []


def _alarm_findings(survey: Survey) -> list[Finding]:
    alarms = {alarm for member in survey.members if member.readable_db for alarm in member.readable_db.alarms}
    return [
        Finding(code="alarm-active", level="warning", subject="cluster", text=f"active alarm: {alarm}")
        for alarm in sorted(alarms)
    ]


def _layout_findings(member: MemberEvidence) -> list[Finding]:
    if member.known_deployment is None:  # a copied data dir is never moved, so its layout is irrelevant
        return []
    if not member.known_place or not member.known_place.obstacle:
        return []
    files_missing = member.readable_db is None or member.known_log is None
    return [
        Finding(
            code="layout-obstacle",
            level="danger" if files_missing else "warning",
            subject=member.name,
            text=f"the disk layout prevents recovery: {member.known_place.obstacle}; {member.known_place.remedy}",
            name="layout",
        )
    ]


def _fence_findings(member: MemberEvidence) -> list[Finding]:
    deployment = member.known_deployment
    if deployment is None or not deployment.fenced_by.startswith(MANUAL_FENCE_PREFIX):
        return []
    text = (
        "etcd is fenced and cannot start; a recovery works with the fence in place, so run "
        "`requorum fence --lift` only if you want to continue without a recovery"
    )
    return [Finding(code="fenced", level="warning", subject=member.name, text=text)]


def _supervisor_findings(member: MemberEvidence) -> list[Finding]:
    if not member.hindrance:
        return []
    text = f"etcd is not running: {member.hindrance}"
    return [Finding(code="start-blocked", level="warning", subject=member.name, text=text)]


def _comparison_findings(survey: Survey, cluster: ClusterView, member: MemberEvidence) -> list[Finding]:
    """Report data on the member's disk that the other members do not confirm."""
    findings: list[Finding] = []
    # Damage, or entries that were applied twice, can raise a db's revision without any new write.
    if text := describe_ignored_db(survey, member):
        findings.append(Finding(code="db-revision-untrusted", level="warning", subject=member.name, text=text))
    # Once the shared WAL files are purged, only the dbs' records can distinguish a lagging member from a diverged one.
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
    return findings


def _unsafe_start_findings(cluster: ClusterView, member: MemberEvidence) -> list[Finding]:
    """Report a member that has both a db and a WAL, but must not be started on them."""
    if member not in cluster.counted or member.known_log is None or member.readable_db is None:
        return []
    blocker = disk_start_blocker(member)
    if blocker is None:
        return []
    if blocker.code == "wal-damaged" and member.known_log.faults:  # _file_findings reports the damage
        return []
    text = f"must not be started as is: {blocker}"
    if blocker.code == "db-ahead-of-wal":  # etcd would skip new writes as already applied
        return [Finding(code="db-ahead-of-wal", level="danger", subject=member.name, text=text)]
    return [Finding(code="must-not-start", level="warning", subject=member.name, text=text)]


def _not_examined_findings(survey: Survey, member: MemberEvidence) -> list[Finding]:
    if member.known_config is None or is_examined(member) or is_inaccessible(survey, member):
        return []
    # A failed TLS check or a timeout does not show that the member is down.
    text = f"not examined, and may be serving: {state_of(member).reason}"
    return [Finding(code="member-not-examined", level="warning", subject=member.name, text=text)]


def _open_file_findings(member: MemberEvidence) -> list[Finding]:
    """Report a process that has the member's files open, although the member reports no status."""
    process = member.known_process
    if member.known_live is not None or process is None or not process.running:
        return []
    details = "pid " + ", ".join(str(pid) if pid else "in another container" for pid in process.pids)
    if process.ports:
        details += ", ports " + ", ".join(map(str, process.ports))
    text = f"a process has the data files open ({details}), so the files may change during the survey"
    return [Finding(code="process-holds-files", level="warning", subject=member.name, text=text)]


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


def _file_findings(survey: Survey, member: MemberEvidence) -> list[Finding]:
    """Report a WAL or db that is truncated, missing, damaged or not read."""
    unreachable_hosts = {host.name for host in survey.hosts if host.unreachable}
    if not member.reachable and member.host in unreachable_hosts:  # _host_findings reports the host
        return []
    findings: list[Finding] = []
    if member.known_log and member.known_log.end == SHORT_END:
        text = (
            f"the WAL was truncated after entry {member.known_log.last_index} (its last file is smaller than the 64 "
            "MB that etcd preallocates), so later entries may be missing"
        )
        findings.append(Finding(code="wal-truncated", level="warning", subject=member.name, text=text))
    faults: list[Fault] = []
    for part, evidence in (("WAL", member.log), ("db", member.db)):
        if isinstance(evidence, Unknown):
            findings += _unusable_file_findings(survey, member, part, evidence)
        else:
            findings += _damage_findings(member, part, evidence.faults)
            faults += evidence.faults
    if any(fault.kind == "unreadable" for fault in faults):
        text = (
            "the disk returns I/O errors; do not store data on it until you have found the cause (check dmesg and "
            "SMART)"
        )
        findings.append(Finding(code="disk-io-errors", level="danger", subject=member.name, text=text))
    return findings


def _unusable_file_findings(survey: Survey, member: MemberEvidence, part: str, evidence: Unknown) -> list[Finding]:
    if not evidence.unknown:
        return []
    only_wal_unread = part == "WAL" and has_only_unread_wal(member)
    if part == "WAL" and member.readable_db is None and not only_wal_unread:  # the db's finding covers both
        return []
    # A file that could not be read may hold the newest data, so it must not be reported as missing.
    if only_wal_unread or is_inaccessible(survey, member) or is_not_located(member) or evidence.code == "changed":
        text = f"{part} not read: {evidence.unknown}"
        return [Finding(code=_NOT_READ[part], level="warning", subject=member.name, text=text)]
    text = f"{describe_unusable(part, evidence)}: {evidence.unknown}"
    return [Finding(code=_MISSING[part], level="warning", subject=member.name, text=text)]


def _damage_findings(member: MemberEvidence, part: str, faults: Sequence[Fault]) -> list[Finding]:
    texts: list[str] = []
    for fault in faults[:_MAX_LISTED_FAULTS]:
        name = fault.path.rsplit("/", 1)[-1]
        entry = f", entry {fault.index}" if fault.index else ""
        texts.append(f"{part} damaged: {name} at byte {fault.offset}{entry}: {fault.detail}")
    if unlisted := faults[_MAX_LISTED_FAULTS:]:
        texts.append(f"{part} damaged in {format_count(len(unlisted), 'more place')}")
    return [Finding(code=_DAMAGED[part], level="warning", subject=member.name, text=text) for text in texts]
