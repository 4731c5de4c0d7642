"""Backups are opened as people keep them. The real programs make the files."""

import contextlib
import io
import json
import os
import random
import shutil
import tarfile
from pathlib import Path

import pytest

from lab.tools import packers
from requorum.hosts import transfer
from requorum.hosts.connection import LocalConnection, SshConnection
from requorum.hosts.location import Location
from requorum.hosts.shell.connection import Shell
from requorum.hosts.shell.root_shells import RootShells
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import files
from requorum.survey import gather
from requorum.survey.datafiles import workspace
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.datafiles.unpacking import archives, layers
from requorum.survey.evidence.codes import NOT_UNPACKED_CODES
from requorum.survey.readers import data_dir, wal
from requorum.survey.snapshots.candidates import BackupReader
from requorum.verdict.checks import packing
from tests.hosts.test_hosts import open_local_session

pytestmark = pytest.mark.root  # to install the programs

HERE = LocalConnection()
CRLF = r"perl -pe 's/\n/\r\n/'"
AGE = "age -e -i key"
PACKED = {
    "gzip < s": ("gzip",),
    "xz -0 < s": ("xz",),
    "zstd < s": ("zstd",),
    "pzstd -qc s": ("zstd",),
    "bzip2 < s": ("bzip2",),
    "head -c 5000 s | gzip; tail -c +5001 s | gzip": ("gzip",),
    "zip -q - key s": ("zip",),
    "zip -q < s | cat": ("zip",),
    "tar c key s": ("tar",),
    "tar c key; tar c s": ("tar",),
    "tar cz key > pki.tgz; tar cz --format=pax pki.tgz s": ("gzip", "tar"),
    "gzip < s > inner; tar c inner": ("tar", "gzip"),
    f"zstd < s | {AGE}": ("age", "zstd"),
    f"{AGE} -a < s": ("age",),
    f"{AGE} -a < s | {CRLF}": ("age",),
}
ALTERED = [
    f"{CRLF} < s",
    "script -qc 'cat s' /dev/null < /dev/null",
    f"{CRLF} < s | {CRLF}",
    "echo 'Defaulted container \"etcd\"'; cat s",
    "cat s; echo 'Snapshot saved at /dev/stdout'",
    f"(echo Welcome; cat s; echo Bye) | {CRLF}",
    "cat s; head -c 512 /dev/zero",
    "dd if=s bs=64k conv=sync",
    "base64 -w0 s",
    f"(echo Welcome; gzip < s | base64; echo Connection closed.) | {CRLF}",
    f"(echo Welcome; gzip < s; echo Bye) | {CRLF}",
    f"{CRLF} < s | gzip",
    f"echo 'tar: Removing leading /'; tar c s | {CRLF}",
    f"zip -q - s | {CRLF}",
    f"{AGE} < s | {CRLF}",
]
UNOPENED = {
    **dict.fromkeys(
        [f"{pack} | head -c -30" for pack in ("gzip < s", "xz -0 < s", "zstd < s", "bzip2 < s", "zip -q - s")],
        "archive-truncated",
    ),
    "tar c s | head -c 9000": "archive-truncated",
    "tar -c -b1 s | head -c -1024": "archive-truncated",
    "gzip < s | head -c -8; echo 1234567": "archive-damaged",
    f"{AGE} < s | head -c -1": "archive-damaged",
    "echo Welcome; head -c -1 s; echo": "archive-damaged",
    "head -c 5000 s | gzip; tail -c +5001 s | gzip | tail -c +2": "archive-damaged",
    "head -c -32 s | base64": "archive-damaged",
    "age-keygen -o other; age -e -i other < s": "wrong-identity",
    "zip -qP secret - s": "unsupported-format",
    "head -c 70M /dev/zero | zstd": "unpack-limit",
    "cat s" + " | gzip" * 9: "unpack-limit",
    "tar cz key": "invalid",
}


@pytest.fixture
def pack(one, tmp_path, monkeypatch):
    """``pack(script)`` returns a file with the script's output. ``s`` is a snapshot, and ``data`` a later data dir."""
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))
    packers.prepare(tmp_path)
    shutil.copy(one.saved, tmp_path / "s")
    (tmp_path / "data").mkdir()
    (one.data / "member").rename(tmp_path / "data/member")

    def run(script: str) -> str:
        packers.shell(tmp_path, f"({script}) > backup")
        return str(tmp_path / "backup")

    return run


@pytest.fixture
def data(tmp_path):
    with DataFiles([tmp_path / "key"]) as opened:
        yield opened


