"""Reclaim db space on a running cluster: save a snapshot, compact, defragment each member, and disarm NOSPACE.

Maintenance is not a journaled run. Each action is a self-contained etcd operation that cannot be undone, and an
interrupted command can be rerun.
"""

import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum.base.errors import Refused, RequorumError, StoppedMidway
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.reasons import Reason, add_warnings, reasons_of, with_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.polling import attempts, wait_until
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import operands
from requorum.deployments import kinds, probes
from requorum.etcd import datadir, versions
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc.usage import Usage
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import processes
from requorum.hosts.timeouts import timeout_for_size
from requorum.operations import check
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.plans import recover
from requorum.plans.model import PlanMember
from requorum.reports.power import DbSize, Maintenance, MaintenanceAction
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.state import lock, traces
from requorum.runs.support import nospace
from requorum.runs.support.context import member_directories
from requorum.runs.support.disk_probe import SPARE_BYTES
from requorum.runs.verify import alarms, prove
from requorum.runs.verify.prove import Proof
from requorum.survey.evidence.member_state import is_manageable
from requorum.survey.evidence.model import Survey
from requorum.survey.member import binaries, health
from requorum.survey.member.endpoint import Endpoint
from requorum.survey.readers import data_dir
from requorum.verdict import model
from requorum.verdict.checks import refusals
from requorum.verdict.recovery.start_as_is import disk_start_blocker_text

__all__ = ["PROBE_WARNING", "SNAPSHOT", "UNCHANGED", "maintain"]

UNCHANGED = "no data was changed"
SNAPSHOT = "before-maintain.db"
PROBE_WARNING = (
    "kubelet on {} kills etcd while an alarm is active; change the probes in etcd.yaml to use "
    "/health?exclude=NOSPACE&serializable=true"
)


def maintain(
    world: ClusterAccess,
    operator: Operator,
    *,
    dry_run: bool = False,
    show: Callable[[Maintenance], object] = str,
    tell: Callable[[MaintenanceAction], object] = str,
) -> Maintenance:
    """Compact and defragment a running cluster, and disarm its NOSPACE alarm if every db is then within its quota.

    - ``dry_run``: only report the db sizes and alarms
    - ``show``: receives the initial report before the operator is asked to confirm the compaction
    - ``tell``: receives the result of each action as it completes

    Raises Refused if a CORRUPT alarm is active, free space is too low, or not all members are serving the same data.
    Raises Locked if another command is in progress, and StoppedMidway if an action fails.
    """
    assessment = surveys.assess(surveys.survey_hosts(world, in_full=False))
    survey, cluster = assessment.survey, assessment.verdict.cluster
    refusals.require_no_distribution(survey)
    traces.read_previous_runs(survey, world.connections, take_over=False)
    check.require_root(world, survey)
    _refuse_if_corrupt(world, survey)
    members = [
        recover.planned_member(member, "keep", "", survey, "", "") for member in survey.members if is_manageable(member)
    ]
    looping = [
        member
        for member in members
        if _has_alarm(survey, alarms.NOSPACE)
        and probes.fails_during_nospace(world.connections[member.host], member.deployment)
    ]
    with contextlib.ExitStack() as stack:
        if looping and not dry_run:
            _require_restartable(assessment, looping)
            hosts = ", ".join(member.host for member in looping)
            operator.gate(
                f"kubelet kills etcd while the NOSPACE alarm is active, so kubelet will be stopped on {hosts} "
                "during maintenance. Pods will keep running.",
                cluster,
            )
            lock.claim_all(world.connections, members)
            parallel_map(lambda member: _break_crash_loop(world, member, stack), looping)
            assessment = surveys.assess(surveys.survey_hosts(world, in_full=False))
        clients, verification = _require_healthy(world, assessment)
        report = Maintenance(
            cluster=cluster,
            dbs=tuple(parallel_map(_db_size, clients)),
            usage=_usage(clients),
            alarms=verification.alarms,
            alarms_left=verification.alarms,
            known_faults=_known_bugs(verification),
        )
        if looping:
            text = PROBE_WARNING.format(", ".join(member.host for member in looping))
            report = add_warnings(report, Reason(code="probe-kills-etcd", text=text))
        report = add_warnings(report, *_learner_warnings(survey))
        show(report)
        if dry_run:
            return report
        _require_free_space(members, report)
        probed = [
            member.host
            for member in members
            if member not in looping and probes.has_liveness_probe(world.connections[member.host], member.deployment)
        ]
        operator.gate(_prompt(verification, probed), cluster)
        lock.claim_all(world.connections, members)
        try:
            return _reclaim_space(
                clients,
                members,
                _compact_and_defragment(clients, verification, partial(_protect_from_kubelet, world, members, looping)),
                report,
                tell,
            )
        except (RequorumError, OSError, KeyboardInterrupt) as err:
            raise StoppedMidway(
                str(err) or "interrupted",
                changed="no keys or values were changed, but the history may have been compacted, and some "
                "members may have been defragmented",
                hint=Hint(
                    "rerun ",
                    suggest("maintain").when("after all members are serving"),
                    " once ",
                    suggest("check"),
                    " shows that all members are serving",
                    first=suggest("check"),
                ),
            ) from err


