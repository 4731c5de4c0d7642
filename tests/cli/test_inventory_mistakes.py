"""Common inventory mistakes are reported clearly."""

import pytest


def test_inventory_passed_as_a_data_dir_suggests_the_option(requorum, one):
    assert f"requorum survey -i {one.inventory}" in requorum.fails("usage", "survey", one.inventory, code=2).hint


@pytest.mark.slow
@pytest.mark.etcd
def test_two_hosts_with_the_same_member_are_undecided(requorum, three):
    three.start()
    second, third = three.members[1:]
    three.inventory.write_text(three.inventory.read_text().replace(str(third.config), str(second.config)))
    verdict = requorum.json("survey", "-i", three.inventory)["verdict"]
    assert verdict["kind"] == "undecided"
    (text,) = [finding["text"] for finding in verdict["findings"] if finding["code"] == "same-disk"]
    assert {"m2", "m3"} <= set(text.split())


@pytest.mark.slow
@pytest.mark.etcd
def test_serving_member_missing_from_the_inventory_is_not_reported_as_down(requorum, three):
    three.start()
    three.inventory.write_text(three.inventory.read_text().split("  m3:")[0])
    findings = requorum.json("check", "-i", three.inventory, code=3)["findings"]
    warned = {(finding["code"], finding["subject"]) for finding in findings if finding["level"] != "info"}
    assert ("member-not-surveyed", "m3") in warned
    assert not {"member-not-serving", "quorum-margin"} & {code for code, _ in warned}
