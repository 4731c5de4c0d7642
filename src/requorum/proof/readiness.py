"""What a survey says of a recovery that is not needed yet: what it would lack, and what each disaster would cost. Pure."""

from collections.abc import Iterator, Sequence
from typing import Literal

from requorum.evidence.model import DbEvidence, HostEvidence, MemberEvidence, Survey, Unknown
from requorum.proof.access import Problem
from requorum.survey.member.endpoint import CREDENTIALS_HINT
from requorum.verdict import model
from requorum.verdict.checks import leftovers, settings, versions
from requorum.verdict.checks.members import certificate_faults
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding, Level, Verdict

CheckName = Literal[
    "ssh",
    "host key",
    "root",
    "sudo-dns",
    "host",
    "python",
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
"""The code of the finding that each check gives when it fails."""
Tried = tuple[CheckName, Level, str]
"""What was tried, how bad a fault of it is, and that fault: empty where there is none."""


def not_understood(member: MemberEvidence) -> str:
    """Why a member could not be fenced and started; empty where it is known well enough."""
    unknown = [part for part in (member.config, member.deployment, member.place) if isinstance(part, Unknown)]
    return unknown[0].unknown or "it could not be read" if unknown else ""


def of_host(survey: Survey, host: HostEvidence, *, brought: bool) -> Iterator[Tried]:
    """Of a host that answers. ``brought``: etcd's programs are at hand on the operator's machine."""
    slower = "a recovery is slower, because it copies the db and WAL to this machine; install python3"
    yield "python", "warning", "" if host.python else f"{host.why_bare or 'it has no python3'}: {slower}"
    yield "settings", "danger", host.fault
    for member in (one for one in survey.members if one.host == host.name):
        yield "settings", "danger", not_understood(member) or _joined(settings.refusal(survey, [member]))
        if member.layout:
            yield "data", "danger", _joined((member.layout.obstacle, member.layout.remedy))
        for part in (member.db, member.log):
            if isinstance(part, Unknown) and not not_understood(member):
                yield "data", "warning", f"its data cannot be read: {part.unknown}"
        yield from _programs(survey, member, brought=brought)
        if member.certificates:
            yield "certificates", "info", ""
        for level, text in certificate_faults(member):
            yield "certificates", "danger" if level == "danger" else "warning", text


def _programs(survey: Survey, member: MemberEvidence, *, brought: bool) -> Iterator[Tried]:
    if member.known_deployment is None:
        return
    fault = ""
    if member.known_deployment.image:
        inside = isinstance(member.tools, Unknown) or member.tools.in_container
        if inside and member.known_deployment.sealed_by and not brought:
            fault = "etcd's programs cannot be taken out of their image with this runtime"
    elif isinstance(member.tools, Unknown) and not brought:
        fault = member.tools.unknown
    elsewhere = not member.known_deployment.image and any(one.binaries for one in survey.members)
    yield "programs", "warning" if elsewhere else "danger", fault and f"{fault}; keep them at hand for --etcd-dir DIR"


def _joined(parts: Sequence[str]) -> str:
    return "; ".join(filter(None, parts))


def of_credentials(problem: Problem) -> Finding:
    """Return the finding for a problem with the etcd credentials. A recovery refuses only wrong ones."""
    level: Level = "danger" if problem.kind == "wrong" else "warning"
    text = problem.text if problem.kind == "unchecked" else f"{problem.text}; {CREDENTIALS_HINT}"
    return Finding(code=CODES["users"], level=level, subject="cluster", text=text, name="users")


def holes(survey: Survey, verdict: Verdict, powered_off: Sequence[str]) -> Iterator[Finding]:
    """What the inventory does not name, and what would have a rebuild of the whole cluster refused."""
    dbs = [member.readable_db for member in survey.members if member.readable_db]
    reached = all(member.reachable for member in survey.members)
    missing = ", ".join(name for name in verdict.unsurveyed if name not in powered_off) if reached else ""
    kubernetes = any(host.services or host.pods for host in survey.hosts) or any(
        member.known_deployment and member.known_deployment.supervised for member in survey.members
    )
    no_writers = kubernetes and not any("control-plane" in host.roles for host in survey.hosts)
    tried: list[Tried] = [
        ("members", "danger", missing and f"the inventory has no host for {missing}, which votes: add it"),
        ("programs", "danger", _joined(versions.refusal(survey, survey.members, as_is=False)) if dbs else ""),
        (
            "no-control-plane",
            "warning",
            "the inventory names no control-plane host: API servers elsewhere are not stopped" * no_writers,
        ),
    ]
    stuck = verdict.kind in (model.NOTHING, model.UNDECIDED)
    tried += [
        ("members", "danger", "" if survey.members else "no member was checked"),
        ("data", "danger", leftovers.refusal(survey) or (verdict.summary if stuck and reached else "")),
        ("powered-off", "warning", f"not checked: {', '.join(powered_off)}" if powered_off else ""),
    ]
    for snapshot in survey.snapshots:
        if not snapshot.found and not (isinstance(snapshot.db, DbEvidence) and snapshot.db.sound):
            why = snapshot.db.unknown if isinstance(snapshot.db, Unknown) else "it is damaged"
            tried.append(("backup", "warning", f"{snapshot.path} cannot be recovered from: {why}"))
    yield from (
        Finding(code=CODES[name], level=level, subject="cluster", text=text, name=name)
        for name, level, text in tried
        if text
    )


def losses(survey: Survey, verdict: Verdict) -> dict[str, str]:
    """What would be lost, by the disaster."""
    if verdict.kind not in (model.HEALTHY, model.REPLACE_MEMBERS):
        return {"as it stands": f"{verdict.summary} (by a quick look: requorum survey --verify)"}
    unsafe = [one.name for one in survey.members if one.known_config and one.known_config.unsafe_no_fsync]
    cut = "no acknowledged write, if the disks keep what they have fsynced"
    return {
        "in a power cut": f"cannot be known: unsafe-no-fsync is set on {', '.join(unsafe)}" if unsafe else cut,
        "with every disk gone": _since_backup(survey),
    }


def _since_backup(survey: Survey) -> str:
    """Only what lies elsewhere counts, and only what names a member of this cluster."""
    dbs = [member.readable_db for member in survey.members if member.readable_db]
    ids, hosts = {peer.id for db in dbs for peer in db.peers}, {member.host for member in survey.members}
    if any(host.address.local and host.name in hosts for host in survey.hosts):
        hosts.add("")  # this machine is one of them
    backups = [
        one.readable_db
        for one in survey.snapshots
        if one.readable_db and one.readable_db.sound and not one.found and one.host not in hosts
        if ids & {peer.id for peer in one.readable_db.peers}
    ]
    if not backups:
        return "everything, unless you have a backup: the inventory names none of this cluster that lies elsewhere"
    newest = max(backups, key=lambda db: db.revision)
    behind = max(db.revision for db in dbs) - newest.revision
    if behind < 0:
        return f"cannot be known: {newest.path} is ahead of the disks; is it of a cluster before this one?"
    return (
        f"all since {newest.path} was taken, about {behind} revisions, if it is whole and of this cluster (survey --verify "
        f"tells; it was last changed {newest.modified})"
    )
