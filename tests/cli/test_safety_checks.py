"""The safety checks of a recovery: the re-survey, the live cluster guard, and the audit of the built snapshot."""

import json
import os
import shutil
import subprocess
from pathlib import Path
from random import Random

import pytest

from requorum.base.errors import Refused
from requorum.etcd import datadir
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import scan, waldir
from requorum.features.rehearsal import cluster, damage
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import RequestFailed, b64
from requorum.hosts.connection import Connections, LocalConnection
from requorum.hosts.ssh.address import HERE
from requorum.plans.model import Plan
from requorum.runs.state import journal
from requorum.runs.support import live_guard
from requorum.runs.support.context import Context
from requorum.runs.workbench import audit
from requorum.survey.evidence import codec

from . import clusters
from .clusters import Cluster
from .process import Requorum, finding_codes, wait_until, warning_codes
from .terminal import Ask
from .wording import lacks

DB = "member/snap/db"


def truncate_last_entry(member: Member) -> None:
    """Truncate a WAL in the middle of its last entry, as if the disk had lost a sector."""
    layout = datadir.layout_of(str(member.data_dir))
    last = [record for record in waldir.records_of(layout.wal_dir) if record.type == scan.ENTRY][-1]
    with Path(last.path).open("r+b") as file:
        file.truncate(last.offset + 40)


def corrupt_all_wals(three: Cluster) -> None:
    """Corrupt an applied entry in every WAL, which forces a rebuild with a proven loss of zero."""
    for member in three.members:
        clusters.corrupt_wal(member)


def one_line(text: str) -> str:
    """Collapse all whitespace in a message to single spaces."""
    return " ".join(text.split())


class TestSavedPlan:
    """The loss was proven when the plan was saved, but is unproven when the plan runs."""

    @pytest.fixture
    def saved(self, requorum: Requorum, three: Cluster) -> Path:
        """The path of a plan that was saved before two WALs were truncated."""
        corrupt_all_wals(three)
        path = requorum.state / "plan.json"
        requorum("plan", "-i", three.inventory, "--save", path, code=0)
        plan = json.loads(path.read_text())
        assert (plan["kind"], plan["bump"], plan["warnings"], plan["unproven"]) == ("rebuild", 0, [], "")
        for member in three.members:
            if member.name != plan["source"]["member"]:
                truncate_last_entry(member)
        return path

    def test_unattended_run_refuses_the_weaker_plan(self, requorum: Requorum, three: Cluster, saved: Path) -> None:
        before, configs = three.disks(), three.configs()
        ended = requorum.fails("plan-weaker", "recover", "--plan", saved, *three.yes)
        assert "the reported loss is no longer proven" in ended.err
        assert "bumped by 1000000" in ended.err
        assert (three.disks(), three.configs()) == (before, configs)
        assert not (requorum.state / "runs").exists()

    @pytest.mark.etcd
    def test_interactive_run_confirms_and_uses_the_weaker_plan(
        self, requorum: Requorum, three: Cluster, saved: Path, on_terminal: Ask
    ) -> None:
        code, shown = on_terminal(three.confirm.encode() + b"\n", "recover", "--plan", saved, seconds=120, times=2)
        assert code == 3, shown
        assert one_line(shown).count("the reported loss is no longer proven") >= 2
        assert "the loss is not proven" in one_line(shown)
        assert three.revision() > 1_000_000


@pytest.mark.etcd
def test_proof_lost_after_fencing_stops_an_unattended_run(requorum: Requorum, three: Cluster) -> None:
    """Two WALs are truncated before the re-survey. No data is moved, and a new run reports the loss as unproven."""
    corrupt_all_wals(three)
    before, configs = three.disks(), three.configs()
    _interrupt_at_resurvey(requorum, three)
    run = requorum.run_name()
    victims = [member for member in three.members if member.name != _source(requorum, run)]
    for member in victims:
        truncate_last_entry(member)
    ended = requorum.fails("plan-weaker", "resume", run, *three.yes)
    assert "the reported loss is no longer proven" in ended.err
    assert f"requorum rollback {run}" in ended.hint
    assert "no member's data was changed" in ended.err
    assert all(member.config.read_text().startswith(f"# fenced by requorum run {run}") for member in three.members)
    requorum("rollback", run, *three.yes, code=0)
    assert three.configs() == configs
    assert {name: three.disks()[name] for name in before if name not in {member.name for member in victims}} == {
        name: fingerprint for name, fingerprint in before.items() if name not in {member.name for member in victims}
    }
    result = requorum("recover", "-i", three.inventory, *three.yes, "-o", "json", code=3)
    report = json.loads(result.out)
    assert report["bump"] == 1_000_000
    assert report["unproven"]
    assert "loss-unproven" in warning_codes(report)


