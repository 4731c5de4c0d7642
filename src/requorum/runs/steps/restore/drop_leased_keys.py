"""Delete the leased keys that would go back to a former holder, through committed entries in each staged WAL.

etcd serves clients only after it has published itself through raft, and that entry follows these. The db is not
changed, so it still matches the verified snapshot, and a later replay of the WAL onto that snapshot repeats the deletion.

Members with different entries at one index would diverge. So one step writes every member's WAL, and a resumed run
writes them all again until data is moved.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import Line, comment
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.protowire import bytes_field, int_field
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files
from requorum.plans.model import Plan, PlanMember, dir_pairs
from requorum.runs.state.journal import Journal
from requorum.runs.steps.restore import stage
from requorum.runs.support import mirrors
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.runs.workbench import restore
from requorum.survey.readers import leased_keys
from requorum.survey.readers.leased_keys import Held
from requorum.survey.readers.source_state import State

KEYS_PER_WRITE = 1000
"""The number of deletions in one transaction, which keeps its entry small."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dropped:
    """The number of keys that etcd deletes when it starts, and the number of revisions that this adds."""

    keys: int = 0
    revisions: int = 0


def runbook_lines(_plan: Plan, _: None) -> tuple[Line, ...]:
    return (
        comment("add the deletion of the leased keys to each new WAL; etcd has no tool for this step"),
        comment("in a manual recovery, keep the clients stopped until you have deleted those keys with etcdctl"),
    )


def do(context: Context, _: None) -> Dropped:
    """Write each member's staged WAL again, with the deletions."""
    plan = context.plan
    held: tuple[Held, ...] = ()
    auth_revision, holders, in_use = 0, set[str](), set[int]()
    if plan.leased_keys:  # otherwise no write is lost, so every key has its last holder
        held, in_use, auth_revision = _read_staged_db(context)
        holders = set(plan.leased_keys.holders)
    keys = sorted(item.key for item in held if item.holder not in holders)
    # A client that renews an emptied lease must learn that its keys are gone. Revoking that lease adds no revision.
    in_use |= {item.lease for item in held if item.holder in holders}
    emptied = {item.lease for item in held} - in_use
    deletions = [_deletion(keys[start : start + KEYS_PER_WRITE]) for start in range(0, len(keys), KEYS_PER_WRITE)]
    bodies = [*deletions, *map(_revocation, sorted(emptied))]
    requests = tuple(_header(auth_revision) + body for body in bodies)
    parallel_map(lambda member: _write_wal(context, member, requests), plan.started)
    return Dropped(keys=len(keys), revisions=len(deletions))


def dropped_in(journal: Journal) -> Dropped:
    """Return what the run drops, which is nothing unless this step has completed."""
    return STEP.result_in(journal) or Dropped()


def _read_staged_db(context: Context) -> tuple[tuple[Held, ...], set[int], int]:
    """Return the leased keys, Kubernetes' leases and the auth revision of the db that every member has by now."""
    member = min(context.plan.started, key=lambda member: member.host in context.plan.without_python)
    db = str(stage.restored_db(context, member))
    host = mirrors.reader(context, member.host, files=[db])
    try:
        held = host.call(leased_keys.read, State(db=db))
        in_use = host.call(leased_keys.read_kubernetes_leases, db) if held else ()
        return held, set(in_use), host.call(leased_keys.read_auth_revision, db)
    except EtcdFileError as err:
        raise RequorumError(
            f"{member.name}: cannot read the leased keys of the restored db: {err}",
            hint=Hint("check the host's disk, then run ", suggest("resume", context.plan.run).blocked()),
        ) from err


def _write_wal(context: Context, member: PlanMember, requests: tuple[bytes, ...]) -> None:
    host, wal_dir = context.host(member), Path(dir_pairs(member, context.plan.run, "new")[0].kept)
    host.call(files.remove_created, wal_dir)
    host.call(restore.write_wal, wal_dir, stage.cluster_of(context.plan), member.config.name, requests)
    stage.chown_and_sync(context, member)


# The fields of an InternalRaftRequest (etcd's raft_internal.proto and rpc.proto)


def _header(auth_revision: int) -> bytes:
    """Return a header with the request ID 0, because a survey dates and identifies a WAL by etcd's own IDs."""
    sender = bytes_field(2, b"root") + int_field(3, auth_revision) if auth_revision else b""
    return bytes_field(100, int_field(1, 0) + sender)


def _deletion(keys: Sequence[bytes]) -> bytes:
    # txn {success {request_delete_range {key}}}
    return bytes_field(6, b"".join(bytes_field(2, bytes_field(3, bytes_field(1, key))) for key in keys))


def _revocation(lease: int) -> bytes:
    return bytes_field(9, int_field(1, lease % (1 << 64)))


STEP = StepType(
    kind="drop leased keys",
    description="makes etcd delete the leased keys that would go back to a former holder, before it serves clients",
    runbook_lines=runbook_lines,
    do=do,
    result=Dropped,
    repeat="until data is moved",
)
