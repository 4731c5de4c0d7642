"""Files in and near a data dir are reported, used if they belong to the cluster, and never deleted."""

import json
import os
import shutil
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from requorum.etcd.replay import v2keys
from requorum.features.rehearsal import wreck
from requorum.features.rehearsal.gateway import RequestFailed, b64
from requorum.hosts.system import processes
from requorum.survey.readers import leftovers

from . import clusters, originals
from .clusters import Cluster
from .process import Requorum, finding_codes, wait_until
from .wording import lacks


def survey(requorum: Requorum, *words: object) -> dict[str, Any]:
    """Run a survey, and return its JSON report."""
    response: dict[str, Any] = json.loads(requorum("survey", *words, "-o", "json", code=0).out)
    return response


def finding_texts(report: dict[str, Any], code: str, level: str = "") -> list[str]:
    """Return the texts of the findings with a code, optionally of one level."""
    return [
        finding["text"]
        for finding in report["verdict"]["findings"]
        if finding["code"] == code and level in ("", finding["level"])
    ]


def zero(path: Path) -> None:
    """Overwrite a file with zeros."""
    path.write_bytes(bytes(path.stat().st_size))


def zero_all_disks(three: Cluster) -> None:
    """Overwrite every member's WAL and db with zeros."""
    for member in three.members:
        for path in (*member.data_dir.glob("member/wal/*.wal"), member.data_dir / "member/snap/db"):
            zero(path)


@pytest.mark.etcd
@pytest.mark.parametrize("where", ["snapshot.db", "backup/etcd 1.snapshot", "member/snap/saved", "../beside.db"])
@pytest.mark.slow
def test_snapshot_in_or_near_a_data_dir_is_a_recovery_source(requorum: Requorum, three: Cluster, where: str) -> None:
    path = three.members[1].data_dir / where
    path.parent.mkdir(exist_ok=True)
    shutil.copy(three.saved, path)
    report = survey(requorum, "-i", three.inventory)
    (snapshot,) = report["survey"]["snapshots"]
    assert (snapshot["host"], os.path.normpath(snapshot["path"]), snapshot["found"]) == (
        "m2",
        os.path.normpath(path),
        True,
    )
    assert report["verdict"]["kind"] == "start as is"
    zero_all_disks(three)
    report = survey(requorum, "-i", three.inventory)
    assert report["verdict"]["sources"][0]["id"] == f"snapshot m2:{os.path.normpath(path)}"
    requorum("recover", "-i", three.inventory, "--yes", "--confirm", "trio-00000000", code=3)
    assert three.revision() > 50


def test_foreign_files_are_reported_but_are_not_sources(requorum: Requorum, one: Cluster, three: Cluster) -> None:
    shutil.copy(three.saved, one.data / "other.db")
    (one.data / "README").write_text("mine")
    report = survey(requorum, "-i", one.inventory)
    assert report["survey"]["snapshots"] == []
    assert any(str(one.data / "other.db") in text for text in finding_texts(report, "leftover-db", "info"))
    assert any(f"{one.data}/README" in text for text in finding_texts(report, "foreign-files", "info"))


def test_db_received_from_the_leader_is_a_source(requorum: Requorum, one: Cluster) -> None:
    """``INDEX.snap.db`` is a complete db, so it can replace a lost one."""
    (one.data / "member/snap/db").rename(one.data / "member/snap/0000000000000100.snap.db")
    report = survey(requorum, "-i", one.inventory)
    assert finding_texts(report, "leftover-received-db")
    assert any(source["db"].endswith(".snap.db") for source in report["verdict"]["sources"])


def test_wal_left_by_etcd_repair_is_reported(requorum: Requorum, one: Cluster) -> None:
    """A ``.wal.broken`` file shows that the WAL used to be longer."""
    kept = one.wal.with_name(f"{one.wal.name}.broken")
    shutil.copy(one.wal, kept)
    assert any(str(kept) in text for text in finding_texts(survey(requorum, one.data), "leftover-wal", "warning"))


