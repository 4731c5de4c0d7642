"""Recovery and rollback with symlinks, mounts, separate WAL dirs and changed peer addresses."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from requorum.etcd.wal import waldir
from requorum.features.rehearsal import cluster, wreck
from requorum.features.rehearsal.gateway import b64

from . import clusters
from .clusters import Cluster
from .process import Requorum

pytestmark = pytest.mark.etcd

NEVER_MOVED = (".requorum", "lost+found")
Fingerprints = list[wreck.Fingerprint]


def _fingerprints(directories: list[Path]) -> Fingerprints:
    """Return the fingerprint of each directory, excluding the entries that a recovery never moves."""
    return [
        {name: entry for name, entry in wreck.fingerprint(path).items() if name.split("/")[0] not in NEVER_MOVED}
        for path in directories
    ]


def _recover_and_roll_back(requorum: Requorum, one: Cluster, directories: list[Path], aside: list[Path]) -> None:
    """Recover, roll back and clean up. Assert that the old data is intact when set aside and when put back."""
    before, configs = _fingerprints(directories), one.configs()
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    run = requorum.run_name()
    assert one.revision() > 100
    assert [wreck.fingerprint(Path(str(place).replace("RUN", run))) for place in aside] == before
    requorum("rollback", run, *one.yes, code=0)
    assert _fingerprints(directories) == before
    assert one.configs() == configs
    requorum("cleanup", run, *one.yes, code=0)
    assert not list(one.root.glob("**/*.requorum*"))


def _use_wal_dir(one: Cluster, wal_dir: Path) -> None:
    """Move the member's WAL to ``wal_dir``, and configure etcd to use it."""
    old = one.data / "member" / "wal"
    wal_dir.mkdir(parents=True, exist_ok=True)
    for segment in old.iterdir():
        shutil.move(segment, wal_dir / segment.name)
    old.rmdir()
    one.set(one.first, wal_dir=str(wal_dir))


@pytest.mark.slow
def test_default_layout_can_be_recovered_again_after_rollback(requorum: Requorum, one: Cluster) -> None:
    clusters.corrupt_wal(one.first)
    _recover_and_roll_back(requorum, one, [one.data], [one.root / "m1" / "data.requorum" / "RUN" / "old"])
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    requorum("cleanup", requorum.run_name(), *one.yes, code=0)
    assert one.revision() > 100
    assert not list(one.root.glob("**/*.requorum*"))


@pytest.mark.slow
def test_symlinked_data_dir_stays_a_symlink(requorum: Requorum, one: Cluster) -> None:
    clusters.corrupt_wal(one.first)
    real = one.root / "disk" / "etcd"
    real.parent.mkdir()
    one.data.rename(real)
    one.data.symlink_to(real)
    _recover_and_roll_back(requorum, one, [real], [one.root / "disk" / "etcd.requorum" / "RUN" / "old"])
    assert one.data.is_symlink()


@pytest.mark.slow
@pytest.mark.root
def test_data_dir_at_a_mount_point_is_set_aside_inside_itself(requorum: Requorum, one: Cluster) -> None:
    """``lost+found`` stays in place."""
    clusters.corrupt_wal(one.first)
    kept = one.data.rename(one.root / "kept")
    one.mount_tmpfs(one.data, "size=600m,mode=0700")
    shutil.copytree(kept, one.data, dirs_exist_ok=True)
    shutil.rmtree(kept)
    (one.data / "lost+found").mkdir()
    (one.data / "lost+found" / "#17").write_text("a part of a file")
    _recover_and_roll_back(requorum, one, [one.data], [one.data / ".requorum" / "RUN" / "old"])
    assert (one.data / "lost+found" / "#17").read_text() == "a part of a file"
    assert one.data.is_mount()


@pytest.mark.slow
def test_separate_wal_dir_is_set_aside_separately(requorum: Requorum, one: Cluster) -> None:
    clusters.corrupt_wal(one.first)
    wal_dir = one.root / "fast" / "wal"
    _use_wal_dir(one, wal_dir)
    aside = [one.root / "m1" / "data.requorum" / "RUN" / "old", one.root / "fast" / "wal.requorum" / "RUN" / "old-wal"]
    _recover_and_roll_back(requorum, one, [one.data, wal_dir], aside)


