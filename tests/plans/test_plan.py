"""Recovery plans: the order of the steps, their members and commands, and the refusals."""

import dataclasses
import itertools
import shlex
from collections.abc import Sequence

import pytest

from requorum.base.errors import NoSource, Refused, UsageError
from requorum.deployments.config import MemberConfig
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.plans import configuration, leased_keys
from requorum.plans.choices import Choices, Exclusions
from requorum.plans.losses import LeasedKey, LeasedKeys
from requorum.plans.model import Plan, PlanMember
from requorum.plans.recover import make_plan
from requorum.plans.replace import replace_plan
from requorum.runs.engine import runbook
from requorum.runs.support import disk_probe
from requorum.survey.evidence.model import DbEvidence, DiskLayout, HostEvidence, MemberEvidence, Survey, Unknown
from requorum.verdict.decide import decide
from requorum.verdict.recovery.start_as_is import disk_start_blocker_text
from tests.helpers.evidence import TOOLS, alive, db, log, lost, member, peers, snapshot, sound, survey, voters
from tests.helpers.refusals import refuses

PREPARATION = (
    "lock",
    "fence",
    "look again",
    "build source",
    "restore beside",
    "ship",
    "preflight",
    "the operator's word",
)
DESTRUCTIVE = ("set aside", "move in", "configure", "start")


def damaged_member(number: int, *, hole: int = 50, wal_apart: bool = False) -> MemberEvidence:
    """Return a member with one damaged WAL entry."""
    return member(number, db(90), log(number, 100, hole=hole), wal_apart=wal_apart)


def plan_of(
    surveyed: Survey,
    *,
    run: str = "r1",
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    source_id: str = "",
) -> Plan:
    """Return the plan for a survey, including its runbook commands."""
    plan = make_plan(
        surveyed,
        decide(surveyed),
        run=run,
        bin_dir="/opt/etcd",
        exclusions=Exclusions(powered_off=tuple(powered_off), without=tuple(without)),
        source_id=source_id,
    )
    return runbook.with_commands(plan)


def rebuild(*, hole: int = 50, wal_apart: bool = False) -> Plan:
    """Return a plan that rebuilds three members."""
    return plan_of(survey(*(damaged_member(n, hole=hole, wal_apart=wal_apart) for n in (1, 2, 3))))


def start_as_is() -> Plan:
    """Return a plan that starts two members as is. The third has a damaged WAL."""
    return plan_of(survey(sound(1), sound(2), damaged_member(3)))


def replacement(*, of: int = 3, down: Sequence[int] = (3,)) -> Plan:
    """Return a plan that replaces the first member in ``down``."""
    numbers = range(1, of + 1)
    live = dataclasses.replace(alive(1), members=peers(*numbers))
    members = [
        sound(number, of=numbers)
        if number in down
        else dataclasses.replace(sound(number, of=numbers), live=dataclasses.replace(live, member_id=number))
        for number in numbers
    ]
    surveyed = survey(*members)
    return replace_plan(surveyed, decide(surveyed), f"m{down[0]}", run="r1", bin_dir="/opt/etcd")


def kinds(plan: Plan) -> list[str]:
    """Return the step kind of each phase."""
    groups = [{step.kind for step in phase.steps} for phase in plan.phases]
    assert all(len(group) == 1 for group in groups), "a phase has one kind of step"
    return [next(iter(group)) for group in groups]


def step_members(plan: Plan, kind: str) -> list[str]:
    """Return the member of each step of the given kind."""
    return [step.member for phase in plan.phases for step in phase.steps if step.kind == kind]


def commands(plan: Plan, kind: str, name: str) -> str:
    """Return the runbook commands of one step."""
    (step,) = (step for phase in plan.phases for step in phase.steps if step.kind == kind and step.member == name)
    return "\n".join(step.commands)


