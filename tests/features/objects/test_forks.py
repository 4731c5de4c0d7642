"""The sides of a fork are shown by their objects, with real clusters that an operator has split."""

import io
import json
import shlex
import shutil
import subprocess
import time
from contextlib import closing

import pytest

from requorum.base.serialization.times import format_time
from requorum.cli.render.forks import print_fork
from requorum.cli.terminal.console import Screen, strip_styles
from requorum.features.objects.commands.forks import find_fork
from requorum.features.rehearsal import cluster as members
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.operations import hosts, survey
from tests import suggested
from tests.cli import history
from tests.features.backups import recovery_site

from .test_times import START

pytestmark = pytest.mark.etcd
slow = pytest.mark.slow
sites = recovery_site.sites
SECRET = "hunter2"


@pytest.fixture(autouse=True)
def private_state(tmp_path, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))


def call(member, path, **body):
    members.wait_ready(member, time.monotonic() + 60)
    with closing(Gateway(member.client_url, 30)) as gateway:
        return gateway.call(path, body)


def put(member, key, value=SECRET):
    return int(call(member, "/v3/kv/put", key=b64(key), value=b64(value))["header"]["revision"])


def put_object(member, resource, kind, name, **fields):
    document = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "data": {"password": SECRET}, **fields}
    return put(member, f"/registry/{resource}/default/{name}", json.dumps(document))


def idle(member, first, last):
    """Write what a control plane writes in some seconds without any user. Return the last revision."""
    for now in range(START + first, START + last, 10):
        put_object(member, "events", "Event", f"e{now}")
        put(member, "/registry/masterleases/10.0.0.1", str(now))
        revision = put_object(member, "leases", "Lease", "node", spec={"renewTime": format_time(now)})
    return revision


def restore_alone(cluster, member, snapshot):
    """Restore a snapshot on one stopped member, as a cluster of one, and start it."""
    shutil.rmtree(member.data_dir)
    argv = [cluster.etcd_dir / "etcdutl", "snapshot", "restore", snapshot, "--data-dir", member.data_dir]
    argv += ["--name", member.name, "--initial-cluster", f"{member.name}={member.peer_url}"]
    subprocess.run([*argv, "--initial-advertise-peer-urls", member.peer_url], check=True, capture_output=True)
    cluster.launch(member)


def force(cluster, member):
    cluster.set(member, force_new_cluster="true")
    cluster.launch(member)


def stop(cluster, *stopped):
    for member in stopped:
        call(member, "/v3/kv/range", key=b64("/"))  # a linearizable read waits for every write
    history.processes.stop_holders([member.data_dir for member in stopped])


def look(site, *snapshots, before=lambda: None):
    """Return the fork, and its rows on a terminal of 80 columns."""
    with hosts.open_cluster(hosts.HostSelection(inventory_path=site.cluster.inventory)) as access:
        judged = survey.assess(survey.survey_hosts(access, [*map(str, snapshots)], in_full=True))
        before()
        fork = find_fork(access, judged)
    if fork is None:
        return None, []
    screen = Screen(file=io.StringIO(), force_terminal=True, width=80, height=24, markup=False, highlight=False)
    print_fork(screen, fork, judged.verdict)
    output = strip_styles(screen.file.getvalue())
    suggested.check(output)
    assert SECRET not in output
    assert output.count("requorum diff ") == len(fork.comparisons)
    return fork, output.splitlines()


def by_members(comparison):
    """Return the numbers of objects that each side alone has, changed and deleted."""
    found = comparison.divergence
    return {
        side.members: [{item.kind: item.count for item in kinds} for kinds in (own.only, own.changed, own.deleted)]
        for side, own in ((comparison.first, found.first), (comparison.second, found.second))
    }