@pytest.fixture
def read(data):
    return lambda path: read_backup(data, str(path))


def read_backup(data, path, host=""):
    return BackupReader(files=data, in_full=True).read_one(Location(host, path))


def unpacked(data, path: str) -> bytes:
    with data.reader(HERE, path).read_from(path, 0) as file:
        return file.read()


def finding_codes(report: dict) -> set[str]:
    return {finding["code"] for finding in report["verdict"]["findings"]}


@pytest.mark.parametrize("script", [*PACKED, *ALTERED])
def test_backup_yields_the_original_snapshot(data, script, pack, read, one):
    path = pack(script)
    before = Path(path).read_bytes()
    snapshot = read(path)
    assert snapshot.sound_db, snapshot
    assert (snapshot.db.path, snapshot.db.status.trailer) == (path, True)
    assert unpacked(data, path) == one.saved.read_bytes()
    assert bool(snapshot.packing.repairs) == (script in ALTERED)
    assert script in ALTERED or snapshot.packing.layers == PACKED[script]
    assert Path(path).read_bytes() == before


@pytest.mark.parametrize("script", UNOPENED)
def test_each_failure_has_its_own_code_and_leaves_nothing(script, pack, read):
    assert read(pack(script)).db.code == UNOPENED[script]
    assert not list(workspace.directory().glob("backup-*"))


@pytest.mark.parametrize("has_python", [True, False])
def test_backup_on_a_host_is_unpacked_here(data, has_python, pack, read, one, tmp_path, monkeypatch):
    stand_ins = tmp_path / "bin"
    stand_ins.mkdir()
    (stand_ins / "ssh").write_text('#!/bin/sh\nfor command; do :; done\nexec sh -c "$command"\n')
    (stand_ins / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(stand_ins), prepend=os.pathsep)
    host = (
        SshConnection("m1", Address(host="127.0.0.1"), tmp_path / "control")
        if has_python
        else Shell("m1", open_local_session, RootShells("m1", open_local_session))
    )
    with contextlib.closing(host):
        assert host.has_python == has_python
        for script in (f"tar cz s | {AGE}", "dd if=s bs=64k conv=sync" if has_python else "cat s; echo"):
            path = pack(script)
            assert read_backup(data.through({"m1": host}), path, "m1").sound_db.status.trailer
            digest, copy = files.compute_sha256(one.saved), tmp_path / "copy"
            transfer.copy(data.reader(host, path), path, [(host, str(copy))], digest, lambda *_: None)
            assert copy.read_bytes() == one.saved.read_bytes()


def test_plain_files_are_read_in_place(data, pack, read, tmp_path):
    shutil.copy(tmp_path / "s", pack("gzip < s") + "#2")
    for path in (tmp_path / "s", tmp_path / "data/member/snap/db", tmp_path / "backup#2"):
        assert read(path).sound_db
        assert data.reader(HERE, str(path)) is HERE
    assert not workspace.directory().exists()


@pytest.mark.parametrize("suffix", [b"", b"\n", b"Snapshot saved\n", bytes(512), bytes(4096 - 32)], ids=len)
def test_checksum_is_verified_whatever_follows_it(suffix, pack, read, one, tmp_path):
    content, db = bytearray(one.saved.read_bytes()), tmp_path / "data/member/snap/db"
    for faults in ([], ["trailer"]):
        content[2000] = len(faults)  # an unused byte, which only the checksum covers
        data = tmp_path / f"member{len(faults)}"
        shutil.copytree(db.parent, data / "member/snap")
        (data / "member/snap/db").write_bytes(content + suffix)
        for evidence in (read(data / "member/snap/db").db, data_dir.read_member(str(data), "", in_full=True)[0]):
            assert [fault.kind for fault in evidence.faults] == faults


@pytest.mark.parametrize(
    "script",
    ["tar cSz data", "zip -qr1 - data", "tar cS -C data/member .", "mv data/member/wal logs; tar cS logs data"],
)
def test_data_dir_yields_its_db_and_wal(data, script, pack, read, tmp_path, requorum):
    entries = wal.read_entries(str(tmp_path / "data/member/wal"), 1, 300, 1 << 24)
    plain = requorum.json("inspect", "--verify", tmp_path / "data")
    snapshot = read(pack(script))
    assert data.reader(HERE, snapshot.wal_dir).call(wal.read_entries, snapshot.wal_dir, 1, 300, 1 << 24) == entries
    report = requorum.json("inspect", "--verify", snapshot.path)
    assert (report["tail"], report["snapshot"]) == (plain["tail"], plain["snapshot"])
    assert str(workspace.directory()) not in str(report)


