"""Predict a start that must fail although no data is damaged.

The causes are wrong file owners, the wrong disk, an interrupted first start, and v2 data after an upgrade.
"""

from collections.abc import Sequence
from typing import Literal

from requorum.base.messages.hint import Hint
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.suggestion import on_host, suggest
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import AND, chain, line
from requorum.etcd.versions import parse
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.leftovers import FOREIGN
from requorum.survey.evidence.model import MemberEvidence, Survey, is_absent
from requorum.verdict import start_checks
from requorum.verdict.checks.versions import binary_version
from requorum.verdict.cluster.identity import stale_members
from requorum.verdict.codes import Reason, Refusal
from requorum.verdict.explain.restart import commands_for
from requorum.verdict.model import BARE_DB, Finding, Level, Source
from requorum.verdict.recovery import stores

NEW_DB_BYTES = 16384
"""The four pages that bbolt writes when it creates a db. etcd's first commit adds more, before it creates the WAL."""
_WITHOUT_V2 = (3, 6)
_SNAPSHOT_FIRST = "restart each member once with `--snapshot-count=1` on etcd 3.5, and write a few keys"


def findings(survey: Survey) -> list[Finding]:
    """Return a finding for each member whose next start would fail, and for members that etcd lists by mistake."""
    results = _interrupted_first_starts(survey)
    for member in survey.members:
        results += _unfamiliar_volume(member)
        # Without data, new owners would only let etcd start an empty cluster. A run sets the owners of what it writes.
        if member.denied_paths and not member.has_no_files:
            text, fix = _describe_denied(member), _correct_owners(member)
            level: Level = "danger" if _stays_denied(member) else "warning"
            results.append(Finding(code="files-denied", level=level, subject=member.name, text=text, fix=fix))
        if _has_v2_data(member) and _rejects_v2(member, survey):
            results.append(
                Finding(code="v2-data-rejected", level="danger", subject=member.name, text=_describe_v2(member, survey))
            )
        elif member.known_around and member.known_around.v2_requests:
            text = f"the WAL has v2 API requests, on which etcd 3.6 does not start; before upgrading, {_SNAPSHOT_FIRST}"
            results.append(Finding(code="v2-data-rejected", level="info", subject=member.name, text=text))
    stale = {peer.id: peer for member in survey.members for peer in stale_members(member)}
    if stale:
        names = abridged([peer.name or f"{peer.id:x}" for peer in stale.values()])
        text = (
            f"etcd lists former members that do not vote: {names} (etcd#20967); do not remove them with etcdctl, which "
            "can crash etcd 3.6. To clear them, stop the clients and run `requorum backup create`. If it succeeds, "
            "run `requorum restore ID` with the new backup's ID"
        )
        results.append(Finding(code="stale-members", level="warning", subject="cluster", text=text, name="strangers"))
    return results


def _interrupted_first_starts(survey: Survey) -> list[Finding]:
    """Report data dirs that etcd was still creating when it was cut off, if no member or backup may have anything else.

    Such a directory does not prove that the cluster is new: etcd creates one whenever it finds no data.
    """
    if survey.snapshots or survey.stores.newest or stores.unread_reason(survey):
        return []
    if not all(member.has_no_files or _is_unfinished(member) for member in survey.members):
        return []
    return [_interrupted_first_start(member) for member in survey.members if _is_unfinished(member)]


def _is_unfinished(member: MemberEvidence) -> bool:
    db = member.readable_db
    return db is not None and bool(db.faults) and db.total_size == NEW_DB_BYTES and is_absent(member.log)


def _interrupted_first_start(member: MemberEvidence) -> Finding:
    restart, path = commands_for(member), f"{member.data_dir}/member"
    command = chain(*restart.stop, line("mv", "-T", path, f"{path}.unfinished"), *restart.start)
    reset = on_host(member.host, command, purpose="start with an empty data dir", can_lose_data=True)
    by_hand = Hint(
        f"on {member.host}, run ",
        reset.when("only if this cluster is new"),
        "" if restart.start else ", and start etcd",
    )
    return Finding(
        code="first-start-interrupted",
        level="warning",
        subject=member.name,
        text="etcd was cut off while it created its db, which has never held a write",
        evidence=f"the db in {member.data_dir} is incomplete and has no commit, and there is no WAL",
        fix=Hint(
            "only if this cluster is new, ",
            advice_for(member).start_afresh or by_hand,
            ". If it had data, find that data or restore a backup instead",
        ),
    )


