"""The context that is passed to every step, and shared operations on a member's files."""

import math
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.runtime.polling import attempts
from requorum.deployments import kinds
from requorum.deployments.config import MemberConfig
from requorum.etcd import datadir
from requorum.hosts import batching
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.parallel import Task
from requorum.hosts.system import commands, files, member_files, processes
from requorum.hosts.timeouts import timeout_for_size
from requorum.plans.model import DirPair, Plan, PlanMember, Step, dir_pairs, stored_trees, work_dir_of
from requorum.runs.state.journal import Journal
from requorum.runs.verify.prove import HEALTH_SECONDS
from requorum.runs.workbench.audit import PrecomputedDigests
from requorum.survey.datafiles.copies import Copies
from requorum.survey.datafiles.files import DataFiles, files_of
from requorum.survey.evidence.model import Survey
from requorum.survey.member import binaries
from requorum.survey.member.endpoint import Endpoint
from requorum.verdict.model import Source

BLOCKED_SECONDS = 40.0
"""Seconds of blocked disk I/O after which etcd is considered hung. This exceeds Linux's 30 s SCSI timeout."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """The state of a run in progress, shared by its steps.

    - ``ask``: shows a prompt, and returns whether the operator confirmed by typing the cluster name.
    - ``local_binaries``: the etcd binaries on this machine, used for local members and copied to hosts that lack them.
    - ``fresh``: whether this process started the run.
    - ``newly_left_out``: the hosts that this process excludes from the run, with the reasons.
    - ``data_moved``: whether an earlier process moved data or started a member.
    - ``yes``: whether prompts are disabled. The run then does only what was approved beforehand.
    - ``brief``: whether a prompt omits what the operator has just read.
    - ``deadline``: the monotonic time by which a shutdown must have stopped etcd.
    - ``following_runs``: the runs that directly follow this one and will restart the services that they share with it.
    - ``hold_fence``: the name of the fence that a rollback leaves on etcd instead of starting it.
    - ``snapshot_tasks``: the snapshot being saved in the background, if any.
    - ``read_ahead``: the data read from the members' dbs while the source was being built.
    - ``sent_ahead``: the checksum of a db that every other member has received, with the number of relayed copies.
    - ``copies``: local copies of files from hosts without Python (:mod:`requorum.runs.support.mirrors`).
    - ``checked_before_lock``: what the checks found on each member whose turn to be locked has not come yet.
    - ``blocked_since``: when each etcd thread was first seen blocked on disk I/O.
    - ``check_resurvey``: raises RequorumError to reject the survey and the updated plan that follow fencing.
    - ``tell``: shows a note to the operator.
    """

    journal: Journal
    connections: Connections
    ask: Callable[[str], bool]
    local_binaries: Binaries | None = None
    take_over: bool = False
    fresh: bool = False
    newly_left_out: Mapping[str, str] = field(default_factory=dict)
    data_moved: bool = False
    yes: bool = False
    brief: bool = False
    epoch: int = 1
    deadline: float = math.inf
    following_runs: tuple[str, ...] = ()
    hold_fence: str = ""
    snapshot_tasks: list[Task[None]] = field(default_factory=list)
    read_ahead: list[PrecomputedDigests] = field(default_factory=list)
    sent_ahead: dict[str, int] = field(default_factory=dict)
    copies: Copies = field(default_factory=Copies)
    checked_before_lock: dict[str, Exception | None] = field(default_factory=dict)
    blocked_since: dict[str, float] = field(default_factory=dict)
    check_resurvey: Callable[[Survey, Plan], None] | None = None
    interrupted: Callable[[], bool] = lambda: False
    tell: Callable[[str], object] = lambda _text: None
    on_catch_up: Callable[[str, int, int], None] = lambda _member, _applied, _total: None
    on_transfer: Callable[[str, int, int], None] = lambda _host, _done, _total: None

    @property
    def plan(self) -> Plan:
        """The effective plan, including any changes from the re-survey after fencing."""
        return self.journal.plan

    @property
    def files(self) -> DataFiles:
        """The dbs, WALs and backups that the run opens."""
        return files_of(self.connections)

    @property
    def source(self) -> Source:
        """The plan's recovery source. Raises RequorumError if the plan has none.

        The members are surveyed again after they are fenced, which may update the source.
        """
        if self.plan.source is None:
            raise RequorumError("this plan has no recovery source")
        return self.plan.source

    @property
    def min_revision(self) -> int:
        """The minimum revision that the cluster must reach by the end of the run."""
        return self.plan.least_revision

    def steps(self) -> list[Step]:
        """Return all steps of the plan."""
        return [step for phase in self.plan.phases for step in phase.steps]

    def begun_steps(self) -> list[Step]:
        """Return the steps of the plan that have been started."""
        return [step for step in self.steps() if step.id in self.journal.begun]

    @property
    def members(self) -> tuple[PlanMember, ...]:
        """The members whose hosts have not been excluded from the run."""
        return tuple(member for member in self.plan.members if member.host not in self.journal.left_out)

    def host(self, member: PlanMember) -> Connection:
        """Return the connection to a member's host."""
        return self.connections[member.host]

    def binaries_of(self, member: PlanMember) -> Binaries:
        """Return the etcd binaries to use for a member.

        If the member runs on this machine without a supervisor, prefer the operator's local binaries.
        """
        is_local = not member.deployment.supervised and self.host(member).local
        return self.local_binaries if is_local and self.local_binaries else member.tools

    def clients(self) -> list[Endpoint]:
        """Return a client for each member that will be running at the end of the run."""
        return [self.client_of(member) for member in self.plan.started]

    def client_of(self, member: PlanMember) -> Endpoint:
        """Return a client that queries a member from its own host, with its own certificates."""
        use_container = self.plan.switches and member.bring_tools and member.deployment.image
        member_binaries = self._container_binaries(member) if use_container else self.binaries_of(member)
        return Endpoint(host=self.host(member), binaries=member_binaries, config=member.config)

    def _container_binaries(self, member: PlanMember) -> Binaries:
        """Wait for a member's container to start, and return the etcd binaries inside it."""
        reason = ""
        for attempt, _ in enumerate(attempts(HEALTH_SECONDS, 1)):
            if attempt and (reason := self.down_reason(member.config)):  # give the container a second to appear
                break
            if isinstance(result := binaries.find(self.host(member), member.deployment, member.config), Binaries):
                return result
        raise RequorumError(f"{member.name} is not running: {reason or 'its container has not started'}")

    def down_reason(self, config: MemberConfig) -> str:
        """Return why a started member is no longer running, or an empty string if it is running.

        Raises RequorumError after Ctrl-C or if etcd is hung, so that callers stop waiting for the member.
        """
        self.check_interrupt()
        member = self.plan.member(config.name)
        host, directories = self.host(member), member_directories(member)
        if reason := kinds.driver_for(member.deployment).failure_reason(host, member.deployment, directories):
            return reason
        _raise_if_hung(host, member.name, directories, self.blocked_since)
        return ""

    def check_interrupt(self) -> None:
        """Raise RequorumError if the operator has interrupted the run."""
        if self.interrupted():
            raise RequorumError("interrupted")

    def work_dir(self, member: PlanMember) -> Path:
        """Return this run's work directory on the file system of a member's data dir."""
        return Path(work_dir_of(member, self.plan.run))


