"""Manifests out of kubelet's folder and back: killed between any two changes, the original is never lost, never run twice,
and whoever goes on finishes."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from requorum.deployments import parked_manifests
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import files

ORIGINAL, CHANGED, FOREIGN = b"original", b"changed", b"foreign"
CHANGES = {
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
    """The process died."""


class Mortal(LocalConnection):
    """This machine, on which a process dies before its change number ``at``."""

    def __init__(self, left: int) -> None:
        super().__init__()
        self.left = left

    def call(self, function: Any, *args: Any, **kwargs: Any) -> Any:
        """Call it, or die."""
        if function in CHANGES:
            if self.left == 0:
                raise Killed
            self.left -= 1
        return function(*args, **kwargs)


@pytest.fixture
def manifest(tmp_path: Path) -> Path:
    """etcd's manifest in kubelet's folder, beside another one."""
    folder = tmp_path / "manifests"
    folder.mkdir()
    (folder / "kube-apiserver.yaml").write_bytes(b"other")
    (folder / "etcd.yaml").write_bytes(ORIGINAL)
    return folder / "etcd.yaml"


def fence(host: Connection, manifest: Path) -> None:
    """Fenced by run A."""
    parked_manifests.fence(host, manifest, "A")


def lift(host: Connection, manifest: Path) -> None:
    """Changed by run A."""
    parked_manifests.replace(host, manifest, "A", CHANGED)


def take_over(host: Connection, manifest: Path) -> None:
    """Fenced by hand, and then by run A."""
    parked_manifests.fence(host, manifest, "fence-X")
    parked_manifests.fence(host, manifest, "A")


def release(host: Connection, manifest: Path) -> None:
    """Rolled back."""
    parked_manifests.release(host, manifest, "A")


def hold(host: Connection, manifest: Path) -> None:
    """Rolled back to a fence of before."""
    parked_manifests.transfer_fence(host, manifest, "A", "fence-X")


WAYS: dict[str, tuple[tuple[Step, ...], bytes | None]] = {
    "fenced": ((fence,), None),
    "taken over": ((take_over,), None),
    "changed": ((fence, lift), CHANGED),
    "fenced and released": ((fence, release), ORIGINAL),
    "changed and released": ((fence, lift, fence, release), ORIGINAL),
    "changed and released at once": ((fence, lift, release), ORIGINAL),
    "changed and held": ((fence, lift, hold), None),
    "changed twice": ((fence, lift, fence, lift), CHANGED),
}


def somewhere(manifest: Path) -> set[bytes]:
    """All that lies in kubelet's folder and beside it."""
    paths = [*manifest.parent.iterdir()]
    beside = parked_manifests.parking_dir(manifest.parent)
    paths += beside.iterdir() if beside.exists() else ()
    return {path.read_bytes() for path in paths}


@pytest.mark.parametrize("name", WAYS)
def test_killed_between_any_two_changes(manifest: Path, name: str) -> None:
    """It dies before each change, is done again from the step that it died in, and ends as if it had never died."""
    steps, end = WAYS[name]
    deaths = at = 0
    while True:
        for path in [*manifest.parent.iterdir()]:
            path.unlink()
        beside = parked_manifests.parking_dir(manifest.parent)
        for path in [*beside.iterdir()] if beside.exists() else []:
            path.unlink()
        manifest.with_name("kube-apiserver.yaml").write_bytes(b"other")
        manifest.write_bytes(ORIGINAL)
        mortal, died = Mortal(at), False
        for step in steps:
            try:
                step(mortal, manifest)
            except Killed:
                died = True
                deaths += 1
                assert ORIGINAL in somewhere(manifest), f"lost before change {at}"
                assert "etcd.yaml" in parked_manifests.list_names(LocalConnection(), manifest.parent), (
                    f"not found before change {at}"
                )
                assert parked_manifests.read(LocalConnection(), manifest) in (ORIGINAL, CHANGED)
                if step is not release:
                    assert (
                        not (manifest.exists() and manifest.read_bytes() == ORIGINAL)
                        or parked_manifests.fenced_by(LocalConnection(), manifest) == ""
                    )
                mortal = Mortal(-1)
                step(mortal, manifest)
        assert (manifest.read_bytes() if manifest.exists() else None) == end, f"died before change {at}"
        assert ORIGINAL in somewhere(manifest)
        if not died:
            break
        at += 1
    assert deaths >= len(steps)


