"""Report where a survey looked for backups, and where it did not."""

from requorum.survey.evidence.model import Survey
from requorum.verdict.codes import Reason
from requorum.verdict.model import Finding
from requorum.verdict.rules import ReadState


def describe_places(survey: Survey) -> str:
    """List the places that were searched for backups, by host. Return an empty string if there were none."""
    by_hosts: dict[tuple[str, ...], list[str]] = {}
    for place in survey.searched:
        by_hosts.setdefault(place.hosts, []).append(place.pattern)
    parts = [
        f"on {', '.join(host or 'this machine' for host in hosts)} in {', '.join(patterns)}"
        for hosts, patterns in by_hosts.items()
    ]
    if not parts:
        return ""
    if survey.stores.searched:
        parts.append("in the backup stores")
    supervised = [member for member in survey.members if member.known_deployment and member.known_deployment.supervised]
    if read := [member.host for member in supervised if member.known_around]:
        parts.append(f"the cron jobs and timers of {', '.join(read)} were read")
    if unread := [member.host for member in supervised if not member.known_around]:
        parts.append(f"the cron jobs and timers of {', '.join(unread)} were not read")
    return f"searched for backups {'; '.join(parts)}"


def places_findings(survey: Survey) -> list[Finding]:
    """Return the finding that accompanies a verdict without a source."""
    text = describe_places(survey)
    return [Finding(code="places-searched", level="info", subject="cluster", text=text)] if text else []


def skipped_findings(survey: Survey) -> list[Finding]:
    """Return a finding for each backup job whose files were not searched."""
    return [
        Finding(
            code="backup-job-skipped",
            level="warning",
            subject=member.name,
            text=f"a job in {job.job} may save snapshots{job.pattern and ' to '}{job.pattern}, but they were not "
            f"searched, because {job.skipped}; check them, and supply one with `--snapshot HOST:PATH`",
        )
        for member in survey.members
        if member.known_around
        for job in member.known_around.backup_jobs
        if job.skipped
    ]


def unread_reason(survey: Survey) -> Reason[ReadState] | None:
    """Report a backup job whose files may hold data. Return None if every job's were searched."""
    skipped = skipped_findings(survey)
    return (
        Reason("not leftovers", f"no usable data was found, but on {skipped[0].subject}, {skipped[0].text}")
        if skipped
        else None
    )