def _has_alarm(survey: Survey, kind: str) -> bool:
    """Return whether an etcd alarm of this kind is active. If no member responds, use the alarms stored in the dbs."""
    live_errors = [member.known_live.errors for member in survey.members if member.known_live]
    messages = live_errors or [member.readable_db.alarms for member in survey.members if member.readable_db]
    return any(kind in text for texts in messages for text in texts)


def _known_bugs(verification: Proof) -> tuple[str, ...]:
    """Describe the known defragmentation bugs in the members' etcd versions."""
    return tuple(
        (
            f"etcd {version} has a known bug: {'; '.join(faults)}. If maintenance can wait, upgrade to "
            f"{versions.fixed_in(version)} or later first"
        )
        for version in sorted({row.version for row in verification.rows})
        if (faults := versions.defragmentation_bugs(version))
    )


def _learner_warnings(survey: Survey) -> Iterator[Reason]:
    for member in survey.members:
        if member.known_live and member.known_live.learner:
            yield (
                Reason(
                    code="learner",
                    subject=member.name,
                    text=f"{member.name} is a learner and cannot be defragmented. If its db is full, it will "
                    "raise NOSPACE again. Remove the learner or promote it with "
                    f"`etcdctl member promote {member.known_live.member_id:x}`, then rerun `requorum maintain`",
                )
            )


def _refuse_if_corrupt(access: ClusterAccess, survey: Survey) -> None:
    """Raise Refused if a CORRUPT alarm is active.

    etcd may attribute the alarm to the member that detected the corruption, so the error identifies the corrupt member
    by comparing the members' hashes.
    """
    if not _has_alarm(survey, alarms.CORRUPT):
        return
    hashes = {
        member.name: member.known_live.hash for member in survey.members if member.known_live and member.known_live.hash
    }
    clients = check.serving_clients(access, survey)
    disarm = f"etcdctl {shellwords.join(clients[0].flags if clients else ())} alarm disarm"
    common, count = next(iter(Counter(hashes.values()).most_common()), ("", 0))
    comparable = len({text.partition(" ")[2] for text in hashes.values()}) == 1
    outliers = [name for name, digest in hashes.items() if digest != common]
    hint: str | Hint
    detail, hint = (
        "the members cannot be compared right now",
        "preserve every disk, and run `requorum survey --verify` to see what each contains",
    )
    if comparable and count == len(survey.members):
        detail, hint = (
            "all members now have the same hash",
            f"check the data against a backup; if the data is correct, run `{disarm}`",
        )
    elif comparable and outliers and 2 * count > len(survey.members):
        detail = f"{count} members have the same hash, but the hash is different on {', '.join(outliers)}"
        replacements = join_hints((suggest("member", "replace", *operands(name)) for name in outliers), " and ")
        hint = Hint("run ", replacements, f" (the old data is kept), then run `{disarm}`")
    raise Refused(
        f"a CORRUPT alarm is active: etcd found members with different data and rejects all writes; {detail}",
        code="corrupt-alarm",
        changed="nothing was changed, because compaction would delete the history needed to diagnose the corruption",
        hint=hint,
    )


def _require_restartable(assessment: SurveyAndVerdict, looping: Sequence[PlanMember]) -> None:
    """Raise Refused if a crash-looping member is fenced, or if the members cannot safely start from their current data."""
    sound = assessment.verdict.has_quorum or assessment.verdict.kind == model.START_AS_IS
    stopped = [member for member in assessment.survey.members if member.known_live is None]
    if (
        not sound
        or any(map(disk_start_blocker_text, stopped))
        or any(member.deployment.fenced_by for member in looping)
    ):
        raise _unhealthy_error(assessment)


