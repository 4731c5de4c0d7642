"""Pin the images of fenced pods, so that kubelet does not delete them and the pods can restart without a registry."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.messages.reasons import Reason
from requorum.base.shell.ctr import CTR
from requorum.base.shell.shellwords import Line, comment, line, operands
from requorum.deployments import kubelet
from requorum.hosts.connection import Connection
from requorum.hosts.system import image_pins
from requorum.plans.model import Plan, PlanHost, images_of
from requorum.runs.state.journal import Journal
from requorum.runs.support.context import Context
from requorum.runs.support.disk_probe import space_needed
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class Pinned:
    """The container images that were pinned on a host.

    ``pressure`` is a warning if the run's files would put kubelet under disk pressure, or if the check for disk
    pressure failed. Otherwise it is empty.
    """

    images: tuple[str, ...] = ()
    pressure: str = ""


def runbook_lines(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    lines = (
        line(*CTR, "images", "label", *operands(image, f"{image_pins.PIN}=pinned")) for image in images_of(plan, host)
    )
    return (*lines, comment("repeat for the pause image"))


def do(context: Context, host: PlanHost) -> Pinned:
    """Pin a host's static pod images, and check whether the run's files will put kubelet under disk pressure."""
    needed_bytes = {
        member.place.data_dir: space_needed(context, member) for member in context.members if member.host == host.name
    }
    pressure = kubelet.disk_pressure(context.connections[host.name], needed_bytes)
    return Pinned(images=_pin(context, host, pressure), pressure=pressure)


def renew(context: Context, host: PlanHost) -> None:
    """If a host is under disk pressure, pin its container images again and restore any that kubelet deleted.

    Call this before starting pods.
    """
    if pressure := _pressure(context.journal, host):
        _pin(context, host, pressure)


def release(context: Context, host: PlanHost) -> bool:
    """Unpin a host's container images unless it is under disk pressure, and return whether they were unpinned.

    Under disk pressure, kubelet could delete an unpinned image before the pod starts. On such a host, the images stay
    pinned until ``requorum cleanup`` frees the run's disk space.
    """
    if _pressure(context.journal, host):
        renew(context, host)
        return False
    unpin(context.connections[host.name], context.plan.run)
    return True


def undo(context: Context, host: PlanHost) -> None:
    release(context, host)


def unpin(connection: Connection, run: str) -> None:
    """Unpin the container images that a run pinned on a host, so that kubelet can garbage-collect them again."""
    with _ignore_runtime_errors():
        connection.call(image_pins.unpin, kubelet.read(connection).socket, run)


def warnings(journal: Journal) -> list[Reason]:
    """Return a warning for each host on which kubelet will start reclaiming disk space."""
    return [
        Reason(
            code="disk-pressure",
            subject=host.name,
            text=f"{host.name}: {pinned.pressure}; free up disk space on that host; "
            + (
                (
                    "the images of the stopped pods are pinned until you run "
                    f"`requorum cleanup {journal.plan.run}`. Old containerd versions ignore pins, so requorum "
                    "also keeps a spare copy of each image if its layers are still on disk"
                )
                if pinned.images
                else "the images of the stopped pods could not be pinned and may have to be pulled again"
            ),
        )
        for host in journal.plan.hosts
        if (pinned := STEP.result_in(journal, host.name)) and pinned.pressure
    ]


def _pressure(journal: Journal, host: PlanHost) -> str:
    return (STEP.result_in(journal, host.name) or Pinned()).pressure


def _pin(context: Context, host: PlanHost, pressure: str) -> tuple[str, ...]:
    connection, plan = context.connections[host.name], context.plan
    pinned: list[str] = []
    with _ignore_runtime_errors():
        socket = kubelet.read(connection).socket
        pinned += connection.call(image_pins.pin, socket, images_of(plan, host), plan.run, spares=bool(pressure))
    return tuple(pinned)


@contextlib.contextmanager
def _ignore_runtime_errors() -> Iterator[None]:
    """Suppress container runtime errors, but still raise if the host is unreachable.

    No image can be deleted while the runtime is down. Starting the runtime just to pin images would be unsafe, because
    kubelet would then start etcd on the old data.
    """
    try:
        yield
    except Unreachable:
        raise
    except RequorumError:
        return


STEP = StepType(
    kind="pin images",
    description="prevents kubelet from deleting the images of the pods that are about to be fenced",
    runbook_lines=runbook_lines,
    do=do,
    result=Pinned,
    undo=undo,
    undo_title="unpin the images",
)
