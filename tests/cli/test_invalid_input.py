"""Invalid inventories, member configs, saved plans, journals and locks are reported and cause no damage."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from requorum.features.rehearsal import wreck

from . import clusters
from .clusters import Cluster
from .process import Requorum
from .test_bad_disks import FILE_DAMAGE
from .wording import lacks


@pytest.mark.parametrize("kind", FILE_DAMAGE)
def test_damaged_inventory_file_is_a_usage_error(requorum: Requorum, tmp_path: Path, kind: str) -> None:
    path = tmp_path / "inventory.yaml"
    path.write_text("schema: requorum/Inventory/v1\nhosts:\n  m1:\n    etcd: {deployment: process, config: a.yaml}\n")
    FILE_DAMAGE[kind](path)
    assert str(path) in requorum("survey", "-i", path, code=2).err


@pytest.mark.parametrize(
    "text",
    [
        "schema: requorum/Inventory/v1\nhosts: {}\n",
        "schema: requorum/Inventory/v2\nhosts: {m1: {etcd: {deployment: process, config: a}}}\n",
        "schema: requorum/Inventory/v1\nhosts: {m1: {etcd: {deployment: process}}}\n",
        "schema: requorum/Inventory/v1\nhosts: {m1: {etcd: {deployment: systemd, config: a}}}\n",
        "schema: requorum/Inventory/v1\nhosts: {m1: {roles: [{a: b}], etcd: {deployment: process, config: a}}}\n",
        "schema: requorum/Inventory/v1\nschema: requorum/Inventory/v1\n",
        "hosts: &a [*a]\n",
        "[" * 5000,
        "- 1\n",
        "\ttabs\n",
    ],
)
def test_invalid_inventory_content_is_a_usage_error(requorum: Requorum, tmp_path: Path, text: str) -> None:
    path = tmp_path / "inventory.yaml"
    path.write_text(text)
    assert str(path) in requorum("survey", "-i", path, code=2).err


def test_missing_schema_error_shows_the_line_to_add(requorum: Requorum, tmp_path: Path) -> None:
    path = tmp_path / "inventory.yaml"
    path.write_text("cluster: main\nhosts: {m1: {etcd: {deployment: process, config: a.yaml}}}\n")
    assert "schema: requorum/Inventory/v1" in " ".join(requorum("survey", "-i", path, code=2).err.split())


def test_snapshot_on_an_unknown_host_lists_the_known_hosts(requorum: Requorum, one: Cluster) -> None:
    message = " ".join(requorum("survey", "-i", one.inventory, "--snapshot", "m9:/backup/db", code=2).err.split())
    assert "m9" in message
    assert "m1" in message


@pytest.mark.parametrize("kind", ["gone", "zeroes", "text", "directory", "pipe", "symlink loop"])
def test_unreadable_member_config_is_reported_and_blocks_planning(requorum: Requorum, one: Cluster, kind: str) -> None:
    """The plan must not treat a disk that was never read as empty."""
    FILE_DAMAGE[kind](one.first.config)
    before = one.disks()
    assert str(one.first.config) in "".join(requorum("survey", "-i", one.inventory, code=0).out.split())
    assert str(one.first.config) in requorum("plan", "-i", one.inventory, code=4).err
    assert one.disks() == before


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("http://127.0.0.1:{client}", "http://127.0.0.1:port"),
        ("http://127.0.0.1:{client}", "http://[::1"),
        ("data-dir: ", 'data-dir: "a\\0b" # '),
        ("data-dir: ", "data-dir: [1] # "),
        ("name: m1", "name: m1\nquota-backend-bytes: much"),
        ("name: m1", "name: m1\nclient-transport-security: yes"),
        ("name: m1", "name: [" + "[" * 3000),
    ],
)
def test_invalid_config_value_causes_no_internal_error(requorum: Requorum, one: Cluster, old: str, new: str) -> None:
    port = one.first.client_url.rsplit(":", 1)[1]
    one.replace_in_config(one.first, old.format(client=port), new)
    requorum("survey", "-i", one.inventory, code=0)
    requorum("plan", "-i", one.inventory, code=(0, 2, 4))


@pytest.mark.parametrize(
    ("key", "value"),
    [("schema", "requorum/Plan/v9"), ("run", "../../m1"), ("run", ""), ("phases", []), ("members", [])],
)
def test_edited_plan_is_rejected_before_the_run_starts(
    requorum: Requorum, one: Cluster, tmp_path: Path, key: str, value: object
) -> None:
    saved = tmp_path / "plan.json"
    requorum("plan", "-i", one.inventory, "--save", saved, code=0)
    saved.write_text(json.dumps({**json.loads(saved.read_text()), key: value}))
    before = one.disks(), one.configs()
    ended = requorum("recover", "--plan", saved, *one.yes, code=2)
    assert str(saved) in ended.err
    assert before == (one.disks(), one.configs())
    assert not (requorum.state / "runs").exists()


def test_nul_in_an_inventory_path_is_a_usage_error(requorum: Requorum, one: Cluster) -> None:
    one.inventory.write_text(one.inventory.read_text().replace(f"{one.first.config}", '"m1\\0/etcd.yaml"'))
    for command in ("survey", "plan"):
        assert str(one.inventory) in requorum(command, "-i", one.inventory, code=2).err


def _stop(requorum: Requorum, cluster: Cluster) -> str:
    """Keep the db open so that a recovery stops at its fence step, and return the run ID."""
    with cluster.db.open("r+b"):
        requorum.end(requorum.start("recover", "-i", cluster.inventory, *cluster.yes), code=7)
    return requorum.run_name()


@pytest.fixture(scope="module")
def stopped_once(crashed_one: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, Path, str]]:
    """The cluster, state directory and ID of a stopped run. Do not modify them."""
    root = tmp_path_factory.mktemp("stopped")
    state = root / "state"
    state.mkdir()
    cluster = clusters.copy(crashed_one, root / "cluster")
    yield cluster, state, _stop(Requorum(state), cluster)
    cluster.end()


@pytest.fixture
def stopped(stopped_once: tuple[Cluster, Path, str], requorum: Requorum) -> tuple[Cluster, Path]:
    """The cluster of a stopped run, and a copy of the run's directory for the ``requorum`` fixture."""
    cluster, state, run = stopped_once
    shutil.copytree(state, requorum.state, dirs_exist_ok=True)
    return cluster, requorum.state / "runs" / run


