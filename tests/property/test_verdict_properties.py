"""For generated clusters, the verdict never understates the loss.

A raft model runs elections, writes and partial replications, and records which writes were acknowledged. The disks are
then damaged, and the verdict sees only what a survey would report.
"""

import contextlib
import dataclasses
import functools
import types
import typing
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, TypeVar

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from requorum.base.errors import RequorumError
from requorum.base.serialization import json_upgrade
from requorum.plans.choices import Exclusions
from requorum.plans.model import Plan
from requorum.plans.recover import make_plan
from requorum.survey.evidence import codec
from requorum.survey.evidence.merge_plan import MergePlan, plan_merges
from requorum.survey.evidence.model import (
    DbEvidence,
    DbStatus,
    DiskLayout,
    Fault,
    IndexRange,
    LogEvidence,
    MemberConfig,
    MemberEvidence,
    MergedWal,
    Peer,
    ProcessDeployment,
    ProcessEvidence,
    ReplayResult,
    Survey,
    TermRange,
    Unknown,
    VoterSet,
    WalSlice,
)
from requorum.verdict import model
from requorum.verdict.decide import decide
from requorum.verdict.model import BARE_DB, OWN_LOG, Source, Verdict
from tests.limits import examples

pytestmark = pytest.mark.timeout(600)
T = TypeVar("T")
default_examples = settings(
    max_examples=examples(400), suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large]
)
more_examples = settings(default_examples, max_examples=examples(600))
few_examples = settings(default_examples, max_examples=examples(120))
CLUSTER = 0xC0FFEE00C0FFEE00
GONE = Unknown(code="absent", unknown="no such directory")


@dataclass(frozen=True)
class Entry:
    """A log entry: its term, and whether it is a write. A new leader's first entry is not."""

    term: int
    writes: bool


@dataclass
class Voter:
    """A member's raft state. ``commit`` is the commit index it knows, and ``leads`` the term in which it was elected."""

    log: list[Entry] = field(default_factory=list)
    term: int = 0
    leads: int = 0
    commit: int = 0
    match: dict[int, int] = field(default_factory=dict)

    @property
    def last(self) -> tuple[int, int]:
        """The term and index of the last entry, by which raft compares logs."""
        return (self.log[-1].term if self.log else 0), len(self.log)


@dataclass
class Raft:
    """A raft cluster. ``acknowledged`` holds the (index, entry) pair of each committed write."""

    voters: list[Voter]
    term: int = 0
    acknowledged: set[tuple[int, Entry]] = field(default_factory=set)

    @property
    def majority(self) -> int:
        """The size of a quorum."""
        return len(self.voters) // 2 + 1

    def elect(self, candidate: int, contacted: Sequence[int]) -> None:
        """Hold an election. Each contacted member grants its vote unless its own log is more up to date."""
        self.term += 1
        nominee = self.voters[candidate]
        granted = [self.voters[n] for n in {candidate, *contacted} if self.voters[n].last <= nominee.last]
        for voter in granted:
            voter.term = self.term
        if len(granted) >= self.majority:
            nominee.leads = self.term
            nominee.match = {candidate: len(nominee.log) + 1}
            nominee.log.append(Entry(self.term, False))
            self.count(nominee)

    def write(self, leader: int, number: int) -> None:
        """Append entries to the log of a leader, which may have been deposed without knowing it."""
        voter = self.voters[leader]
        if voter.leads and voter.leads == voter.term:
            voter.log += [Entry(voter.leads, True)] * number
            voter.match[leader] = len(voter.log)
            self.count(voter)

    def replicate(self, leader: int, follower: int, back: int) -> None:
        """Copy the leader's log to a follower, except for the last ``back`` entries."""
        voter, other = self.voters[leader], self.voters[follower]
        if follower == leader or not voter.leads or voter.leads != voter.term or other.term > voter.term:
            return
        upto = max(len(voter.log) - back, voter.match.get(follower, 0))
        if other.log[:upto] != voter.log[:upto]:
            other.log = voter.log[:upto]
        other.term = voter.term
        voter.match[follower] = upto
        other.commit = max(other.commit, min(voter.commit, upto))
        self.count(voter)

    def count(self, leader: Voter) -> None:
        """Commit the entries that a majority has, if the last of them is from the leader's term."""
        matched = sorted(leader.match.values(), reverse=True)
        upto = matched[self.majority - 1] if len(matched) >= self.majority else 0
        if upto > leader.commit and leader.log[upto - 1].term == leader.leads:
            leader.commit = upto
            self.acknowledged |= {(n + 1, leader.log[n]) for n in range(upto) if leader.log[n].writes}


