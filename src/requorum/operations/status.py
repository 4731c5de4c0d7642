"""List everything that requorum has left on the hosts, with the command that clears each item."""

import contextlib
import time
import typing
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field

from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.shell import shellwords
from requorum.deployments import surroundings
from requorum.deployments.run_names import held_by
from requorum.deployments.values import MANUAL_FENCE_PREFIX
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import cleanup
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.support import kept
from requorum.operations.support.blockers import Blockers, run_age
from requorum.plans.choices import Choices
from requorum.reports.runs import IncompleteHost
from requorum.reports.status import Item, ItemKind, Status
from requorum.runs.history import run_order
from requorum.runs.hooks import journal as hooks_journal
from requorum.runs.state import journal as journals
from requorum.runs.state import traces
from requorum.runs.state.journal import Journal
from requorum.runs.state.traces import Entry
from requorum.survey.evidence.model import HostEvidence, Unknown
from requorum.verdict.explain import rolled_back

__all__ = ["status"]

_DIRECTORY_LABELS = {
    "old": "data from before the run",
    "copy": "a copy of the data from before the run",
    "new": "restored data that was staged but never installed",
    "rolled-back": "data that was set aside by a rollback",
}


@dataclass(slots=True)
class _HostListing:
    """The files and pinned container images that each run left on one host, and any errors from listing them."""

    host: str
    entries: dict[str, list[Entry]] = field(default_factory=dict)
    pins: dict[str, tuple[str, ...]] = field(default_factory=dict)
    left_out: list[str] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)


def status(world: ClusterAccess, *, powered_off: Sequence[str] = (), options: Sequence[str] = ()) -> Status:
    """List requorum's unfinished runs, fences, locks, pending hooks, pinned container images and leftover files.

    - ``powered_off``: hosts or members that are known to be powered off
    - ``options``: command-line options that select these hosts, to append to suggested commands

    Pending hooks are read from this machine, and everything else from the hosts. Raises Unreachable if no host
    responds.
    """
    assessment = surveys.assess(surveys.survey_hosts(world, (), powered_off, in_full=False))
    blockers = Blockers(world, assessment, options, Choices(powered_off=(*powered_off,)))
    listings = parallel_map(lambda host: _list_host(blockers, host), assessment.survey.hosts)
    blockers.note_neighbours({run for listing in listings for run in listing.pins})
    items = blockers.items()
    items += _hook_items(blockers, {run for listing in listings for run in listing.entries})
    listed = {item.run for item in items if item.kind == "unfinished-run"}
    runs = sorted({run for listing in listings for run in listing.entries} - listed)
    items += [blockers.unfinished(run) for run in runs if blockers.is_unfinished(run)]
    for listing in listings:
        items += [
            *_placeholder_items(blockers, listing),
            *_pin_items(blockers, listing),
            *_file_items(blockers, listing),
        ]
    items += _kept_items(world)
    kinds = typing.get_args(ItemKind)
    by_run = kinds.index("set-aside")
    return Status(
        cluster=assessment.verdict.cluster,
        items=tuple(
            sorted(items, key=lambda item: (min(kinds.index(item.kind), by_run), item.run, kinds.index(item.kind)))
        ),
        unreachable=tuple(
            IncompleteHost(host=listing.host, why=error) for listing in listings for error in listing.faults
        ),
    )


def _list_host(blockers: Blockers, host: HostEvidence) -> _HostListing:
    listing, connection = _HostListing(host.name), blockers.world.connections[host.name]
    if host.unreachable or host.fault:
        listing.faults.append((host.unreachable or host.fault).removeprefix(f"{host.name}: "))
    if host.unreachable:
        return listing
    for member in blockers.survey.members:
        if member.host != host.name or member.absent:
            continue
        try:
            if isinstance(member.place, Unknown):
                raise RequorumError(member.place.unknown)
            configs = member.known_deployment.files if member.known_deployment else ()
            listing.entries = traces.run_entries(connection, member.place, configs)
            if surroundings.of(connection).has_placeholder():
                listing.left_out.append(member.name)
        except (RequorumError, OSError) as err:
            listing.faults.append(f"the list of locks and files may be incomplete: {err}")
    try:
        listing.pins = traces.pins(connection) if traces.runs_pods(blockers.survey, host.name) else {}
    except (RequorumError, OSError) as err:
        listing.faults.append(f"the pinned container images could not be listed: {err}")
    return listing


def _placeholder_items(blockers: Blockers, listing: _HostListing) -> Iterator[Item]:
    is_serving = any(member.known_live and member.known_live.leader for member in blockers.survey.members)
    for name in listing.left_out:
        yield Item(
            kind="fence",
            host=listing.host,
            run="",
            what="a placeholder keeps the pod from starting, because a run left it out",
            age_seconds=None,
            command=blockers.typed("member", "replace", name) if is_serving else blockers.typed("recover"),
        )


def _kept_items(access: ClusterAccess) -> Iterator[Item]:
    for path in kept.snapshots(access.inventory):
        with contextlib.suppress(FileNotFoundError):
            facts = path.stat()
            yield Item(
                kind="kept-snapshot",
                host="",
                run="",
                what="this machine keeps a snapshot with deleted values, and with every Secret",
                age_seconds=max(int(time.time() - facts.st_mtime), 0),
                size=facts.st_size,
                command=shellwords.join(["rm", path]),
                paths=(str(path),),
            )


