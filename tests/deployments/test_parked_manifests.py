"""Moving manifests out of kubelet's directory and back.

After a crash between any two changes, the original is neither lost nor run twice, and a retry completes the operation.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from requorum.base.errors import RequorumError
from requorum.deployments import parked_manifests
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import files

ORIGINAL, CHANGED, FOREIGN = b"original", b"changed", b"foreign"
MUTATING_CALLS = {
    files.rename_durably,
    files.replace_durably,
    files.link_durably,
    files.write_with_metadata,
    files.remove_created,
    files.remove_if_empty,
    files.make_dir,
}
Step = Callable[[Connection, Path], None]


class Killed(Exception):
    """A simulated crash."""


class CrashingConnection(LocalConnection):
    """A local connection that crashes instead of making a change, once it has made ``left`` changes."""

    def __init__(self, left: int) -> None:
        super().__init__()
        self.left = left

    def call(self, function: Any, *args: Any, **kwargs: Any) -> Any:
        if function in MUTATING_CALLS:
            if self.left == 0:
                raise Killed
            self.left -= 1
        return function(*args, **kwargs)


@pytest.fixture
def manifest(tmp_path: Path) -> Path:
    """etcd's manifest, in a kubelet directory that also contains the API server's."""
    directory = tmp_path / "manifests"
    directory.mkdir()
    (directory / "kube-apiserver.yaml").write_bytes(b"other")
    (directory / "etcd.yaml").write_bytes(ORIGINAL)
    return directory / "etcd.yaml"


def fence(host: Connection, manifest: Path) -> None:
    """Fence the manifest for run A."""
    parked_manifests.fence(host, manifest, "A")


def lift(host: Connection, manifest: Path) -> None:
    """Lift run A's fence by installing a changed manifest."""
    parked_manifests.replace(host, manifest, "A", CHANGED)


def take_over(host: Connection, manifest: Path) -> None:
    """Fence the manifest as ``requorum fence`` does, and then for run A."""
    parked_manifests.fence(host, manifest, "fence-X")
    parked_manifests.fence(host, manifest, "A")


def release(host: Connection, manifest: Path) -> None:
    """Roll back run A."""
    parked_manifests.release(host, manifest, "A")


def transfer(host: Connection, manifest: Path) -> None:
    """Roll back run A to an earlier fence."""
    parked_manifests.transfer_fence(host, manifest, "A", "fence-X")


SCENARIOS: dict[str, tuple[tuple[Step, ...], bytes | None]] = {
    "fenced": ((fence,), None),
    "taken over": ((take_over,), None),
    "changed": ((fence, lift), CHANGED),
    "fenced and released": ((fence, release), ORIGINAL),
    "changed and released": ((fence, lift, fence, release), ORIGINAL),
    "changed and released at once": ((fence, lift, release), ORIGINAL),
    "changed and held": ((fence, lift, transfer), None),
    "changed twice": ((fence, lift, fence, lift), CHANGED),
}


def all_contents(manifest: Path) -> set[bytes]:
    """Return the contents of all files in kubelet's directory and in the parking directory."""
    paths = [*manifest.parent.iterdir()]
    parking_dir = parked_manifests.parking_dir(manifest.parent)
    paths += parking_dir.iterdir() if parking_dir.exists() else ()
    return {path.read_bytes() for path in paths}


@pytest.mark.parametrize("name", SCENARIOS)
def test_retry_after_a_crash_at_any_change_gives_the_same_result(manifest: Path, name: str) -> None:
    steps, expected = SCENARIOS[name]
    crashes = at = 0
    while True:
        for path in [*manifest.parent.iterdir()]:
            path.unlink()
        parking_dir = parked_manifests.parking_dir(manifest.parent)
        for path in [*parking_dir.iterdir()] if parking_dir.exists() else []:
            path.unlink()
        manifest.with_name("kube-apiserver.yaml").write_bytes(b"other")
        manifest.write_bytes(ORIGINAL)
        host, crashed = CrashingConnection(at), False
        for step in steps:
            try:
                step(host, manifest)
            except Killed:
                crashed = True
                crashes += 1
                assert ORIGINAL in all_contents(manifest), f"lost before change {at}"
                assert "etcd.yaml" in parked_manifests.list_names(LocalConnection(), manifest.parent), (
                    f"not found before change {at}"
                )
                assert parked_manifests.read(LocalConnection(), manifest) in (ORIGINAL, CHANGED)
                if step is not release:
                    assert (
                        not (manifest.exists() and manifest.read_bytes() == ORIGINAL)
                        or parked_manifests.fenced_by(LocalConnection(), manifest) == ""
                    )
                host = CrashingConnection(-1)
                step(host, manifest)
        assert (manifest.read_bytes() if manifest.exists() else None) == expected, f"died before change {at}"
        assert ORIGINAL in all_contents(manifest)
        if not crashed:
            break
        at += 1
    assert crashes >= len(steps)


