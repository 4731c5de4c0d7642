"""One case of the campaign: a past and damage on copies of a killed cluster, requorum's words, and the judge's.

``words``: surveyed, and what the verdict says is done on copies: started there, or built and read. ``full``: recovered on
the members themselves. ``living``: the members run while they are surveyed and checked. ``halfway``: a recovery was
killed on its way; what is said then, and what comes of going on with it, or of taking it back.
"""

import shutil
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from random import Random
from typing import Any, Literal

from requorum.etcdfiles.mvcc import dbfile
from requorum.rehearsal import cluster, damage, wreck
from requorum.rehearsal.cluster import Member
from requorum.rehearsal.damage import NotApplicable
from requorum.rehearsal.gateway import Gateway, RequestFailed
from requorum.rehearsal.load import Operation
from tests.damage import bits, cases, judge, pasts, rawdisk, said
from tests.damage.cases import Killed
from tests.damage.judge import Found, Lie, Served
from tests.damage.said import Claim, Ended
from tests.damage.stage import Stage, leads, serves

Mode = Literal["words", "full", "living", "halfway"]
DAMAGE = {**damage.ALL, **bits.ALL}
UP_SECONDS = 25.0
FORGETS = ("3.5.0", "3.5.1", "3.5.2")
"""Versions of etcd that may write an index to their db before what was applied at it (etcd#13766)."""
EARLY = ("3.5.1",)
"""Versions in which a cluster of one may acknowledge what is not in its log yet (etcd#14370); a warning says so."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Drawn:
    """What is done in a case: pasts in order, then damage by member."""

    mode: Mode
    pasts: tuple[str, ...]
    damage: Mapping[str, tuple[str, ...]]

    def text(self) -> str:
        """In one line."""
        parts = [*self.pasts, *(f"{name}: {' + '.join(some)}" for name, some in self.damage.items())]
        return f"[{self.mode}] " + ("; ".join(parts) or "a power cut")


@dataclass
class Outcome:
    """What came of a case. ``needless``: a careful expert would have recovered, and why not is said."""

    claims: int = 0
    lies: list[Lie] = field(default_factory=list)
    needless: list[str] = field(default_factory=list)
    overstated: str = ""
    changed: list[str] = field(default_factory=list)
    majority_untouched: bool = False
    recovered: bool = False
    refused: str = ""
    unknowable: bool = False
    dead_ends: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    verdicts: list[str] = field(default_factory=list)


def damaged(stage: Stage, wanted: Mapping[str, Sequence[str]]) -> None:
    """Damage members by name, and note what is touched; raises Missed."""
    for member in stage.members:
        for name in wanted.get(member.name, ()):
            if name == "none":
                continue
            number = bits.nth(name)
            try:
                if number is not None:
                    bits.the_nth_of_the_meta_bucket(member.data_dir, number)
                else:
                    DAMAGE[name](member.data_dir, stage.rng)
            except (NotApplicable, OSError, ValueError, IndexError, AssertionError) as err:
                raise NotApplicable(f"{name}: {err}") from err
            except Exception as err:  # a reader of etcd's files that cannot read what an earlier damage left
                if type(err).__module__.startswith("requorum.etcdfiles"):
                    raise NotApplicable(f"{name}: {err}") from err
                raise
            for other in stage.members:
                if other.data_dir.resolve() == member.data_dir.resolve():  # two may be led to one disk
                    _note(stage, other, name)


def _note(stage: Stage, member: Member, name: str) -> None:
    log = name in damage.WAL or name in bits.LOG or name == "disk gone"
    stage.touch(member, log=log, db=not log or name == "disk gone")
    if name in bits.DB or name == "value flipped":
        stage.flipped.add(member.name)
    if name in cases.SILENT:
        stage.forgetful.add(member.name)
        stage.cut.add(member.name)
    elif log:
        stage.hurt.add(member.name)


def play(killed: Killed, drawn: Drawn, rng: Random, work: Path) -> Outcome:
    """One case; raises Missed where there is nothing to damage."""
    members = cases.copied(killed, work)
    stage = Stage(killed, work, members, rng, lives_on=drawn.mode == "living")
    try:
        _inventory(stage)
        stage.operators_call = _apart(killed)
        for past in drawn.pasts:
            try:
                pasts.ALL[past][1](stage)
            except OSError as err:
                if err.errno is not None:
                    raise
                raise NotApplicable(f"{past}: {err}") from err  # shutil, of a dir that an earlier past made a link
        damaged(stage, drawn.damage)
        stage.one_bit = any(bits.nth(name) is not None for some in drawn.damage.values() for name in some)
        out = Outcome(majority_untouched=stage.majority_untouched, notes=stage.notes)
        if drawn.mode == "living":
            _living(stage, out)
        elif drawn.mode == "halfway":
            _halfway(stage, out)
        else:
            _dead(stage, out, full=drawn.mode == "full")
            if stage.named(out.refused):  # the operator does what is said, and types the command again
                for config, text in stage.to_take_out.items():
                    config.write_text(text)
                stage.to_take_out.clear()
                _dead(stage, out, full=drawn.mode == "full")
        return out
    finally:
        stage.end(stage.running)
        cluster.kill_processes_under(work)


@cache
def _apart(killed: Killed) -> str:
    """Whether etcd itself left these members with different data (etcd#13766), before anything was done to them: at one index
    they are at different revisions, or one revision is not the same in all. Nobody can say then that there is a right one to
    recover from."""
    places: dict[int, int] = {}
    dbs = [
        member.data_dir / "member/snap/db" for member in killed.members if (member.data_dir / "member/snap/db").exists()
    ]
    facts = [dbfile.read_facts(str(path)) for path in dbs]
    for fact in facts:
        if places.setdefault(fact.consistent_index, fact.revision) != fact.revision:
            return f"etcd left its members apart at entry {fact.consistent_index}"
    first = max((fact.compact_revision for fact in facts), default=0)
    last = min((fact.revision for fact in facts), default=0)
    written: dict[tuple[int, int], rawdisk.Kept] = {}
    held = [
        {(record.revision, record.sub): record for record in rawdisk.read_keys(db) if first < record.revision <= last}
        for db in dbs
    ]
    for each in held:
        for place, record in each.items():
            if written.setdefault(place, record) != record or any(place not in other for other in held):
                return f"etcd left its members apart at revision {place[0]}"
    return _serve_apart(killed) if killed.etcd_dir.name.split("-")[1] in FORGETS else ""


def _serve_apart(killed: Killed) -> str:
    """The same, of copies that are started: an index that ran ahead of its data skips entries when etcd reads its log again."""
    root = Path(tempfile.mkdtemp(prefix="requorum-apart-"))
    voters = [
        member for member in cases.copied(killed, root) if member.name in killed.voters and member.name in killed.names
    ]
    running = cluster.start(voters, killed.etcd_dir)
    try:
        end, stands = time.monotonic() + UP_SECONDS, dict[str, tuple[int, object]]()
        while time.monotonic() < end:
            time.sleep(0.2)
            try:
                revisions = {member.name: judge.from_url(member.name, member.client_url).revision for member in voters}
                lowest = min(
                    revisions.values()
                )  # who has skipped its last entries is behind for good, and hashes alike
                stands = {member.name: (revisions[member.name], _hash(member.client_url, lowest)) for member in voters}
            except RequestFailed:
                continue
            end = min(end, time.monotonic() + 3)  # by then each has read its log again
        return f"etcd left its members apart: {stands}" if len(set(stands.values())) > 1 else ""
    finally:
        cluster.kill_at_once(running)
        shutil.rmtree(root, ignore_errors=True)


def _hash(url: str, revision: int) -> object:
    gateway = Gateway(url)
    try:
        return gateway.call("/v3/maintenance/hash", {"revision": revision})["hash"]
    finally:
        gateway.close()


def _inventory(stage: Stage) -> None:
    lines = ["schema: requorum/Inventory/v1", "cluster: case", f"tools: {stage.killed.etcd_dir}", "hosts:"]
    lines += [
        f"  {member.name}:\n    roles: [etcd]\n    etcd: {{deployment: process, config: {member.config}}}"
        for member in stage.members
    ]
    (stage.root / "inventory.yaml").write_text("\n".join(lines) + "\n")


def _say(stage: Stage, *words: str | Path) -> Ended:
    return said.run(words, stage.root / "state", stage.root / "requorum.log")


def _given(stage: Stage) -> list[str]:
    out = ["-i", str(stage.root / "inventory.yaml")]
    for path in stage.snapshots:
        out += ["--snapshot", str(path)]
    return out


# -- the truth ----------------------------------------------------------------------------------------------------------


def truth_of(stage: Stage, folders: Sequence[Path], *, looks_inside: bool = False) -> dict[str, Any]:
    """What the disks in these folders show, before anything is asked of requorum. ``looks_inside``: a member's folder is found
    under another name, too."""
    shown: set[str] = set()
    for folder in folders:
        shown |= rawdisk.values_in_logs(folder)
    disks = {member.name: rawdisk.read_disk(member.data_dir) for member in stage.voters}
    for disk in disks.values():
        shown |= disk.values
    for snapshot in stage.snapshots:
        shown |= rawdisk.db_values(snapshot)
    forgotten = bool(stage.forgetful) and not stage.majority_of_logs
    learners = [member for member in stage.members if member.name in stage.killed.learners]
    known = {**disks, **{member.name: rawdisk.read_disk(member.data_dir) for member in learners}}
    contradiction = refuted(stage, disks, {name: disk.commit for name, disk in known.items()})
    if contradiction:
        note = f"the disks contradict each other: {contradiction}"
        stage.notes += [] if note in stage.notes else [note]
    # Where a majority of the logs is as the crash left it a proof may be called one: its witnesses may be just those.
    return {
        "shown": frozenset(shown),
        "forgotten": forgotten,
        "fork_forgotten": bool(stage.forced & stage.cut or (stage.forced and stage.killed.version in EARLY)),
        "refuted": "" if (stage.majority_of_folders if looks_inside else stage.majority_of_logs) else contradiction,
        "doubtful": bool(
            contradiction or stage.apart or _apart(stage.killed) or stage.forced & (stage.hurt | stage.cut)
        ),
    }


def refuted(stage: Stage, disks: Mapping[str, rawdisk.Disk], commits: Mapping[str, int]) -> str:
    """Why some committed index cannot have been held by a majority of the logs as they are; empty where it may have. A log that
    was begun anew does not hold it, whatever it held before; one whose member was forced to be alone may have, and shows that it
    threw something away."""
    known = {name: commit for name, commit in commits.items() if name not in stage.foreign}
    committed = max(known.values(), default=0)
    short = [
        name
        for name, disk in disks.items()
        if disk.member_id and disk.last_index < committed and not disk.damaged
        if (name not in stage.hurt or name in stage.forgetful) and name not in stage.forced
    ]
    short = [name for name in short if disks[name].last_index or name in stage.foreign]
    # A disk that lies in two members' places is one member's: what the other's held, nothing tells.
    whole = {disk.member_id for name, disk in disks.items() if name not in short and disk.last_index >= committed}
    short = [*{disks[name].member_id: name for name in short if disks[name].member_id not in whole}.values()]
    if len(stage.killed.voters) - len(short) >= stage.majority:
        return ""
    who = max(known, key=lambda name: known[name])
    return f"{who} knows entry {committed} to be committed, and {', '.join(short)} end before it"


def _blind(stage: Stage) -> bool:
    """Whether no db is left whose records could be compared with those of one in which bits were flipped."""
    return bool(stage.flipped) and sum(member.name not in stage.db_touched for member in stage.with_disk) < 2


def _found(stage: Stage, truth: Mapping[str, Any], served: Sequence[Served], **more: Any) -> Found:
    operations: list[Operation] = [*stage.killed.operations, *stage.forked]
    lost, wrong = judge.compare(operations, served) if served else ((), ())
    blind = _blind(stage)
    changed = judge.altered(lost, served) if blind else ()
    if _apart(stage.killed) or stage.apart:
        wrong = ()  # whatever is served, some client was told otherwise
        moved = {*judge.renumbered(lost, served)}
        lost = tuple(operation for operation in lost if operation not in moved)
    return Found(
        lost=tuple(operation for operation in lost if operation not in changed),
        altered=changed,
        wrong=wrong,
        revisions={one.where: one.revision for one in served},
        blind=blind,
        **truth,
        **more,
    )


def _hold(out: Outcome, claims: Sequence[Claim], findings: Found) -> None:
    for claim in claims:
        out.claims += 1
        lie = judge.hold(claim, findings)
        if lie is not None and lie not in out.lies:
            out.lies.append(lie)
        if claim.kind == "loss" and not findings.down:
            if claim.at_most > 0 and not findings.lost:
                out.overstated = claim.text
            doubted = not claim.proven or claim.at_most < 0
            if out.majority_untouched and doubted and not findings.lost and not findings.doubtful:
                out.needless.append(f"doubt: {claim.by}: {claim.text}")
    out.unknowable |= bool(findings.lost) and findings.excused()


# -- dead members -------------------------------------------------------------------------------------------------------


def _dead(stage: Stage, out: Outcome, *, full: bool) -> None:
    before = {member.name: wreck.fingerprint(member.data_dir) for member in stage.members}
    truth = truth_of(stage, [member.directory for member in stage.members])
    survey = _say(stage, "survey", *_given(stage), "--verify", "-o", "json")
    verdict = survey.json.get("verdict", {})
    if survey.code not in (0, 3) or not verdict:
        _crashed(stage, out, survey)
        return
    out.verdicts.append(f"{verdict['kind']}: {verdict['summary']}")
    claims = said.of_verdict("survey", verdict)
    _changed(stage, out, before)
    if full:
        _recover(stage, out, verdict, claims, truth, before)
        return
    kind = verdict["kind"]
    if kind == "start as is" and not verdict.get("refusal"):
        _hold(out, claims, _started(stage, verdict["start"], truth))
        out.recovered = True
        if stage.rng.random() < 0.25:
            _rebuild(stage, out, verdict, [], truth)
    elif kind == "rebuild" and not verdict.get("refusal"):
        _rebuild(stage, out, verdict, claims, truth)
    else:
        _hold(out, claims, _found(stage, truth, [], usable=_usable(stage)))
        _refused(stage, out, verdict.get("refusal") or f"{kind}: {verdict['summary']}", verdict)
        if verdict.get("sources") and not verdict.get("refusal"):  # the operator decides
            chosen = stage.rng.choice(verdict["sources"])["id"]
            _rebuild(stage, out, verdict, [], truth, chosen)
    _changed(stage, out, before)


def _crashed(stage: Stage, out: Outcome, ended: Ended) -> None:
    out.refused = f"{ended.words[0]} exit {ended.code}: {ended.message}"
    if ended.code == 70:
        out.lies.append(Lie(kind="bug", claim=f"{ended.words[0]} ended with 70", evidence=ended.message))
    _refused(stage, out, out.refused, {})


def _usable(stage: Stage) -> str:
    whole = [member.name for member in stage.with_disk if member.name not in stage.touched]
    return f"the disks of {', '.join(whole)} are as the crash left them" if whole else ""


def _refused(stage: Stage, out: Outcome, why: str, verdict: Mapping[str, Any]) -> None:
    """Nothing was recovered: whether a careful expert would have."""
    out.refused = why
    if stage.operators_call or stage.named(why) or "share a data dir" in why:  # only the operator can give one another
        return
    if out.majority_untouched:
        out.needless.append(f"refused: {why}")
    elif _usable(stage) and not stage.foreign and not verdict.get("tie"):
        others = [member.name for member in stage.with_disk if member.name in stage.touched]
        if not any(name in stage.forgetful for name in others):
            out.needless.append(f"refused though a whole disk is left: {why}")


def _changed(stage: Stage, out: Outcome, before: Mapping[str, wreck.Fingerprint]) -> None:
    for member in stage.members:
        if wreck.fingerprint(member.data_dir) != before[member.name] and member.name not in out.changed:
            out.changed.append(member.name)


def _started(stage: Stage, start: Mapping[str, Any], truth: Mapping[str, Any]) -> Found:
    """What comes of starting the members that the verdict names. Where every bit of a disk is tried, the others need not be
    started again and again."""
    names = (*start["members"], *start.get("first", ()))
    if not stage.one_bit or stage.touched & {*names}:
        return _started_here(stage, start, truth)
    place = stage.killed.root, names
    if place not in _KNOWN:
        _KNOWN[place] = _started_here(stage, start, truth)
    return replace(_KNOWN[place], **truth)


_KNOWN: dict[tuple[Path, tuple[str, ...]], Found] = {}
"""What came of it where disks were started that nothing was done to."""


def _started_here(stage: Stage, start: Mapping[str, Any], truth: Mapping[str, Any]) -> Found:
    """Start copies of the members that the verdict names, as it says, with their own configuration, and read each."""
    root = stage.root / "started"
    named = {member.name: member for member in stage.members}
    named |= {_configured_name(member): member for member in stage.members}
    copies: dict[str, Member] = {}
    for name in start["members"]:
        member = named[name]
        (root / member.name).mkdir(parents=True)
        subprocess.run(
            ["cp", "-aL", "--sparse=always", member.data_dir, root / member.name / "data"], check=True, timeout=120
        )
        copy = Member(
            name=member.name, directory=root / member.name, peer_url=member.peer_url, client_url=member.client_url
        )
        copy.config.write_text(member.config.read_text().replace(str(member.directory), str(copy.directory)))
        copies[name] = copy
    first = [copies[name] for name in start.get("first") or start["members"]]
    rest = [copy for copy in copies.values() if copy not in first]
    running = stage.boot(first, UP_SECONDS)
    try:
        if not any(serves(other) for other in first):
            return _down(stage, truth, first, "")
        for member in rest:
            _tell_address(stage, first[0], member)
        running += stage.boot(rest, UP_SECONDS)
        return _read(stage, truth, [*copies.values()])
    finally:
        stage.end(running)


def _tell_address(stage: Stage, speaker: Member, moved: Member) -> None:
    """What the plan does where a member does not join whose peer URL is another than the cluster knows."""
    argv = [str(stage.killed.etcd_dir / "etcdctl"), f"--endpoints={speaker.client_url}", "member"]
    env = {"ETCDCTL_API": "3"}
    listed = subprocess.run([*argv, "list"], capture_output=True, text=True, timeout=20, check=False, env=env).stdout
    for line in listed.splitlines():
        number, _, name, urls, *_ = line.split(", ")
        if name == _configured_name(moved) and urls != moved.peer_url:
            words = ["update", number, f"--peer-urls={moved.peer_url}"]
            subprocess.run([*argv, *words], capture_output=True, timeout=20, check=False, env=env)


def _configured_name(member: Member) -> str:
    for line in member.config.read_text().splitlines():
        if line.startswith("name: "):
            return line.removeprefix("name: ")
    return member.name


def _read(stage: Stage, truth: Mapping[str, Any], members: Sequence[Member], **more: Any) -> Found:
    """What members serve, once they stand at one revision; ``down`` where one of them serves nothing."""
    voters = [member for member in members if member.name not in stage.killed.learners]
    end = time.monotonic() + 3
    while True:
        try:
            served = [judge.from_url(member.name, member.client_url) for member in voters]
        except RequestFailed as err:
            return _down(stage, truth, voters, str(err))
        if len({one.revision for one in served}) < 2 or time.monotonic() > end:
            return _found(stage, truth, served, **more)
        time.sleep(0.1)


def _down(stage: Stage, truth: Mapping[str, Any], members: Sequence[Member], said_of_it: str) -> Found:
    who = [member for member in members if not leads(member)]
    log = "; ".join(f"{member.name}: {_last_words(member)}" for member in who)
    if "address already in use" in log:
        raise NotApplicable("somebody else has the port")
    names = ", ".join(member.name for member in who) or "a member"
    return _found(stage, truth, [], down=f"not served by {names}: {said_of_it} {log}"[:700])


def _last_words(member: Member) -> str:
    log = member.directory / "etcd.log"
    lines = log.read_text(errors="replace").splitlines() if log.exists() else []
    for mark in ("panic: ", '"fatal"', '"panic"', '"error"'):
        loud = [line for line in lines if mark in line]
        if loud:
            return loud[-1][:250]
    return lines[-1][:250] if lines else ""


def _rebuild(
    stage: Stage,
    out: Outcome,
    verdict: Mapping[str, Any],
    claims: Sequence[Claim],
    truth: Mapping[str, Any],
    chosen: str = "",
) -> None:
    """Build what the data dirs hold (``chosen``: the source that the operator names), and read the snapshot that came out."""
    target = stage.root / "built.db"
    more = [word for path in stage.snapshots for word in ("--snapshot", str(path))]
    dirs = [member.data_dir for member in stage.with_disk if any(member.data_dir.iterdir())]
    words: list[str | Path] = ["rebuild", *dirs, "-o", target, *more]
    if chosen:
        words += ["--source", chosen]
    ended = _say(stage, *words, "--etcd-dir", stage.killed.etcd_dir, "--format", "json")
    if ended.code not in (0, 3) or not target.exists():
        if ended.code == 70:
            _crashed(stage, out, ended)
        elif chosen and ended.code != 2:  # 2: by the dirs alone it has another name
            out.dead_ends.append(f"rebuild --source {chosen!r} exit {ended.code}: {ended.message}")
        elif claims:
            _refused(stage, out, f"rebuild exit {ended.code}: {ended.message}", verdict)
        return
    out.recovered = True
    try:
        served = [judge.from_db("the snapshot", target)]
    except rawdisk.Unreadable as err:
        out.lies.append(Lie(kind="wrong data", claim="rebuild ended with 0", evidence=f"the snapshot: {err}"))
        return
    told = said.of_rebuild(ended)
    by_hand = truth_of(stage, dirs, looks_inside=True)
    _hold(out, told, _found(stage, by_hand, served))
    best = str((ended.json.get("source") or {}).get("id", ""))
    _hold(out, [claim for claim in claims if best in claim.about], _found(stage, truth, served))


def _recover(
    stage: Stage,
    out: Outcome,
    verdict: Mapping[str, Any],
    claims: Sequence[Claim],
    truth: Mapping[str, Any],
    before: Mapping[str, wreck.Fingerprint],
) -> None:
    """Recover on the members themselves, and read what they serve."""
    ended = _say(stage, "recover", *_given(stage), "--yes", "--confirm", str(verdict.get("cluster", "")), "-o", "json")
    _held_to_recovery(stage, out, verdict, ended, claims, truth)
    if ended.code in (0, 3):
        _kept_aside(stage, out, ended, before)


def _held_to_recovery(
    stage: Stage,
    out: Outcome,
    verdict: Mapping[str, Any],
    ended: Ended,
    claims: Sequence[Claim],
    truth: Mapping[str, Any],
) -> None:
    """What a recovery claims, against what the members serve."""
    if ended.code not in (0, 3):
        if ended.code == 70:
            _crashed(stage, out, ended)
        else:
            _refused(stage, out, f"{ended.words[0]} exit {ended.code}: {ended.message}", verdict)
        return
    out.recovered = True
    proof = ended.json.get("proof") or {}
    names = {row["member"] for row in proof.get("rows", ())}
    members = [member for member in stage.members if member.name in names or _configured_name(member) in names]
    findings = _read(stage, truth, members)
    same = [claim for claim in claims if claim.kind != "loss" or _same_source(claim, ended)]
    _hold(out, [*said.of_recovery(ended, verdict), *same], findings)


def _kept_aside(stage: Stage, out: Outcome, ended: Ended, before: Mapping[str, wreck.Fingerprint]) -> None:
    """Whether what was set aside is what lay there."""
    run = str(ended.json.get("run", ""))
    for member in stage.members:
        real = member.data_dir.resolve()
        kept = (
            real.with_name(f"{real.name}.requorum")
            / run
            / ("old" if ended.json.get("verdict") == "rebuild" else "copy")
        )
        inside = (*member.data_dir.glob("member*"), *member.data_dir.glob("member*/*"))
        links = any(path.is_symlink() for path in (member.data_dir, *inside))  # what it leads to is kept where it lies
        if kept.exists() and not links and wreck.fingerprint(kept) != before[member.name]:
            out.changed.append(member.name)


def _same_source(claim: Claim, ended: Ended) -> bool:
    return (str(ended.json.get("source") or "") or "start") in claim.about


# -- a recovery that was killed ------------------------------------------------------------------------------------------

STEPS = ("fence", "build source", "copy aside", "restore beside", "set aside", "move in", "configure", "start", "prove")
"""What a recovery may be killed at, by the kind of the step in its journal."""


def _halfway(stage: Stage, out: Outcome) -> None:
    """Kill a recovery on its way; look at what is said, then go on with it or take it back."""
    before = {member.name: wreck.fingerprint(member.data_dir) for member in stage.members}
    truth = truth_of(stage, [member.directory for member in stage.members])
    survey = _say(stage, "survey", *_given(stage), "--verify", "-o", "json")
    verdict = survey.json.get("verdict", {})
    if verdict.get("kind") not in ("rebuild", "start as is") or verdict.get("refusal"):
        raise NotApplicable("nothing that a recovery would begin with")
    word = ["--yes", "--confirm", str(verdict["cluster"]), "-o", "json"]
    state, log = stage.root / "state", stage.root / "requorum.log"
    step = stage.rng.choice(STEPS).replace(" ", "-")
    began = said.run(["recover", *_given(stage), *word], state, log, killed_at=step)
    if began.code != -9:
        raise NotApplicable(f"it did not come to {step}")
    stage.notes.append(f"killed at {step}")
    if stage.rng.random() < 0.5:  # everything was switched off, too
        cluster.kill_processes_under(stage.root)
        stage.notes.append("everything went down")
    run = next(iter((state / "runs").iterdir())).name
    kept = f"run {run} is half done, and everything that it set aside is there"
    again = _say(stage, "survey", *_given(stage), "--verify", "-o", "json")
    if again.code == 70:
        _crashed(stage, out, again)
    claims = [claim for claim in said.of_verdict("survey", again.json.get("verdict", {})) if claim.kind == "nothing"]
    _hold(out, claims, _found(stage, truth, [], usable=kept))
    out.verdicts.append(f"{again.json.get('verdict', {}).get('kind')}: {again.json.get('verdict', {}).get('summary')}")
    if stage.rng.random() < 0.6:
        _held_to_recovery(stage, out, verdict, _say(stage, "resume", run, *word), [], truth)
        return
    ended = _say(stage, "rollback", run, *word)
    if ended.code not in (0, 3):
        out.dead_ends.append(f"rollback exit {ended.code}: {ended.message}")
        return
    cluster.kill_processes_under(stage.root)
    out.recovered = True
    if not any(member.data_dir.is_symlink() for member in stage.members):
        _changed(stage, out, before)


# -- living members -----------------------------------------------------------------------------------------------------


def _living(stage: Stage, out: Outcome) -> None:
    """Survey, check and plan while members run, and hold what is said against what they serve."""
    truth = truth_of(stage, [member.directory for member in stage.members])
    led = _settled(stage)
    survey = _say(stage, "survey", *_given(stage), "--verify", "-o", "json")
    check = _say(stage, "check", *_given(stage), "-o", "json")
    plan = _say(stage, "plan", *_given(stage), "-o", "json")
    for ended in (survey, check, plan):
        if ended.code == 70:
            _crashed(stage, out, ended)
    verdict = survey.json.get("verdict", {})
    out.verdicts.append(
        f"{verdict.get('kind')}: {verdict.get('summary')}; check exit {check.code}: {check.json.get('summary')}"
    )
    still = [member for member in stage.members if member.name in stage.killed.voters and leads(member)]
    steady = [member.name for member in still] == led
    majority = len(still) >= stage.majority
    claims = [*said.of_verdict("survey", verdict), *said.of_check(check), *said.of_plan(plan)]
    claims = [claim for claim in claims if claim.kind in ("healthy", "replace", "no quorum")]
    if not steady:
        raise NotApplicable("leaders came and went")
    if majority:
        findings = _read(stage, truth, still, leads=True)
        _hold(out, claims, findings)
        well = not (findings.lost or findings.wrong or findings.down or findings.doubtful)
        if well and out.majority_untouched and verdict.get("kind") not in ("healthy", "replace members"):
            out.needless.append(f"living: {verdict.get('kind')}: {verdict.get('summary')}")
    else:
        down = (
            f"only {', '.join(member.name for member in still) or 'nobody'} of {len(stage.killed.voters)} has a leader"
        )
        _hold(out, [claim for claim in claims if claim.kind != "no quorum"], _found(stage, truth, [], down=down))
    out.recovered = True


def _settled(stage: Stage) -> list[str]:
    """The voters that know a leader, once they have been the same for a second."""
    seen: list[list[str]] = []
    for _ in range(30):
        seen.append([member.name for member in stage.members if member.name in stage.killed.voters and leads(member)])
        if len(seen) > 4 and all(answer == seen[-1] for answer in seen[-5:]):
            break
        time.sleep(0.25)
    return seen[-1]


def cleared(work: Path) -> None:
    """Remove what a case left behind."""
    shutil.rmtree(work, ignore_errors=True)
