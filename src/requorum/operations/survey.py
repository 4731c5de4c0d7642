"""Look at every disk, change nothing, and judge what is possible."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum.errors import Unreachable
from requorum.etcd.binaries import Binaries
from requorum.evidence import codec
from requorum.evidence.model import OffHost, Survey
from requorum.hosts.ssh import client
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess
from requorum.procedures import names
from requorum.reports.survey import SurveyAndVerdict
from requorum.survey import gather
from requorum.verdict.decide import decide


def judged(survey: Survey, seen_revision: int = 0) -> SurveyAndVerdict:
    """A survey with its verdict. ``seen_revision`` is one that the operator knows to have been served (0: none is known); a
    saved survey keeps its own."""
    survey = replace(survey, seen_revision=seen_revision) if seen_revision else survey
    return SurveyAndVerdict(survey=survey, verdict=decide(survey))


def load(path: Path) -> Survey:
    """A survey out of a file, perhaps of another machine; raises UsageError."""
    return codec.load(path, Survey, wrapper="survey")


def survey_dirs(
    dirs: Sequence[Path],
    snapshots: Sequence[str] = (),
    wal_dirs: Sequence[Path] = (),
    *,
    in_full: bool,
    programs: Binaries | None = None,
) -> Survey:
    """Survey plain data dirs. ``in_full``: every file is read and checked from end to end."""
    named = [Path(path) for path in hosts.absolute_snapshots(snapshots, ())]
    read = partial(gather.survey_dirs, in_full=in_full, snapshots=named, wal_dirs=wal_dirs, binaries=programs)
    return read(tuple(dirs))


def survey_hosts(
    world: ClusterAccess, snapshots: Sequence[str] = (), powered_off: Sequence[str] = (), *, in_full: bool
) -> Survey:
    """Survey the hosts of an inventory; raises Unreachable when not one of them answers."""
    named = hosts.absolute_snapshots(snapshots, world.connections.names())
    read = partial(gather.survey_hosts, in_full=in_full, snapshots=named, powered_off=powered_off)
    survey = read(world.inventory, world.connections, world.programs)
    silent = [host for host in survey.hosts if host.unreachable]
    if silent and len(silent) == len(survey.hosts):
        address = next(host.address for host in world.inventory.hosts if host.name == silent[0].name)
        raise Unreachable(
            f"no host can be reached: {'; '.join(host.unreachable for host in silent)}",
            hint=client.hint_of(address, silent[0].unreachable),
        )
    return without_powered_off(world, survey, powered_off)


def without_powered_off(world: ClusterAccess, survey: Survey, powered_off: Sequence[str]) -> Survey:
    """Record in a survey which hosts are powered off; raises UsageError for an ambiguous name.

    An unknown name is ignored, so that a monitoring command keeps working after its host was removed. Planning rejects it.

    Only the disks can tell which host a member name or ID means. That host was tried, and is taken out if it did not answer.
    """
    if not powered_off:
        return survey
    survey = _without_hosts(world, survey, powered_off)
    known = [*filter(names.of_survey(survey).knows, powered_off)]
    silent = [node.host for node in nodes_named(world, survey, known).values() if not node.answers]
    return _without_hosts(world, survey, [*powered_off, *silent])


def nodes_named(world: ClusterAccess, survey: Survey, powered_off: Sequence[str]) -> dict[str, names.Node]:
    """Resolve the arguments of ``--powered-off``. Hosts that are never surveyed, such as workers, are no nodes."""
    known = names.of_survey(survey)
    others = {host.name for host in (*world.inventory.hosts, *world.inventory.workers) if not known.knows(host.name)}
    if not names.peers_of(survey.members):  # no disk lists the members, so no name can be called wrong
        others |= {name for name in powered_off if not known.knows(name)}
    return {name: known.find(name, "--powered-off") for name in powered_off if name not in others}


def _without_hosts(world: ClusterAccess, survey: Survey, off: Sequence[str]) -> Survey:
    return replace(
        survey,
        members=tuple(member for member in survey.members if member.host not in off),
        hosts=tuple(host for host in survey.hosts if host.name not in off),
        powered_off=tuple(
            OffHost(name=host.name, address=host.address.host, member=host.member)
            for host in world.inventory.hosts
            if host.name in off
        ),
    )
