"""What lies around the members' data, as findings, and what it forbids. Pure."""

import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Concatenate, ParamSpec, TypeVar

from requorum import shellwords
from requorum.errors import Refused
from requorum.evidence.leftovers import (
    CUT_OFF_LOG,
    DB,
    FOREIGN,
    RECEIVED_DB,
    FoundFile,
    FoundFolder,
    FoundRun,
    Leftovers,
)
from requorum.evidence.model import (
    MemberEvidence,
    Survey,
    Unknown,
    is_power_run,
)
from requorum.shellwords import quote
from requorum.verdict.codes import FindingCode, Reason
from requorum.verdict.explain import rolled_back
from requorum.verdict.model import Finding, Level
from requorum.verdict.rules import Read

P = ParamSpec("P")
T = TypeVar("T")
SHOWN = 5
PURGE_SECONDS = 30
"""How often etcd lists its folders to purge old files; it ends where one is missing (etcdserver's purgeFile). ``snapshot save``
is no way out: etcd 3.5.1 opens the db by its name for that, and waits until it ends."""
_PARTS = ("snap", "wal")
NOTHING = "no disk and no snapshot holds anything that can be used"


def findings(survey: Survey) -> list[Finding]:
    """What was found around each member, and what to type."""
    out = [*_half_done(survey), *rolled_back.findings(survey)]
    for member in survey.members:
        around = member.around
        if aside := renamed(member):
            text = f"its data is in {aside}; etcd looks for {member.data_dir}/member, and begins empty: rename it first"
            out.append(Finding(code="member-dir-renamed", level="danger", subject=member.name, text=text))
        if isinstance(around, Unknown):
            continue
        out += [
            Finding(code=code, level=level, subject=member.name, text=text, name="stray-files")
            for code, level, text in _of(member, around, survey)
        ]
    if keys := v2_keys(survey):
        how_bad: Level = "warning" if any(_serves(member) for member in survey.members) else "danger"
        out.append(Finding(code="v2-keys", level=how_bad, subject="cluster", text=f"{keys}: {_V2}", name="v2-keys"))
    return out


def renamed(member: MemberEvidence) -> str:
    """The folder with a member's data, where somebody has given it another name than ``member`` in its data dir."""
    db = member.readable_db.path if member.readable_db else ""
    log = member.wal.wal_dir if member.wal else ""
    for path, end in ((db, "/snap/db"), (log, "/wal")):
        folder = path.removesuffix(end)
        inside = folder.removeprefix(f"{member.data_dir}/")
        if folder not in (path, inside) and "/" not in inside and inside != "member":
            return folder
    return ""


_V2 = "they are in no db, so a rebuild or a snapshot does not hold them; they stay where the members start on their own disks"


def _serves(member: MemberEvidence) -> bool:
    return member.status is not None and bool(member.status.leader)


def _of(member: MemberEvidence, around: Leftovers, survey: Survey) -> Iterator[tuple[FindingCode, Level, str]]:
    if around.held:
        yield "open-files-displaced", "danger", _held(member, around)
    for folder in around.folders:
        if any(not file.deleted and file.path.startswith(f"{folder.path}/") for file in around.held):
            continue
        if _is_a_neighbour(survey, folder):
            whose = f"of another cluster ({folder.cluster_id:x}, peers at {_some(folder.urls)})"
            yield "neighbor-cluster", "info", f"{folder.path} holds data {whose}, and nothing of this one"
        else:
            yield _folder(member, folder)
    unfinished = _unfinished(survey)
    if kept := [run.run for run in around.runs if run.holds and not (run.half_done and run.run in unfinished)]:
        yield "run-keeps-data", "info", f"data is kept for run {_some(kept)}; requorum status shows where"
    yield from _files(member, around)
    if around.unread:
        named = _some([f"{unread.path} ({unread.why})" for unread in around.unread])
        yield "leftovers-not-read", "warning", f"not looked at: {named}"
    if around.written.unread:
        yield (
            "server-log-not-read",
            "info",
            f"{around.written.unread}: what its etcd wrote there is not held against its disk",
        )


def _some(words: Sequence[str]) -> str:
    """The first of many words, and how many more there are."""
    more = f" and {len(words) - SHOWN} more" if len(words) > SHOWN else ""
    return ", ".join(words[:SHOWN]) + more


