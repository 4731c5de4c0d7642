"""Check whether a cluster is healthy and could be recovered right now. All checks are read-only."""

import contextlib
import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from requorum.base import interfaces
from requorum.base.errors import RequorumError
from requorum.base.messages.phrases import join_names
from requorum.hosts import launchers
from requorum.hosts.connection import LocalConnection
from requorum.hosts.parallel import Task, parallel_map
from requorum.hosts.system import commands
from requorum.inventory import hooks
from requorum.operations import ready, recovery_stores
from requorum.operations import survey as surveys
from requorum.operations.health import check as checks
from requorum.operations.health import trends
from requorum.operations.health.check import Check
from requorum.operations.hosts import ClusterAccess
from requorum.operations.support import cron
from requorum.operations.support.blockers import Blockers
from requorum.plans import authentication
from requorum.plans.choices import Choices
from requorum.plans.guidance.actions import Answers, Situation
from requorum.plans.replace import is_serving_voter
from requorum.reports.backup_freshness import BackupFreshness
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.verify import access
from requorum.runs.verify.prove import DataMismatch, Proof, compare
from requorum.survey.datafiles.files import files_of
from requorum.survey.evidence.model import Certificate, MemberEvidence, Survey, is_power_run
from requorum.survey.evidence.stores import StoreEvidence
from requorum.survey.member.endpoint import Denied, Endpoint
from requorum.survey.snapshots.disks import Disks
from requorum.verdict.checks.certificates import default_expiry_cutoff, expiry_warnings
from requorum.verdict.explain import renewal
from requorum.verdict.model import Finding, Level

