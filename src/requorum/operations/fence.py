"""Stop the bleeding, think later: nothing can start etcd, or what writes to it, until the fences are lifted."""

import contextlib
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum.deployments import controlplane, kinds, kubelet
from requorum.deployments.run_names import held_by, is_power_run
from requorum.deployments.values import BY_HAND
from requorum.errors import Locked, Refused, RequorumError, Unreachable, UsageError
from requorum.evidence.model import HostEvidence, MemberEvidence, Survey, Unknown
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files, systemd
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.blockers import Blockers
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.procedures import gates
from requorum.reports.runs import FenceRow, Fences
from requorum.run.state import journal, lock, traces
from requorum.run.steps.common import pin_images, start
from requorum.run.support import leftover_fences
from requorum.shellwords import quote
from requorum.survey import gather
from requorum.verdict import model
from requorum.verdict.explain.text import who_leads

Target = MemberEvidence | HostEvidence


class _EtcdKeptError(Exception):
    """A lift has ``released`` what it may on a host, but etcd stays fenced: ``run`` ended without it."""

    def __init__(self, run: str, released: Sequence[str]) -> None:
        super().__init__(run)
        self.run, self.released = run, tuple(released)


def fence(world: ClusterAccess, operator: Operator, *, powered_off: Sequence[str] = ()) -> Fences:
    """Stop etcd and what writes to it on every host, and keep it from starting, after a reboot too; proven by trying. What
    goes wrong on one host stops no other: see its row."""
    judged = surveys.judged(surveys.survey_hosts(world, (), powered_off, in_full=False))
    alive, verdict = gates.living(judged.survey), judged.verdict
    well = verdict.kind in (model.HEALTHY, model.REPLACE_MEMBERS)
    if alive or well:
        _gate_alive(verdict.cluster, verdict.summary if well else who_leads(alive), operator)
    name = next(iter(_own(judged.survey)), f"{BY_HAND}{plans.new_run()}")
    rows = _everywhere(world, _targets(judged.survey), partial(_fence, name))
    return Fences(lifted=False, hosts=tuple(rows))


def lift(
    world: ClusterAccess, *, powered_off: Sequence[str] = (), run: str = "", options: Sequence[str] = ()
) -> Fences:
    """Take the fences of an earlier :func:`fence` away again, and start what ran before; one host after another, so that
    members that check each other as they start do not wait for each other. Also release a host that missed the end of a run.

    With ``run``, remove only what that run left, even if the members no longer know it. Refused while it is unfinished.
    ``options`` name the hosts in the suggested commands.
    """
    survey = surveys.survey_hosts(world, (), powered_off, in_full=False)
    blockers = Blockers(world, surveys.judged(survey), options)
    if run:
        _gate_abandoned(blockers, run)
        rows = _everywhere(world, _targets(survey), partial(_lift_run, survey, run))
    else:
        is_finished = leftover_fences.finished_in(survey, world.connections)
        rows = _everywhere(world, _targets(survey), partial(_lift, _manual(blockers), is_finished), start.APART)
    members = {member.host: member.name for member in survey.members}
    rows = [replace(row, command=blockers.way_back(members[row.host])) if row.kept_by else row for row in rows]
    return Fences(lifted=True, hosts=tuple(rows))


def _manual(blockers: Blockers) -> tuple[str, ...]:
    """Return the manual fences to lift. If no member has one, an earlier lift ended halfway: then all but other clusters'."""
    manual = {fence.run for fence in blockers.fences if fence.run.startswith(BY_HAND)}
    return _own(blockers.survey) or tuple(run for run in manual if not blockers.is_neighbours(run))