def _files(member: MemberEvidence, around: Leftovers) -> Iterator[tuple[FindingCode, Level, str]]:
    """What lies in the data dir or beside it file by file."""
    for file in around.files:
        if file.kind == CUT_OFF_LOG:
            text = f"etcd cut this log off when it started, and kept it as it was in {file.path} ({file.modified}): what the "
            level: Level = "info" if _serves(member) else "warning"
            yield "leftover-wal", level, f"{text}log ends with now may not be all that there was"
        elif file.kind == RECEIVED_DB:
            yield "leftover-received-db", "info", f"{file.path} is a whole db that a leader sent: {_holds(file)}"
        elif file.kind == DB:
            where = "in its data dir" if file.inside else "beside its data dir"
            yield "leftover-db", "info", f"a snapshot or a copy of a db lies {where}: {file.path}, {_holds(file)}"
    if foreign := [file.path for file in around.files if file.kind == FOREIGN]:
        yield "foreign-files", "info", f"not etcd's, but in its data dir: {_some(foreign)}"


def _holds(item: FoundFile | FoundFolder) -> str:
    if item.note:
        return f"not readable as one of etcd's: {item.note}"
    if not item.ids:
        return "it names no member of a cluster"
    index = f", consistent index {item.consistent_index}" if item.consistent_index else ""
    return f"revision {item.revision}{index}"


def _is_a_neighbour(survey: Survey, folder: FoundFolder) -> bool:
    """Whether a folder is of a cluster of its own on the same hosts, as Kubernetes' etcd-events: by its id, and its peer ports,
    as no two etcds of a host share one. What this cluster held before a restore has another id, too, but the same ports."""
    clusters = {member.wal.cluster_id for member in survey.members if member.wal} - {0}
    if not (clusters and folder.cluster_id and folder.urls) or folder.cluster_id in clusters:
        return False
    urls = [url for member in survey.members if member.known_config for url in member.known_config.peer_urls]
    peers = [peer for member in survey.members if member.readable_db for peer in member.readable_db.peers]
    urls += [url for peer in peers for url in peer.peer_urls]
    return not _ports(urls) & _ports(folder.urls)


def _ports(urls: Sequence[str]) -> set[str]:
    return {url.rstrip("/").rpartition(":")[2] for url in urls}


def _folder(member: MemberEvidence, folder: FoundFolder) -> tuple[FindingCode, Level, str]:
    log = member.wal if member.wal else None
    db = member.readable_db if member.readable_db else None
    whose = f"of member {folder.member_id:x}" if folder.member_id else "of a member"
    if log is not None and folder.member_id == log.member_id:
        whose = "of this very member"
    if log is not None and folder.cluster_id and folder.cluster_id != log.cluster_id:
        whose += f" in another cluster ({folder.cluster_id:x})"
    reach = f"its log goes to term {folder.last_term}, index {folder.last_index}" if folder.last_index else "no log"
    reach += f", its db to revision {folder.revision}" if folder.db and not folder.note else ", no usable db"
    named = f" (named in {folder.named_in})" if folder.named_in else ""
    use = f"requorum survey {quote(folder.path)} looks at it, requorum rebuild {quote(folder.path)} -o FILE uses it"
    if log is None and db is None:
        text = (
            f"its data dir {member.data_dir} holds no data, but {folder.path}{named} does, {whose}: {reach}. Was the "
        )
        return "data-moved", "danger", f"{text}data moved, or the path changed? {use}"
    held = db.revision if db else 0
    if log is not None and folder.cluster_id not in (0, log.cluster_id):  # their indexes are no measure of each other
        ahead = folder.revision + max(folder.last_index - folder.consistent_index, 0) > held
    else:
        ahead = folder.last_index > (log.last_index if log else 0) or folder.revision > held
    text = f"{folder.path}{named} holds data {whose}: {reach}"
    if ahead:
        return "leftover-ahead", "danger", f"{text}. That is more than its data dir holds. {use}"
    return "leftover-directory", "info", f"{text}; {use}"


