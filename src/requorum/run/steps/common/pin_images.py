"""Keep kubelet from deleting the images of the pods that are about to be fenced: without a registry nothing would start again."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass

from requorum.deployments import kubelet
from requorum.deployments.staticpod.manual_commands import CTR
from requorum.errors import RequorumError, Unreachable
from requorum.hosts.connection import Connection
from requorum.hosts.system import image_pins
from requorum.procedures.model import Plan, PlanHost, images_of
from requorum.reasons import Reason
from requorum.run.state.journal import Journal
from requorum.run.support.context import Context
from requorum.run.support.disk_probe import room_for
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, comment, line, operands


@dataclass(frozen=True, slots=True, kw_only=True)
class Pinned:
    """The ``images`` that are pinned; ``pressure`` says which of kubelet's thresholds a disk there crosses, if any."""

    images: tuple[str, ...] = ()
    pressure: str = ""


def by_hand(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    lines = (
        line(*CTR, "images", "label", *operands(image, f"{image_pins.PIN}=pinned")) for image in images_of(plan, host)
    )
    return (*lines, comment("the same for the pause image"))


def do(context: Context, host: PlanHost) -> Pinned:
    """Count what the run will write against kubelet's thresholds, and pin."""
    written = {
        member.place.data_dir: room_for(context, member) for member in context.members if member.host == host.name
    }
    pressure = kubelet.disk_pressure(context.connections[host.name], written)
    return Pinned(images=_pin(context, host, pressure), pressure=pressure)


def renew(context: Context, host: PlanHost) -> None:
    """Before pods start on a disk under pressure: pin what could not be pinned before, and bring back what is gone."""
    if pressure := _pressure(context.journal, host):
        _pin(context, host, pressure)


def release(context: Context, host: PlanHost) -> bool:
    """Unpin, and return True, unless a disk there is under pressure: kubelet may not have made the pods' containers yet, and
    it is ``requorum cleanup`` that gives the room back."""
    if _pressure(context.journal, host):
        renew(context, host)
        return False
    unpin(context.connections[host.name], context.plan.run)
    return True


def undo(context: Context, host: PlanHost) -> None:
    release(context, host)


def unpin(connection: Connection, run: str) -> None:
    """Take a run's pins away on a host."""
    with _if_the_runtime_answers():
        connection.call(image_pins.unpin, kubelet.read(connection).socket, run)


def warnings(journal: Journal) -> list[Reason]:
    """The hosts on which kubelet will begin to make room, and what helps."""
    return [
        Reason(
            code="disk-pressure",
            subject=host.name,
            text=f"{host.name}: {pinned.pressure}: make room there; "
            + (
                f"the images of the pods that this run stops are pinned until requorum cleanup {journal.plan.run} (an old "
                f"containerd ignores pins: there a spare is kept, if it still has the image's layers)"
                if pinned.images
                else "the images of the pods that this run stops could not be pinned, and may have to be pulled again"
            ),
        )
        for host in journal.plan.hosts
        if (pinned := STEP.of(journal, host.name)) and pinned.pressure
    ]


def _pressure(journal: Journal, host: PlanHost) -> str:
    return (STEP.of(journal, host.name) or Pinned()).pressure


def _pin(context: Context, host: PlanHost, pressure: str) -> tuple[str, ...]:
    connection, plan = context.connections[host.name], context.plan
    pinned: list[str] = []
    with _if_the_runtime_answers():
        socket = kubelet.read(connection).socket
        pinned += connection.call(image_pins.pin, socket, images_of(plan, host), plan.run, spares=bool(pressure))
    return tuple(pinned)


@contextlib.contextmanager
def _if_the_runtime_answers() -> Iterator[None]:
    """One that is down deletes nothing, and is not started for this: kubelet would start etcd on the old disk."""
    try:
        yield
    except Unreachable:
        raise
    except RequorumError:
        return


STEP = StepType(
    kind="pin images",
    does="keeps kubelet from deleting the images of the pods that are about to be fenced",
    by_hand=by_hand,
    do=do,
    result=Pinned,
    undo=undo,
    undoing="unpin the images",
)
