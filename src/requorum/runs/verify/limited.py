"""Verify a started cluster without etcd's root role. This checks the leader, IDs and revisions, but not hashes."""

from collections.abc import Sequence

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.base.runtime.polling import attempts
from requorum.hosts.parallel import parallel_map
from requorum.runs.verify import prove, same_cluster
from requorum.runs.verify.prove import EndpointStatus, Proof
from requorum.survey.evidence.model import DbEvidence, LiveEvidence, Unknown
from requorum.survey.member import health, reading
from requorum.survey.member.endpoint import Denied, Endpoint

_State = tuple[LiveEvidence, DbEvidence | None]


def verify(members: Sequence[Endpoint], min_revision: int, denied: Denied) -> Proof:
    """Verify the cluster without comparing hashes.

    Raises RequorumError unless all members serve the same cluster at ``min_revision`` or later.
    """
    states = _wait_for_revision(members, min_revision)
    same_cluster.check_ids(
        members, [{"header": {"cluster_id": status.cluster_id, "member_id": status.member_id}} for status, _ in states]
    )
    alarms = tuple(sorted({alarm for _, db in states if db for alarm in db.alarms}))
    refusal = (
        f"etcd rejects writes because an alarm is active ({', '.join(alarms)}); run `requorum maintain` with "
        "credentials"
    )
    proof = Proof(
        cluster_id=f"{states[0][0].cluster_id:x}",
        revision=min(status.revision for status, _ in states),
        hash="",
        rows=tuple(_status_row(member, *state) for member, state in zip(members, states, strict=True)),
        alarms=alarms,
        warnings=(),
        refuses_writes=refusal if alarms else "",
    )
    text = (
        f"the members' hashes and member lists were not compared: {denied.message}. Every started member has a "
        f"leader and has reached revision {proof.revision}. To complete the verification, run `requorum check` "
        "and "
    )
    return add_warnings(proof, Reason(code="members-not-compared", text=text + denied.advice))


def _wait_for_revision(members: Sequence[Endpoint], min_revision: int) -> list[_State]:
    """Wait until every member has a leader and has reached a target revision.

    The target is the highest revision in the first poll, or ``min_revision`` if that is higher. The target then stays
    fixed, because the members might never catch up with a moving target while clients are writing.
    """
    target = 0
    for _ in attempts(prove.SETTLE_SECONDS, 0.3):
        try:
            states = parallel_map(_read_state, members)
            target = target or max(min_revision, *(status.revision for status, _ in states))
            for member, (status, _) in zip(members, states, strict=True):
                if status.revision < target:
                    raise RequorumError(f"{member.name} is at revision {status.revision}, expected at least {target}")
        except RequorumError as err:
            failure = err
        else:
            return states
    raise failure


def _read_state(member: Endpoint) -> _State:
    config = member.config
    evidence = reading.read_dir(
        member.host,
        config.data_dir,
        member.host.name,
        wal_dir=config.wal_dir,
        in_full=False,
        config=config,
        binaries=member.binaries,
    )
    if isinstance(evidence.live, Unknown):
        raise RequorumError(f"{member.name}: {evidence.live.unknown}")
    if not evidence.live.leader or not evidence.live.cluster_id:
        raise RequorumError(f"{member.name} has no leader, or its cluster ID cannot be read")
    return evidence.live, evidence.readable_db


def _status_row(member: Endpoint, status: LiveEvidence, db: DbEvidence | None) -> EndpointStatus:
    leader = health.is_leader(member.host, member.config, lambda: member.binaries)
    return EndpointStatus(
        member=member.name,
        endpoint=member.config.endpoint,
        id=f"{status.member_id:x}",
        version=status.version,
        db_size=db.file_size if db else 0,
        leader=leader is True,
        learner=status.learner,
        term=status.raft_term or (db.term if db else 0),
        index=status.raft_index,
        applied=status.applied_index,
        revision=status.revision,
        errors=(*status.errors, *(["leadership unknown"] if isinstance(leader, Unknown) else [])),
    )