def _half_done(survey: Survey) -> Iterator[Finding]:
    """Runs that hold members' data and were neither finished nor taken back: one finding for each."""
    for name, those in _holding(survey).items():
        where = _some([*dict.fromkeys(f"{run.path}/{run.holds[0]}" for _, run in those)])
        subject = ", ".join(dict.fromkeys(member.name for member, _ in those))
        done = f"is half done ({those[0][1].state}), and keeps the data in {where}"
        text = f"run {name} of requorum {done}: {_way_out(name, those)}"
        yield Finding(code="run-unfinished", level="danger", subject=subject, text=text)


def _way_out(run: str, those: Sequence[tuple[MemberEvidence, FoundRun]]) -> str:
    quoted = quote(run)  # a host's word
    if any(one.state == "rolling back" for _, one in those):
        return f"requorum rollback {quoted} goes on with that"
    return f"requorum resume {quoted} goes on with it, requorum rollback {quoted} puts the data back"


def moved_away(survey: Survey) -> str:
    """Where the members' data lies, if no data dir holds any: a run that is half done has set it aside; or logs beside them go on
    behind their dbs, and whoever restores such a db gives up what its log holds. Empty where nothing is to be put back."""
    if any(member.readable_db or member.wal for member in survey.members):
        return ""
    if run := _set_aside(survey):
        return run
    found = [
        (member.name, max(member.leftovers.folders, key=lambda folder: (folder.last_term, folder.last_index)))
        for member in survey.members
        if member.leftovers and member.leftovers.folders
    ]
    if not any(folder.db and folder.last_index > folder.consistent_index for _, folder in found):
        return ""
    where = ", ".join(f"{name}'s in {folder.path}" for name, folder in found)
    return (
        f"no data dir holds data, but it lies beside them: {where}. Put it back where etcd looks for it, and type this again; a "
        f"db alone lacks the writes at the end of its log"
    )


def hidden(survey: Survey) -> Reason[Read] | None:
    """Return why data may exist although no source was found: it was set aside, or was not read."""
    if run := _set_aside(survey):
        return Reason("not set aside", run)
    if any(unread(member) for member in survey.members):
        return Reason(
            "not leftovers", "nothing that was read can be used, but not all could be read (see the warnings)"
        )
    return None


def _set_aside(survey: Survey) -> str:
    """Which run has set the data aside, if one is half done."""
    for run, those in _holding(survey).items():
        return f"the data was set aside by run {run}, which is half done: {_way_out(run, those)}"
    return ""


def _unfinished(survey: Survey) -> dict[str, list[tuple[MemberEvidence, FoundRun]]]:
    """Return the members' records of each run that has not ended. Most members decide, since one may have missed the end."""
    found: dict[str, list[tuple[MemberEvidence, FoundRun]]] = {}
    for member in survey.members:
        for run in member.leftovers.runs if member.leftovers else ():
            found.setdefault(run.run, []).append((member, run))
    return {
        name: [(member, run) for member, run in those if run.half_done]
        for name, those in found.items()
        if 2 * sum(not run.half_done for _, run in those) <= len(survey.members)
    }


def _holding(survey: Survey) -> dict[str, list[tuple[MemberEvidence, FoundRun]]]:
    """Return the unfinished runs that hold members' data, and where."""
    holding = {name: [pair for pair in those if pair[1].holds] for name, those in _unfinished(survey).items()}
    return {name: those for name, those in holding.items() if those}


def _interrupted(survey: Survey) -> dict[str, list[tuple[MemberEvidence, FoundRun]]]:
    """Return the recoveries and replacements that most members saw begin and not end, even if they moved no data yet."""
    return {
        name: those
        for name, those in _unfinished(survey).items()
        if not is_power_run(name)
        and 2 * sum(run.state == "stopped or running" for _, run in those) > len(survey.members)
    }


