"""A survey gets the same evidence through the shell fallbacks as with Python on the host."""

import dataclasses
import os
import shutil
import struct
from pathlib import Path

import pytest

from requorum.deployments import hostfile
from requorum.etcd.wal import waldir
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.system import files
from requorum.survey.compare import merge, wals
from requorum.survey.evidence.model import LogEvidence, MemberEvidence, WalSlice
from requorum.survey.member import reading
from tests.helpers.wal_rewrite import rewrite_wal
from tests.hosts.test_hosts import open_local_session

NAMES = ("m1", "m2", "m3")


def read_members(disks: Path, shell_only: tuple[str, ...]) -> tuple[list[MemberEvidence], dict[str, Connection]]:
    """Read all members, using the shell fallbacks for those in ``shell_only``. Return the evidence and connections."""
    connections: dict[str, Connection] = {
        name: Shell(name, open_local_session) if name in shell_only else LocalConnection() for name in NAMES
    }
    evidence = [
        reading.read_dir(connections[name], str(disks / name / "data"), name, wal_dir="", in_full=True)
        for name in NAMES
    ]
    return evidence, connections


def alter_entry(wal_dir: Path, index: int) -> None:
    """Replace the data of one WAL entry, keeping its term."""
    wal = waldir.read_log(str(wal_dir))
    assert wal.hard_state is not None
    entries = [wal.entries[position] for position in sorted(wal.entries)]
    entries = [dataclasses.replace(entry, data=b"") if entry.index == index else entry for entry in entries]
    rewrite_wal(wal_dir, wal, entries, wal.hard_state.commit)


@pytest.mark.slow
@pytest.mark.parametrize("shell_only", [(), ("m1",), ("m2",), NAMES])
def test_fork_is_found_with_any_mix_of_shell_and_python_hosts(disks: Path, shell_only: tuple[str, ...]) -> None:
    evidence, connections = read_members(disks, shell_only)
    assert wals.find_forks(evidence, lambda member: connections[member.name]) == ()
    (wal,) = [member.log for member in evidence if member.name == "m2"]
    assert isinstance(wal, LogEvidence)
    index = wal.last_index - 40
    alter_entry(disks / "m2/data/member/wal", index)
    evidence, connections = read_members(disks, shell_only)
    (fork,) = wals.find_forks(evidence, lambda member: connections[member.name])
    assert (fork.index, fork.groups) == (index, (("m1", "m3"), ("m2",)))


@pytest.mark.slow
def test_shell_reads_the_broken_segment_that_etcd_kept_after_a_repair(disks: Path) -> None:
    (segment,) = (disks / "m2/data/member/wal").glob("*.wal")
    shutil.copy(segment, segment.with_name(f"{segment.name}.broken"))
    os.truncate(segment, len(segment.read_bytes().rstrip(b"\0")) - 2000)
    assert summarize_repaired_wal(disks, segment, ()) == summarize_repaired_wal(disks, segment, ("m2",))


def summarize_repaired_wal(disks: Path, segment: Path, shell_only: tuple[str, ...]) -> tuple[object, ...]:
    """Return a summary of m2's repaired WAL, and its last entries."""
    evidence, connections = read_members(disks, shell_only)
    (wal,) = [member.log for member in evidence if member.name == "m2"]
    assert isinstance(wal, LogEvidence)
    assert wal.wal_dir == f"{segment}.broken"
    assert wals.find_forks(evidence, lambda member: connections[member.name]) == ()
    wal_slice = WalSlice(member="m2", first=wal.last_index - 5, last=wal.last_index, why="")
    entries = [*merge.fetch_batches([wal_slice], lambda name: (connections[name], wal.wal_dir))]
    return wal.runs, wal.last_index, wal.commit, wal.refusals, entries


@pytest.mark.parametrize("replaced", [False, True], ids=["at rest", "written meanwhile"])
def test_db_modified_during_the_fetch_is_rejected(disks, tmp_path, replaced):
    """Pages are fetched one by one while etcd reuses them, so the result could mix two states."""
    db = disks / "m1/data/member/snap/db"
    later = tmp_path / "later"
    shutil.copy(db, later)
    if replaced:
        advance_txid(later, 2)
    tail = tmp_path / "bin/tail"  # replaces the db right after its first pages are fetched
    tail.parent.mkdir()
    tail.write_text(f'#!/bin/sh\n{shutil.which("tail")} "$@"\n[ ! -e {later} ] || mv {later} {db}\n')
    tail.chmod(0o755)
    host = Shell("m1", lambda script, args: open_local_session(f"PATH={tail.parent}:$PATH; {script}", args))
    evidence = reading.read_dir(host, str(disks / "m1/data"), "m1", wal_dir="", in_full=False)
    assert not later.exists()
    assert isinstance(evidence.log, LogEvidence)
    assert (evidence.db.code == "changed") if replaced else evidence.db.sound


def advance_txid(path, count):
    """Raise the transaction id in both meta pages of a db, and renew their FNV-1a checksums."""
    raw = bytearray(path.read_bytes())
    for start in (16, 4096 + 16):
        struct.pack_into("<Q", raw, start + 48, struct.unpack_from("<Q", raw, start + 48)[0] + count)
        digest = 0xCBF29CE484222325
        for byte in raw[start : start + 56]:
            digest = (digest ^ byte) * 0x100000001B3 % (1 << 64)
        struct.pack_into("<Q", raw, start + 56, digest)
    path.write_bytes(raw)


def test_reads_are_bounded(tmp_path: Path) -> None:
    """A huge file is refused for its size, and a directory is not reported as missing."""
    host, path = Shell("m1", open_local_session), tmp_path / "huge"
    path.touch()
    os.truncate(path, 1 << 40)
    with pytest.raises(hostfile.OverLimit):
        hostfile.read(host, path)
    with pytest.raises(OSError, match="too large"):
        host.call(files.read_file, path)
    with pytest.raises(OSError, match="not a regular file"):
        hostfile.read(host, tmp_path)
