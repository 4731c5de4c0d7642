"""Simulate "pasts": interventions on a cluster between its crash and the first requorum command.

Each function modifies a :class:`Stage` and records what it touched, so that the judge knows what was still recoverable.
It raises :class:`NotApplicable` if the intervention is not possible on that cluster.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

from requorum.features.rehearsal import damage
from requorum.features.rehearsal.cluster import Member, free_ports
from requorum.features.rehearsal.damage import NotApplicable
from tests.damage import cases, scattering
from tests.damage.stage import Stage, is_serving

Past = Callable[[Stage], None]
BOOT_SECONDS = 5.0


def _replace(member: Member, source: Path) -> None:
    shutil.rmtree(member.data_dir)
    cases.copy_tree(source, member.data_dir)


def _append_setting(member: Member, line: str) -> str:
    """Append a line to a member's configuration, and return the previous contents."""
    before = member.config.read_text()
    member.config.write_text(before + line + "\n")
    return before


def _edit(member: Member, pattern: str, replacement: str) -> str:
    before = member.config.read_text()
    member.config.write_text(re.sub(pattern, replacement, before, flags=re.MULTILINE))
    return before


def force_new_cluster(stage: Stage) -> None:
    """Start one member with --force-new-cluster, sometimes write to it, and kill it."""
    member = stage.pick_voter()
    before = _append_setting(member, "force-new-cluster: true")
    running = stage.boot([member], BOOT_SECONDS)
    if stage.rng.random() < 0.5:
        acked = stage.write(member, stage.rng.choice([1, 3, 30]), alone=True)
        stage.notes.append(f"{acked} writes to the single-member cluster")
        stage.needs_operator = "clients wrote to the single-member cluster" if acked else ""
    stage.end(running)
    member.config.write_text(before)
    stage.touch(member, wal=True, db=True)
    stage.foreign.add(member.name)
    stage.lost_tail.add(member.name)
    stage.forced.add(member.name)


def copy_over_member(stage: Stage) -> None:
    """Overwrite one member's data dir with a copy of another's."""
    source, target = stage.pick_voter(), None
    stage.touched.add(source.name)
    try:
        target = stage.pick_voter()
    finally:
        stage.touched.discard(source.name)
    _replace(target, source.data_dir)
    stage.touch(target, wal=True, db=True)
    stage.unreadable.add(target.name)
    if stage.rng.random() < 0.3 and len(stage.killed.voters) > 2:  # also wipe a third member
        third = stage.pick_voter()
        if third.name != source.name:
            shutil.rmtree(third.data_dir)
            stage.touch(third, wal=True, db=True)
            stage.unreadable.add(third.name)


def share_data_dir(stage: Stage) -> None:
    """Replace one member's data dir with a symlink to another's."""
    source = stage.pick_voter()
    stage.touched.add(source.name)
    try:
        target = stage.pick_voter()
    finally:
        stage.touched.discard(source.name)
    shutil.rmtree(target.data_dir)
    target.data_dir.symlink_to(source.data_dir)
    stage.touch(target, wal=True, db=True)
    stage.unreadable.add(target.name)


def roll_back_disks(stage: Stage) -> None:
    """Roll disks back to the middle of the workload, as restoring a VM snapshot would."""
    if stage.killed.earlier is None:
        raise NotApplicable("no earlier copies")
    for _ in range(stage.rng.choice([1, 1, 2, len(stage.killed.voters)])):
        try:
            member = stage.pick_voter()
        except NotApplicable:
            break
        source = stage.killed.earlier / member.name
        if not source.exists():
            raise NotApplicable("the member has no earlier copy")
        _replace(member, source)
        stage.touch(member, wal=True, db=True)
        stage.lost_tail.add(member.name)
    if not stage.lost_tail:
        raise NotApplicable("no disk was rolled back")


def let_etcd_repair(stage: Stage) -> None:
    """Tear a WAL, start etcd so that it truncates the WAL, and kill etcd."""
    member = stage.pick_voter()
    how = stage.rng.choice(["last WAL cut in a record", "4 KiB of the log zeroed", "last sector zeroed"])
    damage.ALL[how](member.data_dir, stage.rng)
    stage.notes.append(how)
    stage.end(stage.boot([member], 2.0))
    stage.touch(member, wal=True, db=True)
    stage.lost_tail.add(member.name)
    stage.unreadable.add(member.name)