def _source(requorum: Requorum, run: str) -> str:
    plan = json.loads((requorum.state / "runs" / run / "plan.json").read_text())
    return str(plan["source"]["member"])


def _interrupt_at_resurvey(requorum: Requorum, three: Cluster) -> None:
    """Start a recovery, and interrupt it once the re-survey has begun."""
    import signal

    child = requorum.start("recover", "-i", three.inventory, *three.yes)
    wait_until(lambda: '"step":"03-look-again"' in requorum.journal(), "the re-survey begins")
    child.send_signal(signal.SIGINT)
    requorum.end(child, code=7, seconds=40)


@pytest.mark.etcd
class TestLiveCluster:
    """A recovery never stops members that have a leader. The operator must run ``fence`` first."""

    def test_rejected_member_add_does_not_hide_a_live_quorum(self, requorum: Requorum, three: Cluster) -> None:
        """One member is down, and the WALs contain a member addition that etcd rejected when applying it."""
        three.start()
        _add_duplicate_member(three)
        down = next(number for number, member in enumerate(three.members) if not _is_leader(three, member))
        three.running[down].kill()
        three.running[down].wait(10)
        shutil.rmtree(three.members[down].data_dir / "member" / "wal")
        configs = three.configs()
        for words in (("plan",), ("recover", *three.yes)):
            ended = requorum(*words, "-i", three.inventory, code=4)
            assert "requorum fence" in ended.hint or "member replace" in ended.hint
        assert three.configs() == configs
        assert [process.poll() for number, process in enumerate(three.running) if number != down] == [None, None]

    def test_saved_plan_is_refused_if_the_cluster_is_serving_again(self, requorum: Requorum, three: Cluster) -> None:
        path = requorum.state / "plan.json"
        requorum("plan", "-i", three.inventory, "--save", path, code=0)
        three.start()
        configs = three.configs()
        ended = requorum("recover", "--plan", path, *three.yes, code=4)
        assert "nothing was changed" in ended.err
        assert three.configs() == configs
        assert [process.poll() for process in three.running] == [None, None, None]

    def test_recovery_takes_over_manual_fences(self, requorum: Requorum, three: Cluster) -> None:
        three.start()
        wait_until(lambda: three.revision() > 100, "etcd is serving")
        before = three.revision()
        refused = requorum("recover", "-i", three.inventory, *three.yes, code=4)
        assert "requorum fence" in refused.hint
        requorum("fence", "-i", three.inventory, *three.yes, code=0)
        assert all(process.wait(20) is not None for process in three.running)
        requorum("recover", "-i", three.inventory, *three.yes, code=0)
        assert three.revision() == before


def _restore(three: Cluster, member: Member, *flags: str) -> None:
    """Restore the saved snapshot on one member with the given etcdutl flags."""
    argv: list[str | Path] = [three.etcd_dir / "etcdutl", "snapshot", "restore", three.saved, *flags]
    if flags:
        argv += ["--initial-advertise-peer-urls", member.peer_url]
    subprocess.run([*argv, "--data-dir", member.data_dir], check=True, capture_output=True, timeout=60)


def _is_leader(three: Cluster, member: Member) -> bool:
    report = subprocess.run(
        [three.etcd_dir / "etcdctl", f"--endpoints={member.client_url}", "endpoint", "status", "-w", "json"],
        check=True,
        capture_output=True,
        timeout=20,
    )
    status = json.loads(report.stdout)[0]["Status"]
    return bool(status["leader"] == status["header"]["member_id"])


def _add_duplicate_member(three: Cluster) -> None:
    """Propose a member with a duplicate peer URL. etcd rejects the entry when applying it, but it stays in the WAL."""

    def refused() -> bool:
        words = ["member", "add", "again", f"--peer-urls={three.members[2].peer_url}"]
        result = subprocess.run(
            [three.etcd_dir / "etcdctl", f"--endpoints={three.first.client_url}", *words],
            capture_output=True,
            text=True,
            timeout=20,
            check=False,
        )
        return "Peer URLs already exists" in result.stderr

    wait_until(refused, "etcd refuses the member", 20)


