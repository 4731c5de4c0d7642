"""Decide which steps authentication or an alarm rejected.

Where the settings of the time are unknown, a step gets a gate. Steps with the same gate were treated alike, so one
proven write opens the gate for all of them.
"""

from bisect import bisect_right
from typing import Dict, Hashable, Iterator, List, Mapping, Optional, Sequence, Set, Tuple

from requorum.etcd.mvcc.dbfile import Alarm
from requorum.etcd.replay.past.steps import AuthChange, Hole, Put, Step, Txn, writes_in
from requorum.etcd.replay.past.stored import Stored
from requorum.etcd.replay.requests import AlarmChange, Grant, Revoke
from requorum.etcd.spans import ENDLESS

Gates = Optional[Tuple[Hashable, ...]]
"""The gates that a step must pass, or None if it was certainly rejected."""


def find(steps: Sequence[Step], states: Mapping[int, Stored], db: Stored) -> List[Gates]:
    """Return each step's gates. ``states`` has the known dbs by the position of the last step that they applied."""
    shared: Dict[Gates, Gates] = {}
    pairs = zip(_alarm_gates(steps, states), _auth_gates(steps, states, db))
    result = []
    for position, ((alarm, unchecked), verdict) in enumerate(pairs):
        auth = (position,) if unchecked and verdict != () else verdict
        gate = None if alarm is None or auth is None else alarm + auth
        result.append(shared.setdefault(gate, gate))
    return result


def _by_period(starts: List[int], steps: Sequence[Step], states: Mapping[int, Stored]) -> Dict[int, Stored]:
    """Return the db that shows the settings of each period. Period N begins at position ``starts[N - 1]``."""
    result = {}
    for position, state in states.items():
        period = bisect_right(starts, position)
        # etcd 3.4 stores no term, and can save a change of settings without advancing its consistent index.
        ahead = state.facts and not state.facts.term and period < len(starts)
        if (state.facts or state.intact) and not (ahead and not isinstance(steps[starts[period]].action, Hole)):
            result[period] = state
    return result


def _alarm_gates(steps: Sequence[Step], states: Mapping[int, Stored]) -> Iterator[Tuple[Gates, bool]]:
    """Yield each step's gates, and whether it may have skipped the permission checks.

    Under a NOSPACE alarm, some releases (such as 3.5.16) apply deletions without checking permissions.
    """
    starts = [position for position, step in enumerate(steps) if isinstance(step.action, (Hole, AlarmChange))]
    shown = _by_period(starts, steps, states)
    active: Set[Alarm] = set()
    period, certain, mixed = 0, False, False
    for position, (_, action, _, _) in enumerate(steps):
        if isinstance(action, (Hole, AlarmChange)):
            period += 1
            if isinstance(action, Hole):
                active, certain = set(), False
            elif action.kind:
                (active.add if action.raised else active.discard)(Alarm(action.member_id, action.kind))
            if period in shown:
                facts = shown[period].facts
                active, certain = set(facts.alarms if facts else ()), True
            # Disarming one of two kinds lifts both until etcd restarts.
            mixed = bool(active) and (mixed or len({alarm.kind for alarm in active}) > 1)
        if (certain and not active) or not isinstance(action, (Txn, Grant, Revoke)):
            yield (), False
            continue
        outer = action.success + action.failure if isinstance(action, Txn) else ()
        grows = isinstance(action, Grant) or any(isinstance(op, Put) for op in outer)
        kinds = ("CORRUPT", "NOSPACE") if grows else ("CORRUPT",)
        if mixed or (not grows and any(isinstance(op, Put) for op in writes_in(outer))):
            yield (position,), True
        elif any(alarm.kind in kinds for alarm in active):
            yield None, False
        else:
            yield (() if certain else tuple((kind, period) for kind in kinds)), not grows


def _auth_gates(steps: Sequence[Step], states: Mapping[int, Stored], db: Stored) -> Iterator[Gates]:
    changes = [position for position, step in enumerate(steps) if isinstance(step.action, (Hole, AuthChange))]
    toggles = [position for position in changes if getattr(steps[position].action, "toggles", True)]
    policies, switches = _by_period(changes, steps, states), _by_period(toggles, steps, states)
    never_used = db.facts and not db.facts.auth_enabled and db.policy and db.policy.revision <= 1
    for position, (step, ceiling) in enumerate(zip(steps, _auth_ceilings(steps, states))):
        state, period = switches.get(bisect_right(toggles, position)), bisect_right(changes, position)
        disabled = (never_used and step.entry <= db.index) or (state and not (state.facts and state.facts.auth_enabled))
        # A sender's auth revision cannot be ahead of the store's, so the db's policy applies once a sender names it.
        current = state and db.policy and step.sender[1] == db.policy.revision and step.entry <= db.index
        if disabled or not isinstance(step.action, (Txn, Revoke)):
            yield ()
        elif step.permitted is not None and (current or policies.get(period) is db):
            yield () if step.permitted else None
        elif step.sender[0] == b"root":
            yield () if step.sender[1] >= ceiling else ((period, step.sender),)
        elif not step.sender[0] and isinstance(step.action, Txn) and _is_flat(step.action):
            yield None if state else (("anonymous", bisect_right(toggles, position)),)
        else:
            yield (position,)


def _auth_ceilings(steps: Sequence[Step], states: Mapping[int, Stored]) -> Iterator[int]:
    """Yield the highest possible auth revision at each step. etcd denies even root a request with an older one."""
    ceiling = ENDLESS
    for position, step in enumerate(steps):
        yield ceiling
        if isinstance(step.action, Hole):
            ceiling = ENDLESS
        elif isinstance(step.action, AuthChange):
            ceiling += step.action.adds_revision
        policy = states[position].policy if position in states else None
        if policy:
            ceiling = policy.revision


def _is_flat(txn: Txn) -> bool:
    """Return whether a transaction has no nested ones, which some releases do not check."""
    return not any(isinstance(op, Txn) for op in txn.success + txn.failure)
