"""Room in the db again: a cluster that has used up its quota refuses every write until somebody makes room, and says so.

What frees room without taking anything that is served goes first: the history is compacted, and each db is defragmented. Only
where that is not enough the quota is raised, in the member's own configuration.
"""

import time
from collections.abc import Sequence
from pathlib import Path

from requorum.deployments import kinds, probes
from requorum.errors import RequorumError
from requorum.etcd import output
from requorum.hosts.system import processes
from requorum.procedures import configuration
from requorum.procedures.model import PlanMember
from requorum.proof import alarms, prove
from requorum.proof.prove import Asked, Proof, Row
from requorum.reasons import Reason
from requorum.run.support.context import Context, folders_of

FULL = 0.9
"""A db that fills more of its quota than this would soon raise the alarm again."""
SPARE = 2
"""So many times its db's size is a quota that had to be raised."""
DEFRAG_SECONDS = 1800.0
AGAIN_SECONDS = 180.0
LEASE_SECONDS = 5
_MIB = 1 << 20


def make(context: Context, members: Sequence[Asked], proof: Proof) -> tuple[Reason, ...]:
    """Make room where a NOSPACE alarm stands, take the alarm away, and see that a write is taken. Returns what was done, as
    warnings; nothing where no such alarm stands, CORRUPT stands with it, or no room can be made.

    Where a member is replaced clients use the others meanwhile: their history stays, and they are not restarted.
    """
    if proof.alarms != (alarms.NOSPACE,) and not _comes(context, proof):
        return ()
    asked = {asked.name: asked for asked in members}
    speaker = next(asked[row.member] for row in proof.rows if not row.learner)
    done = []
    if full := _full(context, proof.rows):
        if context.plan.kind != "replace member":
            last = proof.revision - 1  # some versions give no hash at the very revision to which they are compacted
            compact(speaker, last)
            done.append(f"its history up to revision {last} was compacted")
        after = [_defragmented(context, asked[row.member], row) for row in full]
        done += [
            f"{row.member}'s db was defragmented from {old.db_size // _MIB} to {row.db_size // _MIB} MiB"
            for old, row in zip(full, after, strict=True)
        ]
        for row in _full(context, after):
            if context.plan.lost or (context.plan.adds_member and row.member != context.plan.replaced.name):
                return ()
            quota = -(-SPARE * row.db_size // _MIB) * _MIB
            _raise_quota(context, asked[row.member], quota)
            done.append(
                f"{row.member}'s quota-backend-bytes was raised to {quota}: write that where its configuration is kept"
            )
    disarm(speaker)
    how = f" ({'; '.join(done)})" if done else ""
    return (
        Reason(
            code="quota-freed",
            text=f"a db had used up its quota, and etcd refused every write; it takes writes again{how}: find out what filled it",
        ),
    )


def disarm(speaker: Asked) -> None:
    """Take every alarm away; raises RequorumError unless a write is taken then."""
    _ctl(speaker, "alarm", "disarm")
    # A lease goes through the log and the quota as any write does, and leaves no key and no revision behind.
    _ctl(speaker, "lease", "grant", str(LEASE_SECONDS))


def _comes(context: Context, proof: Proof) -> bool:
    """Whether the alarm is about to be raised: a new member has replayed more than its quota, and tells the others a moment
    later (quotaApplierV3 in apply.go)."""
    new = [row for row in proof.rows if context.plan.adds_member and row.member == context.plan.replaced.name]
    return not proof.alarms and bool(_full(context, new, share=1.0))


def _full(context: Context, rows: Sequence[Row], share: float = FULL) -> list[Row]:
    """The members whose db fills this share of the quota that they run with. A quota below 0 is none (quota.go)."""
    full = []
    for row in rows:
        member = context.plan.member(row.member)
        quota = kinds.of(member.deployment).read_config(context.host(member), member.deployment).quota
        if 0 < quota * share <= row.db_size:
            full.append(row)
    return full


def compact(speaker: Asked, revision: int) -> None:
    """Delete the history before a revision, and wait until this member has."""
    try:
        _ctl(speaker, "compact", "--physical", str(revision), seconds=DEFRAG_SECONDS)
    except RequorumError as err:
        if output.COMPACTED not in err.message:  # by an earlier try
            raise


def _defragmented(context: Context, member: Asked, row: Row) -> Row:
    """Its state after that; a learner is not let."""
    if not row.learner:
        with probes.defragmenting(member.host, context.plan.member(member.name).deployment):
            _ctl(member, "defrag", seconds=DEFRAG_SECONDS)
    return prove.row_of(member)


def _raise_quota(context: Context, asked: Asked, quota: int) -> None:
    """Restart a member with a larger quota in its configuration. The configuration changes first: whoever starts the member in
    between starts it with the new one."""
    member = context.plan.member(asked.name)
    kind, host, run = kinds.of(member.deployment), context.host(member), context.plan.run
    before = _pids(context, member)
    changes = {**configuration.settings(context.plan, member), "quota-backend-bytes": str(quota)}
    kind.lift(host, member.deployment, run, changes, {})
    if kind.STARTS_AT_ONCE:
        _wait_for_another(context, member, before)
    else:
        kind.stop(host, member.deployment, folders_of(member))
        kind.start(host, member.deployment, Path(context.tools(member).etcd))
    prove.wait_healthy(asked, context.dead)


def _pids(context: Context, member: PlanMember) -> set[int]:
    return {holder.pid for holder in context.host(member).call(processes.holders_of, folders_of(member))}


def _wait_for_another(context: Context, member: PlanMember, before: set[int]) -> None:
    """Wait until a supervisor that watches the configuration has started the member anew."""
    deadline = time.monotonic() + AGAIN_SECONDS
    while not (now := _pids(context, member)) or now & before:
        if time.monotonic() > deadline:
            raise RequorumError(
                f"{member.name} was not started again with its larger quota in {AGAIN_SECONDS:.0f} s",
                hint="look at kubelet's log, then resume",
            )
        time.sleep(0.5)


def _ctl(member: Asked, *words: str, seconds: float = prove.CALL_SECONDS) -> None:
    hint = "the cluster refuses writes until its NOSPACE alarm is gone; a resume tries again"
    prove.tell(member, *words, seconds=seconds, hint=hint)