@st.composite
def histories(draw: st.DrawFn) -> Raft:
    """Generate a cluster of one, three or five members after random elections, writes and partial replications."""
    size = draw(st.sampled_from([1, 3, 3, 3, 5]))
    raft = Raft([Voter() for _ in range(size)])
    everyone = list(range(size))
    any_member = st.sampled_from(everyone)
    raft.elect(0, everyone)
    for _ in range(draw(st.integers(3, 14))):
        leaders = st.sampled_from([n for n in everyone if raft.voters[n].leads])
        action = draw(st.sampled_from(["write", "write", "replicate", "replicate", "all", "elect"]))
        if action == "elect":
            contacted = draw(st.one_of(st.just(everyone), st.lists(any_member, max_size=size, unique=True)))
            raft.elect(draw(any_member), contacted)
        elif action == "write":
            raft.write(draw(leaders), draw(st.integers(1, 4)))
        elif action == "all":
            leader = draw(leaders)
            for number in everyone * 2:
                raft.replicate(leader, number, 0)
        else:
            raft.replicate(draw(leaders), draw(any_member), draw(st.integers(0, 3)))
    return raft


@dataclass(frozen=True)
class DamagedCluster:
    """The survey of a damaged cluster, and its true raft state."""

    raft: Raft
    survey: Survey

    def lost_by(self, log: Sequence[Entry]) -> int:
        """Return the number of acknowledged writes that this log lacks."""
        entries = {(n + 1, entry) for n, entry in enumerate(log)}
        return len(self.raft.acknowledged - entries)

    def lost_by_source(self, source: Source) -> int:
        """Return the number of acknowledged writes that a rebuild from this source loses."""
        if source.pieces:
            return self.lost_by(replayed(self.raft, source.member, source.from_index, source.pieces))
        return self.lost_by(self.raft.voters[int(source.member[1:]) - 1].log[: source.to_index])


def replayed(raft: Raft, base: str, from_index: int, pieces: Sequence[WalSlice]) -> list[Entry]:
    """Return the entries applied to the db of member ``base``, followed by those in the WAL slices."""
    log = raft.voters[int(base[1:]) - 1].log[:from_index] if base else []
    for piece in pieces:
        assert piece.first == len(log) + 1, "there is a gap"
        log = [*log, *raft.voters[int(piece.member[1:]) - 1].log[piece.first - 1 : piece.last]]
    return log


DAMAGE = ("none", "none", "none", "disk", "log", "db", "bad db", "hole", "hole", "cut", "broken")


@st.composite
def damaged_clusters(draw: st.DrawFn, damage: Sequence[str] = DAMAGE) -> DamagedCluster:
    """Generate a cluster with damaged disks, and its survey."""
    raft = draw(histories())
    members = tuple(
        _damaged_member(draw, raft, number, draw(st.sampled_from(damage))) for number in range(1, len(raft.voters) + 1)
    )
    survey = Survey(
        cluster="demo",
        at="2026-01-01T00:00:00+00:00",
        verified=True,
        members=members,
        etcd_version="3.5.30",
        etcdutl_can_bump=True,
        merged=tuple(_merged(raft, merge_plan) for merge_plan in plan_merges(members)),
    )
    return DamagedCluster(raft, survey)


def _merged(raft: Raft, merge_plan: MergePlan) -> MergedWal:
    base = merge_plan.base.name if merge_plan.base else ""
    log = replayed(raft, base, merge_plan.from_index, merge_plan.slices)
    return MergedWal(
        follows=merge_plan.follows,
        base=base,
        pieces=merge_plan.slices,
        tail=ReplayResult(
            from_index=merge_plan.from_index,
            to_index=merge_plan.to_index,
            to_term=merge_plan.to_term,
            revision=_revision(log, len(log)),
            writes=tuple(
                IndexRange(first=n, last=n)
                for n in range(merge_plan.from_index + 1, merge_plan.to_index + 1)
                if log[n - 1].writes
            ),
            doubts=(),
        ),
    )


