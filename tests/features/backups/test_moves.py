"""A restore onto other hosts is a move, a drill, or a script's copy. The store's records then decide what is latest."""

import json
import shutil

import pytest

from requorum.base.errors import RequorumError
from requorum.features.restore import restore
from requorum.operations import hosts
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator
from tests.cli.process import finding_codes
from tests.cli.test_on_call import follow
from tests.features.backups.recovery_site import new_key, sites
from tests.field.operator import printed_commands

__all__ = ["sites"]
pytestmark = pytest.mark.etcd
ON_EMPTY_HOSTS = "--yes", "--confirm", "prod-00000000"


@pytest.fixture
def pair(sites, tmp_path):
    """A cluster whose archive has writes that its backup lacks, and empty hosts with the same backup settings."""
    main, spare = sites(), sites(start=False)
    (_, recipient), (_, key) = new_key(tmp_path / "key")
    main.requorum.more, main.requorum.in_process = {"REQUORUM_IDENTITY": str(key)}, True
    for site in (main, spare):
        site.configure(stores=[tmp_path / "store"], recipients=[recipient], archive={"every": "1m"})
    main.back_up()
    main.write()
    main.json("backup", "archive")
    spare.keys = main.keys
    return main, spare


def check_codes(site, level):
    return finding_codes(site.requorum.json("check", *site.hosts, code=(0, 1, 3), answers=True), level)


def stored_files(tmp_path):
    return sorted(path for path in (tmp_path / "store").rglob("*") if path.is_file())


def test_drill_leaves_no_trace_and_can_be_repeated(pair, tmp_path):
    main, spare = pair
    with spare.cluster.inventory.open("a") as inventory:
        inventory.write(f"after_recovery: [{{command: [touch, {tmp_path}/paged]}}]\n")
    main.fails("drill-on-original", "restore", "latest", "--drill", *main.yes)
    before = stored_files(tmp_path)
    report = spare.json("restore", "latest", "--drill", *ON_EMPTY_HOSTS, code=0)
    assert spare.served() == main.keys
    assert report["drill"]["kept"]["keys"] == len(main.keys)
    spare.json("cleanup", report["run"], *spare.yes)
    for command in ("create", "archive"):
        assert "drill" in spare.requorum("backup", command, *spare.hosts, code=(1, 4)).err
    assert "backup-would-fail" in check_codes(spare, "warning")
    assert (stored_files(tmp_path), (tmp_path / "paged").exists()) == (before, False)

    main.back_up()
    done = spare.requorum("restore", "latest", "--drill", *spare.hosts, *spare.yes, code=(0, 3))
    assert done.out.splitlines()[-1].startswith("the drill restored revision ")
    assert spare.served() == main.keys

    before = stored_files(tmp_path)
    stopped = spare.json("shutdown", *spare.yes, code=3)
    assert (stopped["backup"], stored_files(tmp_path)) == (None, before)
    assert any("drill" in warning for warning in stopped["warnings"])


def test_failback_brings_the_second_sites_writes_onto_the_old_disks(pair):
    main, second = pair
    main.cut()
    suggested = second.json("survey", code=(0, 1, 3, 6))["next"][0]["argv"]
    assert suggested[1:3] == ["restore", "prod/latest"]
    assert second.json("restore", "latest", "--move", "--dry-run")["restore"]["selector"] == ["latest"]
    second.json("restore", "latest", "--move", *ON_EMPTY_HOSTS)
    second.back_up()
    second.write()
    second.json("backup", "archive")
    assert not [gap for gap in second.json("backup", "list")["archive"]["gaps"] if "gone" in gap["cause"]]
    second.cut()

    survey = main.json("survey", code=(0, 1, 3, 6))
    assert (survey["verdict"]["kind"], survey["next"][0]["argv"][1:3]) == ("undecided", ["restore", "latest"])
    main.fails("undecided", "recover", *main.yes)
    main.json("restore", "latest", "--move", *main.yes)
    assert main.served() == second.keys
    assert [it["state"] for it in main.json("backup", "list")["timelines"]] == ["replaced", "replaced", "current"]


def test_move_stops_the_originals_backups_until_it_is_rolled_back(pair, tmp_path):
    main, second = pair
    second.configure()
    report = second.json("restore", "latest", "--move", "--store", tmp_path / "store", *ON_EMPTY_HOSTS)
    checked = main.requorum.json("check", *main.hosts, code=1, answers=True)
    assert finding_codes(checked, "danger") == ["cluster-moved"]
    assert not [step for step in checked["next"] if {"restore", "backup"} & {*step["argv"]}]
    assert "last-backup" not in finding_codes(checked, "info")
    main.fails("store-other-cluster", "backup", "create")
    second.json("rollback", report["run"], *second.yes)
    main.back_up()


def ship_more(site):
    site.write()
    site.json("backup", "archive")


def move(site, tmp_path, operator):
    with hosts.open_cluster(HostSelection(inventory_path=site.cluster.inventory, identities=(tmp_path / "key",))) as it:
        return restore.restore(it, "latest", operator, purpose="move")


