"""The action that follows each kind of outage, and what follows the operator's reply to it."""

from dataclasses import replace

import pytest

from requorum.base.errors import Refused, StoppedMidway
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.deployments.staticpod.values import Daemon, KubeletEvidence
from requorum.plans.guidance.actions import ENTER, NO_ANSWERS, YES, Done, Fix, Leftover, Run, Wait, after_text
from requorum.survey.evidence.model import OffHost, Unknown
from tests.deployments.test_hazards import with_settings
from tests.helpers.clusters import POD, action_for, changed, cluster, damaged, host, serving, stopped, unreachable
from tests.helpers.evidence import TOOLS, config, empty, lost, peers
from tests.verdict.test_start_checks import ALL, PANIC, PORT_TAKEN, STARTED_EARLY, TIMED_OUT, leaderless, third

LOOPING = replace(PANIC, looping=True, restarts=5, at=100.0)
HOSTS = [host(f"host{number}") for number in ALL]
NOT_INSTALLED = Unknown(code="not-running", unknown="etcd is not installed")


def blank(number):
    return changed(unreachable(number), reachable=True, absent=True, live=NOT_INSTALLED)


def with_third(member):
    return cluster(serving(1), serving(2), member, hosts=HOSTS)


def way(action, word):
    return next(it.answers for it in action.ways if it.word == word)


def runs(action):
    assert isinstance(action, Run), action
    return action.args


@pytest.mark.parametrize(
    ("survey", "args"),
    [
        (cluster(*map(stopped, ALL)), ("recover",)),
        (cluster(*map(damaged, ALL)), ("recover",)),
        (with_third(damaged(3)), ("member", "replace", "m3")),
        (cluster(serving(1, peers(1)), stopped(2), stopped(3)), ("fence",)),
        (cluster(*(serving(n, db={"alarms": ("NOSPACE",)}) for n in ALL)), ("maintain",)),
    ],
    ids=["power cut", "damaged WALs", "one damaged", "one forced", "full db"],
)
def test_the_command_for_an_outage(survey, args):
    assert action_for(survey).command.args == args


def test_a_healthy_cluster_needs_nothing():
    assert isinstance(action_for(cluster(*map(serving, ALL))), Done)


def test_a_command_that_changed_nothing_is_offered_again_only_after_a_fix():
    survey = with_third(damaged(3))
    args = runs(action_for(survey))
    fix = action_for(survey, answers=NO_ANSWERS.after_command(args, Refused("no", hint="do this")))
    assert (type(fix), fix.remedy, fix.command.needs) == (Fix, "do this", "repair")
    assert runs(action_for(survey, answers=fix.done)) == args


def test_an_unfinished_run_is_resumed_or_else_rolled_back_but_not_right_after_it_failed():
    survey = cluster(*map(stopped, ALL))
    leftovers = (
        Leftover(kind="unfinished-run", run="r1", text="run r1 was interrupted", command=suggest("resume", "r1")),
    )
    resume = action_for(survey, leftovers=leftovers)
    assert runs(resume) == ("resume", "r1")
    rollback = action_for(survey, leftovers=leftovers, answers=resume.declined)
    assert (runs(rollback), rollback.declined) == (("rollback", "r1"), None)
    failed = NO_ANSWERS.after_command(("recover",), StoppedMidway("failed", hint=Hint(suggest("resume", "r1"))))
    assert isinstance(action_for(survey, leftovers=leftovers, answers=failed), Fix)
    assert isinstance(action_for(survey, leftovers=(replace(leftovers[0], command=None),)), Wait)


FAILING_KUBELET = KubeletEvidence(kubelet=Daemon(unit="kubelet.service", state="activating", ending=LOOPING))