def _break_crash_loop(access: ClusterAccess, member: PlanMember, stack: contextlib.ExitStack) -> None:
    """Bring a crash-looping etcd pod back into service.

    Make kubelet start the pod without the back-off delay, then stop kubelet so that the failing liveness probe cannot
    kill etcd again.
    """
    host, config = access.connections[member.host], member.config
    deadline, reason = time.monotonic() + prove.HEALTH_SECONDS, "kubelet has not started etcd"
    while time.monotonic() < deadline:
        kinds.driver_for(member.deployment).start(host, member.deployment, Path(member.tools.etcd))
        wait_until(
            lambda: host.call(processes.find_holders, member_directories(member)), deadline - time.monotonic(), 0.2
        )
        stack.enter_context(probes.pause_kubelet(host))
        for remaining in attempts(deadline - time.monotonic(), 0.5):
            if not remaining or not host.call(processes.find_holders, member_directories(member)):
                break
            probe = health.check(host, config, lambda: binaries.find(host, member.deployment, config))
            if probe.serving:
                return
            reason = probe.reason
    raise Refused(
        f"{member.name} is still not serving after {prove.HEALTH_SECONDS:.0f} s: {reason}",
        code="not-all-serving",
        changed=UNCHANGED,
        hint="run `requorum survey` to see what to do",
    )


def _protect_from_kubelet(
    access: ClusterAccess, members: Sequence[PlanMember], paused: Sequence[PlanMember], target: Endpoint
) -> contextlib.AbstractContextManager[None]:
    """Return a context manager that keeps kubelet from killing etcd while ``target`` is being defragmented.

    ``paused`` lists the members whose kubelet is already stopped.
    """
    parallel_map(lambda member: probes.set_timer(access.connections[member.host]), paused)
    for member in members:
        if member.name == target.name and member not in paused:
            return probes.pause_for_defragmentation(target.host, member.deployment)
    return contextlib.nullcontext()


def _unhealthy_error(assessment: SurveyAndVerdict) -> Refused:
    return Refused(
        "cannot confirm that every member is serving (all must be up, because defragmentation pauses each "
        f"member in turn): {assessment.verdict.summary}",
        code="not-all-serving",
        changed=UNCHANGED,
        hint="run `requorum survey` for the next steps; a recovery or member replacement also reclaims db space",
    )


def _require_healthy(access: ClusterAccess, assessment: SurveyAndVerdict) -> tuple[list[Endpoint], Proof]:
    clients = check.serving_clients(access, assessment.survey)
    if not assessment.verdict.all_serving or assessment.verdict.unsurveyed or not clients:
        raise _unhealthy_error(assessment)
    return clients, prove.compare(clients)


def _db_size(member: Endpoint) -> DbSize:
    row = prove.endpoint_status(member)
    return DbSize(
        member=member.name, leader=row.leader, size=row.db_size, in_use=row.db_in_use, quota=member.config.quota
    )


def _usage(members: Sequence[Endpoint]) -> tuple[Usage, ...]:
    for member in members:
        with contextlib.suppress(RequorumError, EtcdFileError, OSError):
            if member.host.has_python:
                return member.host.call(data_dir.read_usage, datadir.layout_of(member.config.data_dir).db)
    return ()


def _require_free_space(members: Sequence[PlanMember], report: Maintenance) -> None:
    """Raise Refused if a host lacks space for the db copy that defragmentation writes.

    etcd crashes if the disk fills up during defragmentation.
    """
    needed = max(db.in_use for db in report.dbs) + SPARE_BYTES
    for member in members:
        if member.place.free < needed:
            raise Refused(
                f"{member.host} has only {member.place.free >> 20} MiB free, but defragmentation may need "
                f"{needed >> 20} MiB",
                code="no-space",
                changed=UNCHANGED,
                hint="free up disk space on that host; run `requorum runs` to find earlier runs that can be cleaned up",
            )


