"""Tests for stopped disks that are ahead of the live cluster, membership checks, and the hints in refusals."""

import re
import shlex
from dataclasses import replace

import pytest

from requorum.base.errors import NoSource, RequorumError, Unreachable
from requorum.plans import gates
from requorum.plans.choices import Exclusions
from requorum.plans.recover import make_plan
from requorum.plans.replace import replace_plan
from requorum.runs.verify import same_cluster
from requorum.survey.evidence.model import LiveEvidence, MemberEvidence, Peer, Survey, Unknown
from requorum.verdict import model
from requorum.verdict.checks import quorum
from requorum.verdict.checks.stopped_disk import reason_to_keep_disk
from requorum.verdict.decide import decide
from requorum.verdict.model import Verdict
from tests.helpers.clusters import action_for
from tests.helpers.evidence import GONE, alive, config, db, log, lost, member, peers, sound, survey, url
from tests.helpers.refusals import refuses

LISTED = peers(1, 2, 3)


def serving(
    number: int, *, at: int = 100, revision: int = 0, members: tuple[Peer, ...] = LISTED, cluster: int = 0
) -> MemberEvidence:
    """Return a serving member at entry ``at``. Its revision defaults to the same number."""
    answer = alive(number, cluster=cluster) if cluster else alive(number)
    live = replace(answer, raft_index=at, revision=revision or at, members=members)
    return replace(sound(number, at, at=at - 5), live=live)


def planning_error(surveyed: Survey, **options: str | Exclusions) -> RequorumError:
    """Return the error that planning a recovery raises."""
    with pytest.raises(RequorumError) as caught:
        make_plan(surveyed, decide(surveyed), run="r1", bin_dir="/opt/etcd", **options)  # type: ignore[arg-type]
    return caught.value


def quorum_finding_keys(surveyed: Survey) -> list[tuple[str, str]]:
    """Return the code and the subject of each finding about quorum."""
    return [(finding.code, finding.subject) for finding in quorum.quorum_findings(surveyed, decide(surveyed), "")]


class TestStoppedDisk:
    """A stopped member's disk is compared with the live cluster."""

    def test_lagging_member_can_be_replaced(self) -> None:
        """Uncommitted entries at the end of its WAL do not prevent this."""
        for third in (member(3, db(80), log(3, 90)), member(3, db(80), log(3, 105, commit=99)), lost(3)):
            assert reason_to_keep_disk(survey(serving(1), serving(2), third), third) == ""

    @pytest.mark.parametrize(
        ("third", "expected"),
        [
            (member(3, db(80), log(3, 300, commit=290)), "entry 290 as committed"),
            (member(3, db(250), log(3, 300, commit=100)), "entry 250 as committed"),
            (member(3, db(90, revision=400), log(3, 95, commit=90)), "the db is at revision 400"),
        ],
        ids=["commit", "consistent index", "revision"],
    )
    def test_disk_ahead_of_the_live_cluster_blocks_recovery_and_replacement(
        self, third: MemberEvidence, expected: str
    ) -> None:
        surveyed = survey(serving(1), serving(2), third)
        assert expected in reason_to_keep_disk(surveyed, third)
        verdict = decide(surveyed)
        with refuses("stopped-disk-ahead"):
            replace_plan(surveyed, verdict, "m3", run="r1", bin_dir="/opt/etcd")
        error = planning_error(surveyed)
        assert expected in error.message
        assert error.code == "stopped-disk-ahead"
        assert quorum_finding_keys(surveyed) == [("quorum-in-doubt", "cluster"), ("stopped-disk-ahead", "m3")]
        assert action_for(surveyed).command.args == ("fence",)

    def test_disk_from_before_a_rebuild_is_compared_by_revision(self) -> None:
        """Its indexes belong to another cluster, as its WAL or the member IDs in its db show."""
        older, rebuilt = (serving(1, revision=n, members=peers(11, 12, 13), cluster=0xABC) for n in (100, 400))
        for third in (member(3, db(250), log(3, 300, commit=290)), member(3, db(250), GONE)):
            assert reason_to_keep_disk(survey(rebuilt, third), third) == ""
            assert "restored from older data" in reason_to_keep_disk(survey(older, third), third)
        alone = member(3, db(250), GONE)
        assert "entry 250" in reason_to_keep_disk(survey(serving(1), serving(2), alone), alone)

    def test_unresponsive_running_member_is_not_reported_as_ahead(self) -> None:
        """It may keep applying entries after the other members were queried."""
        third = member(3, db(105), log(3, 105, commit=100))
        assert not isinstance(third.process, Unknown)
        third = replace(third, process=replace(third.process, pids=(7,)))
        assert reason_to_keep_disk(survey(serving(1), serving(2), third), third) == ""

    def test_disks_outside_a_forced_single_member_cluster_are_kept(self) -> None:
        second = member(2, db(80), log(2, 90))
        surveyed = survey(serving(1, members=peers(1)), second)
        assert "--force-new-cluster" in reason_to_keep_disk(surveyed, second)
        assert quorum_finding_keys(surveyed) == [("quorum-in-doubt", "cluster"), ("stopped-disk-ahead", "m2")]
        assert action_for(surveyed).command.args == ("fence",)

    def test_disk_of_a_removed_member_need_not_be_kept(self) -> None:
        """The live cluster still has a majority of the voters that the disk lists, so the removal was a normal one."""
        third = member(3, db(80), log(3, 90))
        assert (
            reason_to_keep_disk(survey(serving(1, members=peers(1, 2)), serving(2, members=peers(1, 2)), third), third)
            == ""
        )

    def test_different_single_member_cluster_causes_a_warning(self) -> None:
        second = member(2, db(80), log(2, 90))
        surveyed = survey(serving(1, members=peers(1), cluster=0xABC), second)
        assert "bootstrapped or restored by mistake" in quorum.other_cluster_warning(surveyed, second)
        whole = survey(serving(1, cluster=0xABC), serving(2, cluster=0xABC), second)
        assert quorum.other_cluster_warning(whole, second) == ""

    def test_disk_of_another_cluster_is_kept_if_its_revision_is_higher(self) -> None:
        second = member(2, db(80), log(2, 140, cluster=0xABC))
        surveyed = survey(serving(1, members=peers(1)), second)
        with refuses("stopped-disk-ahead"):
            replace_plan(surveyed, decide(surveyed), "m2", run="r1", bin_dir="/opt/etcd")
        assert reason_to_keep_disk(survey(serving(1, members=peers(1), at=141), second), second) == ""