def _gate_abandoned(blockers: Blockers, run: str) -> None:
    if not journal.is_run_name(run):
        raise UsageError(f"{run!r} is not the name of a run", hint="requorum status lists them")
    blockers.note_neighbours([run])
    if blockers.is_unfinished(run) or blockers.is_neighbours(run) or run.startswith(BY_HAND):
        command = blockers.releasing(run, "")
        raise Refused(
            f"{run} is {blockers.origin(run)}: its fences are not lifted this way",
            code="run-unfinished",
            changed="nothing was changed",
            hint=f"run: {command}" if command else "let it end",
        )


def _lift_run(survey: Survey, run: str, connection: Connection, target: Target) -> str:
    released = _release_leftovers(run.__eq__, connection, target)
    if traces.runs_pods(survey, connection.name) and run in traces.pins(connection):
        pin_images.unpin(connection, run)
        released.append("the image pins")
    return f"released {', '.join(released)}" if released else "that run left nothing here"


def _own(survey: Survey) -> tuple[str, ...]:
    """The names of the fences by hand that members of this cluster have. What else is fenced on their hosts by another name is
    another cluster's, which needs kubelet and the API servers stopped as well."""
    runs = [member.known_deployment.fenced_by for member in survey.members if member.known_deployment]
    return tuple(dict.fromkeys(run for run in runs if run.startswith(BY_HAND)))


def _targets(survey: Survey) -> list[Target]:
    return [*survey.members, *(host for host in survey.hosts if "etcd" not in host.roles)]


def _gate_alive(cluster: str, summary: str, operator: Operator) -> None:
    text = f"this cluster is alive: {summary}; fencing it would take it down"
    if not operator.yes and not operator.attended:
        raise Refused(text, code="cluster-live", hint=f"if you mean it: --yes --confirm {quote(cluster)}")
    operator.gate(text, cluster)


def _everywhere(
    world: ClusterAccess, targets: Sequence[Target], act: Callable[[Connection, Target], str], apart: float = 0.0
) -> list[FenceRow]:
    """Act on all hosts at once, or so many seconds apart; what goes wrong on one stops no other."""

    def on(number: int, target: Target) -> FenceRow:
        time.sleep(apart * number)
        name = target.host if isinstance(target, MemberEvidence) else target.name
        try:
            return FenceRow(host=name, ok=True, what=act(world.connections[name], target))
        except _EtcdKeptError as kept:
            done = f"released {', '.join(kept.released)}; " if kept.released else ""
            what = f"{done}etcd stays fenced, because run {kept.run} ended without it"
            return FenceRow(host=name, ok=False, what=what, kept_by=kept.run, released=kept.released)
        except Unreachable as err:
            return FenceRow(host=name, ok=False, what=f"unreachable: {err.message}")
        except Locked as err:
            return FenceRow(host=name, ok=False, what=f"{err.message}; see {err.hint}")
        except (RequorumError, OSError) as err:
            return FenceRow(host=name, ok=False, what=str(err))

    return parallel_map(lambda numbered: on(*numbered), enumerate(targets))


def _gate_locked(connection: Connection, member: MemberEvidence) -> None:
    if member.layout and connection.call(files.there, Path(member.layout.work) / "lock.json"):
        with contextlib.suppress(RequorumError):
            if is_power_run(lock.read_at(connection, Path(member.layout.work) / "lock.json").get("run", "")):
                return  # a shutdown or a startup lifts no fence but its own
        raise Locked(f"{member.name} is locked by a run, which has fenced it already", hint="requorum status")