def test_backup_of_the_original_is_not_a_fence(manifest: Path) -> None:
    """If the operator removes the manifest after run A has finished, A's backup must not be taken for a parked
    manifest.
    """
    host = LocalConnection()
    fence(host, manifest)
    lift(host, manifest)
    assert parked_manifests.fenced_by(host, manifest) == ""
    manifest.unlink()
    assert parked_manifests.fenced_by(host, manifest) == ""
    assert parked_manifests.list_names(host, manifest.parent) == ["kube-apiserver.yaml"]


def test_manifest_recreated_while_fenced_is_not_overwritten(manifest: Path) -> None:
    host = LocalConnection()
    fence(host, manifest)
    manifest.write_bytes(FOREIGN)
    for step in (lift, release, fence):
        with pytest.raises(RequorumError, match="was recreated"):
            step(host, manifest)
    assert manifest.read_bytes() == FOREIGN
    assert ORIGINAL in all_contents(manifest)


def test_transferring_a_fence_never_exposes_the_manifest_to_kubelet(manifest: Path) -> None:
    exposed: list[bytes] = []

    class Watching(LocalConnection):
        def call(self, function: Any, *args: Any, **kwargs: Any) -> Any:
            result = function(*args, **kwargs)
            exposed.extend([manifest.read_bytes()] if manifest.exists() else [])
            return result

    host = Watching()
    fence(host, manifest)
    lift(host, manifest)
    fence(host, manifest)
    exposed.clear()
    transfer(host, manifest)
    assert exposed == []
    assert parked_manifests.fenced_by(host, manifest) == "fence-X"
    assert parked_manifests.read(host, manifest) == ORIGINAL


def release_for(host: Connection, manifest: Path, run: str) -> None:
    parked_manifests.release(host, manifest, run)


def test_shared_manifest_is_restored_when_the_last_run_releases_it(manifest: Path) -> None:
    host = LocalConnection()
    for first, second in (("A", "B"), ("B", "A")):
        parked_manifests.fence_shared(host, manifest, "A")
        parked_manifests.fence_shared(host, manifest, "B")
        parked_manifests.fence_shared(host, manifest, "B")
        assert parked_manifests.fences(host, manifest) == ("A", "B")
        for _ in range(2):
            release_for(host, manifest, first)
            assert not manifest.exists()
            assert parked_manifests.fences(host, manifest) == (second,)
            assert parked_manifests.read(host, manifest) == ORIGINAL
        release_for(host, manifest, second)
        assert manifest.read_bytes() == ORIGINAL
        assert parked_manifests.fences(host, manifest) == ()
        assert not parked_manifests.parking_dir(manifest.parent).exists()


class InterleavedConnection(LocalConnection):
    """A local connection that calls ``other`` before its call number ``at``, to simulate a concurrent run."""

    def __init__(self, at: int, other: Callable[[], None]) -> None:
        super().__init__()
        self.left, self.other = at, other

    def call(self, function: Any, *args: Any, **kwargs: Any) -> Any:
        if self.left == 0:
            self.other()
        self.left -= 1
        return function(*args, **kwargs)


@pytest.mark.parametrize("at", range(16))
def test_concurrent_releases_restore_the_manifest(manifest: Path, at: int) -> None:
    parked_manifests.fence_shared(LocalConnection(), manifest, "A")
    parked_manifests.fence_shared(LocalConnection(), manifest, "B")
    release_for(InterleavedConnection(at, lambda: release_for(LocalConnection(), manifest, "B")), manifest, "A")
    release_for(LocalConnection(), manifest, "B")
    assert manifest.read_bytes() == ORIGINAL
    assert parked_manifests.fences(LocalConnection(), manifest) == ()


@pytest.mark.parametrize("at", range(16))
def test_fence_that_races_with_a_release_holds_once_repeated(manifest: Path, at: int) -> None:
    """A run repeats the fence before it moves any data."""
    parked_manifests.fence_shared(LocalConnection(), manifest, "A")
    release_for(
        InterleavedConnection(at, lambda: parked_manifests.fence_shared(LocalConnection(), manifest, "B")),
        manifest,
        "A",
    )
    parked_manifests.fence_shared(LocalConnection(), manifest, "B")
    assert parked_manifests.fences(LocalConnection(), manifest) == ("B",)
    assert parked_manifests.read(LocalConnection(), manifest) == ORIGINAL
    release_for(LocalConnection(), manifest, "B")
    assert manifest.read_bytes() == ORIGINAL
