"""Choose the reason why members are down from a verdict's findings.

Invariant: a cause is a finding about a member that is not serving, about data that is hidden, or about damage to a
serving member's files. Of a log, only the last fatal line counts, and only if no file that was read in full
contradicts it.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.base.messages.hint import join_hints
from requorum.base.messages.long_lists import group_subjects
from requorum.base.messages.phrases import join_names
from requorum.base.shell import shellwords
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.member_state import members_without_etcd, state_of
from requorum.survey.evidence.model import MANUAL_FENCE_PREFIX, MemberEvidence, Survey, traits_of
from requorum.verdict.checks import node
from requorum.verdict.checks.live_cluster import crashed_on_unread_files, own_disk_conflict
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.force_new_cluster import find_forced_split
from requorum.verdict.cluster.identity import recorded_peers
from requorum.verdict.cluster.wal_checks import is_running, majority, original_of_cut_wal
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Cause, Finding
from requorum.verdict.recovery.start_as_is import disk_start_blocker
from requorum.verdict.start_checks import START_CHECKS, changed_by_unit, check_of

UNKNOWN = "unknown; "
"""The beginning of the text of an unknown cause."""
_MEASURED: tuple[FindingCode, ...] = (
    *(code for check in START_CHECKS for code in check.codes),
    "other-unit-has-data",
    "layout-obstacle",
    "files-denied",
    "unknown-flag",
    "hazardous-setting",
    "v2-data-rejected",
)
"""Facts about the host and the settings. They come first, because no recovery gets past them."""
FILE_DAMAGE: dict[FindingCode, str] = {
    "db-damaged": "etcd's db is damaged",
    "wal-damaged": "etcd's WAL is damaged",
    "db-missing": "etcd's db is missing or unusable",
    "wal-missing": "etcd's WAL is missing or unusable",
}
"""The text of each cause that is damage to one of etcd's files."""
_DAMAGE: tuple[FindingCode, ...] = (
    "disk-io-errors",
    "member-dir-renamed",
    "data-moved",
    "first-start-interrupted",
    "unfamiliar-volume",
    *FILE_DAMAGE,
    "member-removed",
    "copied-disk",
    "must-not-start",
    "other-cluster",
    "disk-rolled-back",
    "peer-url-changed",
)
_DAMAGE_WHILE_SERVING: tuple[FindingCode, ...] = (*FILE_DAMAGE, "db-contradicted")
_DB_CONTRADICTS_WAL = "etcd's db and WAL do not match"
_SUPERVISOR: tuple[FindingCode, ...] = (
    "settings-not-in-effect",
    "runtime-db-damaged",
    "runtime-file-damaged",
    "runtime-cri-disabled",
    "runtime-down",
    "kubelet-state-damaged",
    "kubelet-certificate-damaged",
    "kubelet-file-damaged",
    "resolver-missing",
    "sysctl-rejected",
    "kubelet-down",
    "image-damaged",
    "cgroup-driver-mismatch",
    "start-blocked",
)
"""These explain a member that is down even as warnings, which they are if a run may get past them."""
_ENDINGS: tuple[FindingCode, ...] = ("oom-killed", "start-timed-out", "probe-killed")
"""They come last, because a member that only lacks its peers also times out and fails its probes."""
ETCD_IS_FINE = "etcd is serving, so do not restore it, but Kubernetes does not work on this host: "
"""The beginning of the text of a cause that is not in etcd."""
_CHAIN: tuple[FindingCode, ...] = (
    *(code for code in _SUPERVISOR if code.startswith(("runtime", "kubelet", "sysctl", "image"))),
    *node.CHAIN,
)
_BREAKS_KUBERNETES = (
    *node.SYMPTOMS,
    "runtime-down",
    "kubelet-down",
    "manifest-damaged",
    "node-name-changed",
    "resolver-missing",
    "api-endpoint-unresolved",
    "module-missing",
)
_FATAL_SETTINGS = ("invalid-value", "shadowed", "secret-missing")


