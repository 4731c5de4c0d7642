"""What lies around a member's data: found, named with what to type, used where it is the cluster's, and never removed."""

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

from requorum.etcdfiles.replay import v2keys
from requorum.hosts.system import processes
from requorum.rehearsal import wreck
from requorum.rehearsal.gateway import RequestFailed, b64
from requorum.survey.readers import leftovers

from . import clusters, originals
from .clusters import Cluster
from .process import Requorum, finding_codes, wait_until
from .wording import lacks


def survey(requorum: Requorum, *words: object) -> dict[str, Any]:
    """A survey with its verdict, as JSON."""
    answer: dict[str, Any] = json.loads(requorum("survey", *words, "-o", "json", code=0).out)
    return answer


def found(told: dict[str, Any], code: str, level: str = "") -> list[str]:
    """Return the texts of the findings with a code, optionally of one level."""
    return [one["text"] for one in told["verdict"]["findings"] if one["code"] == code and level in ("", one["level"])]


def zero(path: Path) -> None:
    """Let a file be nothing but zeroes."""
    path.write_bytes(bytes(path.stat().st_size))


def lose(three: Cluster) -> None:
    """Let nothing of any member's log and db be readable."""
    for member in three.members:
        for path in (*member.data_dir.glob("member/wal/*.wal"), member.data_dir / "member/snap/db"):
            zero(path)


@pytest.mark.etcd
@pytest.mark.parametrize("where", ["snapshot.db", "backup/etcd 1.snapshot", "member/snap/saved", "../beside.db"])
@pytest.mark.slow
def test_a_snapshot_that_lies_there(requorum: Requorum, three: Cluster, where: str) -> None:
    """In or beside a data dir, under any name: it is a source by itself, and a whole recovery may go from it alone."""
    path = three.members[1].data_dir / where
    path.parent.mkdir(exist_ok=True)
    shutil.copy(three.saved, path)
    told = survey(requorum, "-i", three.inventory)
    (snapshot,) = told["survey"]["snapshots"]
    assert (snapshot["host"], os.path.normpath(snapshot["path"]), snapshot["found"]) == (
        "m2",
        os.path.normpath(path),
        True,
    )
    assert told["verdict"]["kind"] == "start as is"
    lose(three)
    told = survey(requorum, "-i", three.inventory)
    assert told["verdict"]["sources"][0]["id"] == f"snapshot m2:{os.path.normpath(path)}"
    requorum("recover", "-i", three.inventory, "--yes", "--confirm", "trio-00000000", code=3)
    assert three.revision() > 50


def test_a_snapshot_of_others_is_no_source(requorum: Requorum, one: Cluster, three: Cluster) -> None:
    """One of another cluster, a foreign bbolt file and a plain file are named, and nothing more."""
    shutil.copy(three.saved, one.data / "other.db")
    (one.data / "README").write_text("mine")
    told = survey(requorum, "-i", one.inventory)
    assert told["survey"]["snapshots"] == []
    assert any(str(one.data / "other.db") in text for text in found(told, "leftover-db", "info"))
    assert any(f"{one.data}/README" in text for text in found(told, "foreign-files", "info"))


def test_a_db_that_the_leader_sent(requorum: Requorum, one: Cluster) -> None:
    """``INDEX.snap.db`` is a whole db: where the member's own is lost it is what is left."""
    (one.data / "member/snap/db").rename(one.data / "member/snap/0000000000000100.snap.db")
    told = survey(requorum, "-i", one.inventory)
    assert found(told, "leftover-received-db")
    assert any(source["db"].endswith(".snap.db") for source in told["verdict"]["sources"])


def test_a_log_that_etcd_cut(requorum: Requorum, one: Cluster) -> None:
    """``.wal.broken`` is named: the log's end is not all that there was."""
    kept = one.wal.with_name(f"{one.wal.name}.broken")
    shutil.copy(one.wal, kept)
    assert any(str(kept) in text for text in found(survey(requorum, one.data), "leftover-wal", "warning"))


