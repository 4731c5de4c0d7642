"""A recovery source whose WAL tail the salvage has written into the db, checked against acknowledged writes."""

import shutil
from contextlib import closing
from dataclasses import replace

import pytest

from requorum.etcd.wal import waldir
from requorum.features.rehearsal.gateway import Gateway
from requorum.operations import rebuild
from tests.cli.process import Requorum, argv, warning_codes
from tests.cli.terminal import Terminal
from tests.damage import rawdisk
from tests.etcd.replay.recording import record
from tests.etcd.replay.scene import Scene, corrupt, purge
from tests.features.salvage.test_source import DB, LOST, lose_page
from tests.helpers.wal_rewrite import rewrite_wal

pytestmark = [pytest.mark.etcd, pytest.mark.slow]
PODS = "/registry/pods/shop/"
SOURCE = ("--source", "m1: salvaged db")


@pytest.fixture
def etcd(tmp_path_factory, etcd_dir):
    """A dead member whose db lags its WAL. Nothing shows whether the first or the second entry of the tail failed."""
    with record(tmp_path_factory, etcd_dir) as etcd:
        for name, count in (("old", 300), ("middle", 60)):
            etcd.puts(name, count)
            etcd.save(name)
        etcd.update(LOST, "never written", conflict=True)
        for step, name in enumerate("abbcddb"):
            etcd.update(PODS + name, f"step {step}")
        etcd.update(PODS + "b", "never written", conflict=True)
        etcd.delete(PODS + "d")
        etcd.stop()
        data = etcd.members[0].data_dir
        shutil.copy(etcd.moments["middle"].root / "m1" / DB, data / DB)
        purge(data, etcd.moments["old"].index)
        yield etcd


def test_recovery_serves_only_acknowledged_writes_and_names_the_rest(etcd):
    lose_page(etcd.members[0].data_dir / DB)
    options = ("-i", etcd.root / "live/inventory.yaml", *SOURCE)
    plan, again = (Requorum(etcd.root, {"PYTHONHASHSEED": seed}).json("plan", *options) for seed in "12")
    assert plan["source"] == again["source"]
    assert (plan["source"]["revision"], plan["loss_at_most"]) == (max(etcd.states), -1)
    report = Requorum(etcd.root).json("recover", *options, "--yes", "--confirm", plan["cluster"], code=3)
    assert {"salvage-records-lost", "salvage-entries-omitted"} <= {*warning_codes(report)}
    with closing(Gateway(etcd.members[0].client_url)) as gateway:
        served = {kv.key: (kv.value, kv.mod_revision, 0) for kv in gateway.read_all()}
        assert gateway.revision() > max(etcd.states)
    assert served.items() <= etcd.keys.items()
    assert {key for key in served if key.startswith(PODS)} == {PODS + "b", PODS + "c"}
    for key in etcd.keys.keys() - served.keys():
        assert any(first <= etcd.keys[key][1] <= last for first, last in plan["source"]["salvage"]["gaps"]), key


def test_run_stops_if_a_repeated_salvage_differs(etcd):
    db, requorum = etcd.members[0].data_dir / DB, Requorum(etcd.root)
    lose_page(db)
    options = ("-i", etcd.root / "live/inventory.yaml", *SOURCE)
    yes = ("--yes", "--confirm", requorum.json("plan", *options)["cluster"])
    requorum.killed_at("done", "fence", 1, "recover", *options, *yes)
    run = requorum.run_name()
    lose_page(db, "/old/170")
    refusal = requorum.fails("plan-weaker", "resume", run, *yes).err
    assert "records instead of" in refusal
    assert "more keys in doubt" in refusal
    with Terminal(argv("resume", run), requorum.env, term="dumb", columns=200) as terminal:
        terminal.expect(r"\)\s+to\s+continue")  # the snapshot is built
    lose_page(db, "/old/240")
    before = db.read_bytes()
    assert "salvaging the db again gave other data" in requorum.fails("plan-outdated", "resume", run, *yes).err
    requorum("rollback", run, *yes, code=(0, 3))
    assert db.read_bytes() == before


@pytest.mark.parametrize("unreadable", [0, 1, 2])
def test_entries_that_a_later_leader_replaced_are_not_applied(tmp_path_factory, tmp_path, etcd_dir, unreadable):
    """``unreadable`` is the position of a damaged entry in the new term. Nothing shows the term of the first."""
    with record(tmp_path_factory, etcd_dir, members=3) as etcd:
        for name, count in (("old", 200), ("middle", 60)):
            etcd.puts(name, count)
            etcd.save(name)
        etcd.stop()
        etcd.start()
        etcd.puts("late", 5)
        etcd.save("end")
    scene, (old, middle, end) = Scene(tmp_path, etcd_dir), etcd.moments.values()
    deposed, other = scene.disk(middle), scene.disk(end, "m2", db=False)
    log = waldir.read_log(str(deposed / "member/wal"))
    last = log.entries[middle.index]
    uncommitted = [
        replace(last, index=last.index + n, data=last.data.replace(b"value", b"never")) for n in range(1, 30)
    ]
    rewrite_wal(deposed / "member/wal", log, [*log.entries.values(), *uncommitted], middle.index)
    for data in scene.dirs:
        purge(data, old.index)
    if unreadable:
        corrupt(other, middle.index + unreadable)
    lose_page(deposed / DB)
    source = scene.assess().verdict.source
    rebuild.rebuild(scene.dirs, tmp_path / "out.db", etcd_dir, source=source.id)
    keys = {item.key: (item.value, item.revision, item.lease) for item in rawdisk.read_keys(tmp_path / "out.db")}
    assert keys.items() <= end.states[end.revision].items()
    assert (source.revision, source.loss.known) == ((middle if unreadable else end).revision, False)
