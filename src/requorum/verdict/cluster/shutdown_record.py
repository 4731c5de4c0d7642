"""Compare the members' disks with the record that ``requorum shutdown`` wrote."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.abridge import abridged
from requorum.evidence.model import SHORT, STARTUP, DbEvidence, LogEvidence, MemberEvidence, Survey, Unknown, known
from requorum.evidence.shutdown_record import Disk, PowerOff
from requorum.verdict.model import Finding


def newest(members: Sequence[MemberEvidence]) -> PowerOff | None:
    """Return the latest shutdown record for these members, or None. The record is closed if any copy of it is closed."""
    copies = [
        copy
        for member in members
        for copy in (known(member.power_off), known(member.power_off_here))
        if copy and _is_about(copy, member)
    ]
    return max(
        copies,
        key=lambda record: (record.serial, record.at, record.closed_by.endswith(STARTUP), record.closed_by),
        default=None,
    )


def in_force(members: Sequence[MemberEvidence]) -> PowerOff | None:
    """Return the latest shutdown record, or None if there is none or a run has since restarted the cluster."""
    record = newest(members)
    return record if record and not record.closed_by else None


def _is_about(record: PowerOff, member: MemberEvidence) -> bool:
    """Return whether a shutdown record applies to the member.

    It matches by cluster ID, or by peer URLs in case the disk was swapped.
    """
    if member.wal and member.wal.cluster_id == record.cluster_id:
        return True
    disk = record.disk(member.name)
    return disk is not None and member.known_config is not None and disk.peer_urls == member.known_config.peer_urls


def ignored(survey: Survey) -> Survey:
    """Return the survey with all shutdown records removed."""
    absent = Unknown(code="absent", unknown="")
    return replace(
        survey, members=tuple(replace(member, power_off=absent, power_off_here=absent) for member in survey.members)
    )


def vouched(survey: Survey) -> Survey:
    """Return the survey with short WAL files marked as clean, provided that every disk matches the shutdown record.

    Such a file has lost no entries: etcd was stopped while opening it, before it had preallocated the space again.
    """
    record = in_force(survey.members)
    if not record or not all(unchanged(member, record) for member in survey.members):
        return survey
    members = (
        replace(member, log=replace(member.wal, end="clean")) if member.wal and member.wal.end == SHORT else member
        for member in survey.members
    )
    return replace(survey, members=tuple(members))


def disk_of(member: MemberEvidence) -> Disk | None:
    """Return the member's disk state for a shutdown record, or None if its WAL, db or configuration is unknown."""
    wal, db, config = member.wal, member.readable_db, member.known_config
    if wal is None or db is None or config is None:
        return None
    return Disk(
        member=member.name,
        member_id=wal.member_id,
        data_dir=member.data_dir,
        peer_urls=config.peer_urls,
        term=wal.last_term,
        index=wal.last_index,
        commit=wal.commit,
        revision=db.revision,
        db_hash=db.status.hash if db.status else "",
        clock=member.clock,
        damaged=bool(_damage(wal, db)),
    )


def unchanged(member: MemberEvidence, certificate: PowerOff) -> bool:
    """Return whether the member's disk was read in full and matches the shutdown record exactly."""
    recorded, current = certificate.disk(member.name), disk_of(member)
    if (
        recorded is None
        or current is None
        or current.damaged
        or not current.db_hash
        or contradiction(member, certificate)
    ):
        return False
    return (current.term, current.index, current.db_hash) == (recorded.term, recorded.index, recorded.db_hash)


def contradiction(member: MemberEvidence, certificate: PowerOff) -> str:
    """Describe how the member contradicts the shutdown record.

    Return an empty string if it is unchanged, or if etcd has only advanced from the recorded state.
    """
    recorded, status, wal, db = certificate.disk(member.name), member.status, member.wal, member.readable_db
    if recorded is None or not member.reachable:
        return ""
    if wal and wal.cluster_id not in (0, certificate.cluster_id):
        return (
            f"the disk belongs to cluster {wal.cluster_id:x}, but belonged to cluster {certificate.cluster_id:x} at "
            "shutdown"
        )
    if status and status.leader:
        return (
            f"the member is serving revision {status.revision}, but was at revision {recorded.revision} at shutdown"
            if status.revision < recorded.revision
            else ""
        )
    if wal is None or db is None:
        return f"the {'db' if wal else 'WAL'} is missing or unreadable"
    if wal.member_id != recorded.member_id:
        return f"the disk belongs to another member (ID {wal.member_id:x}, expected {recorded.member_id:x})"
    if wal.last < (recorded.term, recorded.index) or wal.last_index < recorded.commit:
        return f"the WAL ends at entry {wal.last_index}, but ended at entry {recorded.index} at shutdown"
    if db.revision < recorded.revision:
        return f"the db is at revision {db.revision}, but was at revision {recorded.revision} at shutdown"
    return "" if recorded.damaged else _damage(wal, db)


