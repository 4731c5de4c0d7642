"""``check`` detects problems that build up over time, and ``maintain`` frees db space."""

import contextlib
import json
import os
import signal
import subprocess
import time
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from lab.tools import etcds
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import cluster, damage
from requorum.features.rehearsal.gateway import b64
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import processes
from requorum.runs.state import lock

from .clusters import Cluster
from .process import Requorum, argv, wait_until, warning_codes
from .terminal import dialogue
from .test_alarms import FORMER_MEMBER_ID, MAX_WRITES, QUOTA, Make, fill, made, put, raise_alarm, run_suggested_etcdctl
from .test_shutdown_startup import change_members, id_of, replace_by_hand, run_confirmed, with_confirmation, with_writes

pytestmark = pytest.mark.etcd

__all__ = ["made"]


def compact(live: Cluster) -> None:
    """Compact the key history up to the current revision."""
    flags = [f"--endpoints={live.first.client_url}", "--command-timeout=90s", "--physical"]
    subprocess.run([live.etcd_dir / "etcdctl", "compact", *flags, str(live.revision())], check=True, timeout=100)


@pytest.mark.versions
def test_defragmentation_bug_is_reported_before_the_prompt(requorum: Requorum, made: Make) -> None:
    """The warning does not change the exit code, so scheduled jobs keep working."""
    live = with_confirmation(made(QUOTA, version=etcds.WHEEL))
    assert len(run_confirmed(requorum, live, "maintain", "--dry-run")["known_faults"]) == 1
    code, shown = dialogue(requorum, ["maintain", "-i", live.inventory], (") to continue", ""))
    assert code == 4
    assert shown.index(f"warning: etcd {etcds.WHEEL}") < shown.index(") to continue")


def term(live: Cluster) -> int:
    """Return the term of the first member's last WAL entry."""
    return waldir.read_log(str(live.data / "member/wal"), live=True).last[0]


@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_maintain_frees_a_quota_filled_by_history(version: str, requorum: Requorum, made: Make) -> None:
    """Usage is reported by resource kind, and the leader is defragmented last."""
    full = with_confirmation(made(QUOTA, QUOTA, QUOTA, version=version))
    for key in ("pods/default/a", "pods/default/gone", "minions/n1", "cert-manager.io/certificates/default/b"):
        put(full.first, f"/registry/{key}")
    full.call("/v3/kv/deleterange", key=b64("/registry/pods/default/gone"))
    fill(full, keys=10)
    assert run_confirmed(requorum, full, "maintain", "--dry-run", code=3)["done"] == []
    revision, before = full.revision(), term(full)
    report = run_confirmed(requorum, full, "maintain")
    keys = {usage["kind"]: usage["keys"] for usage in report["usage"]}
    assert keys == {"(other keys)": 10, "pods": 1, "nodes": 1, "certificates.cert-manager.io": 1}
    assert (report["alarms"], report["alarms_left"], full.revision()) == (["NOSPACE"], [], revision)
    assert len(report["done"]) == 4
    assert {step["after"] < step["before"] / 2 for step in report["done"][1:]} == {True}
    if term(full) == before:  # the leader may change on a loaded machine
        assert report["done"][-1]["action"] == next(
            f"defragment {db['member']}" for db in report["dbs"] if db["leader"]
        )
    put(full.first, "/after")


@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_maintain_works_after_manual_compaction_to_the_current_revision(
    version: str, requorum: Requorum, made: Make
) -> None:
    """etcd's documented procedure starts with this compaction. The alarm keeps the revision from advancing."""
    full = with_confirmation(made(QUOTA, QUOTA, QUOTA, version=version))
    fill(full, keys=10)
    compact(full)
    processes.stop_holders([full.members[2].data_dir])
    full.running += cluster.start(full.members[2:], full.etcd_dir)
    assert run_confirmed(requorum, full, "maintain")["alarms_left"] == []
    compact(with_writes(full))
    run_confirmed(requorum, full, "shutdown")
    assert run_confirmed(requorum, full, "startup")["as_certified"]


@pytest.mark.slow
def test_learner_listed_first_is_skipped_with_a_warning(requorum: Requorum, made: Make) -> None:
    live = with_writes(made(0, 0))
    replace_by_hand(live, live.first, "--learner")
    assert warning_codes(run_confirmed(requorum, live, "maintain", code=3))[0] == "learner"
    run_confirmed(requorum, live, "shutdown", code=3)
    run_confirmed(requorum, live, "startup")


