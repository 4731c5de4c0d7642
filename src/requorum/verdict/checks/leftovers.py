"""Report leftover files, unfinished runs and v2 keys in and next to the data dirs."""

import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Concatenate, ParamSpec, TypeVar

from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.suggestion import suggest
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import AND, quote
from requorum.survey.evidence.leftovers import (
    CUT_OFF_LOG,
    DB,
    FOREIGN,
    RECEIVED_DB,
    STRAY_WAL,
    LeftoverDir,
    LeftoverFile,
    LeftoverRun,
    Leftovers,
)
from requorum.survey.evidence.model import MemberEvidence, Survey, Unknown, is_power_run
from requorum.verdict.checks import found_data, hidden_data
from requorum.verdict.codes import FindingCode, Reason
from requorum.verdict.explain import rolled_back
from requorum.verdict.model import Finding, Level
from requorum.verdict.rules import ReadState

P = ParamSpec("P")
T = TypeVar("T")
MAX_LISTED = 5
PURGE_SECONDS = 30
"""How often etcd purges old files (``purgeFile``). etcd exits if a purge finds the snap or wal directory missing."""
_MEMBER_SUBDIRS = ("snap", "wal")
NO_USABLE_DATA = "no disk or snapshot contains usable data"


def findings(survey: Survey) -> list[Finding]:
    """Return the findings about leftover files, earlier runs and v2 keys for all members."""
    results = [*unfinished_run_findings(survey).values(), *rolled_back.findings(survey)]
    for member in survey.members:
        leftovers = member.known_around
        if renamed_dir := renamed_member_dir(member):
            text = (
                f"etcd would start empty because its data is in {renamed_dir}; rename that directory to "
                f"{member.data_dir}/member before starting etcd"
            )
            results.append(Finding(code="member-dir-renamed", level="danger", subject=member.name, text=text))
        if leftovers is None:
            continue
        results += [
            Finding(code=code, level=level, subject=member.name, text=text, name="stray-files")
            for code, level, text in _check_member(member, leftovers, survey)
        ]
        results += _other_units(survey, member, leftovers)
    if keys := describe_v2_keys(survey):
        v2_level: Level = "warning" if any(_is_serving(member) for member in survey.members) else "danger"
        text = f"found {keys}; {_V2_EXPLANATION}"
        results.append(Finding(code="v2-keys", level=v2_level, subject="cluster", text=text, name="v2-keys"))
    return results


def renamed_member_dir(member: MemberEvidence) -> str:
    """Return the current path of the ``member`` directory if it was renamed within the data dir, or an empty string."""
    db_path = member.readable_db.path if member.readable_db else ""
    wal_dir = member.known_log.wal_dir if member.known_log else ""
    for path, suffix in ((db_path, "/snap/db"), (wal_dir, "/wal")):
        directory = path.removesuffix(suffix)
        relative = directory.removeprefix(f"{member.data_dir}/")
        if directory not in (path, relative) and "/" not in relative and relative != "member":
            return directory
    return ""


_V2_EXPLANATION = (
    "v2 keys are stored outside the db, so a restart keeps them, but a rebuild or snapshot restore does not"
)


def _is_serving(member: MemberEvidence) -> bool:
    return member.known_live is not None and bool(member.known_live.leader)