@pytest.mark.etcd
class TestOneCluster:
    """Running members form one cluster only if they list each other as members."""

    @pytest.fixture
    def three_of_one(self, three: Cluster) -> Cluster:
        """Three one-member clusters with identical IDs, each restored from the same snapshot with only --data-dir."""
        for member in three.members:
            shutil.rmtree(member.data_dir)
            _restore(three, member)
        three.running += cluster.start(three.members, three.etcd_dir)
        return three

    def test_duplicate_member_id_fails_the_check_despite_equal_hashes(
        self, requorum: Requorum, three_of_one: Cluster
    ) -> None:
        report = json.loads(requorum("check", "-i", three_of_one.inventory, "-o", "json", code=1, answers=True).out)
        assert any("the same member ID" in finding["text"] for finding in report["findings"])
        assert "member-not-serving" not in finding_codes(report)
        assert lacks(json.dumps(report["findings"]), "member replace")

    def test_peer_url_mismatch_suggests_member_update(self, requorum: Requorum, three: Cluster) -> None:
        """An advertised URL alone is no move: while ``initial-cluster`` has the registered one, that is kept."""
        moved = three.members[2]
        (port,) = cluster.free_ports(1)
        three.replace_in_config(
            moved,
            f"initial-advertise-peer-urls: {moved.peer_url}",
            f"initial-advertise-peer-urls: http://127.0.0.1:{port}",
        )
        three.running += cluster.start(three.members, three.etcd_dir)
        found = requorum("check", "-i", three.inventory, "-o", "json", code=(0, 3)).out
        assert lacks(found, "member update")
        assert "peer-url-unused" in found
        three.replace_in_config(moved, f"{moved.name}={moved.peer_url}", f"{moved.name}=http://127.0.0.1:{port}")
        report = json.loads(requorum("check", "-i", three.inventory, "-o", "json", code=3).out)
        (text,) = [finding["text"] for finding in report["findings"] if "etcdctl member update" in finding["text"]]
        assert f"--peer-urls=http://127.0.0.1:{port}" in text
        assert moved.peer_url in text

    def test_stopped_member_ahead_of_the_live_cluster_is_not_replaced(self, requorum: Requorum, three: Cluster) -> None:
        wiped = three.members[1:]
        for member in wiped:
            shutil.rmtree(member.data_dir)
        _bootstrap_again(three, wiped)
        report = requorum.json("check", "-i", three.inventory, code=1, answers=True)
        assert "stopped-disk-ahead" in finding_codes(report, "danger", "m1")
        assert lacks(json.dumps(report["findings"]), "never restore a single member")
        assert lacks(json.dumps(report["findings"]), "member replace")
        for words in (("plan",), ("member", "replace", "m1", *three.yes)):
            refused = requorum.fails("stopped-disk-ahead", *words, "-i", three.inventory)
            assert "requorum fence" in refused.hint


def _bootstrap_again(three: Cluster, members: list[Member]) -> None:
    """Bootstrap wiped members with the original settings, which creates an empty cluster with the same IDs."""
    three.running += cluster.start(members, three.etcd_dir)
    client = Cluster(three.root, three.etcd_dir, members)

    def writes() -> bool:
        try:
            client.call("/v3/kv/put", key=b64("/new"), value=b64("x"))
        except RequestFailed:
            return False
        return True

    wait_until(writes, "the new cluster takes a write", 40)


