"""Every code of a verdict is documented, and is produced by evidence that it describes."""

import typing
from dataclasses import replace
from pathlib import Path

import pytest

from requorum.deployments.config import Hazard, Setting
from requorum.deployments.staticpod.values import CgroupMismatch, Daemon, KubeletEvidence
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.deployments.values import MANUAL_FENCE_PREFIX
from requorum.hosts.system.ending import Ending, Probe
from requorum.hosts.system.hidden_data import HidingMount
from requorum.survey.evidence.leftovers import (
    DisplacedFile,
    LeftoverDir,
    LeftoverFile,
    LeftoverRun,
    Leftovers,
    ServerLogMarks,
    UnreadPath,
)
from requorum.survey.evidence.model import (
    SHORT_END,
    Certificate,
    Comparison,
    Fork,
    HostEvidence,
    IndexRange,
    MemberValue,
    MergedWal,
    ReplayResult,
    SalvagedDb,
    Unknown,
    WalAlignment,
    WalSlice,
)
from requorum.survey.evidence.node import FaultKind, NodeFacts, NodeFault
from requorum.survey.evidence.packing import Packing
from requorum.survey.evidence.salvage import SalvageSummary
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.survey.evidence.stores import (
    ArchivedWal,
    BackupElsewhere,
    MissedBackup,
    StoredTimeline,
    StoreEvidence,
    StoreProblem,
)
from requorum.verdict import codes
from requorum.verdict.checks import node
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.decide import decide
from requorum.verdict.rules import RULES
from tests.helpers.backups import gap_after_backup, restored_over_a_wal, restored_shelf, wal_copy_ahead, wals_and_backup
from tests.helpers.clusters import POD
from tests.helpers.evidence import (
    CLUSTER,
    GONE,
    THREE,
    TOOLS,
    alive,
    db,
    empty,
    fault,
    log,
    lost,
    member,
    peers,
    snapshot,
    sound,
    survey,
    url,
    voters,
)

from . import test_start_checks
from .test_mount_findings import unmounted

DAY = 86400
DENIED = Unknown(code="denied", unknown="Permission denied")
OLD = LeftoverDir(path="/srv/old", member_id=1, cluster_id=CLUSTER, last_term=2, last_index=50)
UNFINISHED_RUN = LeftoverRun(run="R-1", path="/w/R-1", cluster="demo", state="stopped or running", holds=("old",))
REFUTED = WalAlignment(kind="refuted", index=0, why="no entry wrote it")
ALTERED = WalAlignment(kind="altered", index=100, why="no entry wrote one record")
TWO_DRIVERS = CgroupMismatch(kubelet="cgroupfs", runtime="systemd", runtime_unit="crio.service", runtime_config="/c")
SINGLE_VOTER = voters((0, (1,)))


def changed(original, **parts):
    """Return a member with fields replaced; a dict replaces fields of that part."""
    new = {
        name: replace(getattr(original, name), **value) if isinstance(value, dict) else value
        for name, value in parts.items()
    }
    return replace(original, **new)


def with_sound_peers(first, **fields):
    """Return a survey of ``first`` and two sound members."""
    return replace(survey(first, sound(2), sound(3)), **fields)


def m1(**parts):
    """Return a survey of three sound members, of which the first is changed."""
    return with_sound_peers(changed(sound(1), **parts))


EVERY_FAULT = tuple(NodeFault(kind=kind, name="name", problem="is broken") for kind in typing.get_args(FaultKind))
BROKEN_HOST = HostEvidence(name="host1", roles=(), node=NodeFacts(faults=EVERY_FAULT, unexamined=("a link",)))


def in_pod(**parts):
    return m1(deployment=POD, tools=TOOLS, **parts)


def with_leftovers(**fields):
    return m1(around=Leftovers(**fields))


def serving(number, **status):
    return replace(sound(number), live=replace(alive(number), members=peers(*THREE), applied_index=100, **status))


def live_with(third, **fields):
    return replace(survey(serving(1), serving(2), third), **fields)


def host(**fields):
    return with_sound_peers(
        sound(1), hosts=(HostEvidence(name="host1", roles=(), **fields), HostEvidence(name="host2", roles=()))
    )


def certificate(**fields):
    return m1(clock=100.0 * DAY, certificates=(Certificate(path="/tls/server.crt", **fields),))