def _damage(log: LogEvidence, db: DbEvidence) -> str:
    if not db.sound:
        return "the db is damaged"
    # A short file is not damage: at each start, etcd truncates the WAL after the last record and then preallocates the
    # space again (fileutil.ZeroToEnd).
    if log.refusals or not (log.end_is_read or log.end == SHORT):
        return ": ".join(["the WAL is damaged", *log.refusals[:1]])
    if db.alignment and db.alignment.kind in ("altered", "refuted"):
        return "the db contains records that the WAL did not write"
    return ""


def mixed_up(survey: Survey) -> str:
    """Return advice if members have each other's disks and none of those disks is missing, or else an empty string."""
    record = in_force(survey.members)
    owners = {disk.member_id: disk.member for disk in record.disks} if record else {}
    swapped = {
        member.name: owner
        for member in survey.members
        if member.wal and (owner := owners.get(member.wal.member_id, member.name)) != member.name
    }
    if not swapped or sorted(swapped) != sorted(swapped.values()):
        return ""
    swaps = ", ".join(f"{name} has {owner}'s disk" for name, owner in swapped.items())
    return (
        f"disks were swapped ({swaps}); return each disk to its member, then try `requorum startup` before a recovery"
    )


def cordoned(survey: Survey) -> tuple[str, ...]:
    """Return the nodes that the last shutdown cordoned, unless a startup has run since."""
    record = newest(survey.members)
    return record.cordoned if record and not record.closed_by.endswith(STARTUP) else ()


def left_cordoned(survey: Survey) -> str:
    """Return advice on the nodes that are still cordoned from a shutdown, or an empty string if there are none."""
    if (record := newest(survey.members)) is None or not cordoned(survey):
        return ""
    return (
        f"the shutdown on {when(record)} cordoned {abridged(record.cordoned)}; run `requorum startup` to uncordon them"
    )


def when(certificate: PowerOff) -> str:
    """Format the time of a shutdown record as ``YYYY-MM-DD HH:MM UTC``."""
    return f"{certificate.at[:16].replace('T', ' ')} UTC"


def findings(survey: Survey) -> Iterator[Finding]:
    """Yield the findings from comparing the survey with the active shutdown record."""
    if record := in_force(survey.members):
        for member in survey.members:
            if mismatch := contradiction(member, record):
                text = f"changed since the shutdown on {when(record)}: {mismatch}"
                if member.status:
                    text += "; if the change was intentional, run `requorum startup --force` to accept it"
                yield Finding(code="shutdown-mismatch", level="danger", subject=member.name, text=text)
        if text := mixed_up(survey):
            yield Finding(code="disks-swapped", level="warning", subject="cluster", text=text)
        if vouched(survey) != survey:
            text = (
                "a WAL file is truncated, but every disk matches the shutdown record; try `requorum startup` "
                "before a recovery"
            )
            yield Finding(code="shutdown-covers-truncation", level="warning", subject="cluster", text=text)
        if record.snapshots and not any(member.status for member in survey.members):
            text = (
                f"{record.by} shut down the cluster on {when(record)}; a snapshot from before the "
                f"shutdown was saved to {record.snapshots[0]}"
            )
            yield Finding(code="shutdown-snapshot", level="info", subject="cluster", text=text)


def odd_copies(survey: Survey) -> Iterator[str]:
    """Yield a warning for each host whose shutdown record is missing, unreadable, outdated or from another cluster."""
    record = in_force(survey.members)
    for member in survey.members:
        host_copy = member.power_off
        if isinstance(host_copy, Unknown):
            if host_copy.code != "absent" or (record and member.reachable and record.disk(member.name)):
                yield f"{member.host}: {host_copy.unknown or 'the shutdown record is missing on this host'}"
        elif not _is_about(host_copy, member):
            yield f"ignoring the shutdown record on {member.host}: it belongs to another cluster ({host_copy.cluster})"
        elif record and host_copy.run != record.run and record.disk(member.name):
            yield f"ignoring the shutdown record on {member.host}: it is from an earlier shutdown ({when(host_copy)})"
