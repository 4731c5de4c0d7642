"""Check each member separately for every write that was acknowledged to a client.

A request without a response may or may not have been applied, and both outcomes are valid. An acknowledged write is
lost if the member's history lacks it at the acknowledged revision. If the history was compacted, a write is lost if the
key's final state predates the write.
"""

import ssl
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from requorum.features.rehearsal.gateway import Compacted, Gateway, KeyValue
from requorum.features.rehearsal.load import DELETE, KEY_PREFIX, PUT, Operation


@dataclass(frozen=True, slots=True, kw_only=True)
class Audit:
    """The result of comparing the members' data with the writes that clients sent.

    - ``lost``: acknowledged writes that at least one member lacks.
    - ``wrong``: consistency violations, such as unknown values, differing members, or writes of failed transactions.
    - ``with_history``: whether every member's full history was available.
    - ``surfaced``: the number of unacknowledged writes in the final state.
    """

    acknowledged: int
    lost: tuple[Operation, ...]
    wrong: tuple[str, ...]
    with_history: bool
    surfaced: int


def audit(operations: Sequence[Operation], members: Mapping[str, str], context: ssl.SSLContext | None = None) -> Audit:
    """Compare ``operations`` with each member's data, using serializable reads. ``members`` maps names to client URLs."""
    acknowledged = [operation for operation in operations if operation.acknowledged]
    lost: set[Operation] = set()
    violations: list[str] = []
    states: dict[str, dict[str, KeyValue]] = {}
    with_history, surfaced = True, 0
    for name, url in members.items():
        gateway = Gateway(url, timeout=30, context=context)
        try:
            state = {kv.key: kv for kv in gateway.read_all() if kv.key.startswith(KEY_PREFIX)}
            revision = gateway.revision()
            missing, member_violations, surfaced = _check_final_state(operations, state)
            lost |= missing
            violations += [f"{name}: {text}" for text in member_violations]
            try:
                lost |= (
                    _missing_from_history(acknowledged, gateway.history(1, revision))
                    if revision > 1
                    else set(acknowledged)
                )
            except Compacted:
                with_history = False
        finally:
            gateway.close()
        states[name] = state
    first = next(iter(states.values()), {})
    violations += [f"{name} differs from {next(iter(states))}" for name, state in states.items() if state != first]
    return Audit(
        acknowledged=len(acknowledged),
        lost=tuple(sorted(lost, key=lambda operation: operation.revision)),
        wrong=tuple(violations),
        with_history=with_history,
        surfaced=surfaced,
    )


def _check_final_state(
    operations: Sequence[Operation], state: Mapping[str, KeyValue]
) -> tuple[set[Operation], list[str], int]:
    """Check a member's final data. Return (lost writes, consistency violations, number of unacknowledged writes found)."""
    acknowledged: dict[str, list[Operation]] = defaultdict(list)
    unacknowledged: dict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        if operation.acknowledged:
            acknowledged[operation.key].append(operation)
        elif operation.revision == 0 and operation.key:
            unacknowledged[operation.key].append(operation)
    lost: set[Operation] = set()
    violations: list[str] = []
    surfaced = 0
    for key in acknowledged.keys() | unacknowledged.keys():
        acked = sorted(acknowledged[key], key=lambda operation: operation.revision)
        uncertain = unacknowledged[key]
        stored = state.get(key)
        if stored is None:
            if not any(operation.kind == DELETE for operation in uncertain):
                lost |= set(_puts_after_last_delete(acked))
            continue
        match = next(
            (operation for operation in acked if operation.kind == PUT and operation.revision == stored.mod_revision),
            None,
        )
        if match is not None:
            if (match.value, match.lease) != (stored.value, stored.lease):
                violations.append(f"{key} at revision {stored.mod_revision} differs from what the client wrote")
            lost |= {operation for operation in acked if operation.revision > stored.mod_revision}
        elif any(operation.kind == PUT and operation.value == stored.value for operation in uncertain):
            surfaced += 1
            lost |= {operation for operation in acked if operation.revision > stored.mod_revision}
        else:
            violations.append(
                f"{key} was modified at revision {stored.mod_revision}, but no client write matches that change"
            )
    violations += [
        f"{key} exists, but no client wrote it" for key in state.keys() - acknowledged.keys() - unacknowledged.keys()
    ]
    return lost, violations, surfaced


def _puts_after_last_delete(acked: Sequence[Operation]) -> list[Operation]:
    """Return the acknowledged puts of one key that follow its last acknowledged delete."""
    puts: list[Operation] = []
    for operation in acked:
        puts = [] if operation.kind == DELETE else [*puts, operation]
    return puts


def _missing_from_history(acknowledged: Iterable[Operation], events: Iterable[tuple[bool, KeyValue]]) -> set[Operation]:
    """Return the acknowledged writes that are missing from a member's watch ``events``."""
    recorded = {(kv.mod_revision, kv.key): (deleted, kv) for deleted, kv in events}
    lost = set()
    for operation in acknowledged:
        deleted, kv = recorded.get((operation.revision, operation.key), (None, None))
        if (
            kv is None
            or deleted != (operation.kind == DELETE)
            or (operation.kind == PUT and kv.value != operation.value)
        ):
            lost.add(operation)
    return lost