def find_cause(survey: Survey, findings: Sequence[Finding]) -> Cause | None:
    """Return why members are down or serve the wrong files. Failing that, return why Kubernetes does not work."""
    down = [member for member in survey.members if _is_down(member)]
    about_down = _findings_about(down, findings)
    copies = serving_copies(survey, findings)
    strays = _strays(down, findings)
    damage = [*_damage_of(survey, down, about_down), *copies, *strays]
    broken = {finding.subject for finding in damage}
    intact = [member for member in down if member.reachable and member.name not in broken]

    # A lost or damaged minority does not explain why the other members are down too.
    size = len(survey.members) + len(survey.powered_off)
    lost = len(down) - len(intact) + len(survey.powered_off) + len({finding.subject for finding in strays})
    loss_or_damage = None
    if 2 * lost >= size or not intact:
        loss_or_damage = _lost_or_damaged(down, about_down, damage)

    # The first that applies is the cause.
    return (
        _measured_obstacle(survey, findings, about_down)
        or _stopped_on_purpose(survey, down)
        or _damaged_manifest(survey, findings)
        or loss_or_damage
        or _first(("copied-disk",), copies)  # its original gets no messages, although its files are intact
        or _scaled_away(intact, about_down)
        or _dropped(survey, intact)
        or _first(_MEASURED, _not_prevented(intact, about_down))
        or _first((*_SUPERVISOR, *_ENDINGS), about_down)
        or _rejected_by_clients(intact, about_down)
        or _without_known_fault(survey, intact, about_down)
        or _first(_DAMAGE_WHILE_SERVING, [*_damage_while_serving(survey)])
        or _beyond_etcd(survey, findings)
    )


def _names_and_hosts(members: Sequence[MemberEvidence]) -> set[str]:
    return {member.name for member in members} | {member.host for member in members}


def _findings_about(down: Sequence[MemberEvidence], findings: Sequence[Finding]) -> list[Finding]:
    """Return the warnings and dangers that may explain why these members are down."""
    subjects = _names_and_hosts(down)
    return [
        finding
        for finding in findings
        if finding.subject in subjects and finding.level != "info" and not _restates_an_exit(finding, down)
    ]


def _strays(down: Sequence[MemberEvidence], findings: Sequence[Finding]) -> list[Finding]:
    """Return the findings on members that serve another cluster, while some of this one are down.

    Such a member is missing from this cluster, whose intact members may then lack a quorum.
    """
    if not down:
        return []
    subjects = _names_and_hosts(down)
    return [finding for finding in findings if finding.code == "other-cluster" and finding.subject not in subjects]


def _damage_of(survey: Survey, down: Sequence[MemberEvidence], about_down: Sequence[Finding]) -> list[Finding]:
    """Return the damage that keeps members down: what their files show, what their logs show, and hosts without etcd."""
    in_files = [finding for finding in about_down if _stops_its_member(finding, down)]
    crashed = [member for member in down if crashed_on_unread_files(member)]
    return [*in_files, *_damage_in_logs(crashed), *_blank_hosts(survey)]


def _damaged_manifest(survey: Survey, findings: Sequence[Finding]) -> Cause | None:
    """Return the cause if a manifest is damaged on a host whose etcd settings are unknown."""
    hosts = {member.host for member in survey.members if member.known_config is None}
    return _first(("manifest-damaged",), [finding for finding in findings if finding.subject in hosts])


def _rejected_by_clients(intact: Sequence[MemberEvidence], findings: Sequence[Finding]) -> Cause | None:
    """Return the cause if etcd runs with a server certificate for the wrong names, which no client accepts."""
    unanswered = {member.name for member in intact if is_running(member) and member.known_live is None}
    return _first(("certificate-name-mismatch",), [finding for finding in findings if finding.subject in unanswered])


def states(cause: Cause | None, finding: Finding) -> bool:
    """Return whether a cause has the text of a finding, which then need not be printed too."""
    return cause is not None and finding.text == cause.text.removeprefix(UNKNOWN).removeprefix(ETCD_IS_FINE)


def _beyond_etcd(survey: Survey, findings: Sequence[Finding]) -> Cause | None:
    """Return the first broken link of Kubernetes, if every member serves.

    A damaged file that a running program has already read breaks nothing yet, so it counts only beside a symptom.
    """
    if any(state_of(member).state != "serving" for member in survey.members):
        return None
    found = [finding for finding in findings if finding.level != "info"]
    broken = {finding.subject for finding in findings if finding.code in _BREAKS_KUBERNETES}
    cause = _first(_CHAIN, [finding for finding in found if finding.subject in broken])
    return replace(cause, text=f"{ETCD_IS_FINE}{cause.text}", fix=cause.advice) if cause else None