class TestChosenSource:
    """The operator can choose a source, and is warned of the consequences."""

    @pytest.mark.etcd
    def test_one_member_disk_can_be_chosen_for_a_three_member_cluster(
        self, requorum: Requorum, three: Cluster, tmp_path: Path
    ) -> None:
        """It is the only disk left, so the hint must not suggest excluding it."""
        only = three.first
        for member in three.members:
            shutil.rmtree(member.data_dir)
        _restore(three, only, "--name", only.name, "--initial-cluster", f"{only.name}={only.peer_url}")
        shown = json.loads(requorum("survey", "-i", three.inventory, "--verify", "-o", "json", code=0).out)
        known = [source["id"] for source in shown["verdict"]["sources"]]
        assert known
        if shown["verdict"]["kind"] == "undecided":
            ended = requorum("plan", "-i", three.inventory, code=4)
            assert "--source" in ended.hint
            assert known[0] in ended.hint
            assert all(lacks(ended.hint, word) for word in ("leave", "exclude", "--without"))
        name = shown["verdict"]["cluster"]
        named = ("--source", known[0], "--yes", "--confirm", name)
        result = requorum("recover", "-i", three.inventory, *named, "-o", "json", code=3)
        assert json.loads(result.out)["warnings"]
        assert three.revision() > 100

    def test_choosing_a_worse_source_warns_about_the_better_one(self, requorum: Requorum, three: Cluster) -> None:
        corrupt_all_wals(three)
        words = ("--snapshot", three.saved, "--source", f"snapshot {three.saved}")
        plan = json.loads(requorum("plan", "-i", three.inventory, *words, "-o", "json", code=0).out)
        assert any(
            f"you chose snapshot {three.saved}" in warning and "no write lost" in warning
            for warning in plan["warnings"]
        )
        assert plan["named"] is True


def test_unreadable_disk_is_not_reported_as_empty(requorum: Requorum, one: Cluster) -> None:
    """Exit code 6 would mean that no source exists."""
    shutil.rmtree(one.data / "member" / "wal")
    raw = one.db.read_bytes()
    one.db.write_bytes(bytes(8192) + raw[8192:])
    ended = requorum.fails("undecided", "plan", "-i", one.inventory)
    assert "m1: salvaged db" in ended.hint
    assert "--snapshot" in ended.hint


@pytest.mark.etcd
def test_seen_revision_ahead_of_all_disks_is_reported_by_each_command(requorum: Requorum, one: Cluster) -> None:
    clusters.corrupt_wal(one.first)
    plan = json.loads(requorum("plan", "-i", one.inventory, "--seen-revision", 5000, "-o", "json", code=0).out)
    assert plan["seen_revision"] == 5000
    assert "seen-revision-lost" in warning_codes(plan)
    out = one.root / "out.db"
    words = ("rebuild", one.data, "-o", out, "--etcd-dir", one.etcd_dir, "--seen-revision", 5000)
    assert requorum(*words, "--format", "json", code=3).out
    result = requorum("recover", "-i", one.inventory, *one.yes, "--seen-revision", 5000, code=3)
    assert "5000" in result.out
    report = requorum.json("check", "-i", one.inventory, "--seen-revision", 1 << 40, code=1, answers=True)
    assert "revision-ahead" in finding_codes(report, "danger")


def test_rebuild_is_refused_if_two_members_share_a_data_dir(requorum: Requorum, three: Cluster) -> None:
    corrupt_all_wals(three)
    shutil.rmtree(three.data)
    three.data.symlink_to(three.members[1].data_dir)
    before = three.disks(), three.configs()
    requorum.fails("shared-data-dir", "recover", "-i", three.inventory, *three.yes)
    assert (three.disks(), three.configs()) == before


@pytest.mark.parametrize("command", ["rebuild", "salvage"])
def test_no_snapshot_is_made_of_files_that_are_open_for_writing(requorum: Requorum, one: Cluster, command: str) -> None:
    before, target = one.disks(), requorum.state / "out.db"
    (link := one.root / "link.db").symlink_to(one.db)
    with one.db.open("ab") as db, subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=db):
        on_host = [[f"m1:{path}", "-i", one.inventory] for path in (one.data, one.db)]
        for source in ([one.data], [one.db], [link], *on_host):
            requorum.fails("member-running", command, *source, "-o", target, "--etcd-dir", one.etcd_dir)
    assert (one.disks(), target.exists()) == (before, False)


def _binaries_that_alter(three: Cluster, other: Member) -> Path:
    """Return binaries whose throwaway etcd first changes a value in the db of ``other``."""
    db = other.data_dir / DB
    before = db.read_bytes()
    damage.value_flipped(other.data_dir, Random(3))
    (place,) = [number for number, (old, new) in enumerate(zip(before, db.read_bytes(), strict=True)) if old != new]
    db.write_bytes(before)
    programs = three.root / "programs"
    programs.mkdir()
    (programs / "etcdctl").symlink_to(three.etcd_dir / "etcdctl")
    (programs / "etcd").write_text(
        f'#!/bin/sh\n[ "$1" = --name ] && printf X | dd of={db} bs=1 seek={place} conv=notrunc 2>/dev/null\n'
        f'exec {three.etcd_dir}/etcd "$@"\n'
    )
    (programs / "etcd").chmod(0o755)
    return programs


