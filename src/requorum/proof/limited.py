"""Verify a started cluster as far as that is possible without root access: leader, IDs and revisions, but no hashes."""

import time
from collections.abc import Sequence

from requorum.errors import RequorumError
from requorum.evidence.model import DbEvidence, LiveEvidence, Unknown
from requorum.hosts.parallel import parallel_map
from requorum.proof import prove, same_cluster
from requorum.proof.prove import Proof, Row
from requorum.reasons import Reason, add_warnings
from requorum.survey import gather
from requorum.survey.member import health
from requorum.survey.member.endpoint import Denied, Endpoint

_State = tuple[LiveEvidence, DbEvidence | None]


def verify(members: Sequence[Endpoint], least_revision: int, denied: Denied) -> Proof:
    """Return a proof without a hash. Raises RequorumError unless all members serve one cluster at ``least_revision`` or later."""
    states = _caught_up(members, least_revision)
    same_cluster.different(
        members, [{"header": {"cluster_id": live.cluster_id, "member_id": live.member_id}} for live, _ in states]
    )
    alarms = tuple(sorted({alarm for _, db in states if db for alarm in db.alarms}))
    refusal = (
        f"an alarm is active ({', '.join(alarms)}), so etcd refuses writes: run `requorum maintain` with credentials"
    )
    proof = Proof(
        cluster_id=f"{states[0][0].cluster_id:x}",
        revision=min(live.revision for live, _ in states),
        hash="",
        rows=tuple(_row(member, *state) for member, state in zip(members, states, strict=True)),
        alarms=alarms,
        warnings=(),
        refuses_writes=refusal if alarms else "",
    )
    text = (
        f"the members' hashes and member lists were not compared: {denied.message}. Every started member has a leader and has "
        f"reached revision {proof.revision}. To compare them, run `requorum check` and {denied.hint}"
    )
    return add_warnings(proof, Reason(code="members-not-compared", text=text))


def _caught_up(members: Sequence[Endpoint], least_revision: int) -> list[_State]:
    """Wait until every member has a leader and the highest revision seen at first. Clients may be writing."""
    deadline, wanted = time.monotonic() + prove.SETTLE_SECONDS, 0
    while True:
        try:
            states = parallel_map(_state, members)
            wanted = wanted or max(least_revision, *(live.revision for live, _ in states))
            for member, (live, _) in zip(members, states, strict=True):
                if live.revision < wanted:
                    raise RequorumError(f"{member.name} is at revision {live.revision}, expected at least {wanted}")
        except RequorumError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.3)
        else:
            return states


def _state(member: Endpoint) -> _State:
    config = member.config
    seen = gather.read_dir(
        member.host,
        config.data_dir,
        member.host.name,
        wal_dir=config.wal_dir,
        in_full=False,
        config=config,
        binaries=member.tools,
    )
    if isinstance(seen.live, Unknown):
        raise RequorumError(f"{member.name}: {seen.live.unknown}")
    if not seen.live.leader or not seen.live.cluster_id:
        raise RequorumError(f"{member.name} has no leader, or its cluster ID cannot be read")
    return seen.live, seen.readable_db if seen.readable_db else None


def _row(member: Endpoint, live: LiveEvidence, db: DbEvidence | None) -> Row:
    leader = health.is_leader(member.host, member.config, lambda: member.tools)
    return Row(
        member=member.name,
        endpoint=member.config.endpoint,
        id=f"{live.member_id:x}",
        version=live.version,
        db_size=db.file_size if db else 0,
        leader=leader is True,
        learner=live.learner,
        term=live.raft_term or (db.term if db else 0),
        index=live.raft_index,
        applied=live.applied_index,
        revision=live.revision,
        errors=(*live.errors, *(["leadership unknown"] if isinstance(leader, Unknown) else [])),
    )