def half_done_first(make: Callable[Concatenate[Survey, P], T]) -> Callable[Concatenate[Survey, P], T]:
    """Let the hint of a plan's refusal begin with what leads out of a run that is half done, where there is one."""

    @functools.wraps(make)
    def made(survey: Survey, /, *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return make(survey, *args, **kwargs)
        except Refused as err:
            interrupted = {name: those for name, those in _interrupted(survey).items() if name != kwargs.get("run")}
            if not (runs := interrupted | _holding(survey)):
                raise
            hint = "; else ".join(part for part in (*(_way_out(*run) for run in runs.items()), err.hint) if part)
            others = [name for name in runs if name != kwargs.get("run")]
            message = f"run {_some(others)} has not finished; {err.message}" if others else err.message
            raise Refused(message, code=err.code, hint=hint, changed=err.changed) from err

    return made


def unread(member: MemberEvidence) -> bool:
    """Whether something around a member's data was not looked at; one that was surveyed before this was looked for, and one
    that has no data dir at all, hides nothing that we know of."""
    if isinstance(member.around, Unknown):
        return bool(member.data_dir) and member.around.code != "skipped"
    return bool(member.around.unread)


def _held(member: MemberEvidence, found: Leftovers) -> str:
    """Files that a running etcd has open and that its next start would not find."""
    pid = found.held[0].pid
    moved = [file.path for file in found.held if not file.deleted]
    if moved:
        folder = moved[0].partition("/member/")[0] or moved[0].rpartition("/")[0]
        return (
            f"its etcd (pid {pid}) runs on files in {folder}, no longer in its data dir {member.data_dir}: its next start finds "
            f"none of them, and begins empty. Stop it, keep it from being started, and move them back; a snapshot comes of them "
            f"then by requorum rebuild {quote(folder)} -o FILE"
        )
    lost = _some([file.path for file in found.held])
    return (
        f"the files of its etcd (pid {pid}) were deleted while it runs ({lost}): they are gone for good when it stops, and "
        f"without its folders it stops by itself within {PURGE_SECONDS} seconds. Save them now, as root: {_rescue(member, found)}"
    )


def _rescue(member: MemberEvidence, around: Leftovers) -> str:
    """What to type to copy what a process holds, as it stands at one moment: its db, and the log behind it."""
    pid = around.held[0].pid
    saved = f"{member.data_dir.rstrip('/').rpartition('/')[0]}/{member.name}-held"
    names = {file.path.rsplit("/", 1)[-1]: file.fd for file in around.held if file.pid == pid}
    commands = [
        shellwords.join(
            ["mkdir", "-p", *(f"{top}/member/{part}" for top in (member.data_dir, saved) for part in _PARTS)]
        )
    ]
    commands.append(f"kill -STOP {pid}")
    for name, fd in names.items():
        part = "snap" if name == "db" else "wal"
        commands.append(f"cp /proc/{pid}/fd/{fd} {quote(f'{saved}/member/{part}/{name}')}")
    if "db" not in names:
        commands.append(shellwords.join(["cp", f"{member.data_dir}/member/snap/db", f"{saved}/member/snap/"]))
    if set(names) <= {"db"}:
        commands.append(f"cp {quote(member.wal_dir)}/*.wal {quote(f'{saved}/member/wal/')}")
    commands.append(f"kill -CONT {pid}")
    return f"{'; '.join(commands)}. A snapshot comes of that by requorum rebuild {quote(saved)} -o FILE"


def refusal(survey: Survey) -> str:
    """Why nothing may be stopped: what some etcd holds would be gone with it."""
    holding = [member for member in survey.members if member.leftovers and member.leftovers.held]
    if not holding:
        return ""
    return (
        f"{', '.join(member.name for member in holding)}: a running etcd holds files that are not in its data dir, and stopping "
        f"it could lose them: save them first (requorum survey says how), and stop it yourself"
    )


def v2_keys(survey: Survey) -> str:
    """How many keys of the v2 API there are, by the member that shows most; empty where there are none."""
    most = max(
        (member.leftovers for member in survey.members if member.leftovers),
        key=lambda around: around.v2_keys,
        default=None,
    )
    if most is None or not most.v2_keys:
        return ""
    some = ", ".join(most.v2_some)
    what = f"1 key of the v2 API ({some})" if most.v2_keys == 1 else f"{most.v2_keys} keys of the v2 API ({some}"
    return what if most.v2_keys == 1 else what + (", …)" if most.v2_keys > len(most.v2_some) else ")")


def v2_refusal(survey: Survey) -> tuple[str, str]:
    """Why a rebuild is refused unless its source is named, and the hint; both empty where no v2 key is in use."""
    keys = v2_keys(survey)
    if not keys:
        return "", ""
    return (
        f"a rebuild would drop {keys}: {_V2}",
        "copy out what still needs them first (etcdctl of 3.4, ETCDCTL_API=2); --source ID rebuilds without them",
    )