def rebootstrap(stage: Stage) -> None:
    """Wipe disks, and bootstrap them as a new cluster with the same token."""
    count = stage.rng.choice([1, 1, 2, len(stage.killed.voters)])
    chosen = []
    for _ in range(count):
        try:
            member = stage.pick_voter()
        except NotApplicable:
            break
        chosen.append(member)
        stage.touch(member, wal=True, db=True)
        stage.foreign.add(member.name)
        stage.lost_tail.add(member.name)
    if not chosen:
        raise NotApplicable("no disk to wipe")
    keep_backup = stage.rng.random() < 0.3
    for member in chosen:
        if keep_backup:
            member.data_dir.rename(member.data_dir.with_name("data.bak"))
        else:
            shutil.rmtree(member.data_dir)
        before = _edit(member, "^initial-cluster-state: .*$", "initial-cluster-state: new")
        (member.directory / "etcd.yaml.before").write_text(before)
    running = stage.boot(chosen, 3.0)
    stage.end(running)
    for member in chosen:
        if stage.rng.random() < 0.5:
            member.config.write_text((member.directory / "etcd.yaml.before").read_text())
        (member.directory / "etcd.yaml.before").unlink()
    stage.notes.append(
        f"{', '.join(member.name for member in chosen)}" + (", old data kept in data.bak" if keep_backup else "")
    )


def wipe_and_rejoin(stage: Stage) -> None:
    """Wipe a member, and let it rejoin the running cluster under its old ID."""
    if len(stage.voters) < 2:
        raise NotApplicable("no other member to join")
    wiped = stage.pick_voter()
    others = [member for member in stage.with_disk if member is not wiped]
    shutil.rmtree(wiped.data_dir)
    running = stage.boot(others, BOOT_SECONDS / 2)
    later = []
    for _ in range(3):
        later += stage.boot([wiped], 2.5)
        if later[-1].poll() is None:
            break
    _write_after_boot(stage)
    stage.settle([*running, *later])
    stage.touch(wiped, wal=True, db=True)
    stage.lost_tail.add(wiped.name)
    stage.foreign.add(wiped.name)


def _write_after_boot(stage: Stage) -> None:
    for member in stage.with_disk:
        if stage.rng.random() < 0.4 and is_serving(member):
            acked = stage.write(member, 3)
            stage.notes.append(f"{acked} writes to {member.name} after the boot")
            return


def restart_all(stage: Stage) -> None:
    """Restart all members for a while, as a supervisor would."""
    running = stage.boot(stage.with_disk, BOOT_SECONDS)
    _write_after_boot(stage)
    stage.settle(running)
    for member in stage.with_disk:
        if member.name in stage.touched:
            stage.lost_tail.add(member.name)  # etcd may have truncated a damaged WAL


def form_stale_quorum(stage: Stage) -> None:
    """Form a quorum that lacks acknowledged writes.

    One member's WAL is damaged, the second member is rolled back, and the third is wiped and rejoins.
    """
    if len(stage.killed.voters) != 3 or stage.killed.earlier is None or len(stage.voters) < 3:
        raise NotApplicable("not three voters")
    damaged, rolled_back = stage.pick_voter(), None
    damage.ALL["last WAL flipped"](damaged.data_dir, stage.rng)
    stage.touch(damaged, wal=True)
    stage.unreadable.add(damaged.name)
    rolled_back = stage.pick_voter()
    if not (stage.killed.earlier / rolled_back.name).exists():
        raise NotApplicable("the member has no earlier copy")
    _replace(rolled_back, stage.killed.earlier / rolled_back.name)
    stage.touch(rolled_back, wal=True, db=True)
    stage.lost_tail.add(rolled_back.name)
    wipe_and_rejoin(stage)


def _restore(stage: Stage, source: Path, target: Path, *flags: str) -> None:
    argv = [
        str(stage.killed.etcd_dir / "etcdutl"),
        "snapshot",
        "restore",
        str(source),
        "--data-dir",
        str(target),
        *flags,
    ]
    result = subprocess.run(argv, capture_output=True, timeout=60, check=False, env={"PATH": os.defpath})
    if result.returncode:
        raise NotApplicable(f"restore: {result.stderr.decode(errors='replace')[-200:]}")


def _pick_snapshot(stage: Stage) -> Path:
    if not stage.killed.saved:
        raise NotApplicable("no snapshot was saved")
    return stage.rng.choice(stage.killed.saved)