def _hook_items(blockers: Blockers, runs: Collection[str]) -> Iterator[Item]:
    """Yield an item for the pending hooks of the latest run that has hooks.

    Earlier runs are ignored, because every recovery or startup runs all the hooks again.
    """
    declared = [hook.name for hook in blockers.world.inventory.after_recovery.hooks]
    finished: dict[str, Journal] = {}
    for run in runs if declared else ():
        with contextlib.suppress(UsageError):  # the run is not recorded on this machine
            journal = journals.load(run)
            if hooks_journal.due(journal) and blockers.standing(run).state == journals.FINISHED:
                finished[run] = journal
    for plan in run_order.newest_first([journal.plan for journal in finished.values()])[:1]:
        journal = finished[plan.run]
        pending = [name for name in declared if name in hooks_journal.outstanding(journal)]
        if pending and not journal.successor and not blockers.standing(plan.run).forgotten:
            yield Item(
                kind="hook",
                host="",
                run=plan.run,
                what="has after-recovery hooks that have not yet been run successfully from this machine: "
                f"{', '.join(pending)}",
                age_seconds=run_age(plan.run),
                command=blockers.typed("hooks", plan.run),
            )


def _unpin_command(blockers: Blockers, run: str, host: str) -> str | Hint:
    """Return the command to suggest for releasing the container images that ``run`` pinned on ``host``."""
    if blockers.is_neighbours(run):
        return blockers.releasing(run, host)
    if blockers.standing(run).forgotten and not blockers.is_live(run):
        return _unfence_command(blockers, run, host) or blockers.typed("fence", "--lift", "--run", run)
    return _unfence_command(blockers, run, host) or _cleanup_command(blockers, run, host) or ""


def _pin_items(blockers: Blockers, listing: _HostListing) -> Iterator[Item]:
    for run, images in listing.pins.items():
        owner = f" from {blockers.origin(run)}" if blockers.is_neighbours(run) else ""
        yield Item(
            kind="image-pin",
            host=listing.host,
            run=run,
            what=f"{len(images)} pinned image{'s' * (len(images) != 1)}{owner}",
            age_seconds=run_age(run),
            command=_unpin_command(blockers, run, listing.host),
            live=blockers.is_live(run),
            paths=images,
        )


def _file_items(blockers: Blockers, listing: _HostListing) -> Iterator[Item]:
    for run, entries in listing.entries.items():
        if run.startswith(MANUAL_FENCE_PREFIX) or held_by(run):
            continue  # a plain process is fenced by renaming its configuration, and that fence is listed already
        groups: dict[tuple[ItemKind, str], list[Entry]] = {}
        for entry in entries:
            groups.setdefault(_classify(entry), []).append(entry)
        for (kind, label), group in groups.items():
            description = label
            paths = [str(entry.path) for entry in group]
            run_paths = sorted(
                {str(entry.path.parent if entry.path.parent.name == run else entry.path) for entry in entries}
            )
            count = rolled_back.writes_by_run(blockers.survey).get(run)
            if count and group[0].path.name.removesuffix("-wal") == "rolled-back":
                description += f", with {rolled_back.format_writes(count)} that the cluster lacks"
            forgotten = bool(run) and blockers.standing(run).forgotten and not blockers.is_live(run)
            command = _unfence_command(blockers, run, listing.host) or _cleanup_command(blockers, run, listing.host)
            removal = shellwords.join(["rm", "-r", *(run_paths if run else paths)])
            yield Item(
                kind=kind,
                host=listing.host,
                run=run,
                what=description
                + (
                    "; most members have no record of this run, so make sure that you no longer need these files"
                    * forgotten
                ),
                age_seconds=run_age(run) if run else max(int(time.time()) - group[0].modified, 0),
                size=sum(entry.size for entry in group),
                command=removal if command is None else command,
                on_host=command is None,
                live=blockers.is_live(run),
                paths=tuple(paths),
            )


def _unfence_command(blockers: Blockers, run: str, host: str) -> str | Hint:
    """Return the command that lifts a run's fence on a host, or an empty string if there is no fence.

    The fence must be lifted before the run's files are deleted or its container images are unpinned.
    """
    fence = next((fence for fence in blockers.fences if (fence.host, fence.run) == (host, run)), None)
    return blockers.releasing(run, host, etcd_fenced=fence.of_etcd) if fence else ""


def _classify(entry: Entry) -> tuple[ItemKind, str]:
    tree = entry.path.name.removesuffix("-wal")
    if traces.ORIGINAL_SEPARATOR in entry.path.name:
        return "set-aside", "etcd's configuration from before the run"
    if tree in cleanup.TREES:
        return "set-aside", _DIRECTORY_LABELS.get(tree, tree)
    if entry.path.suffix == ".db":
        return "snapshot", f"snapshot {entry.path.name}"
    return "run-files", "plan, journal and working files"


def _cleanup_command(blockers: Blockers, run: str, host: str) -> str | Hint | None:
    """Return the next requorum command toward deleting a run's files, or None if they must be deleted manually."""
    if blockers.is_unfinished(run) or blockers.is_live(run):
        return blockers.finishing(run)
    if run in rolled_back.writes_by_run(blockers.survey) and not blockers.standing(run).forgotten:
        return blockers.typed("rollback", run, "--undo")  # cleanup refuses until these writes are restored
    if run and not blockers.standing(run).forgotten:
        return blockers.before_cleanup or blockers.typed("cleanup", run)
    if not blockers.has_quorum or any(lock.run == run for lock in blockers.locks if run):
        # These files may be the only copy of the data, and they identify the owner of the lock.
        return blockers.typed("check") if blockers.has_quorum else blockers.typed("survey", "--verify")
    if run and host in blockers.standing(run).hosts:
        return blockers.typed("cleanup", run)  # this host missed the run's cleanup
    # These files belong to no run, or a cleanup kept them because requorum did not create them.
    return None