def test_orphaned_wal_ahead_of_a_restored_data_dir_is_a_danger(requorum: Requorum, one: Cluster) -> None:
    """A restore replaced the data dir and its symlink to the WAL. Only that WAL has the writes since the snapshot."""
    member, elsewhere = one.first, one.data.parent / "elsewhere"
    elsewhere.mkdir()
    (one.data / "member/wal").rename(elsewhere / "wal")
    shutil.rmtree(one.data)
    argv: list[str | Path] = [one.etcd_dir / "etcdutl", "snapshot", "restore", one.saved, "--data-dir", one.data]
    argv += ["--name", member.name, "--initial-cluster", f"{member.name}={member.peer_url}"]
    argv += ["--initial-advertise-peer-urls", member.peer_url]
    subprocess.run(argv, check=True, capture_output=True, timeout=60)
    report = survey(requorum, "-i", one.inventory)
    verdict = report["verdict"]
    assert (verdict["rule_code"], str(elsewhere) in verdict["sources"][0]["id"]) == ("restore-dropped-writes", True)
    assert finding_codes(report, "danger") == ["leftover-ahead"]
    (danger,) = finding_texts(report, "leftover-ahead")
    assert f"requorum rebuild {elsewhere} -o FILE" in danger


@pytest.mark.etcd
@pytest.mark.parametrize("name", ["member.bak", "member-20240101", "old member"])
@pytest.mark.slow
def test_renamed_member_directory_is_reported_and_can_be_rebuilt(
    requorum: Requorum, one: Cluster, name: str, tmp_path: Path
) -> None:
    aside = one.data / name
    (one.data / "member").rename(aside)
    report = survey(requorum, one.data)
    assert report["verdict"]["kind"] == "start as is"
    assert finding_codes(report, "danger") == ["member-dir-renamed"]
    (danger,) = finding_texts(report, "member-dir-renamed")
    assert f"its data is in {aside}; rename that directory to {one.data}/member" in danger
    assert f"first rename {aside} to 'member'" in report["verdict"]["summary"]
    one.start()
    one.call("/v3/kv/put", key=b64("/new"), value=b64("x"))
    one.kill()
    report = survey(requorum, "-i", one.inventory)
    (danger,) = [
        text
        for text in finding_texts(report, "leftover-ahead", "danger")
        if str(aside) in text and "requorum rebuild" in text
    ]
    assert "this member" in danger
    assert "is ahead of the data dir" in danger
    before = wreck.fingerprint(aside)
    out = tmp_path / "out.db"
    requorum("rebuild", aside, "-o", out, "--etcd-dir", one.etcd_dir, code=0)
    assert wreck.fingerprint(aside) == before
    shutil.rmtree(one.data / "member")
    aside.rename(one.data / "member")
    for words in ((one.data,), (one.data / "member",)):
        again = tmp_path / f"again{len(str(words))}.db"
        requorum("rebuild", *words, "-o", again, "--etcd-dir", one.etcd_dir, code=0)
        assert revision(requorum, again) == revision(requorum, out) > 300


def revision(requorum: Requorum, path: Path) -> int:
    """Return the revision of a snapshot."""
    report = json.loads(requorum("inspect", path, "-o", "json", code=0).out)
    return int(report["db"]["revision"])


def test_own_data_dir_is_not_a_leftover(three: Cluster) -> None:
    """The scan follows the paths in the config file, which include the member's own data dir."""
    member = three.first
    wal_dir = str(member.data_dir / "member/wal")
    assert leftovers.scan(str(member.data_dir), wal_dir, configs=(str(member.config),), member_id=1).folders == ()


