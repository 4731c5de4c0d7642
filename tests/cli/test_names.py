"""Commands take a host, a member name or a member ID, and print names that still work later."""

import pytest

from requorum.features.rehearsal import cluster

from . import clusters

UNREACHABLE = "    address: 127.0.0.1\n    port: 1\n"


def id_of(requorum, three, number):
    members = requorum.json("survey", "-i", three.inventory)["survey"]["members"]
    return f"{members[number]['log']['member_id']:x}"


@pytest.mark.slow
def test_an_id_names_a_host_that_is_off(requorum, three):
    third = id_of(requorum, three, 2)
    three.inventory.write_text(three.inventory.read_text() + UNREACHABLE)
    requorum.fails("member-unreachable", "plan", "-i", three.inventory, code=4)
    plans = [requorum.json("plan", "-i", three.inventory, "--powered-off", name) for name in ("m3", third)]
    assert [[member["name"] for member in plan["members"]] for plan in plans] == [["m1", "m2"]] * 2
    assert plans[0]["warning_reasons"] == plans[1]["warning_reasons"]


@pytest.mark.slow
def test_without_takes_every_name(requorum, three):
    three.inventory.write_text(three.inventory.read_text().replace("  m3:", "  node3:"))
    for name in ("node3", "m3", id_of(requorum, three, 2)):
        plan = requorum.json("plan", "-i", three.inventory, "--without", name)
        assert [member["name"] for member in plan["only_read"]] == ["m3"]


@pytest.mark.parametrize("command", ["plan", "shutdown --dry-run"])
def test_an_unknown_name_lists_the_known_ones(requorum, three, command):
    ended = requorum.fails("usage", *command.split(), "-i", three.inventory, "--powered-off", "m9", code=2)
    assert all(name in ended.hint for name in ("m1", "m2", "m3"))


def test_a_survey_ignores_the_name_of_a_host_that_was_removed(requorum, three):
    assert len(requorum.json("survey", "-i", three.inventory, "--powered-off", "m9")["survey"]["members"]) == 3


@pytest.mark.etcd
@pytest.mark.slow
def test_a_replaced_member_is_off_during_a_rebuild_and_comes_back(requorum, three):
    """Only the host is named. The replacement that the rebuild suggests works as printed."""
    options = ("-i", three.inventory)
    broken = clusters.most_lagging(three)
    others = [member for member in three.members if member != broken]
    clusters.corrupt_wal(broken)
    three.running += cluster.start(others, three.etcd_dir)
    requorum(
        "member", "replace", id_of(requorum, three, three.members.index(broken)), *options, *three.yes, code=(0, 3)
    )
    cluster.kill_processes_under(three.root)
    off = ("--powered-off", broken.name)
    source = requorum.json("survey", "--verify", *options, *off)["verdict"]["sources"][0]["id"]
    report = requorum.json("recover", *options, *off, "--source", source, *three.yes, code=3)
    (dropped,) = [reason["text"] for reason in report["warning_reasons"] if reason["code"] == "member-dropped"]
    assert f"requorum member replace {broken.name} " in dropped.replace("`", " ")
    name = requorum.json("survey", *options)["verdict"]["cluster"]
    requorum("member", "replace", broken.name, *options, "--yes", "--confirm", name, code=(0, 3))


@pytest.mark.etcd
@pytest.mark.slow
def test_rolled_back_replacement_says_how_to_name_the_hosts_again(requorum, three):
    """A rollback finds the hosts in its plan, but the next replacement cannot."""
    broken = clusters.most_lagging(three)
    clusters.corrupt_wal(broken)
    three.running += cluster.start([member for member in three.members if member != broken], three.etcd_dir)
    replace = ("member", "replace", broken.name, "-i", three.inventory, *three.yes)
    requorum.killed_at("done", "set-aside", 1, *replace)
    *_, command, note = requorum("rollback", requorum.run_name(), *three.yes, code=0).out.splitlines()
    assert command.split() == ["requorum", *replace[:3]]
    assert "`-i FILE`" in note
    requorum(*replace, code=(0, 3))