def _damaged_member(draw: st.DrawFn, raft: Raft, number: int, damage: str) -> MemberEvidence:
    """Return the evidence for a member with this damage. Its db may lag behind its commit index."""
    voter, ids = raft.voters[number - 1], range(1, len(raft.voters) + 1)
    at = draw(st.integers(0, voter.commit))
    commit = draw(st.integers(at, voter.commit))
    db: DbEvidence | Unknown = _db(voter, at, ids, bad=damage == "bad db")
    log: LogEvidence | Unknown = GONE
    if damage in ("disk", "db"):
        db = GONE
    if damage not in ("disk", "log") and voter.log:
        near_the_end = st.integers(max(len(voter.log) - 1, 1), len(voter.log))
        somewhere = st.one_of(near_the_end, st.integers(1, len(voter.log)))
        hole = draw(somewhere) if damage in ("hole", "cut", "broken") else 0
        log = _wal(voter, number, commit, at if isinstance(db, DbEvidence) else 0, tuple(ids), damage, hole)
    return MemberEvidence(
        name=f"m{number}",
        host=f"host{number}",
        data_dir=f"/var/lib/m{number}",
        wal_dir=f"/var/lib/m{number}/member/wal",
        config=_config(number, ids),
        deployment=ProcessDeployment(config=f"/etc/m{number}.yaml", log=f"/var/log/m{number}.log"),
        place=_layout(number),
        process=ProcessEvidence(pids=(), commands=(), ports=(), locked=False),
        live=Unknown(code="not-running", unknown="etcd is not running"),
        db=db,
        log=log,
        tail=_replay(voter, db, log),
    )


def _revision(log: Sequence[Entry], upto: int) -> int:
    return 1 + sum(entry.writes for entry in log[:upto])


def _db(voter: Voter, at: int, ids: Sequence[int], *, bad: bool) -> DbEvidence:
    revision = _revision(voter.log, at)
    fault = Fault(path="/d/db", offset=4096, kind="page", detail="a page is damaged")
    return DbEvidence(
        path="/d/db",
        modified="2026-01-01 00:00:00 UTC",
        file_size=20480,
        total_size=20480,
        revision=revision,
        last_revision=revision,
        compact_revision=0,
        consistent_index=at,
        applied_index=at,
        term=voter.log[at - 1].term if at else 0,
        peers=tuple(Peer(id=member_id, name=f"m{member_id}", peer_urls=(_url(member_id),)) for member_id in ids),
        removed=(),
        cluster_version="3.5.0",
        storage_version="",
        alarms=(),
        auth_enabled=False,
        saved_snapshot=False,
        checked=DbStatus(hash="a", revision=revision, total_keys=1, live_keys=1, total_size=1, trailer=False, gaps=()),
        faults=(fault,) if bad else (),
    )


def _wal(
    voter: Voter, number: int, commit: int, at: int, ids: tuple[int, ...], damage: str, hole: int
) -> LogEvidence | Unknown:
    """Return a WAL in which entry ``hole`` is unreadable. If the WAL is cut or broken, so are all later entries.

    The refusals use the wording of earlier releases, from which ``json_upgrade.upgrade`` derives their codes.
    """
    end = damage if damage in ("cut", "broken") else "clean"
    upto = hole - 1 if end != "clean" else len(voter.log)
    readable = [n for n in range(1, upto + 1) if n != hole]
    runs: list[list[int]] = []
    for n in readable:
        if runs and runs[-1][1] == n - 1 and runs[-1][2] == voter.log[n - 1].term:
            runs[-1][1] = n
        else:
            runs.append([n, n, voter.log[n - 1].term])
    last = readable[-1] if readable else 0
    reasons = [f"0.wal is damaged at byte 4096 (entry {hole}): the checksum is wrong"] if hole else []
    if last < at:
        reasons.append(f"it would swallow writes: the log ends at index {last}, the db is at {at} already")
    return LogEvidence(
        wal_dir="/d/wal",
        cluster_id=CLUSTER,
        member_id=number,
        runs=tuple(TermRange(first=first, last=stop, term=term) for first, stop, term in runs),
        last_term=runs[-1][2] if runs else 0,
        last_index=last,
        commit=min(commit, upto) if end != "clean" else commit,
        end=end,
        reads_from=0,
        refusals=tuple(reasons),
        refusal_codes=tuple(json_upgrade.upgrade("LogEvidence", {"refusals": reasons})["refusal_codes"]),
        voter_sets=(VoterSet(index=0, voters=ids, learners=()),),
        possible_writes=tuple(IndexRange(first=n, last=n) for n in readable if voter.log[n - 1].writes),
        unreadable=(IndexRange(first=hole, last=hole),) if damage == "hole" else (),
        faults=(Fault(path="/d/wal", offset=4096, kind="checksum", detail="wrong", index=hole),) if hole else (),
        peers=tuple(Peer(id=member_id, name=f"m{member_id}", peer_urls=(_url(member_id),)) for member_id in ids),
        restored_at=0,
    )