@pytest.mark.parametrize("named", ["etcd.yaml.bak", "etcd.yaml.2024-01-01~", "beside"])
def test_moved_data_dir_is_found_nearby_or_through_a_config_backup(
    requorum: Requorum, one: Cluster, tmp_path: Path, named: str
) -> None:
    old = one.data.with_name("data-of-before") if named == "beside" else tmp_path / "elsewhere" / "etcd"
    old.parent.mkdir(exist_ok=True)
    if named != "beside":
        kept = one.first.config.read_text().replace(str(one.data), str(old))
        one.first.config.with_name(named.replace("etcd.yaml", one.first.config.name)).write_text(kept)
    one.data.rename(old)
    one.data.mkdir()
    report = survey(requorum, "-i", one.inventory)
    (danger,) = finding_texts(report, "data-moved", "danger")
    assert f"{old}" in danger
    assert ("(referenced in " in danger) == (named != "beside")


def test_sibling_data_dirs_are_not_leftovers(requorum: Requorum, three: Cluster, tmp_path: Path) -> None:
    dirs = []
    for member in three.members:
        dirs.append(shutil.copytree(member.data_dir, tmp_path / "copies" / member.name))
    report = survey(requorum, *dirs)
    assert [member["around"]["folders"] for member in report["survey"]["members"]] == [[], [], []]
    alone = survey(requorum, dirs[0])
    assert alone["survey"]["members"][0]["around"]["folders"] == []


@pytest.mark.etcd
@pytest.mark.slow
def test_neighbor_cluster_is_no_danger_and_does_not_block_resume(
    requorum: Requorum, one: Cluster, three: Cluster
) -> None:
    """Like Kubernetes' etcd-events, the neighbor is next to the data dir and has a higher revision."""
    events = three
    clusters.corrupt_wal(one.first)
    beside = one.data.with_name(f"{one.data.name}-events")
    events.start()
    requorum.killed_at("done", "fence", 1, "recover", "-i", one.inventory, *one.yes)
    for number in range(400):
        events.call("/v3/kv/put", key=b64(f"/event/{number}"), value=b64("x"))
    events.kill()
    shutil.copytree(events.data, beside)
    report = survey(requorum, "-i", one.inventory)
    assert not {"leftover-ahead", "data-moved", "leftover-directory"} & {*finding_codes(report, "danger")}
    assert any(str(beside) in text for text in finding_texts(report, "neighbor-cluster", "info"))
    requorum("resume", requorum.run_name(), *one.yes, code=0)


@pytest.mark.slow
@pytest.mark.etcd
def test_newer_copy_of_the_member_at_another_path_is_a_danger(requorum: Requorum, one: Cluster) -> None:
    kept = one.data.with_name(f"{one.data.name}-old")
    shutil.copytree(one.data, one.root / "short")
    one.start()
    one.call("/v3/kv/put", key=b64("/new"), value=b64("x"))
    one.kill()
    one.data.rename(kept)
    (one.root / "short").rename(one.data)
    (danger,) = [
        text
        for text in finding_texts(survey(requorum, "-i", one.inventory), "leftover-ahead", "danger")
        if str(kept) in text
    ]
    assert "this member" in danger


@pytest.mark.slow
@pytest.mark.etcd
def test_server_log_reveals_that_all_disks_were_reverted(requorum: Requorum, three: Cluster) -> None:
    """The disks agree with each other. Once etcd has started on them, the older log lines no longer apply."""
    disks = [member.data_dir for member in three.members]
    kept = [shutil.copytree(path, path.with_name("image")) for path in disks]
    three.start()
    for number in range(80):
        three.call("/v3/kv/put", key=b64(f"/late/{number}"), value=b64("x"))
    revision = three.revision()
    three.call("/v3/kv/compaction", revision=revision, physical=True)
    three.kill()
    assert not finding_texts(survey(requorum, "-i", three.inventory), "revision-ahead"), (
        "as they are nothing is missing"
    )
    for path, image in zip(disks, kept, strict=True):
        shutil.rmtree(path)
        image.rename(path)
    report = survey(requorum, "--verify", "-i", three.inventory)
    (danger,) = [text for text in finding_texts(report, "revision-ahead", "danger") if str(revision) in text]
    assert any(
        f"according to {member.name}'s server log ({member.directory / 'etcd.log'})" in danger
        for member in three.members
    )
    assert report["verdict"]["kind"] == "rebuild"
    assert "(unproven)" in report["verdict"]["summary"]
    assert {bool(source["loss"]["unproven"]) for source in report["verdict"]["sources"]} == {True}
    three.start()
    three.kill()
    assert not finding_texts(survey(requorum, "-i", three.inventory), "revision-ahead")


