"""Kill clusters under load, damage their disks, and check requorum's verdict and recovery.

A case damages copies of the disks, surveys them, and follows the verdict with real etcd. It then checks that:

- no acknowledged write is lost if a majority of voters have intact WALs;
- otherwise, the loss does not exceed the prediction, unless it was reported as unproven;
- the damaged disks are unchanged, byte for byte.
"""

import base64
import errno
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random

from requorum.etcd import datadir
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import audit, cluster, damage, scenarios, wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import Gateway, RequestFailed
from requorum.features.rehearsal.load import Load, Operation
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.runs.workbench import build
from requorum.runs.workbench.build import Recipe, WalPart
from requorum.runs.workbench.recipes import recipe_of
from requorum.survey import gather
from requorum.survey.evidence.model import Survey
from requorum.verdict.decide import decide
from requorum.verdict.model import Source, Verdict
from tests.cli.process import wait_until
from tests.damage import restores
from tests.damage.restores import LOAD_SECONDS, Restore, save_snapshot
from tests.fixtures.killing import kill_with_lagging_dbs

SILENT_DAMAGE = {"last sector zeroed", "last WAL gone", "length zeroed", "last WAL halved"}
"""Damage that can look like the normal end of a WAL, as if the disk had dropped fsynced data."""
_BUILT: dict[object, tuple[tuple[Operation, ...], list[str]]] = {}


WAL_FILE_BYTES = 64 << 20
"""The size in bytes at which etcd starts a new WAL file (wal.go, SegmentSizeBytes)."""
PADDING_BYTES = 1_200_000
"""The size in bytes of a padding request. etcd accepts up to 1.5 MB."""


@dataclass(frozen=True, eq=False)
class Killed:
    """A cluster that was killed under load. Its disks are under ``root`` and must not be modified."""

    root: Path
    etcd_dir: Path
    members: tuple[Member, ...]
    operations: tuple[Operation, ...]
    learners: tuple[str, ...] = ()
    version: str = ""
    removed: str = ""
    """A member that was removed from the cluster but still has its disk."""
    earlier: Path | None = None
    """Copies of the disks taken halfway through the workload, with one subdirectory per member."""
    saved: tuple[Path, ...] = ()
    """Snapshots saved with ``etcdctl`` during the workload, oldest first."""
    restore: Restore | None = None

    @property
    def backups(self) -> dict[str, Path]:
        """The snapshots of all timelines, by name."""
        before = sorted(self.restore.root.glob("*.db")) if self.restore else []
        return {path.stem: path for path in (*before, *self.saved)}

    @property
    def voters(self) -> list[str]:
        """The names of the voting members."""
        return [member.name for member in self.members if member.name not in (*self.learners, self.removed)]

    @property
    def names(self) -> list[str]:
        """The names of the members that have a data dir."""
        return [member.name for member in self.members if member.data_dir.exists()]


@dataclass(frozen=True)
class CaseResult:
    """The result of a case. ``lost`` counts the missing acknowledged writes, and ``wrong`` lists the failed checks."""

    survey: Survey
    verdict: Verdict
    source: Source | None
    lost: int
    wrong: tuple[str, ...]


