"""Verify that a started cluster matches its plan.

``etcdctl endpoint health`` is not enough, because diverged members and separate single-member clusters all pass it. The
members must have distinct IDs, list each other, and agree on the cluster ID, leader, revision and hash. A hash mismatch
at the same revision is final and is never retried.
"""

import contextlib
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import HasWarnings, Reason, add_warnings, with_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.polling import attempts
from requorum.base.shell import shellwords
from requorum.deployments.config import MemberConfig
from requorum.etcd import output
from requorum.hosts import batching
from requorum.hosts.parallel import in_background, parallel_map
from requorum.hosts.system import commands, net, waiting
from requorum.hosts.timeouts import timeout_for_size
from requorum.runs.verify import alarms, peer_urls, same_cluster
from requorum.survey.evidence.model import Peer, Unknown
from requorum.survey.member import endpoint, health
from requorum.survey.member import status as member_status
from requorum.survey.member.endpoint import Denied, Endpoint

HEALTH_SECONDS = 180.0
SETTLE_SECONDS = 30.0
GRACE_SECONDS = 1.0
CALL_SECONDS = endpoint.CALL_SECONDS
MISMATCH_POLLS = 4
"""The number of polls that must show a revision mismatch before it is reported.

One poll can mislead, because etcd does not read the revision and the applied index atomically.
"""
KEEP_DISKS_HINT = "do not modify any disk or replace any member until you know which member has the correct data"


@dataclass(frozen=True, slots=True, kw_only=True)
class EndpointStatus:
    """One member's status, as reported by ``etcdctl endpoint status``. Sizes are in bytes."""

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
class Proof(HasWarnings):
    """The result of verifying a running cluster.

    - ``hash``: the hash that the members share at ``revision``, or empty if they differ or deny access.
    - ``warnings``: problems that the operator still needs to fix.
    - ``notes``: other information, such as conditions that could hinder the restart of Kubernetes.
    - ``refuses_writes``: why etcd rejects writes and how to fix it, or empty if no alarm is active.
    - ``compacted``: the compact revision, if greater than 0.
    """

    schema: Literal["requorum/Proof/v1"] = "requorum/Proof/v1"
    cluster_id: str
    revision: int
    hash: str
    rows: tuple[EndpointStatus, ...]
    alarms: tuple[str, ...]
    warnings: tuple[str, ...]
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()
    refuses_writes: str = ""
    compacted: int = 0


class NotHealthy(RequorumError):
    """A running member did not become healthy before the timeout."""


class DataMismatch(RequorumError):
    """Members of the same cluster serve different data."""


ExitReason = Callable[[MemberConfig], str]
"""A callback that returns why a member can no longer become healthy, or an empty string if it still can."""


def verify_cluster(
    members: Sequence[Endpoint],
    min_revision: int,
    exit_reason: ExitReason,
    *,
    quiet: bool = True,
    joining_later: Collection[int] = (),
) -> Proof:
    """Wait until every member is healthy, then :func:`compare` them. Raises RequorumError at the first problem."""
    wait_all_healthy(members, exit_reason)
    return compare(members, min_revision, quiet=quiet, joining_later=joining_later)


def wait_all_healthy(members: Sequence[Endpoint], exit_reason: ExitReason) -> None:
    """Wait until every member is healthy. Raises RequorumError for the first that is not."""
    parallel_map(lambda member: wait_healthy(member, exit_reason), members)


