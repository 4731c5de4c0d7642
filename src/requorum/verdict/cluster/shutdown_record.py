"""Disks against the power-off certificate. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.abridge import abridged
from requorum.evidence.model import (
    SHORT,
    STARTUP,
    DbEvidence,
    LiveEvidence,
    LogEvidence,
    MemberConfig,
    MemberEvidence,
    Survey,
    Unknown,
)
from requorum.evidence.shutdown_record import Disk, PowerOff
from requorum.verdict.model import Finding


def newest(members: Sequence[MemberEvidence]) -> PowerOff | None:
    """The last certificate that is about these members; it is closed if any copy says so."""
    copies = [
        copy
        for member in members
        for copy in (member.power_off, member.power_off_here)
        if isinstance(copy, PowerOff) and _is_about(copy, member)
    ]
    return max(
        copies, key=lambda one: (one.serial, one.at, one.closed_by.endswith(STARTUP), one.closed_by), default=None
    )


def in_force(members: Sequence[MemberEvidence]) -> PowerOff | None:
    """The same, unless a run has brought the cluster back since."""
    last = newest(members)
    return last if last and not last.closed_by else None


def _is_about(certificate: PowerOff, member: MemberEvidence) -> bool:
    """By the cluster id on its disk; or by its address, for the disk may be what was swapped."""
    if member.wal and member.wal.cluster_id == certificate.cluster_id:
        return True
    disk = certificate.disk(member.name)
    return disk is not None and member.known_config is not None and disk.peer_urls == member.known_config.peer_urls


def ignored(survey: Survey) -> Survey:
    """The survey as if there were no certificate."""
    none = Unknown(code="absent", unknown="")
    return replace(survey, members=tuple(replace(one, power_off=none, power_off_here=none) for one in survey.members))


def vouched(survey: Survey) -> Survey:
    """The survey for a startup. Where every disk holds just what was certified, a log file that ends right behind that has lost
    nothing: etcd was ended as it opened it."""
    certificate = in_force(survey.members)
    if not certificate or not all(unchanged(one, certificate) for one in survey.members):
        return survey
    members = (
        replace(one, log=replace(one.wal, end="clean")) if one.wal and one.wal.end == SHORT else one
        for one in survey.members
    )
    return replace(survey, members=tuple(members))


def disk_of(member: MemberEvidence) -> Disk | None:
    """What a certificate says of a member; None where it lacks a log or a db."""
    log, db, config = member.log, member.db, member.config
    if not (isinstance(log, LogEvidence) and isinstance(db, DbEvidence) and isinstance(config, MemberConfig)):
        return None
    return Disk(
        member=member.name,
        member_id=log.member_id,
        data_dir=member.data_dir,
        peer_urls=config.peer_urls,
        term=log.last_term,
        index=log.last_index,
        commit=log.commit,
        revision=db.revision,
        db_hash=db.status.hash if db.status else "",
        clock=member.clock,
        damaged=bool(_damage(log, db)),
    )


def unchanged(member: MemberEvidence, certificate: PowerOff) -> bool:
    """Whether a disk was read in full, and holds what it held."""
    then, now = certificate.disk(member.name), disk_of(member)
    if then is None or now is None or now.damaged or not now.db_hash or contradiction(member, certificate):
        return False
    return (now.term, now.index, now.db_hash) == (then.term, then.index, then.db_hash)


def contradiction(member: MemberEvidence, certificate: PowerOff) -> str:
    """What a member lacks that it had; empty where it is as it was, or etcd has merely gone on from there."""
    then, live, log, db = certificate.disk(member.name), member.live, member.log, member.db
    if then is None or not member.reachable:
        return ""
    if isinstance(log, LogEvidence) and log.cluster_id not in (0, certificate.cluster_id):
        return f"its disk is of another cluster (id {log.cluster_id:x}, it was {certificate.cluster_id:x})"
    if isinstance(live, LiveEvidence) and live.leader:
        return f"it serves revision {live.revision}, and had {then.revision}" if live.revision < then.revision else ""
    if not isinstance(log, LogEvidence) or not isinstance(db, DbEvidence):
        return f"its {'db' if isinstance(log, LogEvidence) else 'log'} is gone, or cannot be read"
    if log.member_id != then.member_id:
        return f"its disk is another member's (id {log.member_id:x}, it was {then.member_id:x})"
    if log.last < (then.term, then.index) or log.last_index < then.commit:
        return f"its log ends at entry {log.last_index}, and ended at {then.index}"
    if db.revision < then.revision:
        return f"its db is at revision {db.revision}, and was at {then.revision}"
    return "" if then.damaged else _damage(log, db)


def _damage(log: LogEvidence, db: DbEvidence) -> str:
    if not db.sound:
        return "its db is damaged"
    # At each start etcd cuts its log behind the last record, and then reserves the room again (fileutil.ZeroToEnd).
    if log.refusals or not (log.end_is_read or log.end == SHORT):
        return ": ".join(["its log is damaged", *log.refusals[:1]])
    if db.alignment and db.alignment.kind in ("altered", "refuted"):
        return "its db holds what its log did not write"
    return ""


def mixed_up(survey: Survey) -> str:
    """What to do where members have each other's disks, as after a move, and none of those is missing; else empty."""
    certificate = in_force(survey.members)
    owners = {disk.member_id: disk.member for disk in certificate.disks} if certificate else {}
    has = {
        one.name: owner
        for one in survey.members
        if one.wal and (owner := owners.get(one.wal.member_id, one.name)) != one.name
    }
    if not has or sorted(has) != sorted(has.values()):
        return ""
    told = ", ".join(f"{name} has {owner}'s" for name, owner in has.items())
    return f"disks are mixed up ({told}): put each back, and try requorum startup first"


