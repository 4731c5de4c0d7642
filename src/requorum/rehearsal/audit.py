"""The audit: every write that a client saw acknowledged, looked for on every member by itself.

An operation that was not answered may have happened or not; both are right. A write is lost when the member's history
lacks it at the revision that the client was told or, where the history was compacted, when the final state is older.
"""

import ssl
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from requorum.rehearsal.gateway import Compacted, Gateway, Stored
from requorum.rehearsal.load import DELETE, KEYS, PUT, Operation


@dataclass(frozen=True, slots=True, kw_only=True)
class Audit:
    """What was found. ``lost`` are acknowledged writes that some member lacks; ``wrong`` is anything that must never
    be: foreign values, members that differ, writes whose guard had failed."""

    acknowledged: int
    lost: tuple[Operation, ...]
    wrong: tuple[str, ...]
    with_history: bool
    surfaced: int


def audit(operations: Sequence[Operation], members: Mapping[str, str], context: ssl.SSLContext | None = None) -> Audit:
    """Read every member (name to client URL) by serializable reads, and compare."""
    acknowledged = [operation for operation in operations if operation.acknowledged]
    lost: set[Operation] = set()
    wrong: list[str] = []
    states: dict[str, dict[str, Stored]] = {}
    with_history, surfaced = True, 0
    for name, url in members.items():
        gateway = Gateway(url, timeout=30, context=context)
        try:
            state = {kv.key: kv for kv in gateway.read_all() if kv.key.startswith(KEYS)}
            revision = gateway.revision()
            missing, bad, surfaced = _final_state(operations, state)
            lost |= missing
            wrong += [f"{name}: {text}" for text in bad]
            try:
                lost |= _history(acknowledged, gateway.history(1, revision)) if revision > 1 else set(acknowledged)
            except Compacted:
                with_history = False
        finally:
            gateway.close()
        states[name] = state
    first = next(iter(states.values()), {})
    wrong += [f"{name} differs from {next(iter(states))}" for name, state in states.items() if state != first]
    return Audit(
        acknowledged=len(acknowledged),
        lost=tuple(sorted(lost, key=lambda operation: operation.revision)),
        wrong=tuple(wrong),
        with_history=with_history,
        surfaced=surfaced,
    )


def _final_state(operations: Sequence[Operation], state: Mapping[str, Stored]) -> tuple[set[Operation], list[str], int]:
    """The acknowledged writes that the final state lacks, what must never be, and how many unanswered writes are there."""
    told: dict[str, list[Operation]] = defaultdict(list)
    unanswered: dict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        if operation.acknowledged:
            told[operation.key].append(operation)
        elif operation.revision == 0 and operation.key:
            unanswered[operation.key].append(operation)
    lost: set[Operation] = set()
    wrong: list[str] = []
    surfaced = 0
    for key in told.keys() | unanswered.keys():
        acked = sorted(told[key], key=lambda operation: operation.revision)
        maybe = unanswered[key]
        stored = state.get(key)
        if stored is None:
            if not any(operation.kind == DELETE for operation in maybe):
                lost |= set(_after_last_delete(acked))
            continue
        match = next(
            (operation for operation in acked if operation.kind == PUT and operation.revision == stored.mod_revision),
            None,
        )
        if match is not None:
            if (match.value, match.lease) != (stored.value, stored.lease):
                wrong.append(f"{key} at revision {stored.mod_revision} is not what was written")
            lost |= {operation for operation in acked if operation.revision > stored.mod_revision}
        elif any(operation.kind == PUT and operation.value == stored.value for operation in maybe):
            surfaced += 1
            lost |= {operation for operation in acked if operation.revision > stored.mod_revision}
        else:
            wrong.append(f"{key} holds a value that nobody wrote at revision {stored.mod_revision}")
    wrong += [f"{key} is there, but nobody wrote it" for key in state.keys() - told.keys() - unanswered.keys()]
    return lost, wrong, surfaced


def _after_last_delete(acked: Sequence[Operation]) -> list[Operation]:
    """The acknowledged puts of a key that is not there, but for those that were deleted again."""
    out: list[Operation] = []
    for operation in acked:
        out = [] if operation.kind == DELETE else [*out, operation]
    return out


def _history(acknowledged: Iterable[Operation], events: Iterable[tuple[bool, Stored]]) -> set[Operation]:
    """The acknowledged writes that a member's history lacks."""
    seen = {(kv.mod_revision, kv.key): (deleted, kv) for deleted, kv in events}
    lost = set()
    for operation in acknowledged:
        deleted, kv = seen.get((operation.revision, operation.key), (None, None))
        if (
            kv is None
            or deleted != (operation.kind == DELETE)
            or (operation.kind == PUT and kv.value != operation.value)
        ):
            lost.add(operation)
    return lost