def test_replacement_advice_changes_if_serving_members_differ() -> None:
    surveyed = survey(serving(1), serving(2), lost(3))
    verdict = decide(surveyed)
    assert verdict.kind == model.REPLACE_MEMBERS
    (usual,), (differing,) = (quorum.quorum_findings(surveyed, verdict, fault) for fault in ("", "the members differ"))
    assert usual.code == differing.code == "member-not-serving"
    assert usual.text == verdict.summary
    assert action_for(surveyed).command.args == ("member", "replace", "m3")
    assert verdict.summary not in differing.text


class FakeMember:
    """A member with only the attributes that ``same_cluster`` reads."""

    def __init__(self, number: int) -> None:
        self.name, self.config = f"m{number}", config(number)


def status(number: int, *, leader: int = 1, cluster: int = 9) -> dict[str, object]:
    """Return a member's status as etcdctl prints it."""
    return {"header": {"member_id": number, "cluster_id": cluster}, "leader": leader}


class TestOneCluster:
    """Members form one cluster if their IDs are distinct, they list each other, and they agree on a leader."""

    members = tuple(FakeMember(n) for n in (1, 2, 3))

    def test_consistent_membership_passes(self) -> None:
        """A missing member list is accepted, because a learner may refuse to return one."""
        same_cluster.check_membership(self.members, [status(n) for n in (1, 2, 3)], [LISTED, LISTED, None])
        assert same_cluster.peer_url_warnings(self.members, [status(n) for n in (1, 2, 3)], [LISTED] * 3) == ()
        assert same_cluster.not_serving_warning([status(n) for n in (1, 2, 3)], [LISTED] * 3) == ()

    @pytest.mark.parametrize(
        ("statuses", "lists", "expected"),
        [
            ([status(1), status(1), status(1)], [peers(1)] * 3, "the same member ID"),
            ([status(1), status(2), status(3, cluster=8)], [LISTED] * 3, "different clusters"),
            ([status(1), status(2), status(3)], [LISTED, LISTED, peers(3)], "m3's member list lacks m1, m2"),
            ([status(1), status(2), status(3, leader=3)], [LISTED] * 3, "agree on a leader"),
            ([status(n, leader=7) for n in (1, 2, 3)], [LISTED] * 3, "agree on a leader"),
            ([status(n, leader=0) for n in (1, 2, 3)], [LISTED] * 3, "agree on a leader"),
        ],
        ids=["one id", "two clusters", "unknown to one", "two leaders", "unlisted leader", "no leader"],
    )
    def test_inconsistent_membership_is_an_error(
        self, statuses: list[dict[str, object]], lists: list[tuple[Peer, ...]], expected: str
    ) -> None:
        with pytest.raises(RequorumError, match=expected):
            same_cluster.check_membership(self.members, statuses, lists)

    def test_changed_peer_url_suggests_member_update(self) -> None:
        """A trailing slash is not a change."""
        moved = tuple(replace(peer, peer_urls=(url(7),)) if peer.id == 3 else peer for peer in LISTED)
        (reason,) = same_cluster.peer_url_warnings(self.members, [status(n) for n in (1, 2, 3)], [moved] * 3)
        assert reason.key == ("peer-url-changed", "m3")
        assert f"etcdctl member update 3 --peer-urls={url(3)}" in reason.text
        same = tuple(replace(peer, peer_urls=(f"{url(peer.id)}/",)) for peer in LISTED)
        assert same_cluster.peer_url_warnings(self.members, [status(n) for n in (1, 2, 3)], [same] * 3) == ()