def cordoned(survey: Survey) -> tuple[str, ...]:
    """The nodes that a shutdown has cordoned, where no startup has followed."""
    last = newest(survey.members)
    return last.cordoned if last and not last.closed_by.endswith(STARTUP) else ()


def left_cordoned(survey: Survey) -> str:
    """What to type where there are such nodes; else empty."""
    if (last := newest(survey.members)) is None or not cordoned(survey):
        return ""
    return f"the shutdown of {when(last)} cordoned {abridged(last.cordoned)}: requorum startup uncordons them"


def when(certificate: PowerOff) -> str:
    """Its time, for people."""
    return f"{certificate.at[:16].replace('T', ' ')} UTC"


def findings(survey: Survey) -> Iterator[Finding]:
    """What a survey says of the certificate in force."""
    if certificate := in_force(survey.members):
        for member in survey.members:
            if why := contradiction(member, certificate):
                text = f"not as the shutdown of {when(certificate)} left it: {why}"
                if member.status:
                    text += "; if that was done on purpose, requorum startup --force accepts it"
                yield Finding(code="shutdown-mismatch", level="danger", subject=member.name, text=text)
        if text := mixed_up(survey):
            yield Finding(code="disks-swapped", level="warning", subject="cluster", text=text)
        if vouched(survey) != survey:
            text = (
                "a log file is cut, yet every disk holds just what the shutdown certified: try requorum startup first"
            )
            yield Finding(code="shutdown-covers-truncation", level="warning", subject="cluster", text=text)
        if certificate.snapshots and not any(member.status for member in survey.members):
            text = f"{certificate.by} shut it down on {when(certificate)}; a snapshot from before: {certificate.snapshots[0]}"
            yield Finding(code="shutdown-snapshot", level="info", subject="cluster", text=text)


def odd_copies(survey: Survey) -> Iterator[str]:
    """The copies on hosts that do not count, and why."""
    last = in_force(survey.members)
    for member in survey.members:
        own = member.power_off
        if isinstance(own, Unknown):
            if own.code != "absent" or (last and member.reachable and last.disk(member.name)):
                yield f"{member.host}: {own.unknown or 'its copy of the power-off certificate is gone'}"
        elif not _is_about(own, member):
            yield f"{member.host} has a power-off certificate of another cluster ({own.cluster}): it does not count"
        elif last and own.run != last.run and last.disk(member.name):
            yield f"{member.host} has an older power-off certificate (of {when(own)}): it does not count"