def compare(
    members: Sequence[Endpoint],
    min_revision: int = 0,
    *,
    quiet: bool = False,
    joining_later: Collection[int] = (),
    try_latest: bool = False,
) -> Proof:
    """Check that serving members agree on cluster, revision and hash. Raises RequorumError at the first mismatch.

    - ``quiet``: whether clients are stopped, so that all revisions must become equal. Otherwise the members are
      compared at a revision that all have reached.
    - ``joining_later``: the IDs of members that join after this check, and so are not reported as missing.
    - ``try_latest``: whether to try hashing the latest revision first (see :func:`hash_at`). If clients are writing,
      this makes etcd hash each db twice.
    """
    all_members, members = members, queryable_members(members)
    skipped = [member.name for member in all_members if member not in members]
    statuses = _wait_for_agreement(members, quiet=quiet)
    member_lists = parallel_map(lambda pair: _member_list(*pair), zip(members, statuses, strict=True))
    same_cluster.check_membership(members, statuses, member_lists)
    joining_later = [
        *joining_later,
        *(peer.id for listed in member_lists for peer in listed or () if peer.name in skipped),
    ]
    lag_warnings: tuple[Reason, ...] = ()
    if not quiet:
        statuses, lag_warnings = _wait_for_revision(members, statuses)
    rows = tuple(_parse_status(member, status) for member, status in zip(members, statuses, strict=True))
    revision = min(row.revision for row in rows)
    if revision < min_revision:
        lowest = next(row for row in rows if row.revision == revision)
        raise RequorumError(f"{lowest.member} is at revision {revision}, expected at least {min_revision}")
    # learners do not serve hashkv
    voting = [member for member, row in zip(members, rows, strict=True) if not row.learner]
    with (
        in_background(lambda: peer_urls.unreachable_warnings(members)) as unreachable,
        in_background(lambda: etcdctl_json(voting[0], ["alarm", "list"])) as listed_alarms,
    ):
        digest, compacted = _common_hash(voting, revision, max(row.db_size for row in rows), try_latest=try_latest)
    active_alarms = alarms.parse(listed_alarms.result())
    names = {peer.id: peer.name for listed in member_lists for peer in listed or ()}
    etcdctl = shellwords.join(["etcdctl", *voting[0].flags])
    proof = Proof(
        cluster_id=f"{int(statuses[0]['header']['cluster_id']):x}",
        revision=revision,
        hash=digest,
        compacted=compacted,
        rows=rows,
        alarms=tuple(sorted({alarm.kind for alarm in active_alarms})),
        warnings=(),
        notes=tuple(f"{name} was not compared, because a learner does not accept password logins" for name in skipped),
        refuses_writes=alarms.explain(active_alarms, names, etcdctl, revision - 1),
    )
    return with_warnings(
        proof,
        (
            *lag_warnings,
            *same_cluster.not_serving_warning(statuses, member_lists, joining_later),
            *same_cluster.peer_url_warnings(members, statuses, member_lists),
            *unreachable.result(),
        ),
    )


def queryable_members(members: Sequence[Endpoint]) -> list[Endpoint]:
    """Return the members whose status can be queried.

    Learners are omitted if the query requires a password login, which learners do not support.
    """
    return [
        member
        for member, inaccessible in zip(members, parallel_map(_is_inaccessible_learner, members), strict=True)
        if not inaccessible
    ]


def _is_inaccessible_learner(member: Endpoint) -> bool:
    if member.host.credentials and member.host.credentials.password:
        try:
            _query_status(member, log_in=False)
        except Denied:
            return output.NOT_FOR_LEARNER in health.read_fault(member)
    return False


def mismatch_result(members: Sequence[Endpoint], reason: str) -> Proof:
    """Return a verification result that reports a data mismatch as a warning, for runs that cannot be rolled back."""
    statuses = parallel_map(_query_status, members)
    rows = tuple(_parse_status(member, status) for member, status in zip(members, statuses, strict=True))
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
        Reason(code="members-differ", text=reason),
    )


def etcdctl_json(
    member: Endpoint, arguments: Sequence[str], seconds: float = CALL_SECONDS, *, log_in: bool = True
) -> Any:
    """Run etcdctl against a member and return its parsed JSON output. Raises RequorumError on failure."""
    try:
        return member.json(arguments, seconds, log_in=log_in)
    except commands.ProgramError as err:
        raise RequorumError(f"the request to {member.name} failed: {commands.last_line(err.detail) or err}") from err


def etcdctl_text(member: Endpoint, *arguments: str, seconds: float = CALL_SECONDS, hint: str = "") -> str:
    """Run etcdctl against a member and return its text output. Raises RequorumError on failure."""
    try:
        return member.text(arguments, seconds)
    except commands.ProgramError as err:
        detail = commands.last_line(err.detail) or err
        raise RequorumError(f"{member.name}: etcdctl {shellwords.join(arguments)}: {detail}", hint=hint) from err


def _query_status(member: Endpoint, *, log_in: bool = True) -> dict[str, Any]:
    response = etcdctl_json(member, ["endpoint", "status"], log_in=log_in)
    try:
        status: dict[str, Any] = response[0]["Status"]
        int(status["header"]["revision"])
    except (KeyError, IndexError, TypeError) as err:
        raise RequorumError(f"{member.name}: cannot parse the endpoint status: {response!r}") from err
    return status


