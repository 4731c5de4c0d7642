"""A store that is empty by accident is noticed."""

import shlex
import subprocess

import pytest

from tests.cli.process import warning_codes
from tests.features.backups import recovery_site

pytestmark = pytest.mark.etcd
sites = recovery_site.sites


def test_an_unmounted_store_is_reported_until_it_is_back(sites, tmp_path):
    site, store = sites(), tmp_path / "mount"
    site.configure(stores=[store])

    def create():
        report = site.json("backup", "create", "--no-verify")
        return report["stores"][0]["new_store"], "backups-gone" in warning_codes(report)

    assert [create(), create()] == [(True, False), (False, False)]
    store.rename(tmp_path / "disk")
    assert [create(), create()] == [(True, True), (False, True)]
    assert "backups-gone" in warning_codes(site.json("backup", "list", code=3))
    assert "backups-gone" in str(site.json("check", code=(1, 3)))
    store.rename(tmp_path / "hidden")
    (tmp_path / "disk").rename(store)
    assert create() == (False, False)

    store.rename(tmp_path / "retired")
    assert "backup create" not in site.requorum("backup", "list", *site.hosts, code=3, answers=True).out
    (warning,) = site.json("backup", "list", code=3)["warnings"]
    subprocess.run(shlex.split(warning.split("`")[1]), check=True)
    assert create() == (True, False)


@pytest.mark.slow
def test_the_real_store_next_to_a_mistyped_one_is_named(sites, tmp_path):
    site, real = sites(), tmp_path / "srv/etcd"
    site.back_up("--store", real)
    for typo in ("srv/etdc", "srv", "srv/etcd/new"):
        for hosts in (site.hosts, ()):
            report = site.requorum.json("backup", "list", "--store", tmp_path / typo, *hosts)
            assert report["notes"][0].startswith(f"{real} has backups")
    report = site.json("backup", "create", "--no-verify", "--store", tmp_path / "srv/etdc")
    assert [note["text"].split()[0] for note in report["notes"]] == [str(real)]
    site.configure(stores=[real, tmp_path / "srv/etdc", tmp_path / "srv/etcd2"])
    assert site.json("backup", "create", "--no-verify")["notes"] == []


def test_a_list_tells_a_missing_directory_from_an_empty_one(sites, tmp_path):
    requorum, store = sites(start=False).requorum, tmp_path / "mount/etcd"
    words = "backup", "list", "--store", store
    assert [it["missing"] for it in requorum.json(*words, code=0)["stores"]] == [True]
    (line,) = requorum(*words, code=0).out.splitlines()
    assert f"{store} does not exist" in line
    store.mkdir(parents=True)
    assert [it["missing"] for it in requorum.json(*words, code=0)["stores"]] == [False]
