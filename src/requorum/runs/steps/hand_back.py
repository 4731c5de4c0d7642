"""Return a member from its recovery pod or container to its own, while the other members keep serving.

Every run imports this step, so it imports the code for pods and containers only when it is used.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from requorum.base.errors import RequorumError
from requorum.base.messages.phrases import join_names
from requorum.base.messages.reasons import Reason
from requorum.base.runtime.polling import attempts
from requorum.base.shell.shellwords import Line
from requorum.deployments import kinds
from requorum.deployments.workload.values import WorkloadDeployment
from requorum.etcd.wal import waldir
from requorum.hosts.system import helper
from requorum.plans import planning
from requorum.plans.model import Plan, PlanMember
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import start
from requorum.runs.steps.replace import rejoin
from requorum.runs.support import other_clusters
from requorum.runs.support.context import Context, member_directories
from requorum.runs.support.step_type import StepType
from requorum.runs.verify import prove

if TYPE_CHECKING:
    from requorum.hosts.workloads.connection import HelperConnection

START_SECONDS = 300.0
_FAILING_SECONDS = 45.0
"""How long a pod may keep failing. A start script can fail once, while DNS still has the helper's address."""
_DNS_CACHE_SECONDS = 32.0
"""CoreDNS caches for 30 s by default, and each replica has a cache of its own."""
_QUOTA = "quota-backend-bytes"


@dataclass(frozen=True, slots=True, kw_only=True)
class HandedBack:
    """The result for one member.

    - ``quota``: the quota that the run had to raise, and that the member's own settings lack
    - ``split``: after the last member, who serves which cluster if there are several
    """

    quota: str = ""
    split: str = ""


def runbook_lines(_: Plan, member: PlanMember) -> tuple[Line, ...]:
    from requorum.deployments.workload import manual_commands

    return manual_commands.hand_back(_workload(member))


def do(context: Context, member: PlanMember) -> HandedBack:
    """Hand the member back, and wait until it serves the recovered data. One that failed to rejoin stays fenced."""
    from requorum.deployments.workload import driver

    host, deployment, run = context.host(member), _workload(member), context.plan.run
    serving = [other for other in context.members if other in context.plan.started or _has_rejoined(context, other)]
    if member not in serving:
        undo(context, member)
        return HandedBack()
    for other in serving:
        if other.rejoins:  # a resumed run has not started it
            start.do(context, other)
    if driver.find(host, deployment.named).needs_peers:
        planning.require_every_peer(member, serving)
        _wait_for_dns(context, member, [other for other in serving if other != member])
    # A start script acts on what its peers answer.
    prove.wait_all_healthy([*map(context.client_of, serving)], context.down_reason)
    member_id = host.call(waldir.read_member_id, member.place.wal_dir)
    settings = driver.hand_back(host, deployment, run, member_id)
    _wait_until_serving(context, member)
    if host.call(waldir.read_member_id, member.place.wal_dir) != member_id:
        raise RequorumError(
            f"the start script of {member.name} has replaced its data", hint="check its log before you go on"
        )
    return HandedBack(quota=settings.get(_QUOTA, ""), split=_describe_split(context, member))


def _describe_split(context: Context, member: PlanMember) -> str:
    """Check every pod after the last hand-back. The run still ends, because its locks would block any remedy."""
    if member.name != [step.member for step in context.steps() if step.kind == STEP.kind][-1]:
        return ""
    return other_clusters.describe(other_clusters.served_by(context))


def _has_rejoined(context: Context, member: PlanMember) -> bool:
    joined = rejoin.STEP.result_in(context.journal, member.name)
    return joined is not None and not joined.failed


def _wait_for_dns(context: Context, member: PlanMember, peers: Sequence[PlanMember]) -> None:
    """Wait until no DNS server can give the start script an old address of a peer. It would count as down."""
    expected = {urlsplit(peer.config.peer_urls[0]).hostname or "": _helper(context, peer).describe() for peer in peers}
    correct_since = None
    for _ in attempts(START_SECONDS, 1):
        context.check_interrupt()
        stale = [
            name
            for name, peer in expected.items()
            if peer.address and context.host(member).call(helper.addresses_of, name) != [peer.address]
        ]
        correct_since = None if stale else correct_since or time.monotonic()
        if correct_since and time.monotonic() > correct_since + _DNS_CACHE_SECONDS:
            return
    raise RequorumError(
        f"{member.name} cannot rely on DNS for {', '.join(stale or expected)}", hint="check cluster DNS"
    )


def _workload(member: PlanMember) -> WorkloadDeployment:
    assert isinstance(member.deployment, WorkloadDeployment)
    return member.deployment


def _helper(context: Context, member: PlanMember) -> "HelperConnection":
    from requorum.hosts.workloads.connection import HelperConnection

    host = context.host(member)
    assert isinstance(host, HelperConnection)
    return host


def _wait_until_serving(context: Context, member: PlanMember) -> None:
    host, client, failing = _helper(context, member), context.client_of(member), 0.0
    for remaining in attempts(START_SECONDS, 0.5):
        context.check_interrupt()
        description = host.describe(fresh=True)
        failing = (failing or remaining) if description.problem else failing
        try:
            if description.running:
                prove.wait_healthy(client, lambda _: "", 2.0)
                return
        except prove.NotHealthy:
            pass
        if not remaining or (description.problem and remaining < failing - _FAILING_SECONDS):
            break
    reason = description.problem or f"it is not healthy after {START_SECONDS:.0f} s"
    raise RequorumError(
        f"{member.name} does not serve from the {description.label}: {reason}", hint="check its log, and fix the cause"
    )


def undo(context: Context, member: PlanMember) -> None:
    """Take the member over again."""
    host, deployment = context.host(member), member.deployment
    driver = kinds.driver_for(deployment)
    driver.fence(host, deployment, context.plan.run)
    driver.stop(host, deployment, member_directories(member))


def warnings(journal: Journal) -> list[Reason]:
    """Return a warning if a second cluster serves, if data is on no volume, and if a raised quota has been lost."""
    results = {member.name: STEP.result_in(journal, member.name) for member in journal.plan.members}
    splits = [f"{result.split}; {other_clusters.HINT}" for result in results.values() if result and result.split]
    found = [Reason(code="two-clusters", text=text) for text in splits]
    names = [
        member.host
        for member in journal.plan.members
        if any(hazard.kind == "no-volume" for hazard in member.config.hazards)
    ]
    if names:
        text = (
            f"recreating {join_names(names)} would delete the data, the old data and the run's snapshot, because they "
            f"are on no volume ({helper.LAYER} in a path stands for the container's root); run `requorum backup create`"
        )
        found.append(Reason(code="no-volume", text=text))
    return found + [
        Reason(
            code="quota-not-kept",
            subject=name,
            text=f"{name} has its old quota again, and will soon reject writes; set {_QUOTA} to {result.quota} in its "
            "chart or Compose file",
        )
        for name, result in results.items()
        if result and result.quota
    ]


STEP = StepType(
    kind="hand back",
    description="returns a member from its recovery pod or container to its own, and waits until it serves",
    runbook_lines=runbook_lines,
    do=do,
    result=HandedBack,
    undo=undo,
    undo_title="take the members over again",
    moves_data=True,
    sequential=True,
    wait_note=f"waiting up to {START_SECONDS:.0f} s for the member to serve",
)
