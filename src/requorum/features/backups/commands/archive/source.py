"""Read committed entries from a running member. Its host needs only a shell: the WAL is parsed on this machine."""

import time
from collections.abc import Iterator
from dataclasses import dataclass

from requorum.base.errors import RequorumError
from requorum.etcd import versions
from requorum.etcd.wal import first_start, following
from requorum.etcd.wal.following import Committed, Lacking, Place, Report
from requorum.features.backups.archive.shipments import Anchor
from requorum.features.backups.commands import members, wal_files
from requorum.features.backups.commands.members import Member
from requorum.hosts.system import commands, net
from requorum.reports.backup_manifest import may_have_term
from requorum.survey.evidence.model import Unknown
from requorum.survey.member import health

CLOCK_TOLERANCE = 2.0


class Diverged(Lacking):
    """The member's WAL has another entry at the anchor's index, or ends before it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """A member's state just after it confirmed that it had every write acknowledged before the Unix time ``time``.

    Those writes are in the entries up to ``index``. ``ahead`` is how far this machine's clock is ahead of the host's.
    """

    time: float
    index: int
    revision: int
    minor: str
    report: Report
    ahead: float


def sample(member: Member) -> Sample:
    """Ask a member how far the cluster has got. Raises RequorumError if it is cut off, or is no longer that member."""
    client, began = member.client, time.time()
    try:
        state = health.check(client.host, client.config, lambda: client.binaries)  # a linearizable read
        if not state.serving:
            raise RequorumError(f"{member.name} is not serving: {state.reason}", code="no-quorum")
        measured, ahead = health.read_metrics(client.host, client.config), _clock_lead(member)
    except (commands.ProgramError, OSError) as err:
        raise RequorumError(f"{member.name}: {err}") from err
    if isinstance(measured, Unknown):
        status = members.query(client)
        identity, version, revision, index = status.id, status.version, status.revision, status.applied
        report = Report(status.applied, status.term)
    else:
        identity, version, revision = measured.member_id, measured.version, measured.revision
        # etcd updates this metric only after it has saved the entries (etcdserver/raft.go).
        index, report = max(measured.applied, measured.committed), Report(measured.committed)
    if identity != member.id:
        raise RequorumError(f"{member.name} has a new member ID")
    return Sample(
        time=began, index=index, revision=revision, minor=versions.minor_of(version), report=report, ahead=ahead
    )


def revision_bounds(member: Member, before: Sample, last: int) -> tuple[int, int]:
    """Return the lowest and the highest revision after entry ``last``, which was read since ``before``, or zeros.

    etcd does not report an index and a revision of the same instant, so this takes a second sample. Its linearizable
    read waits for entry ``last``, and for every write in the first sample. Each entry adds at most one revision.
    """
    try:
        after = sample(member)
    except RequorumError:  # the entries must be shipped all the more
        return 0, 0
    low = max(before.revision - (after.index - last), 1)
    return (low, after.revision) if last <= after.index and low <= after.revision else (0, 0)


def _clock_lead(member: Member) -> float:
    before = time.time()
    theirs = member.client.host.call(net.read_clock)
    lead = max(before - theirs, 0) + min(time.time() - theirs, 0)
    return lead if abs(lead) > CLOCK_TOLERANCE else 0.0


def require_readable(member: Member) -> None:
    """Read a member's last committed entry. Raises Lacking or RequorumError."""
    state = sample(member)
    next(
        following.committed_entries(wal_files.segments(member), wal_files.reader(member), state.index, state.report),
        None,
    )


def entries(member: Member, state: Sample, anchor: Anchor, first: int) -> Iterator[Committed]:
    """Yield the committed entries from ``first``, which is the anchor or an earlier entry. Raises Lacking or RequorumError.

    Nothing is yielded until the anchor has been found, so every entry is on the anchor's timeline.
    """
    if state.index < anchor.index:
        raise Diverged(f"ends at entry {state.index}, before the archive's entry {anchor.index}")
    places: list[Place | None] = [None]
    if first == anchor.index and anchor.member == f"{member.id:x}" and anchor.segment:
        places.insert(0, Place(anchor.segment, anchor.offset))
    for place in places:
        rest = following.committed_entries(
            wal_files.segments(member), wal_files.reader(member), first, state.report, place
        )
        try:
            found = _up_to_anchor(rest, anchor)
        except Lacking:
            if place:  # the member's data dir may have been replaced
                continue
            raise
        yield from found
        yield from rest
        return


def _up_to_anchor(rest: Iterator[Committed], anchor: Anchor) -> list[Committed]:
    found = []
    for entry in rest:
        found.append(entry)
        if entry.number == anchor.index:
            request_id = first_start.request_id_of(entry.raw)
            if not (request_id == anchor.request_id if anchor.request_id else may_have_term(entry.term, anchor.term)):
                raise Diverged(f"has another request than the archive in entry {anchor.index}")
            return found
    raise Lacking(f"does not show that entry {anchor.index} is committed")
