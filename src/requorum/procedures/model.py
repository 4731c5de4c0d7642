"""What a plan is made of: frozen, versioned, serialisable. A step is its kind and its member; all else is the plan's."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Literal

from requorum.evidence.model import HERE, Address, Binaries, ControlPod, Deployment, DiskLayout, MemberConfig, Service
from requorum.evidence.shutdown_record import PowerOff
from requorum.reasons import Reason
from requorum.verdict.model import Finding, RolledBackWrites, Source

StepKind = Literal[
    "lock",
    "pin images",
    "bring tools",
    "stop services",
    "fence",
    "look again",
    "copy aside",
    "build source",
    "restore beside",
    "ship",
    "preflight",
    "the operator's word",
    "set aside",
    "move in",
    "configure",
    "start",
    "wait for a leader",
    "prove",
    "save snapshot",
    "finish snapshot",
    "start services",
    "join anew",
    "remove member",
    "add learner",
    "promote",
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


MemberRole = Literal["restore", "start", "leave fenced", "keep", "replace", "left out"]


PlanKind = Literal["start as is", "rebuild", "replace member", "shutdown", "startup"]


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanHost:
    """A host in the plan, how it is reached, and what is stopped there, in the order in which it is: the control plane's
    static pods, and units."""

    name: str
    roles: tuple[str, ...] = ("etcd",)
    address: Address = HERE
    services: tuple[Service, ...] = ()
    pods: tuple[ControlPod, ...] = ()

    def running(self, programs: Collection[str]) -> tuple[list[Service], list[ControlPod]]:
        """The units and the pods that run one of these programs."""
        units = [service for service in self.services if service.unit.removesuffix(".service") in programs]
        return units, [pod for pod in self.pods if pod.program in programs]


@dataclass(frozen=True, slots=True, kw_only=True)
class Power:
    """What only a shutdown or a startup has. The first six are the operator's options: ``drain`` is its limit in seconds (0: no
    node is drained), ``kubeconfig`` a file on the operator's machine. ``ready_seconds`` is how long nodes are
    waited for, and then workloads. ``serial`` is that of the certificate that a shutdown writes, ``certificate``
    what a startup is held against. ``not_stopped`` are hosts or members of which something runs, or may, that a
    shutdown cannot stop; on the hosts in ``shared`` the etcd of another cluster runs on. ``cordoned`` are the nodes
    that a startup owes their uncordoning, also where it passes over the certificate. ``etcd_only``: a startup leaves Kubernetes
    alone, for the main cluster, on which that stands, is not back yet."""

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
    certificate: PowerOff | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanMember:
    """One member in the plan. ``role``: restored from the source, started as it is, left fenced, running on, replaced, or left
    out, because its host was gone when the run went on.

    ``tools`` are etcd's programs on its host; ``bring_tools``: they are not there yet, and are brought along. ``moved``: the
    cluster knows it at other peer URLs, and is told those that it has now if it does not join without that. ``rejoins`` is the
    id of a member that is left fenced because its disk is damaged, and joins anew once the others serve (0: it does not).
    ``member_id`` is its ID when the plan was made (0: not known). ``stopped``: its etcd was seen not to run then.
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
        """The image that kubelet runs its etcd from; empty where kubelet does not."""
        return self.deployment.image if "kubelet.service" in self.deployment.units else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """One step: of a member, of a host (``host``), or of the cluster where both are empty. ``commands`` are what a person would
    type there, in a plan that is shown or saved."""

    id: str
    kind: StepKind
    member: str
    commands: tuple[str, ...] = ()
    host: str = ""

    @property
    def who(self) -> str:
        """Whom it is about."""
        return self.member or self.host