def test_unattended_move_stops_if_the_original_has_stored_writes_since_the_plan(pair, tmp_path):
    main, second = pair
    with pytest.raises(RequorumError, match="may still be serving"):
        move(second, tmp_path, Operator(yes=True, confirm="prod-00000000", show=lambda _: ship_more(main)))


def test_move_warns_of_writes_that_the_original_has_stored_during_the_run(pair, tmp_path):
    main, second = pair

    def confirm_late(_text, _name):
        ship_more(main)
        return True

    report = move(second, tmp_path, Operator(attended=True, ask=confirm_late))
    assert "original-still-writing" in [reason.code for reason in report.warning_reasons]


def test_no_command_chooses_between_a_busy_copy_and_its_original(pair):
    main, spare = pair
    spare.json("restore", "latest", *ON_EMPTY_HOSTS)
    assert main.json("backup", "list")["timelines"][-1]["state"] == "copy"
    spare.back_up()
    main.write()
    main.json("backup", "archive")
    listing = main.json("backup", "list")
    words = next(it["text"] for it in listing["warning_reasons"] if it["code"] == "timelines-undecided")
    words = words.rpartition("; run ")[0]
    assert listing["latest"] == ""
    assert "No backup is usable" not in main.requorum("backup", "list", *main.hosts, code=3).out
    main.wipe()
    for command in (["restore", "latest", *ON_EMPTY_HOSTS], ["recover", *ON_EMPTY_HOSTS], ["backup", "verify"]):
        refusal = main.requorum(*command, *main.hosts, code=4)
        assert words in refusal.err
    hint = main.fails("timelines-undecided", "restore", "latest", *ON_EMPTY_HOSTS)
    main.requorum.fails("usage", "restore", "--at", "5", "--timeline", "1", *main.hosts, "--dry-run", code=2)
    original = next(it["id"] for it in listing["timelines"] if it["cause"] == "start")
    advice = next(command for command in printed_commands(hint) if original in command)
    main.requorum(*advice, *ON_EMPTY_HOSTS, code=(0, 3))
    assert main.served() == main.keys
    main.back_up("--make-current")
    assert main.json("backup", "list")["latest"]
    spare.fails("store-other-cluster", "backup", "create")


@pytest.mark.slow
def test_guide_asks_for_the_timeline_and_records_the_failback(pair):
    main, second = pair
    main.wipe()
    second.json("restore", "latest", *ON_EMPTY_HOSTS)
    second.back_up()
    second.cut()
    timelines = sorted(main.json("backup", "list")["timelines"], key=lambda it: it["id"])
    number = next(number for number, it in enumerate(timelines, 1) if it["cause"] == "restore")
    followed = follow(main.requorum, main.cluster, replies={"Number of the timeline": str(number)})
    assert followed.code in (0, 3)
    assert main.served() == second.keys
    assert [it["moved"] for it in main.json("backup", "list")["timelines"] if it["state"] == "current"] == [True]


def test_drill_of_a_copys_backup_never_replaces_the_original(pair):
    main, spare = pair
    copied = spare.json("restore", "latest", *ON_EMPTY_HOSTS)["backup"]["id"]
    main.fails("drill-on-original", "restore", f"prod/{copied}", "--drill", *main.yes)


def test_drill_stays_a_drill_after_a_move_onto_it_is_rolled_back(pair):
    main, spare = pair
    spare.json("restore", "latest", "--drill", *ON_EMPTY_HOSTS)
    report = spare.json("restore", "latest", "--move", *spare.yes)
    spare.json("rollback", report["run"], *spare.yes)
    assert "drill" in spare.fails("store-other-cluster", "backup", "create")
    assert [it["state"] for it in main.json("backup", "list")["timelines"]].count("current") == 1


def test_drill_stays_a_drill_after_a_rebuild_without_its_wal(pair, tmp_path):
    _, spare = pair
    report = spare.json("restore", "latest", "--drill", *ON_EMPTY_HOSTS)
    spare.json("cleanup", report["run"], *spare.yes)
    spare.cut()
    shutil.rmtree(next(spare.cluster.root.glob("m*/data/member/wal")))
    before = stored_files(tmp_path)
    sources = spare.json("survey", "--verify", code=(0, 1, 3, 6))["verdict"]["sources"]
    spare.json("recover", "--source", next(it["id"] for it in sources if it["member"]), *ON_EMPTY_HOSTS)
    assert stored_files(tmp_path) == before
    assert "-drill" in spare.cluster.members[0].config.read_text()


def test_suggested_restore_is_still_a_drill(pair, tmp_path):
    _, spare = pair
    settings = json.loads(spare.cluster.inventory.read_text().partition("backups:")[2])
    spare.configure(**settings | {"stores": [*settings["stores"], tmp_path / "unmounted/store"]})
    (command,) = printed_commands(spare.fails("store-not-read", "restore", "latest", "--drill", *ON_EMPTY_HOSTS))
    assert spare.requorum.json(*command, *ON_EMPTY_HOSTS, code=(0, 3))["drill"]
