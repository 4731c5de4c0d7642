"""No plan is made from a source that is unverified, unread or too new, or from a restore that is out of date."""

from dataclasses import replace

from requorum.operations.support import rebuild_for
from requorum.plans import planning, restore
from requorum.survey.evidence import source_ids
from requorum.survey.evidence.lineage import Lineage
from requorum.survey.evidence.model import SalvagedDb, SnapshotEvidence
from requorum.verdict.decide import decide
from tests.helpers.clusters import UNKNOWN, changed, damaged, serving, stopped
from tests.helpers.evidence import THREE, TOOLS, lost, snapshot, survey
from tests.helpers.refusals import refuses
from tests.plans.test_recovery_gates import plan_for

BACKUP = snapshot(60)


def three(member, backup=BACKUP):
    return survey(*map(member, THREE), snapshots=[backup])


def restore_plan(surveyed, **options):
    return restore.make_plan(surveyed, decide(surveyed), BACKUP.path, Lineage(), run="r1", bin_dir="/opt", **options)


def after_fence(agreed, surveyed):
    return restore.update(agreed, restore_plan(surveyed, bump=agreed.bump), surveyed)


def test_serving_cluster_is_stopped_only_for_a_verified_snapshot():
    assert restore_plan(three(serving)).restore.serving
    with refuses("cluster-live"):
        restore_plan(three(serving, changed(BACKUP, db={"checked": UNKNOWN})))


def test_restore_does_not_continue_if_a_leader_outlives_the_fence():
    agreed = restore_plan(three(serving))
    assert after_fence(agreed, three(stopped)).bump == agreed.bump
    with refuses("cluster-live"):
        after_fence(agreed, three(serving))


def test_restore_does_not_continue_with_another_snapshot():
    agreed, other = restore_plan(three(serving)), changed(BACKUP.db, checked={"hash": "other"})
    with refuses("plan-outdated") as caught:
        after_fence(agreed, three(stopped, replace(BACKUP, db=other)))
    assert "has changed since it was verified" in caught.value.message


def test_restore_does_not_continue_once_the_cluster_has_reached_the_bumped_revision():
    agreed = restore_plan(three(serving), bump=100)
    after_fence(agreed, three(lambda number: stopped(number, agreed.least_revision - 1)))
    with refuses("plan-outdated") as caught:
        after_fence(agreed, three(lambda number: stopped(number, agreed.least_revision)))
    assert f"--seen-revision {agreed.least_revision}" in caught.value.message


def test_snapshot_of_a_newer_etcd_is_refused_even_by_name():
    surveyed = three(damaged, changed(BACKUP, db={"cluster_version": "3.6.0"}))
    with refuses("version-mismatch"):
        plan_for(surveyed, source_id=source_ids.of_snapshot(BACKUP.path))
    with refuses("version-mismatch"):
        restore_plan(surveyed)


def test_backup_for_a_distribution_is_not_converted_to_another_version():
    surveyed = three(lost)
    source = decide(surveyed).source
    rebuild_for.require_same_version(surveyed, source, TOOLS)
    with refuses("version-mismatch"):
        rebuild_for.require_same_version(surveyed, source, replace(TOOLS, version="3.6.16"))


def test_failed_salvage_is_reported_as_unread():
    surveyed = replace(three(damaged), salvaged=(SalvagedDb(name="m1", host="host1", db=UNKNOWN),))
    with refuses("disks-not-read"):
        plan_for(surveyed, source_id=f"m1{source_ids.SALVAGED}")


def test_named_backup_that_cannot_be_opened_is_reported_as_unread():
    unopened = SnapshotEvidence(path="demo/backup", host="", db=UNKNOWN, data_origin="stored-backup")
    with refuses("backup-not-unpacked"):
        plan_for(three(damaged, unopened), source_id=source_ids.of_snapshot(unopened.path))


def test_start_script_with_automatic_disaster_recovery_needs_every_peer():
    members = plan_for(three(stopped)).members
    planning.require_every_peer(members[0], members)
    with refuses("hazardous-setting"):
        planning.require_every_peer(members[0], members[:2])
