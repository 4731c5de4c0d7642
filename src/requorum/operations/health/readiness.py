"""Use a survey to predict what would block a future recovery, and how much data each kind of disaster would lose."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Literal

from requorum.base.messages.hint import Hint
from requorum.base.messages.phrases import format_count
from requorum.plans.choices import Exclusions
from requorum.reports.backup_freshness import BackupFreshness
from requorum.runs.verify.access import Problem
from requorum.survey.evidence.model import HostEvidence, MemberEvidence, Survey, Unknown
from requorum.verdict import model
from requorum.verdict.checks import hidden_data, leftovers, refusals, settings, versions
from requorum.verdict.checks.certificates import certificate_faults
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding, Level, Verdict
from requorum.verdict.start_checks import check_of, obstacles_among

CheckName = Literal[
    "ssh",
    "host key",
    "root",
    "sudo-dns",
    "host",
    "python",
    "crc",
    "settings",
    "data",
    "programs",
    "certificates",
    "room",
    "images",
    "image-gc",
    "image-wipe",
    "members",
    "users",
    "no-control-plane",
    "powered-off",
    "backup",
]
CODES: dict[CheckName, FindingCode] = {
    "ssh": "host-unreachable",
    "host key": "host-unreachable",
    "root": "not-root",
    "sudo-dns": "sudo-unresolved",
    "host": "host-not-inspected",
    "python": "no-python",
    "crc": "slow-crc",
    "settings": "settings-unusable",
    "data": "data-not-recoverable",
    "programs": "binaries-missing",
    "certificates": "certificate-problem",
    "room": "no-space",
    "images": "image-missing",
    "image-gc": "disk-pressure",
    "image-wipe": "images-at-risk",
    "members": "member-not-surveyed",
    "users": "auth-enabled",
    "no-control-plane": "no-control-plane",
    "powered-off": "hosts-not-checked",
    "backup": "backup-unusable",
}
"""The finding code that each readiness check reports when it fails."""
CheckResult = tuple[CheckName, Level, str]
"""The result of a readiness check, as (name, severity, problem). The problem is empty if the check passed."""


def setup_problem(member: MemberEvidence) -> str:
    """Return why the member's configuration, deployment or layout is unknown or unsupported, or an empty string."""
    if managed := refusals.distribution_refusal([member]):
        return f"{managed.text}; {Hint(managed.hint).text}"
    unknown = [part for part in (member.config, member.deployment, member.place) if isinstance(part, Unknown)]
    return (
        unknown[0].unknown or "cannot inspect the member's configuration, deployment or disk layout" if unknown else ""
    )


def check_host(survey: Survey, host: HostEvidence, *, local_binaries: bool) -> Iterator[CheckResult]:
    """Yield the readiness results for a reachable host.

    ``local_binaries`` is whether the operator's machine has etcd binaries to supply.
    """
    slower = (
        "without Python on this host, a recovery must copy the db and WAL to the operator's machine, which is "
        "slower; install python3"
    )
    yield "python", "warning", "" if host.python else f"{host.why_bare or 'the host has no python3'}: {slower}"
    yield "settings", "danger", host.fault
    for member in (member for member in survey.members if member.host == host.name):
        yield "settings", "danger", setup_problem(member) or _join(settings.refusal(survey, [member]))
        if member.known_place:
            yield "data", "danger", _join((member.known_place.obstacle, member.known_place.remedy))
        for finding in hidden_data.findings(survey):
            if finding.subject == member.name:
                yield "data", "danger", _join((finding.text, finding.advice.text))
        for part in (member.db, member.log):
            if isinstance(part, Unknown) and not setup_problem(member):
                yield "data", "warning", f"cannot read the member's data: {part.unknown}"
        yield from _check_binaries(survey, member, local_binaries=local_binaries)
        if member.certificates:
            yield "certificates", "info", ""
        for level, text in certificate_faults(member):
            yield "certificates", "danger" if level == "danger" else "warning", text


def _check_binaries(survey: Survey, member: MemberEvidence, *, local_binaries: bool) -> Iterator[CheckResult]:
    if member.known_deployment is None:
        return
    fault = ""
    if member.known_deployment.image:
        only_in_image = member.known_tools is None or member.known_tools.in_container
        if only_in_image and member.known_deployment.sealed_by and not local_binaries:
            fault = "requorum cannot use this container runtime to extract the etcd binaries from the image"
    elif isinstance(member.tools, Unknown) and not local_binaries:
        fault = member.tools.unknown
    on_other_host = not member.known_deployment.image and any(other.known_tools for other in survey.members)
    yield (
        "programs",
        "warning" if on_other_host else "danger",
        fault and f"{fault}; keep a copy of the binaries so that you can supply them with `--etcd-dir DIR`",
    )


def _join(parts: Sequence[str]) -> str:
    return "; ".join(filter(None, parts))


def start_obstacles(verdict: Verdict) -> list[Finding]:
    """Return the failed start checks, on which a run refuses. Some have a readiness check of their own."""
    reported = ("mount", "space", "certificate-dates")
    return [
        replace(finding, name=check_of(finding.code), fix=finding.advice)
        for finding in obstacles_among(verdict.findings)
        if check_of(finding.code) not in reported
    ]


