"""What a stopped disk proves against those that serve, what the operator is told then, and how a refusal ends."""

from dataclasses import replace

import pytest

from requorum.errors import NoSource, RequorumError, Unreachable
from requorum.evidence.model import LiveEvidence, MemberEvidence, Peer, Survey, Unknown
from requorum.procedures import gates
from requorum.procedures.recover import make_plan
from requorum.procedures.replace import replace_plan
from requorum.proof import advice, same_cluster
from requorum.verdict import model
from requorum.verdict.checks.stopped_disk import reason_to_keep_disk
from requorum.verdict.decide import decide
from requorum.verdict.model import Verdict

from .evidence import GONE, alive, config, db, log, lost, member, peers, sound, survey, url
from .refusals import refuses

LISTED = peers(1, 2, 3)


def serving(
    number: int, *, at: int = 100, revision: int = 0, members: tuple[Peer, ...] = LISTED, cluster: int = 0
) -> MemberEvidence:
    """A member that serves, at an entry that wrote a revision of its own unless it has another one."""
    answer = alive(number, cluster=cluster) if cluster else alive(number)
    live = replace(answer, raft_index=at, revision=revision or at, members=members)
    return replace(sound(number, at, at=at - 5), live=live)


def refused(those: Survey, **more: str) -> RequorumError:
    """Why there is no plan."""
    with pytest.raises(RequorumError) as caught:
        make_plan(those, decide(those), run="r1", tools="/opt/etcd", **more)  # type: ignore[arg-type]
    return caught.value


def advised(those: Survey) -> list[tuple[str, str]]:
    """Return the code and the subject of each finding about quorum."""
    return [(finding.code, finding.subject) for finding in advice.quorum_findings(those, decide(those), "")]


class TestAhead:
    """A stopped disk is held against those that serve."""

    def test_a_member_that_lags_may_be_replaced(self) -> None:
        """It knows less to be committed than the living ones: nothing is in the way, nor are uncommitted ends."""
        for third in (member(3, db(80), log(3, 90)), member(3, db(80), log(3, 105, commit=99)), lost(3)):
            assert reason_to_keep_disk(survey(serving(1), serving(2), third), third) == ""

    @pytest.mark.parametrize(
        ("third", "told"),
        [
            (member(3, db(80), log(3, 300, commit=290)), "entry 290 as committed"),
            (member(3, db(250), log(3, 300, commit=100)), "entry 250 as committed"),
            (member(3, db(90, revision=400), log(3, 95, commit=90)), "the db is at revision 400"),
        ],
        ids=["commit", "consistent index", "revision"],
    )
    def test_a_disk_that_proves_more(self, third: MemberEvidence, told: str) -> None:
        """It is kept: neither a plan nor a replacement is made, and check says what it holds."""
        those = survey(serving(1), serving(2), third)
        assert told in reason_to_keep_disk(those, third)
        verdict = decide(those)
        with refuses("stopped-disk-ahead"):
            replace_plan(those, verdict, "m3", run="r1", tools="/opt/etcd")
        why = refused(those)
        assert told in why.message
        assert "requorum fence" in why.hint
        assert why.code == "stopped-disk-ahead"
        assert advised(those) == [("quorum-in-doubt", "cluster"), ("stopped-disk-ahead", "m3")]
        assert advice.members_to_replace(those, verdict) == []

    def test_a_disk_of_before_a_rebuild(self) -> None:
        """Its indexes are another cluster's: told by its log, or by the ids in its db where a run has set its log aside. What was
        rebuilt from it has gone on from its revision; what has not come so far was made of something else."""
        older, rebuilt = (serving(1, revision=n, members=peers(11, 12, 13), cluster=0xABC) for n in (100, 400))
        for third in (member(3, db(250), log(3, 300, commit=290)), member(3, db(250), GONE)):
            assert reason_to_keep_disk(survey(rebuilt, third), third) == ""
            assert "restored from older data" in reason_to_keep_disk(survey(older, third), third)
        alone = member(3, db(250), GONE)
        assert "entry 250" in reason_to_keep_disk(survey(serving(1), serving(2), alone), alone)

    def test_what_runs_is_not_held_against_the_others(self) -> None:
        """A member that runs and does not answer goes on while the others are asked."""
        third = member(3, db(105), log(3, 105, commit=100))
        assert not isinstance(third.process, Unknown)
        third = replace(third, process=replace(third.process, pids=(7,)))
        assert reason_to_keep_disk(survey(serving(1), serving(2), third), third) == ""

    def test_a_forced_cluster_of_one(self) -> None:
        """One member was forced out of three: the others' disks are asked about, not replaced."""
        second = member(2, db(80), log(2, 90))
        those = survey(serving(1, members=peers(1)), second)
        assert "--force-new-cluster" in reason_to_keep_disk(those, second)
        assert advised(those) == [("quorum-in-doubt", "cluster"), ("stopped-disk-ahead", "m2")]
        assert advice.members_to_replace(those, decide(those)) == []

    def test_a_member_that_was_removed(self) -> None:
        """The cluster still has the majority that the disk knows: it was removed by the book."""
        third = member(3, db(80), log(3, 90))
        assert (
            reason_to_keep_disk(survey(serving(1, members=peers(1, 2)), serving(2, members=peers(1, 2)), third), third)
            == ""
        )

    def test_another_cluster_of_one(self) -> None:
        """A restored cluster of one serves beside disks of three: asked about."""
        second = member(2, db(80), log(2, 90))
        those = survey(serving(1, members=peers(1), cluster=0xABC), second)
        assert "bootstrapped or restored by mistake" in advice.other_cluster_warning(those, second)
        whole = survey(serving(1, cluster=0xABC), serving(2, cluster=0xABC), second)
        assert advice.other_cluster_warning(whole, second) == ""

    def test_another_cluster_that_has_not_come_so_far(self) -> None:
        """Restored from something older, it serves beside whole disks: none of them is replaced. What was rebuilt from them has
        gone on."""
        second = member(2, db(80), log(2, 140, cluster=0xABC))
        those = survey(serving(1, members=peers(1)), second)
        with refuses("stopped-disk-ahead"):
            replace_plan(those, decide(those), "m2", run="r1", tools="/opt/etcd")
        assert reason_to_keep_disk(survey(serving(1, members=peers(1), at=141), second), second) == ""


