"""Planning a recovery: refusals and their exit codes, warnings, and changes after the re-survey."""

from dataclasses import replace

import pytest

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.connection import Connections
from requorum.plans import effective_plan, leased_keys, outage
from requorum.plans.choices import Exclusions
from requorum.plans.losses import LeasedKey, LeasedKeys
from requorum.plans.recover import make_plan
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import resurvey
from requorum.runs.steps.common.lock import require_binaries_and_image
from requorum.runs.support.context import Context
from requorum.survey.evidence.model import Leftovers
from requorum.verdict.decide import decide
from tests.helpers.clusters import (
    EXPIRED,
    KUBELET,
    POD,
    RUNNING,
    UNKNOWN,
    cluster,
    damaged,
    host,
    serving,
    steps,
    stopped,
    unreachable,
    warnings,
)
from tests.helpers.evidence import GONE, TOOLS, db, lost
from tests.helpers.refusals import refuses

TWO = (stopped(1), stopped(2))
DAMAGED = (damaged(1), damaged(2))
V2_KEYS = cluster(*DAMAGED, damaged(3, around=Leftovers(v2_keys=1, v2_some=("/flannel",))))


def plan_for(surveyed, **options):
    return make_plan(surveyed, decide(surveyed), run="r1", bin_dir="/opt", **options)


@pytest.mark.parametrize(
    ("surveyed", "options", "code", "exit_code"),
    [
        (cluster(serving(1), serving(2), damaged(3)), {}, "nothing-to-recover", 4),
        (cluster(serving(1), serving(2), unreachable(3)), {}, "nothing-to-recover", 4),
        (cluster(*TWO, unreachable(3)), {}, "member-unreachable", 4),
        (cluster(*TWO, stopped(3, deployment=UNKNOWN)), {}, "deployment-unknown", 4),
        (cluster(*TWO, stopped(3, place=UNKNOWN)), {}, "layout-unknown", 4),
        (cluster(*TWO, stopped(3, certificates=(EXPIRED,))), {}, "certificate-invalid", 4),
        (cluster(*TWO, stopped(3, process=RUNNING)), {"exclusions": Exclusions(without=("m3",))}, "member-running", 4),
        (V2_KEYS, {}, "v2-keys", 4),
        (cluster(lost(1), lost(2), stopped(3, db=UNKNOWN, log=GONE, tail=GONE)), {}, "disks-not-read", 4),
        (cluster(lost(1), lost(2), stopped(3, db=db(90, faults=1), log=GONE, tail=GONE)), {}, "disks-not-read", 4),
        (cluster(lost(1), lost(2), lost(3)), {}, "no-source", 6),
    ],
)
def test_recovery_is_refused(surveyed, options, code, exit_code):
    with pytest.raises(RequorumError) as caught:
        plan_for(surveyed, **options)
    assert (caught.value.code, caught.value.exit_code) == (code, exit_code)


def test_certificate_that_is_still_valid_does_not_prevent_a_recovery():
    expiring = replace(EXPIRED, not_after=86400)
    assert plan_for(cluster(*TWO, stopped(3, certificates=(expiring,)))).kind == "start as is"


@pytest.mark.parametrize(
    ("surveyed", "code"),
    [
        (V2_KEYS, "v2-keys-dropped"),
        (cluster(*TWO, stopped(3)), "source-chosen-over-start"),
        (replace(cluster(*DAMAGED, damaged(3)), seen_revision=140), "seen-revision-lost"),
    ],
)
def test_rebuild_from_a_named_source_warns_of_what_is_given_up(surveyed, code):
    plan = plan_for(surveyed, source_id=decide(surveyed).sources[0].id)
    assert plan.kind == "rebuild"
    assert code in dict(warnings(plan))


def test_resurvey_keeps_the_finished_steps_and_replans_the_rest():
    hosts = [host(f"host{n}") for n in (1, 2, 3)]
    approved, replanned = (
        plan_for(cluster(*(disk(n, deployment=POD) for n in (1, 2, 3)), hosts=hosts)) for disk in (stopped, damaged)
    )
    plan = effective_plan.apply_decision(approved, effective_plan.make_decision(approved, replanned))
    done = steps(approved).index("look again") + 1
    assert (approved.kind, plan.kind) == ("start as is", "rebuild")
    assert plan.phases == (*approved.phases[:done], *replanned.phases[done:])
    assert steps(plan)[-2] == "unpin images host1 host2 host3"


def accept(approved, replanned, surveyed):
    return resurvey.require_acceptable(approved, replanned, decide(surveyed), yes=False, changed="", hint=Hint("undo"))


def test_member_that_becomes_startable_stops_the_run_if_it_has_no_binaries():
    before, after = (cluster(*TWO, disk(3, tools=GONE, deployment=SystemdDeployment())) for disk in (damaged, stopped))
    with refuses("binaries-missing") as caught:
        accept(plan_for(before), plan_for(after), after)
    assert "also starts m3," in caught.value.message
    assert accept(plan_for(after), plan_for(after), after).kind == "start as is"


def test_run_stops_if_leased_keys_to_drop_are_found_after_the_fence():
    surveyed = cluster(*TWO, stopped(3))
    approved = leased_keys.with_drop(plan_for(surveyed))
    assert accept(approved, approved, surveyed).kind == "start as is"
    found = LeasedKeys(total=1, affected=1, keys=(LeasedKey(key="/leader", change="unknown"),))
    with refuses("drop-needs-rebuild") as caught:
        accept(approved, replace(approved, leased_keys=found), surveyed)
    assert "--source" in caught.value.hint


def test_run_stops_if_the_fenced_disks_belong_to_another_cluster():
    surveyed = cluster(*TWO, stopped(3))
    approved, verdict = plan_for(surveyed), decide(surveyed)
    assert resurvey.replan(approved, surveyed, verdict).kind == "start as is"
    with refuses("cluster-id-changed"):
        resurvey.replan(replace(approved, cluster_id=approved.cluster_id + 1), surveyed, verdict)


def test_supplied_binaries_must_have_the_minor_version_of_a_pod_that_hides_its_own(tmp_path):
    plan = plan_for(cluster(*DAMAGED, damaged(3)))
    sealed = replace(POD, socket="/run/crio/crio.sock")
    builder = replace(plan.member(plan.source_on), deployment=sealed, bring_tools=True, role="keep")
    context = Context(journal=Journal(directory=tmp_path, plan=plan), connections=Connections({}), ask=bool)
    require_binaries_and_image(replace(context, local_binaries=TOOLS), builder)
    with refuses("version-mismatch"):
        require_binaries_and_image(replace(context, local_binaries=replace(TOOLS, version="3.6.16")), builder)


def test_outage_estimate_grows_with_the_largest_disk_and_with_static_pods():
    plain, large, pod = (
        outage.estimate_seconds(plan_for(cluster(*TWO, stopped(3, **parts))).members)
        for parts in ({}, {"place": {"used": 100 * outage.BYTES_PER_SECOND}}, {"deployment": POD})
    )
    assert (large - plain, pod - plain) == (100, outage.POD_SECONDS)


def test_confirmation_names_only_the_hosts_on_which_something_stops():
    hosts = [host("cp1", "kube-apiserver", services=(KUBELET,)), host("idle1")]
    text = outage.announcement(plan_for(cluster(*TWO, stopped(3), hosts=hosts)))
    names = ["host1", "host2", "host3", "cp1", "kube-apiserver", "kubelet", "idle1"]
    assert [name for name in names if name not in text] == ["idle1"]