@pytest.mark.root
@pytest.mark.slow
def test_wal_dir_at_a_mount_point_stays_on_its_disk(requorum: Requorum, one: Cluster) -> None:
    clusters.corrupt_wal(one.first)
    wal_dir = one.root / "fast"
    one.mount_tmpfs(wal_dir, "size=600m,mode=0700")
    _use_wal_dir(one, wal_dir)
    (wal_dir / "lost+found").mkdir()
    aside = [one.root / "m1" / "data.requorum" / "RUN" / "old", wal_dir / ".requorum" / "RUN" / "old-wal"]
    _recover_and_roll_back(requorum, one, [one.data, wal_dir], aside)
    assert list(wal_dir.glob("*.wal"))


@pytest.mark.slow
def test_wal_dir_inside_the_data_dir_shares_its_work_directory(requorum: Requorum, one: Cluster) -> None:
    clusters.corrupt_wal(one.first)
    _use_wal_dir(one, one.data / "wal")
    before, configs = _fingerprints([one.data]), one.configs()
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    run = requorum.run_name()
    assert one.revision() > 100
    aside = one.root / "m1" / "data.requorum" / run
    assert {f"wal/{name}": entry for name, entry in wreck.fingerprint(aside / "old-wal").items()}.items() <= before[
        0
    ].items()
    assert list((one.data / "wal").glob("*.wal"))
    requorum("rollback", run, *one.yes, code=0)
    assert (_fingerprints([one.data]), one.configs()) == (before, configs)
    requorum("cleanup", run, *one.yes, code=0)
    assert not list(one.root.glob("**/*.requorum*"))


@pytest.mark.root
@pytest.mark.parametrize("spoil", [True, False], ids=["rebuild", "start as is"])
@pytest.mark.slow
def test_disk_mounted_at_member_wal_stays_mounted(requorum: Requorum, one: Cluster, spoil: bool) -> None:
    """Otherwise, the next boot would mount the old WAL over the new data."""
    if spoil:
        clusters.corrupt_wal(one.first)
    directory = _mount_at(one, "wal")
    before = _fingerprints([one.data, directory])
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    assert directory.is_mount(), "the disk was moved away with its mount point: after a reboot the old files are back"
    assert list(directory.glob("*.wal"))
    requorum("rollback", requorum.run_name(), *one.yes, code=0)
    assert directory.is_mount()
    after = _fingerprints([one.data, directory])
    assert after[1] == before[1]
    assert {name: entry for name, entry in after[0].items() if ".requorum" not in name} == before[0]


def _mount_at(one: Cluster, part: str) -> Path:
    """Mount a tmpfs at member/PART, keeping the directory's contents."""
    directory = one.data / "member" / part if part else one.data / "member"
    kept = directory.rename(one.root / "kept")
    one.mount_tmpfs(directory, "size=600m,mode=0700")
    shutil.copytree(kept, directory, dirs_exist_ok=True)
    shutil.rmtree(kept)
    return directory


def _move_and_symlink(one: Cluster, part: str, target: Path, *, relative: bool = False) -> None:
    """Move part of the data dir to ``target``, and replace it with a symlink."""
    directory = one.data / part
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.move(directory, target)
    directory.symlink_to(os.path.relpath(target, directory.parent.resolve()) if relative else target)


def _bind(one: Cluster, part: str) -> None:
    """Turn part of the data dir into a bind mount from the same file system."""
    directory, store = one.data / part, one.root / "store"
    directory.rename(store)
    directory.mkdir(mode=0o700)
    subprocess.run(["mount", "--bind", store, directory], check=True, timeout=10)


def _all_linked(one: Cluster) -> None:
    """Symlink the data dir, ``member``, ``snap`` and ``wal`` to four separate disks."""
    for number, part in enumerate(("", "member", "member/snap", "member/wal")):
        one.mount_tmpfs(one.root / f"disk{number}", "size=600m")
        _move_and_symlink(one, part, one.root / f"disk{number}" / "m1", relative=number % 2 == 0)


