"""Check whether this machine could recover the cluster if it failed now. etcd may be down, and no host is changed."""

import datetime
import hashlib
import os
import sys
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import msgspec

from requorum.base import interfaces
from requorum.base.errors import RequorumError
from requorum.base.runtime.state import state_directory
from requorum.base.serialization import decoding
from requorum.base.shell.shellwords import quote
from requorum.deployments import kinds, kubelet, surroundings
from requorum.deployments.errors import NotPaused
from requorum.hosts.connection import SUDO_UNRESOLVED, Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.ssh import client
from requorum.hosts.system import cri, files, member_files
from requorum.inventory.inventory import Inventory
from requorum.operations import plan as plans
from requorum.operations import recovery_stores
from requorum.operations import survey as surveys
from requorum.operations.health import backup_age, check, readiness
from requorum.operations.health.readiness import CheckResult
from requorum.operations.hosts import ClusterAccess, unreachable_hint
from requorum.plans import outage, recover
from requorum.plans.authentication import user_store
from requorum.plans.choices import Choices
from requorum.plans.model import PlanMember
from requorum.reports.ready import Ready, ReadyHost
from requorum.runs import manual_recovery
from requorum.runs.state.journal import current_operator
from requorum.runs.support import disk_probe
from requorum.runs.verify import access
from requorum.survey import gather
from requorum.survey.datafiles.copies import NO_SPACE_HINT
from requorum.survey.evidence.model import HostEvidence, MemberEvidence, Survey
from requorum.verdict.decide import decide
from requorum.verdict.model import Finding

__all__ = ["check_ready", "last_report"]

_CRIO_WIPES = (
    "CRI-O may delete its images after a power cut. Keep copies in a registry or archive that does not depend "
    "on this cluster. You need the pause image and the following images: {}"
)


def check_ready(world: ClusterAccess, *, powered_off: Sequence[str] = ()) -> Ready:
    """Test the prerequisites for a recovery on all hosts, and save the report in the state directory.

    Hosts in ``powered_off`` are skipped. A failure on a host is reported as a finding instead of being raised.
    """
    choices = Choices(powered_off=tuple(powered_off))
    survey = gather.survey_hosts(
        world.inventory, world.connections, world.programs, in_full=False, powered_off=choices.powered_off
    )
    survey = surveys.without_powered_off(
        world, recovery_stores.note_skipped(survey, world.inventory), choices.powered_off
    )
    verdict, run = decide(survey), f"by-hand-{plans.new_run_id()}"
    bin_dir = world.programs.folder if world.programs else ""
    members = {
        member.host: recover.planned_member(member, "restore", "", survey, bin_dir, run)
        for member in survey.members
        if not readiness.setup_problem(member)
    }
    host_results = parallel_map(
        lambda host: list(_check_host(world, survey, host, members.get(host.name))), survey.hosts
    )
    findings = [
        Finding(code=readiness.CODES[name], level=level, subject=host.name, text=fault, name=name)
        for host, results in zip(survey.hosts, host_results, strict=True)
        for name, level, fault in results
        if fault
    ]
    findings += [*readiness.start_obstacles(verdict), *_check_local_space(survey)]
    if problem := access.check_on_disk(survey, world.connections):
        findings.append(readiness.credentials_finding(problem))
    findings += readiness.cluster_findings(survey, verdict, plans.exclusions_for(world, survey, choices))
    backups = interfaces.backups.read_stores(world, survey)
    findings += backup_age.findings(backups)
    findings, accepted = check.without_accepted(findings, world.inventory.accepted)
    all_known = bool(members) and len(members) == len(survey.members) and not verdict.unsurveyed
    pods = any(member.pod_image for member in members.values())
    report = Ready(
        cluster=verdict.cluster,
        at=survey.at,
        by=current_operator(),
        state=check.state_of(findings),
        hosts=tuple(
            ReadyHost(
                name=host.name, passed=_passed_checks(results), facts=_host_facts(survey, host, members.get(host.name))
            )
            for host, results in zip(survey.hosts, host_results, strict=True)
        ),
        findings=tuple(findings),
        accepted=accepted,
        seconds=outage.estimate_seconds(list(members.values())) if members else 0,
        restore=interfaces.backups.estimate_restore(backups.stores, pods=pods) if backups else None,
        losses=readiness.loss_by_disaster(survey, verdict, backups) if members else {},
        runbook=manual_recovery.runbook(
            list(members.values()), survey.hosts, run, auth_enabled=user_store(survey).enabled
        )
        if all_known
        else (),
    )
    return _save_report(report, _report_path(world.inventory))