@pytest.mark.slow
@pytest.mark.etcd
def test_survey_reports_the_unfinished_run_that_set_the_data_aside(requorum: Requorum, one: Cluster) -> None:
    clusters.corrupt_wal(one.first)
    child = requorum.start("recover", "-i", one.inventory, *one.yes)
    wait_until(lambda: list(one.root.glob("m1/data.requorum/*/old/member")), "the old data is set aside", 60)
    child.kill()
    child.communicate(timeout=10)
    run = requorum.run_name()
    shutil.rmtree(one.data)  # the restored data may already be in place
    one.data.mkdir()
    report = survey(requorum, "-i", one.inventory)
    (danger,) = finding_texts(report, "run-unfinished", "danger")
    assert f"requorum resume {run}" in danger
    assert f"requorum rollback {run}" in danger
    assert report["verdict"]["kind"] == "undecided"
    assert f"requorum resume {run}" in report["verdict"]["summary"]
    assert requorum("plan", "-i", one.inventory, code=4).hint.startswith(
        f"hint: run `requorum resume {run}` to continue"
    )
    requorum("rollback", run, *one.yes, "--discard-writes", "9", code=0)
    report = survey(requorum, "-i", one.inventory)
    assert not finding_texts(report, "run-unfinished", "danger")


@pytest.mark.etcd
def test_rerunning_a_killed_recovery_suggests_resume(requorum: Requorum, one: Cluster) -> None:
    """etcd is already serving, but "nothing to recover" alone would hide the unfinished run."""
    child = requorum.start("recover", "-i", one.inventory, *one.yes)
    wait_until(lambda: "-prove" in requorum.journal(), "etcd was started", 60)
    child.kill()
    child.communicate(timeout=10)
    wait_until(lambda: originals.serving([one.first]), "etcd is serving", 60)
    ended = requorum("recover", "-i", one.inventory, *one.yes, code=4)
    assert ended.hint.startswith(f"hint: run `requorum resume {requorum.run_name()}` to continue")


@pytest.mark.slow
@pytest.mark.etcd
def test_cleanup_keeps_operator_files_in_the_data_dir(requorum: Requorum, one: Cluster) -> None:
    clusters.corrupt_wal(one.first)
    shutil.copy(one.saved, one.data / "snapshot.db")
    (one.data / "scripts").mkdir()
    (one.data / "scripts" / "backup.sh").write_text("#!/bin/sh\n")
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    assert lacks(requorum("cleanup", requorum.run_name(), *one.yes, code=0).out, "kept")
    assert (one.data / "snapshot.db").read_bytes() == one.saved.read_bytes()
    assert (one.data / "scripts" / "backup.sh").exists()
    assert not list(one.root.glob("**/*.requorum*"))
    report = survey(requorum, "-i", one.inventory)
    assert report["verdict"]["kind"] == "healthy"


LAUNCH_STYLES: dict[str, Callable[[Cluster], tuple[list[str], dict[str, str], Path]]] = {
    "config": lambda cluster: (["--config-file", str(cluster.first.config)], {}, Path("/")),
    "config=": lambda cluster: ([f"--config-file={cluster.first.config.name}"], {}, cluster.first.config.parent),
    "flag": lambda cluster: (["--data-dir", str(cluster.data), *_flags(cluster)], {}, Path("/")),
    "flag=": lambda cluster: ([f"-data-dir={cluster.data.name}", *_flags(cluster)], {}, cluster.data.parent),
    "variable": lambda cluster: (_flags(cluster), {"ETCD_DATA_DIR": str(cluster.data)}, Path("/")),
    "config by variable": lambda cluster: ([], {"ETCD_CONFIG_FILE": str(cluster.first.config)}, Path("/")),
}


