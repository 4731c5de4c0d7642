"""The prediction of a denied file agrees with the kernel."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from requorum.hosts.system import ownership

pytestmark = pytest.mark.root
NOBODY = 65534
PATHS = (".", "member", "member/snap", "member/wal", "member/snap/db", "member/snap/1.snap", "member/wal/0.wal")
USE = "cat member/snap/1.snap && exec 3<>member/snap/db 4<>member/wal/0.wal && touch a member/a member/snap/a member/wal/a"


@pytest.fixture
def data():
    root = Path(tempfile.mkdtemp(dir="/tmp"))
    for name in PATHS:
        (root / name).touch(0o600) if name.count("/") == 2 else (root / name).mkdir(0o700, exist_ok=True)
        os.chown(root / name, NOBODY, NOBODY)
    yield root
    shutil.rmtree(root)


def usable(data):
    command = ["sh", "-c", f'cd "$0" && {USE}', data]
    return not subprocess.run(command, user=NOBODY, group=NOBODY, extra_groups=[], capture_output=True).returncode


@pytest.mark.parametrize("name", PATHS)
@pytest.mark.parametrize(("owner", "mode"), [(0, 0o700), (0, 0o755), (0, 0o777), (NOBODY, 0o500)], ids=str)
def test_denied_path_is_found_and_corrected(data, name, owner, mode):
    os.chown(data / name, owner, owner)
    (data / name).chmod(mode)
    denied = ownership.find_denied(data, data / "member/wal", "nobody")
    assert denied == ([] if usable(data) else [str(data / name)])
    ownership.give_to_user(data, data / "member/wal", "nobody")
    assert usable(data)
    assert not ownership.find_denied(data, data / "member/wal", str(NOBODY))


def test_container_user_without_a_group_is_admitted_by_roots_group(tmp_path):
    """Bitnami's and OpenShift's images rely on that."""
    tmp_path.chmod(0o770)
    os.chown(tmp_path, 0, 0)
    assert ownership.find_denied(tmp_path, tmp_path / "member/wal", "1001", in_container=True) == []
    assert ownership.find_denied(tmp_path, tmp_path / "member/wal", "1001:1001", in_container=True) == [str(tmp_path)]
    assert ownership.find_denied(tmp_path, tmp_path / "member/wal", "1001") == [str(tmp_path)]


@pytest.mark.parametrize(
    ("mount", "closed"),
    [
        ("tls", ["tls/", "tls/own/", "tls/own/key"]),
        ("tls/own", ["tls/own/", "tls/own/key"]),
        ("tls/own/key", ["tls/own/key"]),
        ("other", []),
    ],
)
def test_only_what_is_mounted_can_deny_a_containers_user(tmp_path, mount, closed):
    key = tmp_path / "tls/own/key"
    key.parent.mkdir(parents=True)
    key.touch()
    for path in (key, *key.parents[:3]):
        path.chmod(0o700)
    found = ownership.find_closed([], [str(key)], "1001", mounts=[str(tmp_path / mount)])
    assert found == [f"{tmp_path}/{name}" for name in closed]
