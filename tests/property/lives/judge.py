"""Check a verdict's claims against what really happened in the simulation."""

from collections.abc import Iterator, Sequence

from requorum.survey.evidence.model import Survey
from requorum.verdict import model
from requorum.verdict.checks.stopped_disk import MAX_IN_FLIGHT, reason_to_keep_disk
from requorum.verdict.loss.quorum_proof import start_loss
from requorum.verdict.model import Source, Verdict

from .evidence import saved_dbs
from .history import CLUSTER, Disk, SimulatedCluster
from .judge_replays import check_recoverable, check_replays, source_writes


def false_claims(life: SimulatedCluster, survey: Survey, verdict: Verdict) -> Iterator[str]:
    """Yield a description of each false claim in the verdict."""
    if life.running:
        yield from _check_running(life, survey, verdict)
    else:
        yield from _check_losses(life, survey, verdict)
        yield from _check_seen_revision(life, verdict)
        yield from check_replays(life, verdict)
        yield from check_recoverable(life, verdict)
    if verdict.kind == model.NOTHING and (
        life.hidden or any(snapshot_disk.data for snapshot_disk in saved_dbs(life).values())
    ):
        yield "the verdict finds nothing usable, but a snapshot has data or not everything was read"


def _check_running(life: SimulatedCluster, survey: Survey, verdict: Verdict) -> Iterator[str]:
    """Judge a verdict on a cluster with running members."""
    if verdict.kind in (model.START_AS_IS, model.REBUILD, model.NOTHING):
        yield f"{verdict.kind}, although members are serving"
    responding = [life.disks[n] for n in life.running if n not in life.silent]
    served = {entry.number for disk in responding for entry in (*disk.data, *disk.log[: disk.commit])}
    revision = 1 + max(len(disk.data) for disk in responding)
    trusted = verdict.has_quorum
    untouched = not (life.forgetful or life.foreign or life.skipped or life.altered or any(life.shared))
    untouched = untouched and not any(disk.foreign_db or disk.id for disk in life.disks.values())
    for member, (n, disk) in zip(survey.members, sorted(life.disks.items()), strict=True):
        keep_reason = reason_to_keep_disk(survey, member)
        proven = _committed_writes(disk)
        if all(disk.cluster != other.cluster for other in responding) or disk.restored:
            # Without a common WAL, only dbs can be compared.
            proven = set() if disk.no_db or disk.bad_db else proven & {entry.number for entry in disk.data}
        if n not in life.running and (lost := (proven & life.acknowledged) - served):
            if trusted:
                yield f"{verdict.kind}, but only m{n} has {len(lost)} acknowledged writes"
            if not keep_reason:
                yield f"m{n} may be replaced, but only it has {len(lost)} acknowledged writes"
        if keep_reason and (trusted or untouched):
            yield f"{verdict.rule_code}, and m{n} may not be replaced although it only lags or is damaged: {keep_reason}"
    if untouched and not life.silent and not trusted:
        yield f"{verdict.rule_code}, although the running quorum has every acknowledged write"
    if trusted and len({disk.data for disk in responding}) > 1:
        yield f"{verdict.kind}, but the running members have different data"
    if trusted and life.seen_revision > revision:
        yield f"{verdict.kind} at revision {revision}, but {life.seen_revision} was served"
    for snapshot, disk in saved_dbs(life).items():
        if trusted and snapshot.db.sound and 1 + len(disk.data) > revision + MAX_IN_FLIGHT:
            yield f"{verdict.kind} at revision {revision}, but {snapshot.name} is far ahead"


def _committed_writes(disk: Disk) -> set[int]:
    """Return the writes that a disk has intact and knows to be committed."""
    return disk.intact_writes & {entry.number for entry in (*disk.data, *disk.log[: disk.commit])}