def member_directories(member: PlanMember) -> list[Path]:
    """Return the directories that a member's etcd writes to."""
    return [Path(member.place.data_dir), Path(member.place.wal_dir)]


def is_running(context: Context, member: PlanMember) -> bool:
    """Return whether any process has the member's files open."""
    return bool(batching.expect((), context.host(member), processes.find_holders, member_directories(member)))


def require_stopped(context: Context, member: PlanMember) -> None:
    """Raise RequorumError if any process has the member's files open."""
    if not is_running(context, member):
        return
    kinds.stop_failing_starts(context.host(member), member.deployment, context.plan.run)
    if running := context.host(member).call(processes.find_holders, member_directories(member)):
        holder = running[0]
        raise RequorumError(
            f"{member.name}: {holder.command!r} (pid {holder.pid}) has the member's files open",
            hint="find and stop whatever is starting etcd despite the fence, then rerun the command",
        )


def require_fenced(context: Context, member: PlanMember) -> None:
    """Raise RequorumError unless this run's fence is in place and no process has the member's files open.

    Members that the run only reads have no fence, so only their open files are checked.
    """
    if member in context.plan.only_read:
        require_stopped(context, member)
        return
    fence = kinds.driver_for(member.deployment).fenced_by(context.host(member), member.deployment)
    if fence != context.plan.run:
        raise RequorumError(
            f"{member.name}: this run's fence is no longer in place "
            f"({kinds.manual_commands_for(member.deployment).fence_location(member.deployment)} was replaced)",
            hint="a person or a configuration management tool overwrote the file; prevent further changes, "
            "then resume the run",
        )
    require_stopped(context, member)