def hash_at(member: Endpoint, revision: int, size: int, *, try_latest: bool = False) -> tuple[int, int]:
    """Return the member's KV hash at ``revision``, and the member's compact revision.

    - ``size``: the db size in bytes, which determines the timeout.
    - ``try_latest``: whether to hash the latest revision first, and use that hash if the member is at ``revision``.

    ``try_latest`` matters when ``revision`` equals the compact revision. If that revision is passed to ``--rev``, older
    etcd versions may reject the request, and newer ones may return a stale hash until they are restarted.
    """
    response = etcdctl_json(
        member, ["endpoint", "hashkv", f"--rev={0 if try_latest else revision}"], timeout_for_size(size)
    )
    try:
        body = response[0]["HashKV"]
        if try_latest and int(body["header"]["revision"]) != revision:
            return hash_at(member, revision, size)
        return int(body["hash"]), int(body.get("compact_revision", 0))
    except (KeyError, IndexError, TypeError, ValueError) as err:
        raise RequorumError(f"{member.name}: cannot parse the hashkv response: {response!r}") from err


def wait_healthy(member: Endpoint, exit_reason: ExitReason, seconds: float = HEALTH_SECONDS) -> None:
    """Wait until the member serves a linearizable read. A learner cannot serve one, so it only needs a leader.

    Raises NotHealthy after ``seconds``, or RequorumError as soon as the member's process has exited.
    """
    started = time.monotonic()
    config, host = member.config, member.host

    def ask() -> tuple[health.Health, str]:
        if host.has_python and config.endpoint.startswith("http"):
            batching.later(host, waiting.wait_for_port, config.endpoint, waiting.TURN_SECONDS)
        probe = health.check(host, config, lambda: member.binaries, usually=True)
        return probe, probe.reason or health.read_fault(member)

    for _ in attempts(seconds, 0.1 if host.has_python else 0.3):
        probe, reason = batching.pipelined(host, ask)
        if not probe.serving and time.monotonic() > started + GRACE_SECONDS and (cause := exit_reason(config)):
            raise RequorumError(f"{member.name} is not running: {cause}", hint="fix that cause, then resume the run")
        if not reason or (host.call(net.probe_port, config.endpoint) and _serves_despite_health(member)):
            return
    raise NotHealthy(
        f"{member.name} ({config.endpoint}) is not healthy after {seconds:.0f} s: {reason}",
        hint="check the member's server log, then run the command shown below to continue",
    )


def _serves_despite_health(member: Endpoint) -> bool:
    """Return whether the member is serving even though its /health endpoint reports a failure.

    A learner always fails /health, because it cannot serve a linearizable read. On etcd 3.5.1, /health also fails if
    two alarms of the same type are active, even if the request excludes that type.
    """
    with contextlib.suppress(RequorumError):
        try:
            status = _query_status(member, log_in=False)
        except Denied:
            fault = health.read_fault(member)
            if output.NOT_FOR_LEARNER not in fault:
                return not fault
            measured = health.read_metrics(member.host, member.config)
            return isinstance(measured, Unknown) or measured.has_leader  # later reported as not compared
        learner, alarmed = bool(status.get("isLearner")), bool(status.get("errors"))
        return bool(status.get("leader")) and (learner or (alarmed and not health.read_fault(member)))
    return False


def _wait_for_agreement(members: Sequence[Endpoint], *, quiet: bool) -> list[dict[str, Any]]:
    """Wait until the members agree on a leader and, if ``quiet``, on the revision. Return their statuses."""
    for _ in attempts(SETTLE_SECONDS, 0.1):
        statuses = parallel_map(_query_status, members)
        same_cluster.check_ids(members, statuses)
        revisions = {int(status["header"]["revision"]) for status in statuses}
        leaders = {int(status.get("leader", 0)) for status in statuses}
        if (len(revisions) == 1 or not quiet) and len(leaders) == 1 and 0 not in leaders:
            return statuses
    details = ", ".join(
        f"{member.name} {int(status['header']['revision'])}" for member, status in zip(members, statuses, strict=True)
    )
    raise RequorumError(f"timed out waiting for the members to agree on a revision and a leader (revisions: {details})")


