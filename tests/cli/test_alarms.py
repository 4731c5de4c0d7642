"""etcd refuses every write while an alarm stands, and an alarm outlives every restart: whatever raised it, there is a way out."""

import json
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from lab import etcds
from requorum.rehearsal import cluster
from requorum.rehearsal.cluster import Member
from requorum.rehearsal.gateway import Gateway, RequestFailed, b64

from . import clusters
from .clusters import Cluster
from .process import Ended, Requorum, finding_codes

pytestmark = pytest.mark.etcd

QUOTA = 4 << 20
VALUE = "v" * 40_000
MOST = 400
"""So many writes fill any quota of these tests."""
GONE = 0x77
"""The id of a member that nobody knows any more."""

Make = Callable[..., Cluster]


@pytest.fixture
def made(tmp_path: Path, etcd_dir: Path) -> Iterator[Make]:
    """``made(quotas, version)``: a cluster that runs, with a quota for each member (0: etcd's own)."""
    every: list[Cluster] = []

    def make(*quotas: int, version: str = "") -> Cluster:
        programs = etcds.directory_for(version) if version else etcd_dir
        root = tmp_path / "cluster"
        every.append(Cluster(root, programs, cluster.write_configs(root, len(quotas), programs, "full")))
        for member, quota in zip(every[-1].members, quotas, strict=True):
            every[-1].set(member, quota_backend_bytes=str(quota))
        every[-1].start()
        return every[-1]

    yield make
    for one in every:
        one.end()


def put(member: Member, key: str, value: str = "x") -> None:
    """A write; raises NoAnswer where it is refused."""
    gateway = Gateway(member.client_url)
    try:
        gateway.call("/v3/kv/put", {"key": b64(key), "value": b64(value)})
    finally:
        gateway.close()


def fill(full: Cluster, keys: int) -> int:
    """Write to so many keys in turn until etcd refuses; returns how many writes it took."""
    for number in range(MOST):
        try:
            put(full.first, f"/k{number % keys}", f"{number}{VALUE}")
        except RequestFailed as err:
            if "space exceeded" in str(err):
                return number
    raise AssertionError("its quota is not used up")


def raise_alarm(full: Cluster, kind: str) -> None:
    """One of a member that nobody knows any more."""
    full.call("/v3/maintenance/alarm", action="ACTIVATE", memberID=str(GONE), alarm=kind)


def killed(full: Cluster) -> None:
    """The power goes."""
    full.kill()
    clusters.settle(full, "full")


def recovered(requorum: Requorum, full: Cluster) -> Ended:
    """Recover it; every member takes a write afterwards, and no alarm stands."""
    done = requorum("recover", "-i", full.inventory, *full.yes, "-o", "json", code=3)
    report = json.loads(done.out)
    assert report["proof"]["alarms"] == []
    assert report["left_fenced"] == []
    assert sorted(row["member"] for row in report["proof"]["rows"]) == [member.name for member in full.members]
    for member in full.members:
        put(member, f"/after/{member.name}")
    return done


@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_history_fills_the_quota(version: str, requorum: Requorum, made: Make) -> None:
    """The same keys, written again and again; and one log is damaged. It is compacted, and the quota stays what it was. The
    damaged member replays the whole history, fills its quota with it, and raises the alarm again: that is seen to as well. So is
    the alarm of a member that is gone."""
    full = made(QUOTA, QUOTA, QUOTA, version=version)
    fill(full, keys=20)
    raise_alarm(full, "NOSPACE")
    killed(full)
    clusters.spoil_log(full.first)
    before = full.configs(), full.disks()
    output = recovered(requorum, full).out
    assert "now accepts them again" in output
    assert "was compacted" in output
    for member in full.members:
        assert f"quota-backend-bytes: {QUOTA}\n" in member.config.read_text()
    requorum("rollback", requorum.run_name(), *full.yes, "--discard-writes", 1000, code=0)
    assert (full.configs(), full.disks()) == before


def test_one_member_has_too_little(requorum: Requorum, made: Make) -> None:
    """Every write counts, and one member has a smaller quota than the others: nothing but a larger one helps, for it alone."""
    full = made(0, 0, 0)
    # Free pages count toward a quota, and their number depends on timing. So exceed it with live data alone, then set it.
    for number in range(QUOTA // len(VALUE) + 1):
        put(full.first, f"/k{number}", VALUE)
    full.kill()
    full.replace_in_config(full.members[1], "quota-backend-bytes: 0", f"quota-backend-bytes: {QUOTA}")
    full.start()
    fill(full, keys=MOST)
    killed(full)
    output = recovered(requorum, full).out
    report = json.loads(output)
    for part in (report, report["proof"]):
        assert [reason["code"] for reason in part["warning_reasons"]].count("quota-freed") == 1
    raised = re.findall(r"(m\d)'s quota-backend-bytes was raised to (\d+)", output)
    assert {name for name, _ in raised} == {"m2"}
    assert f"quota-backend-bytes: {raised[0][1]}\n" in full.members[1].config.read_text()
    assert int(raised[0][1]) > QUOTA


@pytest.mark.slow
def test_a_rebuild_brings_the_alarm_back(requorum: Requorum, made: Make) -> None:
    """No log is whole: the alarm comes with the db."""
    full = made(QUOTA, QUOTA, QUOTA)
    fill(full, keys=20)
    killed(full)
    for member in full.members:
        clusters.spoil_log(member)
    assert json.loads(recovered(requorum, full).out)["verdict"] == "rebuild"


def type_what_it_says(full: Cluster, said: str) -> None:
    """Type the etcdctl commands of a message."""
    commands = re.findall(r"`etcdctl (--endpoints=.*?)`", " ".join(said.split()))
    assert commands, said
    for words in commands:
        subprocess.run(
            [full.etcd_dir / "etcdctl", *words.split()],
            check=True,
            capture_output=True,
            timeout=60,
            env={"ETCDCTL_API": "3"},
        )


@pytest.mark.slow
def test_a_cluster_that_lives_and_refuses_writes(requorum: Requorum, made: Make) -> None:
    """It is no healthy one: ``check`` says why, and what to type; a recovery is not what helps."""
    full = made(QUOTA)
    fill(full, keys=20)
    done = requorum("check", "-i", full.inventory, "-o", "json", code=1, answers=True)
    report = json.loads(done.out)
    assert report["state"] == "critical"
    assert "alarm-active" in finding_codes(report, "danger")
    assert "rejects all writes because a db reached its quota: the alarm NOSPACE (raised by m1)" in report["summary"]
    type_what_it_says(full, report["summary"])
    put(full.first, "/after")
    assert "alarm-active" not in finding_codes(requorum.json("check", "-i", full.inventory, code=3))


def test_corrupt_is_never_disarmed(requorum: Requorum, made: Make) -> None:
    """Also one whose member is gone: the recovery ends, and says what stands and what to type."""
    full = made(0, 0, 0)
    for number in range(20):
        put(full.first, f"/k{number}")
    raise_alarm(full, "CORRUPT")
    killed(full)
    done = requorum("recover", "-i", full.inventory, *full.yes, "-o", "json", code=3)
    report = json.loads(done.out)
    assert report["proof"]["alarms"] == ["CORRUPT"]
    (said,) = [reason["text"] for reason in report["warning_reasons"] if reason["code"] == "alarm-active"]
    assert "CORRUPT (raised by former member 77)" in said
    with pytest.raises(RequestFailed, match="corrupt"):
        put(full.first, "/after")
    type_what_it_says(full, said)
    put(full.first, "/after")
