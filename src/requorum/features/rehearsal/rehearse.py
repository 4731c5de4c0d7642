"""Run one scenario: load a cluster, kill it, damage its disks, recover it with requorum and audit the result."""

import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from requorum.etcd import versions
from requorum.features.rehearsal import cluster, damage, wreck
from requorum.features.rehearsal.audit import Audit, audit
from requorum.features.rehearsal.context import CliProcess, RehearsalContext, ShowLine, UnexpectedResult
from requorum.features.rehearsal.gateway import Gateway, RequestFailed
from requorum.features.rehearsal.load import Load
from requorum.features.rehearsal.scenarios import Inconclusive, Scenario
from requorum.hosts.etcd_programs import binaries

WRITERS = 12
WRITES = 2000
LOAD_SECONDS = 180.0
MAX_WRITER_FAILURES = 100
"""The number of failed requests after which a writer gives up, in scenarios that change the leader."""
MAX_ATTEMPTS = 3
"""The maximum number of attempts to produce a scenario's intended damage. A failed recovery is never retried."""

DONE, WITH_WARNINGS = 0, 3
_KEY_FILE = "key.txt"


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """One scenario's entry in the rehearsal report.

    If requorum could not predict the loss, ``predicted_lost_max`` is None and ``predicted_why`` gives the reason.
    """

    name: str
    verdict: str
    source: str
    acknowledged: int
    lost: int
    predicted_lost_max: int | None
    predicted_why: str
    down_seconds: float
    passed: bool
    why: str
    members: int
    seed: int
    surfaced: int
    left_behind: tuple[str, ...]


@contextmanager
def temporary_root(keep: bool) -> Iterator[Path]:
    """Yield a temporary directory. On exit, kill the processes that use it, and delete it unless ``keep`` is set."""
    root = Path(tempfile.mkdtemp(prefix="requorum-rehearsal-"))
    try:
        yield root
    finally:
        cluster.kill_processes_under(root)
        if not keep:
            shutil.rmtree(root, ignore_errors=True)


def rehearse(scenario: Scenario, *, members: int, seed: int, etcd_dir: Path, keep: bool, show: ShowLine) -> Result:
    """Run one scenario and return its result. A failed scenario is reported in the result instead of raising."""
    reason = ""
    for attempt in range(MAX_ATTEMPTS):
        with temporary_root(keep) as root:
            try:
                context = _set_up(root, scenario, members, seed + attempt, etcd_dir, show)
                return _recover_and_audit(context, scenario, seed + attempt)
            except Inconclusive as err:
                reason = f"inconclusive: {err}"
                show(reason, True)
            except (UnexpectedResult, RequestFailed, TimeoutError, OSError, subprocess.SubprocessError) as err:
                return _failure_result(
                    scenario, members, seed + attempt, str(err) + (f" (files kept in {root})" if keep else "")
                )
    return _failure_result(scenario, members, seed, reason)


def _failure_result(scenario: Scenario, members: int, seed: int, reason: str) -> Result:
    return Result(
        name=scenario.name,
        verdict="",
        source="",
        acknowledged=0,
        lost=0,
        predicted_lost_max=None,
        predicted_why="",
        down_seconds=0.0,
        passed=False,
        why=reason,
        members=members,
        seed=seed,
        surfaced=0,
        left_behind=(),
    )


