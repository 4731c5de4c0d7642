"""What every step is given: the plan, the journal, the hosts, and a way to ask the operator."""

import math
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field
from pathlib import Path

from requorum.deployments import kinds
from requorum.deployments.config import MemberConfig
from requorum.errors import RequorumError
from requorum.etcd.binaries import Binaries
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.system import files, member_files, processes
from requorum.procedures.model import Part, Plan, PlanMember, Step, parts_of, trees_of, work_of
from requorum.proof.prove import HEALTH_SECONDS, Asked
from requorum.run.state.journal import Journal
from requorum.run.support import stuck_process
from requorum.survey.member import binaries
from requorum.survey.member.copies import Copies
from requorum.verdict.model import Source
from requorum.workbench.audit import Ahead


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """One run in progress.

    ``ask`` shows a text, and returns whether the operator confirmed with the cluster's name. ``fresh``: this process
    began the run. ``leaving`` are the hosts that it begins to leave out, with the reason. ``data_moved``: a process before this
    one has moved data, or started a member. ``yes``: nobody is asked, so nothing is done but what was agreed to before.
    ``programs`` are etcd's programs on this machine: members here run with them, and hosts that lack etcd's programs are
    brought them. ``behind`` are runs that follow this one at once, and bring back what both have stopped. ``waiting``: since when
    threads of etcd wait for their disk (:mod:`requorum.run.support.stuck_process`). ``deadline``: when a shutdown must
    have stopped etcd, on
    the monotonic clock. ``read_ahead``: what was read of the members' dbs while the source was built. ``copies``: what
    this machine holds of hosts without Python (:mod:`requorum.run.support.mirrors`). ``holder``: the name of the fence
    under which a
    rollback leaves etcd, instead of starting it.
    """

    journal: Journal
    connections: Connections
    ask: Callable[[str], bool]
    programs: Binaries | None = None
    take_over: bool = False
    fresh: bool = False
    leaving: Mapping[str, str] = field(default_factory=dict)
    data_moved: bool = False
    yes: bool = False
    epoch: int = 1
    deadline: float = math.inf
    behind: tuple[str, ...] = ()
    holder: str = ""
    saving: "list[Future[None]]" = field(default_factory=list)
    read_ahead: list[Ahead] = field(default_factory=list)
    copies: Copies = field(default_factory=Copies)
    waiting: dict[str, float] = field(default_factory=dict)
    interrupted: Callable[[], bool] = lambda: False
    caught_up: Callable[[str, int, int], None] = lambda _who, _applied, _of: None
    moved: Callable[[str, int, int], None] = lambda _who, _done, _of: None

    @property
    def plan(self) -> Plan:
        """The plan that is carried out: once the fenced disks were read again, what was decided then."""
        return self.journal.plan

    @property
    def source(self) -> Source:
        """The source, as it was when the fenced disks were read again: its log may have grown since the plan."""
        if self.plan.source is None:
            raise RequorumError("this plan has no source")
        return self.plan.source

    @property
    def least_revision(self) -> int:
        """Where the cluster must stand at the end."""
        return self.plan.least_revision

    def steps(self) -> list[Step]:
        """Every step of the plan."""
        return [step for phase in self.plan.phases for step in phase.steps]

    def begun(self) -> list[Step]:
        """Every step of the plan that began."""
        return [step for step in self.steps() if step.id in self.journal.begun]

    @property
    def members(self) -> tuple[PlanMember, ...]:
        """Every member whose host takes part."""
        return tuple(member for member in self.plan.members if member.host not in self.journal.left_out)

    def host(self, member: PlanMember) -> Connection:
        """The host that a member is on."""
        return self.connections[member.host]

    def tools(self, member: PlanMember) -> Binaries:
        """etcd's programs on a member's host; those that the operator named are for members on this machine."""
        here = not member.deployment.supervised and self.host(member).local
        return self.programs if here and self.programs else member.tools

    def asked(self) -> list[Asked]:
        """The members that run in the end, and how each is asked."""
        return [self.asked_of(member) for member in self.plan.started]

    def asked_of(self, member: PlanMember) -> Asked:
        """How a member is asked: on its own host, with its own certificates."""
        inside = self.plan.switches and member.bring_tools and member.deployment.image
        tools = self._in_container(member) if inside else self.tools(member)
        return Asked(host=self.host(member), tools=tools, config=member.config)

    def _in_container(self, member: PlanMember) -> Binaries:
        """The programs of a member's own container, once that runs: who only asks it needs no copy of them."""
        deadline = time.monotonic() + HEALTH_SECONDS
        while not isinstance(found := binaries.find(self.host(member), member.deployment, member.config), Binaries):
            time.sleep(1)
            if (why := self.dead(member.config)) or time.monotonic() > deadline:
                raise RequorumError(f"{member.name} does not run: {why or 'its container has not started'}")
        return found

    def dead(self, config: MemberConfig) -> str:
        """Why a member that was started does not run any more; empty while it does. Whoever waits for one asks this, so a Ctrl-C
        ends the waiting; so does an etcd that hangs."""
        self.go_on()
        member = self.plan.member(config.name)
        host, folders = self.host(member), folders_of(member)
        if why := kinds.of(member.deployment).dead(host, member.deployment, folders):
            return why
        stuck_process.refuse(host, member.name, folders, self.waiting)
        return ""

    def go_on(self) -> None:
        """Raise RequorumError once the operator wants the run to stop."""
        if self.interrupted():
            raise RequorumError("interrupted")

    def work(self, member: PlanMember) -> Path:
        """This run's folder on the file system of a member's data dir."""
        return Path(work_of(member, self.plan.run))