def _check_member(
    member: MemberEvidence, leftovers: Leftovers, survey: Survey
) -> Iterator[tuple[FindingCode, Level, str]]:
    # If a volume was unmounted while a container used it, nothing was moved, and mounting it brings the files back.
    if any(file.deleted or not hidden_data.missing_mounts(member) for file in leftovers.held):
        yield "open-files-displaced", "danger", _describe_displaced_files(member, leftovers)
    for directory in leftovers.folders:
        if any(not file.deleted and file.path.startswith(f"{directory.path}/") for file in leftovers.held):
            continue
        if is_neighbor_cluster(survey, directory):
            identity = f"ID {directory.cluster_id:x}, peers at {_join_abridged(directory.urls)}"
            yield "neighbor-cluster", "info", f"{directory.path} belongs to an unrelated cluster ({identity})"
        else:
            yield _check_directory(survey, member, directory)
    unfinished = _unfinished_runs(survey)
    if kept := [run.run for run in leftovers.runs if run.holds and not (run.half_done and run.run in unfinished)]:
        yield (
            "run-keeps-data",
            "info",
            (
                f"data set aside by {'run' if len(kept) == 1 else 'runs'} {_join_abridged(kept)} is still on disk; "
                "`requorum status` lists the paths"
            ),
        )
    yield from _check_files(member, leftovers)
    if leftovers.unread:
        paths = _join_abridged([f"{unread.path} ({unread.why})" for unread in leftovers.unread])
        yield "leftovers-not-read", "warning", f"could not read {paths}"
    if leftovers.written.unread:
        yield (
            "server-log-not-read",
            "info",
            f"etcd's server log was not checked for signs of lost writes: {leftovers.written.unread}",
        )


def _join_abridged(items: Sequence[str]) -> str:
    more = f" and {len(items) - MAX_LISTED} more" if len(items) > MAX_LISTED else ""
    return ", ".join(items[:MAX_LISTED]) + more


def _check_files(member: MemberEvidence, leftovers: Leftovers) -> Iterator[tuple[FindingCode, Level, str]]:
    for file in leftovers.files:
        if file.kind == CUT_OFF_LOG:
            text = f"etcd truncated the WAL at startup and saved the original as {file.path} ({file.modified})"
            level: Level = "info" if _is_serving(member) else "warning"
            yield "leftover-wal", level, f"{text}; the current WAL may be missing entries at its end"
        elif file.kind == RECEIVED_DB:
            yield (
                "leftover-received-db",
                "info",
                f"{file.path} is a full db received from a leader: {_describe_db(file)}",
            )
        elif file.kind == DB:
            position = "in" if file.inside else "next to"
            yield (
                "leftover-db",
                "info",
                f"found a snapshot or db copy {position} the data dir: {file.path}, {_describe_db(file)}",
            )
    if strays := [file.path for file in leftovers.files if file.kind == STRAY_WAL]:
        yield "stray-wal", "info", f"found WAL files that are not part of the member's WAL: {_join_abridged(strays)}"
    if foreign := [file.path for file in leftovers.files if file.kind == FOREIGN and ".requorum-" not in file.path]:
        yield "foreign-files", "info", f"the data dir contains non-etcd files: {_join_abridged(foreign)}"


def _describe_db(item: LeftoverFile | LeftoverDir) -> str:
    if item.note:
        return f"not readable as an etcd db: {item.note}"
    if not item.ids:
        return "the db lists no cluster members"
    index = f", consistent index {item.consistent_index}" if item.consistent_index else ""
    return f"revision {item.revision}{index}"


def is_neighbor_cluster(survey: Survey, directory: LeftoverDir) -> bool:
    """Return whether a directory belongs to a separate cluster on the same hosts, such as Kubernetes' etcd-events.

    Both the cluster ID and the peer ports must differ. The ID alone is not enough, because this cluster's data from
    before a restore also has a different ID.
    """
    clusters = {member.known_log.cluster_id for member in survey.members if member.known_log} - {0}
    if not (clusters and directory.cluster_id and directory.urls) or directory.cluster_id in clusters:
        return False
    urls = [url for member in survey.members if member.known_config for url in member.known_config.peer_urls]
    peers = [peer for member in survey.members if member.readable_db for peer in member.readable_db.peers]
    urls += [url for peer in peers for url in peer.peer_urls]
    return not _ports(urls) & _ports(directory.urls)


def _ports(urls: Sequence[str]) -> set[str]:
    return {url.rstrip("/").rpartition(":")[2] for url in urls}


