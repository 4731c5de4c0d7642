"""Data dirs and WAL dirs that lie elsewhere: each is recovered, what is set aside is unchanged, and all of it comes back."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from requorum.etcdfiles.wal import waldir
from requorum.rehearsal import cluster, wreck
from requorum.rehearsal.gateway import b64

from . import clusters
from .clusters import Cluster
from .process import Requorum

pytestmark = pytest.mark.etcd

OWN = (".requorum", "lost+found")
Prints = list[wreck.Fingerprint]


def _prints(folders: list[Path]) -> Prints:
    """What lies in some dirs, but for what stays there."""
    return [
        {name: seen for name, seen in wreck.fingerprint(path).items() if name.split("/")[0] not in OWN}
        for path in folders
    ]


def _there_and_back(requorum: Requorum, one: Cluster, folders: list[Path], aside: list[Path]) -> None:
    """Recover, look at what was set aside, roll back, compare, and clean up."""
    before, configs = _prints(folders), one.configs()
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    run = requorum.run_name()
    assert one.revision() > 100
    assert [wreck.fingerprint(Path(str(place).replace("RUN", run))) for place in aside] == before
    requorum("rollback", run, *one.yes, code=0)
    assert _prints(folders) == before
    assert one.configs() == configs
    requorum("cleanup", run, *one.yes, code=0)
    assert not list(one.root.glob("**/*.requorum*"))


def _own_wal_dir(one: Cluster, wal_dir: Path) -> None:
    """Run the member with a WAL dir of its own, with what was in member/wal."""
    old = one.data / "member" / "wal"
    wal_dir.mkdir(parents=True, exist_ok=True)
    for segment in old.iterdir():
        shutil.move(segment, wal_dir / segment.name)
    old.rmdir()
    one.set(one.first, wal_dir=str(wal_dir))


def test_beside(requorum: Requorum, one: Cluster) -> None:
    """The plain case; after a rollback and a cleanup it can be recovered again."""
    clusters.spoil_log(one.first)
    _there_and_back(requorum, one, [one.data], [one.root / "m1" / "data.requorum" / "RUN" / "old"])
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    requorum("cleanup", requorum.run_name(), *one.yes, code=0)
    assert one.revision() > 100
    assert not list(one.root.glob("**/*.requorum*"))


def test_a_data_dir_that_is_a_symlink(requorum: Requorum, one: Cluster) -> None:
    """The link stays a link, and what it points to is recovered."""
    clusters.spoil_log(one.first)
    real = one.root / "disk" / "etcd"
    real.parent.mkdir()
    one.data.rename(real)
    one.data.symlink_to(real)
    _there_and_back(requorum, one, [real], [one.root / "disk" / "etcd.requorum" / "RUN" / "old"])
    assert one.data.is_symlink()


@pytest.mark.root
def test_a_data_dir_that_is_a_mount_root(requorum: Requorum, one: Cluster) -> None:
    """Its children are set aside into a folder inside it; ``lost+found`` stays where it is."""
    clusters.spoil_log(one.first)
    kept = one.data.rename(one.root / "kept")
    one.mount_tmpfs(one.data, "size=600m,mode=0700")
    shutil.copytree(kept, one.data, dirs_exist_ok=True)
    shutil.rmtree(kept)
    (one.data / "lost+found").mkdir()
    (one.data / "lost+found" / "#17").write_text("a part of a file")
    _there_and_back(requorum, one, [one.data], [one.data / ".requorum" / "RUN" / "old"])
    assert (one.data / "lost+found" / "#17").read_text() == "a part of a file"
    assert one.data.is_mount()


def test_a_wal_dir_of_its_own(requorum: Requorum, one: Cluster) -> None:
    """Log and data are set aside each beside itself."""
    clusters.spoil_log(one.first)
    wal_dir = one.root / "fast" / "wal"
    _own_wal_dir(one, wal_dir)
    aside = [one.root / "m1" / "data.requorum" / "RUN" / "old", one.root / "fast" / "wal.requorum" / "RUN" / "old-wal"]
    _there_and_back(requorum, one, [one.data, wal_dir], aside)


@pytest.mark.root
@pytest.mark.slow
def test_a_wal_dir_that_is_a_mount_root(requorum: Requorum, one: Cluster) -> None:
    """The log stays on its own disk."""
    clusters.spoil_log(one.first)
    wal_dir = one.root / "fast"
    one.mount_tmpfs(wal_dir, "size=600m,mode=0700")
    _own_wal_dir(one, wal_dir)
    (wal_dir / "lost+found").mkdir()
    aside = [one.root / "m1" / "data.requorum" / "RUN" / "old", wal_dir / ".requorum" / "RUN" / "old-wal"]
    _there_and_back(requorum, one, [one.data, wal_dir], aside)
    assert list(wal_dir.glob("*.wal"))


def test_a_wal_dir_inside_the_data_dir(requorum: Requorum, one: Cluster) -> None:
    """``--wal-dir /var/lib/etcd/wal`` with ``--data-dir /var/lib/etcd``: the log is set aside by itself, into the same folder."""
    clusters.spoil_log(one.first)
    _own_wal_dir(one, one.data / "wal")
    before, configs = _prints([one.data]), one.configs()
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    run = requorum.run_name()
    assert one.revision() > 100
    aside = one.root / "m1" / "data.requorum" / run
    assert {f"wal/{name}": seen for name, seen in wreck.fingerprint(aside / "old-wal").items()}.items() <= before[
        0
    ].items()
    assert list((one.data / "wal").glob("*.wal"))
    requorum("rollback", run, *one.yes, code=0)
    assert (_prints([one.data]), one.configs()) == (before, configs)
    requorum("cleanup", run, *one.yes, code=0)
    assert not list(one.root.glob("**/*.requorum*"))


@pytest.mark.root
@pytest.mark.parametrize("spoil", [True, False], ids=["rebuild", "start as is"])
@pytest.mark.slow
def test_a_log_on_a_disk_of_its_own(requorum: Requorum, one: Cluster, spoil: bool) -> None:
    """A disk mounted at member/wal keeps its mount: else the next boot would mount the old log over the new data."""
    if spoil:
        clusters.spoil_log(one.first)
    folder = _on_a_disk_of_its_own(one, "wal")
    before = _prints([one.data, folder])
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    assert folder.is_mount(), "the disk was moved away with its mount point: after a reboot the old files are back"
    assert list(folder.glob("*.wal"))
    requorum("rollback", requorum.run_name(), *one.yes, code=0)
    assert folder.is_mount()
    after = _prints([one.data, folder])
    assert after[1] == before[1]
    assert {name: seen for name, seen in after[0].items() if ".requorum" not in name} == before[0]


def _on_a_disk_of_its_own(one: Cluster, part: str) -> Path:
    """Mount a file system at member/PART, with what was in it."""
    folder = one.data / "member" / part if part else one.data / "member"
    kept = folder.rename(one.root / "kept")
    one.mount_tmpfs(folder, "size=600m,mode=0700")
    shutil.copytree(kept, folder, dirs_exist_ok=True)
    shutil.rmtree(kept)
    return folder


def _elsewhere(one: Cluster, part: str, target: Path, *, relative: bool = False) -> None:
    """Move a folder of the data dir to another place, and leave a link."""
    folder = one.data / part
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.move(folder, target)
    folder.symlink_to(os.path.relpath(target, folder.parent.resolve()) if relative else target)


def _bind(one: Cluster, part: str) -> None:
    """Let a folder of the data dir be a mount of another folder of the same file system."""
    folder, store = one.data / part, one.root / "store"
    folder.rename(store)
    folder.mkdir(mode=0o700)
    subprocess.run(["mount", "--bind", store, folder], check=True, timeout=10)


def _all_linked(one: Cluster) -> None:
    """The data dir, ``member`` and both folders in it, each to another disk."""
    for number, part in enumerate(("", "member", "member/snap", "member/wal")):
        one.mount_tmpfs(one.root / f"disk{number}", "size=600m")
        _elsewhere(one, part, one.root / f"disk{number}" / "m1", relative=number % 2 == 0)


def _to_another_disk(one: Cluster, part: str) -> None:
    one.mount_tmpfs(one.root / "disk", "size=600m,mode=0755")
    _elsewhere(one, part, one.root / "disk" / "m1")


LAYOUTS: dict[str, Callable[[Cluster], object]] = {
    "member is a link": lambda cluster: _elsewhere(cluster, "member", cluster.root / "fast" / "m1", relative=True),
    "member is a link to another disk": lambda cluster: _to_another_disk(cluster, "member"),
    "snap is a link to another disk": lambda cluster: _to_another_disk(cluster, "member/snap"),
    "wal is a link to another disk": lambda cluster: _to_another_disk(cluster, "member/wal"),
    "wal is a link within the data dir": lambda cluster: _elsewhere(
        cluster, "member/wal", cluster.data / "log", relative=True
    ),
    "everything is a link": _all_linked,
    "member is a mount": lambda cluster: _on_a_disk_of_its_own(cluster, ""),
    "snap is a mount": lambda cluster: _on_a_disk_of_its_own(cluster, "snap"),
    "the data dir is a bind mount": lambda cluster: _bind(cluster, ""),
    "member is a bind mount": lambda cluster: _bind(cluster, "member"),
    "wal is a bind mount": lambda cluster: _bind(cluster, "member/wal"),
}


def _whole(one: Cluster) -> dict[str, object]:
    """Every file and folder of a cluster but the logs of its etcd and what runs keep: links as links, and what they lead to."""
    kept = (".requorum", "etcd.log", "config.log", "lost+found")
    return {path: seen for path, seen in wreck.fingerprint(one.root).items() if not any(name in path for name in kept)}


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["rebuild", "start as is"])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_links_and_mounts(requorum: Requorum, one: Cluster, layout: str, kind: str) -> None:
    """Whatever is a link or a mount stays one, the data goes where it leads, and a rollback brings every byte back."""
    if kind == "rebuild":
        clusters.spoil_log(one.first)
    LAYOUTS[layout](one)
    before = _whole(one)
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    assert one.revision() > 100
    after = _whole(one)
    kinds = {path: seen[3] for path, seen in before.items() if not path.endswith((".wal", ".snap"))}  # type: ignore[index]
    assert {path: after[path][3] for path in kinds} == kinds  # type: ignore[index]
    run = requorum.run_name()
    requorum("rollback", run, *one.yes, code=0)
    assert _whole(one) == before
    requorum("cleanup", run, *one.yes, code=0)
    assert not list(one.root.glob("**/*.requorum*"))
    assert _whole(one) == before


@pytest.mark.parametrize("kind", ["rebuild", "start as is"])
@pytest.mark.slow
def test_what_others_put_there(requorum: Requorum, one: Cluster, kind: str) -> None:
    """etcd's config, its certificates, a backup and a hard link to the db: each stays where it is, to the byte, from the
    recovery to the cleanup; etcd runs with them meanwhile."""
    if kind == "rebuild":
        clusters.spoil_log(one.first)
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
    before = _whole(one)

    def theirs() -> dict[str, object]:
        return {path: seen for path, seen in _whole(one).items() if path.endswith((*others, "backup/db"))}

    kept = theirs()
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    assert one.revision() > 100
    assert theirs() == kept
    run = requorum.run_name()
    requorum("rollback", run, *one.yes, code=0)
    assert {path: seen for path, seen in _whole(one).items() if "fixtures" not in path} == {
        path: seen for path, seen in before.items() if "fixtures" not in path
    }
    requorum("cleanup", run, *one.yes, code=0)
    assert theirs() == kept
    assert not list(one.root.glob("**/*.requorum*"))


def test_a_member_that_begins_empty(requorum: Requorum, three: Cluster) -> None:
    """Its etcd removes the WAL dir with all that lies there, so that is set aside whole; a link in its place is refused before
    anything is changed."""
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


def test_a_start_as_is_is_taken_back(requorum: Requorum, one: Cluster) -> None:
    """A start as is leaves a copy, and a rollback brings every byte back."""
    before, configs = one.disks(), one.configs()
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    requorum("rollback", requorum.run_name(), *one.yes, code=0)
    assert (one.disks(), one.configs()) == (before, configs)


def _moves(three: Cluster) -> tuple[str, str]:
    """Let the member with the lowest log have another peer URL in every configuration: (the old one, the new one)."""
    moved = min(three.members, key=lambda member: waldir.read_log(str(member.data_dir / "member/wal")).last)
    (port,) = cluster.free_ports(1)
    here = f"http://127.0.0.1:{port}"
    for member in three.members:
        three.replace_in_config(member, moved.peer_url, here)
    return moved.peer_url, here


def _listed(three: Cluster) -> str:
    argv = [str(three.etcd_dir / "etcdctl"), f"--endpoints={three.first.client_url}", "member", "list"]
    env = {"ETCDCTL_API": "3"}
    return subprocess.run(argv, capture_output=True, text=True, timeout=20, check=True, env=env).stdout


@pytest.mark.slow
def test_a_member_that_moved_joins_by_itself(requorum: Requorum, three: Cluster) -> None:
    """Its host has another address since the outage: it calls the others. What they know of it is left to the operator, who is
    told what to type."""
    before, here = _moves(three)
    ended = requorum("recover", "-i", three.inventory, *three.yes, "-o", "json", code=3)
    told = json.loads(ended.out)
    assert told["verdict"] == "start as is"
    assert any("member update" in warning and here in warning for warning in told["proof"]["warnings"])
    assert before in _listed(three)
    assert "member update" in requorum("check", "-i", three.inventory, code=3).out


@pytest.mark.slow
def test_a_member_that_moved_and_must_be_sent_a_snapshot(requorum: Requorum, three: Cluster) -> None:
    """The others went on without it, past what their logs still hold: a leader has to reach it, so the run makes it known."""
    for member in three.members:
        three.set(member, snapshot_count="20", experimental_snapshot_catchup_entries="5")
    three.running += cluster.start(three.members[:2], three.etcd_dir)
    for number in range(100):
        three.call("/v3/kv/put", key=b64(f"/late/{number}"), value=b64("x"))
    three.kill()
    before, here = _moves(three)
    assert before == three.members[2].peer_url
    told = json.loads(requorum("recover", "-i", three.inventory, *three.yes, "-o", "json", code=3).out)
    assert told["verdict"] == "start as is"
    (updated,) = [reason for reason in told["proof"]["warning_reasons"] if reason["code"] == "peer-url-updated"]
    assert here in updated["text"]
    assert here in _listed(three)
    assert before not in _listed(three)