@pytest.mark.parametrize(
    "survey",
    [
        third(stopped(3, ending=LOOPING)),
        third(stopped(3, deployment=POD, kubelet=FAILING_KUBELET)),
        cluster(*(damaged(number, deployment=POD, kubelet=FAILING_KUBELET) for number in ALL)),
    ],
    ids=["etcd", "kubelet", "kubelet and damaged WALs"],
)
def test_no_start_is_proposed_while_it_keeps_failing_unless_the_operator_insists(survey):
    fix = action_for(survey)
    assert isinstance(fix, Fix)
    assert isinstance(action_for(survey, answers=fix.done), Fix)
    assert action_for(survey, answers=way(fix, "start")).command.args == ("recover",)


def test_a_past_exit_stands_only_until_its_fix_is_applied():
    survey = cluster(*(stopped(number, ending=replace(TIMED_OUT, at=100.0)) for number in ALL))
    fix = action_for(survey)
    assert {finding.code for finding in fix.findings} == {"start-timed-out"}
    assert runs(action_for(survey, answers=fix.done)) == ("recover",)
    again = cluster(*(stopped(number, ending=replace(TIMED_OUT, at=200.0)) for number in ALL))
    assert isinstance(action_for(again, answers=fix.done), Fix)


def test_a_crash_loop_that_damage_explains_does_not_delay_the_rebuild():
    assert action_for(cluster(*(damaged(number, ending=LOOPING) for number in ALL))).command.args == ("recover",)


def test_an_obstacle_on_a_minority_can_be_fixed_ignored_or_left_out():
    fix = action_for(third(stopped(3, start=PORT_TAKEN)))
    assert [finding.code for finding in fix.findings] == ["port-in-use"]
    assert way(fix, "start").ignored_checks == ("port",)
    assert runs(action_for(third(stopped(3, start=PORT_TAKEN)), answers=way(fix, "without"))) == (
        "recover",
        "--without",
        "m3",
    )


def test_an_intact_member_is_started_by_hand_and_replaced_only_after_waiting():
    assert action_for(with_third(stopped(3))).command.host == "host3"
    wait = action_for(with_third(leaderless(3)))
    assert (type(wait), wait.soon) == (Wait, True)
    offer = action_for(with_third(leaderless(3)), answers=wait.done)
    assert runs(offer) == ("member", "replace", "m3")
    assert isinstance(action_for(with_third(leaderless(3)), answers=offer.declined), Wait)


def test_of_two_dead_voters_one_is_removed_first_and_added_last():
    five = (1, 2, 3, 4, 5)

    def action_with(listed, *down):
        up = [serving(n, peers(*listed), config=config(n, five)) for n in ALL]
        return action_for(cluster(*up, *(changed(lost(n, five), tools=TOOLS) for n in down)))

    assert runs(action_with(five, 4, 5)) == ("member", "replace", "m5", "--powered-off", "host5")
    assert runs(action_with((1, 2, 3, 4), 4, 5)) == ("member", "replace", "m4")
    assert runs(action_with((1, 2, 3, 5), 4, 5)) == ("member", "replace", "m5")


def test_a_silent_host_is_awaited_removed_or_made_reachable():
    survey = with_third(unreachable(3))
    ask = action_for(survey)
    assert (ask.topic, ask.command.args, ENTER in ask.replies) == ("host", ("on-call",), False)
    assert isinstance(action_for(survey, answers=ask.replies["off"]), Wait)
    assert ask.replies["gone"].choices.powered_off == ("host3",)
    off = (OffHost(name="host3", address="10.0.0.3", member="m3"),)
    without = replace(cluster(serving(1), serving(2), hosts=HOSTS[:2]), powered_off=off)
    assert runs(action_for(without, answers=ask.replies["gone"])) == (
        "member",
        "replace",
        "m3",
        "--powered-off",
        "host3",
    )
    assert isinstance(action_for(without, answers=ask.replies["gone"].with_fate("host3", "off")), Done)