def test_an_original_that_is_kept_is_no_fence(manifest: Path) -> None:
    """Run A is finished, and the operator has moved all manifests away: nothing of A comes back to life."""
    here = LocalConnection()
    fence(here, manifest)
    lift(here, manifest)
    assert parked_manifests.fenced_by(here, manifest) == ""
    manifest.unlink()
    assert parked_manifests.fenced_by(here, manifest) == ""
    assert parked_manifests.list_names(here, manifest.parent) == ["kube-apiserver.yaml"]


def test_what_somebody_writes_meanwhile_is_not_overwritten(manifest: Path) -> None:
    """A configuration tool writes the manifest while it is fenced: everybody says so, and leaves it as it is."""
    here = LocalConnection()
    fence(here, manifest)
    manifest.write_bytes(FOREIGN)
    for step in (lift, release, fence):
        with pytest.raises(RequorumError, match="recreated while it was fenced"):
            step(here, manifest)
    assert manifest.read_bytes() == FOREIGN
    assert ORIGINAL in somewhere(manifest)


def test_nothing_passes_through_kubelets_folder(manifest: Path) -> None:
    """Held for another, the original is never where kubelet reads."""
    seen: list[bytes] = []

    class Watching(LocalConnection):
        def call(self, function: Any, *args: Any, **kwargs: Any) -> Any:
            result = function(*args, **kwargs)
            seen.extend([manifest.read_bytes()] if manifest.exists() else [])
            return result

    here = Watching()
    fence(here, manifest)
    lift(here, manifest)
    fence(here, manifest)
    seen.clear()
    hold(here, manifest)
    assert seen == []
    assert parked_manifests.fenced_by(here, manifest) == "fence-X"
    assert parked_manifests.read(here, manifest) == ORIGINAL


def let_go(host: Connection, manifest: Path, run: str) -> None:
    """A run ends."""
    parked_manifests.release(host, manifest, run)


def test_shared_by_two_clusters(manifest: Path) -> None:
    """kubelet gets it back when the last run gives it up, whoever that is; to let go twice changes nothing."""
    here = LocalConnection()
    for first, second in (("A", "B"), ("B", "A")):
        parked_manifests.fence_shared(here, manifest, "A")
        parked_manifests.fence_shared(here, manifest, "B")
        parked_manifests.fence_shared(here, manifest, "B")
        assert parked_manifests.fences(here, manifest) == ("A", "B")
        for _ in range(2):
            let_go(here, manifest, first)
            assert not manifest.exists()
            assert parked_manifests.fences(here, manifest) == (second,)
            assert parked_manifests.read(here, manifest) == ORIGINAL
        let_go(here, manifest, second)
        assert manifest.read_bytes() == ORIGINAL
        assert parked_manifests.fences(here, manifest) == ()
        assert not parked_manifests.parking_dir(manifest.parent).exists()


class Interleaved(LocalConnection):
    """Before one of its changes another run does something."""

    def __init__(self, at: int, other: Callable[[], None]) -> None:
        super().__init__()
        self.left, self.other = at, other

    def call(self, function: Any, *args: Any, **kwargs: Any) -> Any:
        """Let the other run act first, when its turn has come."""
        if self.left == 0:
            self.other()
        self.left -= 1
        return function(*args, **kwargs)


@pytest.mark.parametrize("at", range(16))
def test_two_let_go_at_the_same_time(manifest: Path, at: int) -> None:
    """Wherever the one is when the other does it: kubelet has the manifest in the end, and it is never lost."""
    parked_manifests.fence_shared(LocalConnection(), manifest, "A")
    parked_manifests.fence_shared(LocalConnection(), manifest, "B")
    let_go(Interleaved(at, lambda: let_go(LocalConnection(), manifest, "B")), manifest, "A")
    let_go(LocalConnection(), manifest, "B")
    assert manifest.read_bytes() == ORIGINAL
    assert parked_manifests.fences(LocalConnection(), manifest) == ()


@pytest.mark.parametrize("at", range(16))
def test_one_comes_when_the_other_goes(manifest: Path, at: int) -> None:
    """Whoever comes holds it once it has looked again, as it does before data moves; and gives it back."""
    parked_manifests.fence_shared(LocalConnection(), manifest, "A")
    let_go(Interleaved(at, lambda: parked_manifests.fence_shared(LocalConnection(), manifest, "B")), manifest, "A")
    parked_manifests.fence_shared(LocalConnection(), manifest, "B")
    assert parked_manifests.fences(LocalConnection(), manifest) == ("B",)
    assert parked_manifests.read(LocalConnection(), manifest) == ORIGINAL
    let_go(LocalConnection(), manifest, "B")
    assert manifest.read_bytes() == ORIGINAL
