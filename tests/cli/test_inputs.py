"""Every command that takes data accepts the same inputs, and names those that it does not use."""

import gzip
import json
import os
import shutil
from dataclasses import dataclass
from pathlib import Path

import pytest

from requorum.base.errors import RequorumError
from requorum.features.rehearsal import cluster as members
from requorum.features.rehearsal import damage
from requorum.operations.hosts import HostSelection, open_cluster
from requorum.operations.survey import survey_hosts
from requorum.survey.datafiles.files import files_of
from tests.features.backups import recovery_site
from tests.features.backups.recovery_site import Site, new_key

from . import clusters, history
from .process import Requorum, warning_codes
from .slow_hosts import SlowHosts

pytestmark = pytest.mark.etcd
sites = recovery_site.sites

EARLY, LATE = 6, 11
"""The revisions of the backups and of the data dir."""
FILES = {
    "data dir": ("data", LATE),
    "db": ("alone/db", LATE),
    "snapshot": ("saved.db", EARLY),
    "packed file": ("saved.db.gz", EARLY),
    "WAL directory": ("log", LATE),
    "set-aside data": ("data.requorum/run", LATE),
}
INPUTS = [*FILES, *(f"{kind} on a host" for kind in FILES), "latest", "backup ID"]


@dataclass
class Scene:
    site: Site
    shelf: Path
    backup: str
    path: str

    def name(self, kind):
        """Return how an operator names an input, and the revision that it reaches."""
        if kind in ("latest", "backup ID"):
            return ("latest" if kind == "latest" else self.backup.partition("/")[2]), EARLY
        name, revision = FILES[kind.removesuffix(" on a host")]
        return f"{'far:' * kind.endswith('host')}{self.shelf / name}", revision


@pytest.fixture(scope="module")
def scene(tmp_path_factory, binaries_dir):
    """A wiped cluster, a second host with a fake ssh, and each kind of copy of the cluster's data."""
    root = tmp_path_factory.mktemp("inputs")
    shelf, home = root / "shelf", root / "cluster"
    cluster = clusters.Cluster(home, binaries_dir, members.write_configs(home, 1, binaries_dir, "prod"))
    site = Site(cluster, Requorum(root, in_process=True))
    for directory in ("alone", "data.requorum/run"):
        (shelf / directory).mkdir(parents=True)
    try:
        cluster.start()
        site.configure(stores=[root / "store"])
        backup, _ = site.back_up()
        cluster.save_snapshot_as(shelf / "saved.db")
        site.write()
        history.stop(cluster)
        (shelf / "saved.db.gz").write_bytes(gzip.compress((shelf / "saved.db").read_bytes()))
        shutil.copy(cluster.db, shelf / "alone")
        for source, name in ((cluster.data, "data.requorum/run/old"), (cluster.wal.parent, "log")):
            shutil.copytree(source, shelf / name)
        cluster.data.rename(shelf / "data")
        far = "  far: {roles: [control-plane], address: far}\nbackups:"
        cluster.inventory.write_text(cluster.inventory.read_text().replace("backups:", far))
        yield Scene(site, shelf, backup, SlowHosts(root / "bin", python=True).path)
    finally:
        cluster.end()


@pytest.fixture
def run(scene, tmp_path):
    runner = Requorum(tmp_path, more={"PATH": scene.path}, in_process=True)
    yield lambda *words, code=(0, 3): runner(*words, code=code)
    assert not [*tmp_path.glob("unpacked/backup-*")]


def first_source(report):
    return report["verdict"]["sources"][0]["revision"]


COMMANDS = {
    "inspect {input} -o json": lambda report: report["db"]["revision"],
    "salvage {input} {base} -o out.db --format json": lambda report: report["revision"],
    "rebuild {input} {base} -o out.db --format json": lambda report: report["snapshot"]["revision"],
    "survey {input} {base} --store {store} --verify -o json": first_source,
    "survey --snapshot {input} --verify -o json": first_source,
    "plan --snapshot {input} -o json": lambda plan: plan["source"]["revision"],
    "restore {input} --dry-run -o json": lambda plan: plan["source"]["revision"],
    "history {input} -o json": lambda report: report["source"]["revision"],
    "diff {input} {input} -o json": lambda report: report["b"]["revision"],
    "extract {input} --prefix /history -o json": lambda report: len(report["items"]) + 1,
}


