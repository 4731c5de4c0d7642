"""Make room in the db of a cluster that serves: a snapshot, a compaction, each member defragmented in turn, the alarm disarmed.

It is no run: each action is etcd's own and whole, none can be undone, and after an interruption the same command does the rest.
"""

import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum import shellwords
from requorum.deployments import kinds, probes
from requorum.errors import Locked, Refused, RequorumError, StoppedMidway
from requorum.etcd import versions
from requorum.etcdfiles import datadir
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc.usage import Usage
from requorum.evidence.model import Survey
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files, flock, processes
from requorum.hosts.timeouts import seconds_for
from requorum.operations import check
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.procedures import recover, shutdown
from requorum.procedures.model import PlanMember
from requorum.proof import alarms, prove
from requorum.proof.prove import Asked, Proof
from requorum.reasons import Reason, add_warnings, reasons_of, with_warnings
from requorum.reports.power import DbSize, Maintenance, Measured
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.state import lock, previous_runs
from requorum.run.support import nospace
from requorum.run.support.context import folders_of
from requorum.shellwords import operand
from requorum.survey.member import binaries, health
from requorum.survey.readers import data_dir
from requorum.verdict import model
from requorum.verdict.recovery.start_as_is import why_not

UNCHANGED = "no data was changed"
SNAPSHOT = "before-maintain.db"
PROBE = (
    "kubelet kills etcd while an alarm stands, on {}: let the probes in etcd.yaml ask "
    "/health?exclude=NOSPACE&serializable=true"
)


def maintain(
    world: ClusterAccess,
    operator: Operator,
    *,
    dry_run: bool = False,
    show: Callable[[Maintenance], object] = str,
    tell: Callable[[Measured], object] = str,
) -> Maintenance:
    """``show`` is given what was found before the operator is asked, ``tell`` each action when it is done.

    Raises Refused unless all members serve the same data, and for a CORRUPT alarm; StoppedMidway where an action fails.
    """
    judged = surveys.judged(surveys.survey_hosts(world, in_full=False))
    survey, cluster = judged.survey, judged.verdict.cluster
    previous_runs.look(survey, world.connections, take_over=False)
    check.require_root(world, survey)
    _gate_corrupt(world, survey)
    members = [
        recover.planned_member(one, "keep", "", survey, "", "") for one in survey.members if shutdown.understood(one)
    ]
    looping = [
        one
        for one in members
        if _alarmed(survey, alarms.NOSPACE) and probes.kills_under_alarm(world.connections[one.host], one.deployment)
    ]
    with contextlib.ExitStack() as stack:
        if looping and not dry_run:
            _gate_loop(judged, looping)
            hosts = ", ".join(member.host for member in looping)
            operator.gate(
                f"kubelet kills etcd while the alarm stands. It is stopped on {hosts} meanwhile; pods run on.", cluster
            )
            _alone(world, members)
            parallel_map(lambda member: _out_of_the_loop(world, member, stack), looping)
            judged = surveys.judged(surveys.survey_hosts(world, in_full=False))
        asked, proof = _well(world, judged)
        found = Maintenance(
            cluster=cluster,
            dbs=tuple(parallel_map(_size, asked)),
            usage=_usage(asked),
            alarms=proof.alarms,
            alarms_left=proof.alarms,
            known_faults=_known_faults(proof),
        )
        if looping:
            text = PROBE.format(", ".join(member.host for member in looping))
            found = add_warnings(found, Reason(code="probe-kills-etcd", text=text))
        found = add_warnings(found, *_learners(survey))
        show(found)
        if dry_run:
            return found
        _gate_room(members, found)
        probed = [
            member.host
            for member in members
            if member not in looping
            and probes.kills_in_defragmentation(world.connections[member.host], member.deployment)
        ]
        operator.gate(_question(proof, probed), cluster)
        _alone(world, members)
        try:
            return _make_room(
                asked, members, _actions(asked, proof, partial(_guard, world, members, looping)), found, tell
            )
        except (RequorumError, OSError, KeyboardInterrupt) as err:
            raise StoppedMidway(
                str(err) or "interrupted",
                changed="no key or value; the history may be compacted, and some members defragmented",
                hint="requorum check shows how it stands; once all serve, requorum maintain does the rest",
            ) from err


def _alarmed(survey: Survey, kind: str) -> bool:
    """By what the members answer; by their dbs where none does."""
    answers = [member.status.errors for member in survey.members if member.status]
    said = answers or [member.readable_db.alarms for member in survey.members if member.readable_db]
    return any(kind in text for texts in said for text in texts)


def _known_faults(proof: Proof) -> tuple[str, ...]:
    """Describe the defragmentation bugs of the versions that the members run."""
    return tuple(
        f"etcd {version} has a known bug: {'; '.join(faults)}. If this can wait, upgrade to {versions.mended_in(version)} or "
        f"later first"
        for version in sorted({row.version for row in proof.rows})
        if (faults := versions.defragmentation_faults(version))
    )