def _to_another_disk(one: Cluster, part: str) -> None:
    one.mount_tmpfs(one.root / "disk", "size=600m,mode=0755")
    _move_and_symlink(one, part, one.root / "disk" / "m1")


LAYOUTS: dict[str, Callable[[Cluster], object]] = {
    "member is a link": lambda cluster: _move_and_symlink(
        cluster, "member", cluster.root / "fast" / "m1", relative=True
    ),
    "member is a link to another disk": lambda cluster: _to_another_disk(cluster, "member"),
    "snap is a link to another disk": lambda cluster: _to_another_disk(cluster, "member/snap"),
    "wal is a link to another disk": lambda cluster: _to_another_disk(cluster, "member/wal"),
    "wal is a link within the data dir": lambda cluster: _move_and_symlink(
        cluster, "member/wal", cluster.data / "log", relative=True
    ),
    "everything is a link": _all_linked,
    "member is a mount": lambda cluster: _mount_at(cluster, ""),
    "snap is a mount": lambda cluster: _mount_at(cluster, "snap"),
    "the data dir is a bind mount": lambda cluster: _bind(cluster, ""),
    "member is a bind mount": lambda cluster: _bind(cluster, "member"),
    "wal is a bind mount": lambda cluster: _bind(cluster, "member/wal"),
}


def _cluster_fingerprint(one: Cluster) -> dict[str, object]:
    """Return a fingerprint of the cluster's files and symlinks, excluding server logs and run files."""
    kept = (".requorum", "etcd.log", "config.log", "lost+found")
    return {
        path: entry for path, entry in wreck.fingerprint(one.root).items() if not any(name in path for name in kept)
    }


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["rebuild", "start as is"])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_symlinks_and_mounts_survive_recovery_and_rollback(
    requorum: Requorum, one: Cluster, layout: str, kind: str
) -> None:
    if kind == "rebuild":
        clusters.corrupt_wal(one.first)
    LAYOUTS[layout](one)
    before = _cluster_fingerprint(one)
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    assert one.revision() > 100
    after = _cluster_fingerprint(one)
    kinds = {path: entry[3] for path, entry in before.items() if not path.endswith((".wal", ".snap"))}  # type: ignore[index]
    assert {path: after[path][3] for path in kinds} == kinds  # type: ignore[index]
    run = requorum.run_name()
    requorum("rollback", run, *one.yes, code=0)
    assert _cluster_fingerprint(one) == before
    requorum("cleanup", run, *one.yes, code=0)
    assert not list(one.root.glob("**/*.requorum*"))
    assert _cluster_fingerprint(one) == before


@pytest.mark.parametrize("kind", ["rebuild", "start as is"])
@pytest.mark.slow
def test_operator_files_in_the_data_dir_stay_in_place(requorum: Requorum, one: Cluster, kind: str) -> None:
    """They include etcd's config, a certificate, a backup and a hard link to the db."""
    if kind == "rebuild":
        clusters.corrupt_wal(one.first)
    config = one.data / "config"
    shutil.move(one.first.config, config)
    one.inventory.write_text(one.inventory.read_text().replace(str(one.first.config), str(config)))
    with config.open("a") as file:
        file.write("peer-transport-security:\n  auto-tls: true\n")
    others = (
        "name",
        "backup/2026 01.db",
        "fixtures/peer/ca.pem",
        "member/notes",
        "member/snap/saved.db",
        "member/wal/x.log",
    )
    for name in others:
        (one.data / name).parent.mkdir(parents=True, exist_ok=True)
        (one.data / name).write_text(name)
    (one.data / "backup" / "db").hardlink_to(one.db)
    before = _cluster_fingerprint(one)

    def operator_files() -> dict[str, object]:
        return {
            path: entry for path, entry in _cluster_fingerprint(one).items() if path.endswith((*others, "backup/db"))
        }

    kept = operator_files()
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    assert one.revision() > 100
    assert operator_files() == kept
    run = requorum.run_name()
    requorum("rollback", run, *one.yes, code=0)
    assert {path: entry for path, entry in _cluster_fingerprint(one).items() if "fixtures" not in path} == {
        path: entry for path, entry in before.items() if "fixtures" not in path
    }
    requorum("cleanup", run, *one.yes, code=0)
    assert operator_files() == kept
    assert not list(one.root.glob("**/*.requorum*"))