def _flags(cluster: Cluster) -> list[str]:
    first = cluster.first
    return [
        *("--name", first.name, "--listen-client-urls", first.client_url, "--advertise-client-urls", first.client_url),
        *("--listen-peer-urls", first.peer_url, "--initial-advertise-peer-urls", first.peer_url),
        *("--initial-cluster", f"{first.name}={first.peer_url}"),
    ]


@pytest.mark.etcd
@pytest.mark.parametrize(
    ("lost", "how"), [*(("deleted", how) for how in LAUNCH_STYLES), ("moved", "config"), ("moved", "flag=")]
)
@pytest.mark.slow
def test_open_files_that_were_deleted_or_moved_are_a_danger(
    requorum: Requorum, one: Cluster, how: str, lost: str
) -> None:
    """The process is found however it was started, and the suggested commands rescue the deleted files."""
    words, variables, cwd = LAUNCH_STYLES[how](one)
    # etcd purges old files every 30 seconds, and exits if their directory is gone. A config file overrides the flags.
    one.set(one.first, max_snapshots="0", max_wals="0")
    words += ["--max-snapshots=0", "--max-wals=0"]
    with (one.first.directory / "etcd.log").open("ab") as log:
        child = subprocess.Popen(
            [one.etcd_dir / "etcd", *words],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env={"PATH": os.defpath, **variables},
            cwd=cwd,
        )
    one.running.append(child)
    wait_until(lambda: one.first.client_url and _is_serving(one), "etcd is serving")
    served_revision = one.revision()
    if lost == "deleted":
        shutil.rmtree(one.data / "member")
    else:
        one.data.rename(one.data.with_name("moved away"))
        one.data.mkdir()
    assert [holder.pid for holder in processes.find_holders([one.data])] == [child.pid]
    shown = requorum("survey", "-i", one.inventory, code=0).out
    assert lacks(shown, "stopped")
    report = survey(requorum, "-i", one.inventory)
    (danger,) = [
        text for text in finding_texts(report, "open-files-displaced", "danger") if f"(pid {child.pid})" in text
    ]
    assert "snapshot" in danger
    if lost == "moved":
        assert str(one.data.with_name("moved away")) in danger
        return
    command = danger.partition("as root: `")[2].partition("`. To build a snapshot")[0]
    subprocess.run(["/bin/sh", "-ec", command], check=True, timeout=30)
    assert child.poll() is None
    assert one.revision() == served_revision
    child.kill()
    child.wait(10)
    out = one.root / "out.db"
    requorum("rebuild", one.data.with_name("m1-held"), "-o", out, "--etcd-dir", one.etcd_dir, code=0)
    assert revision(requorum, out) == served_revision


def _is_serving(cluster: Cluster) -> bool:
    try:
        return cluster.revision() > 0
    except RequestFailed:
        return False


