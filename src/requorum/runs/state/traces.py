"""Find the fences, locks, pinned container images and files that runs have left on the hosts.

This module changes nothing and takes no locks.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from requorum.base.errors import RequorumError, UsageError
from requorum.base.shell import shell_scripts
from requorum.deployments import kubelet, parked_manifests
from requorum.hosts import batching
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands, files, image_pins
from requorum.plans import recover
from requorum.plans.model import Plan
from requorum.plans.outage import services_stopped_by
from requorum.runs.state import journal, lock, takeover
from requorum.survey.evidence import codec
from requorum.survey.evidence.member_state import is_manageable
from requorum.survey.evidence.model import STARTUP, DiskLayout, MemberEvidence, Survey, is_power_run
from requorum.verdict.cluster import shutdown_record

DU_SECONDS = 60.0
ORIGINAL_SEPARATOR = ".requorum-"
"""The separator in ``FILE.requorum-RUN``, the name under which a run saves the original of a configuration file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fence:
    """The fences that one run has placed on one host. ``programs`` lists the fenced systemd units and static pods."""

    host: str
    run: str
    programs: tuple[str, ...]
    of_etcd: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Lock:
    """A member's lock.

    - ``live``: whether the holder was observed to be active.
    - ``needs_take_over``: true if this machine cannot prove that the holder is dead.
    - ``fault``: the error if the lock cannot be read. ``run`` is then empty.
    """

    host: str
    path: str
    run: str = ""
    holder: str = ""
    live: bool = False
    needs_take_over: bool = False
    fault: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """A file or a directory tree. ``size`` is in bytes, ``modified`` in seconds since the epoch."""

    path: Path
    size: int
    modified: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RunStatus:
    """The status of a run according to the members that respond.

    - ``state``: the journal state, or empty for an unfinished run.
    - ``hosts``: the hosts that have a directory for the run.
    - ``forgotten``: a majority of all members, or every responding member, has no such directory. The run then cannot
      be resumed, rolled back or cleaned up from the hosts.
    - ``agreed``: a majority of the responding members report that the run has finished.
    """

    state: str
    hosts: tuple[str, ...]
    forgotten: bool
    agreed: bool

    @property
    def ended(self) -> bool:
        """Whether the run has finished or was rolled back."""
        return self.state in (journal.FINISHED, journal.ROLLED_BACK)


def member_layouts(survey: Survey) -> list[tuple[str, DiskLayout]]:
    """Return the host and the directories of each member that could be inspected."""
    return [(member.host, member.known_place) for member in survey.members if member.known_place]


def fences(survey: Survey) -> list[Fence]:
    """Return the fences that a survey found, grouped by host and run."""
    programs: dict[tuple[str, str], list[str]] = {}
    for member in survey.members:
        if member.known_deployment and member.known_deployment.fenced_by:
            programs.setdefault((member.host, member.known_deployment.fenced_by), []).append("etcd")
    of_etcd = set(programs)
    for host in survey.hosts:
        unit_fences = [(service.unit.removesuffix(".service"), service.fences) for service in host.services]
        for program, runs in [*unit_fences, *((pod.program, pod.fences) for pod in host.pods)]:
            for run in runs:
                programs.setdefault((host.name, run), []).append(program)
    return [
        Fence(host=host, run=run, programs=tuple(names), of_etcd=(host, run) in of_etcd)
        for (host, run), names in programs.items()
    ]


def locks(connections: Connections, members: Sequence[tuple[str, DiskLayout]]) -> list[Lock]:
    """Return the locks of these members."""
    results = parallel_map(lambda member: _read_lock(connections[member[0]], member[1]), members)
    return [result for result in results if result]


def _read_lock(connection: Connection, layout: DiskLayout) -> Lock | None:
    path = Path(layout.work, "lock.json")
    try:
        record: dict[str, Any] = lock.read_at(connection, path)
        if not record:
            return None
        return Lock(
            host=connection.name,
            path=str(path),
            run=record["run"],
            holder=str(record.get("holder")),
            live=lock.is_live(connection, path, record),
            needs_take_over=lock.needs_take_over(record),
        )
    except (RequorumError, OSError) as err:
        return Lock(host=connection.name, path=str(path), fault=str(err))


def read_status(
    connections: Connections, members: Sequence[tuple[str, DiskLayout]], run: str, *, total: int
) -> RunStatus:
    """Query ``members`` for the status of a run. ``total`` is the cluster size, including unreachable members."""

    def state_at(member: tuple[str, DiskLayout]) -> str | None:
        connection, directory = connections[member[0]], Path(member[1].work, run)
        with contextlib.suppress(RequorumError, OSError):
            if not journal.is_run_name(run):
                return None
            has_plan = partial(files.check_exists, directory / "plan.json")
            batching.read_ahead(connection, has_plan, partial(files.read_file, directory / "journal.jsonl"))
            if not batching.result_of(connection, has_plan):
                return None
        return takeover.state_on(connection, directory)

    with batching.remembering(*(connections[host] for host, _ in members)):
        responses = parallel_map(state_at, members)
    states = [state for state in responses if state is not None]
    # A member that missed the end of the run reports an earlier state, so use the most advanced state that at least
    # half of them report.
    furthest = (journal.ROLLED_BACK, journal.ROLLING_BACK, journal.FINISHED)
    return RunStatus(
        state=next((state for state in furthest if 2 * states.count(state) >= max(len(states), 1)), ""),
        agreed=takeover.agreed_state([state or "" for state in responses]) == journal.FINISHED,
        hosts=tuple(host for (host, _), state in zip(members, responses, strict=True) if state is not None),
        forgotten=not states or 2 * responses.count(None) > total,
    )


