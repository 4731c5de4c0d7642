"""Ask a started cluster whether it is what the plan promised.

``endpoint health`` is not enough (members that diverged are "healthy", and so is each of three clusters of one): there must
be as many ids as members, each in everybody's list, one cluster, one leader, and revision and hash are compared on every
member. A difference in hash at one revision is never asked about again in the hope that it goes away.
"""

import contextlib
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from requorum import shellwords
from requorum.deployments.config import MemberConfig
from requorum.errors import RequorumError
from requorum.etcd import output
from requorum.evidence.model import Peer, Unknown
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands, net
from requorum.hosts.timeouts import seconds_for
from requorum.proof import alarms, same_cluster
from requorum.reasons import Reason, add_warnings, with_warnings
from requorum.survey.member import endpoint, health
from requorum.survey.member import status as member_status
from requorum.survey.member.endpoint import Denied, Endpoint

HEALTH_SECONDS = 180.0
SETTLE_SECONDS = 30.0
GRACE_SECONDS = 1.0
CALL_SECONDS = endpoint.CALL_SECONDS
LOOKS = 4
"""So many times a member is looked at before it is said to differ: what a status tells is not read at one instant."""
KEEP = "keep every member's disk as it is, and replace none of them before you know which of them is right"


Asked = Endpoint
"""The name under which the Python API returns an endpoint."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One endpoint, in the words of ``endpoint status``. Sizes are in bytes."""

    member: str
    endpoint: str
    id: str
    version: str
    db_size: int
    leader: bool
    learner: bool
    term: int
    index: int
    applied: int
    revision: int
    errors: tuple[str, ...]
    db_in_use: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Proof:
    """What was found. ``hash`` is the same on every member at ``revision``, and empty where they differ or deny it;
    ``warnings`` are what is left to do, ``notes`` what may hinder Kubernetes' return. ``refuses_writes`` says why, and the way
    out; it is empty where no alarm stands. The history is ``compacted`` up to that revision, if it is above 0."""

    schema: Literal["requorum/Proof/v1"] = "requorum/Proof/v1"
    cluster_id: str
    revision: int
    hash: str
    rows: tuple[Row, ...]
    alarms: tuple[str, ...]
    warnings: tuple[str, ...]
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()
    refuses_writes: str = ""
    compacted: int = 0


class NotHealthy(RequorumError):
    """failed: a member runs, and has no leader in time"""


class Different(RequorumError):
    """failed: members of one cluster serve different data"""


Dead = Callable[[MemberConfig], str]
"""Says why a member cannot become healthy any more; empty while it may."""


def prove(
    members: Sequence[Asked], least_revision: int, dead: Dead, *, quiet: bool = True, later: Collection[int] = ()
) -> Proof:
    """Wait until every member is healthy, then compare them; raises RequorumError with the first thing that is wrong.

    ``quiet``: nobody writes meanwhile, so all come to one revision. Else they are compared at one that all have reached.
    """
    parallel_map(lambda asked: wait_healthy(asked, dead), members)
    return compare(members, least_revision, quiet=quiet, later=later)