def _leftover_writes(life: SimulatedCluster, leftover: Disk) -> set[int]:
    """Return the writes in a leftover directory that a survey can distinguish from those in the data dirs.

    A survey compares the leftover db, but reads only the last term and index of its WAL. It therefore cannot detect
    entries that a data dir has overwritten without moving to a later term. Data from before a restore is ignored once
    the restored cluster has reached its revision.
    """
    reach = 1 + len(leftover.data) + len(leftover.log) - leftover.at
    if any(disk.restored and 1 + len(disk.writes(len(disk.log))) >= reach for disk in life.disks.values()):
        return set()
    hidden = {
        leftover_entry.number
        for disk in life.disks.values()
        for leftover_entry, other in zip(leftover.log, disk.log, strict=False)
        if leftover_entry != other and other.term <= leftover.last[0]
    }
    return _committed_writes(leftover) - (hidden - {entry.number for entry in leftover.data})


def _check_seen_revision(life: SimulatedCluster, verdict: Verdict) -> Iterator[str]:
    """Check that every bound reaches the revision that the operator has seen."""
    for source in verdict.sources:
        if source.loss.known and source.revision + source.loss.at_most < life.seen_revision:
            yield f"{source.id}: revision {source.revision} and {source.loss.at_most} lost, but {life.seen_revision} was served"
    if verdict.start is not None and (loss := start_loss(verdict.basis)).known:
        for leader in _electable(life, verdict.start.first):
            if 1 + len(leader.writes(len(leader.log))) + loss.at_most < life.seen_revision:
                yield f"start, led by m{leader.member}: it does not reach revision {life.seen_revision}, which was served"


def _check_losses(life: SimulatedCluster, survey: Survey, verdict: Verdict) -> Iterator[str]:
    """Judge the loss of every source and of the start against the acknowledged writes."""
    contradicted = {finding.subject for finding in verdict.findings if finding.code == "db-contradicted"}
    snapshots = saved_dbs(life)
    foreign = {
        finding.subject
        for finding in verdict.findings
        if finding.code in ("snapshot-other-incarnation", "snapshot-other-cluster")
    }
    intact = {
        number
        for n, disk in life.disks.items()
        if f"m{n}" not in contradicted or n == life.backup
        for number in disk.intact_writes
    }
    intact |= {
        entry.number
        for candidate, disk in snapshots.items()
        if candidate.db.sound and candidate.path not in foreign
        for entry in disk.data
    }
    intact |= {
        number for disk in life.leftovers.values() if disk.cluster == CLUSTER for number in _leftover_writes(life, disk)
    }
    intact -= _deposed_entries(life) | _torn_tails(life, verdict)
    forgotten = bool(life.forgetful) and not life.majority_untouched
    standalone = {*life.forced, *(n for n, disk in life.disks.items() if disk.served)}
    hidden_fork = any(n in life.cut or not life.shows_the_fork(n) for n in standalone)

    with_wal = [f"m{n}" for n, disk in life.disks.items() if disk.log and not disk.no_log]
    chosen = next(
        (
            life.disks[int(candidate.member[1:])].cluster
            for candidate in verdict.sources
            if candidate.member in with_wal
        ),
        CLUSTER,
    )

    def excused(lost: set[int], at_most: int, refuted: str) -> bool:
        only_fork_writes = hidden_fork and lost - intact <= life.fork_writes
        return (forgotten or only_fork_writes) and not refuted and len(lost & intact) <= at_most

    def check_loss(label: str, member: str, state: set[int], at_most: int, proven: bool) -> Iterator[str]:
        lost = life.acknowledged - state
        refuted = life.refuted(life.disks[int(member[1:])].cluster if member in with_wal else chosen)
        if not proven:
            if len(lost & intact) > at_most:
                yield (
                    f"{label}: {at_most} predicted (unproven), but {len(lost & intact)} lost writes are intact on a "
                    "disk"
                )
            return
        if refuted and life.acknowledged:
            yield f"{label}: called proven, but {refuted}"
        elif len(lost) > at_most and not excused(lost, at_most, refuted):
            yield f"{label}: {at_most} predicted, {len(lost)} lost, {len(lost & intact)} of them on a disk"

    for source in verdict.sources:
        if source.loss.known and not _is_assumed_ancestor(life, survey, verdict, source):
            state = {entry.number for entry in source_writes(life, source)}
            yield from check_loss(source.id, source.member, state, source.loss.at_most, not source.loss.unproven)
    if verdict.start is not None:
        loss = start_loss(verdict.basis)
        first = [life.disks[int(name[1:])] for name in verdict.start.first]
        if not any(_can_win(disk, first) for disk in first):
            yield f"start: none of {', '.join(verdict.start.first)} can be elected"
        for leader in [] if loss.at_most < 0 else _electable(life, verdict.start.first):
            state = {entry.number for entry in leader.writes(len(leader.log))}
            yield from check_loss(
                f"start, led by m{leader.member}", f"m{leader.member}", state, loss.at_most, not loss.unproven
            )


