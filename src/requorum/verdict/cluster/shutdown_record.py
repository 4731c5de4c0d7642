"""Compare the members' disks with the record that ``requorum shutdown`` wrote."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.base.messages.hint import Hint
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.suggestion import suggest
from requorum.survey.evidence.model import (
    SHORT_END,
    STARTUP,
    DbEvidence,
    LogEvidence,
    MemberEvidence,
    Survey,
    Unknown,
    known,
)
from requorum.survey.evidence.shutdown_record import RecordedDisk, ShutdownRecord
from requorum.verdict.model import Finding


def latest_record(members: Sequence[MemberEvidence]) -> ShutdownRecord | None:
    """Return the latest shutdown record, or None.

    Among copies of the same record, prefer one that was updated when the cluster restarted.
    """
    copies = [
        copy
        for member in members
        for copy in (known(member.power_off), known(member.power_off_here))
        if copy and _applies_to(copy, member)
    ]
    return max(
        copies,
        key=lambda record: (record.serial, record.at, record.closed_by.endswith(STARTUP), record.closed_by),
        default=None,
    )


def active_record(members: Sequence[MemberEvidence]) -> ShutdownRecord | None:
    """Return the latest shutdown record, or None if there is none or a run has since restarted the cluster."""
    record = latest_record(members)
    return record if record and not record.closed_by else None


def _applies_to(record: ShutdownRecord, member: MemberEvidence) -> bool:
    """Return whether a shutdown record has the member's cluster ID or configured peer URLs.

    The URLs still match if the member's disk was swapped for one from another cluster.
    """
    if member.known_log and member.known_log.cluster_id == record.cluster_id:
        return True
    disk = record.disk(member.name)
    return disk is not None and member.known_config is not None and disk.peer_urls == member.known_config.peer_urls


def without_records(survey: Survey) -> Survey:
    """Return the survey with all shutdown records removed."""
    absent = Unknown(code="absent", unknown="")
    return replace(
        survey, members=tuple(replace(member, power_off=absent, power_off_here=absent) for member in survey.members)
    )


def accept_short_wals(survey: Survey) -> Survey:
    """Return the survey with undersized WAL files marked as intact, if every disk matches the shutdown record.

    At startup, etcd trims the last WAL file and preallocates it again. If etcd is stopped in between, the file looks
    truncated but has lost no entries.
    """
    record = active_record(survey.members)
    if not record or not all(is_unchanged(member, record) for member in survey.members):
        return survey
    members = (
        replace(member, log=replace(member.known_log, end="clean"))
        if member.known_log and member.known_log.end == SHORT_END
        else member
        for member in survey.members
    )
    return replace(survey, members=tuple(members))


def disk_state(member: MemberEvidence) -> RecordedDisk | None:
    """Return the member's disk state for a shutdown record, or None if its WAL, db or configuration is unknown."""
    wal, db, config = member.known_log, member.readable_db, member.known_config
    if wal is None or db is None or config is None:
        return None
    return RecordedDisk(
        member=member.name,
        member_id=wal.member_id,
        data_dir=member.data_dir,
        peer_urls=config.peer_urls,
        term=wal.last_term,
        index=wal.last_index,
        commit=wal.commit,
        revision=db.revision,
        db_hash=db.known_checked.hash if db.known_checked else "",
        clock=member.clock,
        damaged=bool(_describe_damage(wal, db)),
    )


def is_unchanged(member: MemberEvidence, record: ShutdownRecord) -> bool:
    """Return whether the member's disk was read in full and matches the shutdown record exactly."""
    recorded, current = record.disk(member.name), disk_state(member)
    if (
        recorded is None
        or current is None
        or current.damaged
        or not current.db_hash
        or describe_mismatch(member, record)
    ):
        return False
    return (current.term, current.index, current.db_hash) == (recorded.term, recorded.index, recorded.db_hash)