def test_every_backup_in_an_archive_is_offered_or_reported(pack, one, requorum):
    path = pack("touch -d 2020-01-01 s; cp data/member/snap/db new; gzip < s | head -c 99 > cut; tar cz s new cut")
    report = requorum.json("survey", "--verify", "-i", one.inventory, "--snapshot", path)
    entries = {item["path"]: item["packing"]["entry"] for item in report["survey"]["snapshots"] if item["packing"]}
    assert entries == {path: "new", f"{path}#2": "s"}
    assert {"archive-several-backups", "archive-entry-skipped"} <= finding_codes(report)
    older = ("--snapshot", f"{path}#2", "--source", f"snapshot {path}#2")
    assert requorum.json("plan", "-i", one.inventory, *older)["source"]["db"] == f"{path}#2"


def test_large_unrelated_entry_is_ignored(pack, read):
    snapshot = read(pack("head -c 70M /dev/zero | zstd > audit.log.zst; tar c audit.log.zst s"))
    assert snapshot.sound_db
    assert not snapshot.packing.skipped


def test_released_backup_is_freed_and_can_be_reopened(data, pack, read):
    path = read(pack("gzip < s")).path
    unpacked = Path(data.local_path(HERE, path))
    data.release(HERE, path)
    assert not unpacked.exists()
    assert Path(data.local_path(HERE, path)).exists()


def test_encrypted_entry_is_not_passed_over_silently(pack, one, requorum):
    path = pack(f"{AGE} < s > new.db.age; tar c s new.db.age")
    output = " ".join(requorum("restore", path, "-i", one.inventory, "--dry-run", code=0).out.split())
    assert "(entry s, revision" in output
    assert "new.db.age" in output
    survey = gather.survey_dirs([Path(path).parent / "data"], snapshots=[Path(path)], in_full=False)
    assert "new.db.age" in packing.describe_openable(survey)[0]


def test_repair_is_reported(pack, one, requorum):
    options = ("-i", one.inventory, "--snapshot", pack(ALTERED[0]))
    assert "snapshot-repaired" in finding_codes(requorum.json("survey", *options))
    assert str(workspace.directory()) in requorum("plan", *options, code=0).out


def test_encrypted_backup_needs_its_identity(pack, one, requorum, tmp_path, monkeypatch):
    path = pack("ssh-keygen -qt ed25519 -N '' -f ssh; age -R ssh.pub < s")
    options = ("-i", one.inventory, "--snapshot", path)
    assert requorum.json("survey", *options)["verdict"]["rule_code"] == "disks-not-read"
    assert "--identity" in requorum.fails("backup-not-unpacked", "plan", *options).err
    secret = (tmp_path / "key").read_text().split()[-1]
    (tmp_path / "typo").write_text(secret[:-1])
    for key in ("key", "ssh.pub", "missing", "typo"):
        error = requorum.fails("backup-not-unpacked", "inspect", path, "--identity", tmp_path / key, code=1)
        assert secret[20:40] not in error.err
    assert secret not in requorum("inspect", path, "--identity", secret, code=2).err
    monkeypatch.setenv("REQUORUM_IDENTITY", f"{tmp_path}/key:{tmp_path}/ssh")
    assert requorum.json("plan", *options)["source"]["db"] == path


def test_entry_names_and_links_never_become_paths(pack, read, one, tmp_path):
    content, outside = one.saved.read_bytes(), tmp_path / "outside"
    outside.mkdir()
    with tarfile.open(tmp_path / "backup", "w") as tar:
        link = tarfile.TarInfo("link")
        link.type, link.linkname = tarfile.SYMTYPE, str(outside)
        tar.addfile(link)
        for name in ("link/a", f"{outside}/b", "../../../outside/c", f"{outside}/{0:016x}-{0:016x}.wal"):
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    assert read(tmp_path / "backup").sound_db
    assert not list(outside.iterdir())
    assert workspace.directory().stat().st_mode & 0o777 == 0o700
    assert {path.stat().st_nlink for path in workspace.directory().rglob("*") if path.is_symlink()} == {0}