def test_those_that_serve_differ() -> None:
    """Nobody is told to replace anything then."""
    those = survey(serving(1), serving(2), lost(3))
    verdict = decide(those)
    assert verdict.kind == model.REPLACE_MEMBERS
    (usual,), (differing,) = (advice.quorum_findings(those, verdict, fault) for fault in ("", "the members differ"))
    assert usual.code == differing.code == "member-not-serving"
    assert usual.text == f"{verdict.summary}; run `requorum member replace m3`"
    assert verdict.summary not in differing.text


class Named:
    """A member as the comparison knows it."""

    def __init__(self, number: int) -> None:
        self.name, self.config = f"m{number}", config(number)


def status(number: int, *, leader: int = 1, cluster: int = 9) -> dict[str, object]:
    """etcdctl's answer."""
    return {"header": {"member_id": number, "cluster_id": cluster}, "leader": leader}


class TestOneCluster:
    """As many ids as members, each in everybody's list, one leader."""

    those = tuple(Named(n) for n in (1, 2, 3))

    def test_well(self) -> None:
        """Nothing is said; a learner that may not be asked for its list is no fault."""
        same_cluster.check_membership(self.those, [status(n) for n in (1, 2, 3)], [LISTED, LISTED, None])
        assert same_cluster.peer_url_warnings(self.those, [status(n) for n in (1, 2, 3)], [LISTED] * 3) == ()
        assert same_cluster.not_serving_warning([status(n) for n in (1, 2, 3)], [LISTED] * 3) == ()

    @pytest.mark.parametrize(
        ("answers", "lists", "told"),
        [
            ([status(1), status(1), status(1)], [peers(1)] * 3, "the same member ID"),
            ([status(1), status(2), status(3, cluster=8)], [LISTED] * 3, "different clusters"),
            ([status(1), status(2), status(3)], [LISTED, LISTED, peers(3)], "m3's member list lacks m1, m2"),
            ([status(1), status(2), status(3, leader=3)], [LISTED] * 3, "agree on a leader"),
            ([status(n, leader=7) for n in (1, 2, 3)], [LISTED] * 3, "agree on a leader"),
            ([status(n, leader=0) for n in (1, 2, 3)], [LISTED] * 3, "agree on a leader"),
        ],
        ids=["one id", "two clusters", "unknown to one", "two leaders", "a leader nobody lists", "no leader"],
    )
    def test_not_one(self, answers: list[dict[str, object]], lists: list[tuple[Peer, ...]], told: str) -> None:
        """Each way of not being one cluster is told."""
        with pytest.raises(RequorumError, match=told):
            same_cluster.check_membership(self.those, answers, lists)

    def test_another_address(self) -> None:
        """The command that tells the cluster is there to be typed; a slash at the end is no other address."""
        moved = tuple(replace(peer, peer_urls=(url(7),)) if peer.id == 3 else peer for peer in LISTED)
        (reason,) = same_cluster.peer_url_warnings(self.those, [status(n) for n in (1, 2, 3)], [moved] * 3)
        assert reason.key == ("peer-url-changed", "m3")
        assert f"etcdctl member update 3 --peer-urls={url(3)}" in reason.text
        same = tuple(replace(peer, peer_urls=(f"{url(peer.id)}/",)) for peer in LISTED)
        assert same_cluster.peer_url_warnings(self.those, [status(n) for n in (1, 2, 3)], [same] * 3) == ()