def _prompt(verification: Proof, probed: Sequence[str]) -> str:
    pause = (
        f" On {', '.join(probed)}, kubelet will be stopped during defragmentation so that its liveness probe "
        "does not kill etcd. Pods will keep running, but the node may become NotReady."
    )
    impact = "A member cannot serve requests" if len(verification.rows) > 1 else "THE CLUSTER WILL BE UNAVAILABLE"
    return (
        f"The history before revision {verification.revision - 1} will be deleted. No keys will change. Each member "
        f"will then be defragmented, with the leader last. {impact} while it is being "
        f"defragmented.{pause if probed else ''}"
    )


def _reclaim_space(
    clients: Sequence[Endpoint],
    members: Sequence[PlanMember],
    actions: Iterator[MaintenanceAction],
    report: Maintenance,
    on_action: Callable[[MaintenanceAction], object],
) -> Maintenance:
    snapshot, done = _save_snapshot(clients, members, report), []
    for result in actions:
        on_action(result)
        done.append(result)
    dbs = parallel_map(_db_size, clients)
    fits = not any(0 < db.quota <= db.size for db in dbs)
    if fits and prove.compare(clients).alarms == (alarms.NOSPACE,):  # etcdctl disarms all active alarms at once
        nospace.disarm(clients[0])
    after = prove.compare(clients)
    warnings = [*reasons_of(report)]
    if not snapshot:
        warnings.append(
            Reason(
                code="snapshot-not-saved",
                text="no snapshot was saved before maintenance because no host has enough free space",
            )
        )
    warnings += [
        Reason(
            code="quota-nearly-full",
            subject=db.member,
            text=f"{db.member}'s db still uses {db.size >> 20} MiB of its {db.quota >> 20} MiB quota; delete "
            f"unneeded keys, or raise quota-backend-bytes to {nospace.QUOTA_FACTOR * db.size} and restart "
            "one member at a time. Then rerun `requorum maintain`",
        )
        for db in dbs
        if 0 < nospace.FULL_FRACTION * db.quota <= db.size
    ]
    if after.alarms:
        warnings.append(
            Reason(
                code="alarm-active",
                text=f"etcd still rejects all writes because of active alarms: {', '.join(after.alarms)}",
            )
        )
    return with_warnings(replace(report, snapshot=snapshot, done=tuple(done), alarms_left=after.alarms), warnings)


def _save_snapshot(clients: Sequence[Endpoint], members: Sequence[PlanMember], report: Maintenance) -> str:
    """Save a snapshot, replacing any earlier maintenance snapshot on the same host, and return its ``HOST:PATH``.

    Return an empty string if no host has space for both the snapshot and the defragmentation.
    """
    layouts = {member.name: member.place for member in members}
    size = max(db.size for db in report.dbs)
    for member in clients:
        if (layout := layouts.get(member.name)) and layout.free > 2 * size + SPARE_BYTES:
            prove.etcdctl_text(member, "snapshot", "save", f"{layout.work}/{SNAPSHOT}", seconds=timeout_for_size(size))
            return f"{member.host.name}:{layout.work}/{SNAPSHOT}"
    return ""


def _compact_and_defragment(
    clients: Sequence[Endpoint],
    verification: Proof,
    guard: Callable[[Endpoint], contextlib.AbstractContextManager[None]],
) -> Iterator[MaintenanceAction]:
    if (last := verification.revision - 1) > max(verification.compacted, 0):
        before, start = _db_size(clients[0]), time.monotonic()
        nospace.compact(clients[0], last)
        # Each member compacts on its own and frees the pages one commit later. A repeated request waits for that.
        parallel_map(lambda member: nospace.compact(member, last), clients)
        yield _action_result(f"compact to revision {last}", before.in_use, _db_size(clients[0]).in_use, start)
    pending = [*clients]
    while pending:
        member, before = min(
            zip(pending, parallel_map(_db_size, pending), strict=True), key=lambda pair: pair[1].leader
        )
        start = time.monotonic()
        with guard(member):
            prove.etcdctl_text(member, "defrag", seconds=nospace.DEFRAG_SECONDS)
        parallel_map(lambda member: prove.wait_healthy(member, lambda _: "", prove.SETTLE_SECONDS), clients)
        yield _action_result(f"defragment {member.name}", before.size, _db_size(member).size, start)
        pending.remove(member)


def _action_result(action: str, before: int, after: int, start: float) -> MaintenanceAction:
    return MaintenanceAction(action=action, before=before, after=after, seconds=round(time.monotonic() - start, 2))