def _token(member: Member) -> str:
    match = re.search("^initial-cluster-token: (.*)$", member.config.read_text(), re.MULTILINE)
    assert match is not None
    return match.group(1)


def _initial_cluster(stage: Stage) -> str:
    return ",".join(
        f"{member.name}={member.peer_url}" for member in stage.members if member.name in stage.killed.voters
    )


def _restore_members(stage: Stage, members: list[Member], how: str) -> None:
    source = _pick_snapshot(stage)
    for member in members:
        if member.data_dir.exists():
            shutil.rmtree(member.data_dir)
        member_flags = ["--name", member.name, "--initial-advertise-peer-urls", member.peer_url]
        flags = {
            "with flags": [*member_flags, "--initial-cluster", _initial_cluster(stage)],
            "without flags": [],
            "each its own": [*member_flags, "--initial-cluster", f"{member.name}={member.peer_url}"],
        }[how]
        if how == "with flags" and stage.rng.random() < 0.5:
            flags += ["--initial-cluster-token", _token(member)]
        _restore(stage, source, member.data_dir, *flags)
        stage.touch(member, wal=True, db=True)
        stage.lost_tail.add(member.name)
        stage.foreign.add(member.name)
        stage.restored.add(member.name)


def restore_one(stage: Stage) -> None:
    """Restore one member from a snapshot, with the correct membership flags."""
    _restore_members(stage, [stage.pick_voter()], "with flags")


def restore_all(stage: Stage) -> None:
    """Restore all voters from the same snapshot, with the correct membership flags."""
    _restore_members(stage, [member for member in stage.members if member.name in stage.killed.voters], "with flags")


def restore_without_flags(stage: Stage) -> None:
    """Restore one or all voters without flags, which creates single-member clusters whose member is named "default"."""
    chosen = [stage.pick_voter()] if stage.rng.random() < 0.5 else [*stage.voters]
    _restore_members(stage, chosen, "without flags")


def restore_separately(stage: Stage) -> None:
    """Restore each voter as a separate single-member cluster."""
    _restore_members(stage, [member for member in stage.members if member.name in stage.killed.voters], "each its own")
    stage.needs_operator = "each member is a separate cluster with its own timeline"


def restore_db_only(stage: Stage) -> None:
    """Copy only the db of a restored snapshot into the old data dir of one or all voters."""
    chosen = [stage.pick_voter()] if stage.rng.random() < 0.5 else [*stage.voters]
    if not all((member.data_dir / "member/snap").is_dir() for member in chosen):
        raise NotApplicable("there is no old data dir")
    source = _pick_snapshot(stage)
    for member in chosen:
        restore_dir = member.directory / "restored"
        member_flags = ["--name", member.name, "--initial-advertise-peer-urls", member.peer_url]
        _restore(stage, source, restore_dir, *member_flags, "--initial-cluster", _initial_cluster(stage))
        shutil.copyfile(restore_dir / "member/snap/db", member.data_dir / "member/snap/db")
        shutil.rmtree(restore_dir)
        stage.touch(member, db=True)
        stage.restored.add(member.name)


def symlink_directory(stage: Stage) -> None:
    """Move a data dir, ``member`` directory or WAL dir, and leave a symlink in its place."""
    member = stage.rng.choice(stage.with_disk or [stage.pick_voter()])
    if member.data_dir.is_symlink() or not (member.data_dir / "member/wal").is_dir():
        raise NotApplicable("the data dir is already a symlink or has no WAL dir")
    directory = stage.rng.choice([member.data_dir, member.data_dir / "member", member.data_dir / "member/wal"])
    path = member.directory / "elsewhere"
    path.mkdir(exist_ok=True)
    directory.rename(path / directory.name)
    directory.symlink_to(path / directory.name)
    stage.notes.append(f"{member.name}: {directory.relative_to(member.directory)}")


def delete_disk(stage: Stage) -> None:
    """Delete one member's data dir, and sometimes leave an empty directory."""
    member = stage.pick_voter()
    shutil.rmtree(member.data_dir)
    if stage.rng.random() < 0.3:
        member.data_dir.mkdir(mode=0o700)
    stage.touch(member, wal=True, db=True)
    stage.unreadable.add(member.name)


def supply_snapshot(stage: Stage) -> None:
    """Supply a snapshot to requorum."""
    stage.supply(_pick_snapshot(stage))