class TestRefusals:
    """A refusal distinguishes unread data from missing data, and says what to do next."""

    def test_losing_every_disk_raises_no_source(self) -> None:
        assert isinstance(planning_error(survey(lost(1), lost(2), lost(3))), NoSource)

    def test_powered_off_host_raises_unreachable_instead_of_no_source(self) -> None:
        error = planning_error(survey(lost(1), lost(2)), exclusions=Exclusions(powered_off=("m3",)))
        assert isinstance(error, Unreachable)
        assert "m3" in error.message

    @pytest.mark.parametrize(
        "third",
        [
            member(
                3,
                Unknown(code="denied", unknown="/d/member/snap/db: Permission denied"),
                Unknown(code="absent", unknown="/d/wal: no such directory"),
            ),
            member(3, db(90, faults=1), Unknown(code="absent", unknown="no such directory")),
        ],
        ids=["permission", "damage"],
    )
    def test_unreadable_db_is_named_and_exits_with_4(self, third: MemberEvidence) -> None:
        error = planning_error(survey(lost(1), lost(2), third))
        assert (error.exit_code, error.code) == (4, "undecided" if isinstance(third.db, Unknown) else "disks-not-read")
        assert "m3's db" in error.message
        assert "--snapshot" in error.hint

    def test_undecided_verdict_offers_sources_and_accepts_a_choice(self) -> None:
        """The hint never suggests excluding a disk, and the plan for the chosen source has a warning."""
        surveyed = survey(sound(1), member(2, db(90), log(2, 100, cluster=0xBAD)))
        verdict: Verdict = decide(surveyed)
        assert verdict.kind == model.UNDECIDED
        error = planning_error(surveyed)
        chosen = verdict.sources[0].id
        listed = re.search(r"\(available: (.+?)\), or", error.hint)[1].split("; ")
        assert [shlex.split(text) for text in listed] == [[source.id] for source in verdict.sources]
        assert "--snapshot FILE" in error.hint
        assert not any(word in error.hint for word in ("leave", "exclude", "omit", "--without"))
        plan = make_plan(
            surveyed,
            verdict,
            run="r1",
            bin_dir="/opt/etcd",
            exclusions=Exclusions(powered_off=tuple(verdict.unsurveyed)),
            source_id=chosen,
        )
        assert (plan.kind, plan.named) == ("rebuild", True)
        assert plan.warning_reasons[0].key == ("source-chosen-undecided", chosen)

    def test_any_member_with_a_leader_blocks_recovery(self) -> None:
        surveyed = survey(serving(1), sound(2), sound(3))
        assert gates.members_with_leader(surveyed) == ("m1",)
        error = planning_error(surveyed)
        assert error.code == "cluster-live"
        follower = replace(alive(1), leader=0)
        assert isinstance(follower, LiveEvidence)
        assert gates.members_with_leader(survey(replace(sound(1), live=follower))) == ()


@pytest.mark.parametrize(("cause", "code"), [("denied", "quorum-unknown"), ("absent", "quorum-lost")])
def test_quorum_is_unknown_if_permission_is_denied(cause, code) -> None:
    """The members may be serving even though this user cannot read their files."""
    unknown = Unknown(code=cause, unknown="not read")
    surveyed = survey(*(replace(lost(number), db=unknown, log=unknown) for number in (1, 2, 3)))
    assert quorum_finding_keys(surveyed)[0] == (code, "cluster")


def test_unread_wal_is_reported_although_the_db_is_absent() -> None:
    surveyed = survey(member(1, GONE, Unknown(code="denied", unknown="Permission denied")), lost(2), lost(3))
    verdict = decide(surveyed)
    assert [(it.subject, it.code) for it in verdict.findings if it.code.startswith("wal-")] == [("m1", "wal-not-read")]
    assert verdict.rule_code == "disks-not-read"
    assert "as root" in planning_error(surveyed).hint
