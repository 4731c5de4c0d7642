"""A hazardous setting is reported with its file and line, and blocks a recovery before anything is fenced."""

import json
import re
import subprocess

import pytest

from .clusters import Cluster
from .process import Requorum

pytestmark = pytest.mark.timeout(300)


def test_force_new_cluster_blocks_recovery(requorum: Requorum, three: Cluster) -> None:
    """The member would start as a one-member cluster."""
    victim = three.members[1]
    three.set(victim, force_new_cluster="true")
    line = len(victim.config.read_text().splitlines())
    before, configs = three.disks(), three.configs()
    ended = requorum.fails("hazardous-setting", "recover", "-i", three.inventory, *three.yes)
    assert f"{victim.config}:{line} has force-new-cluster: true" in ended.err
    assert (three.disks(), three.configs()) == (before, configs)
    report = json.loads(requorum("survey", "-i", three.inventory, "-o", "json", code=0).out)
    (hazard,) = report["survey"]["members"][1]["config"]["hazards"]
    assert (hazard["kind"], hazard["refuses"]) == ("force-new-cluster", True)
    (fix,) = re.findall("`(sed [^`]+)`", ended.hint)
    subprocess.run(fix, shell=True, check=True)
    requorum("plan", "-i", three.inventory, code=0)


def test_unsafe_no_fsync_is_a_danger(requorum: Requorum, three: Cluster) -> None:
    three.set(three.first, unsafe_no_fsync="true")
    ended = requorum("survey", "-i", three.inventory, "-o", "json", code=0)
    report = json.loads(ended.out)
    assert [member["config"]["unsafe_no_fsync"] for member in report["survey"]["members"]] == [True, False, False]
    texts = [
        finding["text"]
        for finding in report["verdict"]["findings"]
        if (finding["code"], finding["level"]) == ("hazardous-setting", "danger")
    ]
    assert any("unsafe-no-fsync: true" in text for text in texts)


@pytest.mark.etcd
def test_an_unresolvable_client_url_does_not_block_a_start(requorum: Requorum, three: Cluster) -> None:
    victim = three.members[2]
    three.replace_in_config(
        victim, f"advertise-client-urls: {victim.client_url}", "advertise-client-urls: http://etcd-c.invalid:2379"
    )
    findings = requorum.json("survey", "-i", three.inventory)["verdict"]["findings"]
    assert [it["level"] for it in findings if it["code"] == "unresolved-name"] == ["warning"]
    requorum("recover", "-i", three.inventory, *three.yes, code=0)


def test_unresolvable_name_blocks_recovery_before_fencing(requorum: Requorum, three: Cluster) -> None:
    victim = three.members[2]
    three.replace_in_config(victim, victim.client_url, "http://etcd-c.invalid:2379")
    configs = three.configs()
    ended = requorum.fails("unresolved-name", "recover", "-i", three.inventory, *three.yes)
    assert "do not resolve on m3: etcd-c.invalid" in ended.err
    assert "/etc/hosts" in ended.hint
    assert three.configs() == configs