def _other_units(survey: Survey, member: MemberEvidence, leftovers: Leftovers) -> Iterator[Finding]:
    """Report a disabled unit whose data is further on than the member's. A package's own unit may have started in its place."""
    own = member.known_deployment.units[:1] if member.known_deployment else ()
    for directory in leftovers.folders if own else ():
        if not directory.unit or is_neighbor_cluster(survey, directory) or not _is_ahead(member, directory):
            continue
        disable, enable = shellwords.operands(own[0]), shellwords.operands(directory.unit)
        command = shellwords.join(["systemctl", "disable", "--now", *disable, AND, "systemctl", "enable", *enable])
        yield Finding(
            code="other-unit-has-data",
            level="danger",
            subject=member.name,
            text=f"{own[0]} is in use, but {directory.unit} may have the cluster's data, and is stopped and disabled",
            evidence=f"{directory.unit} uses {directory.path} (revision {directory.revision}); {own[0]} uses "
            f"{member.data_dir} (revision {member.readable_db.revision if member.readable_db else 0})",
            fix=f"if {directory.unit} is the cluster's member, on {member.host}, run `{command}`, and then the survey "
            "again",
        )


def _is_ahead(member: MemberEvidence, directory: LeftoverDir) -> bool:
    wal, revision = member.known_log, member.readable_db.revision if member.readable_db else 0
    # indexes of different clusters are not comparable
    if wal is not None and directory.cluster_id not in (0, wal.cluster_id):
        return directory.revision + max(directory.last_index - directory.consistent_index, 0) > revision
    return directory.last_index > (wal.last_index if wal else 0) or directory.revision > revision


def _check_directory(survey: Survey, member: MemberEvidence, directory: LeftoverDir) -> tuple[FindingCode, Level, str]:
    wal, db = member.known_log, member.readable_db
    owner = f"member {directory.member_id:x}" if directory.member_id else "an unknown member"
    if wal is not None and directory.member_id == wal.member_id:
        owner = "this member"
    if wal is not None and directory.cluster_id and directory.cluster_id != wal.cluster_id:
        owner += f" in another cluster, ID {directory.cluster_id:x}"
    extent = f"WAL up to term {directory.last_term}, index {directory.last_index}" if directory.last_index else "no WAL"
    extent += f"; db at revision {directory.revision}" if directory.db and not directory.note else "; no usable db"
    reference = f" (referenced in {directory.named_in})" if directory.named_in else ""
    text = f"{directory.path}{reference} contains data from {owner} ({extent})"
    is_remote = any(host.name == member.host and host.address and host.address.uses_ssh for host in survey.hosts)
    quoted = quote(f"{member.host}:{directory.path}" if is_remote else directory.path)
    advice = f"inspect it with `requorum survey {quoted}`, or build a snapshot from it with `requorum rebuild {quoted} -o FILE`"
    if directory.origin:  # the path exists only in the helper
        text = f"{directory.origin} contains data from {owner} ({extent})"
        advice = f"if it is this cluster's, run `{found_data.offer_with(survey, directory).command}`"
    if wal is None and db is None:
        cause = "the data may have been moved, or the configured path may have changed"
        return "data-moved", "danger", f"the data dir {member.data_dir} has no data, but {text}; {cause}; {advice}"
    if _is_ahead(member, directory):
        is_other_history = wal is not None and directory.cluster_id not in (0, wal.cluster_id)
        relation = "may have writes that the data dir lacks" if is_other_history else "is ahead of the data dir"
        return "leftover-ahead", "danger", f"{text}; that directory {relation}; {advice}"
    return "leftover-directory", "info", f"{text}; {advice}"


def unfinished_run_findings(survey: Survey) -> dict[str, Finding]:
    """Return a finding, by run ID, for each run that has set data aside and was neither finished nor rolled back."""
    findings = {}
    for name, records in _runs_holding_data(survey).items():
        subject = ", ".join(dict.fromkeys(member.name for member, _ in records))
        text = (
            f"run {name} has not finished, and the data that it set aside is in "
            f"{set_aside_paths(survey, name)}; {_unfinished_run_hint(name, records).text}"
        )
        findings[name] = Finding(code="run-unfinished", level="danger", subject=subject, text=text)
    return findings