__all__ = [
    "CheckResult",
    "certificates_by_host",
    "check",
    "compare_members",
    "comparison_summary",
    "require_root",
    "serving_clients",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckResult:
    """The result of a health check, with the data that it is based on.

    - ``report``: the findings and the overall state
    - ``proof``: the comparison of the running members, or None if they were not successfully compared
    - ``judged``: the survey and its verdict
    """

    report: Check
    proof: Proof | None
    judged: SurveyAndVerdict


def check(world: ClusterAccess, *, powered_off: Sequence[str] = (), seen_revision: int = 0) -> CheckResult:
    """Check a cluster's member status, hashes, certificates, clocks, alarms, quota, versions and free space.

    - ``powered_off``: hosts or members that are known to be powered off
    - ``seen_revision``: a revision that the cluster is known to have served, or 0

    Raises Unreachable if no host responds.
    """
    return examine(world, Answers(choices=Choices(powered_off=(*powered_off,), seen_revision=seen_revision)))[0]


def examine(world: ClusterAccess, answers: Answers) -> tuple[CheckResult, Situation]:
    """Run :func:`check`. Return its result, and the facts from which the next action is chosen."""
    survey = surveys.survey_hosts(world, (), answers.choices.powered_off, in_full=False)
    stored = _stored_backups(world, survey)
    survey = replace(survey, stores=replace(survey.stores, missed=stored.missed, failures=stored.failures))
    survey = replace(survey, stores=replace(survey.stores, timelines=stored.timelines))
    assessment = surveys.assess(survey, answers.choices.seen_revision)
    backups = Task(lambda: interfaces.backups.read_stores(world, assessment.survey), daemon=True)
    blockers, survey = Blockers(world, assessment), assessment.survey
    of_blockers = _start(lambda: _blocker_findings(blockers))
    of_ups = _start(lambda: interfaces.power.ups_findings(world, assessment))
    of_timers = _start(lambda: _timer_findings(world, survey))
    of_memory = _start(lambda: _memory_findings(world, survey))
    of_v2_keys = _start(lambda: interfaces.backups.v2_key_findings(world, survey))
    of_certificates = _start(lambda: _kubernetes_certificates(world, survey))
    proof, fault, level, differ = compare_members(world, survey)
    report = checks.evaluate(
        assessment.survey,
        assessment.verdict,
        proof,
        fault,
        level,
        world.inventory.accepted,
        [
            *of_blockers.result(),
            *of_ups.result(),
            *cron.findings(),
            *_hook_findings(world),
            *_absent_store_findings(stored, backups.result()),
            *of_timers.result(),
            *_trend_findings(world, assessment.survey, proof),
            *of_memory.result(),
            *of_v2_keys.result(),
            *of_certificates.result(),
        ],
        differ,
        backups.result(),
    )
    if last := ready.last_report(world.inventory):
        report = replace(report, ready_at=last.at, ready_state=last.state)
    now = replace(blockers.situation(answers), findings=report.findings)
    return CheckResult(report=report, proof=proof, judged=assessment), now


def _start(find: Callable[[], Iterable[Finding]]) -> Task[list[Finding]]:
    """Start a check in the background. Each asks the hosts, and none depends on another."""
    return Task(lambda: [*find()], daemon=True)


def _stored_backups(access: ClusterAccess, survey: Survey) -> StoreEvidence:
    """Compare the cluster with the stored backups, as a survey does. Nothing is downloaded."""
    search = recovery_stores.search_for(access.inventory, access.where.stores)
    if not search.stores:
        return StoreEvidence()
    disks = Disks.of(survey.members)
    return (
        interfaces.stores.StoredBackups(search, files_of(access.connections), refresh=True)
        .seen_from(disks)
        .evidence(disks)
    )


def _absent_store_findings(stored: StoreEvidence, backups: BackupFreshness | None) -> Iterator[Finding]:
    """Report the stores that a survey could not read, but that look merely empty, such as an unmounted directory."""
    reported = {store.store for store in (backups.stores if backups else ()) if store.error}
    for failure in stored.failures:
        if failure.subject not in reported and not (backups and backups.problem):
            text = f"cannot read {failure.subject}: {failure.text}; unless the store is new, mount or repair it first"
            yield Finding(
                code="backup-store-unreadable", level="warning", subject="cluster", text=text, name="backup-store"
            )


def _timer_findings(access: ClusterAccess, survey: Survey) -> Iterator[Finding]:
    """Report the installed backup timers that are stopped or failing."""
    if not access.inventory.backups.every:
        return
    for obstacle in interfaces.backups.schedule_obstacles(
        access, {member.host for member in survey.members if member.reachable}
    ):
        text = f"the next scheduled backup may fail: {obstacle}"
        yield Finding(code="backup-would-fail", level="warning", subject="cluster", text=text, name="backup")


def comparison_summary(world: ClusterAccess, survey: Survey) -> tuple[Proof | None, str, Level]:
    """Compare the serving members' data, and return the result, an error message and the error's severity."""
    return compare_members(world, survey)[:3]


def compare_members(world: ClusterAccess, survey: Survey) -> tuple[Proof | None, str, Level, bool]:
    """Compare the data of the serving members.

    Return the result (None on failure or if no member is serving), an error message, its severity, and whether the
    members' data differs.
    """
    clients = serving_clients(world, survey)
    if not clients:
        return None, "", "info", False
    if damaged := [member.name for member in survey.members if member.bad_page]:
        return None, f"the members were not compared, because that would crash {join_names(damaged)}", "warning", False
    learners = [
        member.known_live.member_id for member in survey.members if member.known_live and member.known_live.learner
    ]
    try:
        return compare(clients, joining_later=learners), "", "info", False
    except Denied as err:
        return None, err.with_advice.text, "warning", False
    except RequorumError as err:
        return None, err.with_advice.text, "danger", isinstance(err, DataMismatch)


def serving_clients(world: ClusterAccess, survey: Survey) -> list[Endpoint]:
    """Return an etcdctl client for each serving voter whose binaries and configuration are known."""
    return [
        Endpoint(host=world.connections[member.host], binaries=member.known_tools, config=member.known_config)
        for member in survey.members
        if is_serving_voter(member) and member.known_tools and member.known_config
    ]


def require_root(world: ClusterAccess, survey: Survey) -> None:
    """Raise Refused if authentication is enabled and the serving members deny root access."""
    if authentication.user_store(survey).enabled:
        access.require_root(serving_clients(world, survey))


def certificates_by_host(world: ClusterAccess, survey: Survey, *, etcd: bool = True) -> dict[str, list[Certificate]]:
    """Return the Kubernetes certificates by host. Include etcd's certificates if ``etcd`` is true."""
    by_host = {member.host: [*member.certificates] for member in survey.members if etcd}
    if names := [host.name for host in survey.hosts if host.services or host.pods]:
        from requorum.survey.member.tls import kubernetes_certificates  # slow to import

        for name, certificates in zip(
            names, parallel_map(lambda name: kubernetes_certificates(world.connections[name]), names), strict=True
        ):
            by_host.setdefault(name, []).extend(certificates)
    return by_host


def _blocker_findings(blockers: Blockers) -> Iterator[Finding]:
    """Yield findings for unfinished runs, fences and locks, which can exist even when etcd is healthy."""
    items = blockers.items()
    already_reported = any(finding.code == "run-unfinished" for finding in blockers.verdict.findings)
    explained = {item.run for item in items if item.kind == "unfinished-run"}
    fenced = {(item.host, item.run) for item in items if item.kind == "fence"}
    for item in items:
        advice = f"run `{item.advice.text}` to resolve this" if item.advice else "wait for the run to finish"
        if item.kind == "unfinished-run" and is_power_run(item.run):
            text = f"run {item.run} {item.what}; {advice}"
            yield Finding(code="power-run-unfinished", level="warning", subject="cluster", text=text, name="unfinished")
        elif item.kind == "unfinished-run" and not already_reported:
            level: Level = "warning" if item.live else "danger"
            yield Finding(
                code="run-unfinished", level=level, subject="cluster", text=f"run {item.run} {item.what}; {advice}"
            )
        elif blockers.is_intended(item):
            yield Finding(code="fence-left", level="info", subject=item.host, text=f"{item.run}: {item.what}")
        elif item.kind == "fence" and not item.live:
            yield Finding(
                code="fence-left", level="danger", subject=item.host, text=f"{item.run}: {item.what}; {advice}"
            )
        elif item.kind == "lock" and item.run not in explained and (item.host, item.run) not in fenced:
            text = f"{item.run}: {item.what}; {advice}".removeprefix(": ")
            yield Finding(code="lock-left", level="warning", subject=item.host, text=text)


def _hook_findings(cluster_access: ClusterAccess) -> Iterator[Finding]:
    """Yield a finding for each hook on this machine whose program is missing, even from the standard directories."""
    inventory = cluster_access.inventory
    directory = inventory.path if inventory.path.is_dir() else inventory.path.parent
    search_path = os.pathsep.join([*os.get_exec_path(), commands.PATH])
    for hook in (hook for hook in inventory.after_recovery.hooks if hook.run_on == hooks.LOCAL):
        program = str(directory.absolute() / hook.command[0]) if "/" in hook.command[0] else hook.command[0]
        with contextlib.suppress(OSError):  # a program can be executable without being readable
            if fault := launchers.launch_error(LocalConnection(), program, search_path):
                advice = "; separate the program and its arguments with commas" if " " in hook.command[0] else ""
                text = f"the hook {hook.name} cannot start: {fault}{advice}"
                yield Finding(
                    code="hook-misconfigured", level="warning", subject="this machine", text=text, name="hook"
                )


def _trend_findings(cluster_access: ClusterAccess, survey: Survey, proof: Proof | None) -> Iterator[Finding]:
    """Compare this health check with earlier ones, and yield findings about db growth and hosts that were suspended."""
    used = {row.member: row.db_in_use for row in proof.rows} if proof else {}
    histories = parallel_map(
        lambda member: trends.take_sample(cluster_access.connections[member.host], member, used.get(member.name, 0)),
        survey.members,
    )
    for member, history in zip(survey.members, histories, strict=True):
        if history.fault:
            yield _not_checked(member.name, "db growth and the host's suspend history", history.fault)
        yield from trends.suspension_findings(member.name, history)
        if member.known_config:
            yield from trends.growth_findings(member.name, history.samples, member.known_config.quota)


def _memory_findings(access: ClusterAccess, survey: Survey) -> Iterator[Finding]:
    """Yield a warning for each installed member whose files are in memory, as DevStack keeps them by default."""

    def is_in_memory(member: MemberEvidence) -> bool:
        argv = ["stat", "--file-system", "--format=%T", "--", member.data_dir, member.wal_dir]
        with contextlib.suppress(RequorumError, commands.ProgramError):  # the survey reports missing files
            types = access.connections[member.host].call(commands.run, argv, seconds=10.0).out.split()
            return "tmpfs" in types or "ramfs" in types
        return False

    members = [member for member in survey.members if member.known_deployment and member.known_deployment.supervised]
    for member, in_memory in zip(members, parallel_map(is_in_memory, members), strict=True):
        if in_memory:
            text = "etcd's files are on a file system in memory, so a reboot erases them; move them to a disk"
            yield Finding(code="data-in-memory", level="warning", subject=member.name, text=text, name="memory")


def _kubernetes_certificates(cluster_access: ClusterAccess, survey: Survey) -> Iterator[Finding]:
    """Yield findings for Kubernetes certificates that expire soon, grouped by host and renewal method."""
    try:
        by_host = certificates_by_host(cluster_access, survey, etcd=False)
    except (RequorumError, OSError) as err:
        yield _not_checked("cluster", "Kubernetes certificates", str(err))
        return
    groups: dict[tuple[str, str], list[Certificate]] = {}
    for host, certificates in by_host.items():
        for certificate in certificates:
            if certificate.fault:
                yield _not_checked(host, "Kubernetes certificates", certificate.fault)
            else:
                groups.setdefault((host, renewal.kubernetes_advice(certificate.path)), []).append(certificate)
    for (host, advice), group in groups.items():
        for reason in expiry_warnings({host: group}, default_expiry_cutoff(time.time())):
            text = f"{reason.text} ({advice})"
            yield Finding(
                code="certificate-expiring", level="warning", subject="cluster", text=text, name="certificates"
            )


def _not_checked(subject: str, topic: str, cause: str) -> Finding:
    text = f"{topic} could not be checked: {cause}"
    return Finding(code="probe-failed", level="warning", subject=subject, text=text, name="probe")
