"""Read what runs have left on the hosts: fences, locks, image pins and files. Changes nothing and takes no lock."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from requorum.deployments import kubelet, parked_manifests
from requorum.errors import RequorumError
from requorum.evidence.model import DiskLayout, MemberEvidence, Survey
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands, files, image_pins
from requorum.run.state import journal, lock, takeover

DU_SECONDS = 60.0
ORIGINAL = ".requorum-"
"""Between the name of a configuration file and the run that has kept its original."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fence:
    """A run's fences on one host. ``programs`` are the units and pods that they keep stopped."""

    host: str
    run: str
    programs: tuple[str, ...]
    of_etcd: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Lock:
    """A member's lock. ``fault`` says why it cannot be read; ``run`` is empty then.

    ``live``: its holder was seen at work. ``needs_take_over``: this machine cannot prove that the holder is gone.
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
class Standing:
    """How far a run has come, according to the members that answer.

    ``state`` is a journal's state, or empty for an unfinished run. ``hosts`` keep a directory of it. ``forgotten``: most members
    answer and keep none, so nobody can resume it, roll it back or clean it up from the hosts. ``agreed``: most members that
    answer say that it has finished.
    """

    state: str
    hosts: tuple[str, ...]
    forgotten: bool
    agreed: bool

    @property
    def ended(self) -> bool:
        """Whether the run has finished or was rolled back."""
        return self.state in (journal.FINISHED, journal.ROLLED_BACK)


def places(survey: Survey) -> list[tuple[str, DiskLayout]]:
    """Return the host and the directories of each member that could be inspected."""
    return [(member.host, member.layout) for member in survey.members if member.layout]


def fences(survey: Survey) -> list[Fence]:
    """Return the fences that a survey saw, by host and run."""
    found: dict[tuple[str, str], list[str]] = {}
    for member in survey.members:
        if member.known_deployment and member.known_deployment.fenced_by:
            found.setdefault((member.host, member.known_deployment.fenced_by), []).append("etcd")
    of_etcd = set(found)
    for host in survey.hosts:
        named = [(service.unit.removesuffix(".service"), service.fences) for service in host.services]
        for program, runs in [*named, *((pod.program, pod.fences) for pod in host.pods)]:
            for run in runs:
                found.setdefault((host.name, run), []).append(program)
    return [
        Fence(host=host, run=run, programs=tuple(names), of_etcd=(host, run) in of_etcd)
        for (host, run), names in found.items()
    ]


def locks(connections: Connections, members: Sequence[tuple[str, DiskLayout]]) -> list[Lock]:
    """Return the locks of these members."""
    found = parallel_map(lambda member: _lock(connections[member[0]], member[1]), members)
    return [held for held in found if held]


def _lock(connection: Connection, place: DiskLayout) -> Lock | None:
    path = Path(place.work, "lock.json")
    try:
        held: dict[str, Any] = lock.read_at(connection, path)
        if not held:
            return None
        return Lock(
            host=connection.name,
            path=str(path),
            run=held["run"],
            holder=str(held.get("holder")),
            live=lock.is_live(connection, path, held),
            needs_take_over=lock.needs_take_over(held),
        )
    except (RequorumError, OSError) as err:
        return Lock(host=connection.name, path=str(path), fault=str(err))


def standing(connections: Connections, members: Sequence[tuple[str, DiskLayout]], run: str, *, of: int) -> Standing:
    """Ask ``members`` about a run. ``of`` is the number of members in all, including those that do not answer."""

    def state_at(member: tuple[str, DiskLayout]) -> str | None:
        connection, folder = connections[member[0]], Path(member[1].work, run)
        with contextlib.suppress(RequorumError, OSError):
            if not journal.is_run_name(run) or not connection.call(files.there, folder / "plan.json"):
                return None
        return takeover.state_on(connection, folder)

    answers = parallel_map(state_at, members)
    states = [state for state in answers if state is not None]
    # A member that missed the end reports an earlier state, so the furthest state that half of them report counts.
    furthest = (journal.ROLLED_BACK, journal.ROLLING_BACK, journal.FINISHED)
    return Standing(
        state=next((state for state in furthest if 2 * states.count(state) >= max(len(states), 1)), ""),
        agreed=takeover.agreed_state([state or "" for state in answers]) == journal.FINISHED,
        hosts=tuple(host for (host, _), state in zip(members, answers, strict=True) if state is not None),
        forgotten=not states or 2 * answers.count(None) > of,
    )


def work_dirs(place: DiskLayout) -> list[Path]:
    """Return the directories in which runs keep a member's files: one on each of its file systems."""
    return [Path(path) for path in dict.fromkeys((place.work, place.snap_work, place.wal_work)) if path]


def run_entries(connection: Connection, place: DiskLayout, configs: Sequence[str]) -> dict[str, list[Entry]]:
    """Return what each run's directories hold, and the originals that it keeps of the configuration files ``configs``.

    Files that belong to no run are listed under the empty name.
    """
    paths: dict[Path, str] = {}
    for config in map(Path, configs):
        for folder in (
            (config.parent, parked_manifests.folder_of(config.parent)) if config.parent.name else (config.parent,)
        ):
            for name in connection.call(files.names_in, folder):
                original, _, run = name.rpartition(ORIGINAL)
                if original == config.name and journal.is_run_name(run):
                    paths[folder / name] = run
    for work in work_dirs(place):
        for name in connection.call(files.names_in, work):
            if name.endswith(".db"):
                paths[work / name] = ""
            elif journal.is_run_name(name) and name != lock.BUSY:
                paths |= {work / name / inner: name for inner in connection.call(files.names_in, work / name)}
    found: dict[str, list[Entry]] = {}
    for entry in _measure(connection, [*paths]):
        found.setdefault(paths[entry.path], []).append(entry)
    return found


def _measure(connection: Connection, paths: Sequence[Path]) -> Iterator[Entry]:
    """Measure files and trees. One that a live run removes meanwhile is left out."""
    if not paths:
        return
    script = 'du -0sbl --time --time-style=+%s -- "$@"; [ $? -le 1 ]'
    listed = connection.call(commands.run, ["sh", "-c", script, "du", *map(str, paths)], seconds=DU_SECONDS).out
    for row in listed.split("\0"):
        size, modified, path = [*row.split("\t", 2), "", ""][:3]
        if size.isdecimal() and modified.isdecimal() and Path(path) in paths:
            yield Entry(path=Path(path), size=int(size), modified=int(modified))


def runs_pods(survey: Survey, host: str) -> bool:
    """Return whether a run may have pinned images on a host: kubelet runs etcd or the control plane there."""
    members: list[MemberEvidence] = [member for member in survey.members if member.host == host]
    deployments = [member.known_deployment for member in members if member.known_deployment]
    return any(kubelet.UNIT in deployment.units for deployment in deployments) or any(
        seen.pods for seen in survey.hosts if seen.name == host
    )


def pins(connection: Connection) -> dict[str, tuple[str, ...]]:
    """Return the images that each run has pinned; raises RequorumError if the container runtime does not answer."""
    found: dict[str, tuple[str, ...]] = {}
    for run, image in connection.call(image_pins.pins, kubelet.read(connection).socket):
        found[run] = (*found.get(run, ()), image)
    return found
