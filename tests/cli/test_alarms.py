"""Recovery and checks with an active etcd alarm, which blocks all writes and survives restarts."""

import json
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from lab.tools import etcds
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64

from . import clusters
from .clusters import Cluster
from .process import CommandResult, Requorum, finding_codes

pytestmark = pytest.mark.etcd

QUOTA = 4 << 20
VALUE = "v" * 40_000
MAX_WRITES = 400
"""Enough writes to fill any quota in these tests."""
FORMER_MEMBER_ID = 0x77
"""An ID that is not in the member list."""

Make = Callable[..., Cluster]


@pytest.fixture
def made(tmp_path: Path, etcd_dir: Path) -> Iterator[Make]:
    """``made(*quotas, version="")`` starts a cluster with one member per quota. A quota of 0 is etcd's default."""
    created: list[Cluster] = []

    def make(*quotas: int, version: str = "") -> Cluster:
        binaries_dir = etcds.directory_for(version) if version else etcd_dir
        root = tmp_path / "cluster"
        created.append(Cluster(root, binaries_dir, cluster.write_configs(root, len(quotas), binaries_dir, "full")))
        for member, quota in zip(created[-1].members, quotas, strict=True):
            created[-1].set(member, quota_backend_bytes=str(quota))
        created[-1].start()
        return created[-1]

    yield make
    for started in created:
        started.end()


def put(member: Member, key: str, value: str = "x") -> None:
    """Write a key. Raise RequestFailed if etcd rejects the write."""
    gateway = Gateway(member.client_url)
    try:
        gateway.call("/v3/kv/put", {"key": b64(key), "value": b64(value)})
    finally:
        gateway.close()


def fill(full: Cluster, keys: int) -> int:
    """Overwrite ``keys`` keys in turn until the quota is reached, and return the number of writes that this took."""
    for number in range(MAX_WRITES):
        try:
            put(full.first, f"/k{number % keys}", f"{number}{VALUE}")
        except RequestFailed as err:
            if "space exceeded" in str(err):
                return number
    raise AssertionError("the db did not reach its quota")


def raise_alarm(full: Cluster, kind: str) -> None:
    """Raise an alarm on behalf of a former member."""
    full.call("/v3/maintenance/alarm", action="ACTIVATE", memberID=str(FORMER_MEMBER_ID), alarm=kind)


def cut_power(full: Cluster) -> None:
    """Simulate a power failure."""
    full.kill()
    clusters.finalize(full, "full")


def recover_and_check(requorum: Requorum, full: Cluster) -> CommandResult:
    """Recover the cluster, and assert that no alarm is active and that every member accepts writes."""
    result = requorum("recover", "-i", full.inventory, *full.yes, "-o", "json", code=3)
    report = json.loads(result.out)
    assert report["proof"]["alarms"] == []
    assert report["left_fenced"] == []
    assert sorted(row["member"] for row in report["proof"]["rows"]) == [member.name for member in full.members]
    for member in full.members:
        put(member, f"/after/{member.name}")
    return result


@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_recovery_compacts_history_that_fills_the_quota(version: str, requorum: Requorum, made: Make) -> None:
    """The member with the damaged WAL replays the whole history and raises the alarm again.

    That alarm and a former member's alarm are also cleared, without raising the quota.
    """
    full = made(QUOTA, QUOTA, QUOTA, version=version)
    fill(full, keys=20)
    raise_alarm(full, "NOSPACE")
    cut_power(full)
    clusters.corrupt_wal(full.first)
    before = full.configs(), full.disks()
    output = recover_and_check(requorum, full).out
    assert "Writes are now accepted again" in output
    assert "was compacted" in output
    for member in full.members:
        assert f"quota-backend-bytes: {QUOTA}\n" in member.config.read_text()
    requorum("rollback", requorum.run_name(), *full.yes, "--discard-writes", 1000, code=0)
    assert (full.configs(), full.disks()) == before


def test_recovery_raises_only_the_quota_that_live_data_exceeds(requorum: Requorum, made: Make) -> None:
    full = made(0, 0, 0)
    # Free pages count toward a quota, and their number depends on timing. So exceed it with live data alone, then set it.
    for number in range(QUOTA // len(VALUE) + 1):
        put(full.first, f"/k{number}", VALUE)
    full.kill()
    full.replace_in_config(full.members[1], "quota-backend-bytes: 0", f"quota-backend-bytes: {QUOTA}")
    full.start()
    fill(full, keys=MAX_WRITES)
    cut_power(full)
    output = recover_and_check(requorum, full).out
    report = json.loads(output)
    for part in (report, report["proof"]):
        assert [reason["code"] for reason in part["warning_reasons"]].count("quota-freed") == 1
    raised = re.findall(r"(m\d)'s quota-backend-bytes was raised to (\d+)", output)
    assert {name for name, _ in raised} == {"m2"}
    assert f"quota-backend-bytes: {raised[0][1]}\n" in full.members[1].config.read_text()
    assert int(raised[0][1]) > QUOTA


@pytest.mark.slow
def test_rebuild_clears_the_alarm_stored_in_the_db(requorum: Requorum, made: Make) -> None:
    full = made(QUOTA, QUOTA, QUOTA)
    fill(full, keys=20)
    cut_power(full)
    for member in full.members:
        clusters.corrupt_wal(member)
    assert json.loads(recover_and_check(requorum, full).out)["verdict"] == "rebuild"


def run_suggested_etcdctl(full: Cluster, message: str) -> None:
    """Run the etcdctl commands that a message suggests."""
    commands = re.findall(r"`etcdctl (--endpoints=.*?)`", " ".join(message.split()))
    assert commands, message
    for words in commands:
        subprocess.run(
            [full.etcd_dir / "etcdctl", *words.split()],
            check=True,
            capture_output=True,
            timeout=60,
            env={"ETCDCTL_API": "3"},
        )


@pytest.mark.slow
def test_check_suggests_commands_that_clear_nospace(requorum: Requorum, made: Make) -> None:
    full = made(QUOTA)
    fill(full, keys=20)
    result = requorum("check", "-i", full.inventory, "-o", "json", code=1, answers=True)
    report = json.loads(result.out)
    assert report["state"] == "critical"
    assert "alarm-active" in finding_codes(report, "danger")
    assert "rejects all writes because a db reached its quota: the alarm NOSPACE (raised by m1)" in report["summary"]
    run_suggested_etcdctl(full, report["summary"])
    put(full.first, "/after")
    assert "alarm-active" not in finding_codes(requorum.json("check", "-i", full.inventory, code=3))


@pytest.mark.slow
def test_recovery_reports_but_never_disarms_a_corrupt_alarm(requorum: Requorum, made: Make) -> None:
    """This also applies to an alarm that a former member raised."""
    full = made(0, 0, 0)
    for number in range(20):
        put(full.first, f"/k{number}")
    raise_alarm(full, "CORRUPT")
    cut_power(full)
    result = requorum("recover", "-i", full.inventory, *full.yes, "-o", "json", code=3)
    report = json.loads(result.out)
    assert report["proof"]["alarms"] == ["CORRUPT"]
    (message,) = [reason["text"] for reason in report["warning_reasons"] if reason["code"] == "alarm-active"]
    assert "CORRUPT (raised by former member 77)" in message
    with pytest.raises(RequestFailed, match="corrupt"):
        put(full.first, "/after")
    run_suggested_etcdctl(full, message)
    put(full.first, "/after")