def _check_local_space(survey: Survey) -> list[Finding]:
    """Check that this machine has enough free space for the files that a recovery copies from hosts without Python."""
    hosts = tuple(host.name for host in survey.hosts if not host.python and "etcd" in host.roles)
    if not hosts:
        return []
    builds_locally = all(member.host in hosts for member in survey.members if member.reachable)
    need = disk_probe.space_for_copies(survey, hosts, built=_largest_db(survey) if builds_locally else 0)
    free = files.measure_free_space(state_directory().absolute())
    text = (
        f"only {free >> 20} MiB is free in {state_directory()}, but a recovery needs up to {need >> 20} MiB for "
        f"copies from {', '.join(hosts)}; {NO_SPACE_HINT}"
    )
    shortage = Finding(code="no-space", level="danger", subject="this machine", text=text, name="room")
    return [shortage] if free < need else []


def _largest_db(survey: Survey) -> int:
    return max((member.readable_db.file_size for member in survey.members if member.readable_db), default=0)


def last_report(inventory: Inventory) -> Ready | None:
    """Return the last saved readiness report for an inventory, or None if it is missing or unreadable."""
    try:
        return decoding.from_json(files.read_file(_report_path(inventory)), Ready)
    except (OSError, ValueError, msgspec.DecodeError):
        return None


def _report_path(inventory: Inventory) -> Path:
    """Return the path of a cluster's saved readiness report.

    The path is derived from the cluster's name and hosts. The name alone is not unique, and the etcd cluster ID changes
    with every rebuild.
    """
    hosts = sorted(f"{host.name} {host.address.host}" for host in inventory.hosts)
    encoding = sys.getfilesystemencoding()  # the locale may be unable to encode the name
    name = inventory.cluster.encode(encoding, "replace").decode(encoding)
    return state_directory() / "ready" / f"{name}-{hashlib.sha256(repr(hosts).encode()).hexdigest()[:8]}.json"


def _save_report(report: Ready, path: Path) -> Ready:
    try:
        files.make_dir(path.parent)
        files.write_durably(path, msgspec.json.encode(report))
    except OSError as err:
        text = (
            f"cannot write to {path.parent} ({err.strerror}), so a run could not save its journal; set "
            "REQUORUM_STATE_DIR to a writable directory"
        )
        finding = Finding(code="state-dir-unwritable", level="danger", subject="this machine", text=text)
        return replace(report, state="critical", findings=(*report.findings, finding))
    return report


def _passed_checks(results: Sequence[CheckResult]) -> tuple[str, ...]:
    failed = {name for name, _, fault in results if fault}
    return tuple(dict.fromkeys(name for name, _, _ in results if name not in failed))


def _check_host(
    cluster_access: ClusterAccess, survey: Survey, host: HostEvidence, member: PlanMember | None
) -> Iterator[CheckResult]:
    if host.unreachable:
        reason = host.unreachable.removeprefix(f"{host.name}: ")
        yield "ssh", "danger", f"unreachable: {reason}; {unreachable_hint(cluster_access, host.name, reason).text}"
        return
    connection = cluster_access.connections[host.name]
    if not surroundings.of(connection).is_machine:
        yield from _check_takeover(connection, member) if member else ()
    elif not host.address.local:
        yield from (("ssh", "danger", ""), ("host key", "danger", ""), ("root", "danger", ""))
        if cluster_access.connections.sudo_unresolved(host.name):
            yield "sudo-dns", "warning", SUDO_UNRESOLVED
        if slow_crc := cluster_access.connections.slow_crc(host.name):
            yield "crc", "warning", slow_crc
    elif os.geteuid() and (host.services or (member and member.deployment.supervised)):
        yield "root", "danger", "only root can stop this host's systemd units; rerun this command with sudo"
    yield from readiness.check_host(survey, host, local_binaries=cluster_access.programs is not None)
    try:
        yield from _check_prerequisites(connection, survey, host, member)
    except (RequorumError, OSError) as err:
        yield "host", "danger", f"the checks on this host could not be completed: {err}"


