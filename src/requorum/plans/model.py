"""The immutable, serializable types that make up a plan.

A step holds little more than its kind and its target. It reads all its parameters from the plan.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Literal

from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.plans.losses import LeasedKeys, LostWrites
from requorum.plans.route import Rewind
from requorum.survey.evidence.key_files import KeyFile
from requorum.survey.evidence.kubeadm import NO_REPAIR, Repair
from requorum.survey.evidence.lineage import Lineage
from requorum.survey.evidence.model import (
    HERE,
    Address,
    Binaries,
    ControlPod,
    Deployment,
    DiskLayout,
    MemberConfig,
    Service,
)
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.evidence.stores import MissedBackup
from requorum.verdict.model import Finding, Loss, Origin, RolledBackWrites, Source

StepKind = Literal[
    "lock",
    "pin images",
    "bring tools",
    "stop services",
    "fence",
    "put back keys",
    "change address",
    "renew certificates",
    "repair files",
    "look again",
    "copy aside",
    "build source",
    "restore beside",
    "ship",
    "compare dbs",
    "drop leased keys",
    "preflight",
    "the operator's word",
    "set aside",
    "move in",
    "configure",
    "start",
    "wait for a leader",
    "update peer urls",
    "prove",
    "save snapshot",
    "finish snapshot",
    "start services",
    "join anew",
    "update cluster",
    "remove member",
    "add learner",
    "promote",
    "hand back",
    "unpin images",
    "unlock",
    "back up",
    "cordon",
    "drain",
    "stop controllers",
    "stop apiservers",
    "stop kubelets",
    "settle",
    "stop etcd",
    "certify",
    "switch on",
    "prove return",
    "uncordon",
    "wait for workloads",
]
"""The identifier for a kind of step, as stored in plans and journals."""


MemberRole = Literal["restore", "start", "leave fenced", "keep", "replace", "left out"]


Purpose = Literal["", "move", "drill"]
"""Why a restore goes onto other hosts, or an empty string if the operator did not say."""


PlanKind = Literal["start as is", "rebuild", "replace member", "shutdown", "startup"]


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanHost:
    """A host in a plan. Its static pods and services are listed in the order in which they are stopped."""

    name: str
    roles: tuple[str, ...] = ("etcd",)
    address: Address = HERE
    services: tuple[Service, ...] = ()
    pods: tuple[ControlPod, ...] = ()

    @property
    def components(self) -> tuple[ControlPod | Service, ...]:
        """The host's Kubernetes components, in every form."""
        return (*self.pods, *self.services)

    def running(self, programs: Collection[str]) -> tuple[list[Service], list[ControlPod]]:
        """Return the host's services and static pods that run any of ``programs``."""
        units = [service for service in self.services if service.program in programs]
        return units, [pod for pod in self.pods if pod.program in programs]


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerSettings:
    """The plan fields that only a shutdown or a startup uses.

    - ``drain``: the timeout for draining nodes, in seconds, or 0 to drain none.
    - ``kubeconfig``: the path of a kubeconfig file on the operator's machine.
    - ``ready_seconds``: the timeout for nodes to become ready. Workloads get the same timeout.
    - ``not_stopped``: hosts or members that may be running services that the shutdown cannot stop.
    - ``shared``: hosts on which another cluster's etcd keeps running.
    - ``cordoned``: the nodes that a startup must uncordon, even if it ignores the shutdown record.
    - ``etcd_only``: whether a startup skips Kubernetes because the main etcd cluster is not up yet.
    - ``serial``: the serial number of the shutdown record to write.
    - ``certificate``: the shutdown record that a startup is checked against.
    - ``bad_pages``: the members that a hash request would crash.

    ``hold``, ``poweroff``, ``suspend`` and ``force`` store the command-line flags of the same names.
    """

    drain: float = 0.0
    hold: bool = False
    poweroff: bool = False
    suspend: bool = False
    force: bool = False
    kubeconfig: str = ""
    ready_seconds: float = 180.0
    snapshot: bool = False
    cordon: bool = False
    workers: tuple[PlanHost, ...] = ()
    not_stopped: tuple[str, ...] = ()
    shared: tuple[str, ...] = ()
    cordoned: tuple[str, ...] = ()
    etcd_only: bool = False
    serial: int = 0
    certificate: ShutdownRecord | None = None
    bad_pages: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanMember:
    """An etcd member in a plan.

    - ``role``: what the run does with the member. ``restore`` rebuilds it, ``start`` starts it on its existing data,
      and ``keep`` leaves it running. ``left out`` means that the run was resumed without its host.
    - ``tools``: the etcd binaries on the member's host.
    - ``bring_tools``: whether the run must first copy those binaries to the host.
    - ``moved``: whether the member list has outdated peer URLs for this member. The run updates the URLs if the member
      cannot join.
    - ``rejoins``: the member ID if the member is damaged and will rejoin with an empty data dir, otherwise 0.
    - ``member_id``: the member ID at planning time, or 0 if unknown.
    - ``stopped``: whether the member was known to be stopped at planning time.
    """

    name: str
    host: str
    role: MemberRole
    why: str
    config: MemberConfig
    deployment: Deployment
    place: DiskLayout
    was_running: bool
    tools: Binaries
    bring_tools: bool = False
    moved: bool = False
    rejoins: int = 0
    member_id: int = 0
    stopped: bool = False

    @property
    def pod_image(self) -> str:
        """The image of the member's static pod, or an empty string if kubelet does not run the member."""
        return self.deployment.image if "kubelet.service" in self.deployment.units else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """One action on a ``member``, on a ``host``, or on the whole cluster if both are empty.

    ``commands`` are the equivalent shell commands. They are filled in when a plan is displayed or saved.
    """

    id: str
    kind: StepKind
    member: str
    commands: tuple[str, ...] = ()
    host: str = ""

    @property
    def who(self) -> str:
        """The name of the member or host that the step acts on, or an empty string for the whole cluster."""
        return self.member or self.host


