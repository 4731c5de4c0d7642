"""etcd's tools are found wherever installers put them, and only etcd and etcdctl are required."""

import pytest

from requorum.base.errors import RequorumError
from requorum.hosts.connection import LocalConnection
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.shell.connection import Shell
from tests.features.rehearsal.test_local_etcd import install
from tests.hosts.test_hosts import open_local_session


@pytest.fixture(params=["python", "shell"])
def find(request):
    host = LocalConnection() if request.param == "python" else Shell("m1", open_local_session)
    return lambda *directories, **options: host.call(binaries.find, directories, **options)


def test_etcdctl_is_found_next_to_the_target_of_a_link(find, tmp_path):
    release = install(tmp_path / "release", "3.6.1", ["etcd", "etcdctl"])
    (tmp_path / "etcd").symlink_to(release / "etcd")
    assert find(tmp_path).etcdctl == str(release / "etcdctl")


def test_matching_etcdctl_is_preferred_but_another_is_accepted(find, tmp_path):
    own = install(tmp_path / "own", "3.6.1", ["etcd"])
    (own / "etcdctl").write_text("#!/bin/sh\nexit 1\n")
    (own / "etcdctl").chmod(0o755)
    older, same = install(tmp_path / "older", "3.4.23", ["etcdctl"]), install(tmp_path / "same", "3.6.9", ["etcdctl"])
    assert find(own, older, same).etcdctl == str(same / "etcdctl")
    assert find(own, older, of_image=True).etcdctl == str(older / "etcdctl")


@pytest.mark.parametrize(("version", "manual_tool"), [("3.4.23", "etcdctl"), ("3.5.1", "etcdctl"), ("3.6.1", "")])
def test_etcdutl_of_another_version_is_ignored(find, tmp_path, version, manual_tool):
    install(tmp_path, version, ["etcd", "etcdctl"])
    install(tmp_path, "3.7.0", ["etcdutl"])
    assert find(tmp_path, of_image=True).etcdutl.rpartition("/")[2] == manual_tool


def test_hint_for_a_missing_etcdctl_has_the_version_and_directory(find, tmp_path):
    install(tmp_path, "3.4.23", ["etcd"])
    with pytest.raises(RequorumError) as caught:
        find(tmp_path, of_image=True)
    assert f"etcdctl 3.4.23 in {tmp_path}" in caught.value.hint


def test_etcdctl_is_found_on_the_path(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(install(tmp_path / "client", "3.6.1", ["etcdctl"])))
    assert binaries.find([install(tmp_path, "3.6.1", ["etcd"])]).etcdctl == str(tmp_path / "client/etcdctl")