def _check_takeover(connection: Connection, member: PlanMember) -> Iterator[CheckResult]:
    refusal = kinds.takeover_refusal(connection, member.deployment)
    if isinstance(refusal, NotPaused):  # the controller is meant to run until an outage
        yield "settings", "info", f"before a recovery: {refusal.with_advice.text}"
    elif refusal:
        yield "settings", "danger", f"a recovery would be refused: {refusal.with_advice.text}"
    for hazard in member.config.hazards:
        if not hazard.refuses:  # the other checks report the rest
            yield "settings", hazard.level, f"{hazard.setting}: {hazard.effect}; {hazard.advice.text}"


def _check_prerequisites(
    connection: Connection, survey: Survey, host: HostEvidence, member: PlanMember | None
) -> Iterator[CheckResult]:
    """Check that a host has the free space, configuration and container images that a recovery needs.

    Any member may be chosen to build the recovery snapshot, so every member's host needs space for that too.
    """
    db_size = _largest_db(survey)
    space_needed, images = {}, [image for pod in host.pods for image in pod.images]
    if member is not None:
        layout = member.place
        need = space_needed[layout.data_dir] = max(
            disk_probe.space_to_build(db_size), layout.used + disk_probe.START_BYTES
        )
        shortage = (
            f"only {layout.free >> 20} MiB is free next to {layout.data_dir}, but a recovery needs up to {need >> 20} "
            "MiB"
        )
        yield "room", "danger", shortage if layout.free < need else ""
        if not layout.obstacle:  # that has been reported, with its remedy
            yield "data", "danger", disk_probe.find_closed_work_dir(connection, member)
        path = connection.call(member_files.find_immutable, [Path(name) for name in member.deployment.files])
        yield (
            "settings",
            "danger",
            path and f"{path} is write-protected; run `chattr -i -a {quote(path)}` to allow changes",
        )
        for denied in kinds.denied_paths(connection, member.deployment, member.config)[:1]:
            yield "data", "danger", f"user {member.deployment.user} is denied access to {denied}; correct its owner"
        images += filter(None, [member.pod_image])
    if images:
        yield from _check_images(connection, images)
        yield "image-gc", "warning", kubelet.disk_pressure(connection, space_needed)


def _check_images(connection: Connection, images: Sequence[str]) -> Iterator[CheckResult]:
    """Check that the container images are on the host and would survive a power cut."""
    socket = kubelet.read(connection).socket
    if error := kubelet.runtime_problem(connection):
        yield "images", "danger", f"container images cannot be checked: {error}"
    elif not connection.call(cri.has_client, socket):
        yield (
            "images",
            "warning",
            f"container images were not checked; install crictl so that requorum can query {socket}",
        )
    else:
        yield from (("images", "danger", kubelet.missing_image_problem(connection, image)) for image in images)
    if "crio" in socket:
        yield "image-wipe", "warning", _CRIO_WIPES.format(", ".join(dict.fromkeys(images)))


def _host_facts(survey: Survey, host: HostEvidence, member: PlanMember | None) -> dict[str, str]:
    facts = {
        "roles": ", ".join(host.roles),
        "log in": client.login_command(host.address) if host.address.uses_ssh else "this machine" * host.address.local,
        "stopped with etcd": ", ".join(
            [*(pod.program for pod in host.pods), *(service.unit for service in host.services)]
        ),
    }
    if member is not None:
        config, evidence = member.config, next(candidate for candidate in survey.members if candidate.host == host.name)
        facts |= {
            "member": config.name,
            "etcd": f"{member.tools.version} ({member.deployment.kind})",
            "programs": member.deployment.image or (evidence.known_tools.folder if evidence.known_tools else ""),
            "configuration": ", ".join(member.deployment.files),
            "data dir": member.place.data_dir,
            "WAL dir": member.place.wal_dir,
            "peer URLs": ", ".join(config.peer_urls),
            "client URL": config.endpoint,
            "certificates valid until": _first_expiry(evidence),
        }
    return {name: text for name, text in facts.items() if text}


def _first_expiry(member: MemberEvidence) -> str:
    expiries = [certificate.not_after for certificate in member.certificates if not certificate.fault]
    return f"{datetime.datetime.fromtimestamp(min(expiries), datetime.UTC):%Y-%m-%d}" if expiries else ""