class TestHowItEnds:
    """What is not known is not called nothing, and undecided is no dead end."""

    def test_all_was_read(self) -> None:
        """Every disk is gone: nothing to rebuild from."""
        assert isinstance(refused(survey(lost(1), lost(2), lost(3))), NoSource)

    def test_a_host_that_is_off(self) -> None:
        """Its disk was not read: exit 5, and the host is named."""
        why = refused(survey(lost(1), lost(2)), powered_off=("m3",))  # type: ignore[arg-type]
        assert isinstance(why, Unreachable)
        assert "m3" in why.message

    @pytest.mark.parametrize(
        "third",
        [
            member(
                3,
                Unknown(code="denied", unknown="/d/member/snap/db: Permission denied"),
                Unknown(code="absent", unknown="/d/wal: no such folder"),
            ),
            member(3, db(90, faults=1), Unknown(code="absent", unknown="there is no such folder")),
        ],
        ids=["permission", "damage"],
    )
    def test_what_could_not_be_read(self, third: MemberEvidence) -> None:
        """It is named, and so is what to do: exit 4."""
        why = refused(survey(lost(1), lost(2), third))
        assert (why.exit_code, why.code) == (4, "undecided" if isinstance(third.db, Unknown) else "disks-not-read")
        assert "m3's db" in why.message
        assert "--snapshot" in why.hint

    def test_undecided(self) -> None:
        """The hint names what can be chosen, never to leave a disk out; what is chosen is planned, with a warning."""
        those = survey(sound(1), member(2, db(90), log(2, 100, cluster=0xBAD)))
        verdict: Verdict = decide(those)
        assert verdict.kind == model.UNDECIDED
        why = refused(those)
        chosen = verdict.sources[0].id
        assert f"`--source ID` (available: {chosen}" in why.hint
        assert "--snapshot FILE" in why.hint
        assert not any(word in why.hint for word in ("leave", "exclude", "omit", "--without"))
        plan = make_plan(
            those, verdict, run="r1", tools="/opt/etcd", powered_off=tuple(verdict.unsurveyed), source_id=chosen
        )
        assert (plan.kind, plan.named) == ("rebuild", True)
        assert plan.warning_reasons[0].key == ("source-chosen-undecided", chosen)

    def test_whatever_lives(self) -> None:
        """One member of three answers with a leader that no majority explains: it is not stopped."""
        those = survey(serving(1), sound(2), sound(3))
        assert gates.members_with_leader(those) == ("m1",)
        why = refused(those)
        assert why.code == "cluster-live"
        assert "requorum fence" in why.hint
        follower = replace(alive(1), leader=0)
        assert isinstance(follower, LiveEvidence)
        assert gates.members_with_leader(survey(replace(sound(1), live=follower))) == ()


@pytest.mark.parametrize(("cause", "code"), [("denied", "quorum-unknown"), ("absent", "quorum-lost")])
def test_quorum_of_members_that_this_user_may_not_read(cause, code) -> None:
    """They may serve all the same."""
    unknown = Unknown(code=cause, unknown="not read")
    those = survey(*(replace(lost(number), db=unknown, log=unknown) for number in (1, 2, 3)))
    assert advised(those)[0] == (code, "cluster")