def _learners(survey: Survey) -> Iterator[Reason]:
    for member in survey.members:
        if member.status and member.status.learner:
            yield (
                Reason(
                    code="learner",
                    subject=member.name,
                    text=f"{member.name} is a learner: etcd defragments none, and a full one raises NOSPACE again. "
                    f"Type etcdctl member promote {member.status.member_id:x} (or remove), then requorum maintain again",
                )
            )


def _gate_corrupt(world: ClusterAccess, survey: Survey) -> None:
    """The alarm may name the member that noticed, so the hashes say who differs."""
    if not _alarmed(survey, alarms.CORRUPT):
        return
    hashes = {one.name: one.status.hash for one in survey.members if one.status and one.status.hash}
    asked = check.serving(world, survey)
    disarm = f"etcdctl {shellwords.join(asked[0].flags if asked else ())} alarm disarm"
    common, count = next(iter(Counter(hashes.values()).most_common()), ("", 0))
    comparable = len({text.partition(" ")[2] for text in hashes.values()}) == 1
    odd = [name for name, digest in hashes.items() if digest != common]
    what, hint = "the members cannot be compared now", "keep every disk; requorum survey --verify says what they hold"
    if comparable and count == len(survey.members):
        what, hint = "all members have one hash now", f"if that data is right (look at a backup): `{disarm}`"
    elif comparable and odd and 2 * count > len(survey.members):
        what = f"{', '.join(odd)} differs from the other {count}"
        hint = f"{'; '.join(f'requorum member replace {operand(name)}' for name in odd)} (its old data is kept); then: `{disarm}`"
    raise Refused(
        f"a CORRUPT alarm stands: etcd has found members with different data, and refuses every write; {what}",
        code="corrupt-alarm",
        changed="nothing was changed: a compaction would destroy the evidence",
        hint=hint,
    )


def _gate_loop(judged: SurveyAndVerdict, looping: Sequence[PlanMember]) -> None:
    """Only what kubelet would start by itself in some minutes is started."""
    sound = judged.verdict.kind in (model.HEALTHY, model.REPLACE_MEMBERS, model.START_AS_IS)
    stopped = [one for one in judged.survey.members if one.status is None]
    if not sound or any(map(why_not, stopped)) or any(member.deployment.fenced_by for member in looping):
        raise _unwell(judged)


def _out_of_the_loop(world: ClusterAccess, member: PlanMember, stack: contextlib.ExitStack) -> None:
    """Have kubelet start etcd without its back-off, and stop kubelet before its probe has failed often enough."""
    host, config = world.connections[member.host], member.config
    deadline, reason = time.monotonic() + prove.HEALTH_SECONDS, "kubelet has not started it"
    while time.monotonic() < deadline:
        kinds.of(member.deployment).start(host, member.deployment, Path(member.tools.etcd))
        while not host.call(processes.holders_of, folders_of(member)) and time.monotonic() < deadline:
            time.sleep(0.2)
        stack.enter_context(probes.paused(host))
        while host.call(processes.holders_of, folders_of(member)) and time.monotonic() < deadline:
            probe = health.check(host, config, lambda: binaries.find(host, member.deployment, config))
            if probe.serving:
                return
            reason = probe.reason
            time.sleep(0.5)
    raise Refused(
        f"{member.name} does not serve after {prove.HEALTH_SECONDS:.0f} s: {reason}",
        code="not-all-serving",
        changed=UNCHANGED,
        hint="run `requorum survey` to see what to do",
    )


def _guard(
    world: ClusterAccess, members: Sequence[PlanMember], paused: Sequence[PlanMember], target: Asked
) -> contextlib.AbstractContextManager[None]:
    """Keep kubelet from killing etcd while ``target`` is defragmented. ``paused`` have their kubelet stopped already."""
    parallel_map(lambda member: probes.set_timer(world.connections[member.host]), paused)
    for member in members:
        if member.name == target.name and member not in paused:
            return probes.defragmenting(target.host, member.deployment)
    return contextlib.nullcontext()


def _unwell(judged: SurveyAndVerdict) -> Refused:
    return Refused(
        f"not every member is seen to serve, and one that is defragmented pauses: {judged.verdict.summary}",
        code="not-all-serving",
        changed=UNCHANGED,
        hint="requorum survey says what to do; recover and member replace make room by themselves",
    )


def _well(world: ClusterAccess, judged: SurveyAndVerdict) -> tuple[list[Asked], Proof]:
    asked = check.serving(world, judged.survey)
    if judged.verdict.kind != model.HEALTHY or judged.verdict.unsurveyed or not asked:
        raise _unwell(judged)
    return asked, prove.compare(asked)


def _alone(world: ClusterAccess, members: Sequence[PlanMember]) -> None:
    """No run, and no other maintain, may take a second member out meanwhile."""
    for member in members:
        host, path = world.connections[member.host], lock.path_of(member).with_name(lock.BUSY)
        host.call(files.make_dir, path.parent)
        if host.has_python and (other := host.call(flock.hold, str(path))):
            raise Locked(f"another command is at work on {member.name}: {other}", hint="let it end first")
        host.hold(str(path))