def test_alarm_stays_if_live_data_fills_the_quota(requorum: Requorum, made: Make) -> None:
    full = with_confirmation(made(0))
    for number in range(MAX_WRITES // 4):
        put(full.first, f"/k{number}", "v" * 80_000)
    full.kill()
    full.replace_in_config(full.first, "quota-backend-bytes: 0", f"quota-backend-bytes: {QUOTA}")
    full.start()
    fill(full, keys=1)
    report = run_confirmed(requorum, full, "maintain", code=3)
    assert report["alarms_left"] == ["NOSPACE"]
    assert "quota-nearly-full" in warning_codes(report)


@pytest.mark.slow
def test_corrupt_alarm_suggests_replacing_the_diverged_member(requorum: Requorum, made: Make) -> None:
    """The diverged member is not the one that raised the alarm."""
    live = with_confirmation(made(0, 0, 0))
    for number in range(80):
        put(live.first, f"/k{number}", json.dumps({"data": "v" * 200}, separators=(",", ":")))
    run_confirmed(requorum, live, "shutdown")
    damage.value_flipped(live.members[1].data_dir, Random(1))
    live.start()
    raise_alarm(live, "CORRUPT")
    error = run_confirmed(requorum, live, "maintain", code=4)
    assert "requorum member replace m2" in error
    run_confirmed(requorum, live, "member", "replace", "m2", code=3)
    error = run_confirmed(requorum, live, "maintain", code=4)
    assert "all members now have the same hash" in error
    run_suggested_etcdctl(live, error)
    put(live.members[1], "/after")


@pytest.mark.slow
def test_history_is_kept_during_another_command_or_a_corrupt_alarm(requorum: Requorum, made: Make) -> None:
    live = with_writes(made(0))
    words, work = ("maintain", "-i", live.inventory, *live.yes), live.data.with_name("data.requorum")
    work.mkdir()
    with contextlib.closing(LocalConnection()) as other:
        other.hold(str(work / lock.BUSY_FILE))
        requorum.fails("locked", *words, code=8)
    raise_alarm(live, "CORRUPT")
    requorum.fails("corrupt-alarm", *words)
    live.call("/v3/maintenance/alarm", action="DEACTIVATE", memberID=str(FORMER_MEMBER_ID), alarm="CORRUPT")
    live.call("/v3/kv/range", key=b64("/k0"), revision="2")  # fails after a compaction


def findings(requorum: Requorum, live: Cluster, *wrapper: str) -> dict[str, str]:
    """Run ``check``, and return the level and text of each finding by name."""
    words = [*wrapper, *argv("check", "-i", live.inventory, "-o", "json")]
    result = subprocess.run(words, env=requorum.env, capture_output=True, check=False, timeout=300)
    assert result.stdout, result.stderr
    return {
        finding["name"]: f"{finding['level']}: {finding['text']}" for finding in json.loads(result.stdout)["findings"]
    }


@pytest.mark.root
def test_check_reports_suspension_growth_and_an_unstarted_member(requorum: Requorum, made: Make) -> None:
    """A time namespace offsets the kernel's clocks in the same way as a suspend."""
    live = with_writes(made(QUOTA))
    assert not {"suspended", "growth"} & findings(requorum, live).keys()
    (path,) = requorum.state.glob("history/*")
    path.write_text(json.dumps([{**sample, "at": sample["at"] - 86400} for sample in json.loads(path.read_text())]))
    put(live.first, "/large", "v" * (1 << 20))
    live.call("/v3/cluster/member/add", peerURLs=["http://127.0.0.1:1"], isLearner=True)
    reported = findings(requorum, live, "unshare", "--time", "--boottime=7200", "--fork")
    assert reported["suspended"].startswith("warning: the host was suspended for")
    assert "will reach its quota in about 3 days" in reported["growth"]
    assert "has never started (it is a learner)" in reported["unstarted"]
    assert "1 of 1 voters" in reported["quorum-margin"]


@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_stall_is_detected_from_the_server_log(version: str, requorum: Requorum, made: Make) -> None:
    live = with_writes(made(0, 0, 0, version=version))
    pids = [holder.pid for holder in processes.find_holders([member.data_dir for member in live.members])]
    for number, seconds in ((signal.SIGSTOP, 11), (signal.SIGCONT, 0)):
        for pid in pids:
            os.kill(pid, number)
        time.sleep(seconds)
    wait_until(lambda: "etcd logged a stall" in findings(requorum, live).get("suspended", ""), "it is recognised")


@pytest.mark.slow
def test_old_backup_in_the_inventory_is_a_warning(requorum: Requorum, made: Make) -> None:
    live = with_writes(made(0))
    live.save_snapshot()
    live.inventory.write_text(f"{live.inventory.read_text()}snapshots: [{live.saved}]\n")
    os.utime(live.saved, (0, time.time() - 30 * 86400))
    assert findings(requorum, live)["backup"].startswith("warning: last backup: 30 days ago")


@pytest.mark.slow
@pytest.mark.parametrize("stranger", ["an impostor", "a zombie"])
def test_check_reports_an_unlisted_member(stranger: str, requorum: Requorum, made: Make, tmp_path: Path) -> None:
    """An impostor is another etcd on a member's port. A zombie is a member that was removed while suspended."""
    live = with_writes(made(0, 0, 0))
    last = live.members[2]
    if stranger == "an impostor":
        processes.stop_holders([last.data_dir])
        (other,) = cluster.write_configs(tmp_path / "other", 1, live.etcd_dir, "other")
        live.replace_in_config(other, other.client_url, last.client_url)
        live.running += cluster.start([replace(other, client_url=last.client_url)], live.etcd_dir)
    else:
        live.running[2].send_signal(signal.SIGSTOP)
        change_members(live, live.first, "not found", "remove", id_of(last))
    assert findings(requorum, live)["strangers"].startswith(
        "warning: the data on disk belongs to member"
        if stranger == "an impostor"
        else "warning: etcd is running as member"
    )