@dataclass(frozen=True, slots=True, kw_only=True)
class Phase:
    """A group of steps that run in parallel and must all finish before the next phase. ``title`` is for display only."""

    title: str
    steps: tuple[Step, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanHook:
    """A description of a hook that runs after a recovery. It is for display only; the run uses the inventory's hook.

    - ``seconds``: the hook's timeout.
    - ``command``: the command to display. It is omitted when a run stores its plan.
    """

    name: str
    run_on: str
    seconds: int
    command: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Restore:
    """The plan fields that only ``requorum restore`` uses.

    - ``snapshot``: the snapshot's location, as an absolute path or ``HOST:PATH``. Empty if ``at`` needs none.
    - ``hash``: the hash of its contents, or empty if it has not been read in full yet.
    - ``discarded``: the cluster's writes that the snapshot lacks.
    - ``counted_to``: the revision up to which a serving cluster's writes were counted, or 0 once it is stopped.
    - ``serving``: the members that had a leader when the operator was asked.
    - ``entry``: the snapshot's name in its archive, if any.
    - ``at``: set if the restore goes to a revision.
    - ``from_other_cluster``: whether the operator allowed another cluster's snapshot to replace this one's data.
    - ``replace_keys``: whether the operator asked for the backup's CAs and keys in place of the hosts' own.
    - ``selector``: the arguments that chose the data, if they are ``latest`` or its revision is not known exactly.
    - ``replaces_own``: whether the store shows that the hosts have a live timeline of the cluster that is restored.
    - ``other_hosts``: the peer URLs of the cluster that the data is from, if that cluster is not on these hosts.
      ``other_timeline`` is its latest timeline in the stores, if the data is a stored backup. ``other_revision`` is
      the highest revision of that timeline that the stores had when the plan was made.
    - ``with_controllers``: whether a drill starts Kubernetes' controllers too.
    """

    snapshot: str
    hash: str
    lineage: Lineage
    discarded: Loss
    counted_to: int = 0
    serving: tuple[str, ...] = ()
    entry: str = ""
    at: Rewind | None = None
    from_other_cluster: bool = False
    replace_keys: bool = False
    selector: tuple[str, ...] = ()
    replaces_own: bool = False
    other_hosts: tuple[str, ...] = ()
    other_timeline: str = ""
    other_revision: int = 0
    purpose: Purpose = ""
    with_controllers: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan(HasWarnings):
    """The members, hosts, steps and parameters of a run."""

    schema: Literal["requorum/Plan/v1"] = "requorum/Plan/v1"
    run: str  # the run ID
    made: str  # the time of the survey
    cluster: str
    cluster_id: int
    kind: PlanKind
    summary: str
    proof: tuple[str, ...]  # the reasoning for the verdict
    tools: str
    etcd_version: str
    members: tuple[PlanMember, ...]
    source: Source | None
    source_on: str  # the member whose host builds the recovery snapshot
    snapshots: tuple[str, ...]
    token: str  # the cluster token of the rebuilt cluster
    bump: int
    least_revision: int  # the minimum revision that the cluster must have when the run ends
    loss_at_most: int
    powered_off: tuple[str, ...]
    first: tuple[str, ...] = ()  # the quorum that starts before the other members in a "start as is" plan
    phases: tuple[Phase, ...]
    warnings: tuple[str, ...]  # a run that finishes with warnings exits with code 3
    warning_reasons: tuple[Reason, ...] = ()  # the code and subject of each item in `warnings`
    hosts: tuple[PlanHost, ...] = ()
    replaces: int = 0  # the ID of the member to replace, or 0 if the cluster no longer lists it
    joins: str = ""  # the initial-cluster value for a replacement member
    named: bool = False  # whether the operator chose `source`, accepting that other disks may disagree with it
    unproven: str = ""  # why acknowledged writes may be missing from every disk, or empty if that is ruled out
    dangers: tuple[str, ...] | None = None  # danger-level findings, or None if an older release did not record them
    danger_findings: tuple[Finding, ...] = ()  # the code and subject of each item in `dangers`
    seen_revision: int = 0  # a revision that the cluster is known to have reached, from --seen-revision
    only_read: tuple[PlanMember, ...] = ()  # members that are surveyed but never changed, whatever their role
    full: bool = False  # whether a db has reached its quota, so that the run must free space
    lost: str = ""  # the member to remove without adding a successor, because its host is gone or blank
    power: PowerSettings = PowerSettings()
    hooks: tuple[PlanHook, ...] = ()
    earlier_runs: tuple[str, ...] = ()  # the runs that still had files on the members at planning time
    without_python: tuple[str, ...] = ()  # hosts whose dbs and WALs are copied to the operator's machine to be read
    packed: tuple[str, ...] = ()  # the backups, as PATH or HOST:PATH, that are unpacked on the operator's machine
    salvages: bool = False  # whether damaged dbs are salvaged there, even if the source is another one
    # Writes that an earlier rollback set aside. This run does not restore them, and `loss_at_most` excludes them.
    rolled_back_writes: tuple[RolledBackWrites, ...] = ()
    since: Origin | None = None  # how far back `loss_at_most` is counted
    spares: tuple[str, ...] = ()  # members that can substitute for a member of `first` whose host is lost
    highest: tuple[str, ...] = ()  # the members with the most up-to-date WAL; `first` must include one of them
    auth_enabled: bool = False
    """Whether the resulting cluster has authentication enabled. A plan never contains credentials."""
    stores: StoreSearch | None = None  # where the survey looked for stored backups
    missed_backup: MissedBackup | None = None  # a stored backup with writes that the disks lack
    downloads: tuple[tuple[str, str], ...] = ()  # the path and URL of each stored backup that it read
    restore: Restore | None = None  # set if this rebuild goes back to a snapshot on purpose
    lost_writes: LostWrites | None = None  # what the lost writes changed, if they could be read
    key_files: tuple[KeyFile, ...] = ()  # the certificates and keys that the run puts back from stored backups
    ignored_checks: tuple[str, ...] = ()  # the start checks that the operator has overridden
    repairs: Repair = NO_REPAIR  # the certificates, addresses and damaged files that the run repairs
    leased_keys: LeasedKeys | None = None  # the locks and other leased keys, if the plan may lose writes
    drop_leased_keys: bool = False  # whether a rebuild deletes those that may go back to a former holder

    @property
    def stops_live_cluster(self) -> bool:
        """Whether the plan restores or repairs a cluster that was serving."""
        return bool(self.restore.serving if self.restore else self.repairs.serving)

    @property
    def is_drill(self) -> bool:
        """Whether the plan restores a copy for a test, which must not affect the original or its backups."""
        return self.restore is not None and self.restore.purpose == "drill"

    @property
    def start_over(self) -> str:
        """The shell command of :attr:`fresh_start`."""
        return self.fresh_start.command

    @property
    def fresh_start(self) -> Suggestion:
        """The command that plans this recovery or restore again."""
        drop = ("--drop-leased-keys",) if self.drop_leased_keys else ()
        if self.restore is None:
            return suggest("recover", *self.repairs.args, *drop)
        at = ("--at", str(self.restore.at.revision)) if self.restore.at else ()
        other = ("--from-other-cluster",) if self.restore.from_other_cluster else ()
        keys = ("--replace-keys",) if self.restore.replace_keys else ()
        selector = self.restore.selector or (*filter(None, [self.restore.snapshot]), *at)
        purpose = (f"--{self.restore.purpose}",) if self.restore.purpose else ()
        controllers = ("--with-controllers",) if self.restore.with_controllers else ()
        return suggest("restore", *selector, *purpose, *controllers, *other, *keys, *drop)

    @property
    def switches(self) -> bool:
        """Whether the plan is a shutdown or a startup, which move no data and change no configuration."""
        return self.kind in ("shutdown", "startup")

    @property
    def adds_member(self) -> bool:
        """Whether the plan adds a replacement member. :attr:`replaced` is valid only for such a plan."""
        return self.kind == "replace member" and not self.lost

    @property
    def replaced(self) -> PlanMember:
        """The member that the plan replaces."""
        if replacement := next((member for member in self.members if member.role == "replace"), None):
            return replacement
        # Its role became "left out" after its promotion. It is still the only member whose data is set aside.
        return next(
            self.member(step.member) for phase in self.phases for step in phase.steps if step.kind == "set aside"
        )

    @property
    def speaker(self) -> PlanMember:
        """The member to send cluster-wide requests to, preferably one that keeps running throughout the run."""
        return next((member for member in self.members if member.role == "keep"), self.started[0])

    def host(self, name: str) -> PlanHost:
        """Return the host called ``name``, or a default local host if the plan does not list it."""
        return next((host for host in self.hosts if host.name == name), PlanHost(name=name))

    def member(self, name: str) -> PlanMember:
        """Return the member called ``name``, searching both ``members`` and ``only_read``."""
        return next(member for member in (*self.members, *self.only_read) if member.name == name)

    @property
    def started(self) -> tuple[PlanMember, ...]:
        """The members that are running when the run ends."""
        return tuple(member for member in self.members if member.role not in ("leave fenced", "left out"))

    @property
    def initial_cluster(self) -> str:
        """The value for etcd's ``--initial-cluster`` flag."""
        if self.joins:
            return self.joins
        members = [member for member in self.members if member.role != "leave fenced"]
        return ",".join(f"{member.config.name}={url}" for member in members for url in member.config.peer_urls)


def stages_early(plan: Plan) -> bool:
    """Return whether a plan builds and stages its data before the fence. A stored plan keeps the order that it has."""
    kinds = [step.kind for phase in plan.phases for step in phase.steps]
    return "build source" in kinds and "fence" in kinds[kinds.index("build source") :]


def suppliers_of(source: Source) -> set[str]:
    """Return the members whose own db or WAL a source reads."""
    return {source.member, *(part.member for part in source.slices if not part.from_copy)} - {""}


def host_of(plan: Plan, step: Step) -> str:
    """Return the name of the host that a step acts on, or an empty string for a cluster-wide step."""
    return plan.member(step.member).host if step.member else step.host


def target_of(plan: Plan, step: Step) -> PlanMember | PlanHost | None:
    """Return the member or host that a step acts on, or None for a cluster-wide step."""
    if step.host:
        return plan.host(step.host)
    return plan.member(step.member) if step.member else None


def images_of(plan: Plan, host: PlanHost) -> tuple[str, ...]:
    """Return the images of the static pods that the run fences on ``host``."""
    fenced = [member for member in plan.members if member.host == host.name and member.role != "keep"]
    pods = () if plan.kind == "replace member" else host.pods
    names = (*(member.pod_image for member in fenced), *(image for pod in pods for image in pod.images))
    return tuple(dict.fromkeys(filter(None, names)))


def work_dir_of(member: PlanMember, run: str) -> str:
    """Return the run's work directory on the file system of the member's data dir."""
    return f"{member.place.work}/{run}"


def snap_work_dir_of(member: PlanMember, run: str) -> str:
    """Return the run's work directory on the file system of the member's db."""
    return f"{member.place.snap_work or member.place.work}/{run}"


def wal_work_dir_of(member: PlanMember, run: str) -> str:
    """Return the run's work directory on the file system of the member's WAL."""
    return f"{member.place.wal_work}/{run}"


@dataclass(frozen=True, slots=True, kw_only=True)
class DirPair:
    """A member's WAL dir or snap dir, paired with its counterpart in a run's work directory.

    - ``directory``: the directory that etcd uses.
    - ``kept``: where the run stores files that it moves out of ``directory`` or stages for it.
    - ``work``: the work directory that contains ``kept``.
    - ``is_wal``: True for the WAL dir, False for the snap dir.
    """

    directory: str
    kept: str
    work: str
    is_wal: bool


def dir_pairs(member: PlanMember, run: str, name: str) -> tuple[DirPair, DirPair]:
    """Return the member's WAL dir and snap dir, each paired with its counterpart in the run's work directory.

    ``name`` is a subdirectory of the work directory: ``old`` for set-aside data, ``new`` for staged data, ``copy`` for
    a backup, or ``rolled-back`` for data that a rollback set aside.
    """
    layout, work, wal_work = member.place, snap_work_dir_of(member, run), wal_work_dir_of(member, run)
    tree = f"{work}/{name}"
    wal = f"{wal_work}/{name}-wal" if layout.wal_apart else f"{tree}/member/wal"
    snap_dir = layout.snap_dir or f"{layout.data_dir}/member/snap"
    return (
        DirPair(directory=layout.wal_dir, kept=wal, work=wal_work, is_wal=True),
        DirPair(directory=snap_dir, kept=f"{tree}/member/snap", work=work, is_wal=False),
    )


def stored_trees(member: PlanMember, run: str, name: str) -> tuple[tuple[str, str], ...]:
    """Return a (stored path, live path) pair for the member's data dir, and another for its WAL dir if separate.

    The live path is the one that etcd uses. The stored path is in the run's work directory, under ``name``.
    """
    data = (f"{snap_work_dir_of(member, run)}/{name}", member.place.data_dir)
    return (data, (f"{wal_work_dir_of(member, run)}/{name}-wal", member.place.wal_dir))[: 1 + member.place.wal_apart]
