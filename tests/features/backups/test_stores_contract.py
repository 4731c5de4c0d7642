"""The behavior that every store shares, on a directory, a real sshd and a real MinIO over TLS."""

import errno
import random

import pytest

from requorum.features.backups import empty_stores
from requorum.features.backups.stores.base import CHUNK_BYTES, Missing, StoreError
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.stores.s3 import PART_BYTES
from requorum.features.backups.stores.ssh import BLOCK_BYTES
from requorum.hosts.connection import Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.ssh.address import Address
from requorum.inventory.backups import StoreSettings

SERVERS = [pytest.param(kind, marks=pytest.mark.root) for kind in ("vault", "busybox", "node", "s3")]


@pytest.fixture(params=["directory", *SERVERS])
def store(request, tmp_path):
    if request.param == "directory":
        url = str(tmp_path)
    elif request.param == "s3":
        url = request.getfixturevalue("minio").store().url
    else:
        url = request.getfixturevalue("sshd").store(request.param).url
    with (
        Connections({"node": Address(host="node")}) as connections,
        open_stores([StoreSettings(url=f"{url}/it's new/")], connections) as (store,),
    ):
        if request.param == "node":
            connections["node"].has_python  # noqa: B018 - opens the connection that the store shares
        assert store.on_cluster_host == (request.param == "node")
        yield store


def keys(store, directory=""):
    return [stored.key for stored in store.objects(directory)]


@pytest.mark.slow
def test_objects_of_any_size_are_replaced_and_read_in_bounded_chunks(store):
    for size in (1, BLOCK_BYTES, BLOCK_BYTES + 1, 2 * PART_BYTES + 1, 0):
        data = random.Random(size).randbytes(size)
        store.put("a/b", [b"", data[:7], b"", data[7:-1], b"", data[7:][-1:]])
        chunks = list(store.get("a/b"))
        assert b"".join(chunks) == data
        assert all(type(chunk) is bytes and len(chunk) <= 2 * CHUNK_BYTES for chunk in chunks)
        assert [(stored.key, stored.size) for stored in store.objects()] == [("a/b", size)]


def test_listing_and_deleting(store):
    assert keys(store) == []
    assert store.delete("a/none") is False
    names = ["-rf", "a-b/c", "a/b/c", "a/备份 $x 'y' \\n %41+*#?"]
    for name in reversed(names):
        store.put(name, [name.encode()])
    assert (keys(store), keys(store, "a"), keys(store, "none")) == (names, names[2:], [])
    for name in ("a", "none", "none/none"):
        with pytest.raises(Missing):
            list(store.get(name))
    for name in names:
        assert b"".join(store.get(name)) == name.encode()
        assert store.delete(name) is False
    assert keys(store) == []


def test_a_failing_source_keeps_its_error_and_the_old_object(store):
    def source(size, error):
        yield bytes(size)
        assert b"".join(store.get("a/b")) == b"old"
        raise error

    store.put("a/b", [b"old"])
    for size, error in (
        (1, ValueError()),
        (PART_BYTES + 1, OSError(errno.EIO, "spool")),
        (1 << 20, KeyboardInterrupt()),
    ):
        with pytest.raises(type(error)) as caught:
            store.put("a/b", source(size, error))
        assert caught.value is error
        assert (keys(store), b"".join(store.get("a/b"))) == (["a/b"], b"old")


def test_keys_cannot_leave_the_store(store, tmp_path):
    for key in ("../x", f"{tmp_path}/x", "a/../../x", "a//b", ".", "a\nb", "a\0"):
        for call in (lambda key: store.put(key, [b""]), lambda key: list(store.get(key)), store.delete, store.objects):
            with pytest.raises(StoreError, match="invalid object name"):
                call(key)


def test_an_abandoned_download_does_not_affect_the_next(store):
    store.put("large", [bytes(4 * CHUNK_BYTES)])
    download = store.get("large")
    next(download)
    assert keys(store) == ["large"]
    download.close()
    assert sum(map(len, store.get("large"))) == 4 * CHUNK_BYTES


def test_concurrent_writers_and_deleters(store):
    def work(number):
        store.put("shared", [bytes([number]) * 5000])
        store.put(f"a/{number}/b", [b"x"])
        assert len(set(b"".join(store.get("shared")))) == 1
        assert f"a/{number}/b" in keys(store)
        store.delete(f"a/{number}/b")

    parallel_map(work, range(12))
    assert keys(store) == ["shared"]


def test_only_a_directory_can_be_missing(store):
    store.put("a/b", [b"x"])
    assert not empty_stores.is_missing(store)
    assert empty_stores.is_missing(store.relative("absent")) != store.url.startswith("s3:")


def test_a_store_reaches_the_directories_around_it(store):
    store.put("a/b/c", [b"x"])
    store.put("file", [b"x"])
    parent = store.relative("..")
    assert (store.directories(), parent.directories()) == (["a"], ["it's new"])
    assert parent.relative("it's new").url == store.url.rstrip("/")
    assert (keys(store.relative("a")), keys(parent.relative("it's new"))) == (["b/c"], ["a/b/c", "file"])
    while above := parent.relative(".."):
        parent = above
    assert store.url.startswith(parent.url)
