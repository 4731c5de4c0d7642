"""Look at the cluster for the guide, and try its proposals, without changing anything."""

import contextlib
import itertools
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.deployments.controlplane.programs import API_SERVER
from requorum.hosts import activity
from requorum.hosts.parallel import parallel_map
from requorum.operations import check, hosts, join, plan, regenerate
from requorum.operations import replace as replacement
from requorum.operations.check import CheckResult
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.operations.support.blockers import Blockers
from requorum.plans import planning
from requorum.plans.choices import Choices
from requorum.plans.guidance.actions import Answers, Run, Situation
from requorum.plans.model import PlanHost
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.engine import precheck
from requorum.runs.steps.common import start_services
from requorum.runs.verify import access
from requorum.verdict.checks import packing

MAX_AGE_SECONDS = 300.0
"""How long a look's connections and survey are used. A run probes for a leader, and surveys again, in any case."""


class Connected:
    """The connections of the guide's latest look. They save the later steps a login, and any download of a backup."""

    def __init__(self) -> None:
        self._opened = contextlib.ExitStack()
        self._access: ClusterAccess | None = None
        self._surveyed: Choices | None = None
        self._used_until = 0.0

    def open(self, where: HostSelection, choices: Choices) -> ClusterAccess:
        """Connect for a new look. A host may have restarted since the last one."""
        self.close()
        self._access = self._opened.enter_context(hosts.open_cluster(where, choices.powered_off))
        self._access.connections.start_logins(exclude=choices.powered_off)
        return self._access

    def finish_look(self, surveyed: Choices | None) -> None:
        """Note the end of a look, with its choices if it was a full survey."""
        self._surveyed, self._used_until = surveyed, time.monotonic() + MAX_AGE_SECONDS

    @contextlib.contextmanager
    def reach(self, where: HostSelection, choices: Choices) -> Iterator[ClusterAccess]:
        """Yield the connections of the latest look, or new ones if those are gone."""
        if self._access and time.monotonic() < self._used_until:
            yield self._access
            return
        self.close()
        with hosts.open_cluster(where, choices.powered_off) as cluster:
            yield cluster

    def access_for(self, choices: Choices) -> ClusterAccess | None:
        """Return the connections if their survey can serve a recovery with these choices. Otherwise, close them."""
        if choices != self._surveyed or time.monotonic() >= self._used_until:
            self.close()
        return self._access

    def close(self) -> None:
        """Close the connections, and with them any lock that a run has left."""
        self._access, self._surveyed, self._used_until = None, None, 0.0
        self._opened.close()


@dataclass(frozen=True, slots=True, kw_only=True)
class Look:
    """The result of one look at the cluster.

    - ``judged``: the cluster as it is.
    - ``now``: the cluster as it will be after the repairs that the operator has chosen.
    - ``checked``: the result of a check, or None after a full survey.
    """

    judged: SurveyAndVerdict
    now: Situation
    connected: Connected
    checked: CheckResult | None = None


def with_answers(where: HostSelection, answers: Answers) -> HostSelection:
    """Return the host selection with the options that the operator has given since the start."""
    if answers.kit and not (where.names_members or (where.inventory_path and where.typed)):
        where = replace(where, inventory_path=where.inventory().path, typed=True)  # the kit must not change the hosts
    return replace(
        where,
        kit=Path(answers.kit) if answers.kit else where.kit,
        etcd_auth=replace(where.etcd_auth, ask=True) if answers.ask_password else where.etcd_auth,
        identities=(*where.identities, *(Path(os.path.expanduser(name)) for name in answers.identities)),
        etcd_dir=Path(os.path.expanduser(answers.etcd_dir)) if answers.etcd_dir else where.etcd_dir,
        ignored_checks=tuple(dict.fromkeys((*where.ignored_checks, *answers.ignored_checks))),
    )


def changes_the_survey(before: Answers, after: Answers) -> bool:
    """Return whether new answers call for another survey. The choice of a source, for example, does not."""

    def inputs(answers: Answers) -> tuple[object, ...]:
        options = answers.ask_password, answers.identities, answers.kit, answers.etcd_dir, answers.ignored_checks
        return replace(answers.choices, source=""), options

    return inputs(before) != inputs(after)


