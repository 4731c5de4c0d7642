"""Faults that only the serving members can show: a wrong peer URL, and a disk that has lost acknowledged entries."""

import shutil
import subprocess

import pytest

from requorum.features.rehearsal import cluster
from tests.features.backups import recovery_site

from .process import finding_codes, wait_until
from .terminal import dialogue

pytestmark = [pytest.mark.etcd, pytest.mark.slow]
sites = recovery_site.sites


def test_a_rebuild_and_check_report_a_peer_url_that_nobody_listens_on(three, requorum):
    member, wrong = three.members[1], f"http://127.0.0.1:{cluster.free_ports(1)[0]}"
    setting = "initial-advertise-peer-urls: "
    three.replace_in_config(member, setting + member.peer_url, setting + wrong)
    for other in three.members:  # otherwise the rebuild would keep the URL that works
        three.replace_in_config(other, f"{member.name}={member.peer_url}", f"{member.name}={wrong}")
    source = ("--snapshot", three.saved, "--source", f"snapshot {three.saved}")
    report = requorum.json("recover", "-i", three.inventory, *source, *three.yes, code=3)
    (warning,) = [reason for reason in report["warning_reasons"] if reason["code"] == "peer-unreachable"]
    assert (warning["subject"], wrong in warning["text"]) == (member.name, True)
    assert "peer-unreachable" in finding_codes(requorum.json("check", "-i", three.inventory, code=3))


@pytest.mark.parametrize("evidence", ["leader", "panic"])
def test_a_member_on_an_old_copy_of_its_disk_is_offered_replacement(sites, evidence):
    site = sites(size=3)
    site.write()
    rows = site.json("check", code=(0, 3))["rows"]
    number = next(number for number, row in enumerate(rows) if number and not row["leader"])
    member, running, tools = site.cluster.members[number], site.cluster.running, site.cluster.etcd_dir
    old = site.cluster.root / "old"
    cluster.kill_at_once([running.pop(number)])
    shutil.copytree(member.data_dir, old)
    assert site.json("survey")["verdict"]["startable"] == [member.name]
    running += cluster.start([member], tools)
    site.write(20)
    site.json("check", code=(0, 3))  # waits until the member has caught up
    cluster.kill_at_once([running.pop()])
    shutil.rmtree(member.data_dir)
    old.rename(member.data_dir)
    if evidence == "panic":
        with (member.directory / "etcd.log").open("ab") as log:
            subprocess.run([tools / "etcd", "--config-file", member.config], stderr=log, timeout=60, check=False)
        site.cluster.kill()  # a new leader remembers nothing
        running += cluster.start([other for other in site.cluster.members if other != member], tools)
    site.write()

    script = ("Replace the member?", "y"), (") to continue", site.yes[-1])
    code, shown = dialogue(site.requorum, ["on-call", *site.hosts], *script)
    assert code in (0, 3), shown
    assert "its disk is intact" not in shown
    assert site.served() == site.keys


def test_the_survivor_of_two_is_rebuilt_unattended(sites):
    """It runs without a leader until it is fenced, which must not make the outcome look worse."""
    site = sites(size=2, start=False)
    site.cluster.set(site.cluster.first, backend_batch_interval="3600000000000")  # only the stop saves the last writes
    site.cluster.start()
    keys = site.write()
    cluster.kill_at_once([site.cluster.running.pop()])
    inventory, gone = site.cluster.inventory, site.cluster.members.pop()
    inventory.write_text(inventory.read_text().rpartition(f"  {gone.name}:")[0])
    wait_until(lambda: site.json("survey")["verdict"]["kind"] == "rebuild", "the quorum is lost")
    assert site.json("recover", "--powered-off", gone.name, *site.yes)["weaker"] == []
    assert site.served() == keys