def _set_up(root: Path, scenario: Scenario, count: int, seed: int, etcd_dir: Path, show: ShowLine) -> RehearsalContext:
    """Start a cluster, kill it under load, and damage its disks as the scenario requires."""
    rng = Random(seed)  # noqa: S311 - reproducible damage, not a secret
    show(f"starting {count} etcd member{'s' if count > 1 else ''}", False)
    members = cluster.write_configs(
        root, count + scenario.joining_later, etcd_dir, "rehearsal", joining_later=scenario.joining_later
    )
    running = cluster.start(members[:count], etcd_dir)
    load = Load(
        [member.client_url for member in members[:count]],
        WRITERS,
        seed,
        max_failures=MAX_WRITER_FAILURES if scenario.midway else 3,
    )
    context = RehearsalContext(
        root=root,
        etcd_dir=etcd_dir,
        members=members,
        running=running,
        rng=rng,
        load=load,
        driver=CliProcess(root=root, inventory=root / "inventory.yaml"),
        show=show,
    )
    load.start()
    if scenario.snapshot:
        load.wait_for(WRITES // 2, LOAD_SECONDS, context.report_progress)
        context.snapshot = _save_snapshot(context)
    if scenario.backup:
        load.wait_for(WRITES // 2, LOAD_SECONDS, context.report_progress)
        context.backed_up = _back_up(context)
    if scenario.archive:
        load.wait_for(WRITES // 2, LOAD_SECONDS, context.report_progress)
        _archive(context)
    if scenario.midway:
        load.wait_for(WRITES // 2, LOAD_SECONDS, context.report_progress)
        scenario.midway(context)
        load.wait_for_each(LOAD_SECONDS, context.report_progress)
    load.wait_for(WRITES + rng.randrange(200), LOAD_SECONDS, context.report_progress)
    if scenario.archive:
        context.backed_up = _archive(context)
    if scenario.before_kill:
        scenario.before_kill(context)
        load.wait_for(load.acknowledged + 100, LOAD_SECONDS, context.report_progress)
    in_flight = sum(load.in_flight)
    cluster.kill_at_once(running)
    load.stop()
    context.report(
        f"killed the cluster under load, with {load.acknowledged} writes acknowledged and {in_flight} requests "
        "in flight"
    )
    if not in_flight:
        raise Inconclusive("no request was in flight when the members were killed")
    with_data = [member for member in members if member.data_dir.exists()]
    lagging = [disk for member in with_data if (disk := wreck.read_position(member)).last_index > disk.consistent_index]
    if not lagging:
        raise Inconclusive("no member had unapplied WAL entries when it was killed")
    try:
        scenario.inflict(members, rng)
    except damage.NotApplicable as err:
        raise Inconclusive(str(err)) from err
    context.damaged_fingerprints = {member.name: wreck.fingerprint(member.data_dir) for member in members}
    context.report(f"scenario prepared: {scenario.description}")
    return context


def _back_up(context: RehearsalContext) -> int:
    """Take a backup, and return a revision that clients had seen before."""
    with closing(Gateway(context.members[0].client_url)) as gateway:
        revision = gateway.revision()
    context.driver.json("backup", "create", *_backup_options(context), codes=(DONE, WITH_WARNINGS))
    context.report("took a backup under load")
    return revision


def _archive(context: RehearsalContext) -> int:
    """Ship the WAL, and return a revision that clients had seen before. The first call creates the key."""
    import pyrage

    key = context.root / _KEY_FILE
    if not key.exists():
        key.write_text(f"{pyrage.x25519.Identity.generate()}\n")
    recipient = str(pyrage.x25519.Identity.from_str(key.read_text().strip()).to_public())
    with closing(Gateway(context.members[0].client_url)) as gateway:
        revision = gateway.revision()
    context.driver.json(
        "backup", "archive", "--recipient", recipient, *_backup_options(context), codes=(DONE, WITH_WARNINGS)
    )
    context.report("archived the WAL under load")
    return revision


def _backup_options(context: RehearsalContext) -> list[str]:
    """Name the store, so that no environment variable can point the rehearsal at a real one."""
    return ["-i", str(context.driver.inventory), "--store", str(context.root / "backups")]


def _save_snapshot(context: RehearsalContext) -> Path:
    target = context.root / "backup.db"
    subprocess.run(
        [
            binaries.find([context.etcd_dir]).etcdctl,
            f"--endpoints={context.members[0].client_url}",
            "snapshot",
            "save",
            target,
        ],
        check=True,
        capture_output=True,
        timeout=60,
        env={"ETCDCTL_API": "3"},
    )
    return target


def _recover_and_audit(context: RehearsalContext, scenario: Scenario, seed: int) -> Result:
    start_time = time.monotonic()
    options = ["-i", str(context.driver.inventory)]
    if context.snapshot:
        options += ["--snapshot", str(context.snapshot)]
    if scenario.backup:
        options = _backup_options(context)
    if scenario.archive:
        options = [*_backup_options(context), "--identity", str(context.root / _KEY_FILE)]
    plan = context.driver.json("plan", *options)
    report = _recover(context, scenario, options, plan["cluster"])
    downtime = time.monotonic() - start_time
    context.report("recovered; auditing every acknowledged write on every member")
    started = {row["member"] for row in report["proof"]["rows"]}
    audited = audit(
        context.load.operations,
        {member.name: member.client_url for member in context.members if member.name in started},
    )
    problems = [
        *audited.wrong,
        *_check_originals(context, report),
        *_check_expectations(context, scenario, plan, report, audited),
    ]
    predicted = report["predicted_lost_max"]
    return Result(
        name=scenario.name,
        verdict=report["verdict"],
        source=report["source"] or "own disks",
        acknowledged=audited.acknowledged,
        lost=len(audited.lost),
        predicted_lost_max=predicted,
        predicted_why=(
            f"every {'WAL' if scenario.loss_unprovable else 'disk'} was destroyed, so the number of lost writes "
            "cannot be predicted"
        )
        if predicted is None
        else "",
        down_seconds=round(downtime, 1),
        passed=not problems,
        why="; ".join(problems),
        members=len(context.members),
        seed=seed,
        surfaced=audited.surfaced,
        left_behind=tuple(member.name for member in context.members if member.name not in started),
    )


def _recover(context: RehearsalContext, scenario: Scenario, options: list[str], cluster_name: str) -> dict[str, Any]:
    """Recover the cluster, killing or rolling back the run if the scenario requires it. Return the final report."""
    confirmation = ["--yes", "--confirm", cluster_name]
    codes = (DONE, WITH_WARNINGS)
    if scenario.mode == "killed":
        step = context.rng.choice(["restore-beside", "set-aside", "move-in", "configure", "start"])
        run = context.driver.kill_at_step(step, "recover", *options, *confirmation)
        context.report(f"killed requorum during step '{step}'; resuming run {run}")
        return context.driver.json("resume", run, *confirmation, codes=codes)
    if scenario.backup:
        context.report("restoring the latest backup")
        return context.driver.json("restore", "latest", *options, *confirmation, codes=codes)
    context.report("recovering")
    report = context.driver.json("recover", *options, *confirmation, codes=codes)
    if scenario.mode == "rolled back":
        context.report(f"rolling back run {report['run']}")
        context.driver.json("rollback", report["run"], *confirmation)
        changed = [
            member.name
            for member in context.members
            if wreck.fingerprint(member.data_dir) != context.damaged_fingerprints[member.name]
        ]
        if changed:
            raise UnexpectedResult(f"the rollback did not restore the original data of {', '.join(changed)}")
        context.report("the rollback restored the original data; recovering again")
        report = context.driver.json("recover", *options, *confirmation, codes=codes)
    return report


def _check_originals(context: RehearsalContext, report: dict[str, Any]) -> list[str]:
    """Return a problem for each member whose original, damaged files were not preserved byte for byte."""
    problems = []
    for member in context.members:
        work = member.data_dir.with_name("data.requorum") / report["run"]
        kept = next((work / name for name in ("old", "copy") if (work / name).exists()), None)
        if kept is None and not context.damaged_fingerprints[member.name]:
            continue
        directory = kept or member.data_dir
        if wreck.fingerprint(directory) != context.damaged_fingerprints[member.name]:
            problems.append(f"the set-aside data of {member.name} was modified")
    return problems


def _check_expectations(
    context: RehearsalContext, scenario: Scenario, plan: dict[str, Any], report: dict[str, Any], audited: Audit
) -> list[str]:
    problems = []
    predicted = report["predicted_lost_max"]
    if predicted is None and not (scenario.snapshot or scenario.backup or scenario.archive or scenario.loss_unprovable):
        problems.append("requorum did not predict the number of lost writes, although member data was still on disk")
    if scenario.loss_unprovable and not any(
        reason["code"] == "loss-unproven" for reason in report.get("warning_reasons", ())
    ):
        problems.append("requorum did not warn that it could not prove how many writes were lost")
    if predicted is not None and len(audited.lost) > predicted and not scenario.loss_unprovable:
        problems.append(
            f"{len(audited.lost)} acknowledged writes were lost, but requorum predicted at most {predicted}"
        )
    if early := [write for write in audited.lost if 0 < write.revision <= context.backed_up]:
        problems.append(f"{len(early)} writes that were acknowledged before the last backup or shipment were lost")
    if scenario.nothing_lost and audited.lost:
        first = audited.lost[0]
        problems.append(
            f"{len(audited.lost)} acknowledged writes were lost, starting with {first.kind} {first.key} at "
            f"revision {first.revision}"
        )
    if report["verdict"] != scenario.verdict:
        version = binaries.version_of([context.etcd_dir / "etcd", "--version"])
        # Some etcd versions save the consistent index too early, so even a plain power cut can require a rebuild.
        if not (report["verdict"] == "rebuild" and versions.may_save_index_early(version)):
            reason = next(iter(plan["proof"]), "")
            problems.append(f"the verdict was {report['verdict']!r}, expected {scenario.verdict!r} ({reason})")
    return problems