def _replay(voter: Voter, db: DbEvidence | Unknown, log: LogEvidence | Unknown) -> ReplayResult | Unknown:
    if isinstance(db, Unknown) or isinstance(log, Unknown) or db.faults:
        return Unknown(unknown="nothing to replay")
    start = index = db.applied_index
    for run in log.runs:
        if run.first <= index + 1 <= run.last:
            index = run.last
    return ReplayResult(
        from_index=start,
        to_index=index,
        to_term=voter.log[index - 1].term if index else 0,
        revision=_revision(voter.log, index),
        writes=tuple(IndexRange(first=n, last=n) for n in range(start + 1, index + 1) if voter.log[n - 1].writes),
        doubts=(),
    )


def _url(number: int) -> str:
    return f"http://10.0.0.{number}:2380"


def _config(number: int, ids: Sequence[int]) -> MemberConfig:
    return MemberConfig(
        name=f"m{number}",
        data_dir=f"/var/lib/m{number}",
        wal_dir=f"/var/lib/m{number}/member/wal",
        peer_urls=(_url(number),),
        endpoint=f"http://10.0.0.{number}:2379",
        initial_cluster=",".join(f"m{member_id}={_url(member_id)}" for member_id in ids),
        token="old",
        state="new",
        quota=2 << 30,
    )


def _layout(number: int) -> DiskLayout:
    data_dir = f"/var/lib/m{number}"
    return DiskLayout(
        data_dir=data_dir,
        wal_dir=f"{data_dir}/member/wal",
        work=f"{data_dir}.requorum",
        wal_work=f"{data_dir}.requorum",
        wal_apart=False,
        used=1 << 20,
        free=1 << 30,
        wal_free=1 << 30,
    )


def possible_leaders(cluster: DamagedCluster, started: Sequence[str]) -> list[Voter]:
    """Return the started members that could win the votes of a majority of all voters."""
    voters = [cluster.raft.voters[int(name[1:]) - 1] for name in started]
    return [voter for voter in voters if sum(other.last <= voter.last for other in voters) >= cluster.raft.majority]


@default_examples
@given(histories())
def test_model_keeps_raft_invariants(raft: Raft) -> None:
    """Each acknowledged entry is on a majority, and terms never decrease within a log."""
    for index, entry in raft.acknowledged:
        copies = sum(len(voter.log) >= index and voter.log[index - 1] == entry for voter in raft.voters)
        assert copies >= raft.majority
    for voter in raft.voters:
        assert [entry.term for entry in voter.log] == sorted(entry.term for entry in voter.log)


@more_examples
@given(damaged_clusters())
def test_start_as_is_loses_nothing(cluster: DamagedCluster) -> None:
    """Every started member that could be elected has every acknowledged write."""
    verdict = decide(cluster.survey)
    if verdict.kind == model.START_AS_IS:
        assert verdict.start is not None
        leaders = possible_leaders(cluster, verdict.start.first)
        assert leaders
        for leader in leaders:
            assert cluster.lost_by(leader.log) == 0


@more_examples
@given(damaged_clusters())
def test_every_possible_leader_has_the_promised_revision(cluster: DamagedCluster) -> None:
    """Otherwise a successful start would fail verification."""
    verdict = decide(cluster.survey)
    if verdict.start is not None:
        for leader in possible_leaders(cluster, verdict.start.first):
            assert _revision(leader.log, len(leader.log)) >= verdict.start.revision


@default_examples
@given(damaged_clusters(damage=("none",)))
def test_intact_disks_start_as_is(cluster: DamagedCluster) -> None:
    assert all(isinstance(member.log, Unknown) for member in cluster.survey.members) or (
        any(isinstance(member.log, Unknown) for member in cluster.survey.members)
        or decide(cluster.survey).kind == model.START_AS_IS
    )


@more_examples
@given(damaged_clusters())
def test_preferred_source_loses_least(cluster: DamagedCluster) -> None:
    verdict = decide(cluster.survey)
    lost = [cluster.lost_by_source(source) for source in verdict.sources]
    assert not lost or lost[0] == min(lost)


@more_examples
@given(damaged_clusters())
def test_proven_loss_is_never_understated(cluster: DamagedCluster) -> None:
    for source in decide(cluster.survey).sources:
        if not source.loss.unproven:
            assert source.loss.known
            assert cluster.lost_by_source(source) <= source.loss.at_most, source


@more_examples
@given(damaged_clusters())
def test_proven_merged_wal_matches_the_wal_it_follows(cluster: DamagedCluster) -> None:
    for merged in cluster.survey.merged:
        if all(piece.proven for piece in merged.pieces):
            log = replayed(cluster.raft, merged.base, merged.tail.from_index, merged.pieces)
            assert len(log) == merged.tail.to_index
            assert log == cluster.raft.voters[int(merged.follows[1:]) - 1].log[: len(log)]