class TestSnapshotAudit:
    """The built snapshot is compared with every trusted db before any data is moved."""

    @pytest.mark.etcd
    def test_journal_lists_the_matching_dbs(self, requorum: Requorum, three: Cluster) -> None:
        corrupt_all_wals(three)
        requorum("recover", "-i", three.inventory, *three.yes, code=0)
        audits = [
            record["result"]["audit"]
            for record in map(json.loads, requorum.journal().splitlines())
            if "restore-beside" in record["step"] and record["event"] == "done"
        ]
        expected = {"agree": ["m1", "m2", "m3"], "differ": [], "untold": []}
        assert [audit | {"agree": sorted(audit["agree"])} for audit in audits if audit["agree"]] == [expected]

    @pytest.mark.etcd
    def test_db_changed_during_the_build_stops_the_run(self, requorum: Requorum, three: Cluster) -> None:
        corrupt_all_wals(three)
        plan = json.loads(requorum("plan", "-i", three.inventory, "-o", "json", code=0).out)
        other = next(member for member in three.members if member.name != plan["source"]["member"])
        programs = _binaries_that_alter(three, other)
        three.inventory.write_text(three.inventory.read_text().replace(str(three.etcd_dir), str(programs)))
        configs = three.configs()
        ended = requorum.fails("source-differs", "recover", "-i", three.inventory, *three.yes)
        assert f"{other.name}'s db: the records of revisions" in one_line(ended.err)
        assert "no member's data was changed" in one_line(ended.err)
        requorum("rollback", requorum.run_name(), *three.yes, code=0)
        assert three.configs() == configs

    @pytest.mark.etcd
    @pytest.mark.slow
    def test_db_changed_during_an_offline_rebuild_leaves_no_snapshot(self, requorum: Requorum, three: Cluster) -> None:
        dirs, target = [member.data_dir for member in three.members], three.root / "out" / "out.db"
        target.parent.mkdir()
        programs = _binaries_that_alter(three, three.first)
        requorum.fails("source-differs", "rebuild", *dirs, "-o", target, "--etcd-dir", programs)
        assert not list(target.parent.iterdir())

    @pytest.mark.etcd
    def test_rebuild_reports_the_matching_dbs(self, requorum: Requorum, three: Cluster, tmp_path: Path) -> None:
        before = three.disks()
        words = ("rebuild", *(member.data_dir for member in three.members), "-o", tmp_path / "out.db", "--etcd-dir")
        report = json.loads(requorum(*words, three.etcd_dir, "--format", "json", code=0).out)
        assert len(report["audit"]["agree"]) == 3
        assert not report["audit"]["differ"]
        assert three.disks() == before

    def test_changed_value_is_reported_with_member_and_revisions(self, three: Cluster) -> None:
        dbs = {
            member.name: audit.Db(name=member.name, host=LocalConnection(), path=str(member.data_dir / DB))
            for member in three.members
        }
        lowest = min(three.members, key=lambda member: dbfile.read_facts(dbs[member.name].path).revision)
        others = [dbs[member.name] for member in three.members if member is not lowest]
        assert audit.audit(dbs[lowest.name], others) == audit.Audit(
            agree=tuple(db.name for db in others), differ=(), untold=()
        )
        damage.value_flipped(lowest.data_dir, Random(3))
        audited = audit.audit(others[0], [others[1], dbs[lowest.name]])
        assert audited.agree == (others[1].name,)
        (text,) = audited.differ
        assert text.startswith(f"{lowest.name}'s db: the records of revisions ")

    def test_precomputed_digests_are_reused_only_while_valid(self, three: Cluster) -> None:
        """A db is read again if it was modified, or if the built db ends at an unexpected revision."""
        built, same, other = (
            audit.Db(name=member.name, host=LocalConnection(), path=str(member.data_dir / DB))
            for member in sorted(
                three.members, key=lambda member: -dbfile.read_facts(str(member.data_dir / DB)).revision
            )
        )
        revision = dbfile.read_facts(built.path).revision
        sound, unforeseen = (audit.read_ahead([same, other], at) for at in (revision, revision + 1))
        before = Path(other.path).stat()
        damage.value_flipped(Path(other.path).parents[2], Random(3))
        assert audit.audit(built, [same, other], precomputed=sound).agree == (same.name,)
        os.utime(other.path, ns=(before.st_atime_ns, before.st_mtime_ns))
        assert audit.audit(built, [same, other], precomputed=sound).agree == (same.name, other.name)
        for ahead in (unforeseen, audit.read_ahead([same, other], revision), audit.read_ahead([same], revision)):
            audited = audit.audit(built, [same, other], precomputed=ahead)
            assert (audited.agree, len(audited.differ)) == ((same.name,), 1)

    @pytest.mark.etcd
    def test_compacted_db_matches_an_older_copy(self, one: Cluster) -> None:
        one.start()
        for n in range(40):
            one.call("/v3/kv/put", key=b64(f"/again/{n % 5}"), value=b64(str(n)))
        one.call("/v3/kv/deleterange", key=b64("/again/4"))
        one.save_snapshot_as(one.root / "before.db")
        one.call("/v3/kv/compaction", revision=one.revision() - 10, physical=True)
        one.call("/v3/kv/put", key=b64("/again/0"), value=b64("later"))
        one.kill()
        before = audit.Db(name="before", host=LocalConnection(), path=str(one.root / "before.db"))
        after = audit.Db(name="after", host=LocalConnection(), path=str(one.db))
        assert audit.audit(after, [before]) == audit.Audit(agree=("before",), differ=(), untold=())
        assert audit.audit(before, [after]) == audit.Audit(agree=("after",), differ=(), untold=())

    @pytest.mark.etcd
    def test_snapshot_of_another_incarnation_must_be_chosen(self, requorum: Requorum, one: Cluster) -> None:
        shutil.rmtree(one.data)
        one.start()
        for n in range(5):
            one.call("/v3/kv/put", key=b64(f"/other/{n}"), value=b64("x"))
        one.save_snapshot_as(one.root / "other.db")  # also commits pending writes to the db
        one.kill()
        shutil.rmtree(one.data / "member" / "wal")
        given = ("-i", one.inventory, "--snapshot", one.saved)
        before = one.disks()
        for command in (("plan",), ("recover", *one.yes)):
            requorum.fails("undecided", *command, *given)
        assert one.disks() == before
        plan = json.loads(requorum("plan", *given, "--source", f"snapshot {one.saved}", "-o", "json", code=0).out)
        name = ("--yes", "--confirm", plan["cluster"])
        result = requorum("recover", *given, "--source", f"snapshot {one.saved}", *name, code=3)
        assert "remains in the set-aside data dir: m1's db" in one_line(result.out)


