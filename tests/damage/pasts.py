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

from requorum.rehearsal import damage
from requorum.rehearsal.cluster import Member, free_ports
from requorum.rehearsal.damage import NotApplicable
from tests.damage.stage import Stage, serves

Past = Callable[[Stage], None]
BOOT_SECONDS = 5.0


def _copy(source: Path, target: Path) -> None:
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True, timeout=120)


def _replace(member: Member, source: Path) -> None:
    shutil.rmtree(member.data_dir)
    _copy(source, member.data_dir)


def _with_line(member: Member, line: str) -> str:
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
    before = _with_line(member, "force-new-cluster: true")
    running = stage.boot([member], BOOT_SECONDS)
    if stage.rng.random() < 0.5:
        acked = stage.write(member, stage.rng.choice([1, 3, 30]))
        stage.notes.append(f"{acked} writes to the single-member cluster")
        stage.needs_operator = "clients wrote to the single-member cluster" if acked else ""
    stage.end(running)
    member.config.write_text(before)
    stage.touch(member, wal=True, db=True)
    stage.foreign.add(member.name)
    stage.lost_tail.add(member.name)
    stage.forced.add(member.name)


def copied_over(stage: Stage) -> None:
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


def given_twice(stage: Stage) -> None:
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


def set_back(stage: Stage) -> None:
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


def repaired_by_etcd(stage: Stage) -> None:
    """Tear a WAL, start etcd so that it truncates the WAL, and kill etcd."""
    member = stage.pick_voter()
    how = stage.rng.choice(["last WAL cut in a record", "4 KiB of the log zeroed", "last sector zeroed"])
    damage.ALL[how](member.data_dir, stage.rng)
    stage.notes.append(how)
    stage.end(stage.boot([member], 2.0))
    stage.touch(member, wal=True, db=True)
    stage.lost_tail.add(member.name)
    stage.unreadable.add(member.name)


def booted_new(stage: Stage) -> None:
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


def joined_again(stage: Stage) -> None:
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
        if stage.rng.random() < 0.4 and serves(member):
            acked = stage.write(member, 3)
            stage.notes.append(f"{acked} writes to {member.name} after the boot")
            return


def booted(stage: Stage) -> None:
    """Restart all members for a while, as a supervisor would."""
    running = stage.boot(stage.with_disk, BOOT_SECONDS)
    _write_after_boot(stage)
    stage.settle(running)
    for member in stage.with_disk:
        if member.name in stage.touched:
            stage.lost_tail.add(member.name)  # etcd may have truncated a damaged WAL


def false_quorum(stage: Stage) -> None:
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
    joined_again(stage)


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


def _a_snapshot(stage: Stage) -> Path:
    if not stage.killed.saved:
        raise NotApplicable("no snapshot was saved")
    return stage.rng.choice(stage.killed.saved)


def _token(member: Member) -> str:
    match = re.search("^initial-cluster-token: (.*)$", member.config.read_text(), re.MULTILINE)
    assert match is not None
    return match.group(1)


def _together(stage: Stage) -> str:
    return ",".join(
        f"{member.name}={member.peer_url}" for member in stage.members if member.name in stage.killed.voters
    )