class TestOrder:
    """All checks precede the first destructive step."""

    def test_rebuild_changes_data_only_after_checks_and_confirmation(self) -> None:
        order = kinds(rebuild())
        assert order == [*PREPARATION, *DESTRUCTIVE, "prove", "save snapshot", "finish snapshot", "unlock"]
        for preparation, destructive in itertools.product(PREPARATION, DESTRUCTIVE):
            assert order.index(preparation) < order.index(destructive)

    def test_start_as_is_fences_resurveys_and_backs_up_before_starting(self) -> None:
        order = kinds(start_as_is())
        assert order == [
            *("lock", "fence", "look again", "copy aside", "preflight", "the operator's word"),
            *("configure", "start", "wait for a leader", "prove", "save snapshot", "finish snapshot"),
            *("join anew", "unlock"),
        ]

    def test_single_member_plan_has_no_transfer_or_empty_phase(self) -> None:
        sole_member = member(1, db(90, of=peers(1)), log(1, 100, hole=50, sets=voters((0, (1,)))), of=(1,))
        plan = plan_of(survey(sole_member))
        assert "ship" not in kinds(plan)
        assert all(phase.steps for phase in plan.phases)


class TestMembers:
    """Each phase covers the right members."""

    def test_rebuild_builds_on_one_member_and_restores_all(self) -> None:
        plan, everyone = rebuild(), ["m1", "m2", "m3"]
        for kind in ("lock", "fence", "restore beside", "preflight", *DESTRUCTIVE, "unlock"):
            assert step_members(plan, kind) == everyone, kind
        assert plan.source is not None
        assert step_members(plan, "build source") == [plan.source.member] == [plan.source_on]
        assert step_members(plan, "ship") == [""], "one step copies the db to all members"
        for name in everyone:
            assert name == plan.source_on or f"ssh host{name[1:]} " in commands(plan, "ship", "")
        assert kinds(plan).index("restore beside") < kinds(plan).index("ship") < kinds(plan).index("preflight")
        assert {member.role for member in plan.members} == {"restore"}

    def test_start_as_is_rejoins_a_damaged_member_instead_of_starting_it(self) -> None:
        plan = start_as_is()
        assert (
            step_members(plan, "lock")
            == step_members(plan, "fence")
            == step_members(plan, "unlock")
            == ["m1", "m2", "m3"]
        )
        for kind in ("copy aside", "preflight", "configure", "start"):
            assert step_members(plan, kind) == ["m1", "m2"], kind
        assert plan.member("m3").role == "leave fenced"
        assert "entry 50" in plan.member("m3").why
        assert step_members(plan, "join anew") == ["m3"]
        assert plan.warning_reasons == ()
        text = commands(plan, "join anew", "m3")
        assert (
            text.index("member remove 3\n") < text.index("mv -n /var/lib/m3/member/snap/db") < text.index("--learner")
        )
        assert "initial-cluster: m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380" in text

    def test_member_with_another_clusters_disk_stays_fenced(self) -> None:
        foreign = member(3, db(90), log(3, 100, cluster=0xBAD))
        plan = plan_of(survey(sound(1), sound(2), foreign))
        assert step_members(plan, "join anew") == []
        assert ("member-stays-fenced", "m3") in [reason.key for reason in plan.warning_reasons]

    @pytest.mark.parametrize("plan", [rebuild(), start_as_is()], ids=["rebuild", "start as is"])
    def test_step_ids_are_unique_and_ordered_by_phase(self, plan: Plan) -> None:
        ids = [step.id for phase in plan.phases for step in phase.steps]
        assert len(set(ids)) == len(ids)
        assert [step_id.split("-")[0] for step_id in ids] == sorted(step_id.split("-")[0] for step_id in ids)