def endpoint_status(member: Endpoint) -> EndpointStatus:
    """Query the member and return its current status."""
    return _parse_status(member, _query_status(member))


def _parse_status(member: Endpoint, status: dict[str, Any]) -> EndpointStatus:
    header = status["header"]
    return EndpointStatus(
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


def _member_list(member: Endpoint, status: dict[str, Any]) -> tuple[Peer, ...] | None:
    """Return the member list as this member sees it, or None for a learner, which does not serve that request."""
    if status.get("isLearner"):
        return None
    try:
        return member_status.peers_of(etcdctl_json(member, ["member", "list"]))
    except (AttributeError, KeyError, TypeError, ValueError) as err:
        raise RequorumError(f"{member.name}: cannot parse the member list: {err!r}") from err


def _wait_for_revision(
    members: Sequence[Endpoint], initial: list[dict[str, Any]]
) -> tuple[list[dict[str, Any]], tuple[Reason, ...]]:
    """Wait until every member reaches the highest revision in the ``initial`` statuses, while clients keep writing.

    Return the latest statuses and a warning for each member that still lags at the timeout. Raises DataMismatch if a
    member has applied enough raft entries to reach that revision but reports a lower revision.
    """
    furthest = max(initial, key=lambda status: int(status["header"]["revision"]))
    target, entry = int(furthest["header"]["revision"]), int(furthest.get("raftAppliedIndex", 0))
    mismatches = {member.name: 0 for member in members}
    for poll, _ in enumerate(attempts(SETTLE_SECONDS, 0.3)):
        statuses = parallel_map(_query_status, members) if poll else initial
        lagging = [
            (member, status)
            for member, status in zip(members, statuses, strict=True)
            if int(status["header"]["revision"]) < target
        ]
        if not lagging:
            return statuses, ()
        for member, status in lagging:
            applied = int(status.get("raftAppliedIndex", 0))
            mismatches[member.name] += entry > 0 and applied >= entry
            if mismatches[member.name] >= MISMATCH_POLLS:
                details = ", ".join(
                    f"{other.name} {int(other_status['header']['revision'])}"
                    for other, other_status in zip(members, initial, strict=True)
                )
                raise DataMismatch(
                    f"the members have different data: {member.name} is at revision "
                    f"{int(status['header']['revision'])} after entry {applied}, but another member had already "
                    f"reached revision {target} by entry {entry} (revision of each member: {details})",
                    hint=KEEP_DISKS_HINT,
                )
    return statuses, tuple(
        Reason(
            code="member-behind",
            subject=member.name,
            text=f"{member.name} is lagging: its applied index is {int(status.get('raftAppliedIndex', 0))}, but "
            f"another member has reached {entry}",
        )
        for member, status in lagging
    )


def _common_hash(members: Sequence[Endpoint], revision: int, size: int, *, try_latest: bool) -> tuple[str, int]:
    """Wait until all members have the same compact revision, and return (KV hash at ``revision``, compact revision).

    Raises DataMismatch, without retrying, if the members' hashes differ.
    """
    for _ in attempts(SETTLE_SECONDS, 0.2):
        try:
            responses = parallel_map(partial(hash_at, revision=revision, size=size, try_latest=try_latest), members)
        except RequorumError as err:
            if try_latest or output.COMPACTED not in err.message:
                raise
            responses = parallel_map(partial(hash_at, revision=revision, size=size, try_latest=True), members)
        try_latest = True
        hashes = {member.name: response for member, response in zip(members, responses, strict=True)}
        if len({compacted for _, compacted in hashes.values()}) == 1:
            break
    else:
        details = ", ".join(f"{name} {compacted}" for name, (_, compacted) in hashes.items())
        raise RequorumError(f"timed out waiting for the members to reach the same compact revision: {details}")
    digests = {digest for digest, _ in hashes.values()}
    if len(digests) > 1:
        details = ", ".join(f"{name} {digest:x}" for name, (digest, _) in hashes.items())
        raise DataMismatch(
            f"the members have different data at revision {revision} (hashes: {details})",
            hint=Hint(f"{KEEP_DISKS_HINT}; to undo a recovery, run ", suggest("rollback", "RUN").with_blank("RUN")),
        )
    return f"{digests.pop():x}", responses[0][1]