def _unfamiliar_volume(member: MemberEvidence) -> list[Finding]:
    """Report a volume on which etcd seems never to have run. Names such as /dev/sdb can change at every boot."""
    point = next((disk.mount_point for disk in member.start.file_systems if disk.path == member.data_dir), "/")
    foreign = [file.path for file in member.known_around.files if file.kind == FOREIGN] if member.known_around else []
    is_on_host = member.known_deployment is not None and advice_for(member).has_host
    if point == "/" or not (is_on_host and member.has_no_files and (foreign or member.denied_paths)):
        return []
    signs = [f"it has {abridged(foreign)}"] if foreign else []
    signs += ["etcd's user cannot write to it"] if member.denied_paths else []
    finding = Finding(
        code="unfamiliar-volume",
        level="warning",
        subject=member.name,
        text=f"the volume at {point} has no etcd data, so it is new, or the wrong disk is mounted there",
        evidence="; ".join(signs),
        fix=f"on {member.host}, run `lsblk -f` and look for the data on the other disks; if one has it, mount that one "
        f"at {point}, and name it by its UUID in /etc/fstab",
    )
    return [finding]


def unread_reason(survey: Survey) -> Reason[Literal["not disks"]] | None:
    """Return why a survey without a source must not conclude that the data is gone: another disk may have it."""
    if not (names := [member.name for member in survey.members if _unfamiliar_volume(member)]):
        return None
    return Reason(
        "not disks",
        f"no usable data was found so far, but the wrong disk may be mounted for {abridged(names)}; if no other disk "
        "has the data, pass a backup with `--snapshot FILE`",
    )


def refusal(survey: Survey, started: Sequence[str], sources: Sequence[Source]) -> Refusal | None:
    """Return why the members in ``started`` cannot start from their own files, or None."""
    members = [member for member in survey.members if member.name in started]
    if denied := [member for member in members if _stays_denied(member)]:
        commands = "; ".join(map(_correct_owners, denied))
        text = f"{denied[0].name}: {_describe_denied(denied[0])}"
        return Refusal(code="files-denied", text=text, hint=f"{commands}; then rerun the command")
    for member in members:
        if _has_v2_data(member) and _rejects_v2(member, survey):
            text = f"{member.name}: {_describe_v2(member, survey)}"
            return Refusal(code="version-mismatch", text=text, hint=_way_past_v2(survey, sources))
    return None


def _stays_denied(member: MemberEvidence) -> bool:
    """Return whether etcd's user cannot use its files, and its unit does nothing that could change that."""
    gets_owners = any(item.what == "own directories" for item in member.start.preparations)
    return bool(member.denied_paths) and not (gets_owners or start_checks.changed_by_unit(member, "permissions"))


def _describe_denied(member: MemberEvidence) -> str:
    user = member.known_deployment.user if member.known_deployment else ""
    return f"etcd runs as user {user}, which is denied access to {abridged(member.denied_paths)}, so it cannot start"


def _correct_owners(member: MemberEvidence) -> str:
    user = member.known_deployment.user if member.known_deployment else ""
    inside = member.wal_dir.startswith(f"{member.data_dir}/")
    trees = [f"{directory}/" for directory in ([member.data_dir] if inside else [member.data_dir, member.wal_dir])]
    command = shellwords.join(["chown", "-R", user, *trees, AND, "chmod", "-R", "u+rwX", *trees])
    return f"on {member.host}, run `{command}`"


def _has_v2_data(member: MemberEvidence) -> bool:
    return bool(member.known_around and (member.known_around.v2_requests or member.known_around.v2_keys))


def _rejects_v2(member: MemberEvidence, survey: Survey) -> bool:
    if member.known_deployment is None or (member.known_live and parse(member.known_live.version) >= _WITHOUT_V2):
        return False
    settings = member.known_config.settings if member.known_config else ()
    skips_check = any("write-only-skip-check" in setting.spelled for setting in settings)
    if skips_check and member.known_around and not member.known_around.v2_requests:
        return False
    return parse(binary_version(member, survey)) >= _WITHOUT_V2


def _describe_v2(member: MemberEvidence, survey: Survey) -> str:
    what = (
        "requests in the WAL" if member.known_around and member.known_around.v2_requests else "keys in the .snap file"
    )
    return f"etcd {binary_version(member, survey)} does not start, because of the v2 API {what}"


def _way_past_v2(survey: Survey, sources: Sequence[Source]) -> str | Hint:
    """Offer a restore of a member's db if that loses nothing. A db has no v2 data, and only etcd 3.5 can replay the WAL."""
    go_back = "install etcd 3.5 again and rerun the command"
    if any(member.known_around and member.known_around.v2_keys for member in survey.members):
        return f"{go_back}; before the next upgrade, move or delete the v2 keys, then {_SNAPSHOT_FIRST}"
    complete = next((source for source in sources if source.kind == BARE_DB and source.loss.proven_none), None)
    if complete is None:
        return f"{go_back}; before the next upgrade, {_SNAPSHOT_FIRST}"
    command = suggest("restore", f"{complete.host}:{complete.db}")
    return Hint("run ", command, f", because that db has every write and no v2 data; or {go_back}")