def setting(by):
    return m1(config={"settings": (Setting(name="x", spelled="--x", where="/unit:1", by=by, known_in=("3.4",)),)})


def saved(index, **fields):
    backup = snapshot(index)
    return replace(backup, db=replace(backup.db, **fields))


def packed(**fields):
    return with_sound_peers(sound(1), snapshots=(replace(saved(60), packing=Packing(**fields)),))


def compared(revision, **values):
    hashes = (
        MemberValue(member=snapshot(1).name if name == "saved" else name, value=value) for name, value in values.items()
    )
    return (Comparison.records(revision, tuple(hashes)),)


def lagging(comparisons):
    """Return a survey in which m3 shares no WAL entry with the others."""
    ahead = [member(n, db(300), log(n, 310, first=200)) for n in (1, 2)]
    return replace(survey(*ahead, sound(3)), untied=comparisons)


def shut_down(*members, snapshots=()):
    """Return a survey of members that have the shutdown record of three sound disks."""
    disks = tuple(shutdown_record.disk_state(sound(n)) for n in THREE)
    record = ShutdownRecord(
        cluster="demo",
        cluster_id=CLUSTER,
        run="R-0",
        serial=1,
        at="2026-01-01T00:00:00",
        by="root@ops",
        term=2,
        index=100,
        revision=90,
        disks=disks,
        snapshots=snapshots,
    )
    return survey(*(replace(disk, power_off=record) for disk in members))


def forced(number):
    sets = voters((0, THREE), (101, (number, 3)), (102, (number,)))
    return member(
        number, db(104, revision=100, of=peers(number)), log(number, 104, terms=[(1, 2), (103, 3)], sets=sets)
    )


def restored(number, last, revision):
    return changed(member(number, db(last, revision=revision), log(number, last, commit=last)), log={"restored_at": 3})


def repaired():
    """Return a survey of one member whose WAL etcd's repair has cut before the end of its db."""
    only = member(1, replace(db(100, revision=102), footing=ALTERED), log(1, 100, sets=SINGLE_VOTER), of=(1,))
    cut = LeftoverFile(path="/d/0.wal.broken", kind="cut-off log", inside=True)
    return replace(survey(replace(only, around=Leftovers(files=(cut,)))), merged=(replayed("", 0),))


def replayed(base, start, *, proven=True):
    tail = ReplayResult(
        from_index=start,
        to_index=100,
        to_term=2,
        revision=100,
        writes=(IndexRange(first=start + 1, last=100),),
        doubts=(),
    )
    pieces = (WalSlice(member="m1", first=start + 1, last=100, why="its term fits", proven=proven),)
    return MergedWal(follows="m1", base=base, pieces=pieces, tail=tail)


def learner_ahead():
    sets = voters((0, (1,)), learners=(2,))
    return survey(member(1, db(90), log(1, 100, sets=sets)), member(2, db(90), log(2, 101, commit=99, sets=sets)))


def unaware_of_promotion():
    """Return a survey in which only two members can start, and neither knows that it was promoted."""
    sets = (*voters((0, (1,)), learners=(2, 3)), *voters((99, THREE)))
    promoted = (member(n, db(90), log(n, 100, commit=98, sets=sets)) for n in (2, 3))
    leader = member(1, db(90), log(1, 100, commit=100, hole=50, sets=sets))
    return survey(leader, *(changed(disk, config={"unsafe_no_fsync": True}) for disk in promoted))


REMOVED = voters((0, THREE), (96, (2, 3)))
OTHER_TERM = [(1, 2), (81, 4)]
MOVED = {"peer_urls": ("http://10.9.9.9:2380",)}