def set_aside_paths(survey: Survey, run: str) -> str:
    """List the paths in which an unfinished run has set data aside, or return an empty string if there are none."""
    records = _runs_holding_data(survey).get(run, ())
    return _join_abridged([*dict.fromkeys(f"{record.path}/{record.holds[0]}" for _, record in records)])


def _unfinished_run_hint(run: str, records: Sequence[tuple[MemberEvidence, LeftoverRun]]) -> Hint:
    if any(record.state == "rolling back" for _, record in records):
        return Hint("run ", suggest("rollback", run), " to finish the rollback")
    return Hint("run ", suggest("resume", run), " to continue, or ", suggest("rollback", run), " to put the data back")


def describe_moved_data(survey: Survey) -> str:
    """Return advice to move data back into the data dirs, or an empty string if the advice does not apply.

    It applies if all data dirs are empty and one of these is true:

    - An unfinished run has set the data aside.
    - A container's data was found outside its volumes. Nothing shows that it is this cluster's, so it is only offered.
    - A leftover directory has unapplied WAL entries, which would be lost if only its db were restored.
    """
    if any(member.readable_db or member.known_log for member in survey.members):
        return ""
    if run := _describe_set_aside(survey):
        return run
    if elsewhere := found_data.data_dirs(survey):
        offered = tuple(f"{directory.path}/" for _, directory in elsewhere)
        if any(f"{snapshot.path}/".startswith(offered) for snapshot in survey.snapshots if not snapshot.found):
            return ""  # the operator has chosen one
        listed = _join_abridged([f"{offer.places} (`{offer.command}`)" for offer in found_data.offers(survey)])
        return f"the data dirs are empty, but data was found in {listed}; choose what is this cluster's"
    newest_dirs = [
        (
            member.name,
            max(member.known_around.folders, key=lambda directory: (directory.last_term, directory.last_index)),
        )
        for member in survey.members
        if member.known_around and member.known_around.folders
    ]
    if not any(directory.db and directory.last_index > directory.consistent_index for _, directory in newest_dirs):
        return ""
    locations = ", ".join(f"{name}: {directory.path}" for name, directory in newest_dirs)
    return (
        f"the data dirs are empty, but data was found in other directories ({locations}); move the data back "
        "into the data dirs and rerun the command; do not restore from a db file alone, because the newest "
        "writes may exist only in the WAL files"
    )


def unread_data_reason(survey: Survey) -> Reason[ReadState] | None:
    """Report any set-aside or unreadable files, which may still contain usable data. Return None if there are none."""
    if run := _describe_set_aside(survey):
        return Reason("not set aside", run)
    if any(has_unread_files(member) for member in survey.members):
        return Reason(
            "not leftovers",
            "no usable data was found, but some leftover files are unreadable and may contain data (see the warnings)",
        )
    return None


def _describe_set_aside(survey: Survey) -> str:
    """Describe the first unfinished run that has set data aside, or return an empty string if there is none."""
    for run, records in _runs_holding_data(survey).items():
        return f"the data was set aside by run {run}, which has not finished; {_unfinished_run_hint(run, records).text}"
    return ""


def _unfinished_runs(survey: Survey) -> dict[str, list[tuple[MemberEvidence, LeftoverRun]]]:
    """Return the members' work directories for each unfinished run, keyed by run ID.

    A member's journal can be out of date, so a run counts as finished if most members record it as finished.
    """
    by_run: dict[str, list[tuple[MemberEvidence, LeftoverRun]]] = {}
    for member in survey.members:
        if not member.known_around:
            continue
        for run in member.known_around.runs:
            by_run.setdefault(run.run, []).append((member, run))
    return {
        name: [(member, run) for member, run in records if run.half_done]
        for name, records in by_run.items()
        if 2 * sum(not run.half_done for _, run in records) <= len(survey.members)
    }