def survey(where: HostSelection, answers: Answers, connected: Connected) -> Look:
    """Read every disk and backup in full. Raises Refused if a chosen repair cannot be made."""
    choices = answers.choices
    cluster = connected.open(where, choices)
    judged, _ = plan.survey_as_chosen(cluster, choices, salvage=True)
    repaired, _ = plan.with_repairs(cluster, judged, choices)
    problem = access.check_on_disk(judged.survey, cluster.connections)
    if problem is None and (source := judged.verdict.source) and source.from_snapshot:
        problem = access.check_on_disk(judged.survey, cluster.connections, source)
    now = replace(
        Blockers(cluster, repaired).situation(answers),
        needs_password=problem is not None and problem.kind == "missing",
        expired=_has_expired_while_serving(cluster, repaired),
    )
    connected.finish_look(choices)
    return Look(judged=judged, now=now, connected=connected)


def run_check(where: HostSelection, answers: Answers, connected: Connected) -> Look:
    """Check a cluster that should be serving. This is quicker than a survey, and compares the members' data."""
    checked, now = check.examine(connected.open(where, answers.choices), answers)
    connected.finish_look(None)
    return Look(judged=checked.judged, now=now, connected=connected, checked=checked)


def wait_for_control_plane(where: HostSelection, look: Look) -> list[str]:
    """Wait for the API servers to reconnect, as a run does at its end. Return why any component does not work."""
    servers = [host for host in planning.hosts_of(look.now.survey) if any(host.running([API_SERVER]))]
    if not servers:
        return []
    with look.connected.reach(where, look.now.choices) as cluster:

        def wait(host: PlanHost) -> tuple[str, ...]:
            with activity.waiting(host.name, lambda: "wait for the control plane"):
                return start_services.wait_until_ready(cluster.connections[host.name], host)

        return [problem for problems in parallel_map(wait, servers) for problem in problems]


def require_opened_backup(before: Look, after: Look) -> None:
    """Raise UsageError if a new key has opened no backup. Such a key must not become an option of later commands."""
    locked = packing.describe_locked(after.now.survey)
    if locked and locked.keys() >= packing.describe_locked(before.now.survey).keys():
        raise UsageError(f"that file opens no backup: {next(iter(locked.values()))}")


def _has_expired_while_serving(cluster: ClusterAccess, judged: SurveyAndVerdict) -> bool:
    """Return whether kubeadm's certificates have expired although every member serves. A survey skips them then."""
    if not (judged.verdict.all_serving and any(member.start.kubeadm for member in judged.survey.members)):
        return False
    try:
        return bool(plan.with_repairs(cluster, judged, Choices(renew_certificates=True))[1].repair)
    except RequorumError as err:
        cluster.where.tell(f"warning: {err.with_advice.text}")
        return False


def source_of(run: Run) -> str:
    """Return the ID of the source that a proposed command names, or an empty string."""
    return next(iter(_values(run, "--source")), "")


def _values(run: Run, option: str) -> list[str]:
    return [value for flag, value in itertools.pairwise(run.args) if flag == option]


def refusal_of(run: Run, where: HostSelection, look: Look) -> RequorumError | None:
    """Return the error with which a proposed command would end before it changes anything, or None.

    The next action has passed its plan already. This adds the checks that need the hosts, such as for free space.
    """
    choices = look.now.choices
    try:
        with look.connected.reach(where, choices) as cluster:
            if run.args[0] == "recover":
                _try_recovery(cluster, look, replace(choices, source=source_of(run)))
            elif run.args[0] == "fence":  # the recovery would be refused only after the outage has begun
                plan.require_powered_off(cluster, look.judged.survey, look.now.powered_off)
            elif run.args[:2] == ("member", "replace"):
                proposed = Choices(powered_off=tuple(_values(run, "--powered-off")))
                replacement.preview(cluster, _operand(run), proposed)
            elif run.args[:2] == ("member", "join"):
                join.join(cluster, _operand(run), Operator(), dry_run=True)
            elif run.args[0] == "regenerate":
                regenerate.regenerate(cluster, Operator(), dry_run=True)
    except RequorumError as err:
        return err
    return None


def _operand(run: Run) -> str:
    return run.args[-1] if "--" in run.args else run.args[2]


def _try_recovery(cluster: ClusterAccess, look: Look, choices: Choices) -> None:
    planned = plan.plan_from_survey(cluster, look.judged, choices)
    access.check_for_recovery(planned.plan, look.judged.survey, cluster.connections)
    precheck.check(planned.plan, cluster.connections, cluster.programs)