def credentials_finding(problem: Problem) -> Finding:
    """Return a finding about the etcd credentials. Its level is ``danger`` if they are wrong, otherwise ``warning``."""
    level: Level = "danger" if problem.kind == "wrong" else "warning"
    text = problem.text if problem.kind == "unchecked" else f"{problem.text}; {problem.hint}"
    return Finding(code=CODES["users"], level=level, subject="cluster", text=text, name="users")


def cluster_findings(survey: Survey, verdict: Verdict, exclusions: Exclusions) -> Iterator[Finding]:
    """Yield findings for gaps in the inventory, and for cluster-wide problems that would block a rebuild."""
    powered_off = exclusions.powered_off
    all_reachable = all(member.reachable for member in survey.members)
    results: list[CheckResult] = []
    if all_reachable and (missing := ", ".join(name for name in verdict.unsurveyed if name not in powered_off)):
        text = f"voting members are missing from the inventory: {missing}; add their hosts"
        results.append(("members", "danger", text))
    if any(member.readable_db for member in survey.members):
        results.append(("programs", "danger", _join(versions.refusal(survey, survey.members, as_is=False))))
    if _lacks_control_plane(survey):
        text = "the inventory lists no control-plane host, so a recovery would not stop API servers on other hosts"
        results.append(("no-control-plane", "warning", text))
    if not survey.members:
        results.append(("members", "danger", "no member was checked"))
    unrecoverable = verdict.kind in (model.NOTHING, model.UNDECIDED) and not verdict.all_serving
    if refusal := leftovers.refusal(survey):
        results.append(("data", "danger", refusal))
    elif unrecoverable and all_reachable:
        results.append(("data", "danger", verdict.summary))
    if powered_off:
        results.append(("powered-off", "warning", f"not checked: {', '.join(powered_off)}"))
    for snapshot in survey.snapshots:
        if not snapshot.found and not snapshot.sound_db:
            reason = snapshot.db.unknown if isinstance(snapshot.db, Unknown) else "the file is damaged"
            results.append(("backup", "warning", f"backup {snapshot.path} is unusable: {reason}"))
    yield from (
        Finding(code=CODES[name], level=level, subject="cluster", text=text, name=name)
        for name, level, text in results
        if text
    )


def _lacks_control_plane(survey: Survey) -> bool:
    """Return whether the hosts show signs of Kubernetes, but none of them has the control-plane role."""
    kubernetes = any(host.services or host.pods for host in survey.hosts) or any(
        member.known_deployment and member.known_deployment.supervised for member in survey.members
    )
    return kubernetes and not any("control-plane" in host.roles for host in survey.hosts)


def loss_by_disaster(survey: Survey, verdict: Verdict, stored: BackupFreshness | None = None) -> dict[str, str]:
    """Describe the data that would be lost in each kind of disaster. The result's keys appear in the JSON output."""
    if not verdict.has_quorum:
        return {
            "as it stands": f"{verdict.summary} (based on a quick survey; run `requorum survey --verify` for a full one)"
        }
    unsafe = [member.name for member in survey.members if member.known_config and member.known_config.unsafe_no_fsync]
    power_cut_loss = "no acknowledged write is lost, provided that the disks honor fsync"
    return {
        "in a power cut": f"unknown, because unsafe-no-fsync is set on {', '.join(unsafe)}"
        if unsafe
        else power_cut_loss,
        "with every disk gone": _loss_since_backup(survey, stored),
    }


def _loss_since_backup(survey: Survey, stored: BackupFreshness | None) -> str:
    """Describe the data that would be lost if every member's disk failed.

    The estimate uses the cluster's newest backup that is not stored on an etcd host.
    """
    dbs = [member.readable_db for member in survey.members if member.readable_db]
    ids, hosts = {peer.id for db in dbs for peer in db.peers}, {member.host for member in survey.members}
    if any(host.address.local and host.name in hosts for host in survey.hosts):
        hosts.add("")  # the operator's machine is also a member's host
    backups = [
        snapshot.sound_db
        for snapshot in survey.snapshots
        if snapshot.sound_db and not snapshot.found and snapshot.host not in hosts
        if ids & {peer.id for peer in snapshot.sound_db.peers}
    ]
    stores = [store for store in stored.stores if not store.on_cluster_host] if stored else []
    if copies := [(copy, store.store) for store in stores if (copy := store.verified or store.newest)]:
        copy, url = max(copies, key=lambda pair: pair[0].time)
        if all(db.revision <= copy.revision for db in backups):
            return (
                f"the writes since {copy.time} ({'verified' if copy.restored_at else 'unverified'} backup {copy.id}); "
                f"a recovery needs {url}, and the backup's key if it is encrypted"
            )
    if not backups and any(store.error for store in stores):
        return "unknown, because a backup store cannot be read"
    if not backups:
        return (
            "all data, unless you have a backup; the inventory lists no backup of this cluster that is stored "
            "outside the etcd hosts"
        )
    newest = max(backups, key=lambda db: db.revision)
    lost_revisions = max(db.revision for db in dbs) - newest.revision
    if lost_revisions < 0:
        return f"unknown, because {newest.path} has a higher revision than the disks; it may be from an earlier cluster"
    return (
        f"about {format_count(lost_revisions, 'revision')} written since backup {newest.path} (last modified "
        f"{newest.modified}), provided that the backup is intact and from this cluster; run "
        "`requorum survey --verify` to check the backup"
    )