@pytest.mark.parametrize("kind", FILE_DAMAGE)
def test_damaged_saved_plan_is_a_usage_error(
    requorum: Requorum, stopped: tuple[Cluster, Path], tmp_path: Path, kind: str
) -> None:
    cluster, directory = stopped
    saved = tmp_path / "plan.json"
    shutil.copy(directory / "plan.json", saved)
    FILE_DAMAGE[kind](saved)
    assert str(saved) in requorum("recover", "--plan", saved, *cluster.yes, code=2).err
    assert requorum.run_name() == directory.name


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        *(("plan.json", kind) for kind in FILE_DAMAGE if kind not in ("gone", "truncated")),
        *(("journal.jsonl", kind) for kind in FILE_DAMAGE if kind not in ("gone", "truncated", "empty", "zeroes")),
    ],
)
def test_run_with_a_damaged_journal_is_listed_but_not_continued(
    requorum: Requorum, stopped: tuple[Cluster, Path], name: str, kind: str
) -> None:
    cluster, directory = stopped
    path = directory / name
    FILE_DAMAGE[kind](path)
    kept = path.read_bytes() if path.is_file() else b""
    configs = cluster.configs()
    listed = requorum("runs", code=0)
    for command in ("rollback", "resume"):
        ended = requorum(command, directory.name, *cluster.yes, code=2)
        assert directory.name in ended.err
        assert lacks(ended.err, "was not found on this machine")
    assert configs == cluster.configs()
    assert (path.read_bytes() if path.is_file() else b"") == kept
    assert directory.name in listed.out + listed.err, "the run is hidden"


@pytest.mark.parametrize("line", ["1", "null", '"x"', "[]", "{}", '{"event":"begin","step":[1]}'])
def test_invalid_journal_line_is_reported_by_number(
    requorum: Requorum, stopped: tuple[Cluster, Path], line: str
) -> None:
    cluster, directory = stopped
    path = directory / "journal.jsonl"
    count = len(path.read_text().splitlines())
    path.write_text(path.read_text() + line + "\n")
    configs = cluster.configs()
    assert f"line {count + 1}" in requorum("rollback", directory.name, *cluster.yes, code=2).err
    assert configs == cluster.configs()


@pytest.mark.slow
@pytest.mark.etcd
def test_partial_last_journal_line_is_ignored(requorum: Requorum, one: Cluster) -> None:
    """Listing the runs must not repair the journal."""
    stopped = _stop(requorum, one)
    path = requorum.state / "runs" / stopped / "journal.jsonl"
    path.write_text(path.read_text() + '{"at": "2026-')
    raw = path.read_bytes()
    assert stopped in requorum("runs", code=0).out
    assert path.read_bytes() == raw, "a read-only command truncated a journal that may be in use"
    requorum("rollback", stopped, *one.yes, code=0)


@pytest.mark.parametrize("kind", ["zeroes", "random", "directory", "pipe"])
def test_unreadable_lock_blocks_the_run_and_leaves_no_other_locks(
    requorum: Requorum, three: Cluster, kind: str
) -> None:
    work = three.root / "m1" / "data.requorum"
    work.mkdir()
    (work / "lock.json").write_text("{}")
    FILE_DAMAGE[kind](work / "lock.json")
    before = three.disks(), three.configs()
    ended = requorum("recover", "-i", three.inventory, *three.yes, code=1, seconds=10)
    assert str(work / "lock.json") in ended.err
    assert ended.hint
    assert before == (three.disks(), three.configs())
    assert not list(three.root.glob("m[23]/data.requorum/lock.json"))


@pytest.mark.parametrize("text", ["[]", "{}", "1", '{"run": "x"}'])
def test_lock_with_unexpected_json_is_respected(requorum: Requorum, one: Cluster, text: str) -> None:
    work = one.root / "m1" / "data.requorum"
    work.mkdir()
    (work / "lock.json").write_text(text)
    ended = requorum("recover", "-i", one.inventory, *one.yes, code=(1, 8))
    assert "None" not in ended.err
    assert (work / "lock.json").read_text() == text


@pytest.mark.etcd
@pytest.mark.parametrize("kind", ["empty", "zeroes"])
@pytest.mark.slow
def test_old_data_survives_a_lost_journal(requorum: Requorum, one: Cluster, kind: str) -> None:
    """When the journal of a finished run is lost, a rollback succeeds only if the old data is back, and cleanup keeps it."""
    clusters.corrupt_wal(one.first)
    before = one.disks()["m1"]
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    run = requorum.run_name()
    FILE_DAMAGE[kind](requorum.state / "runs" / run / "journal.jsonl")
    rolled_back = requorum("rollback", run, *one.yes, code=(0, 2, 4)).code == 0  # the hosts keep copies of the journal
    assert (one.disks()["m1"] == before) == rolled_back
    requorum("cleanup", run, *one.yes, code=0 if rolled_back else (2, 4))
    kept = [one.data, one.root / "m1" / "data.requorum" / run / "old"]
    assert before in [wreck.fingerprint(directory) for directory in kept], "the member's old data was lost"
