"""Survey in full, decide, and plan a recovery; nothing is changed."""

import datetime
import os
import secrets
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import msgspec

from requorum.errors import Refused, RequorumError, UsageError
from requorum.evidence import codec
from requorum.evidence.model import Peer, Survey
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.procedures import names, recover
from requorum.procedures.model import Plan
from requorum.proof import access
from requorum.reports.plan import Planned
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.engine import runbook
from requorum.run.hooks import origin
from requorum.run.state import journal as journals
from requorum.run.steps.common import resurvey
from requorum.run.support import disk_probe, space
from requorum.shellwords import quote
from requorum.survey.member import status
from requorum.verdict.model import REBUILD, START_AS_IS


def plan_recovery(
    world: ClusterAccess,
    *,
    snapshots: Sequence[str] = (),
    source: str = "",
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    seen_revision: int = 0,
) -> Planned:
    """What would be done to recover the cluster of these hosts.

    ``snapshots`` may be recovered from, too (a path here, or HOST:PATH); ``source`` names what to rebuild from, as the survey
    calls it; ``powered_off`` are hosts and members that are certainly off, ``without`` those in whose place nothing is
    done, though their disks count; ``seen_revision`` is known to have been served.
    Raises Refused where nothing can or should be done.
    """
    survey = surveys.survey_hosts(world, snapshots, powered_off, in_full=True)
    out = _members_named(survey, without)
    judged = surveys.judged(resurvey.only_reading(survey, out), seen_revision)
    planned = from_verdict(world, judged, powered_off=powered_off, without=out, source=source)
    return replace(planned, plan=access.gate_recovery(planned.plan, planned.survey, world.connections))


def from_verdict(
    world: ClusterAccess,
    judged: SurveyAndVerdict,
    *,
    powered_off: Sequence[str],
    without: Sequence[str] = (),
    source: str = "",
) -> Planned:
    """The same, where every disk was just read in full."""
    off = with_members(world, judged.survey, powered_off)
    gate_powered_off(world, judged.survey, off)
    made = recover.make_plan(
        judged.survey,
        judged.verdict,
        run=new_run(),
        tools=world.programs.folder if world.programs else "",
        powered_off=off,
        without=without,
        source_id=source,
    )
    made = origin.with_hooks(made, world.inventory)
    space.require_room(made, judged.survey)
    return Planned(survey=judged.survey, verdict=judged.verdict, plan=runbook.written_out(made))


def obstacle(world: ClusterAccess, judged: SurveyAndVerdict, powered_off: Sequence[str] = ()) -> str:
    """What a recovery would be refused for, with what helps; empty where nothing is known, or none is called for."""
    if judged.verdict.kind not in (START_AS_IS, REBUILD):
        return ""
    try:
        off, tools = with_members(world, judged.survey, powered_off), world.programs.folder if world.programs else ""
        planned = recover.make_plan(judged.survey, judged.verdict, run=new_run(), tools=tools, powered_off=off)
    except RequorumError as err:
        return "; ".join(filter(None, [err.message, err.hint]))
    full = [member for member in planned.started if member.place.free < disk_probe.START_BYTES]
    return "; ".join(
        f"room on {one.host}: only {one.place.free >> 20} MiB are free beside {one.place.data_dir}" for one in full
    )


def _members_named(survey: Survey, without: Sequence[str]) -> tuple[str, ...]:
    """Resolve the arguments of ``--without`` to the names of surveyed members; raises UsageError."""
    if not without:
        return ()
    known, hosts = names.of_survey(survey), {member.host for member in survey.members}
    members = {name: known.member(name, "--without") for name in without}
    for name, member in members.items():
        if not any(node.member == member and node.host in hosts for node in known.nodes):
            raise UsageError(
                f"--without {quote(name)}: this is no surveyed member",
                code="not-a-member",
                hint=f"if its host is certainly off: --powered-off {quote(name)}",
            )
    return tuple(dict.fromkeys(members.values()))