def _size(member: Asked) -> DbSize:
    row = prove.row_of(member)
    return DbSize(
        member=member.name, leader=row.leader, size=row.db_size, in_use=row.db_in_use, quota=member.config.quota
    )


def _usage(members: Sequence[Asked]) -> tuple[Usage, ...]:
    for member in members:
        with contextlib.suppress(RequorumError, EtcdFileError, OSError):
            if member.host.has_python:
                return member.host.call(data_dir.read_usage, datadir.layout_of(member.config.data_dir).db)
    return ()


def _gate_room(members: Sequence[PlanMember], found: Maintenance) -> None:
    """A defragmentation writes a second db; one that runs out of room ends etcd."""
    needed = max(db.in_use for db in found.dbs) + shutdown.SPARE_BYTES
    for member in members:
        if member.place.free < needed:
            raise Refused(
                f"{member.host} has {member.place.free >> 20} MiB free, and a defragmentation may need {needed >> 20} MiB",
                code="no-space",
                changed=UNCHANGED,
                hint="make room there; requorum runs shows what earlier runs have kept",
            )


def _question(proof: Proof, probed: Sequence[str]) -> str:
    pause = (
        f" On {', '.join(probed)}, kubelet is stopped during that member's turn, so that its liveness probe does not kill etcd. "
        f"Pods keep running, but the node can become NotReady."
    )
    who = "that member serves nobody" if len(proof.rows) > 1 else "THE CLUSTER SERVES NOBODY"
    return (
        f"The history before revision {proof.revision - 1} is deleted; no key changes. Then each member is defragmented, the "
        f"leader last: meanwhile {who}.{pause if probed else ''}"
    )


def _make_room(
    asked: Sequence[Asked],
    members: Sequence[PlanMember],
    actions: Iterator[Measured],
    found: Maintenance,
    tell: Callable[[Measured], object],
) -> Maintenance:
    snapshot, done = _snapshot(asked, members, found), []
    for measured in actions:
        tell(measured)
        done.append(measured)
    dbs = parallel_map(_size, asked)
    fits = not any(0 < db.quota <= db.size for db in dbs)
    if fits and prove.compare(asked).alarms == (alarms.NOSPACE,):  # etcdctl disarms all that stand
        nospace.disarm(asked[0])
    after = prove.compare(asked)
    warnings = [*reasons_of(found)]
    if not snapshot:
        warnings.append(Reason(code="snapshot-not-saved", text="no snapshot was saved first: no host has room for one"))
    warnings += [
        Reason(
            code="quota-nearly-full",
            subject=db.member,
            text=f"{db.member}'s db still has {db.size >> 20} of {db.quota >> 20} MiB: delete what fills it, "
            f"or set quota-backend-bytes to "
            f"{nospace.SPARE * db.size} and restart one member at a time; then requorum maintain again",
        )
        for db in dbs
        if 0 < nospace.FULL * db.quota <= db.size
    ]
    if after.alarms:
        warnings.append(Reason(code="alarm-active", text=f"etcd still refuses every write: {', '.join(after.alarms)}"))
    return with_warnings(replace(found, snapshot=snapshot, done=tuple(done), alarms_left=after.alarms), warnings)


def _snapshot(asked: Sequence[Asked], members: Sequence[PlanMember], found: Maintenance) -> str:
    """Where it lies, in the place of the last one; empty where it would take the room of the defragmentation."""
    places = {member.name: member.place for member in members}
    size = max(db.size for db in found.dbs)
    for member in asked:
        if (place := places.get(member.name)) and place.free > 2 * size + shutdown.SPARE_BYTES:
            prove.tell(member, "snapshot", "save", f"{place.work}/{SNAPSHOT}", seconds=seconds_for(size))
            return f"{member.host.name}:{place.work}/{SNAPSHOT}"
    return ""


def _actions(
    asked: Sequence[Asked], proof: Proof, guard: Callable[[Asked], contextlib.AbstractContextManager[None]]
) -> Iterator[Measured]:
    if (last := proof.revision - 1) > max(proof.compacted, 0):
        before, began = _size(asked[0]), time.monotonic()
        nospace.compact(asked[0], last)
        # Each member deletes by itself, and counts pages as free a commit later: asked again, it answers when it is through.
        parallel_map(lambda member: nospace.compact(member, last), asked)
        yield _measured(f"compact to revision {last}", before.in_use, _size(asked[0]).in_use, began)
    left = [*asked]
    while left:
        member, before = min(zip(left, parallel_map(_size, left), strict=True), key=lambda pair: pair[1].leader)
        began = time.monotonic()
        with guard(member):
            prove.tell(member, "defrag", seconds=nospace.DEFRAG_SECONDS)
        parallel_map(lambda one: prove.wait_healthy(one, lambda _: "", prove.SETTLE_SECONDS), asked)
        yield _measured(f"defragment {member.name}", before.size, _size(member).size, began)
        left.remove(member)


def _measured(action: str, before: int, after: int, began: float) -> Measured:
    return Measured(action=action, before=before, after=after, seconds=round(time.monotonic() - began, 2))