# Each case lists codes that its verdict must have, as KIND:CODE. A code without a kind is a finding's.
CASES = [
    ("host-unreachable", host(unreachable="timed out")),
    ("host-not-inspected", host(fault="systemctl failed")),
    ("no-python", host(python=False)),
    ("clock-skew", host(clock_ahead=3.0)),
    ("known-etcd-bugs", with_sound_peers(sound(1), etcd_version="3.5.1")),
    ("minor-upgrade", m1(tools=replace(TOOLS, version="3.6.1"))),
    ("refusal:version-mismatch", m1(tools=replace(TOOLS, version="3.4.1"))),
    ("certificate-unreadable", certificate(fault="not PEM")),
    ("certificate-expired", certificate(not_after=99.0 * DAY)),
    ("certificate-not-yet-valid", certificate(not_before=101.0 * DAY, not_after=400.0 * DAY)),
    ("certificate-expiring", certificate(not_after=110.0 * DAY)),
    ("layout-obstacle left:read-only", m1(place={"obstacle": "read-only", "read_only": True})),
    ("fenced", m1(deployment={"fenced_by": MANUAL_FENCE_PREFIX})),
    ("start-blocked", m1(hindrance="its port is in use")),
    ("member-not-examined", m1(live=Unknown(code="no-answer", unknown="timed out"))),
    ("member-unmanaged", m1(deployment=Unknown(code="failed", unknown="no unit starts this etcd"))),
    ("data-dir-found", m1(found_data_dirs=("/srv/etcd",))),
    ("process-holds-files", m1(process={"pids": (7,)})),
    ("alarm-active", m1(db={"alarms": ("NOSPACE",)})),
    ("wal-missing left:wal-unreadable", with_sound_peers(member(1, db(90), GONE))),
    ("wal-not-read", m1(log=DENIED, reachable=False)),
    ("wal-damaged left:wal-damaged", with_sound_peers(member(1, db(90), log(1, 100, hole=50)))),
    ("wal-truncated", m1(log={"end": SHORT_END})),
    ("db-missing left:db-unreadable", with_sound_peers(member(1, GONE, log(1, 100)))),
    ("db-not-read rule:disks-not-read", survey(member(1, DENIED, DENIED), lost(2), lost(3))),
    ("db-damaged left:db-damaged", with_sound_peers(member(1, db(90, faults=5), log(1, 100)))),
    ("left:db-revision-gaps", with_sound_peers(member(1, db(90, gaps=(IndexRange(first=7, last=8),)), log(1, 100)))),
    ("disk-io-errors", m1(db={"faults": (replace(fault("db"), kind="unreadable"),)})),
    ("must-not-start left:wal-refused", m1(log={"refusals": ("a gap",), "refusal_codes": ("wal-gap",)})),
    ("db-ahead-of-wal left:db-ahead-of-wal", m1(log={"refusals": ("behind",), "refusal_codes": ("db-ahead-of-wal",)})),
    ("left:index-drift", with_sound_peers(member(1, db(90, applied=85), log(1, 100)))),
    ("left:index-mismatch", m1(db={"consistent_index": 9000, "footing": WalAlignment(kind="moved", index=90)})),
    (
        "db-contradicted left:db-contradicted doubt:db-contradicted excluded:db-not-from-wal",
        m1(db={"footing": REFUTED}),
    ),
    ("data-diverged left:data-diverged", with_sound_peers(sound(1), compared=compared(90, m1="a", m2="b", m3="b"))),
    ("doubt:deletion-unchecked", m1(tail={"unchecked_deletion": 95})),
    ("doubt:data-diverged", replace(m1(db={"of_its_log": True}), compared=compared(90, m1="a", m2="b", m3="b"))),
    ("rule:data-tie doubt:ambiguous", with_sound_peers(sound(1), compared=compared(90, m1="a", m2="b"))),
    ("data-not-compared", lagging((replace(compared(0, m3="a", m1="a")[0], kind="not-compared"),))),
    ("writes-not-confirmed", lagging(compared(80, m3="a", m1="a"))),
    ("rule:lagging-disk-diverged doubt:quorum-rolled-back", lagging(compared(90, m3="a", m1="b"))),
    ("torn-tail", with_sound_peers(member(1, db(90), log(1, 106, hole=103, commit=99)))),
    (
        "no-start:damaged-beyond-end",
        survey(changed(sound(1), log={"unreadable": (IndexRange(first=101, last=101),)}), sound(2), lost(3)),
    ),
    (
        "divergent-timeline no-start:writes-elsewhere",
        with_sound_peers(forced(1), forks=(Fork(index=100, term=2, groups=(("m1",), ("m2", "m3"))),)),
    ),
    ("doubt:forced-member", survey(forced(1), lost(2), lost(3))),
    (
        "doubt:other-timeline-unreadable",
        with_sound_peers(
            changed(forced(1), log={"end": "cut"}), forks=(Fork(index=100, term=2, groups=(("m1",), ("m2", "m3"))),)
        ),
    ),
    (
        "rule:timelines-diverge doubt:committed-on-other-timeline",
        survey(
            *(member(n, db(90, term=4), log(n, 100, terms=OTHER_TERM)) for n in (1, 3)),
            member(2, db(150, term=3), log(2, 160, terms=[(1, 2), (81, 3)])),
        ),
    ),
    (
        "doubt:applied-beyond-wals",
        with_sound_peers(changed(member(1, db(120), GONE), db={"footing": WalAlignment(kind="beyond", index=100)})),
    ),
    (
        "doubt:commit-beyond-wals no-start:commit-beyond-wals",
        with_sound_peers(member(1, db(90), log(1, 100, commit=120))),
    ),
    ("doubt:db-beyond-wals", with_sound_peers(member(1, db(200), GONE), compared=compared(90, m1="a", m2="b", m3="b"))),
    ("wal-recreated excluded:re-bootstrapped", with_sound_peers(changed(sound(1, 3, at=3), log={"blank": True}))),
    ("wal-recreated excluded:rejoined", m1(log={"born_term": 2, "founders": THREE})),
    ("excluded:restored doubt:restored-member-joined", with_sound_peers(restored(1, 100, 190))),
    ("rule:restored-on-one-member doubt:restored-alone", with_sound_peers(restored(1, 3, 500))),
    (
        "rule:stored-backup-conflicts cluster-moved timelines-undecided",
        replace(
            with_sound_peers(sound(1)),
            stores=StoreEvidence(
                elsewhere=BackupElsewhere(path="demo/b", hosts=("10.1.0.1:2380",), moved=True),
                timelines=tuple(StoredTimeline(id=name, hosts=(name,), until="2027-01-01T00:00:00Z") for name in "ab"),
            ),
        ),
    ),
    (
        (
            "rule:stored-backup-conflicts backup-not-on-disks store-not-read backup-skipped backup-other-cluster "
            "objects-unsigned"
        ),
        replace(
            with_sound_peers(sound(1)),
            stores=StoreEvidence(
                missed=MissedBackup(path="prod/20260101T000000Z-000001", revision=500, wiped=True, higher=True),
                failures=(StoreProblem(subject="/backups", text="timed out"),),
                damaged=(StoreProblem(subject="prod/20260102T000000Z-000002", text="the manifest is damaged"),),
                others=("prod/20260103T000000Z-000003",),
                unsigned=("prod/timelines",),
            ),
        ),
    ),
    *(
        (code, replace(with_sound_peers(sound(1)), stores=StoreEvidence(archives=(archive,))))
        for code, unread in (("wal-archive-gap", ""), ("wal-archive-not-read", "no-identity"))
        for archive in [ArchivedWal(backup="prod/b", path="prod/b/archive-9", last=0, problem="why", unread=unread)]
    ),
    ("excluded:unsafe-no-fsync", m1(config={"unsafe_no_fsync": True})),
    (
        "disk-rolled-back excluded:contradicts-quorum doubt:too-few-wals no-start:unproven",
        survey(sound(1), sound(2, 60, at=50), sound(3, 30, at=20)),
    ),
    ("same-disk left:not-counted", survey(*(replace(sound(n), disk=("boot:1:7",)) for n in (1, 2)), sound(3))),
    ("copied-disk left:copied-disk excluded:copied-disk", m1(log={"member_id": 2})),
    ("excluded:copy-ahead", survey(changed(sound(1), log={"member_id": 2}), sound(2, 95), sound(3))),
    ("peer-url-changed", m1(config=MOVED)),
    ("no-start:peer-urls-changed", survey(changed(sound(1), config=MOVED), sound(2), lost(3))),
    ("member-removed", survey(sound(1, 95), *(member(n, db(90), log(n, 100, sets=REMOVED)) for n in (2, 3)))),
    ("left:member-removed", survey(*(member(n, db(90), log(n, 100, commit=95, sets=REMOVED)) for n in THREE))),
    (
        "doubt:removed-member-ahead",
        survey(
            member(1, db(90, revision=300), log(1, 95)), *(member(n, db(90), log(n, 100, sets=REMOVED)) for n in (2, 3))
        ),
    ),
    ("learner no-start:learner-ahead", learner_ahead()),
    (
        "no-start:election-unsafe",
        survey(
            *(member(n, db(80), log(n, 101 - n, commit=94, sets=voters((0, (*THREE, 4)), (95, THREE)))) for n in THREE)
        ),
    ),
    ("other-cluster", m1(log={"cluster_id": 0xBAD, "restored_at": None})),
    ("lone-member rule:lone-member", survey(member(1, db(9), log(1, 9, sets=SINGLE_VOTER)), lost(2), lost(3))),
    ("rule:clusters-equal", survey(sound(1), changed(sound(2), log={"cluster_id": 0xBAD}), lost(3))),
    ("rule:minority-cluster-ahead", with_sound_peers(member(1, db(900), log(1, 900, cluster=0xBAD)))),
    ("rule:only-uncounted-disks doubt:not-counted", survey(member(1, db(90), log(1, 96, commit=96, sets=REMOVED)))),
    (
        "rule:db-other-incarnation doubt:db-other-incarnation",
        survey(changed(sound(1), db={"footing": REFUTED}), sound(2), lost(3)),
    ),
    ("no-start:no-member-fit doubt:no-wal", survey(*(member(n, db(90), GONE) for n in THREE))),
    ("no-start:no-quorum", survey(sound(1), lost(2), lost(3))),
    ("no-start:no-voter-set doubt:no-voter-set", survey(changed(sound(1), log={"voter_sets": ()}, db={"peers": ()}))),
    ("no-start:newest-wal-unfit", with_sound_peers(member(1, db(90), log(1, 130, hole=40)))),
    (
        "doubt:merge-unproven",
        replace(
            survey(*(member(n, db(90), log(n, 100, hole=95)) for n in THREE)),
            merged=(replayed("m1", 90, proven=False),),
        ),
    ),
    ("db-ahead-of-repair doubt:db-ahead-of-repair doubt:db-altered rule:altered-db-ahead leftover-wal", repaired()),
    (
        "commit-ahead doubt:commit-ahead",
        with_leftovers(written=ServerLogMarks(member_id=1, index=101, where="its journal")),
    ),
    ("revision-ahead doubt:revision-ahead no-start:revision-ahead", with_sound_peers(sound(1), seen_revision=101)),
    (
        "snapshot-ahead doubt:snapshot-ahead no-start:snapshot-ahead",
        with_sound_peers(sound(1), snapshots=(saved(101),)),
    ),
    (
        "snapshot-unconfirmed doubt:snapshot-unconfirmed no-start:snapshot-unconfirmed",
        with_sound_peers(
            changed(sound(1), log={"born_term": 2, "founders": THREE}),
            snapshots=(saved(95),),
            compared=compared(90, m2="a", saved="a"),
        ),
    ),
    (
        "snapshot-other-incarnation doubt:snapshot-other-incarnation rule:given-snapshot-unverified",
        with_sound_peers(sound(1), snapshots=(saved(350),), compared=compared(90, m1="a", saved="b")),
    ),
    ("snapshot-other-cluster", with_sound_peers(sound(1), snapshots=(saved(60, peers=peers(7, 8, 9)),))),
    ("snapshot-unreadable", with_sound_peers(sound(1), snapshots=(replace(saved(60), db=DENIED),))),
    ("snapshot-damaged", with_sound_peers(sound(1), snapshots=(saved(60, faults=(fault("db"),)),))),
    (
        "snapshot-bad-checksum doubt:snapshot-bad-checksum",
        with_sound_peers(sound(1), snapshots=(saved(60, faults=(replace(fault("db"), kind="trailer"),)),)),
    ),
    (
        "snapshot-no-checksum doubt:snapshot-no-checksum",
        with_sound_peers(sound(1), snapshots=(replace(saved(60), db=db(60)),)),
    ),
    ("doubt:replay-unproven rule:rebuild", wals_and_backup("likely")),
    ("doubt:replay-unconfirmed rule:replay-unconfirmed", wals_and_backup("unconfirmed")),
    ("rule:restore-dropped-writes", restored_over_a_wal()),
    ("snapshot-not-replayed", wals_and_backup("mismatch")),
    ("snapshot-not-replayed rule:rebuild", gap_after_backup()),
    ("doubt:wal-copy-ahead no-start:writes-elsewhere", wal_copy_ahead()),
    ("snapshot-superseded doubt:snapshot-superseded rule:rebuild", restored_shelf(day=9)),
    ("rule:snapshots-diverge", restored_shelf(day=1)),
    ("snapshot-repaired", packed(repairs=("line endings",))),
    ("archive-several-backups", packed(others=(("/backup.db/old.db", "old.db"),))),
    ("archive-entry-skipped", packed(skipped=("new.db.gz is truncated",))),
    ("rule:db-not-salvaged", replace(survey(member(1, db(90, faults=1), GONE)), verified=False)),
    (
        "rule:salvage-incomplete doubt:db-salvaged",
        replace(
            survey(member(1, db(90, faults=1), GONE)),
            salvaged=(
                SalvagedDb(
                    name="m1", host="m1", db=db(90), summary=SalvageSummary(sha256="", size=1, records=1, live_keys=1)
                ),
            ),
        ),
    ),
    ("rule:only-empty-data doubt:disks-empty", survey(empty(1), lost(2), lost(3))),
    ("cluster-empty", survey(*(replace(empty(number, serving=True), checked_revision=50) for number in THREE))),
    ("doubt:no-disk", survey(lost(1), snapshots=[saved(60)])),
    (
        "hazardous-setting refusal:hazardous-setting",
        m1(
            config={
                "hazards": (
                    Hazard(
                        kind="force-new-cluster",
                        setting="s",
                        where="w",
                        effect="e",
                        remedy="r",
                        level="danger",
                        refuses=True,
                    ),
                )
            }
        ),
    ),
    ("files-denied refusal:files-denied", m1(denied_paths=("/var/lib/m1/member/snap/db",))),
    ("v2-data-rejected", with_leftovers(v2_requests=1)),
    *(
        (
            "stale-members rule:healthy",
            survey(
                *(
                    changed(
                        serving(number),
                        live={"members": peers(1, 2, 3, 7, 8, 9, 10), "version": "3.6.16"},
                        db={"peers": peers(1, 2, 3, 7, 8, 9, 10), "configuration": configuration},
                    )
                    for number in THREE
                )
            ),
        )
        for configuration in ((THREE, ()), ((), ()))  # etcd 3.4 stores none
    ),
    ("unknown-flag refusal:unknown-flag", setting("flag")),
    ("ignored-setting", setting("variable")),
    ("unresolved-name", m1(unresolved=("gone.example",))),
    ("quota-exceeded", m1(config={"quota": 20480})),
    ("quota-nearly-full", m1(config={"quota": 20481})),
    ("would-bootstrap", with_sound_peers(changed(lost(1), place={"used": 0}))),
    ("member-dir-renamed", m1(db={"path": "/var/lib/m1/member.old/snap/db"})),
    ("refusal:distribution-managed", with_sound_peers(replace(sound(1), distribution="k3s"))),
    (
        "open-files-displaced refusal:open-files-displaced",
        with_leftovers(held=(DisplacedFile(pid=7, fd=9, path="/d/0.wal", deleted=True),)),
    ),
    ("run-unfinished", with_leftovers(runs=(UNFINISHED_RUN,))),
    ("run-keeps-data", with_leftovers(runs=(replace(UNFINISHED_RUN, state="finished"),))),
    (
        "writes-rolled-back",
        with_leftovers(runs=(replace(UNFINISHED_RUN, state="rolled back", holds=("rolled-back",), discarded=3),)),
    ),
    (
        "rule:data-set-aside",
        survey(replace(member(1, db(90, faults=1), GONE), around=Leftovers(runs=(UNFINISHED_RUN,)))),
    ),
    (
        "data-moved rule:data-moved",
        survey(replace(lost(1), around=Leftovers(folders=(replace(OLD, db="/srv/old/db"),)))),
    ),
    ("leftover-directory", with_leftovers(folders=(OLD,))),
    ("leftover-ahead excluded:leftover-ahead", with_leftovers(folders=(replace(OLD, last_index=101),))),
    ("neighbor-cluster", with_leftovers(folders=(replace(OLD, cluster_id=5, urls=("http://10.0.0.1:2382",)),))),
    (
        "doubt:data-before-restore",
        survey(
            replace(
                restored(1, 9, 60), around=Leftovers(folders=(replace(OLD, cluster_id=5, revision=80, urls=(url(1),)),))
            ),
            restored(2, 9, 60),
        ),
    ),
    (
        "leftover-received-db",
        with_leftovers(files=(LeftoverFile(path="/d/1.snap.db", kind="received db", inside=True, ids=(1,)),)),
    ),
    (
        "leftover-db",
        with_leftovers(files=(LeftoverFile(path="/d/copy", kind="db", inside=True, note="it is damaged"),)),
    ),
    ("stray-wal", with_leftovers(files=(LeftoverFile(path="/d/1-2.wal", kind="stray WAL", inside=True),))),
    ("foreign-files", with_leftovers(files=(LeftoverFile(path="/d/notes", kind="foreign", inside=True),))),
    (
        "leftovers-not-read rule:leftovers-not-read",
        survey(replace(lost(1), around=Leftovers(unread=(UnreadPath(path="/x", why="denied"),)))),
    ),
    ("server-log-not-read", with_leftovers(written=ServerLogMarks(unread="journalctl failed"))),
    ("v2-keys", with_leftovers(v2_keys=1, v2_some=("/k",))),
    ("shutdown-mismatch", shut_down(sound(1, 95), sound(2), sound(3))),
    (
        "disks-swapped",
        shut_down(changed(sound(1), log={"member_id": 2}), changed(sound(2), log={"member_id": 1}), sound(3)),
    ),
    ("shutdown-mismatch", shut_down(changed(sound(1), log={"cluster_id": 0xBAD}), sound(2), sound(3))),
    ("shutdown-mismatch", shut_down(lost(1), sound(2), sound(3))),
    ("shutdown-mismatch", shut_down(sound(1, at=80), sound(2), sound(3))),
    ("shutdown-mismatch", shut_down(member(1, db(90, faults=1), log(1, 100)), sound(2), sound(3))),
    ("shutdown-mismatch", shut_down(member(1, db(90), log(1, 100, hole=50)), sound(2), sound(3))),
    ("shutdown-mismatch", shut_down(changed(sound(1), db={"footing": ALTERED}), sound(2), sound(3))),
    ("shutdown-mismatch", shut_down(*(serving(n, revision=80) for n in THREE))),
    ("db-contradicted", m1(db={"revision": 500, "compact_revision": 500})),
    ("shutdown-covers-truncation", shut_down(changed(sound(1), log={"end": SHORT_END}), sound(2), sound(3))),
    ("shutdown-snapshot", shut_down(sound(1), sound(2), sound(3), snapshots=("/backup.db",))),
    ("false-quorum rule:disk-ahead-of-live", live_with(sound(3, 300))),
    ("db-revision-untrusted rule:disk-may-be-ahead-of-live", live_with(member(3, db(300, faults=1), GONE))),
    ("false-quorum rule:snapshot-ahead-of-live", live_with(serving(3), snapshots=(saved(350),))),
    ("false-quorum rule:seen-revision-ahead-of-live", live_with(serving(3), seen_revision=101)),
    ("auth-enabled", live_with(serving(3, denied="no credentials"))),
    ("live-data-differs rule:live-data-differs", live_with(serving(3, revision=50))),
    ("alarm-active rule:live-at-risk", live_with(changed(serving(3), db={"alarms": ("NOSPACE",)}))),
    ("live-data-differs rule:live-db-damaged", live_with(serving(3, bad_page="will crash"))),
    ("live-data-differs rule:live-db-contradicts-wal", live_with(changed(serving(3), db={"footing": REFUTED}))),
    (
        "live-data-differs rule:two-clusters-running",
        live_with(changed(serving(3, cluster_id=5), log={"cluster_id": 5})),
    ),
    ("no-start:no-electable-voter", unaware_of_promotion()),
    *((code, evidence) for code, level, evidence in test_start_checks.CASES.values() if level),
    ("volume-not-mounted rule:volume-not-mounted", survey(unmounted(sound(1, of=(1,))))),
    (
        "files-hidden-by-mount",
        with_leftovers(hidden_by=HidingMount(point="/data", source="/dev/b", pid=1, paths=("/data/db",))),
    ),
    ("oom-killed restart-loop", m1(ending=Ending(result="out-of-memory", looping=True))),
    ("settings-not-in-effect", test_start_checks.third(test_start_checks.STARTED_EARLY)),
    ("first-start-interrupted", survey(member(1, replace(db(0, faults=1), total_size=16384), GONE))),
    (
        "other-unit-has-data leftover-ahead",
        m1(
            deployment=SystemdDeployment(),
            around=Leftovers(folders=(LeftoverDir(path="/d", last_index=900, unit="a.service"),)),
        ),
    ),
    ("unfamiliar-volume", survey(test_start_checks.WRONG_DISK)),
    ("start-timed-out", m1(ending=Ending(result="start-timeout"))),
    ("etcd-failed", m1(ending=Ending(result="failed", exit_status=1))),
    ("probe-killed", in_pod(ending=Ending(probes=(Probe(name="livenessProbe", patience=80, fault="uses port 1"),)))),
    ("swap-enabled", in_pod(kubelet=KubeletEvidence(swaps=("/swap",)))),
    ("kubelet-down", in_pod(kubelet=KubeletEvidence(kubelet=Daemon(unit="kubelet", state="failed", ending=Ending())))),
    ("runtime-down", in_pod(kubelet=KubeletEvidence(runtime=Daemon(unit="crio", state="failed", ending=Ending())))),
    ("cgroup-driver-mismatch", in_pod(kubelet=KubeletEvidence(cgroups=TWO_DRIVERS))),
    (" ".join((*node.CHAIN, "links-not-examined")), replace(in_pod(), hosts=(BROKEN_HOST,))),
    ("must-not-start left:acknowledged-entries-lost", m1(acknowledged=500)),
]
TABLES = {
    "": (codes.FindingCode, codes.FINDINGS),
    "refusal:": (codes.RefusalCode, codes.REFUSALS),
    "doubt:": (codes.DoubtCode, codes.DOUBTS),
    "excluded:": (codes.ExcludedCode, codes.EXCLUSIONS),
    "left:": (codes.LeftBehindCode, codes.LEFT_BEHIND),
    "no-start:": (codes.NoStartCode, codes.NO_START),
}


