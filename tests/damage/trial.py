"""Run one campaign case: apply pasts and damage to a copy of a killed cluster, run requorum, and check its claims.

The modes are:

- ``words``: survey the disks, then test the verdict by starting copies of them or by building a snapshot
- ``full``: recover the members in place
- ``living``: run survey, check and plan while the members are running
- ``halfway``: kill a recovery partway through, survey again, then resume or roll back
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
from tests.damage import bits, cases, cli_claims, judge, pasts, rawdisk
from tests.damage.cases import Killed
from tests.damage.cli_claims import Claim, CommandResult
from tests.damage.judge import FalseClaim, GroundTruth, StoreContents
from tests.damage.stage import Stage, has_leader, is_serving

Mode = Literal["words", "full", "living", "halfway"]
DAMAGE = {**damage.ALL, **bits.ALL}
UP_SECONDS = 25.0
INDEX_AHEAD_VERSIONS = ("3.5.0", "3.5.1", "3.5.2")
"""etcd versions that may save the consistent index before the data applied at that index (etcd#13766)."""
EARLY_ACK_VERSIONS = ("3.5.1",)
"""etcd versions in which a single-member cluster may acknowledge a write before it is in the WAL (etcd#14370)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CaseSpec:
    """The definition of a case. Its pasts are applied in order, followed by each member's damage."""

    mode: Mode
    pasts: tuple[str, ...]
    damage: Mapping[str, tuple[str, ...]]

    def text(self) -> str:
        """Describe the case in one line."""
        parts = [*self.pasts, *(f"{name}: {' + '.join(kinds)}" for name, kinds in self.damage.items())]
        return f"[{self.mode}] " + ("; ".join(parts) or "a power cut")


@dataclass
class Outcome:
    """The result of a case. ``needless`` lists the refusals and doubts that a careful expert would not have had."""

    claims: int = 0
    lies: list[FalseClaim] = field(default_factory=list)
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


def apply_damage(stage: Stage, wanted: Mapping[str, Sequence[str]]) -> None:
    """Apply and record the damage listed for each member. Raise NotApplicable if any of it does not apply."""
    for member in stage.members:
        for name in wanted.get(member.name, ()):
            if name == "none":
                continue
            number = bits.meta_bit_number(name)
            try:
                if number is not None:
                    bits.flip_meta_bit(member.data_dir, number)
                else:
                    DAMAGE[name](member.data_dir, stage.rng)
            except (NotApplicable, OSError, ValueError, IndexError, AssertionError) as err:
                raise NotApplicable(f"{name}: {err}") from err
            except Exception as err:  # earlier damage may have made the file unparsable
                if type(err).__module__.startswith("requorum.etcdfiles"):
                    raise NotApplicable(f"{name}: {err}") from err
                raise
            for other in stage.members:
                if other.data_dir.resolve() == member.data_dir.resolve():  # two members may share a data dir
                    _record_damage(stage, other, name)


def _record_damage(stage: Stage, member: Member, name: str) -> None:
    wal_damaged = name in damage.WAL or name in bits.WAL or name == "disk gone"
    stage.touch(member, wal=wal_damaged, db=not wal_damaged or name == "disk gone")
    if name in bits.DB or name == "value flipped":
        stage.flipped.add(member.name)
    if name in cases.SILENT_DAMAGE:
        stage.lost_tail.add(member.name)
        stage.cut.add(member.name)
    elif wal_damaged:
        stage.unreadable.add(member.name)


def run_case(killed: Killed, drawn: CaseSpec, rng: Random, work: Path) -> Outcome:
    """Run one case. Raise NotApplicable if it is not possible on this cluster."""
    members = cases.copy_cluster(killed, work)
    stage = Stage(killed, work, members, rng, keep_running=drawn.mode == "living")
    try:
        _write_inventory(stage)
        stage.needs_operator = _prior_divergence(killed)
        for past in drawn.pasts:
            try:
                pasts.ALL[past][1](stage)
            except OSError as err:
                if err.errno is not None:
                    raise
                raise NotApplicable(f"{past}: {err}") from err  # shutil rejects a symlink made by an earlier past
        apply_damage(stage, drawn.damage)
        stage.one_bit = any(bits.meta_bit_number(name) is not None for kinds in drawn.damage.values() for name in kinds)
        outcome = Outcome(majority_untouched=stage.majority_untouched, notes=stage.notes)
        if drawn.mode == "living":
            _run_live_case(stage, outcome)
        elif drawn.mode == "halfway":
            _run_interrupted_case(stage, outcome)
        else:
            _run_stopped_case(stage, outcome, full=drawn.mode == "full")
            if stage.names_hazard(outcome.refused):  # follow the hint: remove the setting and rerun
                for config, text in stage.safe_configs.items():
                    config.write_text(text)
                stage.safe_configs.clear()
                _run_stopped_case(stage, outcome, full=drawn.mode == "full")
        return outcome
    finally:
        stage.end(stage.running)
        cluster.kill_processes_under(work)


@cache
def _prior_divergence(killed: Killed) -> str:
    """Describe how etcd itself let the members diverge before any damage (etcd#13766), or return an empty string.

    Diverged members have different revisions at the same index, or different records at the same revision. No member is
    then clearly the correct source.
    """
    revision_at: dict[int, int] = {}
    dbs = [
        member.data_dir / "member/snap/db" for member in killed.members if (member.data_dir / "member/snap/db").exists()
    ]
    facts = [dbfile.read_facts(str(path)) for path in dbs]
    for fact in facts:
        if revision_at.setdefault(fact.consistent_index, fact.revision) != fact.revision:
            return f"the members had already diverged at entry {fact.consistent_index}"
    first = max((fact.compact_revision for fact in facts), default=0)
    last = min((fact.revision for fact in facts), default=0)
    written: dict[tuple[int, int], rawdisk.KeyRecord] = {}
    records_by_db = [
        {(record.revision, record.sub): record for record in rawdisk.read_keys(db) if first < record.revision <= last}
        for db in dbs
    ]
    for records in records_by_db:
        for revision, record in records.items():
            if written.setdefault(revision, record) != record or any(revision not in other for other in records_by_db):
                return f"the members had already diverged at revision {revision[0]}"
    return _divergence_after_start(killed) if killed.etcd_dir.name.split("-")[1] in INDEX_AHEAD_VERSIONS else ""


def _divergence_after_start(killed: Killed) -> str:
    """Start copies of the voters, and describe any divergence that appears.

    If the consistent index is ahead of the data, etcd skips entries when it replays the WAL.
    """
    root = Path(tempfile.mkdtemp(prefix="requorum-apart-"))
    voters = [
        member
        for member in cases.copy_cluster(killed, root)
        if member.name in killed.voters and member.name in killed.names
    ]
    running = cluster.start(voters, killed.etcd_dir)
    try:
        deadline, states = time.monotonic() + UP_SECONDS, dict[str, tuple[int, object]]()
        while time.monotonic() < deadline:
            time.sleep(0.2)
            try:
                revisions = {member.name: judge.from_url(member.name, member.client_url).revision for member in voters}
                # Compare revisions too: a member that skipped its last entries lags forever, but has the same hash.
                lowest = min(revisions.values())
                states = {member.name: (revisions[member.name], _hash(member.client_url, lowest)) for member in voters}
            except RequestFailed:
                continue
            deadline = min(deadline, time.monotonic() + 3)  # long enough for every member to replay its WAL
        return f"the members diverge when they are restarted: {states}" if len(set(states.values())) > 1 else ""
    finally:
        cluster.kill_at_once(running)
        shutil.rmtree(root, ignore_errors=True)


def _hash(url: str, revision: int) -> object:
    gateway = Gateway(url)
    try:
        return gateway.call("/v3/maintenance/hash", {"revision": revision})["hash"]
    finally:
        gateway.close()


def _write_inventory(stage: Stage) -> None:
    lines = ["schema: requorum/Inventory/v1", "cluster: case", f"tools: {stage.killed.etcd_dir}", "hosts:"]
    lines += [
        f"  {member.name}:\n    roles: [etcd]\n    etcd: {{deployment: process, config: {member.config}}}"
        for member in stage.members
    ]
    (stage.root / "inventory.yaml").write_text("\n".join(lines) + "\n")


def _run_requorum(stage: Stage, *words: str | Path) -> CommandResult:
    return cli_claims.run(words, stage.root / "state", stage.root / "requorum.log")


def _input_args(stage: Stage) -> list[str]:
    args = ["-i", str(stage.root / "inventory.yaml")]
    for path in stage.snapshots:
        args += ["--snapshot", str(path)]
    return args


# Ground truth


def read_truth(stage: Stage, directories: Sequence[Path], *, include_renamed: bool = False) -> dict[str, Any]:
    """Read the disks independently of requorum, and return the GroundTruth fields that they determine.

    With ``include_renamed``, a WAL in a renamed ``member`` directory counts as intact.
    """
    shown: set[str] = set()
    for directory in directories:
        shown |= rawdisk.values_in_wals(directory)
    disks = {member.name: rawdisk.read_disk(member.data_dir) for member in stage.voters}
    for disk in disks.values():
        shown |= disk.values
    for snapshot in stage.snapshots:
        shown |= rawdisk.db_values(snapshot)
    forgotten = bool(stage.lost_tail) and not stage.majority_of_wals
    learners = [member for member in stage.members if member.name in stage.killed.learners]
    known = {**disks, **{member.name: rawdisk.read_disk(member.data_dir) for member in learners}}
    contradiction = find_contradiction(stage, disks, {name: disk.commit for name, disk in known.items()})
    if contradiction:
        note = f"the disks contradict each other: {contradiction}"
        stage.notes += [] if note in stage.notes else [note]
    # A contradiction does not refute the proof if a majority of WALs are intact, because the proof may use only those.
    return {
        "shown": frozenset(shown),
        "forgotten": forgotten,
        "fork_forgotten": bool(
            stage.forced & stage.cut or (stage.forced and stage.killed.version in EARLY_ACK_VERSIONS)
        ),
        "refuted": ""
        if (stage.majority_with_renamed if include_renamed else stage.majority_of_wals)
        else contradiction,
        "doubtful": bool(
            contradiction
            or stage.divergence
            or _prior_divergence(stage.killed)
            or stage.forced & (stage.unreadable | stage.cut)
        ),
    }


def find_contradiction(stage: Stage, disks: Mapping[str, rawdisk.Disk], commits: Mapping[str, int]) -> str:
    """Explain why no majority of the current WALs can have held a committed entry, or return an empty string.

    A recreated WAL does not count as holding the entry. A WAL truncated by --force-new-cluster may count, because it
    shows that entries were discarded.
    """
    known = {name: commit for name, commit in commits.items() if name not in stage.foreign}
    committed = max(known.values(), default=0)
    short = [
        name
        for name, disk in disks.items()
        if disk.member_id and disk.last_index < committed and not disk.damaged
        if (name not in stage.unreadable or name in stage.lost_tail) and name not in stage.forced
    ]
    short = [name for name in short if disks[name].last_index or name in stage.foreign]
    # Two copies of one disk count as one member. The contents of the overwritten disk are unknown.
    complete = {disk.member_id for name, disk in disks.items() if name not in short and disk.last_index >= committed}
    short = [*{disks[name].member_id: name for name in short if disks[name].member_id not in complete}.values()]
    if len(stage.killed.voters) - len(short) >= stage.majority:
        return ""
    newest = max(known, key=lambda name: known[name])
    return f"{newest} records entry {committed} as committed, but the WALs of {', '.join(short)} end before it"


def _flip_is_undetectable(stage: Stage) -> bool:
    """Return whether bits were flipped in a db, and fewer than two intact dbs remain to compare it with."""
    return bool(stage.flipped) and sum(member.name not in stage.db_touched for member in stage.with_disk) < 2


def _ground_truth(stage: Stage, truth: Mapping[str, Any], served: Sequence[StoreContents], **more: Any) -> GroundTruth:
    operations: list[Operation] = [*stage.killed.operations, *stage.forked]
    lost, wrong = judge.compare(operations, served) if served else ((), ())
    blind = _flip_is_undetectable(stage)
    changed = judge.altered_writes(lost, served) if blind else ()
    if _prior_divergence(stage.killed) or stage.divergence:
        wrong = ()  # after a divergence, any result contradicts what some client saw
        moved = {*judge.renumbered_writes(lost, served)}
        lost = tuple(operation for operation in lost if operation not in moved)
    return GroundTruth(
        lost=tuple(operation for operation in lost if operation not in changed),
        altered=changed,
        wrong=wrong,
        revisions={contents.where: contents.revision for contents in served},
        blind=blind,
        **truth,
        **more,
    )


def _check_claims(outcome: Outcome, claims: Sequence[Claim], findings: GroundTruth) -> None:
    for claim in claims:
        outcome.claims += 1
        false_claim = judge.check_claim(claim, findings)
        if false_claim is not None and false_claim not in outcome.lies:
            outcome.lies.append(false_claim)
        if claim.kind == "loss" and not findings.down:
            if claim.at_most > 0 and not findings.lost:
                outcome.overstated = claim.text
            doubted = not claim.proven or claim.at_most < 0
            if outcome.majority_untouched and doubted and not findings.lost and not findings.doubtful:
                outcome.needless.append(f"doubt: {claim.by}: {claim.text}")
    outcome.unknowable |= bool(findings.lost) and findings.excused()


# Stopped clusters


def _run_stopped_case(stage: Stage, outcome: Outcome, *, full: bool) -> None:
    before = {member.name: wreck.fingerprint(member.data_dir) for member in stage.members}
    truth = read_truth(stage, [member.directory for member in stage.members])
    survey = _run_requorum(stage, "survey", *_input_args(stage), "--verify", "-o", "json")
    verdict = survey.json.get("verdict", {})
    if survey.code not in (0, 3) or not verdict:
        _record_failure(stage, outcome, survey)
        return
    outcome.verdicts.append(f"{verdict['kind']}: {verdict['summary']}")
    claims = cli_claims.from_verdict("survey", verdict)
    _record_changed_disks(stage, outcome, before)
    if full:
        _recover(stage, outcome, verdict, claims, truth, before)
        return
    kind = verdict["kind"]
    if kind == "start as is" and not verdict.get("refusal"):
        _check_claims(outcome, claims, _start_cached(stage, verdict["start"], truth))
        outcome.recovered = True
        if stage.rng.random() < 0.25:
            _rebuild(stage, outcome, verdict, [], truth)
    elif kind == "rebuild" and not verdict.get("refusal"):
        _rebuild(stage, outcome, verdict, claims, truth)
    else:
        _check_claims(outcome, claims, _ground_truth(stage, truth, [], usable=_describe_intact_disks(stage)))
        _record_refusal(stage, outcome, verdict.get("refusal") or f"{kind}: {verdict['summary']}", verdict)
        if verdict.get("sources") and not verdict.get("refusal"):  # the operator decides
            chosen = stage.rng.choice(verdict["sources"])["id"]
            _rebuild(stage, outcome, verdict, [], truth, chosen)
    _record_changed_disks(stage, outcome, before)


def _record_failure(stage: Stage, outcome: Outcome, result: CommandResult) -> None:
    outcome.refused = f"{result.words[0]} exit {result.code}: {result.message}"
    if result.code == 70:
        outcome.lies.append(FalseClaim(kind="bug", claim=f"{result.words[0]} exited with 70", evidence=result.message))
    _record_refusal(stage, outcome, outcome.refused, {})


def _describe_intact_disks(stage: Stage) -> str:
    intact = [member.name for member in stage.with_disk if member.name not in stage.touched]
    return f"the disks of {', '.join(intact)} are unchanged since the crash" if intact else ""


def _record_refusal(stage: Stage, outcome: Outcome, why: str, verdict: Mapping[str, Any]) -> None:
    """Record a refusal, and mark it as needless if a careful expert would have recovered the cluster."""
    outcome.refused = why
    if (
        stage.needs_operator or stage.names_hazard(why) or "share a data dir" in why
    ):  # only the operator can resolve these
        return
    if outcome.majority_untouched:
        outcome.needless.append(f"refused: {why}")
    elif _describe_intact_disks(stage) and not stage.foreign and not verdict.get("tie"):
        others = [member.name for member in stage.with_disk if member.name in stage.touched]
        if not any(name in stage.lost_tail for name in others):
            outcome.needless.append(f"refused although an intact disk remains: {why}")


def _record_changed_disks(stage: Stage, outcome: Outcome, before: Mapping[str, wreck.Fingerprint]) -> None:
    for member in stage.members:
        if wreck.fingerprint(member.data_dir) != before[member.name] and member.name not in outcome.changed:
            outcome.changed.append(member.name)


def _start_cached(stage: Stage, start: Mapping[str, Any], truth: Mapping[str, Any]) -> GroundTruth:
    """Return the result of starting the verdict's members. With ``--meta-bits``, reuse results for undamaged members."""
    names = (*start["members"], *start.get("first", ()))
    if not stage.one_bit or stage.touched & {*names}:
        return _start_copies(stage, start, truth)
    cache_key = stage.killed.root, names
    if cache_key not in _START_CACHE:
        _START_CACHE[cache_key] = _start_copies(stage, start, truth)
    return replace(_START_CACHE[cache_key], **truth)


_START_CACHE: dict[tuple[Path, tuple[str, ...]], GroundTruth] = {}
"""Cached results of starting undamaged members."""


def _start_copies(stage: Stage, start: Mapping[str, Any], truth: Mapping[str, Any]) -> GroundTruth:
    """Start copies of the members in the order given by the verdict, and read their contents."""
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
        if not any(is_serving(other) for other in first):
            return _outage_truth(stage, truth, first, "")
        for member in rest:
            _update_peer_url(stage, first[0], member)
        running += stage.boot(rest, UP_SECONDS)
        return _read(stage, truth, [*copies.values()])
    finally:
        stage.end(running)


def _update_peer_url(stage: Stage, via: Member, moved: Member) -> None:
    """Update a member's peer URL in the cluster if it has changed, as a real recovery would."""
    argv = [str(stage.killed.etcd_dir / "etcdctl"), f"--endpoints={via.client_url}", "member"]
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


def _read(stage: Stage, truth: Mapping[str, Any], members: Sequence[Member], **more: Any) -> GroundTruth:
    """Read the voters' contents, waiting briefly for equal revisions. Set ``down`` if a voter cannot be read."""
    voters = [member for member in members if member.name not in stage.killed.learners]
    deadline = time.monotonic() + 3
    while True:
        try:
            served = [judge.from_url(member.name, member.client_url) for member in voters]
        except RequestFailed as err:
            return _outage_truth(stage, truth, voters, str(err))
        if len({contents.revision for contents in served}) < 2 or time.monotonic() > deadline:
            return _ground_truth(stage, truth, served, **more)
        time.sleep(0.1)


def _outage_truth(stage: Stage, truth: Mapping[str, Any], members: Sequence[Member], error: str) -> GroundTruth:
    leaderless = [member for member in members if not has_leader(member)]
    log = "; ".join(f"{member.name}: {_last_log_error(member)}" for member in leaderless)
    if "address already in use" in log:
        raise NotApplicable("another process is using the port")
    names = ", ".join(member.name for member in leaderless) or "a member"
    return _ground_truth(stage, truth, [], down=f"not served by {names}: {error} {log}"[:700])


def _last_log_error(member: Member) -> str:
    log = member.directory / "etcd.log"
    lines = log.read_text(errors="replace").splitlines() if log.exists() else []
    for mark in ("panic: ", '"fatal"', '"panic"', '"error"'):
        matches = [line for line in lines if mark in line]
        if matches:
            return matches[-1][:250]
    return lines[-1][:250] if lines else ""


def _rebuild(
    stage: Stage,
    outcome: Outcome,
    verdict: Mapping[str, Any],
    claims: Sequence[Claim],
    truth: Mapping[str, Any],
    chosen: str = "",
) -> None:
    """Run ``requorum rebuild`` and check the resulting snapshot. ``chosen`` is the value for ``--source``."""
    target = stage.root / "built.db"
    more = [word for path in stage.snapshots for word in ("--snapshot", str(path))]
    dirs = [member.data_dir for member in stage.with_disk if any(member.data_dir.iterdir())]
    words: list[str | Path] = ["rebuild", *dirs, "-o", target, *more]
    if chosen:
        words += ["--source", chosen]
    result = _run_requorum(stage, *words, "--etcd-dir", stage.killed.etcd_dir, "--format", "json")
    if result.code not in (0, 3) or not target.exists():
        if result.code == 70:
            _record_failure(stage, outcome, result)
        elif chosen and result.code != 2:  # 2: the source has a different ID without the inventory
            outcome.dead_ends.append(f"rebuild --source {chosen!r} exit {result.code}: {result.message}")
        elif claims:
            _record_refusal(stage, outcome, f"rebuild exit {result.code}: {result.message}", verdict)
        return
    outcome.recovered = True
    try:
        served = [judge.from_db("the snapshot", target)]
    except rawdisk.Unreadable as err:
        outcome.lies.append(FalseClaim(kind="wrong data", claim="rebuild succeeded", evidence=f"the snapshot: {err}"))
        return
    rebuild_claims = cli_claims.from_rebuild(result)
    rebuild_truth = read_truth(stage, dirs, include_renamed=True)
    _check_claims(outcome, rebuild_claims, _ground_truth(stage, rebuild_truth, served))
    best = str((result.json.get("source") or {}).get("id", ""))
    _check_claims(outcome, [claim for claim in claims if best in claim.about], _ground_truth(stage, truth, served))


def _recover(
    stage: Stage,
    outcome: Outcome,
    verdict: Mapping[str, Any],
    claims: Sequence[Claim],
    truth: Mapping[str, Any],
    before: Mapping[str, wreck.Fingerprint],
) -> None:
    """Recover the members in place, and check the served and the set-aside data."""
    result = _run_requorum(
        stage, "recover", *_input_args(stage), "--yes", "--confirm", str(verdict.get("cluster", "")), "-o", "json"
    )
    _check_recovery(stage, outcome, verdict, result, claims, truth)
    if result.code in (0, 3):
        _check_set_aside(stage, outcome, result, before)


def _check_recovery(
    stage: Stage,
    outcome: Outcome,
    verdict: Mapping[str, Any],
    result: CommandResult,
    claims: Sequence[Claim],
    truth: Mapping[str, Any],
) -> None:
    """Check a recovery's claims against the data that the members serve."""
    if result.code not in (0, 3):
        if result.code == 70:
            _record_failure(stage, outcome, result)
        else:
            _record_refusal(stage, outcome, f"{result.words[0]} exit {result.code}: {result.message}", verdict)
        return
    outcome.recovered = True
    proof = result.json.get("proof") or {}
    names = {row["member"] for row in proof.get("rows", ())}
    members = [member for member in stage.members if member.name in names or _configured_name(member) in names]
    findings = _read(stage, truth, members)
    same = [claim for claim in claims if claim.kind != "loss" or _same_source(claim, result)]
    _check_claims(outcome, [*cli_claims.from_recovery(result, verdict), *same], findings)


def _check_set_aside(
    stage: Stage, outcome: Outcome, result: CommandResult, before: Mapping[str, wreck.Fingerprint]
) -> None:
    """Record each member whose set-aside data differs from its original data."""
    run = str(result.json.get("run", ""))
    for member in stage.members:
        real = member.data_dir.resolve()
        kept = (
            real.with_name(f"{real.name}.requorum")
            / run
            / ("old" if result.json.get("verdict") == "rebuild" else "copy")
        )
        inside = (*member.data_dir.glob("member*"), *member.data_dir.glob("member*/*"))
        links = any(path.is_symlink() for path in (member.data_dir, *inside))  # symlink targets are kept elsewhere
        if kept.exists() and not links and wreck.fingerprint(kept) != before[member.name]:
            outcome.changed.append(member.name)


def _same_source(claim: Claim, result: CommandResult) -> bool:
    return (str(result.json.get("source") or "") or "start") in claim.about


# Interrupted recoveries

STEPS = ("fence", "build source", "copy aside", "restore beside", "set aside", "move in", "configure", "start", "prove")
"""The kinds of step at which a recovery may be killed."""


def _run_interrupted_case(stage: Stage, outcome: Outcome) -> None:
    """Kill a recovery partway through, check a new survey, then resume or roll back the run."""
    before = {member.name: wreck.fingerprint(member.data_dir) for member in stage.members}
    truth = read_truth(stage, [member.directory for member in stage.members])
    survey = _run_requorum(stage, "survey", *_input_args(stage), "--verify", "-o", "json")
    verdict = survey.json.get("verdict", {})
    if verdict.get("kind") not in ("rebuild", "start as is") or verdict.get("refusal"):
        raise NotApplicable("the verdict does not allow a recovery")
    flags = ["--yes", "--confirm", str(verdict["cluster"]), "-o", "json"]
    state, log = stage.root / "state", stage.root / "requorum.log"
    step = stage.rng.choice(STEPS).replace(" ", "-")
    interrupted = cli_claims.run(["recover", *_input_args(stage), *flags], state, log, killed_at=step)
    if interrupted.code != -9:
        raise NotApplicable(f"the run did not reach {step}")
    stage.notes.append(f"killed at {step}")
    if stage.rng.random() < 0.5:  # also simulate a power failure
        cluster.kill_processes_under(stage.root)
        stage.notes.append("all processes killed")
    run = next(iter((state / "runs").iterdir())).name
    kept = f"run {run} is unfinished, and its set-aside data still exists"
    resurvey = _run_requorum(stage, "survey", *_input_args(stage), "--verify", "-o", "json")
    if resurvey.code == 70:
        _record_failure(stage, outcome, resurvey)
    claims = [
        claim
        for claim in cli_claims.from_verdict("survey", resurvey.json.get("verdict", {}))
        if claim.kind == "nothing"
    ]
    _check_claims(outcome, claims, _ground_truth(stage, truth, [], usable=kept))
    outcome.verdicts.append(
        f"{resurvey.json.get('verdict', {}).get('kind')}: {resurvey.json.get('verdict', {}).get('summary')}"
    )
    if stage.rng.random() < 0.6:
        _check_recovery(stage, outcome, verdict, _run_requorum(stage, "resume", run, *flags), [], truth)
        return
    result = _run_requorum(stage, "rollback", run, *flags)
    if result.code not in (0, 3):
        outcome.dead_ends.append(f"rollback exit {result.code}: {result.message}")
        return
    cluster.kill_processes_under(stage.root)
    outcome.recovered = True
    if not any(member.data_dir.is_symlink() for member in stage.members):
        _record_changed_disks(stage, outcome, before)


# Live clusters


def _run_live_case(stage: Stage, outcome: Outcome) -> None:
    """Run survey, check and plan on running members, and check their claims against the served data."""
    truth = read_truth(stage, [member.directory for member in stage.members])
    initial_names = _wait_for_stable_voters(stage)
    survey = _run_requorum(stage, "survey", *_input_args(stage), "--verify", "-o", "json")
    check = _run_requorum(stage, "check", *_input_args(stage), "-o", "json")
    plan = _run_requorum(stage, "plan", *_input_args(stage), "-o", "json")
    for result in (survey, check, plan):
        if result.code == 70:
            _record_failure(stage, outcome, result)
    verdict = survey.json.get("verdict", {})
    outcome.verdicts.append(
        f"{verdict.get('kind')}: {verdict.get('summary')}; check exit {check.code}: {check.json.get('summary')}"
    )
    with_leader = [member for member in stage.members if member.name in stage.killed.voters and has_leader(member)]
    steady = [member.name for member in with_leader] == initial_names
    majority = len(with_leader) >= stage.majority
    claims = [*cli_claims.from_verdict("survey", verdict), *cli_claims.from_check(check), *cli_claims.from_plan(plan)]
    claims = [claim for claim in claims if claim.kind in ("healthy", "replace", "no quorum")]
    if not steady:
        raise NotApplicable("the leadership was unstable")
    if majority:
        findings = _read(stage, truth, with_leader, leads=True)
        _check_claims(outcome, claims, findings)
        healthy = not (findings.lost or findings.wrong or findings.down or findings.doubtful)
        if healthy and outcome.majority_untouched and verdict.get("kind") not in ("healthy", "replace members"):
            outcome.needless.append(f"living: {verdict.get('kind')}: {verdict.get('summary')}")
    else:
        down = (
            f"{len(with_leader)} of {len(stage.killed.voters)} voters have a leader: "
            f"{[member.name for member in with_leader]}"
        )
        _check_claims(
            outcome,
            [claim for claim in claims if claim.kind != "no quorum"],
            _ground_truth(stage, truth, [], down=down),
        )
    outcome.recovered = True


def _wait_for_stable_voters(stage: Stage) -> list[str]:
    """Return the voters that have a leader, after waiting for that list to be stable for one second."""
    samples: list[list[str]] = []
    for _ in range(30):
        samples.append(
            [member.name for member in stage.members if member.name in stage.killed.voters and has_leader(member)]
        )
        if len(samples) > 4 and all(sample == samples[-1] for sample in samples[-5:]):
            break
        time.sleep(0.25)
    return samples[-1]


def clean_up(work: Path) -> None:
    """Delete a case's files."""
    shutil.rmtree(work, ignore_errors=True)