class TestRunbook:
    """The plan can be carried out by hand."""

    @pytest.mark.parametrize("plan", [rebuild(), start_as_is()], ids=["rebuild", "start as is"])
    def test_every_step_has_commands_prefixed_with_their_host(self, plan: Plan) -> None:
        text = runbook.as_text(plan)
        for phase in plan.phases:
            assert phase.title in text
            for step in phase.steps:
                assert step.commands, step.id
                for command in step.commands:
                    assert (f"[{plan.member(step.member).host}] {command}" if step.member else command) in text

    def test_remaining_lines_omit_completed_steps(self) -> None:
        plan = rebuild()
        ids = tuple(step.id for phase in plan.phases for step in phase.steps)
        rest = "\n".join(runbook.remaining_lines(plan, ids[:10]))
        assert "set the old data aside" in rest
        assert plan.phases[0].title not in rest
        assert runbook.remaining_lines(plan, ids) == []

    def test_restore_commands_share_one_token_and_member_list(self) -> None:
        """Only the member that built the source restores the real data. The others restore an empty db."""
        plan = rebuild(hole=95)
        for number in (1, 2, 3):
            text = commands(plan, "restore beside", f"m{number}")
            assert f"--name m{number} " in text
            assert f"--data-dir /var/lib/m{number}.requorum/r1/new" in text
            assert f"--initial-advertise-peer-urls http://10.0.0.{number}:2380" in text
            assert "--initial-cluster-token requorum-r1" in text
            assert "m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380" in text
            is_source = f"m{number}" == plan.source_on
            assert ("/source.db --data-dir" in text, "/empty.db --data-dir" in text) == (is_source, not is_source)
            assert ("--bump-revision 1000000 --mark-compacted" in text) is is_source
            assert "--skip-hash-check=true" in text, "the result is compared with the snapshot"

    def test_no_bump_for_a_proven_zero_loss(self) -> None:
        assert "bump" not in commands(rebuild(), "restore beside", "m1")
        assert rebuild().least_revision == 100

    def test_separate_wal_dir_is_moved_within_its_file_system(self) -> None:
        plan = rebuild(wal_apart=True)
        assert "--wal-dir /wal/m1.requorum/r1/new-wal" in commands(plan, "restore beside", "m1")
        assert "mv -n /wal/m1/*.wal* /wal/m1.requorum/r1/old-wal/" in commands(plan, "set aside", "m1")
        assert "mv -n /wal/m1.requorum/r1/new-wal/*.wal* /wal/m1/" in commands(plan, "move in", "m1")

    def test_wal_is_moved_out_first_and_moved_in_last(self) -> None:
        plan = rebuild(wal_apart=True)
        set_aside, move_in = commands(plan, "set aside", "m1"), commands(plan, "move in", "m1")
        assert set_aside.index("mv -n /wal/m1/") < set_aside.index("mv -n /var/lib/m1/member/snap/")
        assert move_in.index(" /var/lib/m1/member/snap/\n") < move_in.index(" /wal/m1/")

    def test_read_only_disk_is_refused_unless_its_member_is_excluded(self) -> None:
        """An excluded member's disk is still read. A data dir that was copied off its host may be read-only."""
        read_only = damaged_member(1)
        assert isinstance(read_only.place, DiskLayout)
        read_only = dataclasses.replace(
            read_only,
            place=dataclasses.replace(read_only.place, obstacle="it is read-only", remedy="remount it", read_only=True),
        )
        evidence = survey(read_only, damaged_member(2), damaged_member(3))
        with refuses("layout-obstacle") as refused:
            plan_of(evidence)
        assert "it is read-only" in refused.value.message
        assert refused.value.hint.startswith("remount it; or add `--without m1`")
        plan = plan_of(evidence, without=["m1"])
        assert [member.name for member in plan.members] == ["m2", "m3"]
        assert [member.name for member in plan.only_read] == ["m1"]
        assert "m1" not in {step.who for phase in plan.phases for step in phase.steps}
        with refuses("too-few-members"):
            plan_of(evidence, without=["m1", "m2"])
        assert disk_start_blocker_text(read_only) == "it is read-only"
        assert "read-only" not in disk_start_blocker_text(
            dataclasses.replace(read_only, deployment=Unknown(unknown="copied"))
        )

    def test_paths_with_spaces_or_quotes_are_quoted(self) -> None:
        base = damaged_member(1)
        assert not isinstance(base.place, Unknown)
        odd = dataclasses.replace(
            base, place=dataclasses.replace(base.place, data_dir="/var/my data", work="/var/o'work")
        )
        plan = plan_of(survey(odd, damaged_member(2), damaged_member(3)))
        assert "'/var/my data/member/snap'/" in commands(plan, "set aside", "m1")
        assert " /var/my data" not in commands(plan, "set aside", "m1")

    @pytest.mark.parametrize("plan", [rebuild(), start_as_is()], ids=["rebuild", "start as is"])
    def test_configure_sets_the_cluster_state_and_token(self, plan: Plan) -> None:
        for started in plan.started:
            values = configuration.permanent_settings(plan, started)
            assert values["initial-cluster-state"] == "existing"
            assert values.get("initial-cluster-token", "") == plan.token
            text = commands(plan, "configure", started.name)
            assert all(f"{key}: {value}" in text for key, value in values.items())

    def test_alarm_is_disarmed_only_if_a_db_reached_its_quota(self) -> None:
        base = sound(1)
        assert isinstance(base.db, DbEvidence)
        full = dataclasses.replace(base, db=dataclasses.replace(base.db, alarms=("NOSPACE of member 1",)))
        plan = plan_of(survey(full, sound(2), sound(3)))
        assert plan.full
        assert "alarm disarm" in commands(plan, "prove", "")
        plan = plan_of(survey(sound(1), sound(2), sound(3)))
        assert not plan.full
        assert "alarm disarm" not in commands(plan, "prove", "")

    def test_member_left_fenced_gets_no_settings(self) -> None:
        plan = start_as_is()
        assert configuration.permanent_settings(plan, plan.member("m3")) == {}


