"""A start that must fail is predicted, and a member that only looks well is not called healthy."""

import shlex
import shutil
import subprocess
import urllib.request

import pytest

from lab.tools import etcds
from tests.cli.process import finding_codes, wait_until
from tests.features.backups import recovery_site

pytestmark = pytest.mark.etcd
sites = recovery_site.sites


def use_version(site, version):
    cluster, tools = site.cluster, etcds.directory_for(version)
    cluster.inventory.write_text(cluster.inventory.read_text().replace(str(cluster.etcd_dir), str(tools)))
    cluster.etcd_dir = tools


def stop(site):
    for process in site.cluster.running:
        process.terminate()
        process.wait(30)
    site.cluster.running.clear()


@pytest.mark.versions
def test_v2_request_refuses_a_start_on_3_6_and_the_hint_keeps_every_write(sites):
    site = sites(start=False)
    config = (member := site.cluster.first).config.read_text()
    member.config.write_text(f"{config}enable-v2: true\n")
    site.cluster.start()
    urllib.request.urlopen(f"{member.client_url}/v2/keys/?quorum=true", timeout=10).close()
    keys = site.write()
    assert "v2-data-rejected" in finding_codes(site.json("survey"), "info")
    stop(site)
    member.config.write_text(config)
    use_version(site, "3.6.16")
    assert "v2-data-rejected" in finding_codes(site.json("survey"), "danger")
    hinted = site.fails("version-mismatch", "recover", *site.yes).split("`")[1]
    site.requorum(*shlex.split(hinted)[1:], *site.yes, code=(0, 3))
    assert site.served() == keys


@pytest.mark.versions
@pytest.mark.slow
def test_members_that_reappear_after_an_upgrade_are_named_and_do_not_count(sites):
    old, site = sites("old", size=3, start=False), sites(start=False)
    for each in (old, site):
        use_version(each, "3.4.23")
    old.cluster.start()
    old_keys = old.write()
    old.cluster.save_snapshot()
    old.cut()
    member = site.cluster.first
    flags = ["--name", member.name, "--initial-cluster", f"{member.name}={member.peer_url}"]
    flags += ["--initial-advertise-peer-urls", member.peer_url, "--data-dir", member.data_dir]
    subprocess.run([site.cluster.etcd_dir / "etcdctl", "snapshot", "restore", old.cluster.saved, *flags], check=True)
    for version in ("3.4.23", "3.5.16", "3.6.16"):
        stop(site)
        use_version(site, version)
        site.cluster.start()

        def upgraded(minor=version[:3]):
            with urllib.request.urlopen(f"{member.client_url}/version", timeout=10) as response:
                return f'"etcdcluster":"{minor}' in response.read().decode()

        if version != "3.6.16":  # the stale members never report a version
            wait_until(upgraded, f"the cluster version is {version}", 30)
    keys = site.write()
    verdict = site.json("survey")["verdict"]
    (text,) = [finding["text"] for finding in verdict["findings"] if finding["code"] == "stale-members"]
    assert verdict["kind"] == "healthy"
    assert "member remove" not in site.requorum("check", *site.hosts, code=3, answers=True).out
    create, restore = (command.split()[1:] for command in text.split("`")[1::2])
    restore[restore.index("ID")] = site.json(*create)["id"]
    site.requorum(*restore, *site.hosts, *site.yes, code=(0, 3))
    assert site.served() == old_keys | keys
    assert "stale-members" not in finding_codes(site.json("survey"))


def test_member_that_serves_over_a_recreated_wal_is_not_healthy(sites):
    site = sites()
    site.write(150)
    stop(site)
    shutil.rmtree(site.cluster.wal.parent)
    site.cluster.start()
    assert site.json("survey")["verdict"]["rule_code"] == "live-db-contradicts-wal"


@pytest.mark.slow
def test_rebuild_names_the_alarm_that_its_snapshot_keeps(sites, tmp_path):
    site = sites()
    site.write()
    site.cluster.call("/v3/maintenance/alarm", action="ACTIVATE", alarm="NOSPACE")
    site.cluster.save_snapshot()
    result = site.requorum("rebuild", site.cluster.saved, "-o", tmp_path / "rebuilt.db", *site.hosts, code=3)
    assert "NOSPACE" in result.out + result.err