def kill(
    root: Path,
    etcd_dir: Path,
    seed: int,
    *,
    members: int = 3,
    writes: int = 600,
    snapshot_count: int = 250,
    wal_files: int = 1,
    compact: bool = False,
    leaders: int = 0,
    cut_off: bool = False,
    learner: bool = False,
    replaced: bool = False,
    with_past: bool = False,
    restored: bool = False,
    bump: int = 0,
    idle: bool = False,
    lagging: bool = False,
    pause: float = 0.0,
    ports: Sequence[int] = (),
) -> Killed:
    """Start a cluster, run a workload with the requested events, and kill the cluster.

    - ``with_past``: keep copies of the disks from halfway through the workload, and snapshots of several ages
    - ``restored``: begin with a restore that reuses the token, so that the WALs do not start at an empty store
    - ``bump``: the revision bump of that restore
    - ``idle``: save a snapshot after a long time without writes
    - ``replaced``: add a member and remove the first one
    - ``lagging``: ensure that every db lacks some acknowledged writes
    - ``pause``: the delay in seconds between a writer's requests
    """
    joining = 1 if learner or replaced else 0
    all_members = cluster.write_configs(
        root, members + joining, etcd_dir, f"damage-{seed}", joining_later=joining, ports=ports
    )
    for member in all_members:
        with member.config.open("a") as config:
            # The long batch interval (in nanoseconds) makes every db lag behind its WAL, even on a slow machine.
            config.write(
                f"snapshot-count: {snapshot_count}\nbackend-batch-interval: 300000000\nunsafe-no-fsync: true\n"
            )
            if with_past:  # these clusters are restarted often, so speed up elections
                config.write("heartbeat-interval: 80\nelection-timeout: 800\n")
    load = Load(
        [member.client_url for member in all_members[:members]],
        1 if wal_files > 1 else 8,
        seed,
        value_bytes=700,
        max_failures=5000 if with_past else 200,
        pause=0.05 if with_past else pause,  # keep the WALs short, because every case rereads them
    )
    saved: list[Path] = []
    restore = None
    try:
        if restored:
            restore = restores.run_and_restore(
                all_members[:members], etcd_dir, root / "before", seed, f"damage-{seed}", bump
            )
        running = cluster.start(all_members[:members], etcd_dir)
        if restore:
            load.operations += restores.update_restored_keys(restore, all_members[0])
        if idle:
            load.operations += restores.write_and_idle(all_members[0], seed)
            saved.append(save_snapshot(all_members[0], etcd_dir, root / "idle.db"))
        load.start()
        if with_past:
            load.wait_for(writes // 6, LOAD_SECONDS)
            saved.append(save_snapshot(all_members[members - 1], etcd_dir, root / "early.db"))
        load.wait_for(writes // 2, LOAD_SECONDS)
        if compact:
            _compact(all_members[0])
        if with_past:
            saved.append(save_snapshot(all_members[0], etcd_dir, root / "middle.db"))
            cluster.kill_at_once(running)
            for member in all_members[:members]:
                _copy_data_dir(member.data_dir, root / "earlier" / member.name)
            running = cluster.start(all_members[:members], etcd_dir)
        normal_pause = load.pause
        if with_past:  # the events take seconds, in which the writers would multiply the size of every case
            load.pause = 0.4
        for _ in range(wal_files - 1):
            # Slow the writers down, or they would add thousands of writes that every case has to read.
            before, load.pause = load.pause, 0.05
            fill_wal_file(all_members[0])
            load.pause = before
            load.wait_for(load.acknowledged + writes // 2, LOAD_SECONDS)
        for _ in range(leaders):
            scenarios.restart_leader(all_members[:members], running, etcd_dir)
        if learner:
            scenarios.add_member(all_members[:members], all_members[-1], learner=True)
            running += cluster.start(all_members[-1:], etcd_dir)
        if replaced:
            scenarios.add_member(all_members[:members], all_members[-1])
            running += cluster.start(all_members[-1:], etcd_dir)
            remove(all_members[-1], all_members[0])
            load.wait_for(load.acknowledged + Random(seed).choice([0, 0, 60]), LOAD_SECONDS)
        load.pause = normal_pause
        load.wait_for(writes, LOAD_SECONDS)
        if with_past and not cut_off:
            saved.append(save_snapshot(all_members[-1 if replaced else 0], etcd_dir, root / "late.db"))
        if cut_off:
            scenarios.isolate_leader(all_members[:members], running)
            load.wait_for(load.acknowledged + 60, LOAD_SECONDS)
        if lagging:
            kill_with_lagging_dbs(running, all_members, load, filled=writes * 3 // 4)
        else:
            cluster.kill_at_once(running)
        load.stop()
        if restore:
            ahead = max(operation.revision for operation in load.operations) - restore.revision - bump
            restore = restores.extend_abandoned(restore, all_members[:members], etcd_dir, seed, ahead)
    finally:
        load.stop()
        cluster.kill_processes_under(root)
    for member in all_members:
        trim(member.data_dir)
        if restore:
            trim(restore.root / member.name / "data")
    return Killed(
        root,
        etcd_dir,
        tuple(all_members),
        (*(restore.kept if restore else ()), *load.operations),
        (all_members[-1].name,) if learner else (),
        removed=all_members[0].name if replaced else "",
        earlier=root / "earlier" if with_past else None,
        saved=tuple(saved),
        restore=restore,
    )


def copy_tree(source: Path, target: Path) -> None:
    """Copy a directory with its file times and holes."""
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True, timeout=120)


def _copy_data_dir(data_dir: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    copy_tree(data_dir, target)
    trim(target)


def remove(via: Member, member: Member) -> None:
    """Remove a member from the cluster and leave its disk in place."""
    gateway = Gateway(via.client_url, timeout=30)
    try:
        # Raft drops a membership change while another is pending. This request goes through raft, so it acts as a
        # barrier.
        gateway.call("/v3/maintenance/alarm", {"action": "GET"})
        listed = gateway.call("/v3/cluster/member/list", {})["members"]
        member_id = next(peer["ID"] for peer in listed if peer.get("name") == member.name)
        deadline = time.monotonic() + LOAD_SECONDS
        while True:
            try:
                gateway.call("/v3/cluster/member/remove", {"ID": member_id})
            except RequestFailed as err:
                if "unhealthy cluster" not in str(err) or time.monotonic() > deadline:
                    raise
                time.sleep(0.2)
            else:
                return
    finally:
        gateway.close()


def fill_wal_file(member: Member) -> None:
    """Force a new WAL file by sending large transactions whose conditions fail, so that the db does not grow."""
    value = base64.b64encode(Random(1).randbytes(1000) * (PADDING_BYTES // 1000)).decode()
    key = base64.b64encode(b"/padding").decode()
    transaction = {
        "compare": [{"key": key, "target": "VERSION", "result": "EQUAL", "version": "1"}],
        "success": [{"request_put": {"key": key, "value": value}}],
    }
    gateway = Gateway(member.client_url, timeout=30)
    try:
        for _ in range(WAL_FILE_BYTES // PADDING_BYTES + 1):
            gateway.call("/v3/kv/txn", transaction)
    finally:
        gateway.close()


def _compact(member: Member) -> None:
    gateway = Gateway(member.client_url, timeout=30)
    try:
        gateway.call("/v3/kv/compaction", {"revision": str(gateway.revision() - 50)})
    finally:
        gateway.close()


def trim(data_dir: Path) -> None:
    """Remove most of the WAL's preallocated zeros, so that the data dir is cheap to copy."""
    for spare in data_dir.glob("member/wal/*.tmp"):
        spare.unlink()
    if not data_dir.exists():
        return
    last = list(waldir.records_of(datadir.layout_of(str(data_dir)).wal_dir))[-1]
    os.truncate(last.path, min((last.end // 4096 + 20) * 4096, os.path.getsize(last.path)))


def copy_cluster(killed: Killed, root: Path) -> list[Member]:
    """Copy the cluster's disks and configurations to ``root``. The copies keep the original addresses."""
    copies = []
    for member in killed.members:
        directory = root / member.name
        directory.mkdir(parents=True, exist_ok=True)  # may already exist as a mount point
        if member.data_dir.exists():
            subprocess.run(
                ["cp", "-a", "--sparse=always", member.data_dir, directory / "data"], check=True, timeout=120
            )
        config = member.config.read_text().replace(str(killed.root), str(root))
        config = config.replace("unsafe-no-fsync: true\n", "")  # only needed to speed up the workload
        (directory / "etcd.yaml").write_text(
            config.replace("initial-cluster-state: new", "initial-cluster-state: existing")
        )
        copies.append(
            Member(name=member.name, directory=directory, peer_url=member.peer_url, client_url=member.client_url)
        )
    return copies


def apply_damage(members: Sequence[Member], wanted: Mapping[str, Sequence[str]], rng: Random) -> None:
    """Apply the damage listed for each member. Raise NotApplicable if any of it does not apply."""
    for member in members:
        for name in wanted.get(member.name, ()):
            damage.ALL[name](member.data_dir, rng)


def survey_and_decide(members: Sequence[Member], etcd_binaries: Binaries | None) -> tuple[Survey, Verdict]:
    """Survey the existing data dirs in full, and return the survey and its verdict."""
    dirs = [member.data_dir for member in members if member.data_dir.exists()]
    survey = gather.survey_dirs(dirs, in_full=True, binaries=etcd_binaries)
    return survey, decide(survey)


def run_case(killed: Killed, wanted: Mapping[str, Sequence[str]], rng: Random, work: Path) -> CaseResult:
    """Damage, recover and audit a copy of the cluster. The files in ``work`` are kept only if a check fails."""
    members = copy_cluster(killed, work / "disks")
    apply_damage(members, wanted, rng)
    before = {member.name: wreck.fingerprint(member.data_dir) for member in members}
    etcd_binaries = binaries.find([killed.etcd_dir])
    survey, verdict = survey_and_decide(members, etcd_binaries)
    wrong: list[str] = []
    source = None
    lost: tuple[Operation, ...] | None = None
    if verdict.start is not None:
        starting = verdict.start.members
        names = {member.name: _member_at(member.data_dir, members) for member in survey.members}
        lost, bad = _start(
            killed, [names[name] for name in starting], [names[name] for name in verdict.start.first], work
        )
        wrong += bad
    elif verdict.sources and verdict.kind == "rebuild":
        source = verdict.source
        assert source is not None
        lost, bad = _rebuild(killed, survey, source, etcd_binaries, work)
        wrong += bad
    wrong += [
        f"the disk of {member.name} was changed"
        for member in members
        if wreck.fingerprint(member.data_dir) != before[member.name]
    ]
    if _is_undetectable(killed, wanted) and lost is not None:
        lost, wrong = (), [name for name in wrong if "differs from what the client wrote" not in name]
    wrong += verdict_errors(killed, wanted, verdict, source, lost)
    if not wrong:
        clean_up(work)
    return CaseResult(survey, verdict, source, len(lost or ()), tuple(wrong))


def _is_undetectable(killed: Killed, wanted: Mapping[str, Sequence[str]]) -> bool:
    """Return whether a value was flipped in the only remaining db, so that no comparison can detect it."""
    flipped = [name for name, kinds in wanted.items() if "value flipped" in kinds]
    others = [
        name
        for name in killed.names
        if not any(damaged in damage.DB or damaged == "disk gone" for damaged in wanted.get(name, ()))
    ]
    return bool(flipped) and not others and len(flipped) == 1


def _member_at(data_dir: str, members: Sequence[Member]) -> Member:
    return next(member for member in members if str(member.data_dir) == data_dir)


def verdict_errors(
    killed: Killed,
    wanted: Mapping[str, Sequence[str]],
    verdict: Verdict,
    source: Source | None,
    lost: tuple[Operation, ...] | None,
) -> list[str]:
    """Return the ways in which the verdict or the loss is unacceptable for the damage that was applied."""
    intact_wals = [
        name
        for name in killed.names
        if not any(kind in damage.WAL or kind == "disk gone" for kind in wanted.get(name, ()))
    ]
    intact_dbs = [
        name
        for name in killed.names
        if not any(kind in damage.DB or kind == "disk gone" for kind in wanted.get(name, ()))
    ]
    voters = [name for name in killed.names if name not in killed.learners]
    majority = len([name for name in intact_wals if name in voters]) > len(voters) // 2
    summary = f"{verdict.kind}: {verdict.summary}"
    if lost is None:
        if verdict.kind == "undecided" and verdict.tie:
            return (
                []
                if any("value flipped" in kinds for kinds in wanted.values())
                else [f"a tie without a difference: {summary}"]
            )
        if verdict.sources and not majority and "the WALs are from different incarnations" in verdict.summary:
            return []  # only a deposed leader's WAL and the other members' dbs may be left
        complete_wals = [name for name in intact_wals if _wal_has_first_entry(killed, name)]
        return (
            [f"no recovery despite intact dbs on {intact_dbs} and complete WALs on {complete_wals}: {summary}"]
            if intact_dbs or complete_wals
            else []
        )
    if majority and lost:
        first = lost[0]
        return [
            (
                f"{len(lost)} writes lost despite a majority of intact WALs, starting with {first.key} at "
                f"{first.revision} ({summary})"
            )
        ]
    silent = any(name in SILENT_DAMAGE for kinds in wanted.values() for name in kinds)
    loss = source.loss if source else None
    if loss is not None and loss.known and not loss.unproven and not silent and len(lost) > loss.at_most:
        return [f"{len(lost)} writes lost, but at most {loss.at_most} were predicted ({summary})"]
    if loss is None and lost and not silent:
        return [f"{len(lost)} writes lost by a start as is ({summary})"]
    return []


def _wal_has_first_entry(killed: Killed, name: str) -> bool:
    """Return whether a member's WAL starts at entry 1, so that it can be replayed without a db."""
    member = next(member for member in killed.members if member.name == name)
    runs = waldir.read_log(datadir.layout_of(str(member.data_dir)).wal_dir).runs
    return bool(runs) and runs[0].first == 1


def _start(
    killed: Killed, starting: Sequence[Member], first: Sequence[Member], work: Path
) -> tuple[tuple[Operation, ...], list[str]]:
    """Start copies of the members in the order given by the verdict, and audit the voters."""
    root = work / "started"
    copies = {}
    for member in starting:
        (root / member.name).mkdir(parents=True)
        subprocess.run(
            ["cp", "-a", "--sparse=always", member.data_dir, root / member.name / "data"], check=True, timeout=120
        )
        config = member.config.read_text().replace(str(member.directory), str(root / member.name))
        copies[member.name] = Member(
            name=member.name, directory=root / member.name, peer_url=member.peer_url, client_url=member.client_url
        )
        copies[member.name].config.write_text(config)
    with socket.socket(socket.AF_UNIX) as lock:
        wait_until(lambda: _lock_addresses(lock, killed), "no other test runs these members", 120)
        return _run(killed, copies, starting, first, root)


def _lock_addresses(lock: socket.socket, killed: Killed) -> bool:
    """Try to claim the cluster's addresses. They are recorded in the disks, so all copies on a machine share them."""
    try:
        lock.bind(f"\0requorum-test-{killed.members[0].peer_url}")
    except OSError as err:
        if err.errno != errno.EADDRINUSE:
            raise
        return False
    return True


def _run(
    killed: Killed, copies: Mapping[str, Member], starting: Sequence[Member], first: Sequence[Member], root: Path
) -> tuple[tuple[Operation, ...], list[str]]:
    running = []
    try:
        running += cluster.start([copies[member.name] for member in first], killed.etcd_dir)
        running += cluster.start([copies[member.name] for member in starting if member not in first], killed.etcd_dir)
        return _audit(
            killed, {name: member.client_url for name, member in copies.items() if name not in killed.learners}
        )
    finally:
        cluster.kill_at_once(running)
        cluster.kill_processes_under(root)


def _rebuild(
    killed: Killed, survey: Survey, source: Source, etcd_binaries: Binaries, work: Path
) -> tuple[tuple[Operation, ...], list[str]]:
    """Build the source, restore it as a single-member cluster, and audit that cluster.

    Results are cached by recipe and input content, because many kinds of db damage lead to a rebuild from the same WAL.
    """
    wal_dirs = {member.name: member.wal_dir for member in survey.members}
    parts = tuple(
        WalPart(wal_dir=wal_dirs[piece.member], first=piece.first, last=piece.last) for piece in source.pieces
    )
    recipe = recipe_of(source, parts)
    digests = {
        directory: str(wreck.fingerprint(Path(directory))) for directory in {part.wal_dir for part in recipe.parts}
    }
    db = wreck.content_hash(Path(recipe.db)) if recipe.db else ""
    cache_key = (
        killed.root,
        db,
        tuple((digests[part.wal_dir], part.first, part.last) for part in recipe.parts),
        recipe.revision,
    )
    if cache_key not in _BUILT:
        _BUILT[cache_key] = _build(killed, recipe, etcd_binaries, work)
    lost, wrong = _BUILT[cache_key]
    return lost, [*wrong]


def _build(
    killed: Killed, recipe: Recipe, etcd_binaries: Binaries, work: Path
) -> tuple[tuple[Operation, ...], list[str]]:
    built = build.build(recipe, work / "built.db", work / "bench", etcd_binaries)
    (member,) = cluster.write_configs(work / "restored", 1, killed.etcd_dir, "restored")
    with member.config.open("a") as config:
        config.write("heartbeat-interval: 20\nelection-timeout: 200\n")
    peers = ["--initial-cluster", f"{member.name}={member.peer_url}", "--initial-advertise-peer-urls", member.peer_url]
    argv = [
        etcd_binaries.etcdutl,
        "snapshot",
        "restore",
        built.path,
        "--data-dir",
        member.data_dir,
        "--name",
        member.name,
        *peers,
    ]
    subprocess.run([str(word) for word in argv], check=True, capture_output=True, timeout=120)
    running = []
    try:
        running += cluster.start([member], killed.etcd_dir)
        lost, wrong = _audit(killed, {member.name: member.client_url})
    finally:
        cluster.kill_at_once(running)
        cluster.kill_processes_under(work / "restored")
    if recipe.exact and built.revision != recipe.revision:
        wrong.append(f"built revision {built.revision}, but {recipe.revision} was predicted")
    return lost, wrong


def _audit(killed: Killed, urls: Mapping[str, str]) -> tuple[tuple[Operation, ...], list[str]]:
    audited = audit.audit(killed.operations, urls)
    return audited.lost, list(audited.wrong)


def clean_up(work: Path) -> None:
    """Delete a case's files, which can take up hundreds of megabytes."""
    for path in work.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