class TestToken:
    """A rebuilt cluster never has the identity of an old one."""

    def test_each_rebuild_gets_a_new_token(self) -> None:
        surveyed = survey(*(damaged_member(n) for n in (1, 2, 3)))
        tokens = {plan_of(surveyed, run=run).token for run in ("r1", "r2")}
        assert len(tokens) == 2
        assert not tokens & {"", "old"}

    def test_start_as_is_sets_no_new_token(self) -> None:
        assert start_as_is().token == ""


class TestRefusals:
    """The conditions that prevent a plan, and the error for each."""

    def test_live_cluster_is_refused(self) -> None:
        members = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2, 3)]
        with refuses("nothing-to-recover"):
            plan_of(survey(*members))

    def test_disks_of_different_clusters_are_refused(self) -> None:
        foreign = member(2, db(90), log(2, 100, cluster=0xBAD))
        with refuses("undecided"):
            plan_of(survey(sound(1), foreign))

    def test_authentication_is_recorded_and_not_refused(self) -> None:
        assert plan_of(survey(*(member(n, db(90, auth=True), log(n, 100)) for n in (1, 2, 3)))).auth_enabled

    @pytest.mark.parametrize(
        "surveyed", [survey(sound(1), sound(2)), survey(damaged_member(1), damaged_member(2))], ids=["start", "rebuild"]
    )
    def test_unsurveyed_voter_must_be_declared_powered_off(self, surveyed: Survey) -> None:
        for named in ((), ("m4",)):
            with refuses("member-not-surveyed") as caught:
                plan_of(surveyed, powered_off=named)
            assert "--powered-off" in caught.value.hint
        plan = plan_of(surveyed, powered_off=("m3",))
        assert plan.powered_off == ("m3",)
        assert [member.name for member in plan.members] == ["m1", "m2"]

    def test_losing_all_data_raises_no_source(self) -> None:
        with pytest.raises(NoSource):
            plan_of(survey(lost(1), lost(2), lost(3)))

    def test_snapshot_of_another_cluster_is_refused(self) -> None:
        with refuses("snapshot-other-cluster"):
            plan_of(survey(lost(1), lost(2), lost(3), snapshots=[snapshot(60, of=peers(7, 8))]))

    def test_error_for_an_unknown_source_lists_the_valid_ones(self) -> None:
        with pytest.raises(UsageError) as caught:
            plan_of(survey(*(damaged_member(n) for n in (1, 2, 3))), source_id="nonsense")
        assert "m1: bare db" in caught.value.hint

    def test_member_without_a_config_cannot_be_recovered_in_place(self) -> None:
        without = dataclasses.replace(
            damaged_member(2), config=Unknown(code="skipped", unknown="only the data dir was surveyed")
        )
        with refuses("config-unknown"):
            plan_of(survey(damaged_member(1), without, damaged_member(3)))

    def test_snapshot_without_any_member_is_refused(self) -> None:
        with pytest.raises((Refused, NoSource, UsageError)):
            plan_of(survey(snapshots=[snapshot(60)]))