def new_run() -> str:
    """A name for a run: when it was planned, and four random digits."""
    return f"{datetime.datetime.now(datetime.UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(2)}"


def with_members(world: ClusterAccess, survey: Survey, powered_off: Sequence[str]) -> tuple[str, ...]:
    """Return the hosts that are off and the members on them; raises UsageError for a name that is unknown or ambiguous."""
    if not powered_off:
        return ()
    nodes = surveys.nodes_named(world, survey, powered_off)
    as_typed = [name for name in powered_off if name not in nodes or nodes[name].answers]
    off = [name for node in nodes.values() if not node.answers for name in (node.host, *node.members, *node.voters)]
    return tuple(dict.fromkeys(filter(None, [*off, *as_typed])))


def gate_powered_off(world: ClusterAccess, survey: Survey, powered_off: Sequence[str]) -> None:
    """What was called powered off, and answers at one of its addresses, is not: exit 4.

    It is tried from here and from every host that was surveyed: the operator's own way may be what is broken.
    """
    hosts = {host.name: host for host in world.inventory.hosts}
    peers = [peer for member in survey.members if member.readable_db for peer in member.readable_db.peers]
    nodes = names.of_survey(survey).nodes if powered_off else ()
    tried: list[Connection] = [LocalConnection("this machine")]
    tried += [world.connections[host.name] for host in survey.hosts if not host.unreachable]
    for name in powered_off:
        member = hosts[name].member if name in hosts else ""
        urls = {
            url
            for peer in peers
            if (peer.name in (name, member) and peer.name)
            or name == f"{peer.id:x}"
            or (name in hosts and _is_at(peer, hosts[name].address.host))
            for url in (*peer.peer_urls, *peer.client_urls)
        }
        urls |= {url for node in nodes if node.is_called(name) and not node.answers for url in node.peer_urls}
        surveyed = {member.name for member in survey.members}
        wanted = [(connection, url) for url in sorted(urls) for connection in tried] if name not in surveyed else []
        answers = parallel_map(lambda pair: status.answers(*pair), wanted)
        for (connection, url), answered in zip(wanted, answers, strict=True):
            if answered:
                raise Refused(
                    f"{name} was declared powered off, but {url} answers (asked from {connection.name})",
                    code="member-running",
                    hint="add it to the inventory, or stop it: it could form a cluster of its own",
                )


def _is_at(peer: Peer, address: str) -> bool:
    return address in names.addresses_of((*peer.peer_urls, *peer.client_urls))


def save(made: Plan, path: Path) -> None:
    """Write a plan to a new file; raises UsageError where there is one already, RequorumError where it cannot be written."""
    gate_new(path)
    try:
        raw = msgspec.json.format(msgspec.json.encode(made), indent=1)
        written = files.create_exclusively(path.absolute(), raw)
    except OSError as err:
        raise RequorumError(f"{path}: {err.strerror}") from err
    if not written:
        raise _exists(path)


def gate_new(path: Path) -> None:
    """Raise UsageError where a file that is to be written is there already, or may not be written."""
    if path.exists():
        raise _exists(path)
    if not path.absolute().parent.is_dir():
        raise UsageError(f"{path.absolute().parent} is no folder")
    if not os.access(path.absolute().parent, os.W_OK):
        raise UsageError(f"{path}: this user may not write to that folder", hint="name another one")


def _exists(path: Path) -> UsageError:
    return UsageError(f"{path} exists already", hint="requorum overwrites nothing: choose another name")


def load(path: Path) -> Plan:
    """A plan that was saved; raises UsageError unless it is whole and makes sense."""
    made = codec.load(path, Plan)
    if made.switches:
        raise UsageError(f"{path} is the plan of a {made.kind}", hint="type that command: it plans anew each time")
    names = {member.name for member in made.members}
    steps = [step for phase in made.phases for step in phase.steps]
    if not journals.is_run_name(made.run) or not steps or any(step.member not in (*names, "") for step in steps):
        raise UsageError(
            f"{path}: this plan was edited, and is not valid any more", hint="make a new plan: requorum plan"
        )
    return made