def run_diff(site, rows):
    """Run the first printed command, and return the number of differences of each kind."""
    printed = "\n".join(rows).replace("\\\n", "").partition("requorum diff ")[2]
    words = ["diff", *shlex.split(printed.splitlines()[0].removesuffix("`"))]
    return {kind: sum(counts.values()) for kind, counts in site.json(*words, code=0)["counts"].items()}


@pytest.mark.parametrize("compacted", [False, pytest.param(True, marks=slow)])
def test_a_restored_member_with_the_higher_revision_has_only_leases_and_events(sites, compacted):
    site = sites(size=3)
    cluster, (m1, m2, m3) = site.cluster, site.cluster.members
    for number in range(10):
        put_object(m1, "configmaps", "ConfigMap", f"cm-{number}")
    put_object(m1, "secrets", "Secret", "old")
    put_object(m1, "deployments", "Deployment", "web")
    shared = idle(m1, 0, 60)
    cluster.save_snapshot()
    for number in range(10, 20):
        put_object(m1, "configmaps", "ConfigMap", f"cm-{number}")
    put_object(m1, "deployments", "Deployment", "web", spec={"replicas": 2})
    call(m1, "/v3/kv/deleterange", key=b64("/registry/secrets/default/old"))
    revision = idle(m1, 60, 80)
    stop(cluster, m1)
    restore_alone(cluster, m1, cluster.saved)
    assert idle(m1, 3600, 3700) > revision
    if compacted:
        for member in (m1, m2):
            call(member, "/v3/kv/compaction", revision=idle(member, 3700, 3710), physical=True)

    for serving in (True, False):
        if not serving:
            stop(cluster, m1, m2, m3)
        fork, rows = look(site)
        (comparison,) = fork.comparisons
        found = comparison.divergence
        assert by_members(comparison) == {
            ("m1",): [{}, {}, {}],
            ("m2", "m3"): [{"ConfigMap": 10}, {"Deployment": 1}, {"Secret": 1}],
        }
        assert found.point.exact is not compacted
        assert found.point.revision <= shared
        if not compacted:
            assert (found.point.revision, found.earliest) == (shared, format_time(START + 50))
        assert len(rows) <= 8
        counts = run_diff(site, rows)
        assert [counts.pop(kind) for kind in ("ConfigMap", "Deployment", "Secret")] == [10, 1, 1]
        assert sum(counts.values()) == found.routine


@slow
def test_a_forced_member_and_the_others_each_have_plain_keys(sites):
    site = sites(size=3)
    cluster, (m1, m2, m3) = site.cluster, site.cluster.members
    shared = [put(m1, f"/app/{number}") for number in range(5)][-1]
    stop(cluster, m1)
    for key in ("/majority/1", "/majority/`requorum fence`\x1b[2J"):
        put(m2, key)
    put(m2, "/app/0", "theirs")
    stop(cluster, m2, m3)
    force(cluster, m1)
    for key in ("/forced/1", "/forced/2", "/forced/3", "/app/0"):
        put(m1, key, "ours")
    stop(cluster, m1)
    fork, rows = look(site)
    (comparison,) = fork.comparisons
    assert by_members(comparison) == {("m1",): [{"key": 3}, {}, {}], ("m2", "m3"): [{"key": 2}, {}, {}]}
    assert [item.examples for item in comparison.divergence.conflicting] == [("/app/0",)]
    assert (comparison.divergence.point.revision, comparison.divergence.point.exact) == (shared, True)
    assert run_diff(site, rows) == {"key": 6}

    fork, rows = look(site, before=lambda: shutil.rmtree(m1.data_dir))
    (comparison,) = fork.comparisons
    assert comparison.divergence is None
    assert comparison.problem
    assert {comparison.first.members, comparison.second.members} == {("m1",), ("m2", "m3")}