def codes_of(verdict):
    """Return every code in a verdict, and check that each reason has one."""
    left = verdict.start.left_behind if verdict.start else ()
    witnesses = verdict.basis.witnesses if verdict.basis else ()
    losses = [source.loss for source in verdict.sources]
    reasons = [
        ("rule:", verdict.rule_code, True),
        ("no-start:", verdict.no_start_code, verdict.kind == "rebuild"),
        ("refusal:", verdict.refusal_code, verdict.refusal),
        ("refusal:", verdict.rebuild_refusal_code, verdict.rebuild_refusal),
        *(("", finding.code, True) for finding in verdict.findings),
        *(("left:", skipped.code, True) for skipped in left),
        *(("excluded:", witness.excluded_code, witness.excluded) for witness in witnesses),
        *(("doubt:", claim.unproven_code, claim.unproven) for claim in (*losses, verdict.basis) if claim),
        *(("doubt:", loss.unknown_code, not loss.known) for loss in losses),
        *(("doubt:", proof.apart_code, proof.apart) for proof in (verdict.basis,) if proof),
    ]
    assert [reason for reason in reasons if bool(reason[1]) != bool(reason[2])] == []
    return {kind + code for kind, code, _ in reasons if code}


@pytest.mark.parametrize(("expected", "evidence"), CASES, ids=[expected for expected, _ in CASES])
def test_evidence_gives_its_codes(expected, evidence):
    assert set(expected.split()) <= codes_of(decide(evidence))


