"""Start a member's etcd, unless its supervisor has already started it."""

import contextlib
import hashlib
from dataclasses import dataclass
from pathlib import Path

from requorum.base.shell.shellwords import Line
from requorum.deployments import hostfile, kinds, rereading
from requorum.plans.model import Plan, PlanMember
from requorum.runs.steps.common import pin_images, stop_services
from requorum.runs.support import manual_commands
from requorum.runs.support.context import Context, is_running, member_directories
from requorum.runs.support.step_type import StepType
from requorum.survey.member import health

STAGGER_SECONDS = 0.7
"""Delay between member starts, in seconds.

With the initial corruption check, which Kubespray enables, members that start simultaneously were measured to wait 15 s
for each other.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Started:
    """The result of starting a member.

    - ``already``: whether its supervisor had already started it
    - ``config``: a digest of its configuration at the time
    """

    already: bool
    config: str = ""


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    inherited = stop_services.inherited_fences(plan) if member.pod_image else ()
    return manual_commands.start_commands(member, plan.run, *inherited)


def do(context: Context, member: PlanMember) -> Started:
    """Start the member's etcd without waiting for quorum, which needs the other members to start too."""
    host, driver = context.host(member), kinds.driver_for(member.deployment)
    digest = _digest_config(context, member)
    if _needs_restart(context, member, digest):
        driver.stop(host, member.deployment, member_directories(member))
    if is_running(context, member):
        return Started(already=True, config=digest)
    pin_images.renew(context, context.plan.host(member.host))
    driver.start(host, member.deployment, Path(context.binaries_of(member).etcd))
    return Started(already=False, config=digest)


def _digest_config(context: Context, member: PlanMember) -> str:
    """Return a digest of the member's configuration files, and of the main settings for a member that has none."""
    config = member.config
    digest = hashlib.sha256(repr((config.endpoint, config.peer_urls, config.certificates, config.ca)).encode())
    for path in rereading.files_of(member.deployment):
        with contextlib.suppress(OSError, hostfile.OverLimit):
            digest.update(hostfile.read(context.host(member), path))
    return digest.hexdigest()[:16]


def _needs_restart(context: Context, member: PlanMember, digest: str) -> bool:
    """Return whether the member does not serve, and its configuration was edited after this run started it.

    etcd reads its configuration only when it starts. Without an edit, a restart could only interrupt a slow start.
    kubelet restarts an edited pod by itself.
    """
    earlier = STEP.result_in(context.journal, member.name)
    if not earlier or earlier.config in ("", digest) or kinds.driver_for(member.deployment).STARTS_WHEN_UNFENCED:
        return False
    return not health.check(context.host(member), member.config, lambda: context.binaries_of(member)).serving


STEP = StepType(
    kind="start",
    description="starts a member's etcd, unless its supervisor has already started it",
    runbook_lines=runbook_lines,
    do=do,
    result=Started,
    repeat="always",  # the member may have been stopped in the meantime
    moves_data=True,
    staggered=True,
    pipelined=True,
)