@pytest.mark.slow
@pytest.mark.etcd
def test_recover_does_not_stop_etcd_that_has_the_only_copy_open(requorum: Requorum, three: Cluster) -> None:
    for member in three.members[1:]:
        wreck.lose_disk(member)
    before = _server_log(three).count("is starting a new election")
    with (three.first.directory / "etcd.log").open("ab") as log:
        child = subprocess.Popen(
            [three.etcd_dir / "etcd", "--config-file", three.first.config],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    three.running.append(child)
    wait_until(lambda: _server_log(three).count("is starting a new election") > before, "etcd starts an election")
    for path in three.data.glob("member/*/*"):
        path.unlink()  # keep the directories, or etcd would exit
    requorum.fails("open-files-displaced", "recover", "-i", three.inventory, *three.yes)
    assert child.poll() is None


def _server_log(cluster: Cluster) -> str:
    path = cluster.first.directory / "etcd.log"
    return path.read_text(errors="replace") if path.exists() else ""


@pytest.mark.versions
@pytest.mark.etcd
@pytest.mark.parametrize("where", ["log", "snap"])
def test_v2_keys_block_a_rebuild_unless_the_source_is_chosen(
    requorum: Requorum, one: Cluster, where: str, tmp_path: Path
) -> None:
    """v2 keys are not stored in the db, so only a start as is keeps them."""
    one.set(one.first, enable_v2="true")
    if where == "snap":
        one.replace_in_config(one.first, "snapshot-count: 100", "snapshot-count: 5")
    one.start()
    wait_until(lambda: _is_serving(one), "etcd is serving")
    for name in ("a", "b", "gone"):
        _v2(one, f"coreos.com/network/{name}", "PUT")
    _v2(one, "coreos.com/network/gone", "DELETE")
    for number in range(40 if where == "snap" else 0):
        one.call("/v3/kv/put", key=b64(f"/x{number}"), value=b64("x"))
    one.kill()
    report = survey(requorum, "-i", one.inventory)
    (danger,) = finding_texts(report, "v2-keys", "danger")
    assert danger.startswith("found 2 v2 API keys (/coreos.com/network/a, /coreos.com/network/b)")
    assert report["verdict"]["kind"] == "start as is"
    requorum("plan", "-i", one.inventory, code=0)
    out = tmp_path / "out.db"
    assert "--source" in requorum("rebuild", one.data, "-o", out, "--etcd-dir", one.etcd_dir, code=4).hint
    assert not out.exists()
    ended = requorum(
        "rebuild", one.data, "-o", out, "--etcd-dir", one.etcd_dir, "--source", "data: db + own log", code=3
    )
    assert "does not include 2 v2 API keys" in ended.out
    clusters.corrupt_wal(one.first)
    assert "--source" in requorum("recover", "-i", one.inventory, *one.yes, code=4).hint


def _v2(cluster: Cluster, key: str, method: str) -> None:
    data = urllib.parse.urlencode({"value": "v"}).encode() if method == "PUT" else None
    request = urllib.request.Request(f"{cluster.first.client_url}/v2/keys/{key}", data=data, method=method)
    request.add_header("Content-Type", "application/x-www-form-urlencoded")
    with urllib.request.urlopen(request, timeout=5) as response:
        response.read()


@pytest.mark.etcd
def test_value_that_resembles_a_v2_request_is_not_a_v2_key(one: Cluster) -> None:
    one.start()
    wait_until(lambda: _is_serving(one), "etcd is serving")
    one.call("/v3/kv/put", key=b64("/a"), value=b64("\x12\x03PUT\x1a\x07/1/mine"))
    one.kill()
    keys = v2keys.read(str(one.data / "member/snap"), str(one.data / "member/wal"))
    assert (keys.count, keys.read_error) == (0, "")


def test_a_quick_survey_does_not_compare_copies_of_a_data_dir_in_full(requorum: Requorum, one: Cluster, tmp_path: Path):
    data_dir = shutil.copytree(one.data, tmp_path / "host/etcd")
    for number in (1, 2, 3):
        shutil.copytree(data_dir, data_dir.with_name(f"etcd.bak{number}"))
    shutil.rmtree(data_dir / "member/wal")  # the copies may now be needed
    result = requorum("survey", "-v", data_dir, "-o", "json", code=0)
    assert len(json.loads(result.out)["survey"]["snapshots"]) == 3
    assert "data_dir.read_snapshot" in result.err
    assert "data_dir.states_at" not in result.err


@pytest.mark.slow
@pytest.mark.etcd
def test_resuming_a_finished_run_names_the_unfinished_one(requorum: Requorum, one: Cluster) -> None:
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    finished, fences = requorum.run_name(), requorum.journal().count("-fence")
    child = requorum.start("restore", one.saved, "-i", one.inventory, *one.yes)
    wait_until(lambda: requorum.journal().count("-fence") > fences, "the restore fences etcd", 60)
    child.kill()
    child.communicate(timeout=10)
    ended = requorum("resume", finished, "-i", one.inventory, *one.yes, code=2)
    (unfinished,) = {path.name for path in (requorum.state / "runs").iterdir()} - {finished}
    assert ended.hint.startswith(f"hint: run {unfinished} has not finished; run `requorum status")