def test_size_entries_and_headers_are_bounded(pack, read, tmp_path, monkeypatch):
    many = tarfile.TarInfo("empty").tobuf() * (workspace.MAX_ENTRIES + 1)
    long_name = tarfile.TarInfo("x" * archives.MAX_HEADER_BYTES).tobuf(tarfile.GNU_FORMAT)
    for content in (many, long_name):
        (tmp_path / "crafted").write_bytes(content + bytes(1024))
        assert read(tmp_path / "crafted").db.code == "unpack-limit"
    monkeypatch.setenv(workspace.LIMIT_VARIABLE, "1")
    for packer in ("gzip", "zip -q", AGE):
        assert read(pack(f"(cat s; head -c 2M /dev/zero) | {packer}")).db.code == "unpack-limit"


def test_full_disk_is_reported(pack, read, one, tmp_path, monkeypatch):
    path = pack("mkdir small; mount -t tmpfs -o size=1m tmpfs small; gzip < s")
    try:
        monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "small"))
        assert read(path).db.code == "no-space"
    finally:
        packers.shell(tmp_path, "umount -l small")


def test_backup_is_unpacked_once_unless_it_changes(data, pack, read):
    path = pack("gzip < s")
    first, local = read(path), data.local_path(HERE, path)
    assert (read(path), data.local_path(HERE, path)) == (first, local)
    assert read(pack("gzip < data/member/snap/db")).db.revision > first.db.revision


def test_crlf_is_undone_across_block_boundaries():
    original = b"\r\n\n\r\r\na\r"
    altered = original.replace(b"\n", b"\r\n")
    for cut in range(len(altered)):
        assert b"".join(layers.without_cr([altered[:cut], altered[cut:]])) == original


def test_mutated_backup_is_never_mistaken_for_a_verified_one(pack, one, tmp_path):
    rng = random.Random(os.environ.get("REQUORUM_SEED", "1"))
    for script in (*PACKED, *ALTERED):
        path = pack(script)
        original = Path(path).read_bytes()
        for _ in range(100 if "REQUORUM_SEED" in os.environ else 12):
            content = bytearray(original)
            at = rng.choice([rng.randrange(200), len(content) - rng.randrange(200), rng.randrange(len(content))])
            content[at : at + rng.choice([0, 1, 1, 1, 4, 512, len(content)])] = rng.randbytes(rng.choice([0, 1, 1, 4]))
            mutated = tmp_path / f"mutated-{rng.getrandbits(64)}"
            mutated.write_bytes(content)
            with DataFiles([tmp_path / "key"]) as data:
                snapshot = read_backup(data, str(mutated))
                if not (db := snapshot.readable_db):
                    assert snapshot.db.code in {*NOT_UNPACKED_CODES, "invalid", "empty"} - {"unpack-failed"}, script
                elif (db.sound and db.status.trailer) or (snapshot.packing and snapshot.packing.repairs):
                    assert unpacked(data, str(mutated)) == one.saved.read_bytes(), script
            mutated.unlink()


@pytest.mark.slow
@pytest.mark.etcd
def test_killed_recovery_leaves_no_data_and_resumes_with_the_identity(pack, one, requorum, tmp_path):
    path, key = pack(f"zstd < s | {AGE}"), ("--identity", tmp_path / "key")
    revision = requorum.json("inspect", one.saved)["db"]["revision"]
    requorum("rebuild", path, *key, "-o", tmp_path / "out.db", "--etcd-dir", one.etcd_dir, code=(0, 3))
    assert requorum.json("inspect", tmp_path / "out.db")["db"]["revision"] == revision
    yes = ("--yes", "--confirm", requorum.json("survey", "-i", one.inventory)["verdict"]["cluster"])
    requorum.killed_at("begin", "fence", 1, "recover", "-i", one.inventory, "--snapshot", path, *key, *yes)
    assert not [file for file in workspace.directory().rglob("*") if file.is_file() and file.stat().st_size]
    assert "--identity" in requorum("resume", requorum.run_name(), *yes, code=7).err
    requorum("resume", requorum.run_name(), *key, *yes, code=(0, 3))
    assert not list(workspace.directory().glob("backup-*"))
    assert requorum.json("inspect", one.db)["db"]["revision"] >= revision


def test_missing_key_does_not_fall_back_to_an_older_backup(requorum, one, pack, tmp_path):
    newer = pack(f"tar cS data | {AGE}")
    plan = ("plan", "-i", one.inventory, "--snapshot", newer, "--snapshot", one.saved)
    assert "--identity" in requorum(*plan, code=4).err
    requorum(*plan, "--source", f"snapshot {one.saved}", code=0)
    source = json.loads(requorum(*plan, "--identity", tmp_path / "key", "-o", "json", code=0).out)["source"]
    assert source["id"] == f"snapshot {newer} + WAL"
