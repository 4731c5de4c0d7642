"""Set ``initial-cluster-state`` to ``existing``, member by member, while the cluster serves.

etcd reads that setting only when it starts without a log, so nothing needs a restart; but kubelet restarts a static pod for any
change of its manifest. Each change is one file replaced by rename: after an interruption the same command does the rest.
"""

import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.deployments import kinds
from requorum.errors import Locked, Refused, RequorumError, StoppedMidway
from requorum.hosts.connection import Connection
from requorum.hosts.system import processes
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.procedures import recover
from requorum.procedures.model import PlanMember
from requorum.proof import check, prove, readiness
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.state import lock
from requorum.run.support.context import folders_of
from requorum.survey.member import binaries, health
from requorum.verdict import model
from requorum.verdict.checks import settings

ALONE = "/run/requorum-harden.lock"
"""Held on every host while pods are restarted: two operators must not take a member down each."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Hardened:
    """What became of one host's member; ``ok``: it was changed."""

    host: str
    ok: bool
    what: str


def harden(world: ClusterAccess, operator: Operator, *, restart: bool = False) -> Iterator[Hardened]:
    """Yields what became of each member that said ``new``. ``restart``: static pods are changed too, one at a time.

    Raises Refused unless every member serves; StoppedMidway where a change fails.
    """
    judged, run = _healthy(world), f"harden-{plans.new_run()}"
    members = []
    for seen in check.founding(judged.survey):
        if why := readiness.not_understood(seen) or settings.refusal(judged.survey, [seen])[0]:
            raise Refused(
                f"{seen.name} is not changed: {why}",
                code="start-blocked",
                changed="nothing was changed",
                hint="put that right first",
            )
        members.append(recover.planned_member(seen, "keep", "", judged.survey, "", run))
        _gate_free(world.connections[seen.host], members[-1])
    wanted = [member for member in members if restart or not _restarts(member)]
    voters = sum(one.status is not None and not one.status.learner for one in judged.survey.members)
    if wanted:
        operator.gate(_question(wanted, voters), judged.verdict.cluster)
    if any(map(_restarts, wanted)):
        for name in sorted(one.host for one in judged.survey.members):
            world.connections[name].hold(ALONE)
    for member in members:
        if member not in wanted:
            yield Hardened(
                host=member.host, ok=False, what="not changed: kubelet would restart its pod; --restart allows that"
            )
            continue
        if _restarts(member):
            _healthy(world, "nothing but what is said above")
        _gate_free(world.connections[member.host], member)
        try:
            _change(world, member, run)
        except (RequorumError, OSError, KeyboardInterrupt) as err:
            raise StoppedMidway(
                f"{member.name}: {str(err) or 'interrupted'}",
                changed=f"no data; {', '.join(member.deployment.files)} on {member.host} says either new or existing",
                hint="requorum check shows how it stands; once all serve, requorum harden does the rest",
            ) from err
        how = "its pod was restarted, and serves" if _restarts(member) else "nothing was restarted"
        yield Hardened(host=member.host, ok=True, what=f"initial-cluster-state is existing now; {how}")


def _healthy(world: ClusterAccess, changed: str = "nothing was changed") -> SurveyAndVerdict:
    judged = surveys.judged(surveys.survey_hosts(world, in_full=False))
    if judged.verdict.kind != model.HEALTHY or judged.verdict.unsurveyed:
        raise Refused(
            f"not every member is seen to serve: {judged.verdict.summary}",
            code="not-all-serving",
            changed=changed,
            hint="requorum survey says what to do; a recovery changes this setting by itself",
        )
    return judged


def _gate_free(host: Connection, member: PlanMember) -> None:
    if held := lock.read(host, member):
        raise Locked(f"{member.name} is locked by run {held.get('run')}", hint="let it end first: requorum runs")


def _restarts(member: PlanMember) -> bool:
    return kinds.of(member.deployment).STARTS_AT_ONCE


def _question(members: list[PlanMember], voters: int) -> str:
    text = f"initial-cluster-state becomes existing on {', '.join(member.host for member in members)}."
    if not any(map(_restarts, members)):
        return f"{text} Nothing is restarted."
    cost = "the API server beside it is cut off" if voters >= 3 else "THE CLUSTER IS DOWN"
    return f"{text} kubelet restarts etcd for that, on one host at a time: {cost} until it is back, about a minute."


def _change(world: ClusterAccess, member: PlanMember, run: str) -> None:
    """Change it, read it back as its next start would, and only then let the original go."""
    host, kind = world.connections[member.host], kinds.of(member.deployment)
    before = _pids(host, folders_of(member))
    kind.amend(host, member.deployment, run, {"initial-cluster-state": "existing"})
    now = kind.read_config(host, kinds.find(host, member.deployment.named) or member.deployment)
    if now != replace(member.config, state="existing", settings=now.settings, hazards=now.hazards):
        kind.put_back(host, member.deployment, run)
        raise RequorumError("its configuration did not read back as it should, and was put back")
    deadline = time.monotonic() + prove.HEALTH_SECONDS
    while _restarts(member) and (reason := _not_back(host, member, before)):
        if time.monotonic() > deadline:
            kind.put_back(host, member.deployment, run)
            raise RequorumError(
                f"its new pod did not serve within {prove.HEALTH_SECONDS:.0f} s ({reason}); its manifest was put back"
            )
        time.sleep(0.5)
    kind.remove_set_aside(host, member.deployment, run)


def _not_back(host: Connection, member: PlanMember, old_pids: set[int]) -> str:
    """Return why a restarted member does not serve yet, or an empty string."""
    if old_pids & _pids(host, folders_of(member)):
        return "the old etcd is still running"
    return health.check(host, member.config, lambda: binaries.find(host, member.deployment, member.config)).reason


def _pids(host: Connection, folders: list[Path]) -> set[int]:
    return {holder.pid for holder in host.call(processes.holders_of, folders)}