@pytest.mark.slow
def test_replacement_sets_the_whole_wal_dir_aside_and_refuses_a_symlink(requorum: Requorum, three: Cluster) -> None:
    """When etcd starts without data, it deletes the WAL dir and everything in it."""
    member = three.members[2]
    wal_dir, real = member.data_dir / "member" / "wal", three.root / "fast"
    shutil.move(wal_dir, real)
    wal_dir.symlink_to(real)
    three.running += cluster.start(three.members[:2], three.etcd_dir)
    three.call("/v3/kv/put", key=b64("/late"), value=b64("x"))
    words = ("member", "replace", member.name, "-i", three.inventory, *three.yes)
    requorum.fails("layout-obstacle", *words)
    assert not list(three.root.glob("**/*.requorum*"))
    wal_dir.unlink()
    shutil.move(real, wal_dir)
    (wal_dir / "notes").write_text("mine")
    requorum(*words, code=0)
    (kept,) = three.root.glob("m3/data.requorum/*/old/member/wal/notes")
    requorum("cleanup", requorum.run_name(), *three.yes, code=0)
    assert kept.read_text() == "mine"


def test_rollback_of_a_start_as_is_restores_every_byte(requorum: Requorum, one: Cluster) -> None:
    before, configs = one.disks(), one.configs()
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    requorum("rollback", requorum.run_name(), *one.yes, code=0)
    assert (one.disks(), one.configs()) == (before, configs)


def _change_peer_url(three: Cluster) -> tuple[str, str]:
    """Change the most lagging member's peer URL in every config. Return the old and the new URL."""
    moved = min(three.members, key=lambda member: waldir.read_log(str(member.data_dir / "member/wal")).last)
    (port,) = cluster.free_ports(1)
    new_url = f"http://127.0.0.1:{port}"
    for member in three.members:
        three.replace_in_config(member, moved.peer_url, new_url)
    return moved.peer_url, new_url


def _member_list(three: Cluster) -> str:
    argv = [str(three.etcd_dir / "etcdctl"), f"--endpoints={three.first.client_url}", "member", "list"]
    env = {"ETCDCTL_API": "3"}
    return subprocess.run(argv, capture_output=True, text=True, timeout=20, check=True, env=env).stdout


@pytest.mark.slow
def test_member_with_a_new_address_rejoins_with_a_warning(requorum: Requorum, three: Cluster) -> None:
    """The member connects to its peers itself, so updating the member list is left to the operator."""
    before, new_url = _change_peer_url(three)
    ended = requorum("recover", "-i", three.inventory, *three.yes, "-o", "json", code=3)
    report = json.loads(ended.out)
    assert report["verdict"] == "start as is"
    assert any("member update" in warning and new_url in warning for warning in report["proof"]["warnings"])
    assert before in _member_list(three)
    assert "member update" in requorum("check", "-i", three.inventory, code=3).out


@pytest.mark.slow
def test_peer_url_is_updated_if_the_moved_member_needs_a_snapshot(requorum: Requorum, three: Cluster) -> None:
    """The leader must be able to connect to the member to send the snapshot."""
    for member in three.members:
        three.set(member, snapshot_count="20", experimental_snapshot_catchup_entries="5")
    three.running += cluster.start(three.members[:2], three.etcd_dir)
    for number in range(100):
        three.call("/v3/kv/put", key=b64(f"/late/{number}"), value=b64("x"))
    three.kill()
    before, new_url = _change_peer_url(three)
    assert before == three.members[2].peer_url
    report = json.loads(requorum("recover", "-i", three.inventory, *three.yes, "-o", "json", code=3).out)
    assert report["verdict"] == "start as is"
    (updated,) = [reason for reason in report["proof"]["warning_reasons"] if reason["code"] == "peer-url-updated"]
    assert new_url in updated["text"]
    assert new_url in _member_list(three)
    assert before not in _member_list(three)