def test_an_unlisted_voter_that_was_called_off_can_be_removed_once_the_others_serve():
    told = action_for(cluster(stopped(1), stopped(2))).replies[YES].after_recovery(())
    assert isinstance(action_for(cluster(serving(1), serving(2))), Done)
    offer = action_for(cluster(serving(1), serving(2)), answers=told)
    assert runs(offer) == ("member", "replace", "m3", "--powered-off", "m3")
    assert isinstance(action_for(cluster(serving(1), serving(2)), answers=offer.declined), Done)


def test_a_leftover_force_new_cluster_is_turned_off_before_members_return():
    survey = cluster(with_settings(serving(1), flags="--force-new-cluster"), serving(2), damaged(3))
    fix = action_for(survey)
    assert [finding.advice.commands[0].host for finding in fix.findings] == ["host1"]
    assert runs(action_for(survey, answers=way(fix, "skip"))) == ("member", "replace", "m3")


def test_no_fence_is_offered_while_an_unlisted_host_must_be_serving():
    rebuilt = serving(1, peers(1, 2), live={"cluster_id": 7}, log={"cluster_id": 7})
    fix = action_for(cluster(rebuilt, stopped(3)))
    assert (type(fix), fix.command.needs, "m2" in fix.problem) == (Fix, "host", True)


@pytest.mark.parametrize("others", [(stopped(1), serving(2)), (serving(1), serving(2))], ids=["no quorum", "quorum"])
def test_a_member_on_the_wrong_urls_gets_only_its_restart(others):
    silent = changed(STARTED_EARLY, live=Unknown(code="failed", unknown="no answer"))
    fix = action_for(cluster(*others, silent))
    assert ([finding.code for finding in fix.findings], fix.remedy) == (["settings-not-in-effect"], "")


def test_a_chosen_repair_explains_why_kubelet_keeps_exiting():
    survey = cluster(*(stopped(number, deployment=POD, kubelet=FAILING_KUBELET) for number in ALL))
    assert isinstance(action_for(survey), Fix)
    assert runs(action_for(survey, answers=NO_ANSWERS.choose(renew_certificates=True)))[0] == "recover"


def test_a_new_address_may_explain_why_etcd_exits_with_an_error_but_a_renewal_does_not():
    survey = cluster(*(stopped(number, ending=replace(PANIC, looping=True)) for number in ALL))
    assert isinstance(action_for(survey, answers=NO_ANSWERS.choose(renew_certificates=True)), Fix)
    assert isinstance(action_for(survey, answers=NO_ANSWERS.choose(change_address=("10.0.0.1=10.0.0.9",))), Run)


def test_no_repair_explains_why_the_runtime_keeps_exiting():
    node = replace(FAILING_KUBELET, runtime=FAILING_KUBELET.kubelet)
    survey = cluster(*(stopped(number, deployment=POD, kubelet=node) for number in ALL))
    fix = action_for(survey, answers=NO_ANSWERS.choose(renew_certificates=True))
    assert {finding.code for finding in fix.findings} == {"runtime-down"}


def test_skipping_a_restart_loop_does_not_insist_on_a_later_start():
    killed = replace(TIMED_OUT, looping=True, restarts=5, at=100.0)
    survey = cluster(*(serving(number, ending=killed) for number in ALL))
    skipped = way(action_for(survey), "skip")
    assert isinstance(action_for(survey, answers=skipped), Done)
    assert isinstance(action_for(cluster(*(stopped(number, ending=killed) for number in ALL)), answers=skipped), Fix)


@pytest.mark.parametrize("listed", [peers(1, 2, 3), ()], ids=["list read", "list not read"])
@pytest.mark.parametrize("server", [2, 3], ids=["original", "copy"])
def test_only_a_copy_that_serves_in_place_of_its_original_is_fenced(listed, server):
    copy = {"log": {"member_id": 2}}
    if server == 3:
        pair = stopped(2), changed(serving(3, listed, **copy), live={"member_id": 2})
    else:
        pair = serving(2, listed), stopped(3, **copy)
    assert (action_for(cluster(serving(1, listed), *pair)).command.args[:1] == ("fence",)) == (server == 3)