def _measured_obstacle(survey: Survey, findings: Sequence[Finding], about_down: Sequence[Finding]) -> Cause | None:
    """Return the first fact about a host or its settings that hides a member's data, or keeps it from starting."""
    hidden_data = [finding for finding in findings if check_of(finding.code) == "mount" and finding.level == "danger"]
    hidden_data += [finding for finding in findings if finding.code == "other-unit-has-data"]
    obstacles = [finding for finding in about_down if _prevents_start(finding, survey)]
    # In a container, this is only a warning, because a run corrects the owners itself.
    obstacles += [
        replace(finding, code="files-denied", fix=finding.advice)
        for finding in about_down
        if finding.name == "wrong-owner"
    ]
    return _first(_MEASURED, [*hidden_data, *obstacles])


def _not_prevented(intact: Sequence[MemberEvidence], findings: Sequence[Finding]) -> list[Finding]:
    """Return the obstacles that a member's unit might have removed, if its start has failed nevertheless."""
    failed = {member.name: member for member in intact if has_failed(member)}
    return [
        finding
        for finding in findings
        if (member := failed.get(finding.subject))
        and (finding.code == "files-denied" or changed_by_unit(member, check_of(finding.code)))
        and finding.code not in ("kubernetes-certificate-expired", "kubelet-down", "runtime-down")
    ]


def has_failed(member: MemberEvidence) -> bool:
    """Return whether the last start of a member's etcd or kubelet has failed."""
    endings = (member.ending, member.kubelet.kubelet.ending if member.kubelet and member.kubelet.kubelet else None)
    return any(ending and (ending.looping or ending.result == "failed") for ending in endings)


def serving_copies(survey: Survey, findings: Sequence[Finding]) -> list[Finding]:
    """Return the findings on copied disks that serve in place of their originals, which then cannot start."""
    copies = [finding for finding in findings if finding.code == "copied-disk"]
    if not copies:
        return []
    misplaced = {member.name for member in survey.members if _serves_under_another_id(survey, member)}
    return [finding for finding in copies if finding.subject in misplaced]


def _serves_under_another_id(survey: Survey, member: MemberEvidence) -> bool:
    """Return whether a member serves under an ID that is known to be registered at other peer URLs."""
    status, config = member.known_live, member.known_config
    if not (status and status.leader and config and config.peer_urls):
        return False
    peers = status.members or recorded_peers(survey.members).values()  # with authentication, the list needs a login
    registered = {url for peer in peers if peer.id == status.member_id for url in peer.peer_urls}
    return bool(registered) and registered.isdisjoint(config.peer_urls)


def _damage_while_serving(survey: Survey) -> Iterator[Finding]:
    """Yield the damage to each member that serves although its own files contradict each other."""
    for member in survey.members:
        if state_of(member).state != "serving" or own_disk_conflict(member) is None:
            continue
        damage = Finding(code="db-contradicted", level="danger", subject=member.name, text=_DB_CONTRADICTS_WAL)
        if member.bad_page:
            yield replace(damage, code="db-damaged", text=FILE_DAMAGE["db-damaged"], fix=damage.advice)
        elif member.known_log is None:
            yield replace(damage, code="wal-missing", text=FILE_DAMAGE["wal-missing"], fix=damage.advice)
        elif original := original_of_cut_wal(member):
            evidence = f"etcd cut the WAL short when it started, and kept the original as {original}"
            yield replace(
                damage, code="wal-damaged", text=FILE_DAMAGE["wal-damaged"], evidence=evidence, fix=damage.advice
            )
        else:
            yield damage


def _is_down(member: MemberEvidence) -> bool:
    """Return whether a member needs a cause. One that is caught between two restarts does, and a copied disk does not."""
    if member.reachable and member.known_config is None and not (member.absent or member.engine):
        return False
    return state_of(member).state != "serving" or bool(member.ending and member.ending.looping)


def _restates_an_exit(finding: Finding, down: Sequence[MemberEvidence]) -> bool:
    """Return whether a finding only says that a pod or container has exited. Its ending then says why."""
    endings = [it.ending for it in down if it.name == finding.subject and it.ending and not advice_for(it).has_host]
    exited = any(it.looping or it.supervisor_result in ("exited", "Error", "OOMKilled") for it in endings)
    return finding.code == "start-blocked" and exited


def _prevents_start(finding: Finding, survey: Survey) -> bool:
    if finding.code == "layout-obstacle":  # any other obstacle only keeps requorum from moving the files
        return any(it.name == finding.subject and it.known_place and it.known_place.read_only for it in survey.members)
    return finding.level == "danger" and (finding.code != "hazardous-setting" or finding.name in _FATAL_SETTINGS)