def work_dirs(layout: DiskLayout) -> list[Path]:
    """Return a member's work directories, one for each file system that it uses."""
    return [Path(path) for path in dict.fromkeys((layout.work, layout.snap_work, layout.wal_work)) if path]


def run_entries(connection: Connection, layout: DiskLayout, configs: Sequence[str]) -> dict[str, list[Entry]]:
    """Return each run's files on a host: the contents of its work directories and its saved originals of ``configs``.

    Files that belong to no run are listed under the key ``""``.
    """
    paths: dict[Path, str] = {}
    places = [(config, directory) for config in map(Path, configs) for directory in _places_of_originals(config)]
    listed = _list_all(connection, [*(directory for _, directory in places), *work_dirs(layout)])
    for config, directory in places:
        for name in listed[directory]:
            original, _, run = name.rpartition(ORIGINAL_SEPARATOR)
            if original == config.name and journal.is_run_name(run):
                paths[directory / name] = run
    in_work = [work / name for work in work_dirs(layout) for name in listed[work]]
    inside = _list_all(connection, [it for it in in_work if journal.is_run_name(it.name) and it.name != lock.BUSY_FILE])
    for path in in_work:
        if path.name.endswith(".db"):
            paths[path] = ""
        paths |= {path / inner: path.name for inner in inside.get(path, ())}
    entries: dict[str, list[Entry]] = {}
    for entry in _measure(connection, [*paths]):
        entries.setdefault(paths[entry.path], []).append(entry)
    return entries


def _places_of_originals(config: Path) -> tuple[Path, ...]:
    return (config.parent, parked_manifests.parking_dir(config.parent)) if config.parent.name else (config.parent,)


def _list_all(connection: Connection, directories: Sequence[Path]) -> dict[Path, list[str]]:
    with batching.remembering(connection):
        batching.read_ahead(connection, *(partial(files.list_dir, directory) for directory in directories))
        return {directory: connection.call(files.list_dir, directory) for directory in directories}


def _measure(connection: Connection, paths: Sequence[Path]) -> Iterator[Entry]:
    """Yield the size and modification time of each path. Paths that an active run deletes in the meantime are skipped."""
    if not paths:
        return
    script = shell_scripts.load("runs/state/scripts/measure_paths.sh")
    output = connection.call(commands.run, ["sh", "-c", script, "du", *map(str, paths)], seconds=DU_SECONDS).out
    for row in output.split("\0"):
        size, modified, path = [*row.split("\t", 2), "", ""][:3]
        if size.isdecimal() and modified.isdecimal() and Path(path) in paths:
            yield Entry(path=Path(path), size=int(size), modified=int(modified))


def runs_pods(survey: Survey, host: str) -> bool:
    """Return whether kubelet runs etcd or the control plane on a host."""
    members: list[MemberEvidence] = [member for member in survey.members if member.host == host]
    deployments = [member.known_deployment for member in members if member.known_deployment]
    return any(kubelet.UNIT in deployment.units for deployment in deployments) or any(
        surveyed.pods for surveyed in survey.hosts if surveyed.name == host
    )


def pins(connection: Connection) -> dict[str, tuple[str, ...]]:
    """Return the container images that each run has pinned to protect them from garbage collection.

    Raises RequorumError if the container runtime does not respond.
    """
    images: dict[str, tuple[str, ...]] = {}
    for run, image in connection.call(image_pins.list_pins, kubelet.read(connection).socket):
        images[run] = (*images.get(run, ()), image)
    return images


@dataclass(frozen=True, slots=True, kw_only=True)
class PreviousRuns:
    """The state left by earlier shutdowns and startups.

    - ``interrupted``: whether one of them left its lock behind.
    - ``stopped``: the services that they stopped, as ``HOST: NAME``. For a unit that is not enabled, this is the only
      record that it should be running.
    """

    interrupted: bool = False
    stopped: frozenset[str] = frozenset()


def read_previous_runs(survey: Survey, connections: Connections, *, take_over: bool) -> PreviousRuns:
    """Return the state left by earlier runs. Raises Locked if another run is active or a recovery is unfinished."""
    members = [
        recover.planned_member(member, "keep", "", survey, "", "") for member in survey.members if is_manageable(member)
    ]
    last_record = shutdown_record.latest_record(survey.members)
    interrupted, stopped = (
        False,
        set(last_record.stopped if last_record and not last_record.closed_by.endswith(STARTUP) else ()),
    )
    for member in members:
        host = connections[member.host]
        if not (lock_record := lock.read(host, member)):
            continue
        run = lock_record["run"]
        if (
            is_power_run(run)
            and journal.is_run_name(run)
            and (take_over or lock.claim_if_abandoned(host, member, lock_record))
        ):
            interrupted = True
            with contextlib.suppress(OSError, UsageError):
                raw = host.call(files.read_file, Path(member.place.work, run, "plan.json"))
                stopped.update(services_stopped_by(codec.decode(raw, Plan)))
        elif not takeover.has_ended(connections, members, run):
            raise lock.locked_error(host, member, lock_record)
    return PreviousRuns(interrupted=interrupted, stopped=frozenset(stopped))
