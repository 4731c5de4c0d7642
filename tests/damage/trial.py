"""Run one campaign case: apply pasts and damage to a copy of a killed cluster, run requorum, and check its claims.

The modes are:

- ``words``: survey the disks, then test the verdict by starting copies of them or by building a snapshot
- ``full``: recover the members in place
- ``living``: run survey, check and plan while the members are running
- ``halfway``: kill a recovery partway through, survey again, then resume or roll back
"""

import re
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random
from typing import Any, Literal

from requorum.features.rehearsal import cluster, damage, wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.damage import NotApplicable
from requorum.features.rehearsal.gateway import RequestFailed
from tests.damage import backups, bits, cases, cli_claims, judge, pasts, rawdisk
from tests.damage.backups import BackupSet
from tests.damage.cases import Killed
from tests.damage.cli_claims import Claim, CommandResult
from tests.damage.judge import FalseClaim, GroundTruth
from tests.damage.outcome import Outcome, count_dropped
from tests.damage.recoverable import Recoverable
from tests.damage.stage import Stage, has_leader, is_serving
from tests.damage.truth import UP_SECONDS, find_recoverable, ground_truth, prior_divergence, read_truth

Mode = Literal["words", "full", "living", "halfway"]
DAMAGE = {**damage.ALL, **bits.ALL}


@dataclass(frozen=True, slots=True, kw_only=True)
class CaseSpec:
    """The definition of a case. Its pasts are applied in order, followed by each member's damage and the backups."""

    mode: Mode
    pasts: tuple[str, ...]
    damage: Mapping[str, tuple[str, ...]]
    backups: BackupSet = field(default_factory=BackupSet)

    def text(self) -> str:
        """Describe the case in one line."""
        parts = [*self.pasts, *(f"{name}: {' + '.join(kinds)}" for name, kinds in self.damage.items())]
        parts += [*(f"backup {', '.join(backup.traits)}" for backup in self.backups.files), *self.backups.traits]
        return f"[{self.mode}] " + ("; ".join(parts) or "a power cut")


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
                if type(err).__module__.startswith("requorum.etcd"):
                    raise NotApplicable(f"{name}: {err}") from err
                raise
            for other in stage.members:
                if other.data_dir.resolve() == member.data_dir.resolve():  # two members may share a data dir
                    _record_damage(stage, other, name)


def _record_damage(stage: Stage, member: Member, name: str) -> None:
    wal_damaged = name in damage.WAL or name in bits.WAL or name == "disk gone"
    stage.touch(member, wal=wal_damaged, db=not wal_damaged or name == "disk gone")
    if not wal_damaged:
        stage.damaged_dbs.add((member.data_dir / "member/snap/db").resolve())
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
        stage.needs_operator = prior_divergence(killed)
        for past in drawn.pasts:
            try:
                pasts.ALL[past][1](stage)
            except OSError as err:
                if err.errno is not None:
                    raise
                raise NotApplicable(f"{past}: {err}") from err  # shutil rejects a symlink made by an earlier past
        apply_damage(stage, drawn.damage)
        backups.place_all(stage, drawn.backups)
        stage.one_bit = any(bits.meta_bit_number(name) is not None for kinds in drawn.damage.values() for name in kinds)
        outcome = Outcome(majority_untouched=stage.majority_untouched, notes=stage.notes)
        if drawn.mode == "living":
            _run_live_case(stage, outcome)
            return outcome
        held = find_recoverable(stage, stage.members)
        before = {backup.path: wreck.content_hash(backup.path) for backup in stage.backups if backup.given}
        if drawn.mode == "halfway":
            _run_interrupted_case(stage, outcome, held)
        else:
            _run_stopped_case(stage, outcome, held, full=drawn.mode == "full" or not _rebuild_sees_all(stage, held))
        outcome.changed += [
            path.name for path, digest in before.items() if not path.exists() or wreck.content_hash(path) != digest
        ]
        return outcome
    finally:
        stage.end(stage.running)
        cluster.kill_processes_under(work)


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
    for path in stage.stores:
        args += ["--store", str(path)]
    return args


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


# Recoverable writes


def _rebuild_members(stage: Stage) -> list[Member]:
    return [member for member in stage.with_disk if any(member.data_dir.glob("member*"))]


def _rebuild_sees_all(stage: Stage, held: Recoverable) -> bool:
    """Return whether ``rebuild``, which is given only the existing data dirs, can find every recoverable write."""
    members = _rebuild_members(stage)
    if stage.stores:
        return False
    return members == stage.members or (bool(members) and find_recoverable(stage, members).writes == held.writes)


def _try_offers(stage: Stage, outcome: Outcome, verdict: Mapping[str, Any], truth: Mapping[str, Any]) -> None:
    """Take the first source, as a hurried operator would. Then build a random one, only to check its claims."""
    if not (sources := [source["id"] for source in verdict.get("sources", [])]):
        return
    if not _rebuild(stage, outcome, verdict, [], truth, sources[0]):
        _recover(stage, outcome, verdict, [], truth, sources[0])  # some sources need the inventory
    elif (other := stage.rng.choice(sources)) != sources[0]:
        _rebuild(stage, outcome, verdict, [], truth, other)