@dataclass(frozen=True, slots=True, kw_only=True)
class Phase:
    """Steps that run at the same time; none of the next phase begins before all of these are done."""

    title: str
    steps: tuple[Step, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanHook:
    """An after-recovery hook, for display only: what runs is read from the inventory. ``seconds`` is its timeout.

    ``command`` is empty in the plan that a run stores.
    """

    name: str
    run_on: str
    seconds: int
    command: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Everything a run needs to know. ``run`` names it; ``token`` is the fresh cluster token of a rebuild.

    ``least_revision`` is where the cluster must stand at the end; ``warnings`` make a finished run end with exit 3.
    A replacement removes the member with the id ``replaces`` (0: it is none any more) and starts the new one with
    ``joins`` as its initial cluster. ``source_on`` is the member on whose host the source is built, ``first`` are the
    members that a start as is begins with. ``spares`` can take the place of one of those whose host is lost, as long as one of
    ``highest``, which hold the highest log, is among them.

    ``only_read`` are members in whose place nothing is done, whatever their role: what their disks hold counts.

    ``named``: the operator named the source, so a disagreement with other disks is known. ``unproven`` says why there may
    have been acknowledged writes that no disk shows; empty when there were none. ``dangers`` are the survey's findings of
    danger when the plan was made; None in a plan of a version that did not write them down. ``seen_revision`` is one that
    the operator knows to have been served. ``full``: a db has used up its quota, so room is made before the end.

    ``lost`` names a member that a replacement only removes, because kubeadm adds its successor: none is ``replaced`` then.

    ``warning_reasons`` and ``danger_findings`` give the code and the subject of each of ``warnings`` and ``dangers``.
    ``earlier_runs`` are the runs that the members kept when the plan was made.

    ``without_python`` are the hosts whose dbs and WALs a recovery copies to the operator's machine, to read them there.
    ``rolled_back_writes`` stay out of service, in addition to ``loss_at_most``.
    """

    schema: Literal["requorum/Plan/v1"] = "requorum/Plan/v1"
    run: str
    made: str
    cluster: str
    cluster_id: int
    kind: PlanKind
    summary: str
    proof: tuple[str, ...]
    tools: str
    etcd_version: str
    members: tuple[PlanMember, ...]
    source: Source | None
    source_on: str
    snapshots: tuple[str, ...]
    token: str
    bump: int
    least_revision: int
    loss_at_most: int
    powered_off: tuple[str, ...]
    first: tuple[str, ...] = ()
    phases: tuple[Phase, ...]
    warnings: tuple[str, ...]
    warning_reasons: tuple[Reason, ...] = ()
    hosts: tuple[PlanHost, ...] = ()
    replaces: int = 0
    joins: str = ""
    named: bool = False
    unproven: str = ""
    dangers: tuple[str, ...] | None = None
    danger_findings: tuple[Finding, ...] = ()
    seen_revision: int = 0
    only_read: tuple[PlanMember, ...] = ()
    full: bool = False
    lost: str = ""
    power: Power = Power()
    hooks: tuple[PlanHook, ...] = ()
    earlier_runs: tuple[str, ...] = ()
    without_python: tuple[str, ...] = ()
    rolled_back_writes: tuple[RolledBackWrites, ...] = ()
    spares: tuple[str, ...] = ()
    highest: tuple[str, ...] = ()
    auth_enabled: bool = False
    """Whether the cluster that serves at the end has authentication enabled. A plan holds no credentials."""

    @property
    def switches(self) -> bool:
        """Whether it only switches the cluster off or on: no data is moved, and no configuration changed."""
        return self.kind in ("shutdown", "startup")

    @property
    def adds_member(self) -> bool:
        """Whether there is a member that is :attr:`replaced`."""
        return self.kind == "replace member" and not self.lost

    @property
    def replaced(self) -> PlanMember:
        """The member that is replaced."""
        if new := next((member for member in self.members if member.role == "replace"), None):
            return new
        # Its host was left out once it voted: only its data is set aside in a replacement.
        return next(
            self.member(step.member) for phase in self.phases for step in phase.steps if step.kind == "set aside"
        )

    @property
    def speaker(self) -> PlanMember:
        """The member that is asked about the cluster as a whole: one that runs on, else the first that is started."""
        return next((member for member in self.members if member.role == "keep"), self.started[0])

    def host(self, name: str) -> PlanHost:
        """A host by name."""
        return next((host for host in self.hosts if host.name == name), PlanHost(name=name))

    def member(self, name: str) -> PlanMember:
        """A member by name."""
        return next(member for member in (*self.members, *self.only_read) if member.name == name)

    @property
    def started(self) -> tuple[PlanMember, ...]:
        """The members that run in the end."""
        return tuple(member for member in self.members if member.role not in ("leave fenced", "left out"))

    @property
    def initial_cluster(self) -> str:
        """``name=url`` of every member, as etcd's flag wants it."""
        if self.joins:
            return self.joins
        members = [member for member in self.members if member.role != "leave fenced"]
        return ",".join(f"{member.config.name}={url}" for member in members for url in member.config.peer_urls)


def host_of(plan: Plan, step: Step) -> str:
    """The host that a step acts on; empty for the cluster."""
    return plan.member(step.member).host if step.member else step.host


def target_of(plan: Plan, step: Step) -> PlanMember | PlanHost | None:
    """The member or the host that a step is about; None for the cluster."""
    if step.host:
        return plan.host(step.host)
    return plan.member(step.member) if step.member else None


def images_of(plan: Plan, host: PlanHost) -> tuple[str, ...]:
    """The images of the static pods that a run fences on a host."""
    fenced = [member for member in plan.members if member.host == host.name and member.role != "keep"]
    pods = () if plan.kind == "replace member" else host.pods
    names = (*(member.pod_image for member in fenced), *(image for pod in pods for image in pod.images))
    return tuple(dict.fromkeys(filter(None, names)))


def work_of(member: PlanMember, run: str) -> str:
    """The folder, on the data dir's file system, that holds what a run keeps for a member."""
    return f"{member.place.work}/{run}"


def snap_work_of(member: PlanMember, run: str) -> str:
    """The same on the file system of the db."""
    return f"{member.place.snap_work or member.place.work}/{run}"


def wal_work_of(member: PlanMember, run: str) -> str:
    """The same on the WAL dir's file system."""
    return f"{member.place.wal_work}/{run}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """One of the two folders that hold a member's files (``log``: its WAL dir), and the one in which a run keeps files out of it,
    or for it, below its folder ``work``."""

    folder: str
    kept: str
    work: str
    log: bool


def parts_of(member: PlanMember, run: str, name: str) -> tuple[Part, Part]:
    """A member's log and its db, and where a run keeps them under a ``name``: old, new, copy or rolled-back."""
    place, work, wal_work = member.place, snap_work_of(member, run), wal_work_of(member, run)
    tree = f"{work}/{name}"
    wal = f"{wal_work}/{name}-wal" if place.wal_apart else f"{tree}/member/wal"
    snap_dir = place.snap_dir or f"{place.data_dir}/member/snap"
    return (
        Part(folder=place.wal_dir, kept=wal, work=wal_work, log=True),
        Part(folder=snap_dir, kept=f"{tree}/member/snap", work=work, log=False),
    )


def trees_of(member: PlanMember, run: str, name: str) -> tuple[tuple[str, str], ...]:
    """The same as whole trees, each with the dir that it stands for: one for the data dir, one for a WAL dir that lies apart."""
    data = (f"{snap_work_of(member, run)}/{name}", member.place.data_dir)
    return (data, (f"{wal_work_of(member, run)}/{name}-wal", member.place.wal_dir))[: 1 + member.place.wal_apart]
