"""List everything that requorum has left on the hosts, and the command that clears each item. Changes nothing."""

import contextlib
import time
import typing
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field

from requorum import shellwords
from requorum.deployments.run_names import held_by
from requorum.deployments.values import BY_HAND
from requorum.errors import RequorumError, UsageError
from requorum.evidence.model import HostEvidence, Unknown
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import cleanup
from requorum.operations import survey as surveys
from requorum.operations.blockers import Blockers, age
from requorum.operations.hosts import ClusterAccess
from requorum.reports.runs import PartLeft
from requorum.reports.status import Item, ItemKind, Status
from requorum.run.history import run_order
from requorum.run.hooks import journal as hooks_journal
from requorum.run.state import journal as journals
from requorum.run.state import traces
from requorum.run.state.journal import Journal
from requorum.run.state.traces import Entry
from requorum.verdict.explain import rolled_back

_TREES = {
    "old": "data from before the run",
    "copy": "a copy of the data from before the run",
    "new": "restored data that was never moved in",
    "rolled-back": "data that a rollback took out of service",
}


@dataclass(slots=True)
class _Found:
    """The files and pins on one host, by run, and why some could not be read."""

    host: str
    entries: dict[str, list[Entry]] = field(default_factory=dict)
    pins: dict[str, tuple[str, ...]] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)


def status(world: ClusterAccess, *, powered_off: Sequence[str] = (), options: Sequence[str] = ()) -> Status:
    """Read the hosts. ``options`` name them in the commands. Only hooks are read from this machine's state directory.

    Raises Unreachable if no host answers.
    """
    judged = surveys.judged(surveys.survey_hosts(world, (), powered_off, in_full=False))
    blockers = Blockers(world, judged, options)
    found = parallel_map(lambda host: _read(blockers, host), judged.survey.hosts)
    blockers.note_neighbours({run for on_host in found for run in on_host.pins})
    items = blockers.items()
    items += _hooks(blockers, {run for on_host in found for run in on_host.entries})
    listed = {item.run for item in items if item.kind == "unfinished-run"}
    runs = sorted({run for on_host in found for run in on_host.entries} - listed)
    items += [blockers.unfinished(run) for run in runs if blockers.is_unfinished(run)]
    for on_host in found:
        items += [*_pins(blockers, on_host), *_files(blockers, on_host)]
    kinds = typing.get_args(ItemKind)
    by_run = kinds.index("set-aside")
    return Status(
        cluster=judged.verdict.cluster,
        items=tuple(
            sorted(items, key=lambda item: (min(kinds.index(item.kind), by_run), item.run, kinds.index(item.kind)))
        ),
        unreachable=tuple(PartLeft(host=on_host.host, why=why) for on_host in found for why in on_host.faults),
    )


def _read(blockers: Blockers, host: HostEvidence) -> _Found:
    found, connection = _Found(host.name), blockers.world.connections[host.name]
    if host.unreachable or host.fault:
        found.faults.append((host.unreachable or host.fault).removeprefix(f"{host.name}: "))
    if host.unreachable:
        return found
    for member in blockers.survey.members:
        if member.host != host.name or member.absent:
            continue
        try:
            if isinstance(member.place, Unknown):
                raise RequorumError(member.place.unknown)
            configs = () if member.known_deployment is None else member.known_deployment.files
            found.entries = traces.run_entries(connection, member.place, configs)
        except (RequorumError, OSError) as err:
            found.faults.append(f"its locks and files may not all be listed: {err}")
    try:
        found.pins = traces.pins(connection) if traces.runs_pods(blockers.survey, host.name) else {}
    except (RequorumError, OSError) as err:
        found.faults.append(f"its image pins are not listed: {err}")
    return found


def _hooks(blockers: Blockers, runs: Collection[str]) -> Iterator[Item]:
    """List the hooks that are left of the latest run with hooks: each recovery or startup runs the whole list again."""
    declared = [hook.name for hook in blockers.world.inventory.after_recovery.hooks]
    ended_here: dict[str, Journal] = {}
    for run in runs if declared else ():
        with contextlib.suppress(UsageError):  # not a run of this machine
            journal = journals.load(run)
            if hooks_journal.due(journal) and blockers.standing(run).state == journals.FINISHED:
                ended_here[run] = journal
    for plan in run_order.newest_first([journal.plan for journal in ended_here.values()])[:1]:
        journal = ended_here[plan.run]
        left = [name for name in declared if name in hooks_journal.left(journal)]
        if left and not journal.successor and not blockers.standing(plan.run).forgotten:
            yield Item(
                kind="hook",
                host="",
                run=plan.run,
                what=f"has after-recovery hooks that have not succeeded from this machine: {', '.join(left)}",
                age_seconds=age(plan.run),
                command=blockers.typed("hooks", plan.run),
            )