def test_chosen_source_determines_the_loss_and_the_bump() -> None:
    plan = plan_of(survey(*(damaged_member(n) for n in (1, 2, 3))), source_id="m2: bare db")
    assert plan.source_on == "m2"
    assert (plan.loss_at_most, plan.bump) == (10, 1_000_000)
    assert plan.least_revision == 1_000_090


def test_revision_is_bumped_even_if_etcdutl_cannot_do_it() -> None:
    plan = plan_of(survey(*(damaged_member(n, hole=95) for n in (1, 2, 3)), bump=False))
    assert plan.bump == 1_000_000


def test_plan_records_which_members_were_running() -> None:
    """A rollback restarts those members."""
    base = damaged_member(1)
    assert not isinstance(base.process, Unknown)
    running = dataclasses.replace(base, process=dataclasses.replace(base.process, pids=(17,)))
    members: tuple[PlanMember, ...] = plan_of(survey(running, damaged_member(2), damaged_member(3))).members
    assert [member.was_running for member in members] == [True, False, False]


def with_corrupt_check(number: int, version: str) -> MemberEvidence:
    """Return a damaged systemd member with the initial corruption check enabled, as Kubespray configures it."""
    base = damaged_member(number)
    assert isinstance(base.config, MemberConfig)
    assert isinstance(base.db, DbEvidence)
    return dataclasses.replace(
        base,
        db=dataclasses.replace(base.db, cluster_version=f"{version[:3]}.0"),
        config=dataclasses.replace(base.config, corrupt_check=True),
        deployment=SystemdDeployment(argv=("/usr/local/bin/etcd",), env_files=("/etc/etcd.env",)),
        tools=Binaries(etcd="/b/etcd", etcdctl="/b/etcdctl", etcdutl="/b/etcdutl", version=version),
    )


@pytest.mark.parametrize(("version", "staggered"), [("3.5.30", False), ("3.6.1", True)])
def test_first_start_disables_the_corruption_check_or_is_staggered(version: str, staggered: bool) -> None:
    plan = plan_of(survey(*(with_corrupt_check(n, version) for n in (1, 2, 3))))
    wanted = {} if staggered else {"experimental-initial-corrupt-check": "false"}
    assert [configuration.first_start_settings(plan, member) for member in plan.members] == [wanted] * 3
    assert configuration.needs_staggered_start(plan) is staggered
    shown = "for the first start only, set ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=false"
    assert (shown in commands(plan, "configure", "m1")) is not staggered


@pytest.mark.parametrize(("unreachable", "fault"), [("no route to host", ""), ("", "systemctl: timed out")])
def test_plan_warns_of_a_control_plane_that_cannot_be_stopped(unreachable: str, fault: str) -> None:
    surveyed = survey(*(damaged_member(n) for n in (1, 2, 3)))
    silent = HostEvidence(name="cp1", roles=("control-plane",), unreachable=unreachable, fault=fault)
    worker = dataclasses.replace(silent, name="w1", roles=())
    (reason,) = plan_of(dataclasses.replace(surveyed, hosts=(silent, worker))).warning_reasons
    assert reason.key == ("control-plane-not-stopped", "cp1")
    assert (unreachable or fault) in reason.text