@pytest.mark.parametrize("kind", INPUTS)
@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: command.partition(" {")[0])
def test_command_reads_input(scene, run, command, kind):
    name, revision = scene.name(kind)
    base = scene.shelf / "saved.db" if kind.startswith("WAL") else ""
    store = scene.shelf.parent / "store"
    words = [*command.format(input=name, base=base, store=store).split(), *scene.site.hosts]
    if base and words[0] == "restore":
        assert f"requorum rebuild {name} BACKUP" in " ".join(run(*words, code=6).err.split())
        return
    result = run(*words)
    if base and words[0] == "inspect":
        assert json.loads(result.out)["log"]["last_index"] > LATE
        return
    assert COMMANDS[command](json.loads(result.out)) == revision
    assert "unpacked/backup-" not in result.out
    assert "survey" in command or f"{name} is not used" not in " ".join(result.err.split())


@pytest.mark.parametrize(
    ("command", "note"),
    [
        ("inspect {shelf}/saved.db --store {shelf}", "--store is not used, because no input"),
        ("salvage {shelf}/saved.db -o out.db --hosts far", "--hosts is not used, because every input"),
        ("diff {shelf}/saved.db {shelf}/data --snapshot latest", "--snapshot is not used, because only the newest"),
        ("history {shelf}/data --survey-dir {shelf}/data", "--survey-dir is not used, because no source"),
        ("survey {shelf}/data --powered-off m2", "--powered-off is not used, because no host"),
        ("survey {shelf}/data {shelf}/saved.db", "saved.db is not used, because the members can start"),
        ("survey {shelf}/data --wal-dir {shelf}/data/member/wal --wal-dir {shelf}/log", "log is not used, because"),
        ("survey --from survey.json --verify", "--verify is not used, because --from"),
        ("rebuild {shelf}/data latest --store {shelf}/../store --etcd-dir {tools} -o out.db", "ranks higher"),
    ],
)
def test_unused_input_is_reported_with_the_reason(scene, run, tmp_path, command, note):
    (tmp_path / "survey.json").write_text(run("survey", scene.shelf / "data", "-o", "json").out)
    words = command.format(shelf=scene.shelf, tools=scene.site.cluster.etcd_dir).split()
    assert note in " ".join(run(*words).err.split())


@pytest.mark.slow
def test_recovery_replays_a_named_wal_onto_a_named_backup(sites, tmp_path):
    site = sites()
    site.back_up()
    keys = site.write()
    site.cut()
    site.cluster.wal.parent.rename(tmp_path / "log")
    site.wipe()
    site.json("recover", "--snapshot", "latest", "--snapshot", tmp_path / "log", *site.yes)
    assert site.served() == keys


def test_restore_of_a_data_dir_names_the_writes_that_only_its_wal_has(sites, tmp_path):
    site = sites(start=False)
    site.cluster.set(site.cluster.first, backend_batch_interval=str(3600 * 10**9))
    site.cluster.start()
    site.write()
    site.cut()
    site.cluster.data.rename(tmp_path / "copy")
    assert "snapshot-wal-unused" in warning_codes(site.json("restore", tmp_path / "copy", "--dry-run"))


def test_clusters_in_one_process_share_no_store_or_key(sites, tmp_path, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))
    selections, backups = [], []
    for name in ("a", "b"):
        site = sites(name)
        site.configure(stores=[tmp_path / f"store-{name}"])
        backups.append(site.back_up(*new_key(tmp_path / name)[0])[0])
        selections.append(HostSelection(inventory_path=site.cluster.inventory, identities=(tmp_path / name,)))
    with open_cluster(selections[0]) as a, open_cluster(selections[1]) as b:
        for access, own in ((a, backups[0]), (b, backups[1])):
            assert survey_hosts(access, [own], in_full=True).snapshots[0].sound_db
        files = files_of(a.connections)
        with pytest.raises(RequorumError, match="no known store has this backup"):
            files.contents(files.host(""), backups[1])
        files.stores(b.inventory.backups.stores)
        assert survey_hosts(a, [backups[1]], in_full=True).snapshots[0].db.code == "wrong-identity"


def test_damaged_data_dir_on_a_host_is_salvaged_and_rebuilt(scene, run, tmp_path):
    data = shutil.copytree(scene.shelf / "data", tmp_path / "data")
    damage.write_at(data / "member/snap/db", 0, bytes(2 * os.sysconf("SC_PAGE_SIZE")))
    words = "rebuild", f"far:{data}", "--source", "data: salvaged db", "-o", "out.db", "--format", "json"
    report = json.loads(run(*words, "--etcd-dir", scene.site.cluster.etcd_dir, *scene.site.hosts).out)
    assert (report["snapshot"]["revision"], report["source"]["db"]) == (LATE, f"far:{data}/member/snap/db")


def test_missing_store_is_named(run):
    assert "stor: the directory does not exist" in " ".join(
        run("inspect", "latest", "--store", "stor", code=2).err.split()
    )