def _restored(stage: Stage, members: list[Member], how: str) -> None:
    source = _a_snapshot(stage)
    for member in members:
        if member.data_dir.exists():
            shutil.rmtree(member.data_dir)
        member_flags = ["--name", member.name, "--initial-advertise-peer-urls", member.peer_url]
        flags = {
            "with flags": [*member_flags, "--initial-cluster", _together(stage)],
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


def restored_one(stage: Stage) -> None:
    """Restore one member from a snapshot, with the correct membership flags."""
    _restored(stage, [stage.pick_voter()], "with flags")


def restored_all(stage: Stage) -> None:
    """Restore all voters from the same snapshot, with the correct membership flags."""
    _restored(stage, [member for member in stage.members if member.name in stage.killed.voters], "with flags")


def restored_without_flags(stage: Stage) -> None:
    """Restore one or all voters without flags, which creates single-member clusters whose member is named "default"."""
    chosen = [stage.pick_voter()] if stage.rng.random() < 0.5 else [*stage.voters]
    _restored(stage, chosen, "without flags")


def each_its_own(stage: Stage) -> None:
    """Restore each voter as a separate single-member cluster."""
    _restored(stage, [member for member in stage.members if member.name in stage.killed.voters], "each its own")
    stage.needs_operator = "each member is a separate cluster with its own timeline"


def restored_db_beside_the_old_log(stage: Stage) -> None:
    """Copy only the db of a restored snapshot into the old data dir of one or all voters."""
    chosen = [stage.pick_voter()] if stage.rng.random() < 0.5 else [*stage.voters]
    if not all((member.data_dir / "member/snap").is_dir() for member in chosen):
        raise NotApplicable("there is no old data dir")
    source = _a_snapshot(stage)
    for member in chosen:
        restore_dir = member.directory / "restored"
        member_flags = ["--name", member.name, "--initial-advertise-peer-urls", member.peer_url]
        _restore(stage, source, restore_dir, *member_flags, "--initial-cluster", _together(stage))
        shutil.copyfile(restore_dir / "member/snap/db", member.data_dir / "member/snap/db")
        shutil.rmtree(restore_dir)
        stage.touch(member, db=True)
        stage.restored.add(member.name)


def links(stage: Stage) -> None:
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


def no_disk(stage: Stage) -> None:
    """Delete one member's data dir, and sometimes leave an empty directory."""
    member = stage.pick_voter()
    shutil.rmtree(member.data_dir)
    if stage.rng.random() < 0.3:
        member.data_dir.mkdir(mode=0o700)
    stage.touch(member, wal=True, db=True)
    stage.unreadable.add(member.name)


def snapshot_given(stage: Stage) -> None:
    """Supply a snapshot to requorum."""
    stage.snapshots.append(_a_snapshot(stage))


def snapshot_ahead(stage: Stage) -> None:
    """Roll back every disk, and supply a snapshot that is newer than the disks."""
    if stage.killed.earlier is None or len(stage.killed.saved) < 2:
        raise NotApplicable("no late snapshot")
    for member in stage.with_disk:
        source = stage.killed.earlier / member.name
        shutil.rmtree(member.data_dir)
        if source.exists():
            _copy(source, member.data_dir)
        stage.touch(member, wal=True, db=True)
        stage.lost_tail.add(member.name)
    stage.snapshots.append(stage.killed.saved[-1])


def left_over_flag(stage: Stage) -> None:
    """Leave force-new-cluster set in a member's configuration."""
    member = stage.pick_voter()
    stage.safe_configs[member.config] = _with_line(member, "force-new-cluster: true")
    stage.notes.append(member.name)


def changed_addresses(stage: Stage) -> None:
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


def learner_only(stage: Stage) -> None:
    """Delete every voter's data dir, so that only the learner has data."""
    if not stage.killed.learners:
        raise NotApplicable("no learner")
    for member in stage.voters:
        shutil.rmtree(member.data_dir)
        stage.touch(member, wal=True, db=True)
        stage.unreadable.add(member.name)


def only_one_left(stage: Stage) -> None:
    """Delete the data dirs of all voters but one."""
    if len(stage.voters) < 2:
        raise NotApplicable("only one member")
    survivor = stage.pick_voter()
    for member in stage.voters:
        if member is not survivor:
            shutil.rmtree(member.data_dir)
            stage.touch(member, wal=True, db=True)
            stage.unreadable.add(member.name)


def moved_member_folder(stage: Stage) -> None:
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
    "copied over another": (4, copied_over),
    "given twice": (2, given_twice),
    "set back": (5, set_back),
    "repaired by etcd": (4, repaired_by_etcd),
    "wiped and booted new": (4, booted_new),
    "wiped and joined again": (3, joined_again),
    "booted by a supervisor": (2, booted),
    "false quorum": (2, false_quorum),
    "one restored": (2, restored_one),
    "all restored": (2, restored_all),
    "restored without flags": (3, restored_without_flags),
    "each its own": (2, each_its_own),
    "restored db beside the old log": (4, restored_db_beside_the_old_log),
    "links": (2, links),
    "no disk": (3, no_disk),
    "snapshot at hand": (2, snapshot_given),
    "snapshot ahead": (3, snapshot_ahead),
    "left-over force-new-cluster": (4, left_over_flag),
    "changed addresses": (3, changed_addresses),
    "learner only": (2, learner_only),
    "only one left": (2, only_one_left),
    "moved member folder": (2, moved_member_folder),
}
"""The pasts by their ``--past`` name, each with its weight in the random choice."""
LIVES_ON = {"wiped and joined again", "booted by a supervisor", "false quorum"}
"""Pasts that can leave members running when requorum starts."""
