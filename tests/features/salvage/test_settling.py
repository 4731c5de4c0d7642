"""A real etcd settles what the interpreter can only predict. Without one, the doubt is reported."""

import contextlib
import json
from dataclasses import replace

import pytest

from requorum.features.rehearsal.gateway import RequestFailed, b64
from requorum.hosts.etcd_programs import binaries
from requorum.operations import rebuild
from tests.features.backups import recovery_site
from tests.features.salvage.campaign import contents

pytestmark = pytest.mark.etcd
sites = recovery_site.sites


def put(key, value):
    return {"request_put": {"key": b64(key), "value": b64(value)}}


def update(site, value, expected):
    compare = {"key": b64("w"), "target": "MOD", "mod_revision": expected}
    site.cluster.call("/v3/kv/txn", compare=[compare], success=[put("w", value)])


@contextlib.contextmanager
def only_in_the_wal(site):
    """Stop the member after the block, and give it back the db that it had before."""
    site.write()
    site.cluster.call("/v3/kv/compaction", revision=4, physical=True)
    site.cluster.save_snapshot()
    yield
    site.write(1)
    site.cut()
    site.cluster.db.write_bytes(site.cluster.saved.read_bytes()[:-32])


def salvage(site, etcd_dir, code):
    (target := site.requorum.state / "out.db").unlink(missing_ok=True)
    words = ("salvage", site.cluster.data, "-o", target, "--format", "json", "--etcd-dir", etcd_dir)
    report, records = json.loads(site.requorum(*words, code=code).out), contents.buckets(target)["key"]
    live = contents.live(records, report["revision"])
    values = {name: contents.field(records[key], contents.VALUE) for name, key in live.items()}
    return [reason["code"] for reason in report["warning_reasons"]], values


def read_at_a_compacted_revision(site):
    with contextlib.suppress(RequestFailed):
        site.cluster.call("/v3/kv/txn", success=[put("odd", "1"), {"request_range": {"key": b64("w"), "revision": 2}}])


def test_etcd_replays_an_entry_whose_outcome_depends_on_the_member(sites, etcd_dir, tmp_path):
    site = sites()
    with only_in_the_wal(site):
        read_at_a_compacted_revision(site)
        site.cluster.call("/v3/kv/txn", success=[put("w", "last")])
    codes, values = salvage(site, tmp_path, 3)
    assert (codes, values.get(b"w")) == (["salvage-entries-omitted"], None)
    codes, values = salvage(site, etcd_dir, 0)
    assert (codes, values[b"w"]) == ([], b"last")


def test_a_replay_that_differs_from_the_answering_member_is_reported(sites, etcd_dir):
    all_members_reject = binaries.find([etcd_dir]).minor >= "3.7"
    site = sites()
    with only_in_the_wal(site):
        read_at_a_compacted_revision(site)
        update(site, "1", 0)
        update(site, "2", site.cluster.revision())
    codes, _ = salvage(site, etcd_dir, 0 if all_members_reject else 3)
    assert codes == ([] if all_members_reject else ["salvage-replay-uncertain"])


def test_a_contradicting_condition_is_a_doubt_until_etcd_confirms_the_prediction(sites, etcd_dir, tmp_path):
    site = sites()
    with only_in_the_wal(site):
        update(site, "1", 0)
        site.write(2)
        update(site, "2", site.cluster.revision())
    codes, predicted = salvage(site, tmp_path, 3)
    assert (codes, predicted[b"w"]) == (["salvage-replay-uncertain"], b"1")
    assert salvage(site, etcd_dir, 0) == ([], predicted)
    report = rebuild.rebuild([site.cluster.data], tmp_path / "rebuilt.db", etcd_dir).report
    assert (report.source.revision_exact, report.snapshot.revision) == (False, report.source.revision - 1)


@pytest.mark.parametrize("error", [-1, 1])
def test_rebuild_keeps_the_result_of_etcd_if_the_prediction_was_wrong(sites, etcd_dir, tmp_path, error):
    site = sites()
    with only_in_the_wal(site):
        site.write()
    right = rebuild.rebuild([site.cluster.data], tmp_path / "right.db", etcd_dir)
    verdict = right.judged.verdict
    sources = tuple(replace(source, revision=source.revision + error) for source in verdict.sources)
    judged = replace(right.judged, verdict=replace(verdict, sources=sources))
    with rebuild.open_inputs(None, ()) as named:
        report = rebuild._build(named.files, judged, "", tmp_path / "out.db", binaries.find([etcd_dir]), None).report
    assert report.snapshot.revision == right.report.snapshot.revision
    assert [reason.code for reason in report.warning_reasons] == ["prediction-wrong"]
