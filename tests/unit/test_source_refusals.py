"""No plan is made from a source that is unverified, or from a restore that is out of date."""

from dataclasses import replace

from requorum.evidence.lineage import Lineage
from requorum.procedures import restore
from requorum.verdict.decide import decide

from .clusters import UNKNOWN, changed, serving, stopped
from .evidence import THREE, snapshot, survey
from .refusals import refuses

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