def folders_of(member: PlanMember) -> list[Path]:
    """The dirs that a member's etcd writes to."""
    return [Path(member.place.data_dir), Path(member.place.wal_dir)]


def nothing_runs(context: Context, member: PlanMember) -> None:
    """Raise RequorumError when a process is on a member's files."""
    running = context.host(member).call(processes.holders_of, folders_of(member))
    if running:
        holder = running[0]
        raise RequorumError(
            f"{member.name}: {holder.command!r} (pid {holder.pid}) is on the member's files",
            hint="something starts etcd past the fence: find out what, stop it, and type the command again",
        )


def still_fenced(context: Context, member: PlanMember) -> None:
    """Raise RequorumError unless this run's fence stands and nothing runs on the files. A disk that is only read has no fence."""
    if member in context.plan.only_read:
        nothing_runs(context, member)
        return
    by = kinds.of(member.deployment).fenced_by(context.host(member), member.deployment)
    if by != context.plan.run:
        raise RequorumError(
            f"{member.name}: the fence is gone ({kinds.by_hand(member.deployment).fence_at(member.deployment)} was replaced)",
            hint="somebody, or a configuration tool, wrote the file back: stop that, then resume",
        )
    nothing_runs(context, member)


def parts(context: Context, member: PlanMember, name: str) -> tuple[Part, Part]:
    """A member's log and its db, and where this run keeps them under a name."""
    return parts_of(member, context.plan.run, name)


def take_out(context: Context, member: PlanMember, name: str, *, others: bool = False) -> int:
    """Move a member's own files out of its folders, into this run's; returns how many. ``others``: whatever lies there."""
    host = context.host(member)
    return sum(
        host.call(member_files.move, Path(part.folder), Path(part.kept), Path(part.work), log=part.log, others=others)
        for part in parts(context, member, name)
    )


def put_in(context: Context, member: PlanMember, name: str, displaced: str = "") -> None:
    """Move what this run keeps under a name into a member's dirs. What lies in its place goes under the name ``displaced``; where
    there is none, that is an error."""
    run, host = context.plan.run, context.host(member)
    aside = [Path(tree) for tree, _ in trees_of(member, run, displaced)] if displaced else [None, None]
    for (tree, folder), other in zip(trees_of(member, run, name), aside, strict=False):
        host.call(member_files.put_in, Path(tree), Path(folder), other)


def take_out_written(context: Context, member: PlanMember) -> None:
    """Set aside what the run put into a member's dirs, and what its etcd has written there since; folders that were not there
    before go."""
    take_out(context, member, "rolled-back")
    host = context.host(member)
    made = [Path(part.folder) for part in parts(context, member, "old") if not host.call(files.there, Path(part.kept))]
    for folder in made:
        host.call(files.remove_if_empty, folder)
    if len(made) == len(parts(context, member, "old")):
        host.call(files.remove_if_empty, Path(member.place.data_dir) / "member")