def _stops_its_member(finding: Finding, down: Sequence[MemberEvidence]) -> bool:
    """Return whether a finding is damage that etcd does not repair by itself, as it does a torn end of the WAL."""
    if finding.code not in FILE_DAMAGE:
        return finding.code in _DAMAGE
    return any(member.name == finding.subject and member.reachable and disk_start_blocker(member) for member in down)


def _blank_hosts(survey: Survey) -> list[Finding]:
    """Return the loss of each host that has no etcd."""
    blank = members_without_etcd(survey)
    return [Finding(code="db-missing", level="warning", subject=member.name, text="") for member in blank]


def _damage_in_logs(down: Sequence[MemberEvidence]) -> list[Finding]:
    """Return the damage on which etcd crashed. A quick survey does not read enough of a file to find all of it."""
    codes: dict[str, FindingCode] = {"torn-db": "db-damaged", "corrupt-wal": "wal-damaged"}
    return [
        Finding(code=codes[member.ending.disaster], level="warning", subject=member.name, text="")
        for member in down
        if member.ending and member.ending.disaster in codes
    ]


def _first(codes: Sequence[FindingCode], findings: Sequence[Finding]) -> Cause | None:
    """Return the finding with the earliest code as a cause, together with the members that have the same one.

    The fix covers every finding with that code. A member may serve once the others are repaired, and keep its fault.
    """
    for code in codes:
        if matching := [finding for finding in findings if finding.code == code]:
            same = [finding for finding in matching if finding.text == matching[0].text]
            return Cause(
                code=code,
                subject=", ".join(dict.fromkeys(finding.subject for finding in same)),
                text=same[0].text,
                evidence=same[0].evidence,
                fix=join_hints(dict.fromkeys(finding.advice for finding in matching)),
            )
    return None


def _stopped_on_purpose(survey: Survey, down: Sequence[MemberEvidence]) -> Cause | None:
    runs = {member.name: member.known_deployment.fenced_by for member in down if member.known_deployment}
    fenced = [name for name, run in runs.items() if run]
    if len(down) == len(survey.members) and shutdown_record.active_record(survey.members):
        return Cause(code="shut-down", subject="cluster", text="etcd was stopped by `requorum shutdown`")
    if not fenced:
        return None
    run = runs[fenced[0]]
    by = "`requorum fence`" if run.startswith(MANUAL_FENCE_PREFIX) else f"run {run}"
    return Cause(code="fenced", subject=", ".join(fenced), text=f"etcd is stopped and fenced by {by}")


def _scaled_away(intact: Sequence[MemberEvidence], findings: Sequence[Finding]) -> Cause | None:
    """Return the cause if the intact members have no pod, because their StatefulSet was scaled down. Nothing failed."""
    if not all(member.ending and member.ending.scaled_down for member in intact):
        return None
    names = {member.name for member in intact}
    cause = _first(("start-blocked",), [finding for finding in findings if finding.subject in names])
    return replace(cause, code="stopped", fix=cause.advice) if cause else None


def _dropped(survey: Survey, intact: Sequence[MemberEvidence]) -> Cause | None:
    """Return the cause if a serving member has removed the intact ones, as ``--force-new-cluster`` does.

    Their disks still count as sources then, so no finding calls them removed.
    """
    for other in survey.members:
        split = find_forced_split(other, intact) if state_of(other).state == "serving" else None
        if split and (
            names := [it.name for it in intact if it.known_log and it.known_log.member_id in split.former_voters]
        ):
            text = f"dropped from the cluster by {other.name}, as `--force-new-cluster` does"
            return Cause(code="member-removed", subject=", ".join(names), text=text)
    return None