def _runs_holding_data(survey: Survey) -> dict[str, list[tuple[MemberEvidence, LeftoverRun]]]:
    """Find the unfinished runs that have set data aside. Map each run ID to its (member, work directory) pairs."""
    holding = {name: [pair for pair in records if pair[1].holds] for name, records in _unfinished_runs(survey).items()}
    return {name: records for name, records in holding.items() if records}


def _interrupted_runs(survey: Survey) -> dict[str, list[tuple[MemberEvidence, LeftoverRun]]]:
    """Return the recoveries and member replacements that are unfinished according to a majority of members.

    This includes runs that have not moved any data yet.
    """
    return {
        name: records
        for name, records in _unfinished_runs(survey).items()
        if not is_power_run(name)
        and 2 * sum(run.state == "stopped or running" for _, run in records) > len(survey.members)
    }


def mention_unfinished_runs(make_plan: Callable[Concatenate[Survey, P], T]) -> Callable[Concatenate[Survey, P], T]:
    """Decorate a planning function so that its refusals mention any unfinished runs.

    Instructions for resuming or rolling back those runs are added to the start of the refusal's hint.
    """

    @functools.wraps(make_plan)
    def wrapper(survey: Survey, /, *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return make_plan(survey, *args, **kwargs)
        except Refused as err:
            interrupted = {
                name: records for name, records in _interrupted_runs(survey).items() if name != kwargs.get("run")
            }
            if not (runs := interrupted | _runs_holding_data(survey)):
                raise
            hint = join_hints([*(_unfinished_run_hint(*run) for run in runs.items()), err.advice], "; otherwise, ")
            others = [name for name in runs if name != kwargs.get("run")]
            message = f"run {_join_abridged(others)} has not finished; {err.message}" if others else err.message
            raise Refused(message, code=err.code, hint=hint, changed=err.changed) from err

    return wrapper


def has_unread_files(member: MemberEvidence) -> bool:
    """Return whether any file in or next to the member's data dir could not be scanned.

    Return False if the member has no data dir, or if the scan was skipped, as in surveys saved by older versions.
    """
    if isinstance(member.around, Unknown):
        return bool(member.data_dir) and member.around.code != "skipped"
    return bool(member.around.unread)


def _describe_displaced_files(member: MemberEvidence, leftovers: Leftovers) -> str:
    """Describe the moved or deleted files that a running etcd still has open, and how to save them."""
    pid = leftovers.held[0].pid
    moved = [file.path for file in leftovers.held if not file.deleted]
    if moved:
        directory = moved[0].partition("/member/")[0] or moved[0].rpartition("/")[0]
        if any(file.in_container for file in leftovers.held):
            return (
                f"etcd (pid {pid}) keeps its data in {directory} inside its container, and not in {member.data_dir} on "
                "the host. Do not stop or recreate the container, because the data can be deleted with it. Save the "
                f"files now, as root: {_rescue_instructions(member, leftovers)}"
            )
        return (
            f"etcd (pid {pid}) is using files that were moved from its data dir {member.data_dir} to "
            f"{directory}, so it would restart with no data. Stop etcd, prevent it from restarting, and move "
            "the files back. To build a snapshot from the files, run "
            f"`requorum rebuild {quote(directory)} -o FILE` after etcd exits"
        )
    deleted = _join_abridged([file.path for file in leftovers.held])
    return (
        f"etcd (pid {pid}) is using deleted files ({deleted}). They will be lost permanently when etcd stops. "
        f"If the snap or wal directory is gone, etcd will exit within {PURGE_SECONDS} seconds. Save the files "
        f"now, as root: {_rescue_instructions(member, leftovers)}"
    )


def _rescue_directory(member: MemberEvidence) -> str:
    return f"{member.data_dir.rstrip('/').rpartition('/')[0]}/{member.name}-held"


def is_rescued(member: MemberEvidence) -> bool:
    """Return whether the copy that the rescue instructions make exists, and has every write that the member serves."""
    served = member.known_live.revision if member.known_live else 0
    folders = member.known_around.folders if member.known_around else ()
    return any(it.path == _rescue_directory(member) and it.revision >= max(served, 2) for it in folders)


def _rescue_instructions(member: MemberEvidence, leftovers: Leftovers) -> str:
    """Return instructions to copy a running etcd's open db and WAL files, pausing it so that the copy is consistent.

    ``snapshot save`` cannot rescue a deleted db: etcd 3.5.1 opens the db by path, so the request hangs until etcd
    exits.
    """
    pid = leftovers.held[0].pid
    destination = _rescue_directory(member)
    descriptors = {file.path.rsplit("/", 1)[-1]: file.fd for file in leftovers.held if file.pid == pid}
    commands = [
        shellwords.join(
            [
                "mkdir",
                "-p",
                *(f"{top}/member/{part}" for top in (member.data_dir, destination) for part in _MEMBER_SUBDIRS),
            ]
        )
    ]
    commands.append(f"kill -STOP {pid}")
    for name, fd in descriptors.items():
        part = "snap" if name == "db" else "wal"
        commands.append(f"cp /proc/{pid}/fd/{fd} {quote(f'{destination}/member/{part}/{name}')}")
    if "db" not in descriptors:
        commands.append(shellwords.join(["cp", f"{member.data_dir}/member/snap/db", f"{destination}/member/snap/"]))
    if set(descriptors) <= {"db"}:
        commands.append(f"cp {quote(member.wal_dir)}/*.wal {quote(f'{destination}/member/wal/')}")
    commands.append(f"kill -CONT {pid}")
    return f"`{'; '.join(commands)}`. To build a snapshot from the copy, run `requorum rebuild {quote(destination)} -o FILE`"


def refusal(survey: Survey) -> str:
    """Return a refusal message if etcd has open files that were moved or deleted, or an empty string otherwise.

    Stopping etcd could lose those files.
    """
    return displaced_refusal(
        [member.name for member in survey.members if member.known_around and member.known_around.held]
    )


def displaced_refusal(names: Sequence[str]) -> str:
    """Return the refusal to stop the named members, whose open files were moved or deleted. Empty if there are none."""
    if not names:
        return ""
    return (
        f"{', '.join(names)}: etcd has open files that are no longer in its data "
        "dir and could be lost if etcd stops; save the files (run `requorum survey` to see how), then stop "
        "etcd yourself"
    )


def describe_v2_keys(survey: Survey) -> str:
    """Return a count and examples of v2 API keys, or an empty string if no member has any.

    Both come from the member with the most v2 keys.
    """
    largest = max(
        (member.known_around for member in survey.members if member.known_around),
        key=lambda leftovers: leftovers.v2_keys,
        default=None,
    )
    if largest is None or not largest.v2_keys:
        return ""
    examples = ", ".join(largest.v2_some)
    if largest.v2_keys == 1:
        return f"1 v2 API key ({examples})"
    return f"{largest.v2_keys} v2 API keys ({examples}{', …' if largest.v2_keys > len(largest.v2_some) else ''})"


def v2_refusal(survey: Survey) -> tuple[str, str]:
    """Return an error message and a hint for a rebuild that would drop v2 keys.

    Both are empty if there are no v2 keys. The operator can pass ``--source`` to rebuild anyway.
    """
    keys = describe_v2_keys(survey)
    if not keys:
        return "", ""
    return (
        f"a rebuild would drop {keys}; {_V2_EXPLANATION}",
        (
            "export the v2 keys that you still need (etcdctl 3.4 with ETCDCTL_API=2), then pass `--source ID` "
            "to rebuild without them"
        ),
    )