def test_a_log_that_nothing_leads_to_any_more(requorum: Requorum, one: Cluster) -> None:
    """A link led to it. The data dir was removed, link and all, and restored from a snapshot: what was written since then lies
    there, and nowhere else."""
    member, elsewhere = one.first, one.data.parent / "elsewhere"
    elsewhere.mkdir()
    (one.data / "member/wal").rename(elsewhere / "wal")
    shutil.rmtree(one.data)
    argv: list[str | Path] = [one.etcd_dir / "etcdutl", "snapshot", "restore", one.saved, "--data-dir", one.data]
    argv += ["--name", member.name, "--initial-cluster", f"{member.name}={member.peer_url}"]
    argv += ["--initial-advertise-peer-urls", member.peer_url]
    subprocess.run(argv, check=True, capture_output=True, timeout=60)
    told = survey(requorum, "-i", one.inventory)
    assert f"unknown number of writes lost: {member.name}'s {elsewhere}" in told["verdict"]["summary"]
    assert finding_codes(told, "danger") == ["leftover-ahead"]
    (danger,) = found(told, "leftover-ahead")
    assert f"requorum rebuild {elsewhere} -o FILE" in danger


@pytest.mark.etcd
@pytest.mark.parametrize("name", ["member.bak", "member-20240101", "old member"])
@pytest.mark.slow
def test_a_member_folder_of_another_name(requorum: Requorum, one: Cluster, name: str, tmp_path: Path) -> None:
    """It is named beside a new, empty one, and taken as a data dir is: the same comes of it."""
    aside = one.data / name
    (one.data / "member").rename(aside)
    told = survey(requorum, one.data)
    assert told["verdict"]["kind"] == "start as is"
    assert finding_codes(told, "danger") == ["member-dir-renamed"]
    (danger,) = found(told, "member-dir-renamed")
    assert f"its data is in {aside}; rename that directory to {one.data}/member" in danger
    assert f"first rename {aside} to 'member'" in told["verdict"]["summary"]
    one.start()
    one.call("/v3/kv/put", key=b64("/new"), value=b64("x"))
    one.kill()
    told = survey(requorum, "-i", one.inventory)
    (danger,) = [
        text for text in found(told, "leftover-ahead", "danger") if str(aside) in text and "requorum rebuild" in text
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
    """The revision of a snapshot."""
    told = json.loads(requorum("inspect", path, "-o", "json", code=0).out)
    return int(told["db"]["revision"])


def test_its_own_data_is_nothing_found(three: Cluster) -> None:
    """A configuration names the member's own data dir: that is not read a second time, as another folder with a member."""
    member = three.first
    wal_dir = str(member.data_dir / "member/wal")
    assert leftovers.scan(str(member.data_dir), wal_dir, configs=(str(member.config),), member_id=1).folders == ()


@pytest.mark.parametrize("named", ["etcd.yaml.bak", "etcd.yaml.2024-01-01~", "beside"])
def test_an_empty_dir_while_the_old_one_lies_elsewhere(
    requorum: Requorum, one: Cluster, tmp_path: Path, named: str
) -> None:
    """A data dir that was edited after the outage: the old one is found by a backup of the configuration, or beside it."""
    old = one.data.with_name("data-of-before") if named == "beside" else tmp_path / "elsewhere" / "etcd"
    old.parent.mkdir(exist_ok=True)
    if named != "beside":
        kept = one.first.config.read_text().replace(str(one.data), str(old))
        one.first.config.with_name(named.replace("etcd.yaml", one.first.config.name)).write_text(kept)
    one.data.rename(old)
    one.data.mkdir()
    told = survey(requorum, "-i", one.inventory)
    (danger,) = found(told, "data-moved", "danger")
    assert f"{old}" in danger
    assert ("(referenced in " in danger) == (named != "beside")


def test_members_on_one_host_are_no_finds(requorum: Requorum, three: Cluster, tmp_path: Path) -> None:
    """Copied data dirs side by side are each other's neighbours: none is shown as something that lies around another."""
    dirs = []
    for member in three.members:
        dirs.append(shutil.copytree(member.data_dir, tmp_path / "copies" / member.name))
    told = survey(requorum, *dirs)
    assert [member["around"]["folders"] for member in told["survey"]["members"]] == [[], [], []]
    alone = survey(requorum, dirs[0])
    assert alone["survey"]["members"][0]["around"]["folders"] == []


@pytest.mark.etcd
@pytest.mark.slow
def test_another_cluster_on_the_same_hosts(requorum: Requorum, one: Cluster, three: Cluster) -> None:
    """As Kubernetes' etcd-events, beside the data dir, and further than it: no danger, and no doubt of a run that goes on once it
    has grown."""
    events = three
    clusters.spoil_log(one.first)
    beside = one.data.with_name(f"{one.data.name}-events")
    events.start()
    requorum.killed_at("done", "fence", 1, "recover", "-i", one.inventory, *one.yes)
    for number in range(400):
        events.call("/v3/kv/put", key=b64(f"/event/{number}"), value=b64("x"))
    events.kill()
    shutil.copytree(events.data, beside)
    told = survey(requorum, "-i", one.inventory)
    assert not {"leftover-ahead", "data-moved", "leftover-directory"} & {*finding_codes(told, "danger")}
    assert any(str(beside) in text for text in found(told, "neighbor-cluster", "info"))
    requorum("resume", requorum.run_name(), *one.yes, code=0)


@pytest.mark.etcd
def test_a_longer_disk_of_the_cluster_itself(requorum: Requorum, one: Cluster) -> None:
    """Under another path it is a danger, whatever the address that its configuration has now."""
    kept = one.data.with_name(f"{one.data.name}-old")
    shutil.copytree(one.data, one.root / "short")
    one.start()
    one.call("/v3/kv/put", key=b64("/new"), value=b64("x"))
    one.kill()
    one.data.rename(kept)
    (one.root / "short").rename(one.data)
    (danger,) = [
        text for text in found(survey(requorum, "-i", one.inventory), "leftover-ahead", "danger") if str(kept) in text
    ]
    assert "this member" in danger


@pytest.mark.etcd
def test_disks_that_were_set_back_while_they_were_off(requorum: Requorum, three: Cluster) -> None:
    """All of them, to one moment: they agree with each other, and only what etcd wrote in its own log tells that it had come
    further. A start on them makes them the cluster again: from then on that counts."""
    disks = [member.data_dir for member in three.members]
    kept = [shutil.copytree(path, path.with_name("image")) for path in disks]
    three.start()
    for number in range(80):
        three.call("/v3/kv/put", key=b64(f"/late/{number}"), value=b64("x"))
    revision = three.revision()
    three.call("/v3/kv/compaction", revision=revision, physical=True)
    three.kill()
    assert not found(survey(requorum, "-i", three.inventory), "revision-ahead"), "as they are nothing is missing"
    for path, image in zip(disks, kept, strict=True):
        shutil.rmtree(path)
        image.rename(path)
    told = survey(requorum, "--verify", "-i", three.inventory)
    (danger,) = [text for text in found(told, "revision-ahead", "danger") if str(revision) in text]
    assert any(f"({member.directory / 'etcd.log'})" in danger for member in three.members)
    assert told["verdict"]["kind"] == "rebuild"
    assert "(unproven)" in told["verdict"]["summary"]
    assert {bool(source["loss"]["unproven"]) for source in told["verdict"]["sources"]} == {True}
    three.start()
    three.kill()
    assert not found(survey(requorum, "-i", three.inventory), "revision-ahead")


@pytest.mark.etcd
def test_a_run_that_is_half_done(requorum: Requorum, one: Cluster) -> None:
    """Killed once the data was set aside: the survey says which run has it, and what to type; that is right."""
    clusters.spoil_log(one.first)
    child = requorum.start("recover", "-i", one.inventory, *one.yes)
    wait_until(lambda: list(one.root.glob("m1/data.requorum/*/old/member")), "the old data is set aside", 60)
    child.kill()
    child.communicate(timeout=10)
    run = requorum.run_name()
    shutil.rmtree(one.data)  # what was restored, if it was moved in already
    one.data.mkdir()
    told = survey(requorum, "-i", one.inventory)
    (danger,) = found(told, "run-unfinished", "danger")
    assert f"requorum resume {run}" in danger
    assert f"requorum rollback {run}" in danger
    assert told["verdict"]["kind"] == "undecided"
    assert f"requorum resume {run}" in told["verdict"]["summary"]
    assert requorum("plan", "-i", one.inventory, code=4).hint.startswith(
        f"hint: run `requorum resume {run}` to continue"
    )
    requorum("rollback", run, *one.yes, "--discard-writes", "9", code=0)
    told = survey(requorum, "-i", one.inventory)
    assert not found(told, "run-unfinished", "danger")


@pytest.mark.etcd
def test_recover_again_after_it_was_killed(requorum: Requorum, one: Cluster) -> None:
    """Killed once etcd serves again: whoever types the same again is told of the run, not only that nothing is to be done."""
    child = requorum.start("recover", "-i", one.inventory, *one.yes)
    wait_until(lambda: "-prove" in requorum.journal(), "etcd was started", 60)
    child.kill()
    child.communicate(timeout=10)
    wait_until(lambda: originals.serving([one.first]), "it serves", 60)
    ended = requorum("recover", "-i", one.inventory, *one.yes, code=4)
    assert ended.hint.startswith(f"hint: run `requorum resume {requorum.run_name()}` to continue")


@pytest.mark.etcd
def test_cleanup_keeps_what_is_not_etcds(requorum: Requorum, one: Cluster) -> None:
    """A backup and a script in the data dir stay there; what etcd and requorum had made is gone."""
    clusters.spoil_log(one.first)
    shutil.copy(one.saved, one.data / "snapshot.db")
    (one.data / "scripts").mkdir()
    (one.data / "scripts" / "backup.sh").write_text("#!/bin/sh\n")
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    assert lacks(requorum("cleanup", requorum.run_name(), *one.yes, code=0).out, "kept")
    assert (one.data / "snapshot.db").read_bytes() == one.saved.read_bytes()
    assert (one.data / "scripts" / "backup.sh").exists()
    assert not list(one.root.glob("**/*.requorum*"))
    told = survey(requorum, "-i", one.inventory)
    assert told["verdict"]["kind"] == "healthy"


STARTED: dict[str, Callable[[Cluster], tuple[list[str], dict[str, str], Path]]] = {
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
    ("lost", "how"), [*(("deleted", how) for how in STARTED), ("moved", "config"), ("moved", "flag=")]
)
@pytest.mark.slow
def test_files_that_went_while_etcd_runs(requorum: Requorum, one: Cluster, how: str, lost: str) -> None:
    """However it was started: it is seen to run on that data dir, and what it holds is a danger with the way out."""
    words, more, folder = STARTED[how](one)
    # etcd purges old files every 30 seconds, and exits if their directory is gone. A config file overrides the flags.
    one.set(one.first, max_snapshots="0", max_wals="0")
    words += ["--max-snapshots=0", "--max-wals=0"]
    with (one.first.directory / "etcd.log").open("ab") as log:
        child = subprocess.Popen(
            [one.etcd_dir / "etcd", *words],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env={"PATH": os.defpath, **more},
            cwd=folder,
        )
    one.running.append(child)
    wait_until(lambda: one.first.client_url and _serves(one), "it serves")
    was = one.revision()
    if lost == "deleted":
        shutil.rmtree(one.data / "member")
    else:
        one.data.rename(one.data.with_name("moved away"))
        one.data.mkdir()
    assert [holder.pid for holder in processes.find_holders([one.data])] == [child.pid]
    shown = requorum("survey", "-i", one.inventory, code=0).out
    assert lacks(shown, "stopped")
    whole = survey(requorum, "-i", one.inventory)
    (danger,) = [text for text in found(whole, "open-files-displaced", "danger") if f"(pid {child.pid})" in text]
    assert "snapshot" in danger
    if lost == "moved":
        assert str(one.data.with_name("moved away")) in danger
        return
    command = danger.partition("as root: ")[2].partition(". To build a snapshot")[0]
    subprocess.run(["/bin/sh", "-ec", command], check=True, timeout=30)
    assert child.poll() is None
    assert one.revision() == was
    child.kill()
    child.wait(10)
    out = one.root / "out.db"
    requorum("rebuild", one.data.with_name("m1-held"), "-o", out, "--etcd-dir", one.etcd_dir, code=0)
    assert revision(requorum, out) == was


def _serves(cluster: Cluster) -> bool:
    try:
        return cluster.revision() > 0
    except RequestFailed:
        return False


@pytest.mark.etcd
def test_nothing_is_stopped_that_holds_the_only_copy(requorum: Requorum, three: Cluster) -> None:
    """The last member of three runs on deleted files, without a leader: recover refuses, and it runs on."""
    for member in three.members[1:]:
        wreck.lose_disk(member)
    before = _log_of(three).count("is starting a new election")
    with (three.first.directory / "etcd.log").open("ab") as log:
        child = subprocess.Popen(
            [three.etcd_dir / "etcd", "--config-file", three.first.config],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    three.running.append(child)
    wait_until(lambda: _log_of(three).count("is starting a new election") > before, "it runs, and finds nobody")
    for path in three.data.glob("member/*/*"):
        path.unlink()  # its folders stay, so that it does not end by itself
    requorum.fails("open-files-displaced", "recover", "-i", three.inventory, *three.yes)
    assert child.poll() is None


def _log_of(cluster: Cluster) -> str:
    path = cluster.first.directory / "etcd.log"
    return path.read_text(errors="replace") if path.exists() else ""


@pytest.mark.versions
@pytest.mark.etcd
@pytest.mark.parametrize("where", ["log", "snap"])
def test_keys_of_the_v2_api(requorum: Requorum, one: Cluster, where: str, tmp_path: Path) -> None:
    """They are in no db: warned about, kept by a start as is, and a rebuild is refused unless its source is named."""
    one.set(one.first, enable_v2="true")
    if where == "snap":
        one.replace_in_config(one.first, "snapshot-count: 100", "snapshot-count: 5")
    one.start()
    wait_until(lambda: _serves(one), "it serves")
    for name in ("a", "b", "gone"):
        _v2(one, f"coreos.com/network/{name}", "PUT")
    _v2(one, "coreos.com/network/gone", "DELETE")
    for number in range(40 if where == "snap" else 0):
        one.call("/v3/kv/put", key=b64(f"/x{number}"), value=b64("x"))
    one.kill()
    told = survey(requorum, "-i", one.inventory)
    (danger,) = found(told, "v2-keys", "danger")
    assert danger.startswith("2 v2 API keys (/coreos.com/network/a, /coreos.com/network/b)")
    assert told["verdict"]["kind"] == "start as is"
    requorum("plan", "-i", one.inventory, code=0)
    out = tmp_path / "out.db"
    assert "--source" in requorum("rebuild", one.data, "-o", out, "--etcd-dir", one.etcd_dir, code=4).hint
    assert not out.exists()
    ended = requorum(
        "rebuild", one.data, "-o", out, "--etcd-dir", one.etcd_dir, "--source", "data: db + own log", code=3
    )
    assert "does not include 2 v2 API keys" in ended.out
    clusters.spoil_log(one.first)
    assert "--source" in requorum("recover", "-i", one.inventory, *one.yes, code=4).hint


def _v2(cluster: Cluster, key: str, method: str) -> None:
    data = urllib.parse.urlencode({"value": "v"}).encode() if method == "PUT" else None
    request = urllib.request.Request(f"{cluster.first.client_url}/v2/keys/{key}", data=data, method=method)
    request.add_header("Content-Type", "application/x-www-form-urlencoded")
    with urllib.request.urlopen(request, timeout=5) as answer:
        answer.read()


@pytest.mark.etcd
def test_values_that_look_like_v2_requests(one: Cluster) -> None:
    """A client's value with the very bytes of such a request is no v2 key."""
    one.start()
    wait_until(lambda: _serves(one), "it serves")
    one.call("/v3/kv/put", key=b64("/a"), value=b64("\x12\x03PUT\x1a\x07/1/mine"))
    one.kill()
    keys = v2keys.read(str(one.data / "member/snap"), str(one.data / "member/wal"))
    assert (keys.count, keys.read_error) == (0, "")