# Stopped clusters


def _run_stopped_case(stage: Stage, outcome: Outcome, held: Recoverable, *, full: bool) -> None:
    while True:
        verdict, truth = _follow_verdict(stage, outcome, full=full)
        if _follow_hint(stage, outcome.refused):
            continue
        if not outcome.results:
            _try_offers(stage, outcome, verdict, truth)
        if not _follow_hint(stage, outcome.refused):  # an undecided verdict gives its hint only with --source
            break
    count_dropped(stage, outcome, held)


def _follow_hint(stage: Stage, refusal: str) -> bool:
    """Remove a harmful setting or separate a shared data dir, as a refusal advises. Return whether anything changed."""
    if stage.safe_configs and stage.names_hazard(refusal):
        for config, text in stage.safe_configs.items():
            config.write_text(text)
        stage.safe_configs.clear()
        return True
    for member in stage.members if "share a data dir" in refusal else ():
        if member.data_dir.is_symlink() and member.directory not in member.data_dir.readlink().parents:
            member.data_dir.unlink()
            member.data_dir.mkdir(mode=0o700)
            return True
    return False


def _follow_verdict(stage: Stage, outcome: Outcome, *, full: bool) -> tuple[Mapping[str, Any], Mapping[str, Any]]:
    """Survey the disks and do what the verdict recommends. Return the verdict and the truth about the disks."""
    before = {member.name: wreck.fingerprint(member.data_dir) for member in stage.members}
    truth = read_truth(stage, [member.directory for member in stage.members])
    survey = _run_requorum(stage, "survey", *_input_args(stage), "--verify", "-o", "json")
    verdict = survey.json.get("verdict", {})
    if survey.code not in (0, 3) or not verdict:
        _record_failure(stage, outcome, survey)
        return verdict, truth
    outcome.verdicts.append(f"{verdict['kind']}: {verdict['summary']}")
    claims = cli_claims.from_verdict("survey", verdict)
    _record_changed_disks(stage, outcome, before)
    kind = verdict["kind"]
    if full:
        _recover(stage, outcome, verdict, claims, truth)
    elif kind == "start as is" and not verdict.get("refusal"):
        started = _start_cached(stage, verdict["start"], truth)
        _check_claims(outcome, claims, started)
        outcome.results.append((kind, started))
        outcome.recovered = True
        if stage.rng.random() < 0.25:
            _rebuild(stage, outcome, verdict, [], truth)
    elif kind == "rebuild" and not verdict.get("refusal"):
        built = _rebuild(stage, outcome, verdict, claims, truth)
        if not _same_data(built, verdict["sources"][0]):  # without the inventory, rebuild can decide differently
            _recover(stage, outcome, verdict, claims, truth)
    else:
        _check_claims(outcome, claims, ground_truth(stage, truth, [], usable=_describe_intact_disks(stage)))
        _record_refusal(stage, outcome, verdict.get("refusal") or f"{kind}: {verdict['summary']}", verdict)
    return verdict, truth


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
            return ground_truth(stage, truth, served, **more)
        time.sleep(0.1)


def _outage_truth(stage: Stage, truth: Mapping[str, Any], members: Sequence[Member], error: str) -> GroundTruth:
    leaderless = [member for member in members if not has_leader(member)]
    log = "; ".join(f"{member.name}: {_last_log_error(member)}" for member in leaderless)
    if "address already in use" in log:
        raise NotApplicable("another process is using the port")
    names = ", ".join(member.name for member in leaderless) or "a member"
    return ground_truth(stage, truth, [], down=f"not served by {names}: {error} {log}"[:700])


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
) -> Mapping[str, Any]:
    """Run ``requorum rebuild``, check the snapshot, and return its source, if any. ``chosen`` is for ``--source``."""
    target = stage.root / "built.db"
    target.unlink(missing_ok=True)
    before = {member.name: wreck.fingerprint(member.data_dir) for member in stage.members}
    more = [word for path in stage.snapshots for word in ("--snapshot", str(path))]
    dirs = [member.data_dir for member in _rebuild_members(stage)]
    found = [backup.path for backup in stage.backups if backup.name in chosen]
    words: list[str | Path] = ["rebuild", *([*dirs, *more] if dirs else found), "-o", target]
    if chosen:
        words += ["--source", re.sub(r"^snapshot \w+:", "snapshot ", chosen)]  # rebuild knows no hosts
    if chosen.startswith("snapshot case/"):
        words += ["--store", stage.stores[0]]
    result = _run_requorum(stage, *words, "--etcd-dir", stage.killed.etcd_dir, "--format", "json")
    _record_changed_disks(stage, outcome, before)
    if result.code not in (0, 3) or not target.exists():
        if result.code == 70:
            _record_failure(stage, outcome, result)
        elif chosen and result.code != 2:  # 2: the source has a different ID without the inventory
            outcome.dead_ends.append(f"rebuild --source {chosen!r} exit {result.code}: {result.message}")
        elif claims:
            _record_refusal(stage, outcome, f"rebuild exit {result.code}: {result.message}", verdict)
        return {}
    outcome.recovered = True
    try:
        served = [judge.from_db("the snapshot", target)]
    except rawdisk.Unreadable as err:
        outcome.lies.append(FalseClaim(kind="wrong data", claim="rebuild succeeded", evidence=f"the snapshot: {err}"))
        return {}
    best = str((result.json.get("source") or {}).get("id", ""))
    findings = ground_truth(stage, truth, served, best)
    rebuild_truth = read_truth(stage, dirs, include_renamed=True)
    _check_claims(outcome, cli_claims.from_rebuild(result), replace(findings, **rebuild_truth))
    listed = [source for source in verdict.get("sources", ()) if _same_data(source, result.json["source"])]
    for source in listed[:1]:
        offered = [cli_claims.from_loss("survey", source["loss"], f"offered {chosen}", chosen)] if chosen else []
        _check_claims(outcome, [claim for claim in (*claims, *offered) if source["id"] in claim.about], findings)
    (outcome.offers if chosen else outcome.results).append((best, findings))
    return result.json["source"]