def test_members_that_serve_between_two_kills_get_the_fix():
    killed = replace(TIMED_OUT, looping=True, restarts=5, at=100.0)
    survey = cluster(*(serving(number, ending=killed) for number in ALL))
    fix = action_for(survey)
    assert {finding.code for finding in fix.findings} == {"start-timed-out"}
    assert isinstance(action_for(survey, answers=fix.done), Done)


def test_a_blank_host_gets_the_steps_that_install_etcd():
    survey = with_third(blank(3))
    fix = action_for(survey, answers=action_for(survey).replies["reinstalled"])
    assert isinstance(fix, Fix)
    assert "host3" in fix.remedy


def test_without_quorum_a_silent_host_must_be_confirmed_as_off():
    survey = cluster(stopped(1), stopped(2), unreachable(3))
    ask = action_for(survey)
    assert (ask.topic, ask.command.needs, ask.replies[YES].choices.powered_off) == ("powered off", "host", ("host3",))
    assert isinstance(action_for(survey, answers=ask.replies[ENTER]), Wait)


def test_without_quorum_a_host_that_has_lost_only_its_etcd_is_left_out_but_its_data_is_read():
    ask = action_for(cluster(stopped(1), blank(2), changed(blank(3), found_data_dirs=("/var/lib/etcd",)), hosts=HOSTS))
    assert (ask.subject, ask.replies[YES].choices.snapshots) == ("host2", ())
    ask = action_for(cluster(stopped(1), lost(2), changed(blank(3), found_data_dirs=("/var/lib/etcd",)), hosts=HOSTS))
    assert (ask.subject, ask.replies[YES].choices.snapshots) == ("host3", ("host3:/var/lib/etcd",))


def test_no_fence_is_proposed_while_the_other_members_may_be_serving():
    unexamined = [changed(serving(n), live=Unknown(code="failed", unknown="timed out")) for n in (2, 3)]
    assert isinstance(action_for(cluster(serving(1), *unexamined)), Fix)
    assert isinstance(action_for(cluster(serving(1), unreachable(2), unreachable(3))), Fix)
    assert isinstance(action_for(cluster(serving(1))), Fix)


@pytest.mark.parametrize("first", [lost(1), empty(1, born_term=2)], ids=["no files", "an empty db"])
def test_without_data_only_a_backup_leads_on(first):
    ask = action_for(cluster(first, lost(2), lost(3)))
    assert (ask.topic, ask.replies, ask.command.needs) == ("backup", {}, "snapshot")


def test_data_that_was_found_on_a_host_neither_replaces_the_backup_nor_is_replaced_by_it():
    survey = cluster(damaged(1), lost(2), lost(3))
    found = NO_ANSWERS.choose(snapshots=("host3:/var/lib/etcd",))
    ask = action_for(survey, answers=found)
    assert ask.topic == "backup"
    told = after_text(ask, after_text(ask, found, "/wrong.db"), "/right.db")
    assert told.choices.snapshots == ("host3:/var/lib/etcd", "/right.db")
    assert isinstance(action_for(survey, answers=told), Run)


@pytest.mark.parametrize(
    ("parts", "code"), [(["place"], "layout-unknown"), (["place", "config", "deployment"], "config-unknown")]
)
def test_no_restore_is_proposed_while_a_data_dir_is_unknown(parts, code):
    def action_with(**changes):
        gone = Unknown(code="absent", unknown="gone")
        first, second, last = (changed(stopped(number), db=gone, log=gone) for number in ALL)
        survey = cluster(first, second, changed(last, **changes))
        return action_for(replace(survey, stores=replace(survey.stores, others=("old/20260101T000000Z-abcdef",))))

    assert runs(action_with())[0] == "restore"
    fix = action_with(data_dir="", **dict.fromkeys(parts, Unknown(code="failed", unknown="it cannot be read")))
    assert (fix.refusal.code, fix.command.args[0]) == (code, "survey")