def compare(
    members: Sequence[Asked],
    least_revision: int = 0,
    *,
    quiet: bool = False,
    later: Collection[int] = (),
    as_newest: bool = False,
) -> Proof:
    """Compare members that serve: one cluster, one revision, one hash; raises RequorumError with the first difference.

    ``later`` are the ids of members that are not missed: they join once these are proven. For ``as_newest``
    see :func:`hash_at`: it reads each db twice if a client writes.
    """
    every, members = members, without_closed_learners(members)
    skipped = [member.name for member in every if member not in members]
    statuses = _settled(members, quiet=quiet)
    lists = parallel_map(lambda pair: _listed(*pair), zip(members, statuses, strict=True))
    same_cluster.one_cluster(members, statuses, lists)
    later = [*later, *(peer.id for listed in lists for peer in listed or () if peer.name in skipped)]
    behind: tuple[Reason, ...] = ()
    if not quiet:
        statuses, behind = _come_to_one(members, statuses)
    rows = tuple(_row(member, status) for member, status in zip(members, statuses, strict=True))
    revision = min(row.revision for row in rows)
    if revision < least_revision:
        low = next(row for row in rows if row.revision == revision)
        raise RequorumError(f"{low.member} is at revision {revision}, at least {least_revision} was predicted")
    voting = [asked for asked, row in zip(members, rows, strict=True) if not row.learner]  # a learner gives no hash
    digest, compacted = _equal_hash(voting, revision, max(row.db_size for row in rows), as_newest=as_newest)
    raised = alarms.read(ask(voting[0], ["alarm", "list"]))
    names = {peer.id: peer.name for listed in lists for peer in listed or ()}
    etcdctl = shellwords.join(["etcdctl", *voting[0].flags])
    proof = Proof(
        cluster_id=f"{int(statuses[0]['header']['cluster_id']):x}",
        revision=revision,
        hash=digest,
        compacted=compacted,
        rows=rows,
        alarms=tuple(sorted({alarm.kind for alarm in raised})),
        warnings=(),
        notes=tuple(f"{name} was not compared: a learner accepts no password login" for name in skipped),
        refuses_writes=alarms.way_out(raised, names, etcdctl, revision - 1),
    )
    return with_warnings(
        proof,
        (*behind, *same_cluster.absent(statuses, lists, later), *same_cluster.elsewhere(members, statuses, lists)),
    )


def without_closed_learners(members: Sequence[Asked]) -> list[Asked]:
    """Leave out the learners whose status needs a password login, which no learner serves."""
    return [
        member for member, closed in zip(members, parallel_map(_is_closed_learner, members), strict=True) if not closed
    ]


def _is_closed_learner(member: Asked) -> bool:
    if member.host.credentials and member.host.credentials.password:
        try:
            _status(member, log_in=False)
        except Denied:
            return output.NOT_FOR_LEARNER in health.read_fault(member)
    return False


def unequal(members: Sequence[Asked], why: str) -> Proof:
    """What is left to say of members that serve different data, where nothing can be taken back."""
    statuses = parallel_map(_status, members)
    rows = tuple(_row(member, status) for member, status in zip(members, statuses, strict=True))
    cluster_id = f"{int(statuses[0]['header']['cluster_id']):x}"
    return add_warnings(
        Proof(
            cluster_id=cluster_id,
            revision=min(row.revision for row in rows),
            hash="",
            rows=rows,
            alarms=(),
            warnings=(),
        ),
        Reason(code="members-differ", text=why),
    )


def ask(member: Asked, words: Sequence[str], seconds: float = CALL_SECONDS, *, log_in: bool = True) -> Any:
    """What etcdctl answers as JSON; raises RequorumError."""
    try:
        return member.json(words, seconds, log_in=log_in)
    except commands.ProgramError as err:
        raise RequorumError(f"{member.name} does not answer: {commands.last_line(err.detail) or err}") from err


def tell(member: Asked, *words: str, seconds: float = CALL_SECONDS, hint: str = "") -> str:
    """What etcdctl prints of a command that has no JSON; raises RequorumError."""
    try:
        return member.text(words, seconds)
    except commands.ProgramError as err:
        said = commands.last_line(err.detail) or err
        raise RequorumError(f"{member.name}: etcdctl {shellwords.join(words)}: {said}", hint=hint) from err


def _status(member: Asked, *, log_in: bool = True) -> dict[str, Any]:
    answer = ask(member, ["endpoint", "status"], log_in=log_in)
    try:
        status: dict[str, Any] = answer[0]["Status"]
        int(status["header"]["revision"])
    except (KeyError, IndexError, TypeError) as err:
        raise RequorumError(f"{member.name}: its status cannot be read: {answer!r}") from err
    return status


