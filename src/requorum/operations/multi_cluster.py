"""Operate on several clusters that share hosts, such as Kubespray's etcd and etcd-events.

The clusters also share kubelet and the API servers. Those services are stopped once, and restarted when the last
cluster is serving.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence

from requorum.base.errors import Refused, RequorumError, StoppedMidway
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import quote
from requorum.operations import after_recovery, recover
from requorum.operations import plan as plans
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.plans.choices import Choices
from requorum.plans.gates import NothingToRecover
from requorum.reports.runs import Recovery
from requorum.runs.engine import hints
from requorum.runs.state.journal import Journal


def recover_clusters(
    worlds: Sequence[ClusterAccess], operator: Operator, choices: Choices, tell: Callable[[str], object]
) -> Iterator[Recovery]:
    """Recover each cluster in ``worlds`` in turn and yield its report. Clusters that are serving are skipped.

    The same ``choices`` apply to every cluster. ``tell`` receives a message for each skipped one.

    Raises Refused, before stopping anything, if all clusters are serving or any cluster's recovery is refused during
    planning. Raises StoppedMidway if a step fails after a change.
    """
    recovered = _recover_each(worlds, operator, choices, tell)
    yield from after_recovery.run_and_report_all(
        recovered, worlds[0].where if worlds else HostSelection(), operator, worlds
    )


def _recover_each(
    clusters: Sequence[ClusterAccess], operator: Operator, choices: Choices, notify: Callable[[str], object]
) -> Iterator[Recovery]:
    operator.gate_presence()
    planned = []
    for access in clusters:
        try:
            made = plans.plan_as_chosen(access, choices)
            planned.append((made, access))
        except NothingToRecover as err:
            notify(f"{access.inventory.cluster}: {err.message}")
        except RequorumError as err:
            err.hint = join_hints([err.advice, "use `--cluster NAME` to recover one cluster at a time"])
            raise
    if not planned:
        raise Refused(
            "nothing to recover: every cluster is serving", code="nothing-to-recover", changed="nothing was changed"
        )
    for cluster_plan, access in planned:
        operator.show(cluster_plan)
        operator.gate_name(cluster_plan.plan.cluster)
        recover.confirm_outage(cluster_plan.plan, access.connections, access.programs, operator)
    journals: list[tuple[Journal, ClusterAccess]] = []
    current = ""
    try:
        for cluster_plan, access in planned[1:]:
            journals.append((recover.create_run(cluster_plan, access.connections), access))
            current = cluster_plan.plan.run
            recover.execute_run(journals[-1][0], access.programs, operator, fresh=True, until="fence")
        cluster_plan, access = planned[0]
        journals.insert(0, (recover.create_run(cluster_plan, access.connections), access))
        for number, (journal, access) in enumerate(journals, 1):
            current = journal.plan.run
            later_runs = [later.plan.run for later, _ in journals[number:]]
            report = recover.execute_run(journal, access.programs, operator, fresh=number == 1, behind=later_runs)
            if report is not None:
                yield report
    except RequorumError as err:
        fenced = [journal.plan for journal, _ in journals if hints.has_changed(journal) and not journal.state]
        advice = [
            (
                Hint(
                    f"{plan.cluster} is fenced: run ",
                    suggest("resume", plan.run),
                    " to continue, or ",
                    suggest("rollback", plan.run),
                    " to undo",
                )
            )
            for plan in fenced
            if plan.run != current or not isinstance(err, StoppedMidway)  # StoppedMidway already has this hint
        ]
        err.hint = join_hints([err.advice, *advice])
        raise


@contextlib.contextmanager
def cluster_error_context(
    world: ClusterAccess, worlds: Sequence[ClusterAccess], done: Sequence[str] = ()
) -> Iterator[None]:
    """Prefix errors raised in the block with the cluster's name. Do nothing if there is only one cluster.

    - ``world``: the cluster that the block operates on
    - ``worlds``: all clusters that the command operates on
    - ``done``: the changes already made to other clusters; if there are any, the error is re-raised as StoppedMidway
    """
    try:
        yield
    except (RequorumError, KeyboardInterrupt) as raised:
        if len(worlds) == 1 or not (done or isinstance(raised, RequorumError)):
            raise
        err = raised if isinstance(raised, RequorumError) else RequorumError("interrupted")
        name, selector = world.inventory.cluster, world.inventory.cluster_option
        select_one = f"use `--cluster {quote(selector)}`" if selector else "omit `--cluster`"
        err.message = f"{name}: {err.message}"
        err.hint = join_hints(
            [err.advice, f"{select_one} to select only {name}, or use `--cluster all` to continue with all clusters"]
        )
        if not done:
            raise
        changed = "; ".join([*done, *([f"{name}: {err.changed}"] if err.changed else [])])
        raise StoppedMidway(err.message, changed=changed, hint=err.advice) from raised