def save_snapshot(context: Context, member: PlanMember, path: Path) -> None:
    """Save a running member's snapshot to ``path`` on its host. etcdctl writes ``PATH.part``, fsyncs it and renames it."""
    limit = timeout_for_size(context.host(member).call(files.read_size, datadir.layout_of(member.place.data_dir).db))
    try:
        context.client_of(member).text(["snapshot", "save", str(path)], limit)
    except commands.ProgramError as err:
        raise RequorumError(f"{member.name}: cannot save a snapshot: {err}") from err


def parts(context: Context, member: PlanMember, name: str) -> tuple[DirPair, DirPair]:
    """Return a member's WAL and db directories.

    Each is paired with the corresponding path under ``name``, a subdirectory of the run's work directory.
    """
    return dir_pairs(member, context.plan.run, name)


def move_out(context: Context, member: PlanMember, name: str, *, others: bool = False) -> Callable[[], int]:
    """Move a member's etcd files into the run's subdirectory ``name``. Return a getter for how many were moved.

    With ``others``, all other files in the same directories are moved too.
    """
    host, counts = context.host(member), []
    for part in parts(context, member, name):
        paths = Path(part.directory), Path(part.kept), Path(part.work)
        counts.append(batching.later(host, member_files.move, *paths, wal=part.is_wal, others=others))
    return lambda: sum(count() for count in counts)


def move_in(context: Context, member: PlanMember, name: str, displaced: str = "") -> None:
    """Move the files in the run's subdirectory ``name`` into a member's directories.

    Files that are in the way are moved to the subdirectory ``displaced``. Without ``displaced``, they cause an error.
    """
    run, host = context.plan.run, context.host(member)
    displaced_trees = [Path(tree) for tree, _ in stored_trees(member, run, displaced)] if displaced else [None, None]
    for (tree, directory), other in zip(stored_trees(member, run, name), displaced_trees, strict=False):
        host.call(member_files.install_tree, Path(tree), Path(directory), other)


def set_aside_new_data(context: Context, member: PlanMember) -> None:
    """Set aside a member's current WAL and db during a rollback, and remove the empty directories that the run created."""
    move_out(context, member, "rolled-back")
    host = context.host(member)
    created = [
        Path(part.directory)
        for part in parts(context, member, "old")
        if not host.call(files.check_exists, Path(part.kept))
    ]
    for directory in created:
        host.call(files.remove_if_empty, directory)
    if len(created) == len(parts(context, member, "old")):
        host.call(files.remove_if_empty, Path(member.place.data_dir) / "member")


def _raise_if_hung(host: Connection, name: str, directories: Sequence[Path], blocked_since: dict[str, float]) -> None:
    """Raise RequorumError if the etcd process that uses ``directories`` is hung.

    ``blocked_since`` records, across calls, when each thread was first seen blocked.
    """
    for thread in host.call(processes.list_holder_threads, list(directories)):
        if thread.state == "T":
            raise RequorumError(
                f"{name}: etcd (pid {thread.pid}) was suspended by a signal and is not responding",
                hint=f"run `kill -CONT {thread.pid}` on {host.name} to resume the process",
            )
        if thread.state == "D":
            blocked_at = blocked_since.setdefault(f"{host.name} {thread}", time.monotonic())
            if time.monotonic() > blocked_at + BLOCKED_SECONDS:
                raise Unreachable(
                    f"{name}: etcd (pid {thread.pid}) has been blocked on disk I/O for {BLOCKED_SECONDS:.0f} s "
                    "and cannot be interrupted by a signal",
                    hint=f"check the disk on {host.name} with `dmesg`, and power off the host if the disk does "
                    "not respond",
                )
