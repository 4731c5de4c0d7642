"""Find and remove fences that are still in place because their host was down when the run finished."""

import contextlib
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments.controlplane import components
from requorum.deployments.run_names import is_power_run
from requorum.hosts.connection import Connection, Connections
from requorum.runs.state import journal, lock, takeover, traces
from requorum.survey.evidence.model import ControlPod, DiskLayout, Service, Survey

IsFinished = Callable[[str], bool]


def finished_on(connections: Connections, layouts: Sequence[tuple[str, DiskLayout]]) -> IsFinished:
    """Return a function that checks whether a recovery or replacement has finished, according to a majority of members.

    ``layouts`` gives each member's host and disk layout. If another cluster shares these hosts, the function returns
    False for that cluster's runs, so their fences are not lifted.
    """

    return lambda run: not is_power_run(run) and takeover.majority_state(connections, layouts, run) == journal.FINISHED


def finished_in(survey: Survey, connections: Connections) -> IsFinished:
    """Return a function that tests whether a recovery or member replacement has finished.

    A run counts as finished if most surveyed members report that it has.
    """
    return finished_on(connections, traces.member_layouts(survey))


def runs_fencing(fenced: Iterable[Service | ControlPod], is_finished: IsFinished) -> list[str]:
    """Return the IDs of finished runs that left a fence on any of the given units or pods."""
    return sorted(filter(is_finished, {run for program in fenced for run in program.fences}))


def release(connection: Connection, is_finished: IsFinished) -> list[str]:
    """Lift leftover fences on kubelet and the control plane, and return the names of the affected services.

    Only fences from finished runs are lifted, and never the fence on etcd itself. Services that were running before
    they were fenced are started, even if the host's etcd member is not serving.
    """
    found = components.find(connection)
    runs = runs_fencing(found, is_finished)
    fenced = [component for component in found if set(runs) & set(component.fences)]
    components.release(connection, fenced, runs)
    return components.short_names([*components.services_in(fenced), *components.pods_in(fenced)])


def stale_lock(connection: Connection, layout: DiskLayout, is_finished: IsFinished) -> str:
    """Return the finished run that still holds a member's lock, or an empty string."""
    run = ""
    with contextlib.suppress(RequorumError):  # an unreadable lock is reported by the command that needs it
        run = lock.read_at(connection, Path(layout.work, "lock.json")).get("run", "")
    return run if is_finished(run) else ""