@slow
def test_three_sides(sites):
    site = sites(size=3)
    cluster, (m1, m2, m3) = site.cluster, site.cluster.members
    put(m1, "/shared")
    cluster.save_snapshot()
    put(m1, "/after-snapshot")
    stop(cluster, m1, m2, m3)
    for member in cluster.members:
        if member is m1:
            restore_alone(cluster, m1, cluster.saved)
        else:
            force(cluster, member)
        put(member, f"/on/{member.name}")
        stop(cluster, member)
    fork, _ = look(site, cluster.saved)
    sides = {side.members for item in fork.comparisons for side in (item.first, item.second)}
    assert (len(fork.comparisons), sides) == (2, {("m1",), ("m2",), ("m3",)})
    for comparison in fork.comparisons:
        changes = by_members(comparison)
        assert comparison.divergence.point.revision == (2 if ("m1",) in changes else 3)
        for side, (only, _, _) in changes.items():
            assert only == {"key": 2 if ("m1",) in changes and side != ("m1",) else 1}


@slow
def test_a_snapshot_of_an_earlier_incarnation_shares_no_history(sites):
    site = sites()
    history.write(site.cluster, "earlier", 20)
    site.cluster.save_snapshot()
    site.wipe()
    site.cluster.start()
    history.write(site.cluster, "later", 3)
    stop(site.cluster, site.cluster.first)
    assert look(site) == (None, [])
    fork, rows = look(site, site.cluster.saved)
    (comparison,) = fork.comparisons
    assert by_members(comparison) == {("m1",): [{"key": 3}, {}, {}], (): [{"key": 20}, {}, {}]}
    assert (comparison.divergence.point.revision, comparison.divergence.point.exact) == (0, True)
    assert run_diff(site, rows) == {"key": 23}


@slow
def test_a_member_that_was_restored_and_wrote_nothing_is_still_a_side(sites):
    site = sites(size=3)
    cluster, (m1, _, _) = site.cluster, site.cluster.members
    put(m1, "/shared")
    cluster.save_snapshot()
    put(m1, "/later")
    stop(cluster, m1)
    restore_alone(cluster, m1, cluster.saved)
    members.wait_ready(m1, time.monotonic() + 60)
    (comparison,) = look(site)[0].comparisons
    assert by_members(comparison) == {("m1",): [{}, {}, {}], ("m2", "m3"): [{"key": 1}, {}, {}]}
    assert not comparison.divergence.point.diverged


@slow
def test_two_snapshots_diverge_and_their_ancestor_is_no_side(sites):
    site = sites()
    cluster, member = site.cluster, site.cluster.first
    shared = put(member, "/shared")
    cluster.save_snapshot()
    snapshots = [cluster.root / "a.db", cluster.root / "b.db"]
    for count, snapshot in enumerate(snapshots, 2):
        for number in range(count):
            put(member, f"/{snapshot.stem}/{number}")
        cluster.save_snapshot_as(snapshot)
        stop(cluster, member)
        restore_alone(cluster, member, cluster.saved)
    members.wait_ready(member, time.monotonic() + 60)
    site.wipe()
    fork, rows = look(site, cluster.saved, *snapshots)
    (comparison,) = fork.comparisons
    found = comparison.divergence
    assert sorted(side.only[0].count for side in (found.first, found.second)) == [2, 3]
    assert (found.point.revision, found.point.exact) == (shared, True)
    assert run_diff(site, rows) == {"key": 5}


@slow
def test_a_members_db_and_its_wal_are_two_sides_if_the_db_is_of_another_incarnation(sites):
    site = sites()
    cluster = site.cluster
    history.write(cluster, "earlier", 20)
    cluster.save_snapshot()
    site.wipe()
    cluster.start()
    history.write(cluster, "later", 30)
    stop(cluster, cluster.first)
    cluster.db.write_bytes(cluster.saved.read_bytes()[:-32])
    fork, rows = look(site)
    (comparison,) = fork.comparisons
    found = comparison.divergence
    assert sorted(side.only[0].count for side in (found.first, found.second)) == [20, 30]
    assert run_diff(site, rows) == {"key": 50}
