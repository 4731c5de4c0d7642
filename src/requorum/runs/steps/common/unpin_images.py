"""Unpin the container images once their pods are unfenced, so that kubelet can garbage-collect images as usual."""

from dataclasses import dataclass

from requorum.base.shell.ctr import CTR
from requorum.base.shell.shellwords import Line, line, operands
from requorum.deployments import kinds
from requorum.hosts.system import image_pins
from requorum.plans.model import Plan, PlanHost, images_of
from requorum.runs.steps.common import pin_images
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class Unpinned:
    """The result of unpinning container images. ``kept`` is true if they stay pinned until ``requorum cleanup``."""

    kept: bool


def runbook_lines(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    return tuple(
        line(*CTR, "images", "label", *operands(image, f"{image_pins.PIN}=")) for image in images_of(plan, host)
    )


def do(context: Context, host: PlanHost) -> Unpinned:
    """Unpin a host's images, unless its member stays fenced.

    A fenced member's image stays unused until the member is replaced, which may take days. Without the pin, kubelet
    could garbage-collect the image in that time.
    """
    deployments = [member.deployment for member in context.members if member.host == host.name]
    if any(
        kinds.driver_for(deployment).fenced_by(context.connections[host.name], deployment) for deployment in deployments
    ):
        return Unpinned(kept=True)
    return Unpinned(kept=not pin_images.release(context, host))


STEP = StepType(
    kind="unpin images",
    description="unpins the container images once the pods that use them are no longer fenced",
    runbook_lines=runbook_lines,
    do=do,
    result=Unpinned,
)