def test_sound_disks_give_no_other_code():
    assert codes_of(decide(with_sound_peers(sound(1)))) == {"rule:start-as-is"}
    assert codes_of(decide(live_with(serving(3), seen_revision=100))) == {"rule:healthy"}


@pytest.mark.parametrize("kind", TABLES)
def test_every_code_has_a_meaning(kind):
    literal, meanings = TABLES[kind]
    assert sorted(typing.get_args(literal)) == sorted(["", *meanings])


def test_every_code_of_the_verdict_has_a_case():
    """Other packages test the codes of their own findings, and the cross-check has its own test module."""
    package = Path(codes.__file__).parent
    lists = ("codes", "refusals", "cause", "quorum")  # test_advice.py has the findings of the quorum
    source = "".join(path.read_text() for path in package.rglob("*.py") if path.stem not in lists)
    used = {kind + code for kind, (_, table) in TABLES.items() for code in table if kind or f'"{code}"' in source}
    tested = {code for expected, _ in CASES for code in expected.split()}
    assert used - tested == {
        "backup-job-skipped",  # these two are in test_backup_jobs.py
        "places-searched",
        "doubt:cross-check-disagrees",
        "doubt:only-set-aside-data",  # set by `rebuild`
        "refusal:auth-enabled",  # only in stored reports
    }
    assert tested - used <= {f"rule:{rule.code}" for rule in RULES}