def hash_at(member: Asked, revision: int, size: int, *, as_newest: bool = False) -> tuple[int, int]:
    """Hash and compact revision at a revision. etcd reads its whole db for that, which has ``size`` bytes.

    At the very revision to which it is compacted, an older etcd refuses, and a newer one repeats what it found before that
    compaction until it is restarted (measured). Both do answer for "the newest": ``as_newest`` tries that first.
    """
    answer = ask(member, ["endpoint", "hashkv", f"--rev={0 if as_newest else revision}"], seconds_for(size))
    try:
        body = answer[0]["HashKV"]
        if as_newest and int(body["header"]["revision"]) != revision:
            return hash_at(member, revision, size)
        return int(body["hash"]), int(body.get("compact_revision", 0))
    except (KeyError, IndexError, TypeError, ValueError) as err:
        raise RequorumError(f"{member.name}: its hash cannot be read: {answer!r}") from err


def wait_healthy(member: Asked, dead: Dead, seconds: float = HEALTH_SECONDS) -> None:
    """Wait until a member answers a linearizable read; not for one whose process has ended. A learner is not let: for one it is
    enough that it knows a leader."""
    began = time.monotonic()
    deadline = began + seconds
    config, host = member.config, member.host
    while True:
        probe = health.check(host, config, lambda: member.tools)
        if not probe.serving and time.monotonic() > began + GRACE_SECONDS and (why := dead(config)):
            raise RequorumError(f"{member.name} does not run: {why}", hint="look at its log, then resume")
        reason = probe.reason or health.read_fault(member)
        if not reason or (host.call(net.answers, config.endpoint) and _serves_all_the_same(member)):
            return
        if time.monotonic() > deadline:
            raise NotHealthy(
                f"{member.name} ({config.endpoint}) is not healthy after {seconds:.0f} s: {reason}",
                hint="look at its log; the command that goes on is printed below",
            )
        time.sleep(0.3 if not host.has_python else 0.1)


def _serves_all_the_same(member: Asked) -> bool:
    """Whether a member serves although its /health stays bad: a learner that knows a leader, as that asks for a linearizable
    read; or one with two alarms of a kind, of which etcd 3.5.1 leaves out one (measured)."""
    with contextlib.suppress(RequorumError):
        try:
            status = _status(member, log_in=False)
        except Denied:
            fault = health.read_fault(member)
            if output.NOT_FOR_LEARNER not in fault:
                return not fault
            measured = health.measure(member.host, member.config)
            return isinstance(measured, Unknown) or measured.has_leader  # the proof reports it as not compared
        learner, alarmed = bool(status.get("isLearner")), bool(status.get("errors"))
        return bool(status.get("leader")) and (learner or (alarmed and not health.read_fault(member)))
    return False


def _settled(members: Sequence[Asked], *, quiet: bool) -> list[dict[str, Any]]:
    """The status of every member once all have applied as much as the first one had."""
    deadline = time.monotonic() + SETTLE_SECONDS
    while True:
        statuses = parallel_map(_status, members)
        same_cluster.different(members, statuses)
        revisions = {int(status["header"]["revision"]) for status in statuses}
        led = {int(status.get("leader", 0)) for status in statuses}
        if (len(revisions) == 1 or not quiet) and len(led) == 1 and 0 not in led:
            return statuses
        if time.monotonic() > deadline:
            seen = ", ".join(
                f"{member.name} {int(status['header']['revision'])}"
                for member, status in zip(members, statuses, strict=True)
            )
            raise RequorumError(f"the members do not come to one revision and one leader: {seen}")
        time.sleep(0.1)


def row_of(member: Asked) -> Row:
    """What a member says of itself now."""
    return _row(member, _status(member))


def _row(member: Asked, status: dict[str, Any]) -> Row:
    header = status["header"]
    return Row(
        member=member.name,
        endpoint=member.config.endpoint,
        id=f"{int(header['member_id']):x}",
        version=str(status.get("version", "")),
        db_size=int(status.get("dbSize", 0)),
        db_in_use=int(status.get("dbSizeInUse", 0)),
        leader=int(status.get("leader", 0)) == int(header["member_id"]),
        learner=bool(status.get("isLearner", False)),
        term=int(status.get("raftTerm", 0)),
        index=int(status.get("raftIndex", 0)),
        applied=int(status.get("raftAppliedIndex", 0)),
        revision=int(header["revision"]),
        errors=tuple(str(error) for error in status.get("errors") or ()),
    )


