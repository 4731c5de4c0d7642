"""Revisions are dated from Kubernetes timestamps, and judged by the clock of the client that wrote them."""

import json
import time
from random import Random

import pytest

from requorum.base.serialization.times import format_time
from requorum.base.user_input import times_and_names
from requorum.features.objects import times
from requorum.features.objects.catalog import Catalog
from requorum.features.objects.history import reading
from requorum.features.rehearsal.gateway import b64
from tests.features.backups import recovery_site

pytestmark = pytest.mark.etcd
sites = recovery_site.sites
START = 1_700_000_000


def put(site, key, kind, version="v1", **fields):
    site.cluster.call(
        "/v3/kv/put", key=b64(key), value=b64(json.dumps({"apiVersion": version, "kind": kind, **fields}))
    )


def run_cluster(site, skews, seconds=300):
    """Simulate nodes that renew Leases, and a ConfigMap that holds the true time. Return each revision's true time."""
    rng, written = Random(1), {}
    for now in range(START, START + seconds):
        for number, skew in enumerate(skews):
            if (now + 3 * number) % 10 == 0:
                spec = {"holderIdentity": f"node{number}", "renewTime": format_time(now + skew)}
                key = f"/registry/leases/kube-node-lease/node{number}"
                put(site, key, "Lease", "coordination.k8s.io/v1", metadata={"name": f"node{number}"}, spec=spec)
                written[len(written) + 2] = now
        if rng.random() < 0.2:
            metadata = {"name": "clock", "namespace": "shop"}
            put(site, "/registry/configmaps/shop/clock", "ConfigMap", metadata=metadata, data={"now": str(now)})
            written[len(written) + 2] = now
    return written


@pytest.mark.parametrize("skews", [(0,), (0, 0, 0), (0, 90, 0), (-90, 0, 0), (0, 3600), (-7, 0, 0)])
def test_every_period_is_true_despite_one_wrong_clock(sites, skews):
    site = sites()
    written = run_cluster(site, skews)
    site.cluster.save_snapshot()
    clock = times.Clock(Catalog(reading.read(site.cluster.saved)))
    for revision, truth in written.items():
        assert clock.period(revision).earliest <= truth <= clock.period(revision).latest, revision
    if len(skews) != 2:  # of two clocks that disagree, either may be right
        for asked in range(START + 120, START + 280, 7):
            assert asked - 25 <= written[clock.moment(asked).revision] <= asked


@pytest.mark.slow
def test_history_extract_and_restore_take_times(sites):
    site = sites()
    written, asked = run_cluster(site, (0, 0, 0), 120), format_time(START + 60)
    listed = site.json("history", "live", "--since", asked)["versions"]
    assert {revision for revision, truth in written.items() if truth > START + 60} <= {v["revision"] for v in listed}
    assert written[listed[0]["revision"]] > START + 35
    report = site.json("extract", "live", "cm", "clock", "-A", "--at", asked)
    assert START + 20 < int(report["items"][0]["data"]["now"]) <= START + 60
    assert "is taken as revision" in report["notes"][0]
    plan = site.json("restore", "--at", asked, "--dry-run")
    revision = plan["restore"]["at"]["revision"]
    assert START + 35 < written[revision] <= START + 60
    assert plan["next"][0]["argv"][-2:] == ["--at", str(revision)]


@pytest.mark.slow
def test_a_time_that_a_restore_discarded_is_not_counted_in_bumped_revisions(sites):
    site = sites()
    created = {"name": "shop", "creationTimestamp": format_time(START - 1)}
    put(site, "/registry/namespaces/shop", "Namespace", metadata=created)
    run_cluster(site, (0, 0, 0), 120)
    site.json("restore", "--at", format_time(START + 60), *site.yes)
    site.cluster.call("/v3/maintenance/defragment")  # the restore compacts, and freed pages survive only by chance
    report = site.json("extract", "live", "ns", "shop", "--at", format_time(START + 100))
    assert "a restore may have discarded later writes" in report["notes"][0]
    assert "revisions may also be" not in report["notes"][0]


def test_data_without_timestamps_has_no_times(sites):
    site = sites()
    site.write()
    assert "no Kubernetes timestamps" in site.json("history", "live")["notes"][0]
    assert "no Kubernetes timestamps" in site.fails("usage", "restore", "--at", "5m", "--dry-run", code=2)


@pytest.mark.parametrize(
    ("text", "expected"),
    [("2023-11-14T22:13:20Z", START), ("2023-11-14 23:13:20+01:00", START), ("2023-11-14 22:13:20 UTC", START)],
)
def test_times_as_people_type_them(text, expected):
    assert times_and_names.parse_time(text) == expected
    assert abs(times_and_names.parse_time("30m ago") - (time.time() - 1800)) < 600
    assert 0 <= time.time() - times_and_names.parse_time("3:14") < 25 * 3600
    with pytest.raises(ValueError, match="invalid time"):
        times_and_names.parse_time("Tuesday")


@pytest.mark.slow
def test_backups_date_data_without_timestamps(sites, tmp_path):
    site, hour_ago = sites(), int(time.time()) - 3600
    site.configure(stores=[tmp_path / "store"])
    revisions = []
    for taken in (hour_ago, hour_ago + 1200):
        manifest = tmp_path / "store" / site.back_up()[0] / "manifest.json"
        fields = json.loads(manifest.read_text())
        manifest.write_text(json.dumps(fields | {"time": format_time(taken)}))
        revisions.append(fields["revision"])
    site.write()
    listed = site.json("history", "live")["versions"]
    periods = {item["revision"]: (item["earliest"], item["latest"]) for item in listed}
    assert periods[revisions[0]] == ("", format_time(hour_ago + 30))
    assert periods[revisions[1]] == (format_time(hour_ago), format_time(hour_ago + 1230))
    assert site.json("restore", "--at", "50m", "--dry-run")["restore"]["at"]["revision"] == revisions[0]
