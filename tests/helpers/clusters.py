"""Builders of running, stopped and Kubernetes clusters for the tests of plans."""

from dataclasses import replace

from requorum.base.messages.reasons import reasons_of
from requorum.deployments.config import Hazard
from requorum.deployments.staticpod.values import ControlPod, StaticPodDeployment
from requorum.plans.guidance.actions import Situation
from requorum.plans.guidance.next_step import next_action
from requorum.survey.evidence.model import Certificate, HostEvidence, Service, Unknown
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.decide import decide

from .evidence import CLUSTER, IDLE, TOOLS, alive, db, log, member, peers, sound, survey

UNKNOWN = Unknown(code="failed", unknown="not readable")
RUNNING = replace(IDLE, pids=(42,))
POD = StaticPodDeployment(
    manifests=("/manifests/etcd.yaml",), image="etcd:3.5.30-0", socket="/run/containerd/containerd.sock"
)
KUBELET = Service(unit="kubelet.service", active="active", wanted=True)
EXPIRED = Certificate(path="/pki/server.crt", not_after=-1)
HAZARD = Hazard(
    kind="force-new-cluster", setting="force-new-cluster", where="", effect="", remedy="", level="danger", refuses=True
)
THREE_PEERS = peers(1, 2, 3)


def changed(value, **parts):
    """Return a copy of a dataclass. A dict replaces fields of the nested value of that name."""
    fields = {
        name: replace(getattr(value, name), **part) if isinstance(part, dict) else part for name, part in parts.items()
    }
    return replace(value, **fields)


def stopped(number, last=100, **parts):
    """Return a stopped member with an intact disk."""
    return changed(replace(sound(number, last), tools=TOOLS), **parts)


def serving(number, listed=THREE_PEERS, **parts):
    """Return a member that has a leader and reports the members ``listed``."""
    return changed(stopped(number, process=RUNNING, live=replace(alive(number), members=listed)), **parts)


def damaged(number, **parts):
    """Return a stopped member with a damaged WAL record."""
    return changed(replace(member(number, db(90), log(number, 100, hole=50)), tools=TOOLS), **parts)


def unreachable(number):
    """Return a member whose host does not respond."""
    parts = ("config", "deployment", "place", "process", "live", "db", "log", "tail")
    return stopped(number, reachable=False, **dict.fromkeys(parts, Unknown(code="unreachable", unknown="no route")))


def host(name, *programs, roles=("etcd",), **fields):
    """Return a host that runs ``programs`` as static pods."""
    pods = tuple(
        ControlPod(
            manifest=f"/manifests/{program}.yaml", program=program, pod=program, namespace="kube-system", socket=""
        )
        for program in programs
    )
    return HostEvidence(name=name, roles=roles, pods=pods, **fields)


def cluster(*members, hosts=()):
    """Return a survey of members and hosts."""
    return replace(survey(*members), hosts=tuple(hosts))


def record_of(*members, **fields):
    """Return the record of a shutdown that left the members' disks as they are."""
    record = ShutdownRecord(
        cluster="demo",
        cluster_id=CLUSTER,
        run="r0-off",
        serial=1,
        at="2026-01-01T00:00:00+00:00",
        by="root@bastion",
        term=2,
        index=100,
        revision=100,
        disks=tuple(map(shutdown_record.disk_state, members)),
    )
    return replace(record, **fields)


def recorded(record, *members, hosts=()):
    """Return a survey in which every member's host has the shutdown record."""
    return cluster(*(replace(disk, power_off=record) for disk in members), hosts=hosts)


def steps(plan):
    """Return the phases in order, each as its kind followed by the members or hosts that it acts on."""
    return [" ".join([phase.steps[0].kind, *(step.who for step in phase.steps)]).strip() for phase in plan.phases]


def warnings(plan):
    """Return the code and subject of each warning."""
    return [reason.key for reason in reasons_of(plan)]


def action_for(survey, **facts):
    """Return the next action for a survey."""
    return next_action(Situation(survey=survey, verdict=decide(survey), bin_dir="/opt/etcd", **facts))