def supply_newer_snapshot(stage: Stage) -> None:
    """Roll back every disk, and supply a snapshot that is newer than the disks."""
    if stage.killed.earlier is None or "late" not in stage.killed.backups:
        raise NotApplicable("no late snapshot")
    for member in stage.with_disk:
        source = stage.killed.earlier / member.name
        shutil.rmtree(member.data_dir)
        if source.exists():
            cases.copy_tree(source, member.data_dir)
        stage.touch(member, wal=True, db=True)
        stage.lost_tail.add(member.name)
    stage.supply(stage.killed.saved[-1])


def leave_force_flag(stage: Stage) -> None:
    """Leave force-new-cluster set in a member's configuration."""
    member = stage.pick_voter()
    stage.safe_configs[member.config] = _append_setting(member, "force-new-cluster: true")
    stage.notes.append(member.name)


def change_peer_urls(stage: Stage) -> None:
    """Configure one or all members with peer URLs that differ from those in the WAL."""
    everyone = stage.rng.random() < 0.5
    chosen = [*stage.members] if everyone else [stage.rng.choice(stage.with_disk or [stage.pick_voter()])]
    new = dict(zip((member.name for member in chosen), free_ports(len(chosen)), strict=True))
    for number, member in enumerate(stage.members):
        text = member.config.read_text()
        for other in chosen:
            text = text.replace(other.peer_url, f"http://127.0.0.1:{new[other.name]}")
        member.config.write_text(text)
        if member in chosen:
            stage.members[number] = Member(
                name=member.name,
                directory=member.directory,
                peer_url=f"http://127.0.0.1:{new[member.name]}",
                client_url=member.client_url,
            )
    stage.notes.append(", ".join(new))


def keep_only_learner(stage: Stage) -> None:
    """Delete every voter's data dir, so that only the learner has data."""
    if not stage.killed.learners:
        raise NotApplicable("no learner")
    for member in stage.voters:
        shutil.rmtree(member.data_dir)
        stage.touch(member, wal=True, db=True)
        stage.unreadable.add(member.name)


def keep_one_voter(stage: Stage) -> None:
    """Delete the data dirs of all voters but one."""
    if len(stage.voters) < 2:
        raise NotApplicable("only one member")
    survivor = stage.pick_voter()
    for member in stage.voters:
        if member is not survivor:
            shutil.rmtree(member.data_dir)
            stage.touch(member, wal=True, db=True)
            stage.unreadable.add(member.name)


def rename_member_dir(stage: Stage) -> None:
    """Rename a voter's ``member`` directory."""
    member = stage.pick_voter()
    (member.data_dir / "member").rename(
        member.data_dir / stage.rng.choice(["member.bak", "member.old", "member-20260101"])
    )
    stage.touch(member, wal=True, db=True)
    stage.unreadable.add(member.name)
    stage.renamed.add(member.name)


ALL: dict[str, tuple[int, Past]] = {
    "force-new-cluster": (5, force_new_cluster),
    "copied over another": (4, copy_over_member),
    "given twice": (2, share_data_dir),
    "set back": (5, roll_back_disks),
    "repaired by etcd": (4, let_etcd_repair),
    "wiped and booted new": (4, rebootstrap),
    "wiped and joined again": (3, wipe_and_rejoin),
    "booted by a supervisor": (2, restart_all),
    "false quorum": (2, form_stale_quorum),
    "one restored": (2, restore_one),
    "all restored": (2, restore_all),
    "restored without flags": (3, restore_without_flags),
    "each its own": (2, restore_separately),
    "restored db beside the old log": (4, restore_db_only),
    "links": (2, symlink_directory),
    "no disk": (3, delete_disk),
    "snapshot at hand": (2, supply_snapshot),
    "snapshot ahead": (3, supply_newer_snapshot),
    "left-over force-new-cluster": (4, leave_force_flag),
    "changed addresses": (3, change_peer_urls),
    "learner only": (2, keep_only_learner),
    "only one left": (2, keep_one_voter),
    "moved member folder": (2, rename_member_dir),
    **scattering.ALL,
}
"""The pasts by their ``--past`` name, each with its weight in the random choice."""
MAY_KEEP_RUNNING = {"wiped and joined again", "booted by a supervisor", "false quorum"}
"""Pasts that can leave members running when requorum starts."""