def describe_mismatch(member: MemberEvidence, record: ShutdownRecord) -> str:
    """Describe how the member's state conflicts with the state recorded at shutdown.

    Return an empty string if the member is unchanged, or has only advanced from the recorded state.
    """
    recorded, status, wal, db = record.disk(member.name), member.known_live, member.known_log, member.readable_db
    if recorded is None or not member.reachable:
        return ""
    if wal and wal.cluster_id not in (0, record.cluster_id):
        return (
            f"the disk belongs to cluster {wal.cluster_id:x}, but belonged to cluster {record.cluster_id:x} at shutdown"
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
    if wal.last_term < recorded.term and wal.last_index >= recorded.index:
        return f"the WAL ends in term {wal.last_term}, but ended in term {recorded.term} at shutdown"
    if wal.last < (recorded.term, recorded.index) or wal.last_index < recorded.commit:
        return f"the WAL ends at entry {wal.last_index}, but at shutdown it ended at entry {recorded.index}"
    if db.revision < recorded.revision:
        return f"the db is at revision {db.revision}, but was at revision {recorded.revision} at shutdown"
    return "" if recorded.damaged else _describe_damage(wal, db)


def _describe_damage(wal: LogEvidence, db: DbEvidence) -> str:
    if not db.sound:
        return "the db is damaged"
    # A short file is not damage: at each start, etcd truncates the WAL after the last record and then preallocates the
    # space again (fileutil.ZeroToEnd).
    if wal.refusals or not (wal.end_is_read or wal.end == SHORT_END):
        return ": ".join(["the WAL is damaged", *wal.refusals[:1]])
    if db.known_footing and db.known_footing.kind in ("altered", "refuted"):
        return "the db contains records that do not match the WAL entries"
    return ""


def swapped_disks_hint(survey: Survey) -> str | Hint:
    """Return advice on undoing a disk swap between members. Return "" if there was no swap or a swapped disk is
    missing.
    """
    record = active_record(survey.members)
    owners = {disk.member_id: disk.member for disk in record.disks} if record else {}
    swapped = {
        member.name: owner
        for member in survey.members
        if member.known_log and (owner := owners.get(member.known_log.member_id, member.name)) != member.name
    }
    if not swapped or sorted(swapped) != sorted(swapped.values()):
        return ""
    swaps = ", ".join(f"{name} has {owner}'s disk" for name, owner in swapped.items())
    return Hint(
        f"disks were swapped ({swaps}); return each disk to its original member, then try ",
        suggest("startup").blocked(),
        " before resorting to a recovery",
    )


def cordoned_nodes(survey: Survey) -> tuple[str, ...]:
    """Return the nodes that the last shutdown cordoned, unless a startup has run since."""
    record = latest_record(survey.members)
    return record.cordoned if record and not record.closed_by.endswith(STARTUP) else ()


def uncordon_hint(survey: Survey) -> str:
    """Return advice on the nodes that are still cordoned from a shutdown, or an empty string if there are none."""
    if (record := latest_record(survey.members)) is None or not cordoned_nodes(survey):
        return ""
    return f"the shutdown on {format_time(record)} cordoned {abridged(record.cordoned)}; run `requorum startup` to uncordon them"


def format_time(record: ShutdownRecord) -> str:
    """Format the time of a shutdown record as ``YYYY-MM-DD HH:MM UTC``."""
    return f"{record.at[:16].replace('T', ' ')} UTC"


def findings(survey: Survey) -> Iterator[Finding]:
    """Yield the findings from comparing the survey with the active shutdown record."""
    if record := active_record(survey.members):
        for member in survey.members:
            if mismatch := describe_mismatch(member, record):
                text = f"changed since the shutdown on {format_time(record)}: {mismatch}"
                if member.known_live:
                    text += "; if the change was intentional, run `requorum startup --force` to accept it"
                yield Finding(code="shutdown-mismatch", level="danger", subject=member.name, text=text)
        if text := Hint(swapped_disks_hint(survey)).text:  # the refusal of `startup` has the command
            yield Finding(code="disks-swapped", level="warning", subject="cluster", text=text)
        if accept_short_wals(survey) != survey:
            text = (
                "a WAL file is truncated, but every disk matches the shutdown record; try `requorum startup` "
                "before resorting to a recovery"
            )
            yield Finding(code="shutdown-covers-truncation", level="warning", subject="cluster", text=text)
        if record.snapshots and not any(member.known_live for member in survey.members):
            text = (
                f"{record.by} shut down the cluster on {format_time(record)}; a snapshot from before the "
                f"shutdown was saved to {record.snapshots[0]}"
            )
            yield Finding(code="shutdown-snapshot", level="info", subject="cluster", text=text)


def describe_ignored_copies(survey: Survey) -> Iterator[str]:
    """Yield a warning for each host whose shutdown record is missing, unreadable, outdated or from another cluster."""
    record = active_record(survey.members)
    for member in survey.members:
        host_copy = member.power_off
        if isinstance(host_copy, Unknown):
            if host_copy.code != "absent" or (record and member.reachable and record.disk(member.name)):
                yield f"{member.host}: {host_copy.unknown or 'the shutdown record is missing on this host'}"
        elif not _applies_to(host_copy, member):
            yield f"ignoring the shutdown record on {member.host}: it belongs to another cluster ({host_copy.cluster})"
        elif record and host_copy.run != record.run and record.disk(member.name):
            yield f"ignoring the shutdown record on {member.host}: it is from an earlier shutdown ({format_time(host_copy)})"