def _listed(member: Asked, status: dict[str, Any]) -> tuple[Peer, ...] | None:
    """The members that a member knows of; None from a learner, which may not be asked."""
    if status.get("isLearner"):
        return None
    try:
        return member_status.peers_of(ask(member, ["member", "list"]))
    except (AttributeError, KeyError, TypeError, ValueError) as err:
        raise RequorumError(f"{member.name}: its list of members cannot be read: {err!r}") from err


def _come_to_one(
    members: Sequence[Asked], first: list[dict[str, Any]]
) -> tuple[list[dict[str, Any]], tuple[Reason, ...]]:
    """While clients write: wait until every member has come to the revision that the furthest one was at, so that all can
    be compared there.

    Who has applied the entry that led to it and still is at a lower revision holds something else: raises RequorumError. Who
    has not applied it in time is behind: that is a warning.
    """
    furthest = max(first, key=lambda status: int(status["header"]["revision"]))
    wanted, entry = int(furthest["header"]["revision"]), int(furthest.get("raftAppliedIndex", 0))
    deadline, held = time.monotonic() + SETTLE_SECONDS, {member.name: 0 for member in members}
    statuses = first
    while True:
        low = [
            (member, status)
            for member, status in zip(members, statuses, strict=True)
            if int(status["header"]["revision"]) < wanted
        ]
        if not low:
            return statuses, ()
        for member, status in low:
            applied = int(status.get("raftAppliedIndex", 0))
            held[member.name] += entry > 0 and applied >= entry
            if held[member.name] >= LOOKS:
                seen = ", ".join(
                    f"{asked.name} {int(said['header']['revision'])}"
                    for asked, said in zip(members, first, strict=True)
                )
                raise Different(
                    f"the members differ: {member.name} has applied entry {applied} and is at revision "
                    f"{int(status['header']['revision'])}, others came to revision {wanted} with entry {entry} ({seen})",
                    hint=KEEP,
                )
        if time.monotonic() > deadline:
            return statuses, tuple(
                Reason(
                    code="member-behind",
                    subject=member.name,
                    text=f"{member.name} is behind: it has applied entry {int(status.get('raftAppliedIndex', 0))} of {entry}",
                )
                for member, status in low
            )
        time.sleep(0.3)
        statuses = parallel_map(_status, members)


def _equal_hash(members: Sequence[Asked], revision: int, size: int, *, as_newest: bool) -> tuple[str, int]:
    """The hash at one revision and the compact revision, the same on every member; waits only for compactions to
    become the same."""
    deadline = time.monotonic() + SETTLE_SECONDS
    while True:
        try:
            answers = parallel_map(partial(hash_at, revision=revision, size=size, as_newest=as_newest), members)
        except RequorumError as err:
            if as_newest or output.COMPACTED not in err.message:
                raise
            continue
        finally:
            as_newest = True
        hashes = {member.name: answer for member, answer in zip(members, answers, strict=True)}
        if len({compacted for _, compacted in hashes.values()}) == 1:
            break
        if time.monotonic() > deadline:
            seen = ", ".join(f"{name} {compacted}" for name, (_, compacted) in hashes.items())
            raise RequorumError(f"the members do not come to one compact revision: {seen}")
        time.sleep(0.2)
    digests = {digest for digest, _ in hashes.values()}
    if len(digests) > 1:
        seen = ", ".join(f"{name} {digest:x}" for name, (digest, _) in hashes.items())
        raise Different(
            f"the members differ: they hold different data at revision {revision}: {seen}",
            hint=f"{KEEP}; requorum rollback RUN puts back what was there before a recovery",
        )
    return f"{digests.pop():x}", answers[0][1]
