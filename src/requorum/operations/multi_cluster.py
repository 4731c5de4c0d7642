"""Several clusters of the same hosts, such as Kubespray's etcd and etcd-events.

kubelet and the API servers belong to the hosts, not to one of the clusters: they are stopped once for all of them, and come
back when the last one serves.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence

from requorum.errors import Refused, RequorumError, StoppedMidway
from requorum.operations import after_recovery, recover
from requorum.operations import plan as plans
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.procedures.gates import NothingToRecover
from requorum.reports.runs import Recovery
from requorum.run.engine import hints
from requorum.run.state.journal import Journal
from requorum.shellwords import quote


def recover_all(
    worlds: Sequence[ClusterAccess],
    operator: Operator,
    *,
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    tell: Callable[[str], object] = str,
) -> Iterator[Recovery]:
    """Recover the clusters one after the other, but for those that serve; yields how each run ended.

    Raises Refused, before anything is stopped, where one of them wants a word of its own.
    """
    recovered = _recover_each(worlds, operator, powered_off, without, tell)
    yield from after_recovery.finish_all(recovered, worlds[0].where if worlds else HostSelection(), operator, worlds)


def _recover_each(
    worlds: Sequence[ClusterAccess],
    operator: Operator,
    powered_off: Sequence[str],
    without: Sequence[str],
    tell: Callable[[str], object],
) -> Iterator[Recovery]:
    operator.gate_presence()
    planned = []
    for world in worlds:
        try:
            planned.append((plans.plan_recovery(world, powered_off=powered_off, without=without), world))
        except NothingToRecover as err:
            tell(f"{world.inventory.cluster}: {err.message}")
        except RequorumError as err:
            err.hint = "; ".join(filter(None, [err.hint, "each cluster can be recovered by itself: --cluster NAME"]))
            raise
    if not planned:
        raise Refused(
            "nothing to recover: every cluster serves", code="nothing-to-recover", changed="nothing was changed"
        )
    for found, world in planned:
        operator.show(found)
        operator.gate_name(found.plan.cluster)
        recover.gate_outage(found.plan, world.connections, world.programs, operator)
    journals: list[tuple[Journal, ClusterAccess]] = []
    current = ""
    try:
        for found, world in planned[1:]:
            journals.append((recover.begun(found, world.connections), world))
            current = found.plan.run
            recover.carry_out(journals[-1][0], world.programs, operator, fresh=True, until="fence")
        found, world = planned[0]
        journals.insert(0, (recover.begun(found, world.connections), world))
        for number, (journal, world) in enumerate(journals, 1):
            current = journal.plan.run
            behind = [later.plan.run for later, _ in journals[number:]]
            done = recover.carry_out(journal, world.programs, operator, fresh=number == 1, behind=behind)
            if done is not None:
                yield done
    except RequorumError as err:
        fenced = [one.plan for one, _ in journals if hints.has_changed(one) and not one.state]
        ways = [
            f"{plan.cluster} is fenced: requorum resume {plan.run} goes on with it, requorum rollback {plan.run} takes it back"
            for plan in fenced
            if plan.run != current or not isinstance(err, StoppedMidway)  # that error has the commands for its own run
        ]
        err.hint = "; ".join(filter(None, [err.hint, *ways]))
        raise


@contextlib.contextmanager
def turn_of(world: ClusterAccess, worlds: Sequence[ClusterAccess], done: Sequence[str] = ()) -> Iterator[None]:
    """Let an error say which of several clusters it is about. ``done`` says what the turns before have changed: after any, the
    command has stopped midway."""
    try:
        yield
    except (RequorumError, KeyboardInterrupt) as raised:
        if len(worlds) == 1 or not (done or isinstance(raised, RequorumError)):
            raise
        err = raised if isinstance(raised, RequorumError) else RequorumError("interrupted")
        name, called = world.inventory.cluster, world.inventory.called
        alone = f"--cluster {quote(called)}" if called else "no --cluster"
        err.message = f"{name}: {err.message}"
        err.hint = "; ".join(
            filter(None, [err.hint, f"for {name} alone: {alone}; for what is left of all: --cluster all"])
        )
        if not done:
            raise
        changed = "; ".join([*done, *([f"{name}: {err.changed}"] if err.changed else [])])
        raise StoppedMidway(err.message, changed=changed, hint=err.hint) from raised
