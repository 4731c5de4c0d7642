"""The files and faults of the directory and ssh stores."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.base.runtime.polling import wait_until
from requorum.features.backups.stores.base import FULL_HINT, Denied, Missing, StoreError
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.stores.ssh import SshStore, parse_listing
from requorum.hosts.connection import Connections
from requorum.hosts.rpc.codec import ProtocolError
from requorum.hosts.ssh.address import HERE, Address
from requorum.inventory.backups import StoreSettings

MIB = bytes(1 << 20)


@pytest.fixture(params=["directory", pytest.param("ssh", marks=pytest.mark.root)])
def store(request, tmp_path):
    local = StoreSettings(url=str(tmp_path / "store"))
    with open_stores([request.getfixturevalue("sshd").store() if request.param == "ssh" else local]) as (store,):
        yield store


def root_of(store):
    return Path(store.url.rpartition(":")[2])


def children():
    return set(map(int, Path("/proc/thread-self/children").read_text().split()))


def test_files_are_private_and_empty_directories_are_removed(store):
    root = root_of(store)
    store.put("a/b/c", [MIB])
    assert [(root / name).stat().st_mode & 0o777 for name in ("", "a", "a/b", "a/b/c")] == [0o700] * 3 + [0o600]
    assert store.objects()[0].modified == pytest.approx((root / "a/b/c").stat().st_mtime, abs=1e-3)
    store.delete("a/b/c")
    assert list(root.iterdir()) == []


def test_foreign_files_are_harmless(store):
    root = root_of(store)
    store.put("a/b", [b"x"])
    (root / "lost+found").mkdir(0)
    (root / "loop").symlink_to(root)
    (root / "two\nlines").touch()
    os.mkfifo(root / "fifo")
    for call in (lambda: store.put("a", [b"x"]), lambda: store.put("a/b/c", [MIB]), lambda: store.objects("a/b")):
        with pytest.raises(StoreError, match="directory"):
            call()
    with pytest.raises(Missing):
        list(store.get("fifo"))
    assert [stored.key for stored in store.objects()] == ["a/b"]


def test_a_killed_writer_leaves_only_a_listed_temporary_file(store):
    code = """
import sys
from requorum.features.backups.stores.opening import StoreSettings, open_stores
with open_stores([StoreSettings(url=sys.argv[1])]) as (store,):
    store.put("a/b", iter(lambda: sys.stdin.buffer.read(1 << 20), b""))
"""
    with subprocess.Popen([sys.executable, "-c", code, store.url], stdin=subprocess.PIPE) as writer:
        writer.stdin.write(MIB)
        writer.stdin.flush()
        assert wait_until(lambda: [stored.size for stored in store.objects()] == [len(MIB)], 60)
        writer.kill()
    (left,) = store.objects()
    assert left.key.startswith("a/.b.")
    store.delete(left.key)
    assert list(root_of(store).iterdir()) == []


@pytest.mark.root
def test_a_full_disk_keeps_the_old_object(store):
    root_of(store).mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", root_of(store)], check=True)
    try:
        store.put("a", [b"old"])
        for chunks in ([bytes(100_000)], [bytes(300_000)], [MIB] * 20):
            with pytest.raises(StoreError) as caught:
                store.put("a", chunks)
            assert caught.value.hint == FULL_HINT
            assert [(stored.key, stored.size) for stored in store.objects()] == [("a", 3)]
    finally:
        subprocess.run(["umount", "-l", root_of(store)], check=True)


@pytest.mark.parametrize("fault", [signal.SIGKILL, pytest.param(signal.SIGSTOP, marks=pytest.mark.slow)])
def test_a_cut_or_stalled_connection_never_truncates_an_object(sshd, fault):
    others = children()

    def cut():
        for pid in children() - others:
            os.kill(pid, fault)

    def source():
        yield MIB
        cut()
        yield MIB

    with contextlib.closing(SshStore("vault:", Address(host="vault"), str(sshd.directory()), 8)) as store:
        store.put("a", [MIB] * 8)
        with pytest.raises(StoreError, match="cannot write a"):
            store.put("a", source())
        assert store.objects()[-1].size == 8 * len(MIB)
        download = store.get("a")
        next(download)
        cut()
        with pytest.raises(StoreError, match="cannot read a"):
            list(download)


def test_a_forbidden_directory_does_not_look_empty(sshd):
    (parent := sshd.directory()).mkdir(0o700)
    with open_stores([StoreSettings(url=f"vault@elsewhere:{parent}/store")]) as (store,):
        for call in (
            store.objects,
            lambda: store.put("a", [MIB]),
            lambda: list(store.get("a")),
            lambda: store.delete("a"),
        ):
            with pytest.raises(Denied):
                call()


def test_failed_logins(sshd):
    with open_stores([sshd.store("stranger@vault")]) as (store,), pytest.raises(StoreError, match="Permission denied"):
        store.objects()
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(StoreError, match="timed out"):
        SshStore("vault:/x", Address(host="vault", port=silent.getsockname()[1]), "/x", 0.3).objects()


@pytest.mark.slow
def test_a_thousand_small_objects_need_one_login(sshd):
    before = (sshd.root / "log").read_text().count("Accepted")
    with open_stores([sshd.store()]) as (store,):
        root_of(store).mkdir()
        for number in range(1001):
            (root_of(store) / str(number)).write_text(str(number))
        assert {int(b"".join(store.get(stored.key))) for stored in store.objects()} == set(range(1001))
    assert (sshd.root / "log").read_text().count("Accepted") == before + 1


def test_a_local_inventory_host_needs_no_ssh(tmp_path):
    settings = [StoreSettings(url=f"m1:{tmp_path}"), StoreSettings(url=str(tmp_path))]
    with Connections({"m1": HERE}) as connections, open_stores(settings, connections) as stores:
        stores[0].put("a", [b"x"])
        assert [(store.on_cluster_host, len(store.objects())) for store in stores] == [(True, 1)] * 2


@given(st.lists(st.sampled_from([b"\n1 2.5 ./", b"..", b"/", b"a"]) | st.binary(max_size=2)))
def test_a_listing_never_names_a_path_outside_the_store(pieces):
    with contextlib.suppress(ProtocolError):
        for stored in parse_listing(b"1 2 ./" + b"".join(pieces), "top"):
            assert os.path.normpath(stored.key).startswith("top/")
