"""What a survey tells of a member over plain shell, against what it tells of the same disk with a Python there."""

import dataclasses
import os
import shutil
import struct
from pathlib import Path

import pytest

from requorum.deployments import hostfile
from requorum.etcdfiles.wal import waldir
from requorum.evidence.model import LogEvidence, MemberEvidence, WalSlice
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.system import files
from requorum.survey import gather
from requorum.survey.compare import merge, wals

from .rewritten import rewrite
from .test_hosts import _open

NAMES = ("m1", "m2", "m3")


def members(disks: Path, bare: tuple[str, ...]) -> tuple[list[MemberEvidence], dict[str, Connection]]:
    """The disks as a survey reads them, some over plain shell."""
    connections: dict[str, Connection] = {
        name: Shell(name, _open) if name in bare else LocalConnection() for name in NAMES
    }
    read = [
        gather.read_dir(connections[name], str(disks / name / "data"), name, wal_dir="", in_full=True) for name in NAMES
    ]
    return read, connections


def change(wal_dir: Path, index: int) -> None:
    """Let a log hold another entry at an index, under the same term."""
    log = waldir.read_log(str(wal_dir))
    assert log.hard_state is not None
    entries = [log.entries[at] for at in sorted(log.entries)]
    entries = [dataclasses.replace(entry, data=b"") if entry.index == index else entry for entry in entries]
    rewrite(wal_dir, log, entries, log.hard_state.commit)


@pytest.mark.slow
@pytest.mark.parametrize("bare", [(), ("m1",), ("m2",), NAMES])
def test_a_history_that_was_rewritten(disks: Path, bare: tuple[str, ...]) -> None:
    """The entry from which on one log holds something else is found, wherever there is a Python."""
    read, connections = members(disks, bare)
    assert wals.find_forks(read, lambda member: connections[member.name]) == ()
    (log,) = [member.log for member in read if member.name == "m2"]
    assert isinstance(log, LogEvidence)
    index = log.last_index - 40
    change(disks / "m2/data/member/wal", index)
    read, connections = members(disks, bare)
    (fork,) = wals.find_forks(read, lambda member: connections[member.name])
    assert (fork.index, fork.groups) == (index, (("m1", "m3"), ("m2",)))


@pytest.mark.slow
def test_a_log_that_etcd_has_cut(disks: Path) -> None:
    """The copy that etcd kept of a segment before it cut it is read, and its entries can be had, over plain shell as well."""
    (segment,) = (disks / "m2/data/member/wal").glob("*.wal")
    shutil.copy(segment, segment.with_name(f"{segment.name}.broken"))
    os.truncate(segment, len(segment.read_bytes().rstrip(b"\0")) - 2000)
    assert told(disks, segment, ()) == told(disks, segment, ("m2",))


def told(disks: Path, segment: Path, bare: tuple[str, ...]) -> tuple[object, ...]:
    """What is told of a log that etcd has cut, with its last entries."""
    read, connections = members(disks, bare)
    (own,) = [member.log for member in read if member.name == "m2"]
    assert isinstance(own, LogEvidence)
    assert own.wal_dir == f"{segment}.broken"
    assert wals.find_forks(read, lambda member: connections[member.name]) == ()
    piece = WalSlice(member="m2", first=own.last_index - 5, last=own.last_index, why="")
    entries = [*merge.fetch_batches([piece], lambda name: (connections[name], own.wal_dir))]
    return own.runs, own.last_index, own.commit, own.refusals, entries


@pytest.mark.parametrize("replaced", [False, True], ids=["at rest", "written meanwhile"])
def test_a_db_that_is_written_while_it_is_fetched_is_not_believed(disks, tmp_path, replaced):
    """Its pages are fetched one by one, and etcd reuses them: a mix of two states must not count as evidence."""
    db = disks / "m1/data/member/snap/db"
    later = tmp_path / "later"
    shutil.copy(db, later)
    if replaced:
        advance_txid(later, 2)
    tail = tmp_path / "bin/tail"  # the host's db moves on right after its first pages were fetched
    tail.parent.mkdir()
    tail.write_text(f'#!/bin/sh\n{shutil.which("tail")} "$@"\n[ ! -e {later} ] || mv {later} {db}\n')
    tail.chmod(0o755)
    host = Shell("m1", lambda script, words: _open(f"PATH={tail.parent}:$PATH; {script}", words))
    read = gather.read_dir(host, str(disks / "m1/data"), "m1", wal_dir="", in_full=False)
    assert not later.exists()
    assert isinstance(read.log, LogEvidence)
    assert (read.db.code == "changed") if replaced else read.db.sound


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
    host, path = Shell("m1", _open), tmp_path / "huge"
    path.touch()
    os.truncate(path, 1 << 40)
    with pytest.raises(hostfile.OverLimit):
        hostfile.read(host, path)
    with pytest.raises(OSError, match="too large"):
        host.call(files.read_file, path)
    with pytest.raises(OSError, match="not a regular file"):
        hostfile.read(host, tmp_path)