def _same_data(source: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    """Return whether two sources are the same. Their IDs depend on whether there was an inventory."""
    return all(source.get(name) == other.get(name) for name in ("kind", "db", "revision"))


def _recover(
    stage: Stage,
    outcome: Outcome,
    verdict: Mapping[str, Any],
    claims: Sequence[Claim],
    truth: Mapping[str, Any],
    chosen: str = "",
) -> None:
    """Recover the members in place, and check the served and the set-aside data. ``chosen`` is for ``--source``."""
    before = {member.name: wreck.fingerprint(member.data_dir) for member in stage.members}
    flags = ["--yes", "--confirm", str(verdict.get("cluster", "")), *(("--source", chosen) if chosen else ())]
    result = _run_requorum(stage, "recover", *_input_args(stage), *flags, "-o", "json")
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
    source = str(result.json.get("source") or "start as is")
    findings = _read(stage, truth, members, source=source)
    (outcome.offers if "--source" in result.words else outcome.results).append((source, findings))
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
        if not kept.exists() or links:
            continue
        # Files that are not etcd's, such as backups, may stay in the data dir.
        now = wreck.fingerprint(member.data_dir)
        left = {name: now.get(name) for name in before[member.name] if Path(name).parts[0] != "member"}
        if left | wreck.fingerprint(kept) != before[member.name]:
            outcome.changed.append(member.name)


def _same_source(claim: Claim, result: CommandResult) -> bool:
    return (str(result.json.get("source") or "") or "start") in claim.about


# Interrupted recoveries

STEPS = ("fence", "build source", "copy aside", "restore beside", "set aside", "move in", "configure", "start", "prove")
"""The kinds of step at which a recovery may be killed."""


def _run_interrupted_case(stage: Stage, outcome: Outcome, held: Recoverable) -> None:
    """Kill a recovery partway through, check a new survey, then resume or roll back the run."""
    before = {member.name: wreck.fingerprint(member.data_dir) for member in stage.members}
    truth = read_truth(stage, [member.directory for member in stage.members])
    survey = _run_requorum(stage, "survey", *_input_args(stage), "--verify", "-o", "json")
    verdict = survey.json.get("verdict", {})
    if verdict.get("kind") not in ("rebuild", "start as is") or verdict.get("refusal"):
        stage.notes.append("no recovery to kill")
        _run_stopped_case(stage, outcome, held, full=True)
        return
    flags = ["--yes", "--confirm", str(verdict["cluster"]), "-o", "json"]
    state, log = stage.root / "state", stage.root / "requorum.log"
    step = stage.rng.choice(STEPS).replace(" ", "-")
    interrupted = cli_claims.run(["recover", *_input_args(stage), *flags], state, log, killed_at=step)
    if interrupted.code in (0, 3):
        stage.notes.append(f"the run had no step {step}")
        _check_recovery(stage, outcome, verdict, interrupted, cli_claims.from_verdict("survey", verdict), truth)
        count_dropped(stage, outcome, held)
        return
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
    _check_claims(outcome, claims, ground_truth(stage, truth, [], usable=kept))
    outcome.verdicts.append(
        f"{resurvey.json.get('verdict', {}).get('kind')}: {resurvey.json.get('verdict', {}).get('summary')}"
    )
    if stage.rng.random() < 0.6:
        _check_recovery(stage, outcome, verdict, _run_requorum(stage, "resume", run, *flags), [], truth)
        count_dropped(stage, outcome, held)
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
            ground_truth(stage, truth, [], down=down),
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