@pytest.mark.etcd
def test_live_guard_refuses_only_while_a_member_has_a_leader(
    requorum: Requorum, three: Cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    path = tmp_path / "plan.json"
    requorum("plan", "-i", three.inventory, "--save", path, code=0)
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "own"))
    run_journal = journal.create(codec.decode(path.read_bytes(), Plan))
    with Connections({member.name: HERE for member in three.members}) as connections:
        context = Context(journal=run_journal, connections=connections, ask=lambda _: True)
        live_guard.refuse_if_live(context, run_journal.plan.members)
        three.start()
        with pytest.raises(Refused, match="refusing to stop a live cluster") as caught:
            live_guard.refuse_if_live(context, run_journal.plan.members)
        assert "requorum fence" in caught.value.hint
        with pytest.raises(Refused, match="m2 is running with a leader"):
            live_guard.refuse_if_live(context, [run_journal.plan.member("m2")], "m1 may be fenced")
        for child in three.running[:2]:
            child.kill()
            child.wait(10)
        wait_until(lambda: _guard_passes(context), "the last one has no leader", 30)


def _guard_passes(context: Context) -> bool:
    try:
        live_guard.refuse_if_live(context, context.plan.members)
    except Refused:
        return False
    return True


@pytest.mark.parametrize(
    ("words", "error"),
    [("maintain", "not-all-serving"), ("harden", "not-all-serving"), ("startup --force", "startup-unsafe")],
)
def test_routine_commands_leave_a_broken_cluster_alone(
    requorum: Requorum, one: Cluster, words: str, error: str
) -> None:
    clusters.truncate_wal_before_db(one.first)
    before = one.disks(), one.configs()
    requorum.fails(error, *words.split(), "-i", one.inventory, *one.yes)
    assert (one.disks(), one.configs()) == before