def _is_assumed_ancestor(life: SimulatedCluster, survey: Survey, verdict: Verdict, source: Source) -> bool:
    """Return whether a source is an old backup from before a restore, and compaction has left nothing to show that.

    This is a documented limit. It never excuses the recommended source.
    """
    members = {member.name for member in survey.members}
    return (
        life.compacted
        and source.revision < verdict.sources[0].revision
        and any(snapshot.path == source.db and snapshot.day <= life.restored_on for snapshot in life.snapshots)
        and not any(
            fit.base == source.base and fit.follows in members and fit.kind == "mismatch" for fit in survey.fits
        )
    )


def _torn_tails(life: SimulatedCluster, verdict: Verdict) -> set[int]:
    """Return the writes that only a damaged WAL end has, if other disks were silently rolled back to before them.

    The verdict assumes that each disk kept what it had fsynced, and then no quorum can have had these entries.
    """
    torn = {int(finding.subject[1:]) for finding in verdict.findings if finding.code == "torn-tail"}
    if not life.forgetful - torn:
        return set()
    others = {number for n, disk in life.disks.items() if n not in torn for number in disk.intact_writes}
    return {entry.number for n in torn for entry in life.disks[n].log[life.disks[n].commit :]} - others


def _deposed_entries(life: SimulatedCluster) -> set[int]:
    """Return the entries that, judging by the disks, came from a legitimately deposed leader.

    The most up-to-date WAL lacks these entries and has a later term. They either follow every entry known to be
    committed, or were overwritten by committed entries.
    """
    with_wal = [disk for disk in life.disks.values() if disk.cluster == CLUSTER and not disk.gone and not disk.no_log]
    commit = max((disk.commit for disk in with_wal), default=0)
    logs = [disk for disk in with_wal if disk.member not in life.forced and disk.log]
    head = max(logs, key=lambda disk: disk.last, default=None)
    if head is None:
        return set()
    in_head = {entry.number for entry in head.log}
    return {
        entry.number
        for disk in logs
        for number, entry in enumerate(disk.log, 1)
        if entry.term < (head.last[0] if number > commit else head.log[min(number, len(head.log)) - 1].term)
        if entry.number not in in_head
    }


def _can_win(disk: Disk, started: Sequence[Disk]) -> bool:
    """Return whether a member can win an election, using the last voter set that it knows to be committed."""
    changes = [entry.voters for entry in disk.log[: disk.commit] if entry.voters is not None]
    voters = changes[-1] if changes else ()
    votes = [other for other in started if (other.id or other.member) in voters and other.last <= disk.last]
    return disk in votes and len(votes) > len(voters) // 2


def _electable(life: SimulatedCluster, first: Sequence[str]) -> list[Disk]:
    disks = [life.disks[int(name[1:])] for name in first]
    need = 1 if len(first) == 1 else life.majority
    return [disk for disk in disks if sum(other.last <= disk.last for other in disks) >= need]