@more_examples
@given(damaged_clusters(damage=("none", "none", "bad db", "hole")))
def test_majority_of_intact_wals_loses_nothing(cluster: DamagedCluster) -> None:
    """This requires a db to replay onto, or WALs that go back to the first entry."""
    verdict = decide(cluster.survey)
    logs = [member.log for member in cluster.survey.members if isinstance(member.log, LogEvidence)]
    if sum(not log.unreadable for log in logs) < cluster.raft.majority:
        return
    if verdict.kind == model.REBUILD:
        assert verdict.source is not None
        assert cluster.lost_by_source(verdict.source) == 0
    else:
        assert verdict.kind == model.START_AS_IS


@default_examples
@given(damaged_clusters())
def test_revision_is_bumped_whenever_a_write_is_lost(cluster: DamagedCluster) -> None:
    for source in decide(cluster.survey).sources:
        if not source.bump:
            assert cluster.lost_by_source(source) == 0


@default_examples
@given(damaged_clusters())
def test_db_with_its_wal_never_loses_more_than_the_db_alone(cluster: DamagedCluster) -> None:
    verdict = decide(cluster.survey)
    for source in verdict.sources:
        if source.kind == OWN_LOG:
            bare = next(other for other in verdict.sources if other.kind == BARE_DB and other.member == source.member)
            assert source.loss.at_most <= bare.loss.at_most


@functools.cache
def arbitrary(kind: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for any value of an evidence type, plausible or not. Numbers are small, so they often match."""
    origin, args = typing.get_origin(kind), typing.get_args(kind)
    if origin in (types.UnionType, typing.Union):
        return st.one_of([_deferred(argument) for argument in args])
    if origin is Literal:
        return st.sampled_from(args)
    if origin is tuple and args[-1] is not Ellipsis:
        return st.tuples(*map(arbitrary, args))
    if origin is tuple:
        return st.lists(arbitrary(args[0]), max_size=3).map(tuple)
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        hints = typing.get_type_hints(kind)
        return st.builds(kind, **{field.name: arbitrary(hints[field.name]) for field in dataclasses.fields(kind)})
    simple: dict[Any, st.SearchStrategy[Any]] = {
        int: st.integers(0, 40),
        bool: st.booleans(),
        float: st.integers(-9, 9).map(float),
        type(None): st.none(),
        str: st.sampled_from(["", "m1", "m2", "3.5.30", "clean", "broken", "http://10.0.0.1:2380", "a/b", "é"]),
    }
    return simple[kind]


def _deferred(kind: Any) -> st.SearchStrategy[Any]:
    """Return :func:`arbitrary` as a deferred strategy, which recursive types need."""
    return st.deferred(lambda: arbitrary(kind))


SURVEYS: st.SearchStrategy[Survey] = arbitrary(Survey)


def assert_round_trips(value: T) -> None:
    """Check that a value is unchanged after encoding it as JSON and decoding it."""
    assert codec.decode(msgspec.json.encode(value), type(value)) == value


@few_examples
@given(SURVEYS)
def test_any_survey_has_a_deterministic_verdict(survey: Survey) -> None:
    verdict = decide(survey)
    assert verdict == decide(survey)
    assert verdict.summary
    if verdict.kind == model.REBUILD:
        assert verdict.source is not None
    assert (verdict.start is not None) == (verdict.kind == model.START_AS_IS)


@few_examples
@given(SURVEYS)
def test_any_survey_has_a_plan_or_a_clean_error(survey: Survey) -> None:
    with contextlib.suppress(RequorumError):
        assert make_plan(
            survey, decide(survey), run="r", bin_dir="/t", exclusions=Exclusions(powered_off=("m1",))
        ).phases


@few_examples
@given(SURVEYS)
def test_survey_round_trips_through_json_with_the_same_verdict(survey: Survey) -> None:
    assert_round_trips(survey)
    decoded = codec.decode(msgspec.json.encode(survey), Survey)
    assert decide(decoded) == decide(survey)


@few_examples
@given(SURVEYS)
def test_verdict_round_trips_through_json(survey: Survey) -> None:
    verdict: Verdict = decide(survey)
    assert_round_trips(verdict)


@few_examples
@given(damaged_clusters())
def test_plan_round_trips_through_json(cluster: DamagedCluster) -> None:
    verdict = decide(cluster.survey)
    if verdict.kind in (model.START_AS_IS, model.REBUILD):
        plan: Plan = make_plan(cluster.survey, verdict, run="r", bin_dir="/t")
        assert_round_trips(plan)