def test_plan_needs_working_binaries_on_at_least_one_host() -> None:
    hung = Unknown(unknown="/usr/bin/etcd --version did not end within 10 s")
    unit = SystemdDeployment(unit="etcd.service")
    members = [dataclasses.replace(damaged_member(n), deployment=unit, tools=hung) for n in (1, 2, 3)]
    with refuses("binaries-missing") as caught:
        make_plan(survey(*members), decide(survey(*members)), run="r1", bin_dir="")
    assert hung.unknown in caught.value.message
    assert "--etcd-dir" in caught.value.hint
    members[0] = dataclasses.replace(members[0], tools=TOOLS)
    assert [
        member.bring_tools
        for member in make_plan(survey(*members), decide(survey(*members)), run="r1", bin_dir="").members
    ] == [
        False,
        True,
        True,
    ]


def test_a_lost_host_among_static_pods_is_only_removed() -> None:
    """The host must be declared powered off, and the others must have quorum."""
    live, pod = dataclasses.replace(alive(1), members=peers(1, 2, 3)), StaticPodDeployment(image="etcd:3.5.30-0")
    up = [dataclasses.replace(sound(n), live=dataclasses.replace(live, member_id=n), deployment=pod) for n in (1, 2)]

    def planned(surveyed: Survey, *off: str) -> Plan:
        return runbook.with_commands(
            replace_plan(
                surveyed, decide(surveyed), "m3", run="r1", bin_dir="/opt", exclusions=Exclusions(powered_off=off)
            )
        )

    plan = planned(survey(*up), "m3")
    assert kinds(plan)[2:-1] == ["save snapshot", "finish snapshot", "the operator's word", "remove member", "prove"]
    assert (plan.replaces, plan.warning_reasons[0].key) == (3, ("member-removed-only", "m3"))
    with pytest.raises(UsageError):
        planned(survey(*up))
    with refuses("no-quorum"):
        planned(survey(up[0]), "m3")


def test_leased_keys_are_dropped_by_a_rebuild_if_the_members_would_start_as_is():
    surveyed = survey(sound(1), sound(2), sound(3))
    verdict, choices = decide(surveyed), Choices(drop_leased_keys=True)
    plan = leased_keys.with_drop(plan_of(surveyed))
    leased_keys.require_droppable(plan, verdict, choices)  # no key returns

    found = LeasedKeys(total=1, affected=1, keys=(LeasedKey(key="/leader", change="unknown"),))
    with pytest.raises(Refused) as caught:
        leased_keys.require_droppable(dataclasses.replace(plan, leased_keys=found), verdict, choices)
    assert caught.value.code == "drop-needs-rebuild"
    _, _, option, source, flag = shlex.split(caught.value.hint.split("`")[1])
    assert (option, flag) == ("--source", "--drop-leased-keys")
    rebuilt = leased_keys.with_drop(plan_of(surveyed, source_id=source))
    assert "drop leased keys" in {step.kind for phase in rebuilt.phases for step in phase.steps}


def test_data_is_staged_beside_a_serving_etcd_only_with_space_to_spare():
    surveyed = survey(*map(damaged_member, (1, 2, 3)))
    plan = plan_of(surveyed)
    for free, obstacle in ((1 << 40, ""), (500 << 20, "m1 has only 500 MiB free")):
        members = tuple(dataclasses.replace(it, place=dataclasses.replace(it.place, free=free)) for it in plan.members)
        assert (
            disk_probe.obstacle_to_early_staging(dataclasses.replace(plan, members=members), surveyed, {}) == obstacle
        )