def _lost_or_damaged(
    down: Sequence[MemberEvidence], findings: Sequence[Finding], damage: Sequence[Finding]
) -> Cause | None:
    """Return whichever affects more members: unreachable hosts, or damaged files."""
    unreachable = [member.host for member in down if not member.reachable]
    if len(unreachable) > len({finding.subject for finding in damage}):
        reason = next((finding.text for finding in findings if finding.code == "host-unreachable"), "")
        return Cause(
            code="host-unreachable",
            subject=", ".join(unreachable),
            text="the host cannot be reached",
            evidence=reason.removeprefix("unreachable: "),
        )
    if (cause := _first(_DAMAGE, damage)) is None:
        return None
    affected = {finding.subject for finding in damage if finding.code == cause.code}
    lines = [member.ending.last_fatal_line for member in down if member.name in affected and member.ending]
    if cause.code in FILE_DAMAGE:  # the findings give each file and offset
        subject = ", ".join(member.name for member in down if member.name in affected)
        cause = replace(cause, subject=subject, text=FILE_DAMAGE[cause.code], fix=cause.advice)
    if cause.code == "db-missing":
        cause = replace(
            cause, text=_describe_missing_dbs([member for member in down if member.name in affected]), fix=cause.advice
        )
    return replace(cause, fix=cause.advice, evidence=cause.evidence or next(filter(None, lines), ""))


def _describe_missing_dbs(members: Sequence[MemberEvidence]) -> str:
    """Name what took the members' dbs with it, if that was a reinstall or the deletion of volume claims."""
    if all(member.absent for member in members):
        has_files = any(member.found_data_dirs for member in members)
        return "a data dir was found, but no etcd" if has_files else "neither etcd nor a data dir was found"
    claims = [claim for member in members if (claim := traits_of(member.known_deployment).missing_claim)]
    if not claims:
        return FILE_DAMAGE["db-missing"]
    text = f"the claim {claims[0]} has" if len(claims) == 1 else f"the claims {join_names(claims)} have"
    text += " been deleted or left without a volume"
    return text if len(claims) == len(members) else f"{FILE_DAMAGE['db-missing']}; {text}"


def _without_known_fault(survey: Survey, intact: Sequence[MemberEvidence], findings: Sequence[Finding]) -> Cause | None:
    """Return the cause for members that are down, although nothing that was checked keeps them from starting."""
    about_intact = [finding for finding in findings if any(finding.subject == member.name for member in intact)]
    if failed := _first(("etcd-failed", "restart-loop"), about_intact):
        evidence = "" if failed.evidence in failed.text else failed.evidence
        return replace(failed, code="unknown", text=f"{UNKNOWN}{failed.text}", evidence=evidence, fix=failed.advice)
    examined = [member for member in intact if state_of(member).state == "down"]
    if stopped := [member for member in examined if not is_running(member)]:
        return _merely_stopped(stopped)
    return _without_leader(survey, examined) if examined else None


def _merely_stopped(stopped: Sequence[MemberEvidence]) -> Cause:
    disabled = [*_not_started_at_boot(stopped)]
    record = "no failure is recorded" if all(member.ending for member in stopped) else "its last exit was not read"
    reasons = group_subjects((host, reason) for host, reason, _ in disabled)
    return Cause(
        code="stopped",
        subject=", ".join(member.name for member in stopped),
        text=f"etcd is not running, and {record}",
        evidence="; ".join(f"{reason} on {hosts}, so a boot does not start it" for hosts, reason in reasons),
        fix="; ".join(fix for _, _, fix in disabled),
    )


def _without_leader(survey: Survey, running: Sequence[MemberEvidence]) -> Cause:
    subject = ", ".join(member.name for member in running)
    voter_sets = [
        member.known_log.voter_sets[-1] for member in running if member.known_log and member.known_log.voter_sets
    ]
    voters = max((len(latest.voters) for latest in voter_sets), default=0)
    if sum(member.reachable for member in survey.members) < majority(voters):
        text = f"etcd runs, but too few of the {voters} voters are among the reachable hosts to elect a leader"
        return Cause(code="quorum-lost", subject=subject, text=text)
    return Cause(code="unknown", subject=subject, text=f"{UNKNOWN}etcd runs, but has no leader")


def _not_started_at_boot(stopped: Sequence[MemberEvidence]) -> Iterator[tuple[str, str, str]]:
    """Yield the host, reason and fix of each member that a boot does not start.

    No fix starts etcd. Only a recovery may do that, in a safe order.
    """
    for member in stopped:
        deployment, where = member.known_deployment, advice_for(member).on(member.host)
        if deployment and deployment.units and not deployment.wanted:
            command = shellwords.join(["systemctl", "enable", deployment.units[0]])
            yield member.host, f"{deployment.units[0]} is not enabled", f"{where}run `{command}`"
        elif deployment and not deployment.units and member.ending and member.ending.enable_command:
            yield member.host, "the container has no restart policy", f"{where}run `{member.ending.enable_command}`"