def _fence(run: str, connection: Connection, target: Target) -> str:
    notes = []
    if isinstance(target, MemberEvidence):
        _gate_locked(connection, target)
    if isinstance(target, HostEvidence) or not isinstance(target.deployment, Unknown):
        services = gather.services_of(connection) if _on_systemd(target) else ()
        pods = gather.pods_of(connection) if _on_systemd(target) else ()
        controlplane.fence(connection, pods, run)
        connection.call(systemd.fence, [service.unit for service in services], run, shared=True)
        if _on_systemd(target):
            controlplane.stop(connection, pods)
        notes += [pod.program for pod in pods if not pod.fenced_by]
        notes += [service.unit.removesuffix(".service") for service in services if not service.fenced_by]
    if isinstance(target, HostEvidence):
        return f"fenced {', '.join(notes) or 'nothing'}"
    if isinstance(target.deployment, Unknown):
        raise RequorumError(target.deployment.unknown)
    kind = kinds.of(target.deployment)
    by = kind.fenced_by(connection, target.deployment)
    kind.fence(connection, target.deployment, by or run)
    folders = [Path(folder) for folder in dict.fromkeys((target.data_dir, target.wal_dir)) if folder]
    kind.stop(connection, target.deployment, folders)
    etcd = target.binaries.etcd if target.binaries else "etcd"
    kind.prove_fence(connection, target.deployment, Path(etcd), folders)
    return f"fenced {', '.join(['etcd', *notes])}" if not by else f"fenced already by {by}"


def _release_leftovers(is_finished: leftover_fences.IsFinished, connection: Connection, target: Target) -> list[str]:
    """Remove what finished runs left on a host, except etcd's fence, and return what was released."""
    released = leftover_fences.release(connection, is_finished) if _on_systemd(target) else []
    if isinstance(target, HostEvidence) or target.known_deployment is None:
        return released
    fenced = is_finished(target.known_deployment.fenced_by)
    if target.layout and (run := leftover_fences.stale_lock(connection, target.layout, is_finished)):
        if not fenced and kubelet.UNIT in target.known_deployment.units:  # a fenced pod needs its image pinned
            pin_images.unpin(connection, run)
        connection.call(files.remove_made, Path(target.layout.work, "lock.json"))
        released.append("the lock")
    if fenced:
        raise _EtcdKeptError(target.known_deployment.fenced_by, released)
    return released


def _lift(names: Sequence[str], is_finished: leftover_fences.IsFinished, connection: Connection, target: Target) -> str:
    """Lift the fences of these names."""
    notes = _release_leftovers(is_finished, connection, target)

    def lifted(fences: Sequence[str]) -> list[str]:
        return [fence for fence in fences if fence in names]

    # Looked at first: to put a static pod back takes kubelet's fence away as well, and kubelet is to be started all the same.
    services = gather.services_of(connection) if _on_systemd(target) else ()
    if isinstance(target, MemberEvidence):
        _gate_locked(connection, target)
        if isinstance(target.deployment, Unknown):
            raise RequorumError(target.deployment.unknown)
        kind = kinds.of(target.deployment)
        by = kind.fenced_by(connection, target.deployment)
        if run := held_by(by):
            raise RequorumError(f"see requorum status; the partial rollback of run {run} keeps it fenced")
        if by and not by.startswith(BY_HAND):
            raise RequorumError(f"it is fenced by run {by}: requorum rollback {quote(by)}")
        if by:
            wanted = target.deployment.wanted
            kind.put_back(connection, target.deployment, by)
            if wanted and target.binaries:
                kind.start(connection, target.deployment, Path(target.binaries.etcd))
            by_hand = "" if target.deployment.supervised else " (start it as you did before: nothing here does)"
            notes.append(f"etcd{by_hand}")
    if _on_systemd(target):
        ours = [service for service in services if lifted(service.fences)]
        for service in ours:
            connection.call(systemd.unfence, [service.unit], lifted(service.fences))
        connection.call(systemd.start, [service.unit for service in reversed(ours) if service.wanted], wait=False)
        notes += [service.unit.removesuffix(".service") for service in ours]
        pods = [pod for pod in gather.pods_of(connection) if lifted(pod.fences)]
        for pod in pods:
            for name in lifted(pod.fences):
                controlplane.give_back(connection, [pod], name)
        notes += [pod.program for pod in pods]
    return f"released {', '.join(notes)}" if notes else "it was not fenced"


def _on_systemd(target: Target) -> bool:
    return isinstance(target, HostEvidence) or (
        target.known_deployment is not None and target.known_deployment.supervised
    )
