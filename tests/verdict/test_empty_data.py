"""An empty db is not the cluster's data if anything shows that the cluster had some."""

from dataclasses import replace

import pytest

from requorum.survey.evidence.leftovers import DB, DisplacedFile, LeftoverDir, LeftoverFile, Leftovers, ServerLogMarks
from requorum.survey.evidence.model import ControlPod, HostEvidence
from requorum.survey.readers import server_log
from requorum.verdict import model
from requorum.verdict.decide import decide
from requorum.verdict.explain.summary import summarize
from requorum.verdict.loss.cross_check import cross_check_source
from tests.helpers.evidence import THREE, empty, finding_codes, lost, snapshot, survey

NEW = survey(*map(empty, THREE))
API_SERVER = ControlPod(manifest="/m.yaml", program="kube-apiserver", pod="p", namespace="kube-system", socket="")


def with_m1(**changes):
    return survey(replace(empty(1), **changes), empty(2), empty(3))


RECORDS = {
    "check": with_m1(checked_revision=50),
    "server log": with_m1(around=Leftovers(written=ServerLogMarks(member_id=1, began_again=True))),
    "seen revision": replace(NEW, seen_revision=50),
    "API server": replace(NEW, hosts=(HostEvidence(name="m1", roles=("etcd",), pods=(API_SERVER,)),)),
    "joined": survey(*(empty(number, born_term=3) for number in THREE)),
    "other dirs emptied": survey(empty(1), lost(2), lost(3)),
}
OTHER_FILES = {
    "directory": Leftovers(folders=(LeftoverDir(path="/old", db="/old/db", revision=50),)),
    "db": Leftovers(files=(LeftoverFile(path="/d/old.db", kind=DB, inside=True, revision=50),)),
    "open file": Leftovers(held=(DisplacedFile(pid=7, fd=9, path="/d/0.wal", deleted=True),)),
}


def test_new_cluster_starts_and_is_called_empty():
    verdict = decide(NEW)
    assert verdict.kind == model.START_AS_IS
    assert summarize(NEW, verdict).loss.startswith("the cluster will be empty")


@pytest.mark.parametrize("sign", RECORDS)
def test_data_is_gone_if_the_cluster_had_some(sign):
    verdict = decide(RECORDS[sign])
    assert (verdict.rule_code, verdict.start) == ("only-empty-data", None)
    assert verdict.summary.startswith("the data is gone")
    assert verdict.sources, "the operator may still choose the empty db"
    assert not any(source.loss.known for source in verdict.sources)


@pytest.mark.parametrize("kind", OTHER_FILES)
def test_data_is_not_called_gone_while_other_files_may_have_it(kind):
    verdict = decide(with_m1(around=OTHER_FILES[kind]))
    assert verdict.rule_code == "only-empty-data"
    assert verdict.summary.startswith("no data was found so far")


def test_data_is_not_called_gone_while_a_host_is_unreachable():
    verdict = decide(survey(empty(1), lost(2), replace(lost(3), reachable=False)))
    assert verdict.summary.startswith("no data was found so far")


def test_empty_disks_do_not_show_that_a_backup_has_every_write():
    verdict = decide(survey(empty(1), lost(2), lost(3), snapshots=[snapshot(60)]))
    assert (verdict.source.kind, verdict.source.loss.known) == (model.SNAPSHOT, False)


def test_cluster_with_only_v2_keys_is_not_empty():
    assert decide(with_m1(checked_revision=50, around=Leftovers(v2_keys=3, v2_some=("/a",)))).kind == model.START_AS_IS


@pytest.mark.parametrize(("checked", "danger"), [(0, False), (50, True)])
def test_serving_cluster_that_came_back_empty_is_a_danger(checked, danger):
    verdict = decide(survey(*(replace(empty(number, serving=True), checked_revision=checked) for number in THREE)))
    assert ("cluster-empty" in finding_codes(verdict), verdict.kind == model.HEALTHY) == (danger, not danger)


def test_cross_check_objects_to_a_lossless_empty_source():
    lossless = decide(NEW).source
    assert not cross_check_source(NEW, lossless)
    assert cross_check_source(RECORDS["other dirs emptied"], lossless)


@pytest.mark.parametrize(("last_indexes", "again"), [((0,), False), ((0, 9), False), ((9, 0), True), ((0, 0, 4), True)])
def test_server_log_shows_a_second_start_without_a_wal(last_indexes, again):
    start = "INFO: newRaft 1f [peers: [], term: 0, commit: 0, applied: 0, lastindex: {}, lastterm: 0]"
    assert server_log.parse(map(start.format, last_indexes), "log").began_again == again
