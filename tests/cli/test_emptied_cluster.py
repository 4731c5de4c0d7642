"""etcd restarts without its files, and creates empty ones that pass every check."""

import shutil

import pytest

from requorum.features.rehearsal import cluster

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


def _restart_empty(site):
    for member in site.members:
        shutil.rmtree(member.data_dir / "member")
    site.start()


def test_empty_db_is_installed_only_if_it_is_chosen(requorum, one):
    where = ("-i", one.inventory)
    one.start()
    requorum("check", *where, code=(0, 1, 3), answers=True)
    one.kill()
    (one.first.directory / "etcd.log").unlink()  # only the earlier check is left as a sign
    _restart_empty(one)
    assert "cluster-empty" in {finding["code"] for finding in requorum.json("survey", *where)["verdict"]["findings"]}
    one.kill()
    one.saved.unlink(missing_ok=True)
    verdict = requorum.json("survey", *where)["verdict"]
    assert verdict["rule_code"] == "only-empty-data"
    confirm, before = ("--yes", "--confirm", verdict["cluster"]), one.disks()
    assert "the data is gone" in requorum("recover", *where, *confirm, code=4).err
    assert one.disks() == before
    requorum("recover", *where, *confirm, "--source", verdict["sources"][0]["id"], code=3)
    assert requorum.json("survey", *where)["verdict"]["kind"] == "healthy"


def test_server_logs_show_that_three_empty_members_ran_before(requorum, three):
    three.start()
    cluster.kill_processes_under(three.root)
    _restart_empty(three)
    three.kill()
    three.saved.unlink(missing_ok=True)
    verdict = requorum.json("survey", "-i", three.inventory)["verdict"]
    assert (verdict["rule_code"], verdict["start"]) == ("only-empty-data", None)