def _unpinning(blockers: Blockers, run: str, host: str) -> str:
    """Return the command that removes a run's pins from a host, or the one that must come first."""
    if blockers.is_neighbours(run):
        return blockers.releasing(run, host)
    if blockers.standing(run).forgotten and not blockers.is_live(run):
        return _unfencing(blockers, run, host) or blockers.typed("fence", "--lift", "--run", run)
    return _unfencing(blockers, run, host) or _cleaning(blockers, run, host, [])


def _pins(blockers: Blockers, found: _Found) -> Iterator[Item]:
    for run, images in found.pins.items():
        owner = f" of {blockers.origin(run)}" if blockers.is_neighbours(run) else ""
        yield Item(
            kind="image-pin",
            host=found.host,
            run=run,
            what=f"{len(images)} pinned image{'s' * (len(images) != 1)}{owner}",
            age_seconds=age(run),
            command=_unpinning(blockers, run, found.host),
            live=blockers.is_live(run),
            paths=images,
        )


def _files(blockers: Blockers, found: _Found) -> Iterator[Item]:
    for run, entries in found.entries.items():
        if run.startswith(BY_HAND) or held_by(run):
            continue  # a plain process is fenced by renaming its configuration, and that fence is listed already
        groups: dict[tuple[ItemKind, str], list[Entry]] = {}
        for entry in entries:
            groups.setdefault(_classify(entry), []).append(entry)
        for (kind, label), group in groups.items():
            what = label
            paths = [str(entry.path) for entry in group]
            whole = sorted(
                {str(entry.path.parent if entry.path.parent.name == run else entry.path) for entry in entries}
            )
            count = rolled_back.writes(blockers.survey).get(run)
            if count and group[0].path.name.removesuffix("-wal") == "rolled-back":
                what += f", with {rolled_back.counted(count)} that the cluster lacks"
            forgotten = bool(run) and blockers.standing(run).forgotten and not blockers.is_live(run)
            yield Item(
                kind=kind,
                host=found.host,
                run=run,
                what=what + ("; most members do not know this run, so check that you do not need it" * forgotten),
                age_seconds=age(run) if run else max(int(time.time()) - group[0].modified, 0),
                size=sum(entry.size for entry in group),
                command=_unfencing(blockers, run, found.host)
                or _cleaning(blockers, run, found.host, whole if run else paths),
                live=blockers.is_live(run),
                paths=tuple(paths),
            )


def _unfencing(blockers: Blockers, run: str, host: str) -> str:
    """Return the command that lifts a run's fence on a host, if it has one. Until then its pins and files are still needed."""
    fence = next((fence for fence in blockers.fences if (fence.host, fence.run) == (host, run)), None)
    return blockers.releasing(run, host, etcd_fenced=fence.of_etcd) if fence else ""


def _classify(entry: Entry) -> tuple[ItemKind, str]:
    tree = entry.path.name.removesuffix("-wal")
    if traces.ORIGINAL in entry.path.name:
        return "set-aside", "etcd's configuration from before the run"
    if tree in cleanup.TREES:
        return "set-aside", _TREES.get(tree, tree)
    if entry.path.suffix == ".db":
        return "snapshot", f"snapshot {entry.path.name}"
    return "run-files", "plan, journal and working files"


def _cleaning(blockers: Blockers, run: str, host: str, paths: Sequence[str]) -> str:
    """Return the command that deletes a run's files, or the one that must come first."""
    if blockers.is_unfinished(run) or blockers.is_live(run):
        return blockers.finishing(run)
    if run in rolled_back.writes(blockers.survey) and not blockers.standing(run).forgotten:
        return blockers.typed("rollback", run, "--undo")  # cleanup refuses until then
    if run and not blockers.standing(run).forgotten:
        return blockers.typed("cleanup", run)
    if not blockers.has_quorum or any(held.run == run for held in blockers.locks if run):
        # These files may be the only copy of the data, and they show whose lock that is.
        return blockers.typed("check") if blockers.has_quorum else blockers.typed("survey", "--verify")
    if run and host in blockers.standing(run).hosts:
        return blockers.typed("cleanup", run)  # this host missed the run's cleanup
    return shellwords.join(
        ["rm", "-r", *paths]
    )  # no run's, or files that a cleanup kept because requorum did not make them
